//! Decides which VIP is announced next on one interface, and what is reported about each. Performs no I/O.
//!
//! A VIP is *contested* from another host's claim until this node announces it again. During a handover or in holdover
//! this node does not, so the VIP stays contested, and the reconciler gives it up. The same happens if the link fails,
//! because the claim could then not be received.
//!
//! A call visits only the VIPs that it concerns. Only a change of the link concerns all.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use super::cadence::{Cadence, Queue, Reason, Turn};
use super::conflict::Conflict;
use vipcast_base::observed::{BackendStatus, Recipient};
use vipcast_base::time::Instant;
use vipcast_base::vip::{Announcement, Deadline, Deadlines, Interface, Tenure, Vip};
use vipcast_host::net::lan::{LanPacket, ObservedClaim};

/// How long an address stays bound after the successor announces it, for packets in flight. It is shorter than the
/// successor's first repeat, which corrects any replies sent meanwhile.
const HANDOVER_GRACE: Duration = Duration::from_millis(30);
/// How long an owner in holdover may be off the LAN and still keep its addresses. Linux can report a restored carrier
/// up to 1 s late. The owner then announces them again, and yields if a successor defends them.
const MAX_FLAP: Duration = Duration::from_secs(2);
/// While more Services than this wait for their first announcement, each gets a single packet.
const MAX_BACKLOG: usize = 64;

/// Why nothing can be sent or received on the interface.
#[derive(Clone, Debug)]
pub struct LinkFault {
    pub reason: String,
    /// Whether the node's health check reports it already.
    pub is_covered_by_health: bool,
}

#[derive(Clone, Debug)]
enum LinkState {
    Up,
    Down {
        fault: LinkFault,
        /// Until when the loss may be a flap. `None` once that has passed, or if the link has never been up.
        flap_until: Option<Instant>,
    },
}

/// What this interface is to a VIP.
#[derive(Clone, Debug)]
enum LinkRole {
    Only,
    Primary,
    /// It reports neither a fault nor a term. The name is that of the primary interface.
    Secondary(Arc<str>),
    /// A secondary interface on the LAN of the primary one. It is silent, because reverse path filtering would drop the
    /// traffic that it attracts.
    Redundant(Arc<str>),
}

impl LinkRole {
    fn of(announcement: &Announcement, interface: &str) -> Self {
        let has_secondary = !announcement.via.secondary_interfaces().is_empty();
        match &announcement.interface {
            Interface::Named(primary) if has_secondary && **primary == *interface => Self::Primary,
            Interface::Named(primary) if has_secondary => Self::Secondary(primary.clone()),
            Interface::Named(_) | Interface::Usual | Interface::None => Self::Only,
        }
    }

    /// The primary interface, if that is another one.
    fn primary(&self) -> Option<&str> {
        match self {
            Self::Only | Self::Primary => None,
            Self::Secondary(primary) | Self::Redundant(primary) => Some(primary),
        }
    }
}

/// The announcement state of one VIP.
#[derive(Clone, Debug)]
struct AnnouncedVip {
    /// The leadership term in which this node owns the VIP.
    term: Option<u64>,
    /// When the ownership ends. No announcement is sent after it.
    deadline: Deadline,
    /// Whether the ownership is settled, is being handed over, or is in holdover.
    tenure: Tenure,
    /// When announcements began.
    since: Instant,
    is_service: bool,
    role: LinkRole,
    /// When the next announcements are due.
    cadence: Cadence,
    /// Whether another host claimed the address since the last announcement.
    is_contested: bool,
    conflict: Option<Box<Conflict>>,
    /// The last send error.
    failure: Option<String>,
}

impl AnnouncedVip {
    fn new(announcement: &Announcement, now: Instant) -> Self {
        Self {
            term: announcement.term,
            deadline: announcement.deadline.clone(),
            tenure: announcement.tenure,
            since: now,
            is_service: false,
            role: LinkRole::Only,
            cadence: Cadence::new(now),
            is_contested: false,
            conflict: None,
            failure: None,
        }
    }

    /// Follows the ownership of the VIP. A new term starts its announcements again.
    fn update(&mut self, announcement: &Announcement, now: Instant) {
        if self.term != announcement.term {
            *self = Self::new(announcement, now);
        }
        // A claim received before the handover began is not the successor's.
        if announcement.tenure.yields() && !self.tenure.yields() {
            self.is_contested = false;
        }
        self.deadline = announcement.deadline.clone();
        self.tenure = announcement.tenure;
    }

