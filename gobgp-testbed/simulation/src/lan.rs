//! The simulated LAN: kernels answer for bound addresses, and neighbors follow the latest gratuitous ARP.

use std::time::Duration;

use vipcast::election::elector::Elector;
use vipcast::time::{Instant, LATE, Until, lifetime};
use vipcast::vip::{self, Lifetimes, VipSet, Wish};

use crate::Broken;
use crate::clock::Ms;
use crate::fabric::Reached;
use crate::node::Announcement;
use crate::plan::{Fabric, NODES, millis};
use crate::speaking::{Target, VIP};
use crate::world::{Event, World};

/// How soon another machine is contradicted.
const CONTRADICTED: Ms = 50;
/// How often it is said again.
const EVERY: Ms = 3000;

/// What a node is to its neighbours.
#[derive(Clone, Debug, Default)]
pub(crate) struct Neighbour {
    /// When its kernel lets go of the address by itself, on its own clock. This outlives the process.
    expires: Option<Instant>,
    /// The process that had it bound, and when that last asked for what entitles it.
    pub bound_by: u32,
    pub entitled_at: Ms,
    /// What the process knows of that.
    lifetimes: Lifetimes,
    /// Until when.
    said: Option<(Announcement, Option<Instant>)>,
    says_at: Ms,
    /// The next holder was heard: the address is left to it.
    is_gone: bool,
}

impl Neighbour {
    /// Ends what belonged to the process.
    pub(crate) fn forget(&mut self) {
        (self.lifetimes, self.said, self.is_gone) = (Lifetimes::default(), None, false);
    }

    /// Whether its process says that it has the address.
    pub(crate) fn speaks(&self) -> bool {
        self.said.is_some()
    }
}

impl World {
    /// Whether this node's kernel answers for the address.
    pub(crate) fn has_address(&self, node: usize) -> bool {
        let it = &self.nodes[node];
        it.bound && it.lan.expires.is_none_or(|end| it.clock.now(self.now) < end)
    }

    /// Binds the address for as long as the process may have it; in a LAN the kernel lets go by itself.
    pub(crate) fn hold(&mut self, node: usize, until: Option<Instant>) {
        let it = &mut self.nodes[node];
        if self.setting.fabric != Fabric::Lan || self.broken == Some(Broken::NoLifetime) {
            return it.bound = true;
        }
        let (now, until) = (it.clock.now(self.now), until.map_or(Until::Forever, Until::At));
        let Some(seconds) = lifetime(until, now) else { return };
        let late = Duration::from_millis(it.random.below(millis(LATE)).unsigned_abs());
        let end = now + Duration::from_secs(seconds.into()) + late;
        it.lan.lifetimes.tell(VIP, until, now);
        (it.bound, it.lan.expires, it.lan.bound_by) = (true, Some(end), it.life);
        it.lan.entitled_at = it.grant.map_or(self.now, |grant| grant.sent);
        let at = it.clock.when(end, self.now) + 1;
        self.at(at, Event::Look);
    }

    /// What is left of what this process wants when the next holder was heard: nothing.
    pub(crate) fn unless_gone(&mut self, node: usize, target: Target) -> Target {
        let it = &mut self.nodes[node];
        it.lan.is_gone &= it.elector.as_ref().is_some_and(Elector::is_ending);
        target.filter(|_| !it.lan.is_gone)
    }

    /// Brings the kernel and the neighbours up to date; returns when the kernel is to hear of it next.
    pub(crate) fn tell_neighbours(&mut self, node: usize, target: Target) -> Option<Instant> {
        let life = self.nodes[node].life;
        let Some((said, until)) = target.filter(|_| self.setting.fabric == Fabric::Lan) else {
            self.nodes[node].lan.said = None;
            return None;
        };
        let announcement = vip::Announcement::new(until.map_or(Until::Forever, Until::At));
        let wanted = VipSet::from([(VIP, Wish::Announce(announcement))]);
        let now = self.nodes[node].clock.now(self.now);
        if !self.nodes[node].lan.lifetimes.due(&wanted, now).is_empty() {
            self.hold(node, until);
        }
        let lan = &mut self.nodes[node].lan;
        if lan.said.replace((said, until)).is_none_or(|(before, _)| before.term != said.term) {
            lan.says_at = self.now;
            self.say_to_neighbours(node, life);
        }
        self.nodes[node].lan.lifetimes.next(&wanted, now)
    }

    /// A gratuitous ARP, and the next one later.
    pub(crate) fn say_to_neighbours(&mut self, node: usize, life: u32) {
        let it = &mut self.nodes[node];
        let is_due = it.life == life && self.now >= it.lan.says_at;
        let Some((said, until)) = it.lan.said.filter(|_| is_due) else { return };
        let is_ending = it.elector.as_ref().is_some_and(Elector::is_ending);
        // It may have slept; and the last word is to be the next holder's.
        if until.is_some_and(|until| it.clock.now(self.now) >= until) || is_ending {
            return self.after(EVERY, Event::Say { node, life });
        }
        it.lan.says_at = self.now + EVERY;
        let delay = 1 + it.random.below(5);
        self.after(EVERY, Event::Say { node, life });
        if self.cut(node) {
            return;
        }
        self.note(|| format!("node-{node} sends gratuitous ARP, term {}", said.term));
        self.wrote_route(node, said);
        self.after(delay, Event::Turn { to: node });
        for other in 0..NODES {
            if other != node && !self.cut(other) {
                let life = self.nodes[other].life;
                self.after(delay, Event::Heard { node: other, life });
            }
        }
    }

    /// Another machine has the address: the next holder, or somebody who is to hear that it is here.
    pub(crate) fn hear_neighbour(&mut self, node: usize, life: u32) {
        let it = &mut self.nodes[node];
        if it.life != life || !it.lan.speaks() {
            return;
        }
        if it.elector.as_ref().is_some_and(Elector::is_ending) {
            it.lan.is_gone = true;
            return self.speak(node, life);
        }
        it.lan.says_at = it.lan.says_at.min(self.now + CONTRADICTED);
        let at = it.lan.says_at.max(self.now);
        self.at(at, Event::Say { node, life });
    }

    /// The link went or came: that counts at once, and who has the address says so again.
    pub(crate) fn look_at_link(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        let life = it.life;
        it.lan.says_at = self.now;
        self.after(0, Event::Say { node, life });
        self.after(0, Event::Assess { node, life });
    }

    /// Where a packet of a neighbour ends.
    pub(crate) fn ask_neighbours(&self) -> Reached {
        let reached = self.turned_to.filter(|&node| self.has_address(node) && !self.cut(node));
        reached.map_or(Reached::Nowhere, Reached::Node)
    }
}
