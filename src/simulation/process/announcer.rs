//! Runs the shipped `Reconciler` as the announcer's task does. Kernel requests take no time and never fail.

use std::collections::BTreeSet;

use super::arp::Arp;
use super::settings::Settings;
use super::{Context, Output};
use crate::announcer::operation::{FinishedJob, Operation, Request};
use crate::announcer::reconciler::{BindPolicy, Reconciler};
use crate::announcer::{Directive, Directives};
use crate::base::observed::{AnnouncerState, BackendStatus};
use crate::base::time::{Instant, lifetime};
use crate::base::vip::{Facts, Nodes, Vip};
use crate::simulation::host::{Host, Route, Session};
use crate::simulation::world::earliest;

/// Binds and announces the addresses that the node's claims and grants allow.
pub(super) struct Announcer {
    reconciler: Reconciler,
    /// `None` with BGP, where addresses have no lifetime either.
    arp: Option<Arp>,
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
        let policy = BindPolicy { expires: arp.is_some(), detects_conflicts: false, binds_services: true };
        let bound_addresses: BTreeSet<Vip> = host.addresses.keys().copied().collect();
        Self {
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

    /// Whether the address is announced, and would not be yielded to another node.
    pub(super) fn relies_on_lease(&self, vip: Vip) -> bool {
        self.directives.announcement(&vip).is_some_and(|announcement| !announcement.tenure.yields())
    }

    /// Returns whether the state has changed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, facts: &Facts) -> bool {
        let now = context.now;
        for vip in self.bound_addresses.iter().filter(|vip| !context.host.addresses.contains_key(vip)) {
            self.reconciler.handle_removal(Some(*vip));
        }
        self.reconciler.set_facts(facts);

        self.reconcile(context);
        while let Some(request) = self.reconciler.next_job(now, usize::MAX) {
            let job = self.run(context, request);
            self.reconciler.finish(now, job, |_| false);
            self.reconcile(context);
        }
        self.bound_addresses = context.host.addresses.keys().copied().collect();
        self.deadline = earliest(self.reconciler.deadline(now), self.arp.as_ref().and_then(|arp| arp.deadline(now)));
        context.outputs.push(Output::Reconciled);

        let is_changed = self.state != *self.reconciler.state();
        self.state = self.reconciler.state().clone();
        is_changed
    }

    fn reconcile(&mut self, context: &mut Context<'_>) {
        self.reconciler.reconcile(context.now, |directives| {
            if let Some(directives) = directives {
                self.directives = directives.clone();
            }
            match &mut self.arp {
                Some(arp) => arp.apply(context, &self.directives),
                None => advertise(&mut context.host.session, &self.directives),
            }
        });
    }

    /// Carries out a kernel request. Each outcome is whether it has added or removed the address, or found it.
    fn run(&self, context: &mut Context<'_>, request: Request) -> FinishedJob {
        let Request { operation, vips, bindings } = request;
        let mut outcomes = Vec::new();
        for (position, vip) in vips.iter().enumerate() {
            let was_bound = context.host.addresses.contains_key(vip);
            let outcome = match operation {
                Operation::Bind | Operation::Share(_) | Operation::Renew => {
                    let until = bindings[position].until;
                    let seconds = self.arp.is_some().then(|| lifetime(until, context.now).unwrap());
                    context.host.bind(context.now, *vip, seconds);
                    !was_bound
                }
                Operation::Unbind => context.host.addresses.remove(vip).is_some(),
                Operation::Check => was_bound,
                Operation::Probe => unreachable!("the simulation has no L2Advertisements"),
            };
            outcomes.push(Ok(outcome));
        }
        FinishedJob { operation, vips, outcomes }
    }
}

/// Passes the routes to the BGP session, and reports which of them the router has.
fn advertise(session: &mut Session, directives: &Directives) -> BackendStatus {
    session.sent.clear();
    for (vip, directive) in &directives.vips {
        if let Directive::Announce(announcement) = directive {
            let preference = announcement.preference;
            let until = announcement.until(&directives.deadlines).end();
            let route = Route { prepend: preference.prepend, med: preference.med, term: announcement.term, until };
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
