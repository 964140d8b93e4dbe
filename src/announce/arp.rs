//! Announces VIPs on one interface with gratuitous ARP and unsolicited Neighbor Advertisements.
//!
//! ARP has no withdrawal, and the kernel answers for a bound address even if vipcast is dead, so addresses expire with
//! the lease ([`super::Announcer`]). During a handover, an announcement from another host completes the move. At any
//! other time it is a conflict, and the VIP is announced again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use tokio::sync::watch;

use super::medium::{Audience, Medium, Order, Orders, Told};
use crate::clock::{Timer, now};
use crate::net::lan::{Claim, Heard, name_of};
use crate::net::{Lan, Links, Mac, NdpResponder, without_carrier};
use crate::time::{Instant, Until};
use crate::vip::{Announcement, Tenure, Vip};

/// The delays between the first announcements, which cover packet loss and slow MAC learning.
const INITIAL_INTERVALS: [Duration; 4] =
    [Duration::from_millis(50), Duration::from_millis(250), Duration::from_millis(700), Duration::from_secs(1)];
/// Periodic announcements are spread over this many groups: switches may drop bursts, but each group costs a wakeup.
const GROUPS: u32 = 30;
/// The delay before defending an address. A new leader's announcement may arrive before the Lease update.
const DEFEND_DELAY: Duration = Duration::from_millis(50);
/// The minimum interval between defenses. Switches may disable a port that exceeds an ARP rate limit.
const DEFEND_INTERVAL: Duration = Duration::from_secs(1);
/// When a socket that failed is opened again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an address stays bound after the successor announces it, for packets in flight. It is shorter than the
/// successor's first repeat, which corrects any replies sent meanwhile.
const HANDOVER_GRACE: Duration = Duration::from_millis(30);
/// How long a conflict is reported after its last packet.
const CONFLICT_TTL: Duration = Duration::from_secs(30);

/// The ARP and NDP announcer for one interface.
#[derive(Debug)]
pub struct Arp {
    interface: String,
    /// Whether the node's health check already covers this interface's carrier.
    is_watched: bool,
    /// The interval of periodic announcements.
    every: Duration,
    /// The lease duration, for which the previous leader's kernel may still answer.
    lease: Duration,
    links: watch::Receiver<Links>,
    /// The sockets, or the reason why they are unavailable.
    lan: Result<Lan, String>,
    /// When to reopen the sockets after a failure.
    retry_at: Option<Instant>,
    announced: BTreeMap<Vip, Announced>,
    /// VIPs taken by the successor, each with the end of its grace period.
    gone: BTreeMap<Vip, Instant>,
    /// The VIPs that are bound on `lo`, for which the kernel does not answer Neighbor Solicitations.
    relocated: BTreeSet<Ipv6Addr>,
    responder: Option<NdpResponder>,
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
    /// When announcements began.
    since: Instant,
    /// Announcements sent since the last change of term or link.
    count: usize,
    next: Instant,
    /// Whether another host claimed the address since the last announcement.
    is_contested: bool,
    /// When the address was last defended.
    defended_at: Option<Instant>,
    conflict: Option<Conflict>,
    /// The last send error.
    failure: Option<String>,
}

impl Announced {
    /// Returns whether an announcement is due, and schedules the next. None is due after expiry, and none is repeated
    /// during a handover. Periodic announcements are sent at offset `turn` within each interval `every`.
    fn is_due(&mut self, now: Instant, every: Duration, turn: Duration) -> bool {
        if now < self.next {
            return false;
        }
        self.next = match INITIAL_INTERVALS.get(self.count) {
            Some(soon) => now + *soon,
            None => {
                let first = Instant::from_boot(turn);
                let passed = (now - first).as_millis() / every.as_millis().max(1);
                first + every * u32::try_from(passed + 1).unwrap_or(u32::MAX)
            }
        };
        !self.until.is_over(now) && (self.count == 0 || !self.is_ending)
    }
}

/// Another machine that has the same address.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Conflict {
    mac: Mac,
    claim: Claim,
    /// Whether the host is probably the previous or next leader.
    is_expected: bool,
    heard: Instant,
    text: String,
}

