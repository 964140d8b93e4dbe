//! Runs the shipped `Announcements` as the ARP backend does. Packets are not paced and never fail to be sent.

use std::time::Duration;

use super::{Context, Output};
use crate::process::Settings;
use crate::scenario::CONTROL_PLANE;
use crate::world::earliest;
use vipcast_announcer::arp::{Announcements, LinkFault};
use vipcast_announcer::backend::Directives;
use vipcast_base::observed::BackendStatus;
use vipcast_base::time::Instant;
use vipcast_base::vip::Vip;

/// The ARP backend of a simulated process.
#[derive(Clone)]
pub(super) struct Arp {
    announcements: Announcements,
    /// The directives of the last call, against which changes are detected.
    applied_directives: Directives,
    has_carrier: bool,
}

impl Arp {
    pub(super) fn new(now: Instant, interval: Duration) -> Self {
        // The lease duration affects only the text of a conflict.
        let announcements = Announcements::new(now, "eth0", interval, Duration::ZERO);
        Self { announcements, applied_directives: Directives::default(), has_carrier: false }
    }

    /// Applies another host's gratuitous ARP. Returns whether this node announces the address.
    pub(super) fn handle_claim(&mut self, now: Instant, vip: Vip) -> bool {
        self.announcements.contest(now, vip);
        self.applied_directives.announcement(&vip).is_some()
    }

    pub(super) fn apply(&mut self, context: &mut Context<'_>, directives: &Directives) -> BackendStatus {
        let now = context.now;
        self.update_carrier(now, context.host.has_carrier);
        self.announcements.handle_timeout(now);

        for &vip in directives.vips.changed_keys(&self.applied_directives.vips) {
            let is_service = vip != Settings::vip(CONTROL_PLANE);
            match directives.announcement(&vip) {
                Some(announcement) => self.announcements.insert(now, vip, announcement, is_service),
                None => self.announcements.remove(now, vip),
            }
        }
        self.announcements.set_deadlines(&directives.deadlines);
        self.applied_directives = directives.clone();

        while let Some(turn) = self.announcements.due(now) {
            self.announcements.sent(now, turn, 1);
            context.outputs.push(Output::GratuitousArp(turn.vip));
        }
        self.announcements.status().clone()
    }

    fn update_carrier(&mut self, now: Instant, has_carrier: bool) {
        if has_carrier == self.has_carrier {
            return;
        }
        self.has_carrier = has_carrier;
        if has_carrier {
            self.announcements.link_up(now);
        } else {
            let fault = LinkFault { reason: "no carrier".to_owned(), is_covered_by_health: true };
            self.announcements.link_down(now, fault);
        }
    }

    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        earliest(self.announcements.next_turn(), self.announcements.next_timeout()).map(|at| at.max(now))
    }
}
