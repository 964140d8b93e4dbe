//! Connects the shipped placer to the simulated API and host, as the driver in `controller::placement` does.
//!
//! kube-proxy is always healthy, and the account cannot list Nodes, so that none is NotReady.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::heartbeats::{Client, Heartbeats};
use super::settings::{
    INTERFACE, SECOND_INTERFACE, SUBNET, SUBNET_PREFIX, Settings, node_index, node_name, second_link_address,
};
use super::{Caller, Context, Identity, Output};
use crate::api::{ApiError, Content, Lease, LeaseName, Purpose, Request, Response, Selector, WatchEvent};
use crate::network::Network;
use crate::trace::Level;
use crate::world::earliest;
use vipcast_base::inventory::Inventory;
use vipcast_base::keyed::Map;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::{self, Condition, Facts, Peering};
use vipcast_controller::placement::placer::{Inputs, NodeState, Outputs, Placer, ServicesLease};
use vipcast_controller::placement::proxy::{DataPlane, Proxy};
use vipcast_controller::placement::settings::PlacementSettings;
use vipcast_controller::reconcile::Reconciled;
use vipcast_host::net::{Link, Links};
use vipcast_ownership::placement::records::classify_error;
use vipcast_ownership::placement::shutdown::ShutdownStage;
use vipcast_ownership_core::election::record::MicroTime;
use vipcast_ownership_core::placement::agent::{self, Command, Event, WatchScope};
use vipcast_ownership_core::placement::link_monitor::{LinkProbe, LinkProbeResult, PROBE_TIMEOUT};
use vipcast_ownership_core::placement::membership::{self, OwnLease, RequestFailure};
use vipcast_ownership_core::placement::report::{Report, Stored};
use vipcast_ownership_core::placement::roster::ObservedLease;
use vipcast_ownership_core::placement::storage::{Form, Head, PlanWrite};

/// The simulated clusters are too small for a narrower watch.
const SCOPE: WatchScope = WatchScope::All;

/// The content of a member Lease: a node's report, and the time of the write.
#[derive(Debug)]
pub(crate) struct MemberLease {
    pub(crate) report: Report,
    renewed: MicroTime,
}

/// The state of the other parts of the process.
pub(super) struct NodeInputs<'a> {
    pub(super) condition: &'a Condition,
    pub(super) lease: ServicesLease,
    pub(super) is_synced: bool,
    pub(super) stage: ShutdownStage,
    pub(super) served: &'a AnnouncerState,
    pub(super) services: &'a Arc<Reconciled>,
}

/// The step of a command that is in flight.
#[derive(Clone)]
enum CommandStep {
    /// A revocation first reads the member's Lease, and then sends this write.
    Reading(Request),
    Writing,
    /// A conflict is followed by a read of the plan's labels.
    CheckingLabels,
}

/// A process's placer, and the state of its requests to the simulated API.
#[derive(Clone)]
pub(super) struct Placement {
    pub(super) placer: Placer,
    /// The messages from the API for the next step.
    events: Vec<Event>,
    peering: Arc<Option<Peering>>,
    inventory: Arc<Inventory>,
    /// The host's links, without and with carrier on the first one.
    links: [Arc<Links>; 2],
    /// The running probe of the second link, with its end. Its result is decided at its start.
    link_probe: Option<(Instant, LinkProbeResult)>,
    /// Whether the request in flight for this node's member Lease is a read.
    is_reading_member: bool,
    command: Option<CommandStep>,
    /// The roles of the claims. `None` while the Services' addresses are unknown.
    roles: Option<Vec<vip::Role>>,
    pub(super) deadline: Option<Instant>,
}

impl Placement {
    pub(super) fn new(now: Instant, identity: Identity, settings: &Settings) -> Self {
        let config = settings.node_config(identity.node);
        let mut placement =
            PlacementSettings::of(&config, settings.services(), settings.lease(Purpose::Services), INTERFACE);
        placement.agent.instance = identity.instance(Purpose::Services);
        Self {
            placer: Placer::new(placement),
            events: Vec::new(),
            peering: Arc::new(settings.peering(identity.node)),
            inventory: Arc::default(),
            links: [false, true].map(|has_carrier| Arc::new(links(identity.node, settings, has_carrier))),
            link_probe: None,
            is_reading_member: false,
            command: None,
            roles: None,
            deadline: Some(now),
        }
    }

