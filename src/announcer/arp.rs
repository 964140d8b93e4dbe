//! Announces VIPs on one interface with gratuitous ARP and unsolicited Neighbor Advertisements.
//!
//! ARP has no withdrawal, and the kernel answers for a bound address even if vipcast is dead, so addresses expire with
//! the lease ([`super::Announcer`]). During a handover, an announcement from another host completes the move. At any
//! other time it is a conflict, and the VIP is announced again.

mod conflict;
mod link;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::cadence::{Cadence, Queue, Reason, Turn};
use super::responders::Responders;
use crate::base::clock::{Timer, now};
use crate::base::observed::{BackendStatus, Recipient};
use crate::base::time::{Instant, Until};
use crate::base::vip::{Announcement, Tenure, Vip};
use crate::host::net::lan::ObservedClaim;
use crate::host::net::{Lan, Links, Pacer};
use conflict::Conflict;
use link::LinkError;

/// How often the progress of a long burst is reported. Each report makes the announcer revisit all VIPs.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// How long an address stays bound after the successor announces it, for packets in flight. It is shorter than the
/// successor's first repeat, which corrects any replies sent meanwhile.
const HANDOVER_GRACE: Duration = Duration::from_millis(30);
/// How long an owner in holdover may be off the LAN and still keep its addresses. Linux can report a restored carrier up
/// to 1 s late. The owner then announces them again, and yields if a successor defends them.
pub(crate) const MAX_FLAP: Duration = Duration::from_secs(2);

/// The settings and inputs that the announcers of all interfaces share.
#[derive(Clone, Debug)]
pub(crate) struct ArpSettings {
    /// The interval of periodic announcements.
    pub(super) interval: Duration,
    /// The lease duration, for which the previous leader's kernel may still answer.
    pub(super) lease: Duration,
    pub(super) links: watch::Receiver<Links>,
    /// The VIPs that are not bound on their interface, so that the kernel may not answer for them.
    pub(super) relocated: watch::Receiver<BTreeSet<IpAddr>>,
    pub(super) pacer: Pacer,
}

impl ArpSettings {
    /// Without relocated VIPs or a limit on bursts.
    pub(crate) fn new(interval: Duration, lease: Duration, links: watch::Receiver<Links>) -> Self {
        Self { interval, lease, links, relocated: watch::channel(BTreeSet::new()).1, pacer: Pacer::default() }
    }
}

/// The ARP and NDP announcer for one interface.
#[derive(Debug)]
pub(super) struct LinkAnnouncer {
    interface: String,
    /// The primary name, if `interface` is an altname.
    link_name: String,
    /// Whether the node's health check already covers this interface's carrier.
    is_watched: bool,
    settings: ArpSettings,
    /// The sockets, or the reason why they are unavailable.
    lan: Result<Lan, LinkError>,
    /// When the sockets were last usable.
    lost_at: Option<Instant>,
    /// When to reopen the sockets after a failure.
    retry_at: Option<Instant>,
    announced: BTreeMap<Vip, AnnouncedVip>,
    queue: Queue,
    /// When the next announcement can be sent.
    send_at: Option<Instant>,
    burst: Option<Burst>,
    /// VIPs taken by the successor, each with the end of its grace period.
    taken_over: BTreeMap<Vip, Instant>,
    responders: Responders,
    timer: Timer,
}

/// A series of first announcements, which the packet budget spreads over time.
#[derive(Clone, Copy, Debug)]
struct Burst {
    /// The number of VIPs announced so far.
    count: usize,
    reported_at: Instant,
}

/// The announcement state of one VIP.
#[derive(Clone, Debug)]
struct AnnouncedVip {
    term: Option<u64>,
    /// When ownership expires.
    until: Until,
    /// Whether a handover is in progress.
    is_ending: bool,
    /// Whether the VIP is yielded only because the lease has expired, so that there may be no successor.
    is_held_over: bool,
    /// When announcements began.
    since: Instant,
    is_service: bool,
    cadence: Cadence,
    /// Whether another host claimed the address since the last announcement.
    is_contested: bool,
    conflict: Option<Conflict>,
    /// The last send error.
    failure: Option<String>,
}

