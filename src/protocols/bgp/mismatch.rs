//! Explains a rejected OPEN or an exceeded prefix limit: the setting on which this node and the router disagree.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::fsm::{Negotiated, Objection};
use vipcast_base::findings::{Code, Finding, Kind, summarize};
use vipcast_base::peer::{PeerName, fallback_hold_time};
use vipcast_wire::bgp::{Family, Notification, error};

const WRONG_LOCAL_AS: Code = Code::new("wrong_local_as");
const WRONG_PEER_AS: Code = Code::new("wrong_peer_as");
const OPEN_REJECTED: Code = Code::new("open_rejected");
const HOLD_TIME_RAISED: Code = Code::new("hold_time_raised");
const PREFIX_LIMIT: Code = Code::new("prefix_limit");

/// A disagreement that no retry with the same OPEN resolves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    LocalAs(u32),
    /// `expected` is `None` if any external AS is accepted.
    PeerAs {
        actual: u32,
        expected: Option<u32>,
    },
    RouterId,
    /// An iBGP peer has this node's router ID.
    SameRouterId(Ipv4Addr),
    /// The hold time that was offered.
    HoldTime(Duration),
    Capabilities(Objection),
    /// The router's limit, if it has stated one.
    PrefixLimit(Option<u32>),
}

impl Mismatch {
    /// What the router objects to in an OPEN with this AS and this hold time, and the `offered` families.
    pub(super) fn reported_by(
        notification: &Notification,
        local_as: u32,
        hold_time: Duration,
        offered: &BTreeSet<Family>,
    ) -> Option<Self> {
        match notification.error() {
            error::BAD_PEER_AS => Some(Self::LocalAs(local_as)),
            error::BAD_IDENTIFIER => Some(Self::RouterId),
            error::UNACCEPTABLE_HOLD_TIME => Some(Self::HoldTime(hold_time)),
            error::UNSUPPORTED_CAPABILITY => Some(Self::Capabilities(Objection::of(notification, offered))),
            error::CEASE_MAXIMUM_PREFIXES => Some(Self::PrefixLimit(prefix_limit(&notification.data))),
            _ => None,
        }
    }

    /// The longer hold time that the next OPEN offers, if there is one.
    pub(super) fn next_hold_time(self) -> Option<Duration> {
        let Self::HoldTime(rejected) = self else { return None };
        fallback_hold_time(rejected)
    }

