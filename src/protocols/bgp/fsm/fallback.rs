//! Offers other address families after a router has rejected an OPEN for its capabilities (RFC 5492 §5). Pure.
//!
//! Most routers use the families that both sides offer. A strict one, such as FRR with `strict-capability-match`,
//! accepts only exactly its own.
//!
//! Since version 9.1, FRR also rejects IPv6 on an interface that has no IPv6 address. It sends a Cease without a
//! subcode, which can have any other cause too. An interface that has just come up has no address until duplicate
//! address detection ends, so only a refusal that lasts changes the offer.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use super::{Reason, StateName};
use vipcast_base::time::Instant;
use vipcast_wire::bgp::{Capability, ErrorCode, Family, Notification, error};

const UNSPECIFIC_CEASE: ErrorCode = (6, 0);
/// How long OPENs must get that Cease before one offers a single family. Linux's duplicate address detection takes up
/// to 2 s.
const REFUSAL_BEFORE_FALLBACK: Duration = Duration::from_secs(5);
/// How long after the first such Cease attempts skip the backoff. This includes the first offer of a single family.
const QUICK_RETRY_PERIOD: Duration = Duration::from_secs(6);

/// The family to keep if a session can have only one: that of all `addresses`, or else that of the `peer`.
/// An unnumbered peer has no address, and keeps IPv4.
pub fn needed_family(addresses: impl IntoIterator<Item = IpAddr>, peer: Option<IpAddr>) -> Family {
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
pub enum Objection {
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
    pub fn next_offer(self, offered: &BTreeSet<Family>, transport: Family) -> BTreeSet<Family> {
        match self {
            Self::Rejects(Family::Ipv4Unicast) => [Family::Ipv6Unicast].into(),
            Self::Rejects(Family::Ipv6Unicast) => [Family::Ipv4Unicast].into(),
            Self::Unspecified if offered.len() > 1 => [transport].into(),
            Self::Requires(_) | Self::Unspecified => [Family::Ipv4Unicast, Family::Ipv6Unicast].into(),
        }
    }
}

/// How far a series of unspecific Ceases has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    NotRefused,
    BothRefused {
        since: Instant,
    },
    SingleOffered,
}

/// The unspecific Ceases since the last session.
#[derive(Clone, Copy, Debug, Default)]
struct Ceases {
    stage: Stage,
    /// Whether the router became unreachable during a series.
    was_interrupted: bool,
    /// When the first series began.
    first_at: Option<Instant>,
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
    ceases: Ceases,
}

impl Fallback {
    pub(super) fn new(first_offer: BTreeSet<Family>, transport: Family) -> Self {
        Self { first_offer, transport, needed: transport, rejections: 0, ceases: Ceases::default() }
    }

    /// Whether the second offer is still to be answered.
    pub(super) const fn is_pending(&self) -> bool {
        self.rejections == 1
    }

    /// Whether the router is likely to accept an OPEN within seconds, with both families or with one.
    pub(super) fn expects_session(&self, now: Instant) -> bool {
        let is_recent = self.ceases.first_at.is_some_and(|at| now - at < QUICK_RETRY_PERIOD);
        is_recent && self.ceases.stage != Stage::NotRefused
    }

    /// Changes `offer` if the attempt, which ended in the state `from`, has failed because of it.
    pub(super) fn after_attempt(
        &mut self,
        now: Instant,
        from: StateName,
        reason: &Reason,
        offer: &mut BTreeSet<Family>,
    ) {
        if from == StateName::Connect {
            self.after_unreachable(offer);
        }
        // A router may close connections for a while after an error. That is no answer to an offer.
        let Reason::Received(notification) = reason else { return };
        match (notification.error(), self.ceases.stage) {
            (error::UNSUPPORTED_CAPABILITY, _) => {
                *offer = Objection::of(notification, offer).next_offer(offer, self.transport);
                self.rejections = self.rejections.saturating_add(1);
                self.ceases.stage = Stage::NotRefused;
            }
            (UNSPECIFIC_CEASE, _) => self.after_cease(now, offer),
            // The router has yet to judge the single family.
            (_, Stage::SingleOffered) => {}
            (_, Stage::NotRefused | Stage::BothRefused { .. }) => self.ceases.stage = Stage::NotRefused,
        }
    }

