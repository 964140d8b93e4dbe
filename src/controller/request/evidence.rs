//! What vipcast has observed about the addresses of a Service, and how the status records it. Performs no I/O.
//!
//! The author of a Service can write its spec and annotations, but not its status. So only the status counts as a
//! record: in ARP mode it lists an address once a probe has found no other host, and a [`Mark`] qualifies that.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::ServiceObject;

const UNANNOUNCED: &str = "unannounced.vipcast.io";
const JOINED: &str = "joined.vipcast.io";
const ON_NODE: &str = "node.vipcast.io";
const LISTED: &str = "listed.vipcast.io";
const CONFIRMED: &str = "confirmed.vipcast.io";
const RELEASED: &str = "released.vipcast.io";

/// A status condition about one address. A status without any, as earlier releases wrote it, keeps its meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mark {
    /// No node has announced the address yet, so the first one has to probe it.
    Unannounced(IpAddr),
    /// Another Service had the address first.
    Joined(IpAddr),
    /// The address is a node's own, so no node may announce it.
    OnNode(IpAddr),
    /// A Node had the address when another controller listed it, so the status is no request even if that Node is gone.
    Listed(IpAddr),
    /// The allocated address belongs to this cluster, although the status lacks it. A backup loses this mark.
    Confirmed(IpAddr),
    /// The Service has returned its allocated address to the pool, because it was ignored or had another type.
    Released(IpAddr),
}

impl Mark {
    pub(crate) fn all_of(object: &ServiceObject) -> BTreeSet<Self> {
        object.status.conditions.iter().filter_map(|condition| Self::parse(&condition.kind)).collect()
    }

    pub(crate) fn parse(condition_type: &str) -> Option<Self> {
        let (prefix, name) = condition_type.split_once('/')?;
        let address = name.replace('-', ":").parse().ok()?;
        match prefix {
            UNANNOUNCED => Some(Self::Unannounced(address)),
            JOINED => Some(Self::Joined(address)),
            ON_NODE => Some(Self::OnNode(address)),
            LISTED => Some(Self::Listed(address)),
            CONFIRMED => Some(Self::Confirmed(address)),
            RELEASED => Some(Self::Released(address)),
            _ => None,
        }
    }

    pub(crate) const fn address(self) -> IpAddr {
        let (Self::Unannounced(address)
        | Self::Joined(address)
        | Self::OnNode(address)
        | Self::Listed(address)
        | Self::Confirmed(address)
        | Self::Released(address)) = self;
        address
    }

    /// The type of a condition has the syntax of a label key, which allows no colon and no trailing hyphen.
    pub(crate) fn condition_type(self) -> String {
        let name = match self.address() {
            IpAddr::V4(v4) => v4.to_string(),
            IpAddr::V6(v6) => v6.segments().map(|segment| format!("{segment:x}")).join("-"),
        };
        match self {
            Self::Unannounced(_) => format!("{UNANNOUNCED}/{name}"),
            Self::Joined(_) => format!("{JOINED}/{name}"),
            Self::OnNode(_) => format!("{ON_NODE}/{name}"),
            Self::Listed(_) => format!("{LISTED}/{name}"),
            Self::Confirmed(_) => format!("{CONFIRMED}/{name}"),
            Self::Released(_) => format!("{RELEASED}/{name}"),
        }
    }
}

/// What limits the title of a Service to its addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// The addresses that need a conflict probe, and that no node has announced.
    pub(crate) unannounced: Vec<Unannounced>,
    /// The addresses that another Service had first.
    pub(crate) joined: Vec<IpAddr>,
    /// The addresses that are those of nodes.
    pub(crate) on_nodes: Box<[IpAddr]>,
    /// The addresses of nodes in a status that lists them in place of a load balancer's.
    pub(crate) listed_nodes: Box<[IpAddr]>,
    /// The addresses of an earlier allocation that the allocator has to replace.
    pub(crate) displaced: Box<[IpAddr]>,
    /// The allocated addresses that belong to this cluster, whether or not the Service can use them now.
    pub(crate) confirmed: Box<[IpAddr]>,
    /// The allocated addresses that it has returned to the pool.
    pub(crate) released: Box<[IpAddr]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unannounced {
    pub(crate) address: IpAddr,
    /// Whether no node is about to announce it. The node that writes the status then has to probe it.
    pub(crate) is_idle: bool,
    /// Whether that probe has found no other host.
    pub(crate) is_vacant: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_a_valid_condition_type() {
        let cases = [
            (Mark::Joined([10, 0, 0, 1].into()), "joined.vipcast.io/10.0.0.1"),
            (Mark::OnNode([10, 0, 0, 1].into()), "node.vipcast.io/10.0.0.1"),
            (Mark::Listed([10, 0, 0, 1].into()), "listed.vipcast.io/10.0.0.1"),
            (Mark::Confirmed([10, 0, 0, 1].into()), "confirmed.vipcast.io/10.0.0.1"),
            (Mark::Released([10, 0, 0, 1].into()), "released.vipcast.io/10.0.0.1"),
            (Mark::Unannounced("fd00:a::".parse().unwrap()), "unannounced.vipcast.io/fd00-a-0-0-0-0-0-0"),
        ];
        for (mark, text) in cases {
            assert_eq!(mark.condition_type(), text);
            assert_eq!(Mark::parse(text), Some(mark));
        }
        assert_eq!(["vipcast.io/Assigned", "example.com/10.0.0.1", "Ready"].map(Mark::parse), [None; 3]);
    }
}
