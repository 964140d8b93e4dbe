//! Feeds the placement agent the Services and this node's state, and derives claims and grants from its decisions.
//!
//! It performs no I/O: the driver and the simulation supply that. Only [`Placer::step`] changes the placer, and a step
//! costs time only for what has changed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::local::LocalStates;
use super::output::{Output, Renderer};
use super::profile::{NamedInterfaces, ProfileInputs};
use super::proxy::DataPlane;
use super::service_links::ServiceLinks;
use super::settings::PlacementSettings;
use crate::reconcile::Reconciled;
use vipcast_base::inventory::Inventory;
use vipcast_base::keyed::Map;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::{
    Facts, Grant, Leftovers, NodeHealth, Nodes, ObjectName, Peering, Preference, Role, RoleGrant, Tenure,
};
use vipcast_host::net::Links;
use vipcast_ownership::placement::shutdown::ShutdownStage;
use vipcast_ownership_core::election::Leadership;
use vipcast_ownership_core::election::elector::Moment;
use vipcast_ownership_core::kube_vip::Holder;
use vipcast_ownership_core::liveness::{AnnounceMode, Evidence};
use vipcast_ownership_core::placement::agent::{Actions, Agent, AgentInputs, AgentSettings, Event, WatchScope};
use vipcast_ownership_core::placement::choice::Strategy;
use vipcast_ownership_core::placement::demand::{Demand, Demands};
use vipcast_ownership_core::placement::link_monitor::{LinkProbe, LinkProbeResult};
use vipcast_ownership_core::placement::report::{MemberState, Profile};
use vipcast_protocols::bgp::{PeerKey, PeerStatus};

/// The election for the Services lease, whose holder is the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServicesLease {
    /// The kind of process that holds it.
    pub(crate) holder: Holder,
    /// The term, if this node holds the lease and is not handing it over.
    pub(crate) term: Option<u64>,
}

impl ServicesLease {
    pub const UNKNOWN: Self = Self { holder: Holder::Unknown, term: None };

    pub const fn new(leadership: &Leadership, holder: Holder) -> Self {
        let term = match leadership {
            Leadership::Held { term, successor: None, .. } => Some(*term),
            Leadership::Held { .. } | Leadership::Follower { .. } => None,
        };
        Self { holder, term }
    }
}

/// The inputs of a step. [`AgentInputs`] describes those that are passed on.
pub struct Inputs<'a> {
    /// The messages that have arrived since the last step, oldest first.
    pub events: Vec<Event>,
    pub watch: Option<WatchScope>,
    /// The Services, as an edited copy of the previous value. `None` keeps that value.
    pub services: Option<&'a Arc<Reconciled>>,
    pub announcer: &'a AnnouncerState,
    pub peers: &'a BTreeMap<PeerKey, PeerStatus>,
    pub evidence: &'a Arc<Evidence>,
    /// The result of [`Outputs::link_probe`], if it has arrived since the last step.
    pub link_probe: Option<LinkProbeResult>,
    pub is_synced: bool,
    pub node: NodeState,
}

/// This node and its cluster, apart from the Services. A step compares it with that of the last one, so the caller
/// need not know what has changed. Comparing a shared value with itself takes constant time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeState {
    pub health: NodeHealth,
    /// The number of established BGP sessions whose router is not silent.
    pub sessions: usize,
    pub peering: Arc<Option<Peering>>,
    pub data_plane: DataPlane,
    pub links: Arc<Links>,
    pub stage: ShutdownStage,
    /// `None` until the Nodes are listed.
    pub inventory: Option<Arc<Inventory>>,
    pub lease: ServicesLease,
    /// The node that holds each lease, as an edited copy of the previous value.
    pub holders: Map<ObjectName, String>,
}

pub struct Outputs {
    pub actions: Actions,
    /// A probe to start.
    pub link_probe: Option<LinkProbe>,
    /// Whether [`Placer::output`] may have changed.
    pub is_rendered: bool,
}

