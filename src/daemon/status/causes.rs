//! Folds findings into their causes, for the text and the web page. JSON and metrics keep all of them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use vipcast_base::findings::{Code, Finding, Kind, Object, Severity, summarize};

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

impl<'a> Cause<'a> {
    /// Its own object, and those that it affects.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &'a Object> {
        self.affected.iter().copied().chain([&self.finding.object])
    }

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
    let all = findings.iter().copied().enumerate();
    // Thousands of addresses and Services can have a finding, so no pairs are compared.
    let mut candidates = BTreeMap::<Link<'a>, Vec<(usize, &'a Finding)>>::new();
    for (index, finding) in all.clone() {
        for link in Link::from_cause(finding) {
            candidates.entry(link).or_default().push((index, finding));
        }
    }
    let direct_cause = |index: usize, effect: &'a Finding| {
        let first_causes = Link::from_effect(effect).into_iter().filter_map(|link| {
            let is_cause = |&(other, _): &(usize, &Finding)| link.allows(other, index) && share_node(other, index);
            candidates.get(&link)?.iter().copied().find(is_cause)
        });
        first_causes.min_by_key(|(other, _)| *other)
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
        let position = causes.binary_search_by_key(&root, |cause| cause.index);
        let Some(cause) = position.ok().and_then(|position| causes.get_mut(position)) else { continue };
        cause.severity = cause.severity.min(effect.severity);
        if effect.object != cause.finding.object {
            cause.affected.insert(&effect.object);
        }
    }
    causes.sort_by_key(|cause| cause.severity);
    causes
}

/// What a cause and its effect have in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Link<'a> {
    /// The effect names the code of its cause.
    Code(&'a Code),
    /// A Service quotes the failure of its address.
    Quote(&'a str),
    /// A Service lacks a session, and a peer has an error.
    Session,
    /// Two peers have the same fault, as they do with a wrong local AS.
    PeerFault { code: &'a Code, cause: &'a str, remedy: &'a str },
}

impl<'a> Link<'a> {
    fn from_cause(finding: &'a Finding) -> Vec<Self> {
        let kind = finding.object.kind;
        // Services explain nothing.
        if kind == Kind::Service {
            return Vec::new();
        }
        let mut links = vec![Self::Code(&finding.code)];
        links.extend(Self::peer_fault(finding));
        if kind == Kind::Address {
            links.push(Self::Quote(&finding.cause));
        }
        if kind == Kind::Peer && finding.severity == Severity::Error {
            links.push(Self::Session);
        }
        links
    }

    fn from_effect(finding: &'a Finding) -> Vec<Self> {
        let mut links = Vec::from_iter(finding.caused_by.as_ref().map(Self::Code));
        links.extend(Self::peer_fault(finding));
        if finding.object.kind == Kind::Service {
            links.push(Self::Quote(&finding.cause));
        }
        if finding.code.as_str() == SERVICE_WITHOUT_SESSION {
            links.push(Self::Session);
        }
        links
    }

    fn peer_fault(Finding { object, code, cause, remedy, .. }: &'a Finding) -> Option<Self> {
        if object.kind == Kind::Peer { Some(Self::PeerFault { code, cause, remedy }) } else { None }
    }

    /// Whether the findings at these positions can be cause and effect. Of equal faults, the first is the cause.
    const fn allows(self, cause: usize, effect: usize) -> bool {
        match self {
            Self::PeerFault { .. } => cause < effect,
            Self::Code(_) | Self::Quote(_) | Self::Session => cause != effect,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