    /// A phrase whose subject is the peer.
    pub(crate) fn cause(self) -> String {
        match self {
            Self::LocalAs(asn) => format!("does not expect this node in AS {asn}"),
            Self::PeerAs { actual, expected: Some(expected) } => format!("is in AS {actual}, not {expected}"),
            Self::PeerAs { actual, expected: None } => format!("is in AS {actual}, which is not an external AS"),
            Self::RouterId => "rejects this node's router ID".to_owned(),
            Self::SameRouterId(id) => format!("has the same router ID as this node, {id}"),
            Self::HoldTime(offered) => format!("rejects this node's hold time of {} s", offered.as_secs()),
            Self::PrefixLimit(Some(limit)) => {
                format!("ends the session, because this node exceeds its prefix limit of {limit}")
            }
            Self::PrefixLimit(None) => "ends the session, because this node exceeds its prefix limit".to_owned(),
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

    /// `objects` are the BGPPeers that declare the session. A peer from the flags has none.
    pub fn finding(self, peer: &str, objects: &BTreeSet<PeerName>) -> Finding {
        if let Some(next) = self.next_hold_time() {
            let cause = format!("{}, so vipcast offers {} s or more", self.cause(), next.as_secs());
            return hold_time_raised(peer, objects, cause);
        }

        let setting = |option, field| name_setting(objects, option, field);
        let (code, remedy) = match self {
            Self::LocalAs(_) => {
                let setting = setting("--localAS (bgp_as)", "myASN");
                (WRONG_LOCAL_AS, format!("set {setting} to the router's remote-as for this node"))
            }
            Self::PeerAs { actual, .. } => {
                let setting = setting("--peerAS, or the peer's second field in --bgppeers,", "peerASN");
                (WRONG_PEER_AS, format!("set {setting} to {actual}, if that is the right router"))
            }
            Self::RouterId | Self::SameRouterId(_) => {
                let setting = setting("--bgpRouterID (bgp_routerid)", "routerID");
                (OPEN_REJECTED, format!("set {setting} to an ID that no other speaker has"))
            }
            Self::HoldTime(_) => (OPEN_REJECTED, raise_hold_time(objects)),
            Self::Capabilities(_) => {
                let setting = setting("families in --bgpPeerOptions", "dualStackAddressFamily");
                (OPEN_REJECTED, format!("set {setting} to match the router, or turn off its strict capability check"))
            }
            Self::PrefixLimit(_) => {
                let remedy = "raise the prefix limit for this node on the router, and clear the session there";
                (PREFIX_LIMIT, remedy.to_owned())
            }
        };
        Finding::error(code, Kind::Peer.named(peer), self.cause(), remedy)
    }
}

impl Negotiated {
    /// The finding of a session whose router has rejected the configured hold time. `objects` declare the session.
    pub fn hold_time_finding(&self, peer: &str, objects: &BTreeSet<PeerName>) -> Option<Finding> {
        let rejection = Mismatch::HoldTime(self.rejected_hold_time?).cause();
        let cause = format!("{rejection}, so the session has {} s", self.hold_time.unwrap_or_default().as_secs());
        Some(hold_time_raised(peer, objects, cause))
    }
}

fn hold_time_raised(peer: &str, objects: &BTreeSet<PeerName>, cause: String) -> Finding {
    let remedy = format!("{}, or lower that minimum and restart vipcast", raise_hold_time(objects));
    Finding::warning(HOLD_TIME_RAISED, Kind::Peer.named(peer), cause, remedy)
}

fn raise_hold_time(objects: &BTreeSet<PeerName>) -> String {
    format!("raise {} to the router's minimum", name_setting(objects, "--bgpHoldTimer", "holdTime"))
}

/// The `option` for a peer from the flags, and otherwise the `field` of its BGPPeers.
fn name_setting(objects: &BTreeSet<PeerName>, option: &str, field: &str) -> String {
    if objects.is_empty() { option.to_owned() } else { format!("{field} of BGPPeer {}", summarize(objects)) }
}

/// The upper bound in a Cease, which follows the AFI and the SAFI (RFC 4486 §4). It is optional.
fn prefix_limit(data: &[u8]) -> Option<u32> {
    let [_, _, _, limit @ ..] = <[u8; 7]>::try_from(data).ok()?;
    Some(u32::from_be_bytes(limit))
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

    const HOLD: Duration = Duration::from_secs(9);

    #[test]
    fn only_a_rejected_open_or_a_prefix_limit_is_a_mismatch() {
        let cases = [
            (error::BAD_PEER_AS, Some(Mismatch::LocalAs(4_200_000_000))),
            (error::BAD_IDENTIFIER, Some(Mismatch::RouterId)),
            (error::UNACCEPTABLE_HOLD_TIME, Some(Mismatch::HoldTime(HOLD))),
            (error::UNSUPPORTED_CAPABILITY, Some(Mismatch::Capabilities(Objection::Unspecified))),
            (error::CEASE_MAXIMUM_PREFIXES, Some(Mismatch::PrefixLimit(None))),
            (error::CEASE_COLLISION, None),
        ];
        for (code, expected) in cases {
            assert_eq!(
                Mismatch::reported_by(&Notification::plain(code), 4_200_000_000, HOLD, &BTreeSet::new()),
                expected
            );
        }
    }

    #[test]
    fn a_listed_family_is_rejected_if_it_was_offered_and_required_if_not() {
        let cause = |data: &[u8], offered: &[Family]| {
            let notification =
                Notification { data: data.to_vec(), ..Notification::plain(error::UNSUPPORTED_CAPABILITY) };
            Mismatch::reported_by(&notification, 65000, HOLD, &offered.iter().copied().collect()).unwrap().cause()
        };
        let ipv6 = [1, 4, 0, 2, 0, 1];
        let both = [Family::Ipv4Unicast, Family::Ipv6Unicast];
        assert_eq!(cause(&ipv6, &both), "does not accept the address family IPv6, which this node offers");
        assert_eq!(cause(&ipv6, &both[..1]), "requires the address family IPv6, which this node does not offer");
        assert_eq!(cause(&ipv6[..5], &both), "requires other address families or capabilities than this node offers");
    }

    #[test]
    fn the_prefix_limit_is_read_only_from_complete_data() {
        let data = [0, 1, 1, 0, 0, 1, 0, 9];
        assert_eq!([6, 7, 8].map(|length| prefix_limit(&data[..length])), [None, Some(256), None]);
    }

    #[test]
    fn a_rejected_hold_time_is_an_error_only_without_a_fallback() {
        let codes = [0, 9, 30, 89, 90, 180]
            .map(|seconds| Mismatch::HoldTime(Duration::from_secs(seconds)).finding("r", &[].into()).code);
        assert_eq!(codes[..4], [HOLD_TIME_RAISED; 4]);
        assert_eq!(codes[4..], [OPEN_REJECTED; 2]);
    }

    #[test]
    fn the_remedy_names_what_declares_the_peer() {
        let remedy = |objects| Mismatch::LocalAs(1).finding("r", &objects).remedy;
        assert_eq!(remedy([].into()), "set --localAS (bgp_as) to the router's remote-as for this node");
        assert_eq!(remedy(["tor".into()].into()), "set myASN of BGPPeer tor to the router's remote-as for this node");
    }

    #[test]
    fn each_mismatch_has_its_code_and_names_the_setting_to_change() {
        for (mismatch, code, cause, setting) in [
            (Mismatch::LocalAs(1), WRONG_LOCAL_AS, "does not expect this node in AS 1", "--localAS"),
            (
                Mismatch::PeerAs { actual: 2, expected: Some(3) },
                WRONG_PEER_AS,
                "is in AS 2, not 3",
                "--bgppeers, to 2,",
            ),
            (Mismatch::RouterId, OPEN_REJECTED, "rejects this node's router ID", "--bgpRouterID"),
            (Mismatch::HoldTime(HOLD * 10), OPEN_REJECTED, "rejects this node's hold time of 90 s", "--bgpHoldTimer"),
            (
                Mismatch::PrefixLimit(None),
                PREFIX_LIMIT,
                "ends the session, because this node exceeds its prefix limit",
                "raise",
            ),
        ] {
            let finding = mismatch.finding("r", &[].into());
            assert!(finding.remedy.contains(setting), "{finding}");
            assert_eq!(finding, Finding::error(code, Kind::Peer.named("r"), cause, &finding.remedy));
        }
    }
}
