//! Announces VIPs on one interface with gratuitous ARP and unsolicited Neighbor Advertisements.
//!
//! ARP has no withdrawal, and the kernel answers for a bound address even if vipcast is dead, so addresses expire with
//! the lease ([`super::Announcer`]). During a handover, an announcement from another host completes the move. At any
//! other time it is a conflict, and the VIP is announced again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::backend::{Audience, Told};
use super::cadence::{Cadence, Queue, Reason, Turn};
use super::responders::Responders;
use crate::base::clock::{Timer, now};
use crate::base::time::{Instant, Until};
use crate::base::vip::{Announcement, Tenure, Vip};
use crate::host::net::lan::{ClaimKind, ObservedClaim, describe_host};
use crate::host::net::{Lan, Links, Mac, Pacer, without_carrier};

/// How often the progress of a long burst is reported. Each report makes the announcer revisit all VIPs.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// When a socket that failed is opened again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an address stays bound after the successor announces it, for packets in flight. It is shorter than the
/// successor's first repeat, which corrects any replies sent meanwhile.
const HANDOVER_GRACE: Duration = Duration::from_millis(30);
/// How long an owner in holdover may be off the LAN and still keep its addresses. Linux can report a restored carrier up
/// to 1 s late. The owner then announces them again, and yields if a successor defends them.
const MAX_FLAP: Duration = Duration::from_secs(2);
/// How long a conflict is reported after its last packet.
const CONFLICT_TTL: Duration = Duration::from_secs(30);

/// The settings and inputs that the announcers of all interfaces share.
#[derive(Clone, Debug)]
pub(super) struct ArpSettings {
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
    pub(super) fn new(interval: Duration, lease: Duration, links: watch::Receiver<Links>) -> Self {
        Self { interval, lease, links, relocated: watch::channel(BTreeSet::new()).1, pacer: Pacer::default() }
    }
}

/// The ARP and NDP announcer for one interface.
#[derive(Debug)]
pub struct LinkAnnouncer {
    interface: String,
    /// The primary name, if `interface` is an altname.
    link_name: String,
    /// Whether the node's health check already covers this interface's carrier.
    is_watched: bool,
    settings: ArpSettings,
    /// The sockets, or the reason why they are unavailable.
    lan: Result<Lan, String>,
    /// When the sockets were last usable.
    lost_at: Option<Instant>,
    /// When to reopen the sockets after a failure.
    retry_at: Option<Instant>,
    announced: BTreeMap<Vip, Announced>,
    queue: Queue,
    /// When the next announcement can be sent.
    send_at: Option<Instant>,
    /// The first announcements of the current burst, and when they were last reported.
    burst: Option<(usize, Instant)>,
    /// VIPs taken by the successor, each with the end of its grace period.
    taken_over: BTreeMap<Vip, Instant>,
    responders: Responders,
    timer: Timer,
}

/// The announcement state of one VIP.
#[derive(Clone, Debug)]
struct Announced {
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

impl Announced {
    const fn new(&Announcement { term, until, .. }: &Announcement, now: Instant) -> Self {
        Self {
            term,
            until,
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

    /// Nothing is announced after expiry, and nothing is repeated during a handover.
    fn may_announce(&self, now: Instant) -> bool {
        !(self.until.is_over(now) || (self.is_ending && self.cadence.has_begun()))
    }
}

fn turns(announced: &BTreeMap<Vip, Announced>, now: Instant) -> impl Iterator<Item = Turn> {
    let active = announced.iter().filter(move |(_, announced)| announced.may_announce(now));
    active.flat_map(|(vip, announced)| announced.cadence.turns(*vip, announced.is_service))
}

/// Another machine that has the same address.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Conflict {
    mac: Mac,
    claim: ClaimKind,
    /// Whether the host is probably the previous or next leader.
    is_expected: bool,
    seen_at: Instant,
    text: String,
}

impl LinkAnnouncer {
    /// Creates the announcer for an interface. `is_watched` is set if the node's health check covers its carrier. Must
    /// be called inside a tokio runtime.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(super) fn new(interface: &str, is_watched: bool, settings: ArpSettings) -> std::io::Result<Self> {
        let (announced, gone) = Default::default();
        let mut arp = Self {
            interface: interface.to_owned(),
            link_name: interface.to_owned(),
            is_watched,
            settings,
            lan: Err(String::new()),
            lost_at: None,
            retry_at: None,
            announced,
            queue: Queue::new(now()),
            send_at: None,
            burst: None,
            gone,
            responders: Responders::default(),
            timer: Timer::new()?,
        };
        arp.update_link();
        Ok(arp)
    }

