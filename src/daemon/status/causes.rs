//! Folds findings into their causes, for the text and the web page. JSON and metrics keep all of them. Pure.

use std::collections::BTreeSet;

use crate::base::findings::{Finding, Kind, Object, Severity, summarize};

/// The controller reports this for each Service, without knowing why the sessions are down.
const SERVICE_WITHOUT_SESSION: &str = "service_without_session";

/// The longest chain of effects.
const MAX_DEPTH: usize = 4;

/// A finding that no other explains.
#[derive(Debug)]
pub(crate) struct Cause<'a> {
    pub(crate) finding: &'a Finding,
    /// Its position in the list.
    pub(crate) index: usize,
    /// The worst of its own severity and those of its effects.
    pub(crate) severity: Severity,
    /// The other objects whose findings it explains.
    affected: BTreeSet<&'a Object>,
}

impl Cause<'_> {
    /// Names what else it affects.
    pub(crate) fn effects(&self) -> Option<String> {
        if self.affected.is_empty() { None } else { Some(format!("also affects {}", summarize(&self.affected))) }
    }
}

/// The causes among the findings of one node, the most severe first.
pub(crate) fn of_node(findings: &[Finding]) -> Vec<Cause<'_>> {
    of_cluster(&Vec::from_iter(findings), |_, _| true)
}

/// The causes among the findings of several nodes. `share_node` tells by their positions whether one node reports both.
pub(crate) fn of_cluster<'a>(findings: &[&'a Finding], share_node: impl Fn(usize, usize) -> bool) -> Vec<Cause<'a>> {
    // Services explain nothing, and there can be thousands.
    let all = findings.iter().copied().enumerate();
    let candidates: Vec<(usize, &Finding)> = all.clone().filter(|(_, it)| it.object.kind != Kind::Service).collect();
    let direct_cause = |index: usize, effect: &Finding| {
        let is_cause = |&(other, cause): &(usize, &Finding)| {
            let is_related = explains(cause, effect) || (other < index && repeats(cause, effect));
            is_related && other != index && share_node(other, index)
        };
        candidates.iter().copied().find(is_cause)
    };

    let mut causes: Vec<Cause<'a>> = Vec::new();
    let mut effects = Vec::new();
    for (index, finding) in all {
        // The chain is bounded, because the findings may come from any host.
        let chain = std::iter::successors(direct_cause(index, finding), |(at, cause)| direct_cause(*at, cause));
        match chain.take(MAX_DEPTH).last().filter(|(at, root)| direct_cause(*at, root).is_none()) {
            Some((root, _)) => effects.push((root, finding)),
            None => causes.push(Cause { finding, index, severity: finding.severity, affected: BTreeSet::new() }),
        }
    }
    for (root, effect) in effects {
        let Some(cause) = causes.iter_mut().find(|cause| cause.index == root) else { continue };
        cause.severity = cause.severity.min(effect.severity);
        if effect.object != cause.finding.object {
            cause.affected.insert(&effect.object);
        }
    }
    causes.sort_by_key(|cause| cause.severity);
    causes
}

fn explains(cause: &Finding, effect: &Finding) -> bool {
    let is_session_error = cause.object.kind == Kind::Peer && cause.severity == Severity::Error;
    // A Service quotes the failure of its address.
    let is_quoted =
        cause.object.kind == Kind::Address && effect.object.kind == Kind::Service && cause.cause == effect.cause;
    is_quoted
        || effect.caused_by.as_ref() == Some(&cause.code)
        || (is_session_error && effect.code.as_str() == SERVICE_WITHOUT_SESSION)
}

/// Whether two peers have the same fault, as they do with a wrong local AS.
fn repeats(first: &Finding, second: &Finding) -> bool {
    let are_peers = first.object.kind == Kind::Peer && second.object.kind == Kind::Peer;
    are_peers && first.code == second.code && first.cause == second.cause && first.remedy == second.remedy
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::findings::Code;

    fn finding(kind: Kind, name: &str, code: &'static str, cause: Option<&'static str>) -> Finding {
        Finding::error(Code::new(code), kind.named(name), "fails", "fix it").caused_by(cause.map(Code::new))
    }

    fn lines(causes: &[Cause<'_>]) -> Vec<String> {
        causes.iter().map(|cause| format!("{} {}", cause.finding.object, cause.effects().unwrap_or_default())).collect()
    }

    #[test]
    fn one_wrong_as_is_one_cause() {
        let findings = [
            finding(Kind::Peer, "a", "wrong_local_as", None),
            finding(Kind::Peer, "b", "wrong_local_as", None),
            finding(Kind::Node, "n1", "node_unhealthy", Some("wrong_local_as")),
            finding(Kind::Lease, "lock", "lease_vacant", Some("node_unhealthy")),
            finding(Kind::Service, "x/web", SERVICE_WITHOUT_SESSION, None),
            finding(Kind::Service, "x/db", "no_endpoints", None),
        ];
        let expected = ["peer a also affects peer b, node n1, lease lock and 1 more", "Service x/db "];
        assert_eq!(lines(&of_node(&findings)), expected);
    }

    #[test]
    fn an_effect_stays_without_its_cause_on_the_same_node() {
        let cause = Finding { severity: Severity::Warning, ..finding(Kind::Interface, "eth0", "interface_down", None) };
        let effect = finding(Kind::Node, "n1", "node_unhealthy", Some("interface_down"));
        assert_eq!(lines(&of_cluster(&[&effect], |_, _| true)), ["node n1 "]);
        assert_eq!(lines(&of_cluster(&[&effect, &cause], |_, _| false)), ["node n1 ", "interface eth0 "]);
        let folded = of_cluster(&[&effect, &cause], |_, _| true);
        assert_eq!(Vec::from_iter(folded.iter().map(|cause| (cause.index, cause.severity))), [(1, Severity::Error)]);
    }

    #[test]
    fn a_cycle_hides_nothing() {
        let findings = [finding(Kind::Node, "a", "one", Some("two")), finding(Kind::Node, "b", "two", Some("one"))];
        assert_eq!(lines(&of_node(&findings)), ["node a ", "node b "]);
    }
}
