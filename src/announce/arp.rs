//! The LAN as a way to tell the world: gratuitous ARP, and unsolicited Neighbor Advertisements.
//!
//! What neighbours know cannot be taken back, and while an address is bound the kernel answers for it, whoever lives. So it is
//! bound for no longer than this node is entitled to it ([`super::Announcer`]). When another machine is heard to have one
//! that was handed to it, it has gone there; from anybody else it is taken back by saying so again.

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

/// After so long it is said again: a packet may be lost, and a switch take its time to learn the way.
const FIRST: [Duration; 4] =
    [Duration::from_millis(50), Duration::from_millis(250), Duration::from_millis(700), Duration::from_secs(1)];
/// In so many groups the addresses are said in the long run, one after the other: switches may drop what comes in bursts, and
/// each group wakes this process.
const GROUPS: u32 = 30;
/// How soon another machine is contradicted: who has the lease now may be heard before we know.
const CONTRADICTED: Duration = Duration::from_millis(50);
/// And how often at most: switches close a port that says too much.
const CONTRADICTED_EVERY: Duration = Duration::from_secs(1);
/// When a socket that failed is opened again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an address stays after the next holder was heard: what was sent here before that may still be on its way. Shorter
/// than it takes the next holder to say it again, to whom this one answered meanwhile.
const LINGERS: Duration = Duration::from_millis(30);
/// How long another machine counts as one that has the address after it was last heard.
const REMEMBERED: Duration = Duration::from_secs(30);

/// The LAN on one interface.
#[derive(Debug)]
pub struct Arp {
    interface: String,
    /// Whether this node's fitness goes by the carrier of that interface.
    is_watched: bool,
    /// From one announcement to the next, after the first ones.
    every: Duration,
    /// How long others wait for the lease: a former holder's kernel may answer for as long.
    lease: Duration,
    links: watch::Receiver<Links>,
    /// `Err`: why it is not told.
    lan: Result<Lan, String>,
    /// When it is opened again, where that failed and the link is there.
    again_at: Option<Instant>,
    said: BTreeMap<Vip, Spoken>,
    /// What went to the next holder, and until when packets for it may still come.
    gone: BTreeMap<Vip, Instant>,
    /// The VIPs that are bound on `lo`, for which the kernel does not answer Neighbor Solicitations.
    relocated: BTreeSet<Ipv6Addr>,
    responder: Option<NdpResponder>,
    timer: Timer,
}

/// An address that this node has.
#[derive(Clone, Debug)]
struct Spoken {
    term: Option<u64>,
    /// When the entitlement ends.
    until: Until,
    /// The next holder may be heard at any moment.
    is_ending: bool,
    /// Since when this machine says so.
    since: Instant,
    /// How often, since there was something new.
    count: usize,
    next: Instant,
    /// Another machine was heard since it was last said.
    is_heard: bool,
    /// When one was last contradicted.
    contradicted: Option<Instant>,
    rival: Option<Rival>,
    /// Why it could not be said last.
    failure: Option<String>,
}