    /// Applies link changes and announces all VIPs again when the link recovers. Returns whether the state changed.
    fn update_link(&mut self) -> bool {
        let found = {
            let links = self.settings.links.borrow_and_update();
            let link = links.iter().find(|(_, link)| link.is_named(&self.interface));
            if let Some((_, link)) = link {
                self.link_name.clone_from(&link.name);
            }
            link.map(|(index, link)| (*index, without_carrier(&links, *index), link.mac))
        };
        let name = &self.interface;
        let there = match found {
            None => Err(format!("interface {name} not found")),
            Some((_, Some(down), _)) => Err(format!("no carrier on {down}")),
            Some((_, None, None)) => Err(format!("{name} is not an Ethernet interface")),
            Some((index, None, Some(mac))) => Ok((index, mac)),
        };
        match (there, &self.lan) {
            (Ok((index, mac)), Ok(lan)) if lan.is_on_link(index, mac) => return false,
            (Err(why), Err(known)) if why == *known => return false,
            (Ok((index, mac)), _) => {
                self.open(index, mac);
                self.listen();
                let now = now();
                self.announced.values_mut().for_each(|announced| announced.cadence = Cadence::new(now));
                self.send_due();
            }
            (Err(why), _) => self.close(why, None),
        }
        self.responders = Responders::default();
        self.update_relocated();
        true
    }

    /// Answers for those of the announced VIPs that are relocated.
    fn update_relocated(&mut self) {
        let is_announced = |address: &IpAddr| self.announced.contains_key(&Vip::new(*address));
        let targets = self.settings.relocated.borrow_and_update().iter().copied().filter(is_announced).collect();
        if let Ok(lan) = &self.lan
            && let Err(error) = self.responders.set_targets(lan, targets)
        {
            self.fail(&error);
        }
        self.update_arp_responder();
    }

    fn update_arp_responder(&mut self) {
        if let Ok(lan) = &self.lan
            && let Err(error) = self.responders.update_arp(lan, &self.link_name)
        {
            self.fail(&error);
        }
    }

    fn open(&mut self, index: u32, mac: Mac) {
        match Lan::on_link(index, mac) {
            Ok(lan) => (self.lan, self.retry_at) = (Ok(lan), None),
            Err(error) => self.fail(&error),
        }
    }

    fn fail(&mut self, error: &std::io::Error) {
        let hint = match error.kind() {
            std::io::ErrorKind::PermissionDenied => " (add the NET_RAW capability)",
            _ => "",
        };
        self.responders = Responders::default();
        let why = format!("{error}{hint}");
        if self.lan.as_ref().err() != Some(&why) {
            tracing::warn!(
                interface = self.interface,
                reason = why,
                event = "lan_socket_failed",
                "ARP/NDP socket failed; retrying"
            );
        }
        self.close(why, Some(now() + RETRY_INTERVAL));
    }

    fn close(&mut self, reason: String, retry_at: Option<Instant>) {
        if self.lan.is_ok() {
            self.lost_at = Some(now());
        }
        self.lan = Err(reason);
        self.retry_at = retry_at;
    }

    /// Whether this node may have missed a successor's announcement, or need not wait for one that it cannot receive.
    fn is_cut_off(&self, announced: &Announced, now: Instant) -> bool {
        match (&self.lan, announced.is_held_over) {
            (Ok(_), false) => announced.failure.is_some(),
            // The socket still receives, and the announcement is retried.
            (Ok(_), true) => false,
            (Err(_), false) => true,
            (Err(_), true) => self.lost_at.is_none_or(|at| now >= at + MAX_FLAP),
        }
    }

