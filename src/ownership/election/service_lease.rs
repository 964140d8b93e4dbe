//! Adapts the inputs of an election to a per-Service lease, by the rules in [`vipcast_ownership_core::election::spread`].

use std::collections::BTreeSet;

use tokio::task::JoinSet;

use vipcast_base::vip::{Condition, ObjectName};
use vipcast_ownership_core::election::OtherCandidates;
use vipcast_ownership_core::election::spread::LeaseSpread;
use vipcast_runtime::publish;

/// The inputs that decide this node's eligibility and rank for a per-Service lease.
pub(crate) struct ServiceLease {
    pub(crate) lease: ObjectName,
    /// This node's name.
    pub(crate) node: String,
    /// The nodes that can serve its VIPs. `None` means all nodes.
    pub(crate) eligible: publish::Receiver<Option<BTreeSet<String>>>,
    /// Whether this node holds the lease.
    pub(crate) is_held: publish::Receiver<bool>,
    /// This node's health, before it is adjusted for this lease.
    pub(crate) condition: publish::Receiver<Condition>,
    /// All other candidates, whether or not they are eligible for this lease.
    pub(crate) others: publish::Receiver<OtherCandidates>,
}

impl ServiceLease {
    /// Returns this node's health and the other candidates as they apply to this lease, and keeps them up to date.
    pub(crate) fn spawn(
        self,
        tasks: &mut JoinSet<()>,
    ) -> (publish::Receiver<Condition>, publish::Receiver<OtherCandidates>) {
        let (condition_tx, condition) = publish::channel(Condition::default());
        let (others_tx, others) = publish::channel(OtherCandidates::default());
        tasks.spawn(self.run(condition_tx, others_tx));
        (condition, others)
    }

    async fn run(mut self, condition_tx: publish::Sender<Condition>, others_tx: publish::Sender<OtherCandidates>) {
        loop {
            let (condition, others) = self.evaluate();
            // The condition can start a handover, so the election must know the right successors first.
            others_tx.set(others);
            condition_tx.set(condition);

            tokio::select! {
                Ok(()) = self.eligible.changed() => {}
                Ok(()) = self.is_held.changed() => {}
                Ok(()) = self.condition.changed() => {}
                Ok(()) = self.others.changed() => {}
                else => return,
            }
        }
    }

    fn evaluate(&mut self) -> (Condition, OtherCandidates) {
        let eligible = self.eligible.get_and_update();
        let is_held = *self.is_held.get_and_update();
        let condition = self.condition.get_and_update();
        let others = self.others.get_and_update();

        let spread = LeaseSpread { lease: &self.lease, eligible: (*eligible).as_ref(), node: &self.node, is_held };
        spread.adjust(&condition, &others)
    }
}