impl AnnouncedVip {
    const fn new(announcement: &Announcement, now: Instant) -> Self {
        Self {
            term: announcement.term,
            until: announcement.until,
            is_ending: false,
            is_held_over: false,
            since: now,
            is_service: false,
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

        let is_ending = announcement.tenure == Tenure::Ending;
        // A claim received before the handover began is not the successor's.
        if is_ending && !self.is_ending {
            self.is_contested = false;
        }
        self.until = announcement.until;
        self.is_ending = is_ending;
        self.is_held_over = is_ending && is_unleased(announcement);
    }

    /// Nothing is announced after expiry, and nothing is repeated during a handover.
    fn may_announce(&self, now: Instant) -> bool {
        let would_repeat_in_handover = self.is_ending && self.cadence.has_begun();
        !self.until.is_over(now) && !would_repeat_in_handover
    }
}

fn turns(announced: &BTreeMap<Vip, AnnouncedVip>, now: Instant) -> impl Iterator<Item = Turn> {
    let active = announced.iter().filter(move |(_, announced)| announced.may_announce(now));
    active.flat_map(|(vip, announced)| announced.cadence.turns(*vip, announced.is_service))
}

impl LinkAnnouncer {
    /// Creates the announcer for an interface. `is_watched` is set if the node's health check covers its carrier. Must
    /// be called inside a tokio runtime.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(super) fn new(interface: &str, is_watched: bool, settings: ArpSettings) -> std::io::Result<Self> {
        let mut arp = Self {
            interface: interface.to_owned(),
            link_name: interface.to_owned(),
            is_watched,
            settings,
            lan: Err(LinkError::Unopened),
            lost_at: None,
            retry_at: None,
            announced: BTreeMap::new(),
            queue: Queue::new(now()),
            send_at: None,
            burst: None,
            taken_over: BTreeMap::new(),
            responders: Responders::default(),
            timer: Timer::new()?,
        };
        arp.update_link();
        Ok(arp)
    }

    /// Whether this node may have missed a successor's announcement, or need not wait for one that it cannot receive.
    fn is_cut_off(&self, announced: &AnnouncedVip, now: Instant) -> bool {
        if announced.is_held_over {
            // A send error does not count: the socket still receives, and the announcement is retried.
            self.lan.is_err() && self.lost_at.is_none_or(|at| now >= at + MAX_FLAP)
        } else {
            self.lan.is_err() || announced.failure.is_some()
        }
    }

    /// Sends the announcements that are due, as far as the packet budget allows. Returns whether the reported state
    /// changed.
    fn send_due(&mut self) -> bool {
        let start = now();
        let was_failing = self.is_failing();
        let Ok(lan) = &mut self.lan else { return false };
        if was_failing {
            lan.reopen_ndp();
        }
        let index = lan.index();

        let mut errors = self.announced.values().filter_map(|announced| announced.failure.clone()).collect();
        let mut sent = BTreeSet::new();
        let mut is_changed = false;
        let mut resume_at = None;
        let mut burst_continues = false;
        for turn in self.queue.due(turns(&self.announced, start), start) {
            if let Some(delay) = self.settings.pacer.delay(index, start) {
                resume_at = Some(start + delay);
                // Turns are sorted by urgency, so no first announcement waits behind another kind.
                burst_continues = turn.reason == Reason::First;
                break;
            }
            // One announcement serves both a defense and a regular turn.
            if sent.insert(turn.vip) {
                is_changed |= self.send(turn, start, &mut errors);
            }
        }
        self.send_at = resume_at.or_else(|| self.queue.next(turns(&self.announced, start)));

        if was_failing && !self.is_failing() {
            tracing::info!(interface = self.interface, event = "garp_recovered", "ARP/NDP announcements recovered");
        }
        let has_progress = self.report_burst(burst_continues, start);
        has_progress || is_changed
    }