/// Wraps the placement [`Agent`], keeps its inputs, and renders its decisions into an [`Output`].
#[derive(Clone)]
pub struct Placer {
    pub agent: Agent,
    /// The parts of the profile that never change.
    static_profile: Profile,
    honors_exclude_label: bool,
    /// The prepend count of standby routes, if they are enabled.
    standby: Option<u8>,
    /// `None` before the first step.
    node: Option<NodeState>,
    /// The Services as of the last step.
    reconciled: Arc<Reconciled>,
    /// The demands that the plan decides.
    placed_demands: Demands,
    /// The interfaces that Services name, which the profile has to describe.
    interfaces: NamedInterfaces,
    /// What this node has bound and advertised.
    local_states: LocalStates,
    /// Finds the links for Services that drop all packets.
    service_links: ServiceLinks,
    /// This node's health and networks. `None` until they are known.
    pub profile: Option<Profile>,
    pub output: Output,
    /// Whether this node's addresses stay bound after the process exits. `None` until that is decided.
    pub stays_bound: Option<bool>,
}

/// What a step has found changed in its inputs.
#[derive(Default)]
struct Changes {
    services: bool,
    placed_demands: bool,
    profile: bool,
    /// The addresses whose local state may differ.
    addresses: Vec<IpAddr>,
}

impl Placer {
    pub fn new(settings: PlacementSettings) -> Self {
        let PlacementSettings { agent, static_profile, honors_exclude_label, standby, heartbeat_interface } = settings;
        Self {
            agent: Agent::new(agent),
            static_profile,
            honors_exclude_label,
            standby,
            node: None,
            reconciled: Arc::default(),
            placed_demands: Demands::new(),
            interfaces: NamedInterfaces::default(),
            local_states: LocalStates::default(),
            service_links: ServiceLinks::new(heartbeat_interface),
            profile: None,
            output: Output::default(),
            stays_bound: None,
        }
    }

    pub const fn profile(&self) -> Option<&Profile> {
        self.profile.as_ref()
    }

    /// The agent's state, for the logs, the status and the failure detector.
    pub const fn agent(&self) -> &Agent {
        &self.agent
    }

    pub const fn output(&self) -> &Output {
        &self.output
    }

    /// The names of the links for Services that drop all packets.
    pub(super) fn dead_links(&self) -> impl Iterator<Item = &String> {
        self.service_links.status().dead.iter()
    }

    /// Whether the Services are not listed yet.
    pub(crate) fn is_loading(&self) -> bool {
        self.reconciled.desired.is_incomplete
    }

    pub const fn stays_bound(&self) -> bool {
        matches!(self.stays_bound, Some(true))
    }

    /// Applies the inputs, runs the agent, and brings the output up to date.
    pub fn step(&mut self, at: Moment, inputs: Inputs<'_>) -> Outputs {
        let mut changes = inputs.services.map(|services| self.apply_services(services)).unwrap_or_default();
        changes.profile |= self.service_links.take_news(at, inputs.link_probe.as_ref());
        let settings = self.agent.settings();
        if settings.strategy.is_some() {
            // An address that is placed for ARP alone can have routes too. Their failure is no reason to move it.
            let peers = if settings.announce_mode == AnnounceMode::Arp { &BTreeMap::new() } else { inputs.peers };
            changes.addresses.extend(self.local_states.update(inputs.announcer, peers));
        }
        let node = inputs.node;
        let is_node_changed = self.node.as_ref() != Some(&node) || changes.profile;
        if is_node_changed {
            self.profile = self.describe(&node);
        }
        let no_nodes = Inventory::default();
        let inventory = node.inventory.as_deref().unwrap_or(&no_nodes);

        let youngest_demand = |address| self.reconciled.demands.get(&address).and_then(|demands| demands.last());
        let agent_inputs = AgentInputs {
            profile: self.profile.as_ref(),
            demands: &self.placed_demands,
            inventory,
            holder: node.lease.holder,
            term: node.lease.term,
            lease_holder: &|demand| node.holders.get(demand.lease.as_ref()?).cloned(),
            is_changed: is_node_changed || changes.placed_demands,
            local: &|address| self.local_states.get(address, youngest_demand(address)),
            changed_addresses: &changes.addresses,
            evidence: inputs.evidence,
            is_synced: inputs.is_synced,
            is_released: node.stage == ShutdownStage::Release,
            watch: inputs.watch,
        };
        let mut actions = self.agent.step(at, inputs.events, &agent_inputs);
        let link_probe = self.poll_links(at.now, &node.links, &mut actions);

        let is_rendered = actions.is_changed || is_node_changed || changes.services;
        if is_rendered {
            self.render(at.now, inventory);
        }
        if node.stage == ShutdownStage::Stop && self.stays_bound.is_none() {
            self.stays_bound = Some(self.may_linger(at.now));
        }
        self.node = Some(node);
        Outputs { actions, link_probe, is_rendered }
    }

