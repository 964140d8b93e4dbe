//! Hands each component the subscriptions that it reads.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::announcing::AnnouncerHandles;
use crate::daemon::balance::setup::Balancer;
use crate::daemon::checks::Checks;
use crate::daemon::checks::cilium::DataPlane;
use crate::daemon::hooks::Progress;
use crate::daemon::http::NodeAddresses;
use crate::daemon::reload::ReloadStatus;
use crate::daemon::status::node_labels;
use crate::daemon::status::snapshot::Sources;
use vipcast_announcer::bgp::speaker;
use vipcast_announcer::{ElasticIpStatuses, return_path};
use vipcast_base::findings::Findings;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::peer::{DeclaredPeer, PeerProblems};
use vipcast_base::provider::ProviderStatuses;
use vipcast_base::vip::Facts;
use vipcast_controller::DesiredServices;
use vipcast_controller::task::{ControllerInputs, ControllerOutputs};
use vipcast_host::net::Links;
use vipcast_integrations::kube::Vips;
use vipcast_ownership::drain::DrainState;
use vipcast_ownership::election::groups::{self, ElectionsHandle};
use vipcast_ownership::health::monitor::{self, Conditions};
use vipcast_ownership::liveness::{self, Liveness};
use vipcast_ownership::paxos::Member;
use vipcast_ownership::stale_routes;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;

/// The channels that several components read. Only the wiring sees all of them.
pub(super) struct Channels {
    /// The requested addresses, and what this node may do with them.
    pub(super) facts: publish::Receiver<Facts>,
    /// Which VIPs are bound and advertised.
    pub(super) announcer: publish::Receiver<AnnouncerState>,
    /// Like `announcer`, but an advertisement wakes nobody.
    bindings: publish::Receiver<AnnouncerState>,
    /// Whether the provider of Elastic IPs lets this node serve.
    provider: publish::Receiver<ProviderStatuses>,
    /// The host's network interfaces.
    pub(super) links: publish::Receiver<Links>,
    /// The state of each BGP session.
    pub(super) peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// Like `peers`, but a route wakes nobody.
    sessions: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// The peers that MetalLB's BGPPeer objects declare, on their way from the controller to the speaker.
    declared_peers: publish::Sender<Vec<DeclaredPeer>>,
    /// What the speaker reports back about those peers.
    peer_problems: publish::Receiver<PeerProblems>,
    /// The VIPs of the control plane.
    pub(super) vips: Vips,
    /// Whether a drain is in effect.
    pub(super) drained: publish::Receiver<bool>,
    /// The heartbeat failure detector.
    pub(super) liveness: Liveness,
    /// The list to which all checks publish.
    pub(super) findings: publish::Sender<Findings>,
    /// What forwards the traffic of Services on this node.
    data_plane: publish::Sender<DataPlane>,
}

/// The sources of the status apart from the controller, the elections and the health monitor.
pub(super) struct OtherSources {
    /// The local member, if the nodes elect a leader without Kubernetes or etcd.
    pub(super) member: Option<Member>,
    pub(super) has_services: bool,
    pub(super) balancers: Arc<[Balancer]>,
    pub(super) hooks: Option<publish::Receiver<Progress>>,
    pub(super) elastic_ips: Option<publish::Receiver<ElasticIpStatuses>>,
    pub(super) drains: publish::Receiver<DrainState>,
    pub(super) reload: publish::Receiver<ReloadStatus>,
}

impl Channels {
    /// Collects the channels, and starts the failure detector and the task that passes declared peers on.
    pub(super) fn new(
        tasks: &mut Tasks,
        config: &Config,
        announcer: &AnnouncerHandles,
        facts: &publish::Sender<Facts>,
        vips: Vips,
        drained: publish::Receiver<bool>,
    ) -> Self {
        let links = announcer.links.clone();
        let peers = announcer.speaker.status();
        let sessions = peers.clone().filtered(PeerStatus::sessions_differ);
        let fenced = announcer.fenced.clone();
        let liveness = liveness::start(tasks, config, &announcer.interface, links.clone(), sessions.clone(), fenced);

        let (declared_peers, declared) = publish::channel(Vec::new());
        if config.metallb_namespace.is_some() {
            tasks.spawn(
                "declared peers",
                speaker::follow_declared_peers(declared, vips.clone(), announcer.speaker.clone()),
            );
        }
        Self {
            facts: facts.subscribe(),
            announcer: announcer.state.clone(),
            bindings: announcer.state.clone().filtered(AnnouncerState::bindings_differ),
            provider: announcer.provider.clone(),
            links,
            peers,
            sessions,
            declared_peers,
            peer_problems: announcer.speaker.problems(),
            vips,
            drained,
            liveness,
            findings: publish::Sender::default(),
            data_plane: publish::Sender::default(),
        }
    }

