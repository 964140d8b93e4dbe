//! Offers other address families after a router has rejected an OPEN for its capabilities (RFC 5492 §5).
//!
//! Most routers use the families that both sides offer. A strict one, such as FRR with `strict-capability-match`,
//! accepts only exactly its own.

use std::collections::BTreeSet;

use super::Reason;
use crate::wire::bgp::{Capability, Family, Notification, error};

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
    /// How many OPENs were rejected since the last session.
    rejections: u8,
}

impl Fallback {
    #[cfg(feature = "daemon")]
    pub(super) const fn new(first_offer: BTreeSet<Family>, transport: Family) -> Self {
        Self { first_offer, transport, rejections: 0 }
    }

    /// Whether the second offer is still to be answered.
    #[cfg(feature = "daemon")]
    pub(super) const fn is_pending(&self) -> bool {
        self.rejections == 1
    }

    /// Changes `offer` if the attempt has failed because of it.
    pub(super) fn after_attempt(&mut self, reason: &Reason, offer: &mut BTreeSet<Family>) {
        if let Reason::Received(notification) = reason
            && notification.error() == error::UNSUPPORTED_CAPABILITY
        {
            *offer = Objection::of(notification, offer).next_offer(offer, self.transport);
            self.rejections = self.rejections.saturating_add(1);
        }
    }

    /// Restores the first offer, because the session may have ended for a change of the router's families.
    pub(super) fn after_session(&mut self, offer: &mut BTreeSet<Family>) {
        offer.clone_from(&self.first_offer);
        self.rejections = 0;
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
}