    /// Lets the link monitor follow the agent, and adds its deadline to `actions`. Returns the probe that is due.
    fn poll_links(&mut self, now: Instant, links: &Links, actions: &mut Actions) -> Option<LinkProbe> {
        if actions.is_changed {
            self.service_links.update(now, &self.agent, &self.placed_demands, links);
        }
        let probe = self.service_links.poll(now);
        actions.deadline = actions.deadline.into_iter().chain(self.service_links.deadline(now)).min();
        probe
    }

    /// This node's profile. `None` until the Services, the Nodes and its health are known.
    fn describe(&self, node: &NodeState) -> Option<Profile> {
        if self.is_loading() {
            return None;
        }
        let observed = ProfileInputs {
            health: node.health,
            sessions: node.sessions,
            peering: Option::clone(&node.peering),
            proxy: node.data_plane.state,
            node: &self.agent.settings().node,
            inventory: node.inventory.as_deref()?,
            honors_exclude_label: self.honors_exclude_label,
            is_leaving: node.stage != ShutdownStage::Run,
            links: &node.links,
            link_status: self.service_links.status(),
            named: &self.interfaces,
        };
        observed.profile(&self.static_profile)
    }

    fn apply_services(&mut self, reconciled: &Arc<Reconciled>) -> Changes {
        let earlier = std::mem::replace(&mut self.reconciled, reconciled.clone());
        let mut changes = Changes { services: !Arc::ptr_eq(reconciled, &earlier), ..Changes::default() };
        if !changes.services {
            return changes;
        }

        changes.profile = reconciled.desired.is_incomplete != earlier.desired.is_incomplete;
        for change in reconciled.demands.changes_since(&earlier.demands) {
            changes.profile |= self.interfaces.replace(change.old, change.new);
            let placed_demands = change.new.filter(|demands| demands.iter().all(|demand| self.is_placed(demand)));
            changes.placed_demands |= self.placed_demands.put(*change.key, placed_demands.cloned());
            changes.addresses.push(*change.key);
        }
        changes
    }

    fn is_placed(&self, demand: &Demand) -> bool {
        demand.lease.as_ref().is_some_and(|lease| replaces_lease(self.agent.settings(), lease))
    }

    fn render(&mut self, now: Instant, inventory: &Inventory) {
        let settings = self.agent.settings();
        let renderer = Renderer {
            now,
            agent: &self.agent,
            reconciled: &self.reconciled,
            inventory,
            profile: self.profile.as_ref(),
            is_placed: &|nodes: &Nodes| nodes.lease().is_some_and(|lease| replaces_lease(settings, lease)),
        };
        renderer.render(&mut self.output);
    }

    /// The grant for standby routes. They last as long as those of the Services lease would.
    fn standby_grant(&self, prepend: Option<u8>, health: NodeHealth, facts: &Facts) -> Option<Grant> {
        let prepend = prepend?;
        if health != NodeHealth::Healthy {
            return None;
        }
        let services_grant = facts.grant(&Nodes::Holder(self.agent.settings().lease.lease()));
        let Grant::Advertise { until, .. } = services_grant else { return None };
        Some(Grant::Advertise { until, term: None, tenure: Tenure::Settled, preference: Preference::worst(prepend) })
    }

    /// Sets the claims of Services together with their grants, so that the announcer never sees one without the other.
    pub fn write_facts(&self, now: Instant, facts: &mut Facts) {
        let health = self.node.as_ref().map_or(NodeHealth::Unknown, |node| node.health);
        let standby = self.standby_grant(self.standby, health, facts);
        facts.is_incomplete = self.output.desired.is_incomplete;
        facts.services = self.output.desired.claims.clone();
        facts.roles = self.output.roles().map(|role| (role, self.grant(now, role, standby))).collect();
    }

