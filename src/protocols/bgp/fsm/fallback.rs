//! Offers other address families after a router has rejected an OPEN for its capabilities (RFC 5492 §5).
//!
//! Most routers use the families that both sides offer. A strict one, such as FRR with `strict-capability-match`,
//! accepts only exactly its own.
//!
//! Since version 9.1, FRR also rejects IPv6 on an interface that has no IPv6 address. It sends a Cease without a
//! subcode, which can have any other cause too.

use std::collections::BTreeSet;
#[cfg(feature = "daemon")]
use std::net::IpAddr;

use super::Reason;
use crate::wire::bgp::{Capability, ErrorCode, Family, Notification, error};

const UNSPECIFIC_CEASE: ErrorCode = (6, 0);
/// After this many OPENs in a row have got that Cease, the next one offers a single family.
const CEASES_BEFORE_FALLBACK: u8 = 2;

/// The family to keep if a session can have only one: that of all `addresses`, or else that of the `peer`.
/// An unnumbered peer has no address, and keeps IPv4.
#[cfg(feature = "daemon")]
pub(crate) fn needed_family(addresses: impl IntoIterator<Item = IpAddr>, peer: Option<IpAddr>) -> Family {
    let mut families = addresses.into_iter().map(|address| Family::of(address.into()));
    if let Some(first) = families.next()
        && families.all(|family| family == first)
    {
        return first;
    }
    peer.map_or(Family::Ipv4Unicast, |address| Family::of(address.into()))
}

/// What an Unsupported Capability error says about the address families.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Objection {
    /// The router does not accept a family that was offered.
    Rejects(Family),
    /// The router needs a family that was not offered.
    Requires(Family),
    /// The router names no supported family.
    Unspecified,
}

impl Objection {
    /// Routers list either what they reject or what they miss. `offered` tells the two apart.
    pub(crate) fn of(notification: &Notification, offered: &BTreeSet<Family>) -> Self {
        for capability in notification.capabilities() {
            if let Capability::Multiprotocol(family) = capability {
                return if offered.contains(&family) { Self::Rejects(family) } else { Self::Requires(family) };
            }
        }
        Self::Unspecified
    }

    /// The families to offer instead of `offered`. `transport` is the family of the peer's address.
    pub(crate) fn next_offer(self, offered: &BTreeSet<Family>, transport: Family) -> BTreeSet<Family> {
        match self {
            Self::Rejects(Family::Ipv4Unicast) => [Family::Ipv6Unicast].into(),
            Self::Rejects(Family::Ipv6Unicast) => [Family::Ipv4Unicast].into(),
            Self::Unspecified if offered.len() > 1 => [transport].into(),
            Self::Requires(_) | Self::Unspecified => [Family::Ipv4Unicast, Family::Ipv6Unicast].into(),
        }
    }
}

/// The offers of one connection's state machine.
#[derive(Clone, Debug)]
pub(super) struct Fallback {
    first_offer: BTreeSet<Family>,
    transport: Family,
    /// The family that remains after unspecific Ceases.
    pub(super) needed: Family,
    /// How many OPENs were rejected for their capabilities since the last session.
    rejections: u8,
    /// How many OPENs in a row have got an unspecific Cease.
    ceases: u8,
}

impl Fallback {
    #[cfg(feature = "daemon")]
    pub(super) const fn new(first_offer: BTreeSet<Family>, transport: Family) -> Self {
        Self { first_offer, transport, needed: transport, rejections: 0, ceases: 0 }
    }

    /// Whether the second offer is still to be answered.
    #[cfg(feature = "daemon")]
    pub(super) const fn is_pending(&self) -> bool {
        self.rejections == 1
    }

    /// Changes `offer` if the attempt has failed because of it.
    pub(super) fn after_attempt(&mut self, reason: &Reason, offer: &mut BTreeSet<Family>) {
        // A router may close connections for a while after an error. That is no answer to an offer.
        let Reason::Received(notification) = reason else { return };
        match notification.error() {
            error::UNSUPPORTED_CAPABILITY => {
                *offer = Objection::of(notification, offer).next_offer(offer, self.transport);
                self.rejections = self.rejections.saturating_add(1);
                self.ceases = 0;
            }
            UNSPECIFIC_CEASE => self.after_cease(offer),
            _ if self.ceases < CEASES_BEFORE_FALLBACK => self.ceases = 0,
            // The router has yet to judge the single family.
            _ => {}
        }
    }

    fn after_cease(&mut self, offer: &mut BTreeSet<Family>) {
        if self.ceases == CEASES_BEFORE_FALLBACK {
            // One family is rejected too. The session should have both once the real cause has gone.
            offer.clone_from(&self.first_offer);
            self.ceases = 0;
        } else if offer.len() > 1 {
            self.ceases += 1;
            if self.ceases == CEASES_BEFORE_FALLBACK {
                *offer = [self.needed].into();
            }
        }
    }