    /// Sends one announcement. `errors` holds the errors that are already logged. Returns whether the reported state
    /// changed in a way that cannot wait for [`Self::report_burst`].
    fn send(&mut self, turn: Turn, now: Instant, errors: &mut BTreeSet<String>) -> bool {
        let vip = turn.vip;
        let address = turn.vip.address();
        let Ok(lan) = &self.lan else { return false };
        let Some(announced) = self.announced.get_mut(&vip) else { return false };
        // Probe for passive duplicates, but not at first, while the previous leader may still answer.
        let probes = turn.reason == Reason::Periodic && !announced.is_contested;
        let packets = Lan::announcement_packets(address) + u32::from(probes);
        self.settings.pacer.charge(lan.index(), packets, now);
        self.queue.sent(turn, packets, now);

        if let Err(error) = lan.announce(address) {
            let reason = error.to_string();
            if errors.insert(reason.clone()) {
                tracing::warn!(interface = self.interface, %vip, reason, event = "garp_failed", "failed to send gratuitous ARP or Neighbor Advertisement; retrying");
            }
            announced.cadence.failed(now);
            return announced.failure.replace(reason).is_none();
        }
        if probes {
            let _ = lan.probe(address);
        }

        let is_first = !announced.cadence.has_begun();
        if is_first {
            self.burst.get_or_insert(Burst { count: 0, reported_at: now }).count += 1;
        }
        announced.cadence.sent(now, self.settings.interval);

        let was_contested = std::mem::take(&mut announced.is_contested);
        let was_failing = announced.failure.take().is_some();
        was_failing || was_contested || (is_first && !turn.is_service)
    }

    /// Logs a burst of first announcements when it ends. Returns whether its progress should be reported now.
    fn report_burst(&mut self, continues: bool, now: Instant) -> bool {
        let Some(burst) = &mut self.burst else { return false };
        if continues {
            if now < burst.reported_at + REPORT_INTERVAL {
                return false;
            }
            burst.reported_at = now;
            return true;
        }

        tracing::info!(
            interface = self.interface,
            vips = burst.count,
            event = "garp_sent",
            "sent gratuitous ARP or Neighbor Advertisement"
        );
        self.burst = None;
        true
    }

    /// Whether any VIP cannot be announced.
    fn is_failing(&self) -> bool {
        self.lan.is_err() || self.announced.values().any(|announced| announced.failure.is_some())
    }

    /// Whether no VIP is announced or in its handover grace period.
    pub(super) fn is_idle(&self) -> bool {
        self.announced.is_empty() && self.taken_over.is_empty()
    }

    fn next_deadline(&self) -> Option<Instant> {
        match &self.lan {
            Ok(_) => self.taken_over.values().copied().chain(self.send_at).min(),
            Err(_) => self.retry_at,
        }
    }

    /// Announces exactly these VIPs, which must be sorted.
    pub(super) fn apply(&mut self, wanted: &[(Vip, &Announcement)], control_plane: &BTreeSet<Vip>) {
        let now = now();
        if !self.announced.keys().eq(wanted.iter().map(|(vip, _)| vip)) {
            self.replace_vips(wanted, now);
        } else if self.settings.relocated.has_changed().unwrap_or(false) {
            self.update_relocated();
        } else {
            self.update_arp_responder();
        }

        // Both are sorted and now hold the same VIPs.
        for (announced, (vip, announcement)) in self.announced.values_mut().zip(wanted) {
            announced.update(announcement, now);
            announced.is_service = !control_plane.contains(vip);
        }
        self.taken_over.retain(|_, until| now < *until);
        self.send_due();
    }

    fn replace_vips(&mut self, wanted: &[(Vip, &Announcement)], now: Instant) {
        let is_unwanted = |vip: &Vip| wanted.binary_search_by_key(vip, |(vip, _)| *vip).is_err();
        for (vip, announced) in self.announced.extract_if(.., |vip, _| is_unwanted(vip)) {
            // The successor has announced the VIP, but packets for this node may still be in flight.
            if announced.is_ending && announced.is_contested {
                self.taken_over.insert(vip, now + HANDOVER_GRACE);
            }
        }
        for (vip, announcement) in wanted {
            self.announced.entry(*vip).or_insert_with(|| AnnouncedVip::new(announcement, now));
        }
        self.update_filter();
        self.update_relocated();
    }

