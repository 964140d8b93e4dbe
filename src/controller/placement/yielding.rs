//! Reports why this node yields its Services to others. Performs no I/O.
//!
//! An impairment that all nodes share moves nothing, so a cluster without kube-proxy has no finding.

use super::proxy::DataPlane;
use vipcast_base::findings::{Code, Finding, Findings, Kind, summarize};
use vipcast_ownership_core::placement::report::{Impairment, Profile};

const PROXY_DOWN: Code = Code::new("proxy_down");
const NODE_NOT_READY: Code = Code::new("node_not_ready");
const LINK_SILENT: Code = Code::new("link_silent");

/// A finding for each impairment of `own` that one of the `others` lacks.
pub(super) fn check<'a>(
    node: &str,
    own: &Profile,
    data_plane: DataPlane,
    others: impl Iterator<Item = &'a Profile>,
) -> Findings {
    if own.impairments.is_empty() {
        return Findings::new();
    }
    let own_penalty = own.penalty();
    let healthier: Vec<_> = others.map(Profile::penalty).filter(|penalty| *penalty < own_penalty).collect();
    let mut findings = Findings::new();
    for &impairment in &own.impairments {
        if healthier.iter().any(|penalty| penalty.only(impairment) < own_penalty.only(impairment)) {
            findings.extend(explain(node, impairment, data_plane));
        }
    }
    findings
}

/// A finding for the links that drop all packets, if there are any.
pub(super) fn check_links<'a>(node: &str, dead_links: impl Iterator<Item = &'a String>) -> Option<Finding> {
    let names: Vec<&String> = dead_links.collect();
    if names.is_empty() {
        return None;
    }
    let names = summarize(names);
    let cause = format!("yields its Services on {names}, because the neighbors there answer only other nodes");
    let remedy = "check the cable, the switch port and its VLANs, and that no firewall drops ARP or NDP";
    Some(Finding::warning(LINK_SILENT, Kind::Node.named(node), cause, remedy))
}

fn explain(node: &str, impairment: Impairment, data_plane: DataPlane) -> Option<Finding> {
    let (code, cause, remedy) = match impairment {
        Impairment::NoProxy if data_plane.state.has_only_agent() => (
            PROXY_DOWN,
            "kube-proxy is down, and Cilium is not known to replace it",
            "check kube-proxy on this node, or allow vipcast to read the ConfigMap cilium-config",
        ),
        Impairment::NoProxy if data_plane.is_cilium => {
            (PROXY_DOWN, "Cilium's agent is down", "check its pod on this node, and --kubeProxyHealthAddress")
        }
        Impairment::NoProxy => (
            PROXY_DOWN,
            "kube-proxy or its replacement is down",
            "check its pod on this node, and --kubeProxyHealthAddress",
        ),
        Impairment::NotReady => (
            NODE_NOT_READY,
            "its Node is not ready or does not exist",
            "run kubectl describe node, and check --nodeName",
        ),
        // The checks of the node's health and of its addresses report these.
        Impairment::Disconnected | Impairment::Failed => return None,
        // The operator has asked for these.
        Impairment::Excluded | Impairment::Drained | Impairment::Leaving => return None,
    };
    Some(Finding::warning(code, Kind::Node.named(node), format!("yields its Services, because {cause}"), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn impaired(impairments: &[Impairment]) -> Profile {
        Profile { impairments: impairments.iter().copied().collect(), ..Profile::default() }
    }

    fn codes(own: &Profile, other: &Profile) -> Vec<Code> {
        let findings = check("n1", own, DataPlane::default(), [other].into_iter());
        findings.iter().map(|finding| finding.code.clone()).collect()
    }

    #[test]
    fn an_agent_alone_ranks_between_kube_proxy_and_nothing() {
        let neither = impaired(&[Impairment::NoProxy]);
        let ranked = [impaired(&[]), Profile { has_only_agent: true, ..neither.clone() }, neither];
        for (own_rank, own) in ranked.iter().enumerate() {
            for (other_rank, other) in ranked.iter().enumerate() {
                let expected = if other_rank < own_rank { vec![PROXY_DOWN] } else { Vec::new() };
                assert_eq!(codes(own, other), expected, "{own_rank} beside {other_rank}");
            }
        }
    }

    #[test]
    fn only_a_fault_that_moves_services_is_reported() {
        use Impairment::{Drained, Excluded, NoProxy, NotReady};
        assert_eq!(codes(&impaired(&[NoProxy, NotReady]), &impaired(&[NoProxy])), [NODE_NOT_READY]);
        assert!(codes(&impaired(&[NoProxy]), &impaired(&[Drained])).is_empty());
        assert!(codes(&impaired(&[Excluded, Drained]), &impaired(&[])).is_empty());
    }
}
