//! Binds and advertises what the shipped `desired`, `plan_directives`, `steps` and `Lifetimes` decide, as the announcer's task
//! does. Kernel requests take no time and never fail.

use std::collections::BTreeSet;
use std::time::Duration;

use super::arp::Arp;
use super::settings::Settings;
use super::{Context, Output};
use crate::announcer::arp::is_unleased;
use crate::announcer::task::{UNBIND_LEAD, is_ending};
use crate::announcer::{BoundAddresses, Directive, Directives, plan_directives, steps};
use crate::base::observed::{AnnouncerState, BackendStatus};
use crate::base::time::{Instant, lifetime};
use crate::base::vip::{Announcement, Facts, Lifetimes, Nodes, Tenure, Vip, VipSet, desired};
use crate::simulation::host::{Host, Route, Session};
use crate::simulation::trace::Level;
use crate::simulation::world::earliest;

pub(super) struct Announcer {
    /// `None` with BGP, where addresses have no lifetime either.
    arp: Option<Arp>,
    /// The addresses that a previous process left.
    leftover: BTreeSet<Vip>,
    /// The addresses that a successor has taken during a handover.
    yielded: BTreeSet<Vip>,
    lifetimes: Lifetimes,
    directives: Directives,
    pub(super) state: AnnouncerState,
    pub(super) deadline: Option<Instant>,
}

impl Announcer {
    pub(super) fn new(now: Instant, settings: &Settings, host: &Host) -> Self {
        Self {
            arp: settings.config.arp.as_ref().map(|arp| Arp::new(now, arp.every)),
            leftover: host.addresses.keys().copied().collect(),
            yielded: BTreeSet::new(),
            lifetimes: Lifetimes::default(),
            directives: Directives::new(),
            state: AnnouncerState::default(),
            deadline: Some(now),
        }
    }

    /// Notes that the mandate for `nodes` has changed. That matters only if it covers an address.
    pub(super) fn invalidate_for(&mut self, now: Instant, facts: &Facts, nodes: &Nodes) {
        if facts.claims.iter().any(|claim| claim.nodes == *nodes) {
            self.deadline = Some(now);
        }
    }

    pub(super) fn handle_gratuitous_arp(&mut self, now: Instant, vip: Vip) {
        if self.arp.as_mut().is_some_and(|arp| arp.handle_claim(now, vip)) {
            self.deadline = Some(now);
        }
    }

    pub(super) fn relies_on_lease(&self, vip: Vip) -> bool {
        let Some(Directive::Announce(announcement)) = self.directives.get(&vip) else { return false };
        announcement.tenure != Tenure::Ending && !is_unleased(announcement)
    }

    /// Returns whether the state has changed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, facts: &Facts) -> bool {
        let now = context.now;
        let early = if self.arp.is_some() { UNBIND_LEAD } else { Duration::ZERO };
        let (mut wanted, next) = desired(facts, now + early);
        // An address that the successor has taken stays unbound unless the handover is cancelled.
        self.yielded.retain(|vip| wanted.get(vip).is_some_and(is_ending));
        wanted.retain(|vip, _| !self.yielded.contains(vip));

        let addresses = self.addresses(context.host);
        self.directives = plan_directives(facts, &wanted, &addresses);
        let status = match &mut self.arp {
            Some(arp) => arp.apply(context, &self.directives),
            None => advertise(&mut context.host.session, &self.directives),
        };
        if let Some(vip) = status.contested.iter().find(|vip| wanted.get(vip).is_some_and(is_ending)) {
            context.log(Level::Events, format_args!("yields {vip}"));
            self.yielded.insert(*vip);
            return self.poll(context, facts);
        }

        wanted.retain(|_, wish| wish.is_bound());
        let steps = steps(&wanted, &self.directives, &addresses, &status.outstanding);
        for vip in &steps.unbind {
            context.host.addresses.remove(vip);
            self.lifetimes.forget(vip);
        }
        self.bind(context, &wanted, &self.lifetimes.due(&wanted, now));
        self.bind(context, &wanted, &steps.bind);
        if self.addresses(context.host) != addresses {
            return self.poll(context, facts);
        }

        self.deadline = earliest(next.map(|next| next.saturating_sub(early)), self.lifetimes.next(&wanted, now));
        self.deadline = earliest(self.deadline, self.arp.as_ref().and_then(|arp| arp.deadline(now)));
        context.outputs.push(Output::Reconciled);

        let state = AnnouncerState { bound: addresses.bound, backend: status, ..AnnouncerState::default() };
        let is_changed = state != self.state;
        self.state = state;
        is_changed
    }

    fn addresses(&self, host: &Host) -> BoundAddresses {
        let bound: BTreeSet<Vip> = host.addresses.keys().copied().collect();
        BoundAddresses { leftover: &bound & &self.leftover, bound }
    }

    /// Binds or renews these addresses, apart from those that would have a lifetime of less than a second.
    fn bind(&mut self, context: &mut Context<'_>, wanted: &VipSet, vips: &[Vip]) {
        for vip in vips {
            let until = wanted[vip].until();
            if self.arp.is_none() {
                context.host.bind(context.now, *vip, None);
            } else if let Some(seconds) = lifetime(until, context.now) {
                context.host.bind(context.now, *vip, Some(seconds));
                self.lifetimes.tell(*vip, until, context.now);
            } else {
                continue;
            }
            self.leftover.remove(vip);
        }
    }
}

/// Passes the routes to the BGP session, and reports which of them the router has.
fn advertise(session: &mut Session, directives: &Directives) -> BackendStatus {
    session.sent.clear();
    for (vip, directive) in directives {
        if let Directive::Announce(Announcement { until, term, preference, .. }) = directive {
            let route = Route { prepend: preference.prepend, med: preference.med, term: *term, until: until.end() };
            session.sent.insert(*vip, route);
        }
    }

    let mut status = BackendStatus::default();
    if !session.is_established {
        return status;
    }
    status.outstanding.extend(session.sent.keys().chain(session.received.keys()));
    for (vip, route) in &session.sent {
        if let Some(term) = route.term
            && session.received.get(vip).is_some_and(|received| received.term == route.term)
        {
            status.advertised.insert(*vip, term);
        }
    }
    status
}