impl Spoken {
    /// Whether it is to be said at `now`; the next time is set. Who wakes up after its end says nothing more, whatever it has
    /// to do first; and the last word in a handover is the next holder's. After the first times it is said in its group's
    /// `turn`: so long after each multiple of `every`.
    fn is_due(&mut self, now: Instant, every: Duration, turn: Duration) -> bool {
        if now < self.next {
            return false;
        }
        self.next = match FIRST.get(self.count) {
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
struct Rival {
    mac: Mac,
    claim: Claim,
    /// It was no surprise.
    is_expected: bool,
    heard: Instant,
    text: String,
}

impl Arp {
    /// On this interface, which `links` has as it is. `is_watched`: whether this node's fitness goes by its carrier. Must
    /// be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel gives no timer.
    pub fn new(
        interface: &str,
        is_watched: bool,
        every: Duration,
        lease: Duration,
        links: watch::Receiver<Links>,
    ) -> std::io::Result<Self> {
        let (said, gone) = Default::default();
        let mut arp = Self {
            interface: interface.to_owned(),
            is_watched,
            every,
            lease,
            links,
            lan: Err(String::new()),
            again_at: None,
            said,
            gone,
            relocated: BTreeSet::new(),
            responder: None,
            timer: Timer::new()?,
        };
        arp.look_at_link();
        Ok(arp)
    }

    /// Follows the link; one that comes back is told everything again. Whether anything is other than before.
    fn look_at_link(&mut self) -> bool {
        let found = {
            let links = self.links.borrow_and_update();
            let link = links.iter().find(|(_, link)| link.is_named(&self.interface));
            link.map(|(index, link)| (*index, without_carrier(&links, *index), link.mac))
        };
        let name = &self.interface;
        let there = match found {
            None => Err(format!("there is no interface {name}")),
            Some((_, Some(dark), _)) => Err(format!("no carrier on {dark}")),
            Some((_, None, None)) => Err(format!("{name} is no Ethernet")),
            Some((index, None, Some(mac))) => Ok((index, mac)),
        };
        match (there, &self.lan) {
            (Ok((index, mac)), Ok(lan)) if lan.is(index, mac) => return false,
            (Err(why), Err(known)) if why == *known => return false,
            (Ok((index, mac)), _) => {
                self.open(index, mac);
                self.listen();
                let now = now();
                self.said.values_mut().for_each(|said| (said.count, said.next) = (0, now));
                self.speak();
            }
            (Err(why), _) => (self.lan, self.again_at) = (Err(why), None),
        }
        self.responder = None;
        self.update_responder();
        true
    }

    /// Answers Neighbor Solicitations for those of the announced VIPs that are in `relocated`.
    pub(super) fn set_relocated(&mut self, relocated: &BTreeSet<IpAddr>) {
        let announced = relocated.iter().filter(|address| self.said.contains_key(&Vip::new(**address)));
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
            Ok(lan) => (self.lan, self.again_at) = (Ok(lan), None),
            Err(error) => self.fail(&error),
        }
    }

    fn fail(&mut self, error: &std::io::Error) {
        let hint = match error.kind() {
            std::io::ErrorKind::PermissionDenied => " (it needs the capability NET_RAW)",
            _ => "",
        };
        self.responder = None;
        let why = format!("{error}{hint}");
        if self.lan.as_ref().err() != Some(&why) {
            tracing::warn!(
                interface = self.interface,
                reason = why,
                event = "lan_socket_failed",
                "failed to speak to the LAN; trying again"
            );
        }
        (self.lan, self.again_at) = (Err(why), Some(now() + RETRY_INTERVAL));
    }

    fn listen(&self) {
        let addresses: Vec<IpAddr> = self.said.keys().map(|vip| vip.address()).collect();
        if let Ok(lan) = &self.lan
            && let Err(error) = lan.listen_for(&addresses)
        {
            tracing::warn!(reason = %error, event = "conflict_detection_failed", "other machines that have a virtual IP are not heard");
        }
    }

    /// Says what is due; whether that changed what is to be told of it.
    fn speak(&mut self) -> bool {
        let (now, was_mute) = (now(), self.is_mute());
        let Ok(lan) = &mut self.lan else { return false };
        if was_mute {
            lan.complete(&self.interface);
        }
        let mut known: BTreeSet<String> = self.said.values().filter_map(|said| said.failure.clone()).collect();
        let (mut new, mut is_news) = (0, false);
        let count = u32::try_from(self.said.len()).unwrap_or(u32::MAX);
        for ((vip, said), number) in self.said.iter_mut().zip(1_u32..) {
            let group = number.saturating_mul(GROUPS).div_ceil(count);
            if !said.is_due(now, self.every, self.every * group / GROUPS) {
                continue;
            }
            if let Err(error) = lan.announce(vip.address()) {
                let reason = error.to_string();
                if known.insert(reason.clone()) {
                    tracing::warn!(interface = self.interface, %vip, reason, event = "garp_failed", "failed to tell neighbours of a virtual IP; trying again");
                }
                said.next = now + RETRY_INTERVAL;
                is_news |= said.failure.replace(reason).is_none();
                continue;
            }
            is_news |= said.failure.take().is_some() | said.is_heard;
            // Who has it too and says nothing answers. At first a former holder may still do so by right.
            if said.count > FIRST.len() && !said.is_heard {
                let _ = lan.ask(vip.address());
            }
            new += usize::from(said.count == 0);
            (said.count, said.is_heard) = (said.count.saturating_add(1), false);
        }
        if new > 0 {
            tracing::info!(interface = self.interface, vips = new, event = "garp_sent", "neighbours told");
        }
        if was_mute && !self.is_mute() {
            tracing::info!(
                interface = self.interface,
                event = "garp_recovered",
                "neighbours can be told of all virtual IPs again"
            );
        }
        is_news
    }

    /// Whether there is something that the LAN cannot be told.
    fn is_mute(&self) -> bool {
        self.lan.is_err() || self.said.values().any(|said| said.failure.is_some())
    }

    /// Takes in what other machines say; whether that is news.
    fn hear(&mut self, heard: &[Heard]) -> bool {
        let (now, lease) = (now(), self.lease);
        // The kernel answers by every interface that it has to this LAN.
        let own: BTreeSet<Mac> = self.links.borrow().values().filter_map(|link| link.mac).collect();
        let mut is_news = false;
        for other in heard.iter().filter(|heard| !own.contains(&heard.mac)) {
            let Heard { address, mac, claim } = other;
            let Some(said) = self.said.get_mut(&Vip::new(*address)) else { continue };
            is_news |= !said.is_heard;
            tracing::debug!(vip = %address, %mac, ?claim, event = "address_seen", "another machine has this virtual IP");
            said.is_heard = true;
            let rested = said.contradicted.map_or(now, |last| last + CONTRADICTED_EVERY);
            let at = rested.max(now + CONTRADICTED);
            if at < said.next {
                (said.next, said.contradicted) = (at, Some(at));
            }
            // A former holder's time runs out, or the next one is here.
            let is_expected = now < said.since + lease || said.is_ending;
            let is_known = |rival: &Rival| {
                let is_same = (rival.mac, rival.is_expected) == (*mac, is_expected);
                is_same && rival.claim >= *claim && now < rival.heard + REMEMBERED
            };
            if let Some(rival) = said.rival.as_mut().filter(|rival| is_known(rival)) {
                rival.heard = now;
                continue;
            }
            let text = rival(other, is_expected);
            if !is_expected {
                tracing::warn!(vip = %address, event = "address_conflict", "another machine has this virtual IP too: {text}");
            }
            said.rival = Some(Rival { mac: *mac, claim: *claim, is_expected, heard: now, text });
        }
        is_news
    }

    /// Whether nobody is told of anything, nor was a moment ago.
    pub(super) fn is_idle(&self) -> bool {
        self.said.is_empty() && self.gone.is_empty()
    }

    fn next(&self) -> Option<Instant> {
        match &self.lan {
            Ok(_) => self.said.values().map(|said| said.next).chain(self.gone.values().copied()).min(),
            Err(_) => self.again_at,
        }
    }
}

/// Who another machine most likely is, as a clause.
fn rival(&Heard { address, mac, claim }: &Heard, is_expected: bool) -> String {
    let who = match claim {
        _ if is_expected => "has it: the last holder, whose time runs out, or the next",
        Claim::AnnouncedByKubeVip => {
            "announces it as kube-vip and MetalLB do: stop that program there, and remove the address"
        }
        Claim::Announced => "announces it, and is not the next holder of the lease; remove the address there",
        Claim::Answered => "answers for it: a node whose kube-vip died, or a stranger; remove the address there",
    };
    format!("{} {who}", name_of(mac, address))
}

impl Medium for Arp {
    fn tell(&mut self, orders: &Orders) {
        let (now, before) = (now(), self.said.len());
        let announced = orders.iter().filter_map(|(vip, order)| match order {
            Order::Announce(announcement) => Some((vip, announcement)),
            Order::KeepLeftover | Order::HandsOff => None,
        });
        let new = |&Announcement { term, until, .. }: &Announcement| Spoken {
            term,
            until,
            is_ending: false,
            since: now,
            count: 0,
            next: now,
            is_heard: false,
            contradicted: None,
            rival: None,
            failure: None,
        };
        let mut is_other = false;
        for (vip, announcement) in announced {
            let said = self.said.entry(*vip).or_insert_with(|| {
                is_other = true;
                new(announcement)
            });
            if said.term != announcement.term {
                *said = new(announcement);
            }
            let is_ending = announcement.tenure == Tenure::Ending;
            // Whoever was heard before is not the next holder.
            said.is_heard &= said.is_ending || !is_ending;
            (said.until, said.is_ending) = (announcement.until, is_ending);
        }
        for (vip, said) in self.said.extract_if(.., |vip, _| !matches!(orders.get(vip), Some(Order::Announce(_)))) {
            if said.is_ending && said.is_heard {
                self.gone.insert(vip, now + LINGERS);
            }
        }
        self.gone.retain(|_, until| now < *until);
        if is_other || self.said.len() != before {
            self.listen();
        }
        self.speak();
    }

    fn told(&mut self) -> Option<Told> {
        let now = now();
        let outstanding = self.gone.iter().filter(|(_, until)| now < **until).map(|(vip, _)| *vip).collect();
        let mut told = Told { outstanding, ..Told::default() };
        for (vip, said) in &self.said {
            let why_untold = self.lan.as_ref().err().or(said.failure.as_ref());
            // Where nobody can hear this node, nobody is lost to it either.
            if said.is_heard || why_untold.is_some() {
                told.heard.insert(*vip);
            }
            if said.count > 0 {
                told.out.extend(said.term.map(|term| (*vip, term)));
            }
            if said.count > 0 && why_untold.is_none() {
                let whom = format!("LAN of {}", self.interface);
                told.audience.insert(*vip, vec![Audience { whom, since: said.since }]);
            }
            let rival = said.rival.as_ref().filter(|rival| now < rival.heard + REMEMBERED);
            let remark = match why_untold {
                Some(why) => {
                    // Where the link is at fault its carrier says so.
                    if !self.is_watched || self.lan.is_ok() || self.again_at.is_some() {
                        told.untold.insert(*vip, why.clone());
                    }
                    Some(format!("the LAN is not told: {why}"))
                }
                None => rival.map(|rival| format!("another machine has it too: {}", rival.text)),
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
                    Ok(heard) => if self.hear(&heard) { return true },
                    Err(error) => {
                        self.fail(&error);
                        return true;
                    }
                },
                error = respond(self.responder.as_ref(), &self.said) => {
                    self.fail(&error);
                    return true;
                }
                more = self.links.changed() => match more {
                    Ok(()) => if self.look_at_link() { return true },
                    Err(_) => return false,
                },
                () = self.timer.until(next) => {
                    let is_news = if self.lan.is_ok() { self.speak() } else { self.look_at_link() };
                    if is_news || !self.gone.is_empty() {
                        return true;
                    }
                }
            }
        }
    }
}

async fn respond(responder: Option<&NdpResponder>, announced: &BTreeMap<Vip, Spoken>) -> std::io::Error {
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

    fn spoken(count: usize, is_ending: bool) -> Spoken {
        Spoken {
            term: Some(1),
            until: Until::At(at(10_000)),
            is_ending,
            since: at(0),
            count,
            next: at(5000),
            is_heard: false,
            contradicted: None,
            rival: None,
            failure: None,
        }
    }

    #[test]
    fn it_is_said_often_at_first_and_never_after_the_end_or_over_the_next_holder() {
        let say = |now, count, is_ending| {
            let mut said = spoken(count, is_ending);
            (said.is_due(at(now), Duration::from_secs(3), Duration::from_millis(1500)), said.next)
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
        arp.said.insert(Vip::new(address), spoken(5, false));
        let mut says = |claim| {
            arp.hear(&[Heard { address, mac, claim }]);
            arp.said.values().filter_map(|said| said.rival.as_ref()).map(|rival| rival.claim).collect::<Vec<_>>()
        };
        assert_eq!(says(Claim::Answered), [Claim::Answered]);
        assert_eq!(says(Claim::AnnouncedByKubeVip), [Claim::AnnouncedByKubeVip]);
        assert_eq!(says(Claim::Answered), [Claim::AnnouncedByKubeVip]);
    }
}
