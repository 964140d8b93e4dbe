//! A snapshot of everything that the node's components publish. Status and events are derived from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::daemon::balance::setup::Balancer;
use crate::daemon::checks::cilium::DataPlane;
use crate::daemon::hooks::Progress;
use crate::daemon::reload::{ReloadEvent, ReloadStatus};
use vipcast_announcer::ElasticIpStatuses;
use vipcast_base::findings::Findings;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::{Claim, Condition, Facts, NodeHealth, ObjectName, Owner};
use vipcast_controller::DesiredServices;
use vipcast_controller::dataplane::effects::Effects;
use vipcast_controller::ipam::usage::Usages;
use vipcast_controller::report::DrainSurvey;
use vipcast_ownership::drain::DrainState;
use vipcast_ownership::election::groups::{CandidateSettings, ElectionState, Elections};
use vipcast_ownership::liveness::{Incident, Summary};
use vipcast_ownership::paxos::Member;
use vipcast_ownership::placement::Placements;
use vipcast_ownership_core::election::OtherNode;
use vipcast_ownership_core::health::Health;
use vipcast_ownership_core::liveness::Evidence;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::publish;

/// The state of all components at one point in time.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    /// The requested addresses, and what this node may do with them.
    pub(crate) facts: Facts,
    /// The bound and advertised VIPs.
    pub(crate) announcer: AnnouncerState,
    pub(crate) elections: Elections,
    pub(crate) other_nodes: Vec<OtherNode>,
    /// Whether this node is an election member that is not voting yet.
    pub(crate) is_not_voting: bool,
    /// Why the member election cannot elect a leader, if it cannot.
    pub(crate) quorum_problem: Option<String>,
    pub(crate) balancers: Arc<[Balancer]>,
    /// The desired state of the Services.
    pub(crate) services: Arc<DesiredServices>,
    /// Which node owns each Service address, if they are spread over the nodes.
    pub(crate) placements: Arc<Placements>,
    /// This node's overall health, which combines the health check, its BGP sessions and its drain state.
    pub(crate) condition: Condition,
    /// This node's health for Services, if they are enabled.
    pub(crate) for_services: Condition,
    /// The results of the health check alone.
    pub(crate) health: Health,
    pub(crate) peers: BTreeMap<PeerKey, PeerStatus>,
    /// The state of the Elastic IPs, if they replace BGP.
    pub(crate) elastic_ips: Option<ElasticIpStatuses>,
    /// Whether, and by whom, a drain has been requested.
    pub(crate) drains: DrainState,
    pub(crate) reload: ReloadStatus,
    /// How heartbeats protect each lease that this node holds.
    pub(crate) failover: Summary,
    pub(crate) drain_survey: DrainSurvey,
    pub(crate) findings: Arc<Findings>,
}

/// The part of a [`Snapshot`] that events are derived from. One is taken after each lease renewal, so taking and
/// comparing them must not cost time in proportion to the number of addresses or leases.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observation {
    pub(crate) announcer: AnnouncerState,
    pub(crate) elections: Elections,
    pub(crate) condition: Condition,
    pub(crate) peers: Arc<BTreeMap<PeerKey, PeerStatus>>,
    pub(crate) drains: DrainState,
    pub(crate) reload: ReloadEvent,
    /// How often each incident has occurred, and for which lease it last did.
    pub(crate) incidents: BTreeMap<Incident, (u64, String)>,
}

impl Observation {
    /// The elections that are new or have changed since `before`.
    pub(crate) fn changed_elections<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = (&'a ObjectName, &'a ElectionState)> {
        let changes = self.elections.all.changes_since(&before.elections.all);
        changes.filter_map(|change| Some((change.key, change.new?)))
    }
}

