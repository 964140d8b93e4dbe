//! Runs the shipped `Reconciler` as the announcer's task does. Only a conflict probe takes time.

use std::collections::BTreeSet;
use std::time::Duration;

use super::arp::Arp;
use super::settings::Settings;
use super::{Context, Output};
use crate::defect::Defect;
use crate::fault::FaultKind;
use crate::host::{Host, Route};
use crate::world::earliest;
use vipcast_announcer::backend::{Directive, Directives};
use vipcast_announcer::backends::bind_policy;
use vipcast_announcer::operation::{FinishedJob, JobError, Operation, Request};
use vipcast_announcer::reconciler::Reconciler;
use vipcast_base::observed::{AnnouncerState, BackendStatus, BindFailure};
use vipcast_base::time::{Instant, Until, lifetime};
use vipcast_base::vip::{Facts, Nodes, Vip};
use vipcast_host::net::Binding;

const PROBE_TIME: Duration = Duration::from_millis(60);

/// Binds and announces the addresses that the node's claims and grants allow.
#[derive(Clone)]
pub(super) struct Announcer {
    reconciler: Reconciler,
    /// `None` with BGP.
    arp: Option<Arp>,
    sets_lifetimes: bool,
    /// The request that waits for a conflict probe, and when that ends.
    probing: Option<(Instant, Request)>,
    /// The host's addresses after the last poll. The kernel reports those that have expired since.
    bound_addresses: BTreeSet<Vip>,
    /// What the reconciler last told the backends to announce.
    directives: Directives,
    /// What is bound and advertised, for the elections and placement.
    pub(super) state: AnnouncerState,
    pub(super) deadline: Option<Instant>,
}

impl Announcer {
    pub(super) fn new(now: Instant, settings: &Settings, host: &Host) -> Self {
        let arp = settings.config.arp.as_ref().map(|arp| Arp::new(now, arp.every));
        let policy = bind_policy(&settings.config);
        let bound_addresses: BTreeSet<Vip> = host.addresses.keys().copied().collect();
        Self {
            sets_lifetimes: settings.topology.defect != Some(Defect::NoLifetime),
            probing: None,
            reconciler: Reconciler::new(now, policy, bound_addresses.clone()),
            arp,
            bound_addresses,
            directives: Directives::default(),
            state: AnnouncerState::default(),
            deadline: Some(now),
        }
    }

    /// Notes that the grant for `nodes` has changed. That matters only if it covers an address.
    pub(super) fn invalidate_for(&mut self, now: Instant, facts: &Facts, nodes: &Nodes) {
        if facts.claims().any(|claim| claim.nodes == *nodes) {
            self.deadline = Some(now);
        }
    }

    pub(super) fn handle_gratuitous_arp(&mut self, now: Instant, vip: Vip) {
        let Some(arp) = &mut self.arp else { return };
        let is_announced_here = arp.handle_claim(now, vip);
        if is_announced_here {
            self.deadline = Some(now);
        }
    }

    /// The term in which the address is announced, unless it would be yielded to another node.
    pub(super) fn leased_term(&self, vip: Vip) -> Option<u64> {
        self.directives.announcement(&vip).filter(|announcement| !announcement.tenure.yields())?.term
    }

    /// Returns whether the state has changed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, facts: &Facts) -> bool {
        let now = context.now;
        for vip in self.bound_addresses.iter().filter(|vip| !context.host.addresses.contains_key(vip)) {
            self.reconciler.handle_removal(Some(*vip));
        }
        self.reconciler.set_facts(facts);

        self.reconcile(context);
        while let Some(request) = self.next_request(now) {
            let job = self.run(context, request);
            self.reconciler.finish(now, job, |_| false);
            self.reconcile(context);
        }
        self.bound_addresses = context.host.addresses.keys().copied().collect();
        self.deadline = earliest(self.reconciler.deadline(now), self.arp.as_ref().and_then(|arp| arp.deadline(now)));
        self.deadline = earliest(self.deadline, self.probing.as_ref().map(|(end, _)| *end));
        context.outputs.push(Output::Reconciled);