    /// Nothing is repeated during a handover or in holdover, because that would take the VIP back from a successor.
    const fn may_announce(&self) -> bool {
        let has_yielded = self.tenure.yields() && self.cadence.has_begun();
        !has_yielded && !self.is_redundant()
    }

    const fn is_redundant(&self) -> bool {
        matches!(self.role, LinkRole::Redundant(_))
    }
}

/// The state machine of the VIPs that are announced on one interface.
///
/// The caller reports VIPs, link changes and claims of other hosts, takes each [`Turn`] from [`Self::due`], and reports
/// whether it was sent.
#[derive(Clone, Debug)]
pub struct Announcements {
    interface: Arc<str>,
    /// The interval of periodic announcements.
    interval: Duration,
    /// The lease duration, for which the previous leader's kernel may still answer.
    lease: Duration,
    link: LinkState,
    /// The values are boxed, because half the room in a tree that is filled in order stays unused.
    announced: BTreeMap<Vip, Box<AnnouncedVip>>,
    /// The current deadlines of the grants, against which each VIP's `deadline` is resolved.
    deadlines: Deadlines,
    /// The scheduled announcements of all VIPs.
    queue: Queue,
    /// VIPs whose turn came after their deadline. They return to the queue on a renewal.
    expired: BTreeSet<Vip>,
    /// VIPs whose last announcement could not be sent.
    failing: BTreeSet<Vip>,
    /// VIPs taken by the successor, each with the end of its grace period.
    taken_over: BTreeMap<Vip, Instant>,
    /// When a grace period or a conflict may have ended.
    timers: BTreeSet<(Instant, Vip)>,
    pub status: BackendStatus,
}

impl Announcements {
    /// The link is down until [`Self::link_up`].
    pub fn new(now: Instant, interface: &str, interval: Duration, lease: Duration) -> Self {
        let fault = LinkFault { reason: "sockets are not open yet".to_owned(), is_covered_by_health: true };
        Self {
            interface: interface.into(),
            interval,
            lease,
            link: LinkState::Down { fault, flap_until: None },
            announced: BTreeMap::new(),
            deadlines: Deadlines::default(),
            queue: Queue::new(now),
            expired: BTreeSet::new(),
            failing: BTreeSet::new(),
            taken_over: BTreeMap::new(),
            timers: BTreeSet::new(),
            status: BackendStatus::default(),
        }
    }

    pub const fn status(&self) -> &BackendStatus {
        &self.status
    }

    /// The announced VIPs, in order.
    pub(super) fn vips(&self, range: impl RangeBounds<Vip>) -> impl DoubleEndedIterator<Item = Vip> {
        self.announced.range(range).map(|(vip, _)| *vip)
    }

    pub(super) fn contains(&self, vip: &Vip) -> bool {
        self.announced.contains_key(vip)
    }

    /// Whether the VIP is announced and its ownership has not expired.
    pub(super) fn is_owned(&self, vip: &Vip, now: Instant) -> bool {
        let Some(announced) = self.announced.get(vip) else { return false };
        !announced.is_redundant() && !self.deadlines.resolve(&announced.deadline).is_over(now)
    }

    /// Whether no VIP is announced or in its handover grace period.
    pub(super) fn is_idle(&self) -> bool {
        self.announced.is_empty() && self.taken_over.is_empty()
    }

    /// Whether the last announcement of any VIP could not be sent.
    pub(super) fn is_failing(&self) -> bool {
        !self.failing.is_empty()
    }

    /// Starts to announce a VIP, or follows a change of its ownership. The control plane's are announced first.
    pub fn insert(&mut self, now: Instant, vip: Vip, announcement: &Announcement, is_service: bool) {
        self.announced.entry(vip).or_insert_with(|| Box::new(AnnouncedVip::new(announcement, now)));
        let role = LinkRole::of(announcement, &self.interface);
        self.edit(vip, |announced| {
            announced.update(announcement, now);
            announced.is_service = is_service;
            // A redundant interface stays so while the primary one is the same.
            if role.primary().is_none() || role.primary() != announced.role.primary() {
                announced.role = role;
            }
        });
    }

