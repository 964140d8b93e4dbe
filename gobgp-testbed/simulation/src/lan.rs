//! ARP mode: the VIP's lifetime in the kernel, gratuitous ARP (GARP), and the clients' ARP cache.
//!
//! - A kernel answers for the VIP until its lifetime ends, even if the process is dead or frozen. The leader extends
//!   the lifetime after each renewal of the lease.
//! - Clients send to the node whose GARP they have received last. A leader sends one when its term begins, and then
//!   periodically.
//! - A leader that receives another node's GARP *defends* the address with one of its own. During a handover it
//!   *yields* instead: it stops announcing, because the GARP is its successor's.

use std::time::Duration;

use vipcast::election::elector::Elector;
use vipcast::time::{Instant, LATE as MAX_REMOVAL_DELAY, Until, lifetime};
use vipcast::vip::{self, Lifetimes, VipSet, Wish as DesiredVip};

use crate::Defect;
use crate::clock::{Ms, millis};
use crate::event::Event;
use crate::node::{Announcement, TimedAnnouncement};
use crate::reconciler::VIP;
use crate::routing::Destination;
use crate::scenario::{Fabric, NODES};
use crate::world::World;

/// The delay before an address is defended.
const DEFEND_DELAY: Ms = 50;
/// The interval of periodic gratuitous ARP.
const GARP_INTERVAL: Ms = 3000;
/// The longest time that a frame takes to cross the LAN.
const MAX_LATENCY: Ms = 5;

/// A node's state in ARP mode.
#[derive(Clone, Debug, Default)]
pub(crate) struct ArpState {
    /// When the kernel expires the address, on the node's clock. This outlives the process.
    expires_at: Option<Instant>,
    /// The incarnation of the process that bound the address.
    pub bound_by: u32,
    /// When that process sent the lease write that entitled it. The checker excuses a clock that has stopped since.
    pub entitled_at: Ms,
    /// The shipped schedule for extending the lifetime.
    lifetimes: Lifetimes,
    /// What the process announces, and until when.
    announcement: Option<TimedAnnouncement>,
    /// When the next GARP is due. Any event that was scheduled for an earlier time is obsolete.
    next_garp_at: Ms,
    /// Whether the successor has announced the address, so that this node has given it up.
    has_yielded: bool,
}

impl ArpState {
    /// Clears the state of the process. The kernel keeps the address.
    pub(crate) fn reset_process(&mut self) {
        self.lifetimes = Lifetimes::default();
        self.announcement = None;
        self.has_yielded = false;
    }

    /// Whether the process announces the address.
    pub(crate) fn is_announcing(&self) -> bool {
        self.announcement.is_some()
    }
}

impl World {
    /// Whether this node's kernel answers for the address.
    pub(crate) fn has_address(&self, node: usize) -> bool {
        let host = &self.nodes[node];
        let has_expired = host.arp.expires_at.is_some_and(|expiry| host.clock.now(self.now) >= expiry);
        host.is_bound && !has_expired
    }

    /// Whether the node's handover offer is outstanding or has just been accepted.
    fn is_handing_over(&self, node: usize) -> bool {
        self.nodes[node].elector.as_ref().is_some_and(Elector::is_ending)
    }

    /// Binds the address. In ARP mode it gets a lifetime that ends by `until`, and with BGP it gets none.
    pub(crate) fn bind_until(&mut self, node: usize, until: Option<Instant>) {
        let host = &mut self.nodes[node];
        if self.scenario.fabric != Fabric::Lan || self.defect == Some(Defect::NoLifetime) {
            host.is_bound = true;
            return;
        }

        let now = host.clock.now(self.now);
        let until = until.map_or(Until::Forever, Until::At);
        // Lifetimes are whole seconds, so the address is not bound if less than one remains.
        let Some(seconds) = lifetime(until, now) else { return };
        // The kernel removes an expired address somewhat late.
        let removal_delay_ms = host.random.below(millis(MAX_REMOVAL_DELAY));
        let removal_delay = Duration::from_millis(removal_delay_ms.unsigned_abs());
        let expiry = now + Duration::from_secs(seconds.into()) + removal_delay;

        // The process records the lifetime that it has set, to know when an extension is due.
        host.arp.lifetimes.tell(VIP, until, now);
        host.is_bound = true;
        host.arp.expires_at = Some(expiry);
        host.arp.bound_by = host.incarnation;
        host.arp.entitled_at = host.entitlement.map_or(self.now, |entitlement| entitlement.sent);
        self.schedule_check_after(node, expiry);
    }

    /// Returns `target`, or `None` if the node has yielded the address to its successor. It also ends the yielding once
    /// the handover is over.
    pub(crate) fn drop_if_yielded(
        &mut self,
        node: usize,
        target: Option<TimedAnnouncement>,
    ) -> Option<TimedAnnouncement> {
        // Yielding ends with the handover, so that a node that leads again also announces again.
        if !self.is_handing_over(node) {
            self.nodes[node].arp.has_yielded = false;
        }
        if self.nodes[node].arp.has_yielded { None } else { target }
    }