impl Arp {
    /// Creates the announcer for an interface. `is_watched` is set if the node's health check covers its carrier. Must
    /// be called inside a tokio runtime.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub fn new(
        interface: &str,
        is_watched: bool,
        every: Duration,
        lease: Duration,
        links: watch::Receiver<Links>,
    ) -> std::io::Result<Self> {
        let (announced, gone) = Default::default();
        let mut arp = Self {
            interface: interface.to_owned(),
            is_watched,
            every,
            lease,
            links,
            lan: Err(String::new()),
            retry_at: None,
            announced,
            gone,
            relocated: BTreeSet::new(),
            responder: None,
            timer: Timer::new()?,
        };
        arp.update_link();
        Ok(arp)
    }

    /// Applies link changes and announces all VIPs again when the link recovers. Returns whether the state changed.
    fn update_link(&mut self) -> bool {
        let found = {
            let links = self.links.borrow_and_update();
            let link = links.iter().find(|(_, link)| link.is_named(&self.interface));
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
            (Ok((index, mac)), Ok(lan)) if lan.is(index, mac) => return false,
            (Err(why), Err(known)) if why == *known => return false,
            (Ok((index, mac)), _) => {
                self.open(index, mac);
                self.listen();
                let now = now();
                self.announced.values_mut().for_each(|announced| (announced.count, announced.next) = (0, now));
                self.send_due();
            }
            (Err(why), _) => (self.lan, self.retry_at) = (Err(why), None),
        }
        self.responder = None;
        self.update_responder();
        true
    }

    /// Answers Neighbor Solicitations for those of the announced VIPs that are in `relocated`.
    pub(super) fn set_relocated(&mut self, relocated: &BTreeSet<IpAddr>) {
        let announced = relocated.iter().filter(|address| self.announced.contains_key(&Vip::new(**address)));
        self.relocated = announced.filter_map(|ip| if let IpAddr::V6(v6) = ip { Some(*v6) } else { None }).collect();
        self.update_responder();
    }

    fn update_responder(&mut self) {
        if self.responder.as_ref().is_some_and(|responder| *responder.targets() == self.relocated) {
            return;
        }
        let lan = self.lan.as_ref().ok().filter(|_| !self.relocated.is_empty());
        match lan.map(|lan| lan.responder(self.relocated.clone())).transpose() {
            Ok(responder) => self.responder = responder,
            Err(error) => self.fail(&error),
        }
    }

    fn open(&mut self, index: u32, mac: Mac) {
        match Lan::open(&self.interface, index, mac) {
            Ok(lan) => (self.lan, self.retry_at) = (Ok(lan), None),
            Err(error) => self.fail(&error),
        }
    }

    fn fail(&mut self, error: &std::io::Error) {
        let hint = match error.kind() {
            std::io::ErrorKind::PermissionDenied => " (add the NET_RAW capability)",
            _ => "",
        };
        self.responder = None;
        let why = format!("{error}{hint}");
        if self.lan.as_ref().err() != Some(&why) {
            tracing::warn!(
                interface = self.interface,
                reason = why,
                event = "lan_socket_failed",
                "ARP/NDP socket failed; retrying"
            );
        }
        (self.lan, self.retry_at) = (Err(why), Some(now() + RETRY_INTERVAL));
    }

    fn listen(&self) {
        let addresses: Vec<IpAddr> = self.announced.keys().map(|vip| vip.address()).collect();
        if let Ok(lan) = &self.lan
            && let Err(error) = lan.listen_for(&addresses)
        {
            tracing::warn!(reason = %error, event = "conflict_detection_failed", "failed to enable address conflict detection");
        }
    }

    /// Sends the announcements that are due. Returns whether the reported state changed.
    fn send_due(&mut self) -> bool {
        let (now, was_failing) = (now(), self.is_failing());
        let Ok(lan) = &mut self.lan else { return false };
        if was_failing {
            lan.complete(&self.interface);
        }
        let mut known: BTreeSet<String> =
            self.announced.values().filter_map(|announced| announced.failure.clone()).collect();
        let (mut new, mut changed) = (0, false);
        let count = u32::try_from(self.announced.len()).unwrap_or(u32::MAX);
        for ((vip, announced), number) in self.announced.iter_mut().zip(1_u32..) {
            let group = number.saturating_mul(GROUPS).div_ceil(count);
            if !announced.is_due(now, self.every, self.every * group / GROUPS) {
                continue;
            }
            if let Err(error) = lan.announce(vip.address()) {
                let reason = error.to_string();
                if known.insert(reason.clone()) {
                    tracing::warn!(interface = self.interface, %vip, reason, event = "garp_failed", "failed to send gratuitous ARP or Neighbor Advertisement; retrying");
                }
                announced.next = now + RETRY_INTERVAL;
                changed |= announced.failure.replace(reason).is_none();
                continue;
            }
            changed |= announced.failure.take().is_some() | announced.is_contested;
            // Probe for passive duplicates, but not at first, while the previous leader may still answer.
            if announced.count > INITIAL_INTERVALS.len() && !announced.is_contested {
                let _ = lan.ask(vip.address());
            }
            new += usize::from(announced.count == 0);
            (announced.count, announced.is_contested) = (announced.count.saturating_add(1), false);
        }
        if new > 0 {
            tracing::info!(
                interface = self.interface,
                vips = new,
                event = "garp_sent",
                "sent gratuitous ARP or Neighbor Advertisement"
            );
        }
        if was_failing && !self.is_failing() {
            tracing::info!(interface = self.interface, event = "garp_recovered", "ARP/NDP announcements recovered");
        }
        changed
    }

    /// Whether any VIP cannot be announced.
    fn is_failing(&self) -> bool {
        self.lan.is_err() || self.announced.values().any(|announced| announced.failure.is_some())
    }

    /// Handles other hosts' claims to the VIPs. Returns whether the reported state changed.
    fn handle_claims(&mut self, heard: &[Heard]) -> bool {
        let (now, lease) = (now(), self.lease);
        // Ignore this host's other interfaces on the same LAN.
        let own: BTreeSet<Mac> = self.links.borrow().values().filter_map(|link| link.mac).collect();
        let mut changed = false;
        for other in heard.iter().filter(|heard| !own.contains(&heard.mac)) {
            let Heard { address, mac, claim } = other;
            let Some(announced) = self.announced.get_mut(&Vip::new(*address)) else { continue };
            changed |= !announced.is_contested;
            tracing::debug!(vip = %address, %mac, ?claim, event = "address_seen", "another host claimed the VIP");
            announced.is_contested = true;
            let rested = announced.defended_at.map_or(now, |last| last + DEFEND_INTERVAL);
            let at = rested.max(now + DEFEND_DELAY);
            if at < announced.next {
                (announced.next, announced.defended_at) = (at, Some(at));
            }
            // The previous leader's address has not expired yet, or the successor has bound it.
            let is_expected = now < announced.since + lease || announced.is_ending;
            let is_known = |conflict: &Conflict| {
                let is_same = (conflict.mac, conflict.is_expected) == (*mac, is_expected);
                is_same && conflict.claim >= *claim && now < conflict.heard + CONFLICT_TTL
            };
            if let Some(conflict) = announced.conflict.as_mut().filter(|conflict| is_known(conflict)) {
                conflict.heard = now;
                continue;
            }
            let text = conflict(other, is_expected);
            if !is_expected {
                tracing::warn!(vip = %address, event = "address_conflict", "address conflict: {text}");
            }
            announced.conflict = Some(Conflict { mac: *mac, claim: *claim, is_expected, heard: now, text });
        }
        changed
    }

    /// Whether no VIP is announced or in its handover grace period.
    pub(super) fn is_idle(&self) -> bool {
        self.announced.is_empty() && self.gone.is_empty()
    }

    fn next(&self) -> Option<Instant> {
        match &self.lan {
            Ok(_) => self.announced.values().map(|announced| announced.next).chain(self.gone.values().copied()).min(),
            Err(_) => self.retry_at,
        }
    }
}

