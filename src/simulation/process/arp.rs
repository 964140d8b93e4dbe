//! Sends gratuitous ARP on the shipped schedule, and tracks other hosts' claims, as `announcer::arp` does.

use std::collections::BTreeMap;
use std::time::Duration;

use super::settings::Settings;
use super::{Context, Output};
use crate::announcer::arp::{MAX_FLAP, is_unleased};
use crate::announcer::cadence::{Cadence, Queue, Turn};
use crate::announcer::{Directive, Directives};
use crate::base::observed::BackendStatus;
use crate::base::time::Instant;
use crate::base::vip::{Announcement, Tenure, Vip};
use crate::simulation::scenario::CONTROL_PLANE;

struct Announced {
    announcement: Announcement,
    cadence: Cadence,
    /// Whether another host has claimed the address since the last announcement.
    is_contested: bool,
}

impl Announced {
    fn new(now: Instant, announcement: &Announcement) -> Self {
        Self { announcement: announcement.clone(), cadence: Cadence::new(now), is_contested: false }
    }

    fn is_ending(&self) -> bool {
        self.announcement.tenure == Tenure::Ending
    }
}

pub(super) struct Arp {
    interval: Duration,
    announced: BTreeMap<Vip, Announced>,
    queue: Queue,
    /// Since when the interface has had no carrier.
    lost_at: Option<Instant>,
}

impl Arp {
    pub(super) const fn new(now: Instant, interval: Duration) -> Self {
        Self { interval, announced: BTreeMap::new(), queue: Queue::new(now), lost_at: None }
    }

    /// Applies another host's gratuitous ARP. Returns whether this node announces the address.
    pub(super) fn handle_claim(&mut self, now: Instant, vip: Vip) -> bool {
        let Some(announced) = self.announced.get_mut(&vip) else { return false };
        announced.is_contested = true;
        announced.cadence.contest(now);
        true
    }

    pub(super) fn apply(&mut self, context: &mut Context<'_>, directives: &Directives) -> BackendStatus {
        let now = context.now;
        self.update_carrier(now, context.host.has_carrier);

        self.announced.retain(|vip, _| matches!(directives.get(vip), Some(Directive::Announce(_))));
        for (vip, directive) in directives {
            let Directive::Announce(announcement) = directive else { continue };
            let announced = self.announced.entry(*vip).or_insert_with(|| Announced::new(now, announcement));
            if announced.announcement.term != announcement.term {
                *announced = Announced::new(now, announcement);
            }
            // A claim from before the handover is not the successor's.
            if announcement.tenure == Tenure::Ending && !announced.is_ending() {
                announced.is_contested = false;
            }
            announced.announcement = announcement.clone();
        }

        for turn in self.queue.due(self.turns(), now) {
            let announced = self.announced.get_mut(&turn.vip).unwrap();
            announced.cadence.sent(now, self.interval);
            announced.is_contested = false;
            self.queue.sent(turn, 1, now);
            context.outputs.push(Output::GratuitousArp(turn.vip));
        }
        self.status(now)
    }

    /// Starts all announcements again when the carrier returns.
    fn update_carrier(&mut self, now: Instant, has_carrier: bool) {
        if !has_carrier {
            self.lost_at.get_or_insert(now);
        } else if self.lost_at.take().is_some() {
            for announced in self.announced.values_mut() {
                announced.cadence = Cadence::new(now);
            }
        }
    }

    /// Nothing is sent without carrier, and nothing is repeated during a handover.
    fn turns(&self) -> impl Iterator<Item = Turn> {
        let may_send = |one: &Announced| self.lost_at.is_none() && !(one.is_ending() && one.cadence.has_begun());
        let active = self.announced.iter().filter(move |(_, announced)| may_send(announced));
        active.flat_map(|(vip, announced)| announced.cadence.turns(*vip, *vip != Settings::vip(CONTROL_PLANE)))
    }

    fn status(&self, now: Instant) -> BackendStatus {
        let mut status = BackendStatus::default();
        for (vip, announced) in &self.announced {
            if let Some(term) = announced.announcement.term
                && announced.cadence.has_begun()
            {
                status.advertised.insert(*vip, term);
            }
            if announced.is_contested || self.is_cut_off(announced, now) {
                status.contested.insert(*vip);
            }
        }
        status
    }

    /// Whether this node may have missed a successor's announcement.
    fn is_cut_off(&self, announced: &Announced, now: Instant) -> bool {
        let tolerance = if is_unleased(&announced.announcement) { MAX_FLAP } else { Duration::ZERO };
        self.lost_at.is_some_and(|at| now >= at + tolerance)
    }

    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        self.queue.next(self.turns()).map(|at| at.max(now))
    }
}
