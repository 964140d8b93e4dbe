//! Tells apart the processes that use one node name, by their instance ID: `node/nonce.host.workload`.
//!
//! The reaction depends on the Lease. An election Lease can be shared by siblings, whereas a member Lease describes one
//! process, so a second one waits until it expires.

/// The parts of an instance ID that outlast the process.
#[derive(Clone, Copy, Debug)]
struct Identity<'a> {
    node: &'a str,
    /// A hash of the boot ID and the network namespace.
    host: &'a str,
    /// A hash of the VIPs or the Service selector.
    workload: Option<&'a str>,
}

impl<'a> Identity<'a> {
    /// `None` for the IDs of earlier releases, which end after the nonce.
    fn parse(instance: &'a str) -> Option<Self> {
        let (node, process) = instance.rsplit_once('/')?;
        let mut parts = process.splitn(3, '.');
        let _nonce = parts.next();
        let host = parts.next()?;
        let workload = parts.next();
        Some(Self { node, host, workload })
    }
}

/// How two processes with the same node name are related.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    /// On the same host, with different VIPs.
    Sibling,
    /// On different hosts, or separated by a reboot.
    OtherHost,
}

impl Relation {
    /// `None` for different node names, for the same workload on one host, and for IDs of earlier releases.
    pub(crate) fn between(first: &str, second: &str) -> Option<Self> {
        let first = Identity::parse(first)?;
        let second = Identity::parse(second)?;
        let is_same_workload = first.workload? == second.workload?;

        if first.node != second.node {
            None
        } else if first.host != second.host {
            Some(Self::OtherHost)
        } else if is_same_workload {
            None
        } else {
            Some(Self::Sibling)
        }
    }
}

/// Whether two instance IDs name one process or siblings.
pub(crate) fn is_same_holder(first: &str, second: &str) -> bool {
    first == second || Relation::between(first, second) == Some(Relation::Sibling)
}

/// Whether two instance IDs name processes of one node on one running host.
pub(crate) fn is_same_host(first: &str, second: &str) -> bool {
    let Some(first) = Identity::parse(first) else { return false };
    let Some(second) = Identity::parse(second) else { return false };
    first.node == second.node && first.host == second.host
}