/// Where the values of a [`Snapshot`] are published.
#[derive(Clone, Debug)]
pub(crate) struct Sources {
    pub(crate) facts: publish::Receiver<Facts>,
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    pub(crate) peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// What heartbeats show about this node and the others.
    pub(crate) evidence: publish::Receiver<Evidence>,
    pub(crate) elections: publish::Receiver<Elections>,
    pub(crate) other_nodes: publish::Receiver<Vec<OtherNode>>,
    pub(crate) candidate_settings: CandidateSettings,
    /// The local member, if the member election is used.
    pub(crate) member: Option<Member>,
    pub(crate) has_services: bool,
    pub(crate) balancers: Arc<[Balancer]>,
    pub(crate) services: publish::Receiver<DesiredServices>,
    pub(crate) placements: publish::Receiver<Placements>,
    pub(crate) condition: publish::Receiver<Condition>,
    pub(crate) for_services: publish::Receiver<Condition>,
    pub(crate) health: publish::Receiver<Health>,
    pub(crate) elastic_ips: Option<publish::Receiver<ElasticIpStatuses>>,
    pub(crate) drains: publish::Receiver<DrainState>,
    pub(crate) reload: publish::Receiver<ReloadStatus>,
    pub(crate) failover: publish::Receiver<Summary>,
    /// The egress rules, VLANs and conntrack flushes that Services have caused on this node.
    pub(crate) effects: publish::Receiver<Effects>,
    pub(crate) pool_usage: publish::Receiver<Usages>,
    pub(crate) drain_survey: publish::Receiver<DrainSurvey>,
    pub(crate) findings: publish::Receiver<Findings>,
    pub(crate) data_plane: publish::Receiver<DataPlane>,
    /// `None` without a hook.
    pub(crate) hooks: Option<publish::Receiver<Progress>>,
}

impl Sources {
    /// Copies the current values.
    pub(crate) fn snapshot(&self) -> Snapshot {
        Snapshot {
            facts: copy(&self.facts),
            announcer: copy(&self.announcer),
            elections: copy(&self.elections),
            other_nodes: copy(&self.other_nodes),
            is_not_voting: self.member.as_ref().is_some_and(|member| !member.votes()),
            quorum_problem: self.member.as_ref().and_then(Member::quorum_error),
            balancers: self.balancers.clone(),
            services: self.services.get(),
            placements: self.placements.get(),
            condition: copy(&self.condition),
            for_services: copy(&self.for_services),
            health: copy(&self.health),
            peers: copy(&self.peers),
            elastic_ips: self.elastic_ips.as_ref().map(copy),
            drains: copy(&self.drains),
            reload: copy(&self.reload),
            failover: copy(&self.failover),
            // This is read first, so that the findings are at least as new.
            drain_survey: copy(&self.drain_survey),
            findings: self.findings.get(),
        }
    }

    /// The values that events are derived from.
    pub(crate) fn observe(&self) -> Observation {
        let mut condition = copy(&self.condition);
        // A worker that serves Services is expected to fail the API server check, so that is no event.
        if condition.health == NodeHealth::Unhealthy && self.has_services && has_no_api_server(&self.health.get()) {
            condition = Condition::default();
        }
        Observation {
            announcer: copy(&self.announcer),
            elections: copy(&self.elections),
            condition,
            peers: self.peers.get(),
            drains: copy(&self.drains),
            reload: self.reload.get().last_event.clone(),
            incidents: self.failover.get().incidents.clone(),
        }
    }

    /// Waits for a change that can produce an event. Returns `false` once all sources have closed.
    pub(crate) async fn changed(&mut self) -> bool {
        // Ignore closed channels: a disabled component, such as the election, has no sender.
        tokio::select! {
            Ok(()) = self.announcer.changed() => true,
            Ok(()) = self.elections.changed() => true,
            Ok(()) = self.condition.changed() => true,
            Ok(()) = self.peers.changed() => true,
            Ok(()) = self.drains.changed() => true,
            Ok(()) = self.reload.changed() => true,
            Ok(()) = self.failover.changed() => true,
            else => false,
        }
    }
}

/// Whether the API server check has never passed and its connection is refused, as on a worker.
pub(crate) fn has_no_api_server(health: &Health) -> bool {
    !health.was_good && health.last_error.as_ref().is_some_and(|error| error.is_refused)
}

fn copy<T: Clone>(source: &publish::Receiver<T>) -> T {
    Arc::unwrap_or_clone(source.get())
}

/// The sort key of a Service's claim. The fields are compared in order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ClaimOrder {
    /// When the Service was created.
    created: i64,
    service: ObjectName,
    /// The position of the address in the Service.
    position: Option<usize>,
}