/// Describes the conflicting host and the remedy.
fn conflict(&Heard { address, mac, claim }: &Heard, is_expected: bool) -> String {
    let who = match claim {
        _ if is_expected => "also has the VIP; this is expected during a leader change",
        Claim::AnnouncedByKubeVip => {
            "announces the VIP and appears to run kube-vip or MetalLB; stop it and remove the address from that host"
        }
        Claim::Announced => "announces the VIP without holding the lease; remove the address from that host",
        Claim::Answered => {
            "answers for the VIP (an unknown host, or a node where kube-vip crashed); remove the address from that \
             host"
        }
    };
    format!("{} {who}", name_of(mac, address))
}

impl Medium for Arp {
    fn tell(&mut self, orders: &Orders) {
        let (now, before) = (now(), self.announced.len());
        let announced = orders.iter().filter_map(|(vip, order)| match order {
            Order::Announce(announcement) => Some((vip, announcement)),
            Order::KeepLeftover | Order::HandsOff => None,
        });
        let new = |&Announcement { term, until, .. }: &Announcement| Announced {
            term,
            until,
            is_ending: false,
            since: now,
            count: 0,
            next: now,
            is_contested: false,
            defended_at: None,
            conflict: None,
            failure: None,
        };
        let mut is_other = false;
        for (vip, announcement) in announced {
            let announced = self.announced.entry(*vip).or_insert_with(|| {
                is_other = true;
                new(announcement)
            });
            if announced.term != announcement.term {
                *announced = new(announcement);
            }
            let is_ending = announcement.tenure == Tenure::Ending;
            // A claim received before the handover began is not the successor's.
            announced.is_contested &= announced.is_ending || !is_ending;
            (announced.until, announced.is_ending) = (announcement.until, is_ending);
        }
        for (vip, announced) in
            self.announced.extract_if(.., |vip, _| !matches!(orders.get(vip), Some(Order::Announce(_))))
        {
            if announced.is_ending && announced.is_contested {
                self.gone.insert(vip, now + HANDOVER_GRACE);
            }
        }
        self.gone.retain(|_, until| now < *until);
        if is_other || self.announced.len() != before {
            self.listen();
        }
        self.send_due();
    }

