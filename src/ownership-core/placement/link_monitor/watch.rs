//! Decides whom to probe on one link and when, and what the answers mean for this node and for the others.
//!
//! At rest, a node probes only its *witness*, a neighbor that has answered. After two misses it *surveys* the link: it
//! probes up to three neighbors, and any that answers becomes the witness.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::super::recovery::RECOVERY_TIME;
use super::super::report::{LinkReport, Report, Silence, SilenceId};
use super::{LinkProbe, LinkProbeResult, LinkRole, Running, ServiceLink};
use crate::election::elector::Moment;
use vipcast_base::time::Instant;

/// The time between an owner's probes, on up to [`FAST_LINKS`] links. With more, all of them together get as many.
const OWNER_INTERVAL: Duration = Duration::from_millis(500);
const FAST_LINKS: usize = 2;
/// An owner without a witness looks for one after this many of its intervals.
const SEARCH_INTERVALS: u32 = 4;
const STANDBY_INTERVAL: Duration = Duration::from_secs(30);
/// The time between the probes of a lasting silence, for each link that has one.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// The number of misses after which a survey follows.
const WITNESS_MISSES: u32 = 2;
const MAX_PEERS: usize = 2;
const MAX_NEIGHBORS: usize = 3;
/// The time between the members' probes for one silence. All of them probe the same hosts, whose answers count against
/// the ARP limits of their ports.
const MEMBER_SPACING: Duration = Duration::from_millis(200);
/// A silence that is reported this soon after one of this node may have had the same cause.
const REPORT_LAG: Duration = Duration::from_secs(1);
/// The time at which a probe is due that needs to wait for nothing.
const AT_ONCE: Instant = Instant::from_boot(Duration::ZERO);

/// The intervals that grow with the number of links, because VLANs share a switch port and its limit for ARP.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    owner: Duration,
    slow: Duration,
}

impl Pace {
    pub(super) fn of<'a>(watches: impl Iterator<Item = &'a Watch> + Clone) -> Self {
        let owned_count = watches.clone().filter(|watch| watch.link.role == LinkRole::Owner).count();
        let failing_count = watches.filter(|watch| watch.is_in_doubt()).count();
        Self {
            owner: OWNER_INTERVAL * factor(owned_count.max(FAST_LINKS)) / factor(FAST_LINKS),
            slow: SLOW_INTERVAL * factor(failing_count.max(1)),
        }
    }
}

fn factor(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Whose link a probe tests.
#[derive(Clone, Debug)]
pub(super) enum Purpose {
    Own,
    /// That of the node which has reported this silence.
    Other(String, SilenceId),
}

/// How far this node's own silence has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Reported,
    /// Another node has had an answer before this time. The fault may have been shared, and have ended since.
    Confirmed(Instant),
    Dead,
}

/// The silence of another node.
#[derive(Clone, Debug)]
struct ForeignSilence {
    id: SilenceId,
    /// The address of that node.
    host: Option<IpAddr>,
    neighbors: Vec<IpAddr>,
    /// Whether that node still counts its link as working.
    is_undecided: bool,
    seen_at: Instant,
    /// How many members on this LAN probe before this node.
    rank: usize,
    probed_at: Option<Instant>,
    is_confirmed: bool,
}

/// What this node knows about one link.
#[derive(Clone, Debug)]
pub(super) struct Watch {
    pub(super) link: ServiceLink,
    /// `None` until a neighbor has answered.
    witness: Option<IpAddr>,
    /// The addresses of the other members that this node probes.
    peers: Vec<IpAddr>,
    /// The addresses of all other members on this LAN, and the number of those members.
    member_addresses: BTreeSet<IpAddr>,
    member_count: usize,
    /// The other neighbors that the kernel knew at the last miss.
    known: Vec<IpAddr>,
    /// The neighbors in the previous process's silence, until a probe succeeds. The kernel may have forgotten them.
    inherited: Vec<IpAddr>,
    is_survey_due: bool,
    /// The number of consecutive probes without an answer.
    misses: u32,
    probed_at: Option<Instant>,
    /// When a survey last failed.
    failed_at: Option<Instant>,
    silence: Option<(Silence, Stage)>,
    /// The silences of other nodes, by node name.
    foreign: BTreeMap<String, ForeignSilence>,
}

impl Watch {
    pub(super) const fn new(link: ServiceLink) -> Self {
        Self {
            link,
            witness: None,
            peers: Vec::new(),
            member_addresses: BTreeSet::new(),
            member_count: 0,
            known: Vec::new(),
            inherited: Vec::new(),
            is_survey_due: false,
            misses: 0,
            probed_at: None,
            failed_at: None,
            silence: None,
            foreign: BTreeMap::new(),
        }
    }

