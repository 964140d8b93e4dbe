//! `kube-vip.io/flush-conntrack`: deletes an address's conntrack entries on the node that takes it over.

#[cfg(feature = "daemon")]
pub(super) mod task;

use super::annotations::{Annotations, Ports};
use super::egress::DESTINATION_PORTS;

pub(super) const FLUSH: &str = "kube-vip.io/flush-conntrack";
pub(super) const SOURCE_PORTS: &str = "kube-vip.io/egress-source-ports";

/// The destination ports of the connections to delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Flush {
    /// For connections from the address.
    outbound: Ports,
    /// For connections to the address.
    inbound: Ports,
}

impl Flush {
    /// `None` if flushing is off. If any annotation is invalid, the `previous` request stays in force.
    pub(super) fn read(annotations: &mut Annotations<'_>, previous: Option<Self>) -> Option<Self> {
        match annotations.switch(FLUSH) {
            Some(true) => {
                let ports = annotations.ports(DESTINATION_PORTS).zip(annotations.ports(SOURCE_PORTS));
                ports.map(|(outbound, inbound)| Self { outbound, inbound }).or(previous)
            }
            Some(false) => None,
            None => previous,
        }
    }
}