    fn told(&mut self) -> Option<Told> {
        let now = now();
        let outstanding = self.gone.iter().filter(|(_, until)| now < **until).map(|(vip, _)| *vip).collect();
        let mut told = Told { outstanding, ..Told::default() };
        for (vip, announced) in &self.announced {
            let why_untold = self.lan.as_ref().err().or(announced.failure.as_ref());
            // A node that cannot reach the LAN need not wait for the successor's announcement.
            if announced.is_contested || why_untold.is_some() {
                told.heard.insert(*vip);
            }
            if announced.count > 0 {
                told.out.extend(announced.term.map(|term| (*vip, term)));
            }
            if announced.count > 0 && why_untold.is_none() {
                let whom = format!("LAN of {}", self.interface);
                told.audience.insert(*vip, vec![Audience { whom, since: announced.since }]);
            }
            let conflict = announced.conflict.as_ref().filter(|conflict| now < conflict.heard + CONFLICT_TTL);
            let remark = match why_untold {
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
        Some(told)
    }

    async fn changed(&mut self) -> bool {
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
                error = respond(self.responder.as_ref(), &self.announced) => {
                    self.fail(&error);
                    return true;
                }
                more = self.links.changed() => match more {
                    Ok(()) => if self.update_link() { return true },
                    Err(_) => return false,
                },
                () = self.timer.until(next) => {
                    let changed = if self.lan.is_ok() { self.send_due() } else { self.update_link() };
                    if changed || !self.gone.is_empty() {
                        return true;
                    }
                }
            }
        }
    }
}

async fn respond(responder: Option<&NdpResponder>, announced: &BTreeMap<Vip, Announced>) -> std::io::Error {
    let Some(responder) = responder else { return std::future::pending().await };
    responder.serve(|target| announced.get(&Vip::new(target.into())).is_some_and(|vip| !vip.until.is_over(now()))).await
}

async fn heard(lan: &Result<Lan, String>) -> std::io::Result<Vec<Heard>> {
    match lan {
        Ok(lan) => lan.heard().await,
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
        Announced {
            term: Some(1),
            until: Until::At(at(10_000)),
            is_ending,
            since: at(0),
            count,
            next: at(5000),
            is_contested: false,
            defended_at: None,
            conflict: None,
            failure: None,
        }
    }

    #[test]
    fn it_is_said_often_at_first_and_never_after_the_end_or_over_the_next_holder() {
        let say = |now, count, is_ending| {
            let mut announced = announced(count, is_ending);
            (announced.is_due(at(now), Duration::from_secs(3), Duration::from_millis(1500)), announced.next)
        };
        assert_eq!(say(4999, 0, false), (false, at(5000)));
        let next = [5050, 5250, 7500, 7500].map(|next| (true, at(next)));
        assert_eq!([0, 1, 4, 5].map(|count| say(5000, count, false)), next);
        assert_eq!([0, 1].map(|count| say(5000, count, true)), [(true, at(5050)), (false, at(5250))]);
        // It keeps its turn, however late it is.
        assert_eq!(say(10_000, 5, false), (false, at(10_500)));
    }

    #[tokio::test]
    async fn what_tells_more_of_another_machine_replaces_what_is_said_of_it() {
        let (_links, links) = watch::channel(Links::new());
        let mut arp = Arp::new("eth0", true, Duration::from_secs(3), Duration::ZERO, links).unwrap();
        let (address, mac) = (IpAddr::from([192, 0, 2, 7]), Mac([2, 0, 0, 0, 0, 7]));
        arp.announced.insert(Vip::new(address), announced(5, false));
        let mut says = |claim| {
            arp.handle_claims(&[Heard { address, mac, claim }]);
            arp.announced
                .values()
                .filter_map(|announced| announced.conflict.as_ref())
                .map(|conflict| conflict.claim)
                .collect::<Vec<_>>()
        };
        assert_eq!(says(Claim::Answered), [Claim::Answered]);
        assert_eq!(says(Claim::AnnouncedByKubeVip), [Claim::AnnouncedByKubeVip]);
        assert_eq!(says(Claim::Answered), [Claim::AnnouncedByKubeVip]);
    }
}