    pub(super) const fn wake(&mut self, now: Instant) {
        self.deadline = Some(now);
    }

    pub(super) fn is_holding_over(&self, now: Instant) -> bool {
        self.placer.agent().protection(now).is_some_and(|protection| protection.is_holding_over)
    }

    pub(super) fn handle_watch_event(&mut self, context: &Context<'_>, event: &WatchEvent) {
        let event = match event {
            WatchEvent::List { leases, .. } => {
                let members = leases.iter().filter_map(observed_lease).collect();
                let plan = leases.iter().find_map(stored_plan);
                agent::WatchEvent::List { scope: SCOPE, plan, shards: BTreeMap::new(), members }
            }
            WatchEvent::Changed(lease) => match observed_lease(lease) {
                Some(member) => agent::WatchEvent::Member(Box::new(member)),
                None => agent::WatchEvent::Plan(stored_plan(lease)),
            },
            WatchEvent::Deleted { name: LeaseName::Member(node), .. } => {
                agent::WatchEvent::MemberGone(node_name(*node))
            }
            WatchEvent::Deleted { .. } => agent::WatchEvent::Plan(None),
        };
        self.events.push(Event::Watch(event));
        self.deadline = Some(context.now);
    }

    pub(super) fn handle_member_response(&mut self, context: &Context<'_>, result: Response) {
        let response = match result {
            Ok(lease) if self.is_reading_member => {
                let stored = lease.as_ref().and_then(observed_lease).map(|ObservedLease { report, renewed }| {
                    OwnLease { version: report.version, report: Some(Box::new(report.value)), renewed }
                });
                membership::Response::Read(stored)
            }
            Ok(lease) => membership::Response::Wrote(lease.unwrap().version),
            Err(error) => membership::Response::Failed(classify_error(error.to_call_error())),
        };
        self.events.push(Event::Response(response));
        self.deadline = Some(context.now);
    }

    /// Continues the command in flight with its next request, or completes it, as `placement::records` does.
    pub(super) fn handle_command_response(&mut self, context: &mut Context<'_>, response: Response) {
        let result = match (self.command.take().unwrap(), response) {
            (CommandStep::Reading(write), Ok(Some(_))) => return self.send_step(context, CommandStep::Writing, write),
            (CommandStep::Writing, Err(ApiError::Conflict)) => {
                return self.send_step(context, CommandStep::CheckingLabels, Request::Get(LeaseName::Plan));
            }
            (CommandStep::Writing, Ok(_)) => Ok(()),
            (CommandStep::Reading(_) | CommandStep::CheckingLabels, Ok(_)) => Err(RequestFailure::Conflict),
            (_, Err(error)) => Err(classify_error(error.to_call_error())),
        };
        self.events.push(Event::Result(result));
        self.deadline = Some(context.now);
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>, node: &NodeInputs<'_>, heartbeats: &mut Heartbeats) {
        let now = context.now;
        let inputs = Inputs {
            events: std::mem::take(&mut self.events),
            watch: Some(SCOPE),
            services: Some(node.services),
            announcer: node.served,
            peers: &BTreeMap::new(),
            evidence: &heartbeats.evidence,
            link_probe: self.link_probe.take_if(|(end, _)| now >= *end).map(|(_, result)| result),
            is_synced: node.is_synced,
            node: self.node_state(context, node),
        };
        let Outputs { actions, link_probe, is_rendered } = self.placer.step(context.moment(), inputs);
        if let Some(probe) = link_probe {
            self.link_probe = Some((now + PROBE_TIMEOUT, probe_second_link(context.network, context.node, &probe)));
        }
        self.deadline = earliest(actions.deadline, self.link_probe.as_ref().map(|(end, _)| *end));

        if let Some(request) = actions.request {
            self.send_request(context, request);
        }
        if let Some(command) = actions.command {
            self.send_command(context, command);
        }
        if actions.replaces_watch {
            assert_eq!(actions.scope, Some(SCOPE));
            context.outputs.push(Output::RestartWatch(Selector::Placement));
        }

        heartbeats.set_interest(now, Client::Member, self.placer.agent().interest(now));
        if actions.is_changed {
            heartbeats.set_interest(now, Client::Directory, self.placer.agent().directory());
        }
        // There is no profile before the Services are listed.
        if is_rendered && self.placer.profile().is_some() {
            self.note_roles(context);
        }
    }

