//! Adapts the inputs of an election to a per-Service lease, by the rules in [`super::spread`].

use std::collections::BTreeSet;

use tokio::sync::watch;
use tokio::task::JoinSet;

use super::LeaseSpread;
use crate::base::publish;
use crate::base::vip::{Condition, ObjectName};
use crate::ownership::election::{Leadership, Others};

/// The inputs that decide this node's eligibility and rank for a per-Service lease.
pub(crate) struct ServiceLease {
    pub(crate) lease: ObjectName,
    pub(crate) node: String,
    /// The nodes that can serve its VIPs. `None` means all nodes.
    pub(crate) eligible: watch::Receiver<Option<BTreeSet<String>>>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) condition: watch::Receiver<Condition>,
    pub(crate) others: watch::Receiver<Others>,
}

impl ServiceLease {
    /// Returns this node's health and the other candidates as they apply to this lease, and keeps them up to date.
    pub(crate) fn spawn(self, tasks: &mut JoinSet<()>) -> (watch::Receiver<Condition>, watch::Receiver<Others>) {
        let (condition_tx, condition) = watch::channel(Condition::default());
        let (others_tx, others) = watch::channel(Others::default());
        tasks.spawn(self.run(condition_tx, others_tx));
        (condition, others)
    }

    async fn run(mut self, condition_tx: watch::Sender<Condition>, others_tx: watch::Sender<Others>) {
        loop {
            let (condition, others) = self.evaluate();
            publish::set(&others_tx, others);
            publish::set(&condition_tx, condition);

            tokio::select! {
                Ok(()) = self.eligible.changed() => {}
                Ok(()) = self.leadership.changed() => {}
                Ok(()) = self.condition.changed() => {}
                Ok(()) = self.others.changed() => {}
                else => return,
            }
        }
    }

    fn evaluate(&mut self) -> (Condition, Others) {
        let eligible = self.eligible.borrow_and_update().clone();
        let is_held = matches!(*self.leadership.borrow_and_update(), Leadership::Held { .. });
        let condition = self.condition.borrow_and_update().clone();
        let others = self.others.borrow_and_update().clone();

        let share = LeaseSpread { lease: &self.lease, able: eligible.as_ref(), node: &self.node, is_held };
        share.adjust(&condition, &others)
    }
}