    fn listen(&self) {
        let addresses: Vec<IpAddr> = self.announced.keys().map(|vip| vip.address()).collect();
        if let Ok(lan) = &self.lan
            && let Err(error) = lan.listen_for(&addresses)
        {
            tracing::warn!(reason = %error, event = "conflict_detection_failed", "failed to enable address conflict detection");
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
        let mut changed = false;
        let mut waiting = None;
        for turn in self.queue.due(turns(&self.announced, start), start) {
            if let Some(delay) = self.settings.pacer.delay(index, start) {
                waiting = Some((turn.reason, start + delay));
                break;
            }
            if sent.insert(turn.vip) {
                changed |= self.send(turn, start, &mut errors);
            }
        }
        self.send_at = waiting.map(|(_, at)| at).or_else(|| self.queue.next(turns(&self.announced, start)));
        if was_failing && !self.is_failing() {
            tracing::info!(interface = self.interface, event = "garp_recovered", "ARP/NDP announcements recovered");
        }
        self.report_burst(waiting.is_some_and(|(reason, _)| reason == Reason::First), start) || changed
    }

    /// Sends one announcement. `errors` holds the errors that are already logged. Returns whether the reported state
    /// changed in a way that cannot wait for [`Self::report_burst`].
    fn send(&mut self, turn: Turn, now: Instant, errors: &mut BTreeSet<String>) -> bool {
        let vip = turn.vip;
        let address = turn.vip.address();
        let (Ok(lan), Some(announced)) = (&self.lan, self.announced.get_mut(&vip)) else { return false };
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
            self.burst.get_or_insert((0, now)).0 += 1;
        }
        announced.cadence.sent(now, self.settings.interval);
        let was_contested = std::mem::take(&mut announced.is_contested);
        announced.failure.take().is_some() || was_contested || (is_first && !turn.is_service)
    }

    /// Logs a burst of first announcements when it ends. Returns whether its progress should be reported now.
    fn report_burst(&mut self, continues: bool, now: Instant) -> bool {
        let Some((count, reported_at)) = self.burst else { return false };
        if continues && now < reported_at + REPORT_INTERVAL {
            return false;
        }
        self.burst = continues.then_some((count, now));
        if !continues {
            tracing::info!(
                interface = self.interface,
                vips = count,
                event = "garp_sent",
                "sent gratuitous ARP or Neighbor Advertisement"
            );
        }
        true
    }

    /// Whether any VIP cannot be announced.
    fn is_failing(&self) -> bool {
        self.lan.is_err() || self.announced.values().any(|announced| announced.failure.is_some())
    }

    /// Handles other hosts' claims to the VIPs. Returns whether the reported state changed.
    fn handle_claims(&mut self, heard: &[ObservedClaim]) -> bool {
        let now = now();
        let lease = self.settings.lease;
        // Ignore this host's other interfaces on the same LAN.
        let own: BTreeSet<Mac> = self.settings.links.borrow().values().filter_map(|link| link.mac).collect();
        let mut changed = false;
        for other in heard.iter().filter(|heard| !own.contains(&heard.mac)) {
            let ObservedClaim { address, mac, claim } = other;
            let Some(announced) = self.announced.get_mut(&Vip::new(*address)) else { continue };
            changed |= !announced.is_contested;
            tracing::debug!(vip = %address, %mac, ?claim, event = "address_seen", "another host claimed the VIP");
            announced.is_contested = true;
            announced.cadence.contest(now);
            let next = self.queue.next(announced.cadence.turns(Vip::new(*address), announced.is_service));
            self.send_at = self.send_at.into_iter().chain(next).min();
            // The previous leader's address has not expired yet, or the successor has bound it.
            let is_expected = now < announced.since + lease || announced.is_ending;
            let is_known = |conflict: &Conflict| {
                let is_same = (conflict.mac, conflict.is_expected) == (*mac, is_expected);
                is_same && conflict.claim >= *claim && now < conflict.seen_at + CONFLICT_TTL
            };
            if let Some(conflict) = announced.conflict.as_mut().filter(|conflict| is_known(conflict)) {
                conflict.seen_at = now;
                continue;
            }
            let text = conflict(other, is_expected);
            if !is_expected {
                tracing::warn!(vip = %address, event = "address_conflict", "address conflict: {text}");
            }
            announced.conflict = Some(Conflict { mac: *mac, claim: *claim, is_expected, seen_at: now, text });
        }
        changed
    }