    pub(super) fn for_controller(&self, facts: &publish::Sender<Facts>) -> ControllerInputs {
        ControllerInputs {
            facts: facts.clone(),
            announcer: self.announcer.clone(),
            links: self.links.clone(),
            peers: self.peers.clone(),
            sessions: self.sessions.clone(),
            bindings: self.bindings.clone(),
            declared_peers: self.declared_peers.clone(),
            peer_problems: self.peer_problems.clone(),
            vips: self.vips.clone(),
            liveness: self.liveness.clone(),
            data_plane: self.data_plane.subscribe(),
            findings: self.findings.clone(),
        }
    }

    pub(super) fn for_return_path(&self, carried: publish::Receiver<BTreeSet<IpAddr>>) -> return_path::Subscriptions {
        return_path::Subscriptions {
            carried,
            facts: self.facts.clone(),
            announcer: self.announcer.clone(),
            links: self.links.clone(),
            peers: self.sessions.clone(),
        }
    }

    pub(super) fn for_health(&self) -> monitor::Subscriptions {
        monitor::Subscriptions {
            provider: self.provider.clone(),
            facts: self.facts.clone(),
            announcer: self.announcer.clone(),
            links: self.links.clone(),
            peers: self.peers.clone(),
            sessions: self.sessions.clone(),
            vips: self.vips.clone(),
            drained: self.drained.clone(),
            liveness: self.liveness.clone(),
        }
    }

    pub(super) fn for_elections(
        &self,
        config: publish::Receiver<Config>,
        member: Option<&Member>,
        is_synced: publish::Receiver<bool>,
    ) -> groups::Subscriptions {
        groups::Subscriptions {
            config,
            announcer: self.announcer.clone(),
            is_synced,
            sessions: self.sessions.clone(),
            drained: self.drained.clone(),
            liveness: self.liveness.clone(),
            survey: member.map(Member::survey),
        }
    }

    pub(super) fn for_stale_routes(&self, conditions: &Conditions) -> stale_routes::Subscriptions {
        stale_routes::Subscriptions {
            for_control_plane: conditions.for_control_plane.clone(),
            for_services: conditions.for_services.clone(),
            peers: self.peers.clone(),
            links: self.links.clone(),
            evidence: self.liveness.evidence.clone(),
        }
    }

    pub(super) fn for_labels(&self, services: publish::Receiver<DesiredServices>) -> node_labels::Subscriptions {
        node_labels::Subscriptions { announcer: self.announcer.clone(), vips: self.vips.clone(), services }
    }

    pub(super) fn for_checks(&self, config: publish::Receiver<Config>, interface: String, sources: Sources) -> Checks {
        let sources = Sources { announcer: self.bindings.clone(), peers: self.sessions.clone(), ..sources };
        let data_plane = self.data_plane.clone();
        Checks { config, interface, links: self.links.clone(), sources, list: self.findings.clone(), data_plane }
    }

    pub(super) fn for_endpoints(&self, config: &Config) -> NodeAddresses {
        NodeAddresses::new(config, self.links.clone(), self.vips.clone())
    }

    pub(super) fn for_status(
        &self,
        services: ControllerOutputs,
        elections: &ElectionsHandle,
        conditions: Conditions,
        others: OtherSources,
    ) -> Sources {
        let OtherSources { member, has_services, balancers, hooks, elastic_ips, drains, reload } = others;
        Sources {
            facts: self.facts.clone(),
            announcer: self.announcer.clone(),
            peers: self.peers.clone(),
            evidence: self.liveness.evidence.clone(),
            failover: self.liveness.summary(),
            elections: elections.elections.clone(),
            other_nodes: services.neighbours.unwrap_or_else(|| elections.other_nodes.clone()),
            candidate_settings: elections.settings.clone(),
            services: services.desired,
            placements: services.placements,
            effects: services.effects,
            pool_usage: services.pool_usage.subscribe(),
            drain_survey: services.drain_survey.subscribe(),
            findings: self.findings.subscribe(),
            data_plane: self.data_plane.subscribe(),
            condition: conditions.shown,
            for_services: conditions.for_services,
            health: conditions.health,
            member,
            has_services,
            balancers,
            hooks,
            elastic_ips,
            drains,
            reload,
        }
    }
}