    pub fn remove(&mut self, now: Instant, vip: Vip) {
        self.dequeue(vip);
        let Some(announced) = self.announced.remove(&vip) else { return };
        // The successor has announced the VIP, but packets for this node may still be in flight.
        if announced.tenure.yields() && announced.is_contested {
            self.taken_over.insert(vip, now + HANDOVER_GRACE);
            self.timers.insert((now + HANDOVER_GRACE, vip));
        }
        self.update_status(vip);
    }

    pub fn set_deadlines(&mut self, deadlines: &Deadlines) {
        self.deadlines = deadlines.clone();
        // If a VIP was not renewed, `due` sets it aside once more.
        for vip in std::mem::take(&mut self.expired) {
            self.refresh(vip);
        }
    }

    /// Announces all VIPs again, because neighbors may have learned another owner while the link was down.
    pub fn link_up(&mut self, now: Instant) {
        self.link = LinkState::Up;
        self.edit_all(|announced| announced.cadence = Cadence::new(now));
    }

    pub fn link_down(&mut self, now: Instant, fault: LinkFault) {
        let flap_until = match self.link {
            LinkState::Up => Some(now + MAX_FLAP),
            // A different fault does not restart the tolerance.
            LinkState::Down { flap_until, .. } => flap_until,
        };
        self.link = LinkState::Down { fault, flap_until };
        self.refresh_all();
    }

    /// Schedules a defense against another host's claim. Returns whether the VIP is newly contested.
    pub fn contest(&mut self, now: Instant, vip: Vip) -> bool {
        let mut is_new = false;
        self.edit(vip, |announced| {
            is_new = !announced.is_contested;
            announced.is_contested = true;
            announced.cadence.contest(now);
        });
        is_new
    }

    /// Handles a claim from another interface of this host, which shows that both are on one LAN. `is_sender` tells
    /// whether it came from the interface with a given name.
    pub(super) fn handle_own_claim(&mut self, now: Instant, vip: Vip, is_sender: impl FnOnce(&str) -> bool) {
        self.edit(vip, |announced| match &announced.role {
            LinkRole::Primary => announced.cadence.contest(now),
            LinkRole::Secondary(primary) => {
                if is_sender(primary) {
                    announced.role = LinkRole::Redundant(primary.clone());
                }
            }
            LinkRole::Only | LinkRole::Redundant(_) => {}
        });
    }

    /// Reports another host's claim in the status. `name_host` is called, and the conflict returned, only if the claim
    /// adds something to the last report.
    pub(super) fn record_conflict(
        &mut self,
        now: Instant,
        observed: &ObservedClaim,
        name_host: impl FnOnce() -> String,
    ) -> Option<Conflict> {
        let vip = Vip::new(observed.address);
        let announced = self.announced.get_mut(&vip)?;
        // The previous leader's address has not expired yet, or the successor has bound it.
        let is_expected = now < announced.since + self.lease || announced.tenure.yields();
        if let Some(reported) = &mut announced.conflict
            && reported.absorb(observed, is_expected, now)
        {
            return None;
        }

        let conflict = Conflict::new(observed, &name_host(), is_expected, now);
        // An earlier conflict still has its timer, which then moves on to this one's end.
        if announced.conflict.is_none() {
            self.timers.insert((conflict.end(), vip));
        }
        announced.conflict = Some(Box::new(conflict.clone()));
        self.update_status(vip);
        Some(conflict)
    }

    /// The most urgent announcement that is due. Report the result with [`Self::sent`] or [`Self::failed`].
    pub fn due(&mut self, now: Instant) -> Option<Turn> {
        if matches!(self.link, LinkState::Down { .. }) {
            return None;
        }
        loop {
            let turn = self.queue.due(now)?;
            if self.confirm_ownership(now, turn.vip) {
                return Some(turn);
            }
        }
    }

    /// Whether a packet about the VIP may be sent at `now`. If not, its turns wait for a renewal.
    pub(super) fn confirm_ownership(&mut self, now: Instant, vip: Vip) -> bool {
        let is_owned = self.is_owned(&vip, now);
        if !is_owned {
            self.dequeue(vip);
            self.expired.insert(vip);
        }
        is_owned
    }

