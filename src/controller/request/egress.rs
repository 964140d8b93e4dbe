//! Egress: connections that a Service's pods open leave with the Service's address. See docs/design/egress.md. Pure.
//!
//! This module parses the annotations, and `dataplane::egress` applies them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::annotations::{Annotations, Ports};
use super::needs::Target;
use vipcast_base::annotations::{
    ALL_NODES, ALLOWED_NETWORKS, DENIED_NETWORKS, DESTINATION_PORTS, EGRESS, INCLUDES_CLUSTER, IPV6,
};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;

/// The egress annotations of one Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EgressRequest {
    /// Whether pods on other nodes than the owner are forwarded to it ([`ALL_NODES`]).
    pub(crate) covers_all_nodes: bool,
    /// The only translated family; `None` for both.
    pub(crate) only_family: Option<IpVersion>,
    /// If not empty, only connections to these networks are translated.
    pub(crate) allowed: BTreeSet<IpNetwork>,
    /// Connections to these networks are not translated.
    pub(crate) denied: BTreeSet<IpNetwork>,
    /// If not empty, only connections to these ports are translated.
    pub(crate) ports: Ports,
    /// Whether connections within the cluster are translated too.
    pub(crate) includes_cluster: bool,
}

/// The node of each endpoint, whether it is ready or not.
pub(crate) type Pods = BTreeMap<IpAddr, String>;

/// The pods of one family with the address that they leave with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// The address is unspecified while the Service has none of this family.
    pub(crate) target: Target,
    pub(crate) request: Arc<EgressRequest>,
    pub(crate) pods: Pods,
}

impl EgressRequest {
    /// `None` if egress is off. If any annotation is invalid, the `previous` request stays in force.
    pub(crate) fn read(annotations: &mut Annotations<'_>, previous: Option<Arc<Self>>) -> Option<Arc<Self>> {
        match annotations.switch(EGRESS) {
            Some(true) => {
                let earlier_error_count = annotations.errors.len();
                let request = Self::read_valid_settings(annotations);
                if annotations.errors.len() == earlier_error_count {
                    return Some(Arc::new(request));
                }
                // After a restart there is no previous request. The valid settings then apply, because forwarded pods
                // would otherwise leave with their node's address.
                if previous.is_none() && request.covers_all_nodes {
                    return Some(Arc::new(request));
                }
                previous
            }
            Some(false) => {
                let covers_all_nodes = annotations.switch(ALL_NODES);
                if covers_all_nodes == Some(true) {
                    annotations
                        .errors
                        .push(Message::new(format!("{ALL_NODES} has no effect"), format!("also set {EGRESS} to true")));
                }
                None
            }
            // The annotation is neither `true` nor `false`.
            None => previous,
        }
    }

    /// An invalid annotation leaves its setting at the default.
    fn read_valid_settings(annotations: &mut Annotations<'_>) -> Self {
        let covers_all_nodes = annotations.switch(ALL_NODES).unwrap_or_default();
        // A missing annotation selects both families, whereas `false` selects IPv4.
        let only_v6 = if annotations.text(IPV6).is_empty() { None } else { annotations.switch(IPV6) };
        Self {
            covers_all_nodes,
            only_family: only_v6.map(|is_on| if is_on { IpVersion::V6 } else { IpVersion::V4 }),
            allowed: annotations.networks(ALLOWED_NETWORKS).unwrap_or_default(),
            denied: annotations.networks(DENIED_NETWORKS).unwrap_or_default(),
            ports: annotations.ports(DESTINATION_PORTS).unwrap_or_default(),
            // Unlike a switch, this annotation is on with any other value.
            includes_cluster: !matches!(annotations.text(INCLUDES_CLUSTER), "" | "false"),
        }
    }

    /// Whether egress applies to an IP family.
    pub(crate) fn covers(&self, family: IpVersion) -> bool {
        self.only_family.is_none_or(|only| only == family)
    }

    /// A warning if the annotations exclude every family of a Service.
    pub(crate) fn family_refusal(&self, families: &BTreeSet<IpVersion>) -> Option<Message> {
        let family = self.only_family?;
        // A Service that has no address yet may still get one of this family.
        if families.is_empty() || families.contains(&family) {
            return None;
        }
        let value = family.is_v6();
        Some(Message::new(
            format!("{IPV6}: \"{value}\" selects {family}, but the Service has no such address"),
            "remove the annotation",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::ServiceObject;
    use vipcast_wire::udp::UDP;

    const TCP: u8 = 6;
    const SCTP: u8 = 132;

    fn read(
        pairs: &[(&str, &str)],
        previous: Option<Arc<EgressRequest>>,
    ) -> (Option<Arc<EgressRequest>>, Vec<Message>) {
        let annotations = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let object = ServiceObject { annotations, ..ServiceObject::default() };
        let mut errors = Vec::new();
        (EgressRequest::read(&mut Annotations { object: &object, errors: &mut errors }, previous), errors)
    }

    #[test]
    fn kube_vip_annotations_are_parsed() {
        let all = [
            (EGRESS, "true"),
            (IPV6, "true"),
            (DESTINATION_PORTS, "tcp:53, UDP:53,sctp:2905"),
            (ALLOWED_NETWORKS, "10.0.0.0/8, fd00::/8"),
            (DENIED_NETWORKS, "10.0.0.9"),
            (INCLUDES_CLUSTER, "yes"),
        ];
        let networks = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
        let expected = EgressRequest {
            covers_all_nodes: false,
            only_family: Some(IpVersion::V6),
            allowed: networks(&["10.0.0.0/8", "fd00::/8"]),
            denied: networks(&["10.0.0.9/32"]),
            ports: [(TCP, 53), (UDP, 53), (SCTP, 2905)].into(),
            includes_cluster: true,
        };
        assert_eq!(read(&all, None), (Some(Arc::new(expected)), Vec::new()));

        let (switch, settings) = all.split_at(1);
        assert_eq!(read(switch, None), (Some(Arc::default()), Vec::new()));
        assert_eq!(read(settings, Some(Arc::default())), (None, Vec::new()));
    }

    #[test]
    fn forwarding_survives_a_restart_with_an_invalid_annotation() {
        let valid = [(EGRESS, "true"), (ALL_NODES, "true"), (DENIED_NETWORKS, "10.0.0.9")];
        let (request, errors) = read(&[&valid[..], &[(DESTINATION_PORTS, "443")]].concat(), None);
        assert_eq!((request, errors.len()), (read(&valid, None).0, 1));
    }

    #[test]
    fn an_invalid_annotation_changes_nothing() {
        let previous = read(&[(EGRESS, "true"), (DESTINATION_PORTS, "tcp:25")], None).0;
        for invalid in [
            (EGRESS, "yes"),
            (IPV6, "1"),
            (ALL_NODES, "on"),
            (DESTINATION_PORTS, "tcp:1-9"),
            (DESTINATION_PORTS, "icmp:8"),
            (ALLOWED_NETWORKS, "10.0.0.0/33"),
            (DENIED_NETWORKS, &"10.0.0.1,".repeat(257)),
        ] {
            for previous in [previous.clone(), None] {
                let (request, errors) = read(&[(EGRESS, "true"), invalid], previous.clone());
                assert_eq!((request, errors.len()), (previous, 1), "{invalid:?}");
            }
        }
        let error = "kube-vip.io/egress-destination-ports: \"443\" is invalid and has no effect; expected up to 256 ports \
                     such as tcp:443,udp:5060,sctp:2905";
        assert_eq!(read(&[(EGRESS, "true"), (DESTINATION_PORTS, "tcp:80,443")], None).1, [error]);
    }
}