    fn after_cease(&mut self, now: Instant, offer: &mut BTreeSet<Family>) {
        match self.ceases.stage {
            Stage::NotRefused if offer.len() > 1 => {
                self.ceases.stage = Stage::BothRefused { since: now };
                self.ceases.first_at.get_or_insert(now);
            }
            Stage::BothRefused { since } if now - since >= REFUSAL_BEFORE_FALLBACK => {
                *offer = [self.needed].into();
                self.ceases.stage = Stage::SingleOffered;
            }
            Stage::NotRefused | Stage::BothRefused { .. } => {}
            Stage::SingleOffered => {
                // One family is rejected too. The session should have both once the real cause has gone.
                offer.clone_from(&self.first_offer);
                self.ceases.stage = Stage::NotRefused;
            }
        }
    }

    /// Starts over, because the router's interface may be down again. It does so only once, so that a router that stops
    /// listening after each error still gets the single family.
    fn after_unreachable(&mut self, offer: &mut BTreeSet<Family>) {
        if self.ceases.stage != Stage::NotRefused && !self.ceases.was_interrupted {
            offer.clone_from(&self.first_offer);
            self.ceases = Ceases { was_interrupted: true, ..Ceases::default() };
        }
    }

    /// Restores the first offer, because the session may have ended for a change of the router's families.
    pub(super) fn after_session(&mut self, offer: &mut BTreeSet<Family>) {
        offer.clone_from(&self.first_offer);
        self.rejections = 0;
        self.ceases = Ceases::default();
    }
}

#[cfg(test)]
mod tests {
    use super::StateName::{Connect, OpenSent};
    use super::*;
    use vipcast_wire::bgp::Family::{Ipv4Unicast as V4, Ipv6Unicast as V6};

    /// The time of an attempt. Two are far enough apart for the fallback.
    fn at(attempt: u32) -> Instant {
        Instant::from_boot(REFUSAL_BEFORE_FALLBACK * attempt)
    }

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
            fallback.after_attempt(at(0), OpenSent, &rejection(listed), &mut offer);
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
        fallback.after_attempt(at(0), OpenSent, &Reason::Received(Notification::plain(error::BAD_PEER_AS)), &mut offer);
        assert_eq!((&offer, fallback.is_pending()), (&[V4].into(), false));

        fallback.after_attempt(at(0), OpenSent, &rejection(&[]), &mut offer);
        fallback.after_attempt(at(0), OpenSent, &rejection(&[]), &mut offer);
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
        for (attempt, answer) in (0..).zip(answers) {
            let from = if *answer == Reason::ConnectTimeout { Connect } else { OpenSent };
            fallback.after_attempt(at(attempt), from, answer, &mut offer);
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
        let closed = || Reason::Down("closed".to_owned());
        let answers = [cease(0), closed(), cease(0), closed(), cease(7)];
        assert_eq!(offers(BOTH, V4, &answers), [BOTH, BOTH, &[V4], &[V4], &[V4]]);
    }

    #[test]
    fn an_unreachable_router_restarts_the_wait_only_once() {
        let lost = || Reason::ConnectTimeout;
        let answers = [cease(0), lost(), cease(0), lost(), cease(0), lost()];
        assert_eq!(offers(BOTH, V4, &answers), [BOTH, BOTH, BOTH, BOTH, &[V4], &[V4]]);
        assert_eq!(offers(BOTH, V4, &[cease(0), cease(0), lost()]), [BOTH, &[V4], BOTH]);
    }

    #[test]
    fn the_count_of_ceases_ends_with_a_session() {
        let mut offer = BTreeSet::from([V4, V6]);
        let mut fallback = Fallback::new(offer.clone(), V4);
        fallback.after_attempt(at(0), OpenSent, &cease(0), &mut offer);
        fallback.after_session(&mut offer);
        fallback.after_attempt(at(1), OpenSent, &cease(0), &mut offer);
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