    /// Whether no VIP is announced or in its handover grace period.
    pub(super) fn is_idle(&self) -> bool {
        self.announced.is_empty() && self.taken_over.is_empty()
    }

    fn next(&self) -> Option<Instant> {
        match &self.lan {
            Ok(_) => self.taken_over.values().copied().chain(self.send_at).min(),
            Err(_) => self.retry_at,
        }
    }
}

/// Describes the conflicting host and the remedy.
fn conflict(&ObservedClaim { address, mac, claim }: &ObservedClaim, is_expected: bool) -> String {
    let who = match claim {
        _ if is_expected => "also has the VIP; this is expected during a leader change",
        ClaimKind::AnnouncedByKubeVip => {
            "announces the VIP and appears to run kube-vip or MetalLB; stop it and remove the address from that host"
        }
        ClaimKind::Announced => "announces the VIP without holding the lease; remove the address from that host",
        ClaimKind::Answered => {
            "answers for the VIP (an unknown host, or a node where kube-vip crashed); remove the address from that \
             host"
        }
    };
    format!("{} {who}", describe_host(mac, address))
}

impl LinkAnnouncer {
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
        for (announced, (vip, announcement)) in self.announced.values_mut().zip(wanted) {
            if announced.term != announcement.term {
                *announced = Announced::new(announcement, now);
            }
            announced.is_service = !control_plane.contains(vip);
            let is_ending = announcement.tenure == Tenure::Ending;
            // A claim received before the handover began is not the successor's.
            announced.is_contested &= announced.is_ending || !is_ending;
            announced.until = announcement.until;
            announced.is_ending = is_ending;
            // Holdover has the worst preference, whereas a planned handover keeps that of its term.
            announced.is_held_over = is_ending && announcement.preference.med == Some(u32::MAX);
        }
        self.taken_over.retain(|_, until| now < *until);
        self.send_due();
    }

    fn replace_vips(&mut self, wanted: &[(Vip, &Announcement)], now: Instant) {
        let is_unwanted = |vip: &Vip| wanted.binary_search_by_key(vip, |(vip, _)| *vip).is_err();
        for (vip, announced) in self.announced.extract_if(.., |vip, _| is_unwanted(vip)) {
            if announced.is_ending && announced.is_contested {
                self.taken_over.insert(vip, now + HANDOVER_GRACE);
            }
        }
        for (vip, announcement) in wanted {
            self.announced.entry(*vip).or_insert_with(|| Announced::new(announcement, now));
        }
        self.listen();
        self.update_relocated();
    }

    pub(super) fn status(&self) -> Told {
        let now = now();
        let send_error = |announced| self.send_error(announced);
        let begun = || self.announced.iter().filter(|(_, announced)| announced.cadence.has_begun());
        let whom = format!("LAN of {}", self.interface);
        let audience = |announced: &Announced| vec![Audience { whom: whom.clone(), since: announced.since }];
        let reached = begun().filter(|(_, announced)| send_error(announced).is_none());
        let mut told = Told {
            outstanding: self.taken_over.iter().filter(|(_, until)| now < **until).map(|(vip, _)| *vip).collect(),
            out: begun().filter_map(|(vip, announced)| Some((*vip, announced.term?))).collect(),
            audience: reached.map(|(vip, announced)| (*vip, audience(announced))).collect(),
            ..Told::default()
        };
        for (vip, announced) in &self.announced {
            if announced.is_contested || self.is_cut_off(announced, now) {
                told.heard.insert(*vip);
            }
            let conflict = announced.conflict.as_ref().filter(|conflict| now < conflict.seen_at + CONFLICT_TTL);
            let remark = match send_error(announced) {
                Some(why) => {
                    // The health check already reports carrier loss on a watched interface.
                    if !self.is_watched || self.lan.is_ok() || self.retry_at.is_some() {
                        told.untold.insert(*vip, why.clone());
                    }
                    Some(format!("cannot announce by ARP/NDP: {why}"))
                }
                None => conflict.map(|conflict| format!("address conflict: {}", conflict.text)),
            };
            told.remarks.extend(remark.map(|remark| (*vip, remark)));
        }
        told
    }