impl Snapshot {
    /// All claims in the order of the status: the control plane's, and then those of the oldest Service first.
    pub(crate) fn claims(&self) -> Vec<&Claim> {
        let mut claims: Vec<&Claim> = self.facts.claims().collect();
        claims.sort_by_cached_key(|claim| self.claim_order(claim));
        claims
    }

    /// The sort key of a claim. It is `None` for the control plane, which therefore comes first.
    fn claim_order(&self, claim: &Claim) -> Option<ClaimOrder> {
        let Owner::Service(name) = &claim.owner else { return None };

        // The facts and the verdicts are published one after the other, so a new Service may lack its verdict.
        // It then sorts last, as the newest Service.
        let Some(verdict) = self.services.verdicts.get(name) else {
            return Some(ClaimOrder { created: i64::MAX, service: name.clone(), position: None });
        };

        let position = verdict.addresses.iter().position(|address| *address == claim.vip.address());
        Some(ClaimOrder { created: verdict.request.created, service: name.clone(), position })
    }

    /// The snapshot of an idle node that started at `at`.
    #[cfg(test)]
    pub(crate) fn empty(at: vipcast_base::time::Instant) -> Self {
        Self {
            facts: Facts::default(),
            announcer: AnnouncerState::default(),
            elections: Elections::default(),
            other_nodes: Vec::new(),
            is_not_voting: false,
            quorum_problem: None,
            balancers: Arc::default(),
            services: Arc::default(),
            placements: Arc::default(),
            condition: Condition::default(),
            for_services: Condition::default(),
            health: Health::OFF,
            peers: BTreeMap::new(),
            elastic_ips: None,
            drains: DrainState::default(),
            reload: ReloadStatus::initial(at),
            failover: Summary::default(),
            drain_survey: DrainSurvey::default(),
            findings: Arc::default(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::mpsc::sync_channel;
    use std::thread;
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;
    use vipcast_runtime::clock::now;

    fn closed<T: Default>() -> publish::Receiver<T> {
        publish::channel(T::default()).1
    }

    /// The sources of a node on which nothing happens.
    pub(crate) fn idle_sources() -> Sources {
        Sources {
            facts: closed(),
            announcer: closed(),
            peers: closed(),
            evidence: closed(),
            elections: closed(),
            other_nodes: closed(),
            candidate_settings: CandidateSettings::default(),
            member: None,
            has_services: true,
            balancers: Arc::default(),
            services: closed(),
            placements: closed(),
            for_services: closed(),
            condition: closed(),
            health: publish::channel(Health::OFF).1,
            elastic_ips: None,
            drains: closed(),
            reload: publish::channel(ReloadStatus::initial(now())).1,
            failover: closed(),
            effects: closed(),
            pool_usage: closed(),
            drain_survey: closed(),
            findings: closed(),
            data_plane: closed(),
            hooks: None,
        }
    }

    /// On a node that serves only Services, both conditions come from one channel.
    #[test]
    fn a_snapshot_does_not_deadlock_with_the_publisher_of_a_shared_condition() {
        let (publisher, condition) = publish::channel(Condition::default());
        let sources = Sources { for_services: condition.clone(), condition, ..idle_sources() };
        thread::spawn(move || {
            while publisher.closed().now_or_never().is_none() {
                publisher.send(Condition::default());
            }
        });
        let (done, result) = sync_channel(1);
        thread::spawn(move || {
            for _ in 0..20_000 {
                drop(sources.snapshot());
            }
            done.send(())
        });
        assert_eq!(result.recv_timeout(Duration::from_secs(60)), Ok(()));
    }

    #[test]
    fn each_source_of_events_wakes_their_reader() {
        let changes: [fn(&mut Sources); 7] = [
            |sources| sources.announcer.mark_changed(),
            |sources| sources.elections.mark_changed(),
            |sources| sources.condition.mark_changed(),
            |sources| sources.peers.mark_changed(),
            |sources| sources.drains.mark_changed(),
            |sources| sources.reload.mark_changed(),
            |sources| sources.failover.mark_changed(),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let mut sources = idle_sources();
            change(&mut sources);
            assert_eq!(sources.changed().now_or_never(), Some(true), "{index}");
            assert_eq!(sources.changed().now_or_never(), Some(false), "{index}");
        }
    }
}
