//! Explains a rejected OPEN: the setting on which this node and the router disagree.

use std::collections::BTreeSet;

use super::fsm::Objection;
use crate::base::findings::{Code, Finding, Kind};
use crate::wire::bgp::{Family, Notification, error};

const WRONG_LOCAL_AS: Code = Code::new("wrong_local_as");
const WRONG_PEER_AS: Code = Code::new("wrong_peer_as");
const OPEN_REJECTED: Code = Code::new("open_rejected");

/// A disagreement that no retry resolves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mismatch {
    LocalAs(u32),
    /// `expected` is `None` if any external AS is accepted.
    PeerAs {
        actual: u32,
        expected: Option<u32>,
    },
    RouterId,
    HoldTime,
    Capabilities(Objection),
}

impl Mismatch {
    /// What the router objects to in an OPEN with this AS and the `offered` families.
    pub(super) fn reported_by(notification: &Notification, local_as: u32, offered: &BTreeSet<Family>) -> Option<Self> {
        match notification.error() {
            error::BAD_PEER_AS => Some(Self::LocalAs(local_as)),
            error::BAD_IDENTIFIER => Some(Self::RouterId),
            error::UNACCEPTABLE_HOLD_TIME => Some(Self::HoldTime),
            error::UNSUPPORTED_CAPABILITY => Some(Self::Capabilities(Objection::of(notification, offered))),
            _ => None,
        }
    }

    /// A phrase whose subject is the peer.
    pub(crate) fn cause(self) -> String {
        match self {
            Self::LocalAs(asn) => format!("does not expect this node in AS {asn}"),
            Self::PeerAs { actual, expected: Some(expected) } => format!("is in AS {actual}, not {expected}"),
            Self::PeerAs { actual, expected: None } => format!("is in AS {actual}, which is not an external AS"),
            Self::RouterId => "rejects this node's router ID".to_owned(),
            Self::HoldTime => "rejects this node's hold time".to_owned(),
            Self::Capabilities(Objection::Rejects(family)) => {
                format!("does not accept the address family {}, which this node offers", name(family))
            }
            Self::Capabilities(Objection::Requires(family)) => {
                format!("requires the address family {}, which this node does not offer", name(family))
            }
            Self::Capabilities(Objection::Unspecified) => {
                "requires other address families or capabilities than this node offers".to_owned()
            }
        }
    }

    pub(crate) fn finding(self, peer: &str) -> Finding {
        let (code, remedy) = match self {
            Self::LocalAs(_) => (
                WRONG_LOCAL_AS,
                "set --localAS (bgp_as), or myASN in a BGPPeer, to the router's remote-as for this node",
            ),
            Self::PeerAs { .. } => {
                (WRONG_PEER_AS, "correct --peerAS, the second field of --bgppeers, or peerASN in a BGPPeer")
            }
            Self::RouterId => (OPEN_REJECTED, "set --bgpRouterID (bgp_routerid) to an ID that no other speaker has"),
            Self::HoldTime => {
                (OPEN_REJECTED, "raise --bgpHoldTimer, or holdTime in a BGPPeer, to the router's minimum")
            }
            Self::Capabilities(_) => (
                OPEN_REJECTED,
                "set families in --bgpPeerOptions, or dualStackAddressFamily in a BGPPeer, to match the router, or turn \
                 off its strict capability check",
            ),
        };
        Finding::error(code, Kind::Peer.named(peer), self.cause(), remedy)
    }
}

const fn name(family: Family) -> &'static str {
    match family {
        Family::Ipv4Unicast => "IPv4",
        Family::Ipv6Unicast => "IPv6",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rejected_open_is_a_mismatch() {
        let cases = [
            (error::BAD_PEER_AS, Some(Mismatch::LocalAs(4_200_000_000))),
            (error::BAD_IDENTIFIER, Some(Mismatch::RouterId)),
            (error::UNACCEPTABLE_HOLD_TIME, Some(Mismatch::HoldTime)),
            (error::UNSUPPORTED_CAPABILITY, Some(Mismatch::Capabilities(Objection::Unspecified))),
            (error::CEASE_COLLISION, None),
        ];
        for (code, expected) in cases {
            assert_eq!(Mismatch::reported_by(&Notification::plain(code), 4_200_000_000, &BTreeSet::new()), expected);
        }
    }

    #[test]
    fn a_listed_family_is_rejected_if_it_was_offered_and_required_if_not() {
        let cause = |data: &[u8], offered: &[Family]| {
            let notification =
                Notification { data: data.to_vec(), ..Notification::plain(error::UNSUPPORTED_CAPABILITY) };
            Mismatch::reported_by(&notification, 65000, &offered.iter().copied().collect()).unwrap().cause()
        };
        let ipv6 = [1, 4, 0, 2, 0, 1];
        let both = [Family::Ipv4Unicast, Family::Ipv6Unicast];
        assert_eq!(cause(&ipv6, &both), "does not accept the address family IPv6, which this node offers");
        assert_eq!(cause(&ipv6, &both[..1]), "requires the address family IPv6, which this node does not offer");
        assert_eq!(cause(&ipv6[..5], &both), "requires other address families or capabilities than this node offers");
    }
}
