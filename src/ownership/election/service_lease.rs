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

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::vip::NodeHealth;
    use vipcast_host::namespace::expect;
    use vipcast_ownership_core::election::Candidate;

    #[tokio::test]
    async fn each_input_changes_what_the_election_sees() {
        let only = |node: &str| Some(BTreeSet::from([node.to_owned()]));
        let eligible = publish::Sender::new(only("n1"));
        let is_held = publish::Sender::new(false);
        let own = publish::Sender::<Condition>::default();
        let all = publish::Sender::<OtherCandidates>::default();
        let lease = ServiceLease {
            lease: ObjectName::new("ns", "web"),
            node: "n1".to_owned(),
            eligible: eligible.subscribe(),
            is_held: is_held.subscribe(),
            condition: own.subscribe(),
            others: all.subscribe(),
        };
        let mut tasks = JoinSet::new();
        let (mut condition, mut others) = lease.spawn(&mut tasks);
        let mut expect_health = async |health| {
            expect(&format!("{health:?}"), condition.wait_for(|it| it.health == health)).await.unwrap();
        };

        own.update(|own| own.health = NodeHealth::Healthy);
        expect_health(NodeHealth::Healthy).await;
        eligible.send(only("n2"));
        expect_health(NodeHealth::Unknown).await;
        is_held.send(true);
        expect_health(NodeHealth::Drained).await;

        let [n2, n3] = ["n2", "n3"].map(|node| Candidate { node: node.to_owned(), instance: format!("{node}/1") });
        all.update(|all| all.healthy = vec![n3, n2.clone()]);
        let successors = expect("a successor", others.wait_for(|it| !it.healthy.is_empty())).await.unwrap();
        assert_eq!(successors.healthy, [n2]);
    }
}