    fn send_error<'a>(&'a self, announced: &'a Announced) -> Option<&'a String> {
        self.lan.as_ref().err().or(announced.failure.as_ref())
    }

    /// Sends and receives until the state may have changed. Returns `false` if the link watch has stopped.
    pub(super) async fn changed(&mut self) -> bool {
        loop {
            let next = self.next();
            tokio::select! {
                heard = heard(&self.lan) => match heard {
                    Ok(heard) => if self.handle_claims(&heard) { return true },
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
                more = self.settings.links.changed() => match more {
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

async fn respond(responders: &Responders, announced: &BTreeMap<Vip, Announced>) -> std::io::Error {
    responders.serve(|target| announced.get(&Vip::new(target)).is_some_and(|vip| !vip.until.is_over(now()))).await
}

async fn heard(lan: &Result<Lan, String>) -> std::io::Result<Vec<ObservedClaim>> {
    match lan {
        Ok(lan) => lan.receive_claims().await,
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(millis))
    }

    fn announced(count: usize, is_ending: bool) -> Announced {
        let mut announced = Announced { is_ending, ..Announced::new(&Announcement::new(Until::At(at(10_000))), at(0)) };
        (0..count).for_each(|_| announced.cadence.sent(at(0), Duration::from_secs(3)));
        announced
    }

    #[test]
    fn nothing_is_announced_after_expiry_or_repeated_during_a_handover() {
        let may = |(now, count, is_ending)| announced(count, is_ending).may_announce(at(now));
        assert_eq!([(9999, 5, false), (9999, 0, true)].map(may), [true; 2]);
        assert_eq!([(10_000, 0, false), (9999, 1, true)].map(may), [false; 2]);
    }

    #[tokio::test]
    async fn a_short_carrier_loss_ends_a_handover_but_not_a_holdover() {
        let (_links, links) = watch::channel(Links::new());
        let mut arp =
            LinkAnnouncer::new("eth0", true, ArpSettings::new(Duration::from_secs(3), Duration::ZERO, links)).unwrap();
        let handover = Announcement { tenure: Tenure::Ending, ..Announcement::new(Until::Forever) };
        let mut holdover = handover.clone();
        holdover.preference.med = Some(u32::MAX);
        let [handed_over, held_over] = [1, 2].map(|last| Vip::new([192, 0, 2, last].into()));
        arp.apply(&[(handed_over, &handover), (held_over, &holdover)], &BTreeSet::new());
        arp.lost_at = Some(now());
        assert_eq!(arp.status().heard, [handed_over].into());
        arp.lost_at = Some(now().saturating_sub(MAX_FLAP));
        assert_eq!(arp.status().heard, [handed_over, held_over].into());
    }

    #[tokio::test]
    async fn what_tells_more_of_another_machine_replaces_what_is_said_of_it() {
        let (_links, links) = watch::channel(Links::new());
        let mut arp =
            LinkAnnouncer::new("eth0", true, ArpSettings::new(Duration::from_secs(3), Duration::ZERO, links)).unwrap();
        let address = IpAddr::from([192, 0, 2, 7]);
        let mac = Mac([2, 0, 0, 0, 0, 7]);
        arp.announced.insert(Vip::new(address), announced(5, false));
        let mut says = |claim| {
            arp.handle_claims(&[ObservedClaim { address, mac, claim }]);
            arp.announced
                .values()
                .filter_map(|announced| announced.conflict.as_ref())
                .map(|conflict| conflict.claim)
                .collect::<Vec<_>>()
        };
        assert_eq!(says(ClaimKind::Answered), [ClaimKind::Answered]);
        assert_eq!(says(ClaimKind::AnnouncedByKubeVip), [ClaimKind::AnnouncedByKubeVip]);
        assert_eq!(says(ClaimKind::Answered), [ClaimKind::AnnouncedByKubeVip]);
    }
}
