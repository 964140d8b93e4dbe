//! Reports to each election whether its VIPs are bound and advertised on this node.

use std::collections::BTreeMap;

use crate::election::Withdrawal;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::{Facts, ObjectName};
use vipcast_ownership_core::election::presence::{Presence, PresenceTracker};
use vipcast_runtime::publish;

/// Follows the announcer for all elections of a group, and wakes only those that a change affects.
pub(super) struct PresenceNotifier {
    facts: publish::Receiver<Facts>,
    announcer: publish::Receiver<AnnouncerState>,
    tracker: PresenceTracker,
    /// Whether a VIP without a claim is bound or advertised. All elections share this channel.
    has_unclaimed: publish::Sender<bool>,
    subscribers: BTreeMap<ObjectName, Subscriber>,
}

/// The channels to one election.
struct Subscriber {
    /// Whether none of the lease's VIPs is bound or advertised.
    is_absent: publish::Sender<bool>,
    /// The last term in which all of them were advertised.
    announced: publish::Sender<Option<u64>>,
}

impl Subscriber {
    fn publish(&self, presence: Presence) {
        self.is_absent.set(presence.is_absent);
        self.announced.set(presence.announced_term(*self.announced.get()));
    }
}

impl PresenceNotifier {
    pub(super) fn new(facts: publish::Receiver<Facts>, announcer: publish::Receiver<AnnouncerState>) -> Self {
        Self {
            facts,
            announcer,
            tracker: PresenceTracker::default(),
            has_unclaimed: publish::Sender::default(),
            subscribers: BTreeMap::new(),
        }
    }

    /// Registers the election for `lease`. Returns the channels that report the withdrawal of its VIPs, and the term in
    /// which they are all advertised.
    pub(super) fn subscribe(&mut self, lease: &ObjectName) -> (Withdrawal, publish::Receiver<Option<u64>>) {
        let subscriber = Subscriber { is_absent: publish::Sender::default(), announced: publish::Sender::default() };
        subscriber.publish(self.tracker.presence(lease));
        let withdrawal =
            Withdrawal { is_absent: subscriber.is_absent.subscribe(), has_unclaimed: self.has_unclaimed.subscribe() };
        let announced = subscriber.announced.subscribe();
        self.subscribers.insert(lease.clone(), subscriber);
        (withdrawal, announced)
    }

    pub(super) fn unsubscribe(&mut self, lease: &ObjectName) {
        self.subscribers.remove(lease);
    }

    /// Waits until [`Self::update`] has something to do. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.facts.changed() => {}
            Ok(()) = self.announcer.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Applies the current claims and announcer state, and notifies the affected elections.
    pub(super) fn update(&mut self) {
        let changes = self.tracker.update(&self.facts.get_and_update(), &self.announcer.get_and_update());

        // A VIP that loses or regains its claim moves between two channels, and must never be missing from both. So
        // the shared one is set before the leases' own, and cleared after them.
        let has_unclaimed = self.tracker.has_unclaimed();
        if has_unclaimed {
            self.has_unclaimed.set(true);
        }
        for lease in &changes.leases {
            if let Some(subscriber) = self.subscribers.get(lease) {
                subscriber.publish(self.tracker.presence(lease));
            }
        }
        self.has_unclaimed.set(has_unclaimed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::vip::{Claim, Nodes, Vip};

    #[test]
    fn a_bound_address_delays_the_withdrawal_of_its_lease_or_without_a_claim_of_all() {
        let vip = Vip::new([192, 0, 2, 1].into());
        let leases = ["own", "other"].map(|name| ObjectName::new("ns", name));
        let facts = publish::Sender::<Facts>::default();
        let announcer = publish::Sender::<AnnouncerState>::default();
        let mut notifier = PresenceNotifier::new(facts.subscribe(), announcer.subscribe());
        let withdrawals = leases.each_ref().map(|lease| notifier.subscribe(lease).0);

        // Whether the address is claimed and bound, and whether each lease is withdrawn.
        for (is_claimed, is_bound, expected) in [
            (true, false, [true, true]),
            (true, true, [false, true]),
            (false, true, [false, false]),
            (false, false, [true, true]),
        ] {
            let claims = Vec::from_iter(is_claimed.then(|| Claim::new(vip, Nodes::Holder(leases[0].clone()))));
            facts.update(|facts| facts.control_plane = claims.into());
            announcer.update(|state| _ = state.bound.put(vip, is_bound));
            notifier.update();
            let are_withdrawn = withdrawals.each_ref().map(|it| *it.is_absent.get() && !*it.has_unclaimed.get());
            assert_eq!(are_withdrawn, expected, "{is_claimed} {is_bound}");
        }
    }
}