        let is_changed = self.state != *self.reconciler.state();
        self.state = self.reconciler.state().clone();
        is_changed
    }

    fn next_request(&mut self, now: Instant) -> Option<Request> {
        if self.probing.is_some() {
            return self.probing.take_if(|(end, _)| now >= *end).map(|(_, request)| request);
        }
        let request = self.reconciler.next_job(now, usize::MAX)?;
        if request.bindings.iter().any(|binding| binding.gives_way) {
            self.probing = Some((now + PROBE_TIME, request));
            return None;
        }
        Some(request)
    }

    fn reconcile(&mut self, context: &mut Context<'_>) {
        self.reconciler.reconcile(context.now, |directives| {
            if let Some(directives) = directives {
                self.directives = directives.clone();
            }
            match &mut self.arp {
                Some(arp) => arp.apply(context, &self.directives),
                None => advertise(context.host, &self.directives),
            }
        });
    }

    /// Carries out a kernel request. Each outcome is whether it has added or removed the address, or found it.
    fn run(&self, context: &mut Context<'_>, request: Request) -> FinishedJob {
        let Request { operation, vips, bindings } = request;
        // A lifetime is set through a socket that is already open.
        let needs_socket = !matches!(operation, Operation::Refresh | Operation::Retain);
        if needs_socket && context.network.has(FaultKind::NetlinkFailure(context.node)) {
            let failure = || Err(JobError::Unknown(BindFailure::local("open a netlink socket: Too many open files")));
            let outcomes = vips.iter().map(|_| failure()).collect();
            return FinishedJob { operation, vips, outcomes };
        }

        let mut outcomes = Vec::new();
        for (position, vip) in vips.iter().enumerate() {
            let was_bound = context.host.addresses.contains_key(vip);
            let outcome = match operation {
                Operation::Bind | Operation::Share(_) | Operation::Renew => {
                    self.bind(context, &bindings[position]).map(|()| !was_bound).map_err(JobError::Refused)
                }
                Operation::Refresh | Operation::Retain => {
                    context.host.bind(context.now, *vip, lifetime(bindings[position].until, context.now));
                    Ok(true)
                }
                Operation::Unbind => Ok(context.host.addresses.remove(vip).is_some()),
                Operation::Check => Ok(was_bound),
                Operation::Probe => unreachable!("the simulation has no L2Advertisements"),
            };
            outcomes.push(outcome);
        }
        FinishedJob { operation, vips, outcomes }
    }

    fn bind(&self, context: &mut Context<'_>, binding: &Binding) -> Result<(), BindFailure> {
        if context.network.has(FaultKind::BindFailure(context.node)) {
            return Err(BindFailure::local("bind: refused"));
        }
        let vip = Vip::new(binding.address);
        if binding.gives_way && !context.host.addresses.contains_key(&vip) {
            let users = &context.network.bound_on[Settings::index_of(vip)];
            if users.iter().any(|user| *user != context.node && context.network.connects(context.node, *user)) {
                return Err(BindFailure::everywhere("bind: address conflict"));
            }
        }

        let mut seconds = None;
        if self.sets_lifetimes && binding.until != Until::Forever {
            seconds = Some(lifetime(binding.until, context.now).ok_or_else(|| BindFailure::local("bind: too late"))?);
        }
        context.host.bind(context.now, vip, seconds);
        Ok(())
    }
}

/// Passes the routes to the BGP session, and reports which of them the router has.
fn advertise(host: &mut Host, directives: &Directives) -> BackendStatus {
    let session = &mut host.session;
    session.sent.clear();
    for (vip, directive) in &directives.vips {
        if let Directive::Announce(announcement) = directive {
            if let Some(until) = announcement.until(&directives.deadlines).end() {
                session.deadlines.insert(*vip, host.clock.time_of(until));
            }
            let route = Route { preference: announcement.preference, term: announcement.term };
            session.sent.insert(*vip, route);
        }
    }

    let mut status = BackendStatus::default();
    if !session.is_established {
        return status;
    }
    status.outstanding.extend(session.sent.keys().chain(session.received.keys()).copied());
    for (vip, route) in &session.sent {
        if let Some(term) = route.term
            && session.received.get(vip).is_some_and(|received| received.term == route.term)
        {
            status.advertised.insert(*vip, term);
        }
    }
    status
}