    /// The packets of a turn, in order.
    pub(super) fn packets(&self, turn: Turn) -> Vec<LanPacket> {
        let address = turn.vip.address();
        let mut packets = vec![LanPacket::Announcement(address)];
        if let IpAddr::V4(v4) = address
            && !self.is_brief(turn)
        {
            packets.push(LanPacket::GratuitousReply(v4));
        }
        if self.includes_probe(turn) {
            packets.push(LanPacket::Probe(address));
        }
        packets
    }

    /// Whether a turn also probes for passive duplicates. The first do not, because the previous leader may still
    /// answer.
    fn includes_probe(&self, turn: Turn) -> bool {
        turn.reason == Reason::Periodic
            && self.announced.get(&turn.vip).is_some_and(|announced| !announced.is_contested)
    }

    /// Whether a turn omits the reply form of gratuitous ARP. That halves the time until the last of many addresses is
    /// announced. The few devices that accept only replies get the repeats.
    fn is_brief(&self, turn: Turn) -> bool {
        turn.reason == Reason::First && turn.is_service && self.queue.unannounced_services() > MAX_BACKLOG
    }

    /// Records an announcement of this many packets. It serves both a defense and a regular turn.
    pub fn sent(&mut self, now: Instant, turn: Turn, packets: u32) -> SendEffects {
        let interval = self.interval;
        let mut effects = SendEffects::default();
        self.queue.sent(turn, packets, now);
        self.edit(turn.vip, |announced| {
            effects.is_first = !announced.cadence.has_begun();
            effects.ends_problem = announced.is_contested || announced.failure.is_some();
            announced.cadence.sent(now, interval);
            announced.is_contested = false;
            announced.failure = None;
        });
        effects
    }

    /// Records a send error. Returns whether the VIP is newly failing.
    pub(super) fn failed(&mut self, now: Instant, turn: Turn, packets: u32, reason: String) -> bool {
        let is_new = !self.failing.contains(&turn.vip);
        self.queue.sent(turn, packets, now);
        self.edit(turn.vip, |announced| {
            announced.cadence.failed(now);
            announced.failure = Some(reason);
        });
        is_new
    }

    /// When the next announcement is due.
    pub fn next_turn(&self) -> Option<Instant> {
        match self.link {
            LinkState::Up => self.queue.next(),
            LinkState::Down { .. } => None,
        }
    }

    /// When [`Self::handle_timeout`] next has something to do.
    pub fn next_timeout(&self) -> Option<Instant> {
        let flap_until = match self.link {
            LinkState::Up => None,
            LinkState::Down { flap_until, .. } => flap_until,
        };
        let first_timer = self.timers.first().map(|(at, _)| *at);
        first_timer.into_iter().chain(flap_until).min()
    }

    /// Ends the grace periods, the conflicts and the tolerance of a flap. Returns whether the status may have changed.
    pub fn handle_timeout(&mut self, now: Instant) -> bool {
        if self.next_timeout().is_none_or(|at| now < at) {
            return false;
        }
        if let LinkState::Down { flap_until, .. } = &mut self.link
            && flap_until.is_some_and(|until| until <= now)
        {
            *flap_until = None;
            self.refresh_all();
        }

        while let Some(&(at, vip)) = self.timers.first()
            && at <= now
        {
            self.timers.pop_first();
            self.handle_vip_timeout(now, vip);
        }
        true
    }

    /// Ends the grace period and the conflict of one VIP, if they are over.
    fn handle_vip_timeout(&mut self, now: Instant, vip: Vip) {
        if self.taken_over.get(&vip).is_some_and(|until| *until <= now) {
            self.taken_over.remove(&vip);
        }
        if let Some(announced) = self.announced.get_mut(&vip)
            && let Some(conflict) = &announced.conflict
        {
            // Later claims may have extended the conflict.
            let end = conflict.end();
            if end <= now {
                announced.conflict = None;
            } else {
                self.timers.insert((end, vip));
            }
        }
        self.update_status(vip);
    }

    /// Changes an announced VIP, and keeps its turns and its status in step.
    fn edit(&mut self, vip: Vip, change: impl FnOnce(&mut AnnouncedVip)) {
        self.dequeue(vip);
        let Some(announced) = self.announced.get_mut(&vip) else { return };
        change(announced);
        if announced.may_announce() {
            for turn in announced.cadence.turns(vip, announced.is_service) {
                self.queue.insert(turn);
            }
        }
        self.update_status(vip);
    }

    /// Queues the turns of an unchanged VIP again, and updates its status.
    fn refresh(&mut self, vip: Vip) {
        self.edit(vip, |_| ());
    }

