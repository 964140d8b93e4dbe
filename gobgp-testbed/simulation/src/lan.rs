//! The simulated LAN: kernels answer for bound addresses, and neighbors follow the latest gratuitous ARP.

use std::time::Duration;

use vipcast::election::elector::Elector;
use vipcast::time::{Instant, LATE, Until, lifetime};
use vipcast::vip::{self, Lifetimes, VipSet, Wish as DesiredVip};

use crate::Defect;
use crate::clock::Ms;
use crate::fabric::Reached;
use crate::node::Announcement;
use crate::plan::{Fabric, NODES, millis};
use crate::speaker::{Target, VIP};
use crate::world::{Event, World};

/// The delay before an address is defended.
const DEFEND_DELAY: Ms = 50;
/// The interval of periodic gratuitous ARP.
const GARP_INTERVAL: Ms = 3000;

/// A node's state in ARP mode.
#[derive(Clone, Debug, Default)]
pub(crate) struct Neighbor {
    /// When the kernel expires the address, on the node's clock. This outlives the process.
    expires: Option<Instant>,
    /// The process that bound the address, and when it sent the write that entitled it.
    pub bound_by: u32,
    pub entitled_at: Ms,
    /// The lifetimes that the process has set.
    lifetimes: Lifetimes,
    /// What the process announces, and until when.
    announcement: Option<(Announcement, Option<Instant>)>,
    next_garp_at: Ms,
    /// Whether the successor has announced the address, so that this node has given it up.
    has_yielded: bool,
}

impl Neighbor {
    /// Clears the state of the process.
    pub(crate) fn forget(&mut self) {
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
        host.bound && host.lan.expires.is_none_or(|end| host.clock.now(self.now) < end)
    }

    /// Binds the address. In ARP mode it gets a lifetime that ends by `until`.
    pub(crate) fn hold(&mut self, node: usize, until: Option<Instant>) {
        let host = &mut self.nodes[node];
        if self.scenario.fabric != Fabric::Lan || self.defect == Some(Defect::NoLifetime) {
            host.bound = true;
            return;
        }

        let now = host.clock.now(self.now);
        let until = until.map_or(Until::Forever, Until::At);
        let Some(seconds) = lifetime(until, now) else { return };
        let late = Duration::from_millis(host.random.below(millis(LATE)).unsigned_abs());
        let end = now + Duration::from_secs(seconds.into()) + late;

        host.lan.lifetimes.tell(VIP, until, now);
        host.bound = true;
        host.lan.expires = Some(end);
        host.lan.bound_by = host.incarnation;
        host.lan.entitled_at = host.entitlement.map_or(self.now, |entitlement| entitlement.sent);

        let at = host.clock.when(end, self.now) + 1;
        self.at(at, Event::Check);
    }

    /// Returns `target`, unless the node has yielded the address to its successor.
    pub(crate) fn unless_yielded(&mut self, node: usize, target: Target) -> Target {
        let host = &mut self.nodes[node];
        if !host.elector.as_ref().is_some_and(Elector::is_ending) {
            host.lan.has_yielded = false;
        }
        if host.lan.has_yielded { None } else { target }
    }

    /// Renews the address and announces a new term. Returns when the lifetime must be extended next.
    pub(crate) fn update_arp(&mut self, node: usize, target: Target) -> Option<Instant> {
        let incarnation = self.nodes[node].incarnation;
        if self.scenario.fabric != Fabric::Lan {
            return None;
        }
        let Some((announcement, until)) = target else {
            self.nodes[node].lan.announcement = None;
            return None;
        };

        let renewal = vip::Announcement::new(until.map_or(Until::Forever, Until::At));
        let wanted = VipSet::from([(VIP, DesiredVip::Announce(renewal))]);
        let now = self.nodes[node].clock.now(self.now);
        if !self.nodes[node].lan.lifetimes.due(&wanted, now).is_empty() {
            self.hold(node, until);
        }
        let lan = &mut self.nodes[node].lan;
        if lan.announcement.replace((announcement, until)).is_none_or(|(before, _)| before.term != announcement.term) {
            lan.next_garp_at = self.now;
            self.send_garp(node, incarnation);
        }
        self.nodes[node].lan.lifetimes.next(&wanted, now)
    }

    /// Sends a gratuitous ARP, and schedules the next one.
    pub(crate) fn send_garp(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        if host.incarnation != incarnation || self.now < host.lan.next_garp_at {
            return;
        }

        let Some((announcement, until)) = host.lan.announcement else { return };
        let is_ending = host.elector.as_ref().is_some_and(Elector::is_ending);
        // The entitlement may have ended during a pause, and the successor must be the last to announce.
        if until.is_some_and(|until| host.clock.now(self.now) >= until) || is_ending {
            return self.after(GARP_INTERVAL, Event::SendGarp { node, incarnation });
        }
        host.lan.next_garp_at = self.now + GARP_INTERVAL;
        let delay = 1 + host.random.below(5);
        self.after(GARP_INTERVAL, Event::SendGarp { node, incarnation });
        if self.cut(node) {
            return;
        }

        self.note(|| format!("node-{node} sends gratuitous ARP, term {}", announcement.term));
        self.check_advertisement(node, announcement);
        self.after(delay, Event::ArpCacheUpdate { to: node });
        for other in 0..NODES {
            if other != node && !self.cut(other) {
                let incarnation = self.nodes[other].incarnation;
                self.after(delay, Event::GarpReceived { node: other, incarnation });
            }
        }
    }

    /// Yields the address during a handover, and defends it otherwise.
    pub(crate) fn receive_garp(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        if host.incarnation != incarnation || !host.lan.is_announcing() {
            return;
        }
        if host.elector.as_ref().is_some_and(Elector::is_ending) {
            host.lan.has_yielded = true;
            return self.reconcile(node, incarnation);
        }
        host.lan.next_garp_at = host.lan.next_garp_at.min(self.now + DEFEND_DELAY);
        let at = host.lan.next_garp_at.max(self.now);
        self.at(at, Event::SendGarp { node, incarnation });
    }

    /// A change of the link affects the node's health at once, and makes an owner announce again.
    pub(crate) fn handle_link_change(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let incarnation = host.incarnation;
        host.lan.next_garp_at = self.now;
        self.after(0, Event::SendGarp { node, incarnation });
        self.after(0, Event::CheckHealth { node, incarnation });
    }

    /// The destination of a neighbor's packet.
    pub(crate) fn arp_target(&self) -> Reached {
        let reached = self.arp_cache.filter(|&node| self.has_address(node) && !self.cut(node));
        reached.map_or(Reached::Nowhere, Reached::Node)
    }
}
