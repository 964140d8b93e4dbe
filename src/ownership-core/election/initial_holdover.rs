//! The initial holdover: a member with `--startAsLeader` serves the control-plane VIPs before its first quorum. Pure.
//!
//! `kubeadm init` needs the VIP while only the first node runs its static pod. As in any holdover, no Lease protects
//! the addresses, they expire unless the process extends them, and they are yielded to any host that announces them.
//! The announcer also probes before it binds them. See "Initial holdover" in docs/design/election.md.

use std::time::Duration;

use crate::liveness::{AnnounceMode, Holdover};
use crate::paxos::survey::Survey;
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::{Grant, NodeHealth, Preference, Tenure};
use vipcast_settings::{Config, LeaseStoreKind};

/// Whether the settings let some member start in holdover. Only ARP reveals another owner, and only with the probe.
pub(crate) fn is_possible(config: &Config) -> bool {
    let is_probed = config.arp.as_ref().is_some_and(|arp| !arp.take_address);
    let has_others = matches!(&config.lease_store, LeaseStoreKind::Members(members) if !members.others.is_empty());
    has_others && is_probed && AnnounceMode::of(config) == AnnounceMode::Arp
}

/// Whether this member may start in holdover.
pub fn is_enabled(config: &Config) -> bool {
    let starts_as_leader = matches!(&config.lease_store, LeaseStoreKind::Members(members) if members.leads);
    starts_as_leader && is_possible(config)
}

/// Decides when the initial holdover of one lease begins and ends.
#[derive(Clone, Debug)]
pub(crate) struct InitialHoldover {
    lease_duration: Duration,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It has not begun, or has lapsed.
    Waiting,
    Serving(Holdover),
    /// A quorum exists. The last extension runs out, which leaves time to acquire the Lease.
    Expiring(Holdover),
    Ended,
}

impl InitialHoldover {
    pub(crate) const fn new(lease_duration: Duration) -> Self {
        Self { lease_duration, phase: Phase::Waiting }
    }

    /// Applies the survey and this node's state. `is_withdrawn` is whether none of the lease's VIPs is on this node.
    pub(crate) fn observe(&mut self, now: Instant, survey: &Survey, health: NodeHealth, is_withdrawn: bool) {
        self.handle_timeout(now);
        // An unhealthy node serves too: no other node can, and the API server of a new cluster starts later.
        let can_serve = matches!(health, NodeHealth::Healthy | NodeHealth::Starting | NodeHealth::Unhealthy);
        // Any lease of another member has expired by then.
        let may_bind = can_serve && survey.refused_for(now) >= self.lease_duration;

        self.phase = match self.phase {
            Phase::Serving(holdover) | Phase::Expiring(holdover) if survey.has_had_quorum() && !is_withdrawn => {
                Phase::Expiring(holdover)
            }
            Phase::Expiring(_) | Phase::Ended => Phase::Ended,
            Phase::Waiting | Phase::Serving(_) if survey.has_had_quorum() => Phase::Ended,
            // An address that a previous process has left could not be probed, so it has to expire first.
            Phase::Waiting if may_bind && is_withdrawn => Phase::Serving(Holdover::unleased(now)),
            // Bound addresses stay while other members join. One that was yielded needs the same evidence as at first.
            Phase::Serving(holdover) if may_bind || !is_withdrawn => Phase::Serving(holdover),
            Phase::Waiting | Phase::Serving(_) => Phase::Waiting,
        };
    }