    /// Restores the first offer, because the session may have ended for a change of the router's families.
    pub(super) fn after_session(&mut self, offer: &mut BTreeSet<Family>) {
        offer.clone_from(&self.first_offer);
        self.rejections = 0;
        self.ceases = 0;
    }
}

#[cfg(all(test, feature = "daemon"))]
mod tests {
    use super::*;
    use crate::wire::bgp::Family::{Ipv4Unicast as V4, Ipv6Unicast as V6};

    fn rejection(listed: &[Family]) -> Reason {
        let capabilities: Vec<_> = listed.iter().copied().map(Capability::Multiprotocol).collect();
        Reason::Received(Notification::unsupported_capability(&capabilities))
    }

    #[test]
    fn the_next_offer_meets_the_objection() {
        let cases: [(&[Family], &[Family], &[Family]); 6] = [
            (&[V4, V6], &[V6], &[V4]),
            (&[V4, V6], &[V4], &[V6]),
            (&[V4, V6], &[], &[V4]),
            (&[V4], &[V4], &[V6]),
            (&[V4], &[V6], &[V4, V6]),
            (&[V4], &[], &[V4, V6]),
        ];
        for (first, listed, expected) in cases {
            let mut offer: BTreeSet<Family> = first.iter().copied().collect();
            let mut fallback = Fallback::new(offer.clone(), V4);
            fallback.after_attempt(&rejection(listed), &mut offer);
            assert!(offer.iter().eq(expected), "{first:?} {listed:?}: {offer:?}");
            assert!(fallback.is_pending());

            fallback.after_session(&mut offer);
            assert!(offer.iter().eq(first));
        }
    }

    #[test]
    fn other_failures_change_nothing_and_a_second_rejection_is_reported() {
        let mut offer = BTreeSet::from([V4]);
        let mut fallback = Fallback::new(offer.clone(), V4);
        fallback.after_attempt(&Reason::Received(Notification::plain(error::BAD_PEER_AS)), &mut offer);
        assert_eq!((&offer, fallback.is_pending()), (&[V4].into(), false));

        fallback.after_attempt(&rejection(&[]), &mut offer);
        fallback.after_attempt(&rejection(&[]), &mut offer);
        assert_eq!((&offer, fallback.is_pending()), (&[V4].into(), false));
    }

    fn cease(subcode: u8) -> Reason {
        Reason::Received(Notification::plain((6, subcode)))
    }

    /// The offer after each of the `answers`, on a session over IPv4.
    fn offers(first: &[Family], needed: Family, answers: &[Reason]) -> Vec<Vec<Family>> {
        let mut offer: BTreeSet<Family> = first.iter().copied().collect();
        let mut fallback = Fallback { needed, ..Fallback::new(offer.clone(), V4) };
        let mut offers = Vec::new();
        for answer in answers {
            fallback.after_attempt(answer, &mut offer);
            offers.push(offer.iter().copied().collect());
        }
        offers
    }

    const BOTH: &[Family] = &[V4, V6];

    #[test]
    fn every_third_offer_after_unspecific_ceases_has_only_the_needed_family() {
        for needed in [V4, V6] {
            assert_eq!(offers(BOTH, needed, &[0; 5].map(cease)), [BOTH, &[needed], BOTH, BOTH, &[needed]]);
            assert_eq!(offers(&[V4], needed, &[0; 3].map(cease)), [[V4]; 3]);
        }
    }

    #[test]
    fn only_unspecific_ceases_in_a_row_count() {
        for subcode in 1..=10 {
            assert_eq!(offers(BOTH, V4, &[subcode, subcode, 0, subcode, 0].map(cease)), [BOTH; 5]);
        }
        let answers = [cease(0), Reason::ConnectTimeout, cease(0), Reason::ConnectTimeout, cease(7)];
        assert_eq!(offers(BOTH, V4, &answers), [BOTH, BOTH, &[V4], &[V4], &[V4]]);
    }

    #[test]
    fn the_count_of_ceases_ends_with_a_session() {
        let mut offer = BTreeSet::from([V4, V6]);
        let mut fallback = Fallback::new(offer.clone(), V4);
        fallback.after_attempt(&cease(0), &mut offer);
        fallback.after_session(&mut offer);
        fallback.after_attempt(&cease(0), &mut offer);
        assert!(offer.iter().eq(BOTH));
    }

    #[test]
    fn the_addresses_decide_which_family_is_needed_and_then_the_peer() {
        let v4: IpAddr = "10.0.0.1".parse().unwrap();
        let v6: IpAddr = "fd00::1".parse().unwrap();
        let peers = [Some(v4), Some(v6), None];
        assert_eq!(peers.map(|peer| needed_family([v4, v4], peer)), [V4; 3]);
        assert_eq!(peers.map(|peer| needed_family([v6], peer)), [V6; 3]);
        assert_eq!(peers.map(|peer| needed_family([v6, v4], peer)), [V4, V6, V4]);
        assert_eq!(peers.map(|peer| needed_family([], peer)), [V4, V6, V4]);
    }
}
