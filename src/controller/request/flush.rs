//! `kube-vip.io/flush-conntrack`: deletes an address's conntrack entries on the node that takes it over. Pure.

use super::annotations::{Annotations, Ports};
use vipcast_base::annotations::{DESTINATION_PORTS, FLUSH, SOURCE_PORTS};

/// The destination ports of the connections to delete. An empty list selects all protocols and ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flush {
    /// For connections from the address.
    pub(crate) outbound: Ports,
    /// For connections to the address.
    pub(crate) inbound: Ports,
}

impl Flush {
    /// `None` if flushing is off. If any annotation is invalid, the `previous` request stays in force.
    pub(crate) fn read(annotations: &mut Annotations<'_>, previous: Option<Self>) -> Option<Self> {
        match annotations.switch(FLUSH) {
            Some(true) => {
                // Both lists are read first, so that the errors of both are reported.
                let outbound = annotations.ports(DESTINATION_PORTS);
                let inbound = annotations.ports(SOURCE_PORTS);
                let (Some(outbound), Some(inbound)) = (outbound, inbound) else { return previous };
                Some(Self { outbound, inbound })
            }
            Some(false) => None,
            None => previous,
        }
    }
}
