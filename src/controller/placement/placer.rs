//! Feeds the placement agent the Services and this node's state, and derives claims and grants from its decisions.
//!
//! It performs no I/O: the driver and the simulation supply that. They pass on the changed inputs, and then call
//! [`Placer::poll`], [`Placer::render`] and [`Placer::write_facts`]. Each call costs time only for what has changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::local::LocalStates;
use super::output::{Output, Renderer};
use super::profile::NamedInterfaces;
use crate::base::observed::AnnouncerState;
use crate::base::time::Instant;
use crate::base::vip::{Facts, Grant, Leftovers, NodeHealth, Nodes, ObjectName, Preference, Role, RoleGrant, Tenure};
use crate::controller::reconcile::Reconciled;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::election::Leadership;
use crate::ownership::election::elector::Moment;
use crate::ownership::legacy::{Census, Holder};
use crate::ownership::liveness::AnnounceMode;
use crate::ownership::placement::agent::{Actions, Agent, AgentInputs, AgentSettings};
use crate::ownership::placement::choice::Strategy;
use crate::ownership::placement::demand::{Demand, Demands};
use crate::ownership::placement::report::{MemberState, Profile};
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// The election for the Services lease, whose holder is the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServicesLease {
    /// The kind of process that holds it.
    pub(crate) holder: Holder,
    /// The term, if this node holds the lease and is not handing it over.
    pub(crate) term: Option<u64>,
}

impl ServicesLease {
    pub(crate) const UNKNOWN: Self = Self { holder: Holder::Unknown, term: None };

    pub(crate) const fn new(leadership: &Leadership, holder: Holder) -> Self {
        let term = match leadership {
            Leadership::Held { term, successor: None, .. } => Some(*term),
            Leadership::Held { .. } | Leadership::Follower { .. } => None,
        };
        Self { holder, term }
    }
}

/// The inputs that are read at each poll. A change of any of them needs [`Placer::set_profile`].
pub(crate) struct PlacerInputs<'a> {
    pub(crate) inventory: &'a Inventory,
    pub(crate) lease: ServicesLease,
    /// Whether an older vipcast is a candidate for that lease.
    pub(crate) census: Census,
    /// The holder of a per-Service lease.
    pub(crate) lease_holder: &'a dyn Fn(&ObjectName) -> Option<String>,
}

/// Wraps the placement [`Agent`], keeps its inputs, and renders its decisions into an [`Output`].
pub(crate) struct Placer {
    pub(crate) agent: Agent,
    /// The Services as last set.
    reconciled: Arc<Reconciled>,
    /// The demands that the plan decides.
    placed_demands: Demands,
    /// The interfaces that Services name, which the profile has to describe.
    interfaces: NamedInterfaces,
    /// What this node has bound and advertised.
    local_states: LocalStates,
    /// This node's health and networks. `None` until they are known.
    profile: Option<Profile>,
    output: Output,
    /// Whether `output` is older than its inputs.
    is_outdated: bool,
    /// Whether this node's addresses stay bound after the process exits.
    stays_bound: bool,
}

impl Placer {
    pub(crate) fn new(settings: AgentSettings) -> Self {
        Self {
            agent: Agent::new(settings),
            reconciled: Arc::default(),
            placed_demands: Demands::new(),
            interfaces: NamedInterfaces::default(),
            local_states: LocalStates::default(),
            profile: None,
            output: Output::default(),
            is_outdated: true,
            stays_bound: false,
        }
    }

    pub(crate) const fn profile(&self) -> Option<&Profile> {
        self.profile.as_ref()
    }

    pub(crate) const fn interfaces(&self) -> &NamedInterfaces {
        &self.interfaces
    }

    pub(crate) const fn output(&self) -> &Output {
        &self.output
    }

    /// Whether the Services are not listed yet.
    pub(crate) fn is_loading(&self) -> bool {
        self.reconciled.desired.is_incomplete
    }

    pub(crate) const fn stays_bound(&self) -> bool {
        self.stays_bound
    }

    /// Applies the Services. Returns whether they affect the profile.
    pub(crate) fn set_services(&mut self, reconciled: &Arc<Reconciled>) -> bool {
        if Arc::ptr_eq(reconciled, &self.reconciled) {
            return false;
        }
        let earlier = std::mem::replace(&mut self.reconciled, reconciled.clone());
        self.is_outdated = true;

        let mut affects_profile = reconciled.desired.is_incomplete != earlier.desired.is_incomplete;
        for change in reconciled.demands.changes_since(&earlier.demands) {
            affects_profile |= self.interfaces.replace(change.old, change.new);
            let placed_demands = change.new.filter(|demands| demands.iter().all(|demand| self.is_placed(demand)));
            let is_changed = self.placed_demands.put(*change.key, placed_demands.cloned());
            if is_changed {
                self.agent.invalidate();
            }
            self.agent.invalidate_address(*change.key);
        }
        affects_profile
    }

    fn is_placed(&self, demand: &Demand) -> bool {
        demand.lease.as_ref().is_some_and(|lease| replaces_lease(self.agent.settings(), lease))
    }