    /// Extends the address's lifetime, and announces a new term. Returns when the lifetime must be extended next.
    pub(crate) fn update_arp(&mut self, node: usize, target: Option<TimedAnnouncement>) -> Option<Instant> {
        if self.scenario.fabric != Fabric::Lan {
            return None;
        }
        let Some(TimedAnnouncement { announcement, until }) = target else {
            self.nodes[node].arp.announcement = None;
            return None;
        };

        let next_extension = self.extend_lifetime(node, until);

        let host = &mut self.nodes[node];
        let previous_term = host.arp.announcement.map(|previous| previous.announcement.term);
        host.arp.announcement = target;
        // In a new term, the neighbors may still send to the previous owner.
        if previous_term != Some(announcement.term) {
            host.arp.next_garp_at = self.now;
            let incarnation = host.incarnation;
            self.send_garp(node, incarnation);
        }
        next_extension
    }

    /// Extends the address's lifetime towards `until` if the shipped schedule says so. Returns when to do that next.
    fn extend_lifetime(&mut self, node: usize, until: Option<Instant>) -> Option<Instant> {
        let deadline = until.map_or(Until::Forever, Until::At);
        let desired = VipSet::from([(VIP, DesiredVip::Announce(vip::Announcement::new(deadline)))]);
        let now = self.nodes[node].clock.now(self.now);
        let is_renewal_due = !self.nodes[node].arp.lifetimes.due(&desired, now).is_empty();
        if is_renewal_due {
            self.bind_until(node, until);
        }
        self.nodes[node].arp.lifetimes.next(&desired, now)
    }

    /// Sends a gratuitous ARP, and schedules the next one.
    pub(crate) fn send_garp(&mut self, node: usize, incarnation: u32) {
        let host = &self.nodes[node];
        // Events cannot be cancelled, so ignore those of an earlier process or schedule.
        if host.incarnation != incarnation || self.now < host.arp.next_garp_at {
            return;
        }

        let Some(TimedAnnouncement { announcement, until }) = host.arp.announcement else { return };
        let has_expired = until.is_some_and(|until| host.clock.now(self.now) >= until);
        // The entitlement may have ended during a pause, and the successor must be the last to announce.
        if has_expired || self.is_handing_over(node) {
            self.schedule_in(GARP_INTERVAL, Event::SendGarp { node, incarnation });
            return;
        }

        let host = &mut self.nodes[node];
        host.arp.next_garp_at = self.now + GARP_INTERVAL;
        let delay = 1 + host.random.below(MAX_LATENCY);
        self.schedule_in(GARP_INTERVAL, Event::SendGarp { node, incarnation });
        if !self.is_uplink_down(node) {
            self.broadcast_garp(node, announcement, delay);
        }
    }

    /// Delivers a gratuitous ARP to the neighbors and to every other connected node after `delay`.
    fn broadcast_garp(&mut self, node: usize, announcement: Announcement, delay: Ms) {
        self.trace(|| format!("node-{node} sends gratuitous ARP, term {}", announcement.term));
        self.check_advertisement(node, announcement);
        self.schedule_in(delay, Event::ArpCacheUpdate { to: node });
        for other in 0..NODES {
            if other != node && !self.is_uplink_down(other) {
                let incarnation = self.nodes[other].incarnation;
                self.schedule_in(delay, Event::GarpReceived { node: other, incarnation });
            }
        }
    }

    /// Yields the address during a handover, and defends it otherwise.
    pub(crate) fn receive_garp(&mut self, node: usize, incarnation: u32) {
        let host = &self.nodes[node];
        if host.incarnation != incarnation || !host.arp.is_announcing() {
            return;
        }
        if self.is_handing_over(node) {
            self.nodes[node].arp.has_yielded = true;
            self.reconcile_soon(node);
            return;
        }

        // The neighbors now send to the other node, so bring the next gratuitous ARP forward.
        let arp = &mut self.nodes[node].arp;
        arp.next_garp_at = arp.next_garp_at.min(self.now + DEFEND_DELAY);
        // It may be overdue, and an event cannot be scheduled in the past.
        let send_at = arp.next_garp_at.max(self.now);
        self.schedule_at(send_at, Event::SendGarp { node, incarnation });
    }

    /// A change of the link affects the node's health at once, and makes an owner announce again.
    pub(crate) fn handle_link_change(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let incarnation = host.incarnation;
        host.arp.next_garp_at = self.now;
        self.schedule_in(0, Event::SendGarp { node, incarnation });
        self.schedule_in(0, Event::CheckHealth { node, incarnation });
    }

    /// The destination of a neighbor's packet.
    pub(crate) fn arp_target(&self) -> Destination {
        let Some(node) = self.arp_cache else { return Destination::Nowhere };
        if self.has_address(node) && !self.is_uplink_down(node) {
            Destination::Node(node)
        } else {
            Destination::Nowhere
        }
    }
}