    fn node_state(&self, context: &Context<'_>, node: &NodeInputs<'_>) -> NodeState {
        NodeState {
            health: node.condition.health,
            sessions: node.condition.established_sessions,
            peering: self.peering.clone(),
            data_plane: DataPlane { is_cilium: false, state: Proxy::Healthy },
            links: self.links[usize::from(context.host.has_carrier)].clone(),
            stage: node.stage,
            inventory: Some(self.inventory.clone()),
            lease: node.lease,
            holders: Map::new(),
        }
    }

    /// Logs a change of the roles.
    fn note_roles(&mut self, context: &mut Context<'_>) {
        let roles: Vec<_> = self.placer.output().roles().collect();
        if roles != self.roles.as_deref().unwrap_or_default() {
            context.log(Level::Events, format_args!("{:?}: {roles:?}", self.placer.agent().mode()));
        }
        self.roles = Some(roles);
    }

    /// Updates the claims and grants of Services. Returns whether they have changed.
    pub(super) fn publish(&self, now: Instant, facts: &mut Facts) -> bool {
        if self.roles.is_none() {
            return false;
        }
        let previous_facts = facts.clone();
        self.placer.write_facts(now, facts);
        *facts != previous_facts
    }

    fn send_request(&mut self, context: &mut Context<'_>, request: membership::Request) {
        let name = LeaseName::Member(context.node);
        self.is_reading_member = request == membership::Request::Read;
        let request = match request {
            membership::Request::Read => Request::Get(name),
            membership::Request::Write { version, report } => {
                Request::Put { name, version, content: member_lease(context, *report) }
            }
        };
        context.outputs.push(Output::Request(Caller::Member, request));
    }

    fn send_command(&mut self, context: &mut Context<'_>, command: Command) {
        match command {
            Command::Plan(write) => {
                let PlanWrite { plan, head, version, .. } = *write;
                assert_eq!(head.form(), Form::Whole, "the simulated Services are too few to be sharded");
                context.log(Level::Events, format_args!("writes the plan {:?}", plan.entries));
                let write = Request::Put { name: LeaseName::Plan, version, content: Rc::new(Content::Plan(plan)) };
                self.send_step(context, CommandStep::Writing, write);
            }
            Command::Revoke { version, report } => {
                context.log(Level::Events, format_args!("revokes the epoch of {}", report.node));
                let name = LeaseName::Member(node_index(&report.node));
                let write = Request::Put { name, version: Some(version), content: member_lease(context, *report) };
                self.send_step(context, CommandStep::Reading(write), Request::Get(name));
            }
        }
    }

    fn send_step(&mut self, context: &mut Context<'_>, step: CommandStep, request: Request) {
        self.command = Some(step);
        context.outputs.push(Output::Request(Caller::Coordinator, request));
    }
}

fn links(node: usize, settings: &Settings, has_carrier: bool) -> Links {
    let subnet = IpNetwork::new(SUBNET.into(), SUBNET_PREFIX).unwrap();
    let mut links = Links::from([(1, Link::new(INTERFACE, has_carrier, &[subnet]))]);
    if settings.topology.has_second_link {
        let link_local = IpNetwork::new(second_link_address(node), 64).unwrap();
        links.insert(2, Link::new(SECOND_INTERFACE, true, &[link_local]));
    }
    links
}

/// The only neighbors are the other nodes.
fn probe_second_link(network: &Network, from: usize, probe: &LinkProbe) -> LinkProbeResult {
    let mut result = LinkProbeResult::default();
    for address in &probe.neighbors {
        let to = (0..).find(|node| second_link_address(*node) == *address).unwrap();
        result.answers.insert(*address, network.connects(from, to) && !network.is_second_link_cut(from, to));
    }
    result
}

fn member_lease(context: &Context<'_>, report: Report) -> Rc<Content> {
    Rc::new(Content::Member(MemberLease { report, renewed: context.moment().wall }))
}

fn observed_lease(lease: &Lease) -> Option<ObservedLease> {
    let Content::Member(member) = &*lease.content else { return None };
    let report = Stored { version: lease.version.clone(), value: member.report.clone() };
    Some(ObservedLease { report, renewed: Some(member.renewed) })
}

fn stored_plan(lease: &Lease) -> Option<Stored<Option<Head>>> {
    let Content::Plan(plan) = &*lease.content else { return None };
    Some(Stored { version: lease.version.clone(), value: Some(Head::whole(plan.clone())) })
}
