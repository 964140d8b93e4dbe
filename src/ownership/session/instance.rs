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
        let mut parts = process.splitn(3, '.').skip(1);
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
    pub(crate) fn between(one: &str, other: &str) -> Option<Self> {
        let one = Identity::parse(one)?;
        let other = Identity::parse(other)?;
        let is_same_workload = one.workload? == other.workload?;

        if one.node != other.node {
            None
        } else if one.host != other.host {
            Some(Self::OtherHost)
        } else if is_same_workload {
            None
        } else {
            Some(Self::Sibling)
        }
    }
}

/// Whether two instance IDs name one process or siblings.
pub(crate) fn is_same_holder(one: &str, other: &str) -> bool {
    one == other || Relation::between(one, other) == Some(Relation::Sibling)
}

/// Whether two instance IDs name processes of one node on one running host.
pub(crate) fn is_same_host(one: &str, other: &str) -> bool {
    let Some(one) = Identity::parse(one) else { return false };
    let Some(other) = Identity::parse(other) else { return false };
    one.node == other.node && one.host == other.host
}