    /// Applies the link, and the reports of the live members apart from `node`, which is this node.
    pub(super) fn update(&mut self, now: Instant, node: &str, link: ServiceLink, others: &[&Report]) {
        let peers: Vec<IpAddr> = others.iter().filter_map(|other| link.address_of(other)).take(MAX_PEERS).collect();
        if peers != self.peers {
            self.peers = peers;
            self.is_survey_due = true;
            self.probed_at = None;
        }
        self.member_addresses = others.iter().flat_map(|other| link.addresses_of(other)).collect();
        self.member_count = others.iter().filter(|other| link.address_of(other).is_some()).count();
        self.link = link;
        self.follow_foreign_silences(now, others);

        if let Some((silence, stage @ Stage::Reported)) = &mut self.silence {
            let mut reports = others.iter().flat_map(|other| other.profile.link_reports.values());
            if reports.any(|report| report.confirms.get(node) == Some(&silence.id)) {
                *stage = Stage::Confirmed(now);
            }
        }
    }

    fn follow_foreign_silences(&mut self, now: Instant, others: &[&Report]) {
        let mut previous = std::mem::take(&mut self.foreign);
        // The list starts after this node, so the members that follow a reporter in it probe before this node does.
        let mut later_members = self.member_count;
        for other in others {
            later_members -= usize::from(self.link.address_of(other).is_some());
            let Some((report, attachment)) = self.link.find_report(other) else { continue };
            let Some(Silence { id, neighbors }) = &report.silence else { continue };
            let mut silence = previous.remove(&other.node).filter(|known| known.id == *id).unwrap_or_else(|| {
                let neighbors = neighbors.iter().copied().filter(|neighbor| self.link.can_probe(*neighbor));
                ForeignSilence {
                    id: *id,
                    host: self.link.address_of(other),
                    neighbors: neighbors.take(MAX_NEIGHBORS).collect(),
                    is_undecided: true,
                    seen_at: now,
                    rank: later_members,
                    probed_at: None,
                    is_confirmed: false,
                }
            });
            silence.is_undecided = attachment.has_carrier;
            self.foreign.insert(other.node.clone(), silence);
        }
    }

    /// Learns from the report of this node's previous process that neighbors used to answer.
    pub(super) fn inherit(&mut self, stored: &LinkReport) {
        if self.witness.is_none()
            && let Some(silence) = &stored.silence
        {
            self.witness = silence.neighbors.first().copied();
            self.inherited.clone_from(&silence.neighbors);
            self.misses = 0;
            // An earlier probe had no witness, so the next one must not wait for its interval.
            self.probed_at = None;
        }
    }

    /// Whether misses count against this node's link.
    fn can_fall_silent(&self) -> bool {
        self.witness.is_some() && self.link.role != LinkRole::Heartbeats
    }

    /// Whether the last probe has failed, and that matters to this node or to another.
    fn is_in_doubt(&self) -> bool {
        self.misses > 0 && (self.can_fall_silent() || !self.foreign.is_empty())
    }

    /// Whether the next probe of this node's own link is part of a decision, and so cannot wait.
    const fn is_urgent(&self) -> bool {
        self.misses <= WITNESS_MISSES || matches!(self.silence, Some((_, Stage::Confirmed(_))))
    }

    pub(super) fn next_probe(&self, pace: Pace) -> Option<(Instant, Purpose)> {
        let foreign_probes = self.foreign.iter().filter_map(|(node, silence)| {
            Some((self.foreign_probe_at(silence, pace)?, Purpose::Other(node.clone(), silence.id)))
        });
        let own_probe = self.own_probe_at(pace).map(|due_at| (due_at, Purpose::Own));
        own_probe.into_iter().chain(foreign_probes).min_by_key(|(due_at, _)| *due_at)
    }

    fn own_probe_at(&self, pace: Pace) -> Option<Instant> {
        let interval = match self.link.role {
            _ if self.is_in_doubt() && self.is_urgent() => Duration::ZERO,
            _ if self.is_in_doubt() => pace.slow,
            LinkRole::Owner if self.witness.is_some() => pace.owner,
            LinkRole::Owner => pace.owner * SEARCH_INTERVALS,
            LinkRole::Standby => STANDBY_INTERVAL,
            LinkRole::Heartbeats => return None,
        };
        Some(self.probed_at.map_or(AT_ONCE, |probed_at| probed_at + interval))
    }

    fn foreign_probe_at(&self, silence: &ForeignSilence, pace: Pace) -> Option<Instant> {
        if silence.is_confirmed || self.misses > 0 {
            return None;
        }
        let turn = MEMBER_SPACING * factor(silence.rank);
        let due_at = match silence.probed_at {
            None => silence.seen_at + turn,
            Some(probed_at) if silence.is_undecided => {
                probed_at + pace.slow.max(MEMBER_SPACING * factor(self.member_count))
            }
            Some(_) => return None,
        };
        // After a fault of the whole LAN, the ports work again in any order.
        let shared_until = self.failed_at.filter(|failed_at| silence.seen_at <= *failed_at + REPORT_LAG);
        Some(shared_until.map_or(due_at, |until| due_at.max(until + RECOVERY_TIME + turn)))
    }