    /// What this node may do with the addresses for which it has this role.
    fn grant(&self, now: Instant, role: Role, standby: Option<Grant>) -> RoleGrant {
        // Another process has this node's name. If it runs on this host, the bound addresses belong to it.
        let membership = self.agent.membership();
        if membership.is_taken_on_this_host() {
            return RoleGrant::Uniform(Grant::Withdraw(Leftovers::Foreign));
        }
        if membership.is_taken() {
            return RoleGrant::Uniform(Grant::Withdraw(Leftovers::Remove));
        }

        match self.agent.role_grant(now, role, standby) {
            // The addresses stay bound for the next process.
            RoleGrant::Own { .. } if self.stays_bound() => RoleGrant::Uniform(Grant::Withdraw(Leftovers::Foreign)),
            grant => grant,
        }
    }

    /// Whether the addresses without a successor *linger*: they stay bound after the process exits, so that a
    /// restart does not interrupt them. Only ARP and NDP keep working without the process.
    ///
    /// If all nodes stop, none may return. The port filter's guard would then outlast the installation.
    fn may_linger(&self, now: Instant) -> bool {
        let uses_arp = self.agent.settings().announce_mode.uses_arp();
        let all_nodes_stop = self.agent.roster().are_others_leaving(now, &self.agent.settings().node);
        uses_arp && !all_nodes_stop && self.has_valid_membership(now) && self.output.is_serving()
    }

    /// Whether every address that has a successor has moved.
    pub fn is_handed_over(&self, now: Instant) -> bool {
        if !self.has_valid_membership(now) {
            return true;
        }

        // A duty may remain only if the plan has found no successor, and no handover is about to end it.
        let node = self.agent.settings().node.as_str();
        let is_stranded = self.agent.plan().is_some_and(|plan| plan.stranded.contains(node));
        self.agent.duties().values().all(|duty| is_stranded && duty.limit.is_none())
    }

    /// Whether this node's member Lease is stored as revoked, or the node cannot write it, so that waiting is
    /// pointless. `awaits_connections` is set until the other nodes know this node's open connections.
    pub fn is_released(&self, awaits_connections: bool) -> bool {
        let membership = self.agent.membership();
        let cannot_write = self.agent.failure().is_some() || self.profile.is_none() || membership.is_taken();
        let is_revoked = membership.stored_state() == Some(MemberState::Revoked);
        (is_revoked || cannot_write) && !awaits_connections
    }

    fn has_valid_membership(&self, now: Instant) -> bool {
        self.agent.membership().until().is_some_and(|until| now < until)
    }
}