    /// Applies what this node has bound and advertised.
    pub(crate) fn set_announced(&mut self, announcer: &AnnouncerState, peers: &BTreeMap<PeerKey, PeerStatus>) {
        // An address that is placed for ARP alone can have routes too. Their failure is no reason to move it.
        let no_peers = BTreeMap::new();
        let peers = if self.agent.settings().announce_mode == AnnounceMode::Arp { &no_peers } else { peers };
        for address in self.local_states.update(announcer, peers) {
            self.agent.invalidate_address(address);
        }
    }

    /// Applies this node's profile, and marks the [`PlacerInputs`] as changed.
    pub(crate) fn set_profile(&mut self, profile: Option<Profile>) {
        self.profile = profile;
        self.agent.invalidate();
        self.is_outdated = true;
    }

    /// Runs the agent, and returns the requests to send.
    pub(crate) fn poll(&mut self, at: Moment, inputs: &PlacerInputs<'_>) -> Actions {
        let youngest_demand = |address| self.reconciled.demands.get(&address).and_then(|demands| demands.last());
        let inputs = AgentInputs {
            profile: self.profile.as_ref(),
            demands: &self.placed_demands,
            inventory: inputs.inventory,
            holder: inputs.lease.holder,
            term: inputs.lease.term,
            census: inputs.census,
            local: &|address| self.local_states.get(address, youngest_demand(address)),
            lease_holder: &|demand| (inputs.lease_holder)(demand.lease.as_ref()?),
        };
        let actions = self.agent.poll(at, &inputs);
        self.is_outdated |= actions.is_changed;
        actions
    }

    /// Brings the output up to date. Returns whether it may have changed.
    pub(crate) fn render(&mut self, now: Instant, inventory: &Inventory) -> bool {
        if !self.is_outdated {
            return false;
        }
        self.is_outdated = false;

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
        true
    }

    /// The grant for standby routes. They last as long as those of the Services lease would. `configured_prepend` is
    /// `None` unless they are enabled.
    pub(crate) fn standby_grant(
        &self,
        now: Instant,
        configured_prepend: Option<u8>,
        health: NodeHealth,
        facts: &Facts,
    ) -> Option<Grant> {
        let prepend = self.agent.standby_prepend(now, configured_prepend?);
        if health != NodeHealth::Healthy {
            return None;
        }
        let services_grant = facts.grant(&Nodes::Holder(self.agent.settings().lease.lease()));
        let Grant::Advertise { until, .. } = services_grant else { return None };
        Some(Grant::Advertise { until, term: None, tenure: Tenure::Settled, preference: Preference::worst(prepend) })
    }

    /// Sets the claims of Services together with their grants, so that the announcer never sees one without the other.
    /// `standby` is the grant for standby routes, if they apply.
    pub(crate) fn write_facts(&self, now: Instant, standby: Option<Grant>, facts: &mut Facts) {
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
            RoleGrant::Own { .. } if self.stays_bound => RoleGrant::Uniform(Grant::Withdraw(Leftovers::Foreign)),
            grant => grant,
        }
    }

    /// Decides whether the addresses without a successor *linger*: they stay bound after the process exits, so that a
    /// restart does not interrupt them. Only ARP and NDP keep working without the process.
    pub(crate) fn decide_lingering(&mut self, now: Instant) {
        let uses_arp = self.agent.settings().announce_mode.uses_arp();
        self.stays_bound = uses_arp && self.has_valid_membership(now) && self.output.is_serving();
    }

    /// Whether every address that has a successor has moved.
    pub(crate) fn is_handed_over(&self, now: Instant) -> bool {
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
    pub(crate) fn is_released(&self, awaits_connections: bool) -> bool {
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
    use crate::base::time::Until;
    use crate::ownership::placement::storage::StorageLimits;
    use crate::settings::LeaseConfig;

    const NOW: Instant = Instant::from_boot(Duration::from_secs(100));

    fn placer() -> Placer {
        let lease = LeaseConfig {
            name: "lock".to_owned(),
            namespace: "ns".to_owned(),
            duration: Duration::from_secs(5),
            renew_deadline: Duration::from_secs(3),
            retry_period: Duration::from_secs(1),
        };
        Placer::new(AgentSettings {
            lease,
            node: "n1".to_owned(),
            instance: "n1/pa".to_owned(),
            strategy: Some(Strategy::Spread),
            fences: crate::ownership::session::Fences::default(),
            announce_mode: AnnounceMode::Arp,
            has_holdover: false,
            limits: StorageLimits::DEFAULT,
        })
    }

    #[test]
    fn a_holder_that_hands_the_services_lease_over_is_no_coordinator() {
        let terms = [None, Some("n2".to_owned())].map(|successor| {
            let leadership = Leadership::Held { until: NOW, term: 7, prepend: 0, successor };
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
        assert_eq!(placer.standby_grant(NOW, Some(3), NodeHealth::Healthy, &facts), Some(grant(None, 3)));
        assert_eq!(placer.standby_grant(NOW, None, NodeHealth::Healthy, &facts), None);
        assert_eq!(placer.standby_grant(NOW, Some(3), NodeHealth::Drained, &facts), None);
        assert_eq!(placer.standby_grant(NOW, Some(3), NodeHealth::Healthy, &Facts::default()), None);
    }

    #[test]
    fn a_release_is_awaited_only_if_the_node_can_write_its_member_lease() {
        let mut placer = placer();
        assert!(placer.is_released(false));
        placer.set_profile(Some(Profile::default()));
        assert!(!placer.is_released(false));
    }
}