    /// Updates the turns and the status of all VIPs, after a change of the link.
    fn refresh_all(&mut self) {
        self.edit_all(|_| ());
    }

    fn edit_all(&mut self, change: impl Fn(&mut AnnouncedVip)) {
        let vips: Vec<Vip> = self.vips(..).collect();
        for vip in vips {
            self.edit(vip, &change);
        }
    }

    fn dequeue(&mut self, vip: Vip) {
        self.expired.remove(&vip);
        let Some(announced) = self.announced.get(&vip) else { return };
        for turn in announced.cadence.turns(vip, announced.is_service) {
            self.queue.remove(&turn);
        }
    }

    /// Updates the status of one VIP.
    fn update_status(&mut self, vip: Vip) {
        let announced = self.announced.get(&vip);
        let failure = announced.and_then(|announced| announced.failure.as_ref());
        if failure.is_some() {
            self.failing.insert(vip);
        } else {
            self.failing.remove(&vip);
        }

        // A link fault takes precedence over a send error. It is always a warning, but a LAN error only if the health
        // check does not report it already.
        let link_fault = match &self.link {
            LinkState::Down { fault, .. } if announced.is_some() => Some(fault),
            LinkState::Down { .. } | LinkState::Up => None,
        };
        let error = link_fault.map(|fault| &fault.reason).or(failure);
        let is_covered_by_health = link_fault.is_some_and(|fault| fault.is_covered_by_health);
        let is_secondary = announced.is_some_and(|announced| announced.role.primary().is_some());
        let lan_error = if is_covered_by_health || is_secondary { None } else { error };

        let conflict = announced.and_then(|announced| announced.conflict.as_ref());
        let is_duplicated = conflict.is_some_and(|conflict| !conflict.is_expected);
        let warning = match error {
            Some(_) if is_secondary => None,
            Some(error) => Some(format!("cannot announce by ARP/NDP: {error}").into()),
            None => conflict.map(|conflict| conflict.text.clone().prefixed("address conflict: ")),
        };

        let is_contested = announced.is_some_and(|announced| announced.is_contested || self.is_cut_off(announced));

        // Once a VIP has been announced, an error removes its recipient, but not its term.
        let mut term = None;
        let mut recipients = None;
        if let Some(announced) = announced
            && announced.cadence.has_begun()
        {
            term = if is_secondary { None } else { announced.term };
            if error.is_none() && !announced.is_redundant() {
                recipients =
                    Some(vec![Recipient { name: format!("LAN of {}", self.interface), since: announced.since }]);
            }
        }

        // Being outstanding keeps the address bound during the grace period.
        self.status.outstanding.put(vip, self.taken_over.contains_key(&vip));
        self.status.advertised.put(vip, term);
        self.status.contested.put(vip, is_contested);
        self.status.duplicated.put(vip, is_duplicated);
        self.status.recipients.put(vip, recipients);
        self.status.lan_errors.put(vip, lan_error.cloned());
        self.status.warnings.put(vip, warning);
    }

    /// Whether a fault of the link makes a VIP count as contested.
    ///
    /// A successor's announcement cannot be relied on to arrive then, so the node acts as if it had.
    fn is_cut_off(&self, announced: &AnnouncedVip) -> bool {
        if announced.role.primary().is_some() {
            return false;
        }
        let is_held_over = announced.tenure.is_holdover();
        match self.link {
            // In holdover, a send error does not count: the socket still receives, and the announcement is retried.
            LinkState::Up => announced.failure.is_some() && !is_held_over,
            LinkState::Down { flap_until: Some(_), .. } => !tolerates_flap(announced.tenure),
            // The loss is too long to be a flap, or the link has never been up.
            LinkState::Down { flap_until: None, .. } => true,
        }
    }
}

/// What an announcement has changed.
#[derive(Clone, Copy, Debug, Default)]
pub struct SendEffects {
    /// Whether it was the first announcement of the VIP in this term and on this link.
    pub(super) is_first: bool,
    /// Whether the VIP was contested or could not be announced before.
    pub(super) ends_problem: bool,
}

/// Whether an owner keeps its addresses through a short loss of the link. In holdover there may be no successor.
const fn tolerates_flap(tenure: Tenure) -> bool {
    tenure.is_holdover()
}

#[cfg(test)]
mod tests;