/// Whether the plan decides the addresses of `lease`. With a single Services lease, dedicated leases stay in force.
fn replaces_lease(settings: &AgentSettings, lease: &ObjectName) -> bool {
    match settings.strategy {
        None => false,
        Some(Strategy::Pack) => lease.parts() == (&settings.lease.namespace, &settings.lease.name),
        Some(Strategy::Spread) => true,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::placement::proxy::Proxy;
    use vipcast_base::inventory::NodeInfo;
    use vipcast_base::time::Until;
    use vipcast_base::vip::FenceAttributes;
    use vipcast_host::net::Link;
    use vipcast_ownership_core::election::record::MicroTime;
    use vipcast_ownership_core::placement::storage::StorageLimits;
    use vipcast_settings::LeaseConfig;

    const NOW: Instant = Instant::from_boot(Duration::from_secs(100));

    fn placer() -> Placer {
        let lease = LeaseConfig {
            name: "lock".to_owned(),
            namespace: "ns".to_owned(),
            duration: Duration::from_secs(5),
            renew_deadline: Duration::from_secs(3),
            retry_period: Duration::from_secs(1),
        };
        let agent = AgentSettings {
            lease,
            node: "n1".to_owned(),
            instance: "n1/pa".to_owned(),
            strategy: Some(Strategy::Spread),
            fences: vipcast_ownership_core::session::Fences::default(),
            announce_mode: AnnounceMode::Arp,
            has_holdover: false,
            limits: StorageLimits::DEFAULT,
        };
        let static_profile = Profile::default();
        Placer::new(PlacementSettings {
            agent,
            static_profile,
            honors_exclude_label: true,
            standby: None,
            heartbeat_interface: None,
        })
    }

    fn healthy_node() -> NodeState {
        NodeState {
            health: NodeHealth::Healthy,
            sessions: 1,
            peering: Arc::default(),
            data_plane: DataPlane { is_cilium: false, state: Proxy::Healthy },
            links: Arc::default(),
            stage: ShutdownStage::Run,
            inventory: Some(Arc::default()),
            lease: ServicesLease::UNKNOWN,
            holders: Map::new(),
        }
    }

    fn listed_services() -> Arc<Reconciled> {
        let mut services = Reconciled::default();
        services.desired.is_incomplete = false;
        Arc::new(services)
    }

    /// Runs a step without a watch.
    fn step(placer: &mut Placer, services: &Arc<Reconciled>, node: NodeState) -> Outputs {
        let inputs = Inputs {
            events: Vec::new(),
            watch: None,
            services: Some(services),
            announcer: &AnnouncerState::default(),
            peers: &BTreeMap::new(),
            evidence: &Arc::default(),
            link_probe: None,
            is_synced: false,
            node,
        };
        placer.step(Moment { now: NOW, wall: MicroTime(0) }, inputs)
    }

    #[test]
    fn a_step_evaluates_and_renders_only_after_a_change() {
        let mut placer = placer();
        let mut work = |services| {
            let outputs = step(&mut placer, services, healthy_node());
            (outputs.actions.is_changed, outputs.is_rendered)
        };
        let [services, same_demands] = [listed_services(), listed_services()];
        assert_eq!(work(&services), (true, true));
        assert_eq!(work(&services), (false, false));
        assert_eq!(work(&same_demands), (false, true));
    }

    #[test]
    fn a_step_finds_out_by_itself_that_the_node_has_changed() {
        let edits: [fn(&mut NodeState); 9] = [
            |node| node.health = NodeHealth::Drained,
            |node| node.sessions = 0,
            |node| node.peering = Arc::new(Some(Peering::default())),
            |node| node.data_plane.state = Proxy::Down,
            |node| node.links = Arc::new([(2, Link::new("eth0", true, &[]))].into()),
            |node| node.stage = ShutdownStage::HandOver,
            |node| node.inventory = Some(Arc::new([("n2".to_owned(), NodeInfo::default())].into_iter().collect())),
            |node| node.lease.holder = Holder::Placing,
            |node| node.holders = [(ObjectName::new("ns", "kubevip-web"), "n2".to_owned())].into(),
        ];
        let services = listed_services();
        for edit in edits {
            let mut placer = placer();
            let mut node = healthy_node();
            step(&mut placer, &services, node.clone());
            edit(&mut node);
            let evaluations = [(); 2].map(|()| step(&mut placer, &services, node.clone()).actions.is_changed);
            assert_eq!(evaluations, [true, false], "{node:?}");
        }
    }

    #[test]
    fn a_holder_that_hands_the_services_lease_over_is_no_coordinator() {
        let terms = [None, Some("n2".to_owned())].map(|successor| {
            let leadership = Leadership::Held { until: NOW, term: 7, attributes: FenceAttributes::BEST, successor };
            ServicesLease::new(&leadership, Holder::Placing).term
        });
        assert_eq!(terms, [Some(7), None]);
    }

    #[test]
    fn standby_routes_need_good_health_and_end_with_the_grant_of_the_services_lease() {
        let until = Until::At(NOW + Duration::from_secs(4));
        let grant = |term, prepend| Grant::Advertise {
            until,
            term,
            tenure: Tenure::Settled,
            preference: Preference::worst(prepend),
        };
        let grants = [(Nodes::Holder(ObjectName::new("ns", "lock")), grant(Some(7), 0))].into();
        let facts = Facts { grants, ..Facts::default() };

        let placer = placer();
        assert_eq!(placer.standby_grant(Some(3), NodeHealth::Healthy, &facts), Some(grant(None, 3)));
        assert_eq!(placer.standby_grant(None, NodeHealth::Healthy, &facts), None);
        assert_eq!(placer.standby_grant(Some(3), NodeHealth::Drained, &facts), None);
        assert_eq!(placer.standby_grant(Some(3), NodeHealth::Healthy, &Facts::default()), None);
    }

    #[test]
    fn a_release_is_awaited_only_if_the_node_can_write_its_member_lease() {
        let mut placer = placer();
        assert!(placer.is_released(false));
        step(&mut placer, &listed_services(), healthy_node());
        assert!(!placer.is_released(false));
    }
}