    pub(super) fn probe(&self, purpose: &Purpose) -> LinkProbe {
        let link = self.link.index;
        let silence = match purpose {
            Purpose::Own => return LinkProbe { link, neighbors: self.own_targets(), is_urgent: self.is_urgent() },
            Purpose::Other(node, _) => self.foreign.get(node),
        };
        let neighbors = silence.iter().flat_map(|silence| silence.host.iter().chain(&silence.neighbors));
        let is_urgent = silence.is_some_and(|silence| silence.probed_at.is_none());
        LinkProbe { link, neighbors: neighbors.copied().collect(), is_urgent }
    }

    /// The witness, or the neighbors of a survey. Members come first, because they do not come and go as clients do.
    /// The last place goes to another host if one is known, because the members may be beyond a split of the LAN.
    fn own_targets(&self) -> Vec<IpAddr> {
        if let Some(witness) = self.witness
            && self.misses < WITNESS_MISSES
            && !self.is_survey_due
        {
            return vec![witness];
        }

        let foreign = self.foreign.values().flat_map(|silence| &silence.neighbors);
        let reported = self.silence.iter().flat_map(|(silence, _)| &silence.neighbors);
        let others = self.witness.iter().chain(foreign).chain(&self.known).chain(reported).chain(&self.inherited);
        let (members, hosts): (Vec<_>, Vec<_>) = others.partition(|other| self.member_addresses.contains(other));
        let mut targets = Vec::new();
        for neighbor in self.peers.iter().chain(hosts).chain(members) {
            if targets.len() < MAX_NEIGHBORS && !targets.contains(neighbor) && self.link.can_probe(*neighbor) {
                targets.push(*neighbor);
            }
        }
        targets
    }

    pub(super) fn finish(&mut self, at: Moment, probe: &Running, result: &LinkProbeResult) {
        let responder = probe.neighbors.iter().copied().find(|neighbor| result.answers.get(neighbor) == Some(&true));
        if responder.is_none() {
            let known = result.known.iter().copied().filter(|neighbor| self.link.can_probe(*neighbor));
            let hosts = known.filter(|neighbor| !self.member_addresses.contains(neighbor));
            self.known = hosts.take(MAX_NEIGHBORS).collect();
        }
        if let Purpose::Other(node, id) = &probe.purpose {
            self.finish_foreign(probe.started, (node, *id), responder, result);
            return;
        }

        self.probed_at = Some(probe.started);
        if responder.is_none() && !result.answers.is_empty() {
            self.record_miss(at, probe);
            return;
        }
        if responder.is_some() {
            self.inherited.clear();
        }
        // If nobody could be probed, nothing is known against the link.
        self.is_survey_due = responder.is_none();
        self.witness = responder.or(self.witness);
        self.misses = 0;
        self.silence = None;
    }

    fn record_miss(&mut self, at: Moment, probe: &Running) {
        self.misses = self.misses.saturating_add(1);
        if self.misses <= WITNESS_MISSES || !self.is_in_doubt() {
            return;
        }

        self.failed_at = Some(at.now);
        let can_fall_silent = self.can_fall_silent();
        match &mut self.silence {
            None if can_fall_silent => {
                let silence = Silence { id: SilenceId(at.wall.0), neighbors: probe.neighbors.clone() };
                self.silence = Some((silence, Stage::Reported));
            }
            Some((_, stage)) if matches!(*stage, Stage::Confirmed(since) if since <= probe.started) => {
                *stage = Stage::Dead;
            }
            Some(_) | None => {}
        }
    }

    /// Confirms a silence if one of its neighbors answers, and the node that has reported it does not.
    fn finish_foreign(
        &mut self,
        started: Instant,
        (node, id): (&str, SilenceId),
        responder: Option<IpAddr>,
        result: &LinkProbeResult,
    ) {
        self.witness = self.witness.or(responder);
        if responder.is_none() && !result.answers.is_empty() {
            // This node may have the same fault, which a survey shows.
            self.misses = WITNESS_MISSES;
        }

        let Some(silence) = self.foreign.get_mut(node).filter(|silence| silence.id == id) else { return };
        let has_host_answered = silence.host.is_some_and(|host| result.answers.get(&host) == Some(&true));
        silence.probed_at = Some(started);
        silence.is_confirmed = responder.is_some() && !has_host_answered;
    }

    pub(super) const fn is_dead(&self) -> bool {
        matches!(self.silence, Some((_, Stage::Dead)))
    }

    /// `None` if the other nodes need to know nothing.
    pub(super) fn report(&self) -> Option<LinkReport> {
        let confirmed = self.foreign.iter().filter(|(_, silence)| silence.is_confirmed);
        let confirms: BTreeMap<_, _> = confirmed.map(|(node, silence)| (node.clone(), silence.id)).collect();
        // The address for heartbeats is published already.
        if self.link.role == LinkRole::Heartbeats && confirms.is_empty() {
            return None;
        }
        let silence = self.silence.as_ref().map(|(silence, _)| silence.clone());
        Some(LinkReport { addresses: self.link.published_addresses(), silence, confirms })
    }
}