    pub(super) fn status(&self) -> BackendStatus {
        let now = now();
        let mut status = BackendStatus::default();
        for (vip, grace_end) in &self.taken_over {
            if now < *grace_end {
                status.outstanding.insert(*vip);
            }
        }

        // The health check already reports carrier loss on a watched interface.
        let is_covered_by_health = self.is_watched && self.lan.is_err() && self.retry_at.is_none();
        let recipient = format!("LAN of {}", self.interface);
        for (&vip, announced) in &self.announced {
            let has_begun = announced.cadence.has_begun();
            if has_begun && let Some(term) = announced.term {
                status.advertised.insert(vip, term);
            }
            if announced.is_contested || self.is_cut_off(announced, now) {
                status.contested.insert(vip);
            }

            if let Some(error) = self.send_error(announced) {
                status.warnings.insert(vip, format!("cannot announce by ARP/NDP: {error}"));
                if !is_covered_by_health {
                    status.lan_errors.insert(vip, error);
                }
                continue;
            }
            if has_begun {
                status.recipients.insert(vip, vec![Recipient { name: recipient.clone(), since: announced.since }]);
            }
            if let Some(conflict) = announced.conflict.as_ref().filter(|conflict| conflict.is_current(now)) {
                status.warnings.insert(vip, format!("address conflict: {}", conflict.text));
            }
        }
        status
    }

    /// Why the VIP cannot be announced, if it cannot.
    fn send_error(&self, announced: &AnnouncedVip) -> Option<String> {
        match &self.lan {
            Ok(_) => announced.failure.clone(),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Sends and receives until the state may have changed. Returns `false` if the link watch has stopped.
    pub(super) async fn changed(&mut self) -> bool {
        loop {
            let next = self.next_deadline();
            tokio::select! {
                claims = receive_claims(&self.lan) => match claims {
                    Ok(claims) => if self.handle_claims(&claims) { return true },
                    Err(error) => {
                        self.fail(&error);
                        return true;
                    }
                },
                error = respond(&self.responders, &self.announced) => {
                    self.fail(&error);
                    return true;
                }
                Ok(()) = self.settings.relocated.changed() => {
                    let was_open = self.lan.is_ok();
                    self.update_relocated();
                    if was_open && self.lan.is_err() {
                        return true;
                    }
                }
                changed = self.settings.links.changed() => match changed {
                    Ok(()) => if self.update_link() { return true },
                    Err(_) => return false,
                },
                () = self.timer.until(next) => {
                    let changed = if self.lan.is_ok() { self.send_due() } else { self.update_link() };
                    if changed || self.taken_over.values().any(|until| *until <= now()) {
                        return true;
                    }
                    // On a slow node the next packets of a burst are always due, and the announcer must see renewals.
                    tokio::task::yield_now().await;
                }
            }
        }
    }
}

/// Answers requests for relocated VIPs, but never after their ownership has expired.
async fn respond(responders: &Responders, announced: &BTreeMap<Vip, AnnouncedVip>) -> std::io::Error {
    let is_owned = |target| announced.get(&Vip::new(target)).is_some_and(|vip| !vip.until.is_over(now()));
    responders.serve(is_owned).await
}

async fn receive_claims(lan: &Result<Lan, LinkError>) -> std::io::Result<Vec<ObservedClaim>> {
    match lan {
        Ok(lan) => lan.receive_claims().await,
        Err(_) => std::future::pending().await,
    }
}

/// Whether no Lease protects the announcement. Holdover has the worst preference, whereas a planned handover keeps that
/// of its term.
pub(crate) fn is_unleased(announcement: &Announcement) -> bool {
    announcement.preference.med == Some(u32::MAX)
}

#[cfg(test)]
mod tests;