    /// Extends the holdover. One that has lapsed, for example in a frozen process, is not revived.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        self.phase = match self.phase {
            Phase::Serving(holdover) if holdover.is_about_to_end(now) => Phase::Serving(Holdover::unleased(now)),
            Phase::Serving(holdover) if holdover.end() <= Some(now) => Phase::Waiting,
            Phase::Expiring(holdover) if holdover.end() <= Some(now) => Phase::Ended,
            Phase::Waiting | Phase::Serving(_) | Phase::Expiring(_) | Phase::Ended => self.phase,
        };
    }

    /// Ends the holdover for good, because the Lease has a holder.
    pub(crate) const fn end(&mut self) {
        self.phase = Phase::Ended;
    }

    /// What this node may announce. `None` outside the holdover.
    pub(crate) fn grant(&self) -> Option<Grant> {
        let until = Until::At(self.holdover()?.end()?);
        Some(Grant::Advertise { until, term: None, tenure: Tenure::InitialHoldover, preference: Preference::default() })
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        self.holdover()?.deadline(now)
    }

    const fn holdover(&self) -> Option<Holdover> {
        match self.phase {
            Phase::Serving(holdover) | Phase::Expiring(holdover) => Some(holdover),
            Phase::Waiting | Phase::Ended => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::survey::Outcome;
    use vipcast_settings::{self as settings, Command, HostFacts, RawConfig, options};

    /// A member of three with a lease of 2 s.
    struct Node {
        holdover: InitialHoldover,
        survey: Survey,
        millis: u64,
        health: NodeHealth,
        is_withdrawn: bool,
    }

    impl Node {
        fn new() -> Self {
            let holdover = InitialHoldover::new(Duration::from_secs(2));
            Self { holdover, survey: Survey::default(), millis: 0, health: NodeHealth::Healthy, is_withdrawn: true }
        }

        /// A member that has bound the VIP at 2.25 s.
        fn serving() -> Self {
            let mut node = Self::new();
            assert_eq!(node.run(2250, &Outcome::Refused), Some(5750));
            node.is_withdrawn = false;
            node
        }

        /// Runs a round every 250 ms, in which one host refuses and the other has `outcome`. Returns when the grant
        /// ends.
        fn run(&mut self, millis: u64, outcome: &Outcome) -> Option<u128> {
            for _ in 0..millis / 250 {
                self.millis += 250;
                let now = Instant::from_boot(Duration::from_millis(self.millis));
                self.survey.record_outcomes(now, &[Outcome::Refused, outcome.clone()]);
                self.holdover.observe(now, &self.survey, self.health, self.is_withdrawn);
            }
            Some(self.holdover.grant()?.until()?.end()?.since_boot().as_millis())
        }
    }

    fn timeout() -> Outcome {
        Outcome::Failed("timed out".to_owned())
    }

    #[test]
    fn it_begins_after_a_whole_lease_duration_of_refusals() {
        let mut node = Node::new();
        assert_eq!(node.run(2000, &Outcome::Refused), None);
        assert_eq!(node.run(60_000, &timeout()), None);
        assert_eq!(node.run(2000, &Outcome::Refused), None);
        assert_eq!(node.run(250, &Outcome::Refused), Some(67_750));
    }

    #[test]
    fn it_waits_for_a_link_a_health_check_the_end_of_a_drain_and_the_expiry_of_a_leftover() {
        let begins = |health, is_withdrawn| Node { health, is_withdrawn, ..Node::new() }.run(5000, &Outcome::Refused);
        for health in [NodeHealth::Unknown, NodeHealth::Disconnected, NodeHealth::Drained] {
            assert_eq!(begins(health, true), None);
        }
        for health in [NodeHealth::Healthy, NodeHealth::Starting, NodeHealth::Unhealthy] {
            assert_eq!([begins(health, true), begins(health, false)], [Some(7750), None]);
        }
    }

    #[test]
    fn without_refusals_a_bound_address_stays_and_a_yielded_one_does_not_return() {
        let mut node = Node::serving();
        assert_eq!(node.run(10_000, &timeout()), Some(15_750));
        node.is_withdrawn = true;
        assert_eq!(node.run(250, &timeout()), None);
        assert_eq!(node.run(2250, &Outcome::Refused), Some(18_250));
    }

    #[test]
    fn a_frozen_process_starts_over() {
        let mut node = Node::serving();
        node.millis += 4000;
        assert_eq!(node.run(250, &Outcome::Refused), None);
        node.is_withdrawn = true;
        assert_eq!(node.run(1750, &Outcome::Refused), None);
        assert_eq!(node.run(250, &Outcome::Refused), Some(12_000));
    }

    #[test]
    fn the_first_quorum_lets_it_run_out_and_it_never_returns() {
        let mut node = Node::serving();
        node.survey.record_quorum();
        assert_eq!(node.run(3250, &Outcome::Refused), Some(5750));
        assert_eq!(node.run(250, &Outcome::Refused), None);
        node.is_withdrawn = true;
        assert_eq!(node.run(60_000, &Outcome::Refused), None);
    }

    #[test]
    fn it_needs_the_flag_another_member_and_arp_alone_with_its_probe() {
        let base = [
            ("address", "10.0.0.100"),
            ("interface", "eth0"),
            ("arp", "true"),
            ("leaderElectionType", "members"),
            ("localPeer", "n1:10.0.0.1:10000"),
            ("remotePeers", "n2:10.0.0.2:10000,n3:10.0.0.3:10000"),
            ("startAsLeader", "true"),
        ];
        let check = |changes: &[(&str, &str)]| {
            let unchanged = base.iter().filter(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
            let flags = unchanged.chain(changes).map(|(name, value)| (options::named(name).unwrap(), (*value).into()));
            let raw = RawConfig::new(flags, []);
            let config = settings::check(&raw, Command::Manager, &HostFacts::elsewhere(&raw)).unwrap().config;
            (is_possible(&config), is_enabled(&config))
        };
        assert_eq!(check(&[]), (true, true));
        assert_eq!(check(&[("startAsLeader", "false")]), (true, false));
        assert_eq!(check(&[("arpTakeAddress", "true")]), (false, false));
        assert_eq!(check(&[("remotePeers", "n1:10.0.0.1:10000")]), (false, false));
        assert_eq!(check(&[("bgp", "true"), ("bgppeers", "10.0.0.254:65001")]), (false, false));
    }
}
