//! Finds a link for Services that drops all packets and keeps its carrier. See "Other links" in docs/design/failover.md.
//!
//! Heartbeats cover one link. On each other one, a node probes its neighbors by ARP or NDP, and reports a *silence* in
//! its member Lease if none answers any more. The other members then probe the same neighbors, and *confirm* the silence
//! if they get an answer. If the node's next probe fails too, the link is *dead*, which placement treats as no carrier.
//!
//! This file reads the roster and paces the probes of all links; `watch` has the rules for one. It performs no I/O.

#[cfg(test)]
mod tests;
mod watch;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::report::{Attachment, LinkReport, Report};
use super::roster::Roster;
use crate::election::elector::Moment;
use vipcast_base::time::Instant;
use watch::{Pace, Purpose, Watch};

/// How long a probe waits for answers.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// The average time between two packets on all links together. ARP inspection allows a port 15 per second by default.
const PACKET_SPACING: Duration = Duration::from_millis(75);

/// What this node does on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkRole {
    /// It serves addresses there.
    Owner,
    /// It may be given addresses there.
    Standby,
    /// Its heartbeats test the link, so it probes only for other nodes.
    Heartbeats,
}

/// A link on which this node announces Services, or would.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceLink {
    pub name: String,
    pub index: u32,
    /// The node's addresses with a subnet, including its IPv6 link-local one, in order of preference.
    pub addresses: Vec<IpNetwork>,
    pub role: LinkRole,
}

impl ServiceLink {
    /// Whether `address` is that of another host, which this node can probe from an address in the same subnet.
    fn can_probe(&self, address: IpAddr) -> bool {
        let is_own = self.addresses.iter().any(|own| own.ip() == address);
        !is_own && self.addresses.iter().any(|own| own.contains(address))
    }

    /// Whether another node's link is on the same LAN. Without a subnet, only the name suggests that.
    fn shares_lan(&self, other: &Attachment) -> bool {
        let is_numbered = self.addresses.iter().any(|own| Scope::of(own.ip()) != Scope::LinkLocal);
        if is_numbered && !other.subnets.is_empty() {
            return self.addresses.iter().any(|own| other.contains(own.ip()));
        }
        other.names.contains(&self.name)
    }

    /// The addresses at which other nodes can probe this one: the first of each scope.
    fn published_addresses(&self) -> Vec<IpAddr> {
        let mut addresses: Vec<IpAddr> = self.addresses.iter().map(IpNetwork::ip).collect();
        addresses.sort_by_key(|address| Scope::of(*address));
        addresses.dedup_by_key(|address| Scope::of(*address));
        addresses
    }

    /// What a member reports about this LAN, with its link to it.
    fn find_report<'a>(&self, member: &'a Report) -> Option<(&'a LinkReport, &'a Attachment)> {
        let profile = &member.profile;
        let mut reports = profile.link_reports.iter().filter_map(|(name, report)| Some((report, profile.link(name)?)));
        reports.find(|(_, link)| self.shares_lan(link))
    }

    /// The addresses at which this node can probe a member, the preferred one first.
    fn addresses_of<'a>(&'a self, member: &'a Report) -> impl Iterator<Item = IpAddr> + 'a {
        let published = self.find_report(member).into_iter().flat_map(|(report, _)| &report.addresses).copied();
        let heartbeat_address = member.contact.as_ref().map(|contact| contact.address.ip());
        published.chain(heartbeat_address).filter(|address| self.can_probe(*address))
    }

    fn address_of(&self, member: &Report) -> Option<IpAddr> {
        self.addresses_of(member).next()
    }
}

/// The kinds of addresses, in order of preference. No IP firewall affects ARP.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    V4,
    V6,
    LinkLocal,
}

impl Scope {
    const fn of(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(v6) if v6.is_unicast_link_local() => Self::LinkLocal,
            IpAddr::V6(_) => Self::V6,
        }
    }
}

/// A request to probe neighbors on one link, for up to [`PROBE_TIMEOUT`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkProbe {
    /// The index of the interface.
    pub link: u32,
    pub neighbors: Vec<IpAddr>,
    /// Whether to probe a neighbor again while the kernel still awaits its answer.
    pub is_urgent: bool,
}

/// The result of a [`LinkProbe`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkProbeResult {
    /// Whether each neighbor has answered. Those that cannot be probed are left out.
    pub answers: BTreeMap<IpAddr, bool>,
    /// If none has answered, the neighbors that the kernel knows on the link, the most promising first.
    pub known: Vec<IpAddr>,
}

/// The probe whose result is outstanding.
#[derive(Clone, Debug)]
struct Running {
    link: String,
    purpose: Purpose,
    started: Instant,
    neighbors: Vec<IpAddr>,
}

/// Watches all links for Services, with one probe at a time.
#[derive(Clone, Debug, Default)]
pub struct LinkMonitor {
    watches: BTreeMap<String, Watch>,
    running: Option<Running>,
    /// When the packets of the last probe allow the next one.
    paused_until: Option<Instant>,
}

impl LinkMonitor {
    /// Applies the links of `node`, which is this node, and the members' reports.
    pub fn update(&mut self, now: Instant, node: &str, links: Vec<ServiceLink>, roster: &Roster) {
        // Each node prefers those whose names follow its own, which spreads the probes over the cluster.
        let mut others: Vec<&Report> = roster.alive(now).map(|(_, member)| &member.report).collect();
        others.retain(|report| report.node != node);
        others.sort_by_key(|report| report.node.as_str() < node);

        let mut previous = std::mem::take(&mut self.watches);
        for link in links {
            let name = link.name.clone();
            let mut watch = previous.remove(&name).unwrap_or_else(|| Watch::new(link.clone()));
            watch.update(now, node, link, &others);
            self.watches.insert(name, watch);
        }
    }

    /// Learns from the reports of this node's previous process on which links neighbors used to answer.
    pub fn inherit(&mut self, previous: &BTreeMap<String, LinkReport>) {
        for (name, report) in previous {
            if let Some(watch) = self.watches.get_mut(name) {
                watch.inherit(report);
            }
        }
    }

    /// Starts a probe if one is due. [`Self::finish`] must follow.
    pub fn poll(&mut self, now: Instant) -> Option<LinkProbe> {
        let (due_at, watch, purpose) = self.next_probe()?;
        if now < due_at {
            return None;
        }

        let probe = watch.probe(&purpose);
        let link = watch.link.name.clone();
        let packets = u32::try_from(probe.neighbors.len()).unwrap_or(u32::MAX);
        self.paused_until = Some(now + PACKET_SPACING * packets.max(1));
        self.running = Some(Running { link, purpose, started: now, neighbors: probe.neighbors.clone() });
        Some(probe)
    }

    /// When [`Self::poll`] has the next probe.
    pub fn deadline(&self) -> Option<Instant> {
        self.next_probe().map(|(due_at, ..)| due_at)
    }

    /// The probe that has been due for longest, and when it may start.
    fn next_probe(&self) -> Option<(Instant, &Watch, Purpose)> {
        if self.running.is_some() {
            return None;
        }
        let pace = Pace::of(self.watches.values());
        let probes = self.watches.values().filter_map(|watch| Some((watch, watch.next_probe(pace)?)));
        let (watch, (due_at, purpose)) = probes.min_by_key(|(_, (due_at, _))| *due_at)?;
        Some((self.paused_until.map_or(due_at, |until| until.max(due_at)), watch, purpose))
    }

    /// Applies the result of the last probe.
    pub fn finish(&mut self, at: Moment, result: &LinkProbeResult) {
        let Some(probe) = self.running.take() else { return };
        if let Some(watch) = self.watches.get_mut(&probe.link) {
            watch.finish(at, &probe, result);
        }
    }

    /// What this node has to publish, by the name of the link.
    pub fn reports(&self) -> BTreeMap<String, LinkReport> {
        self.watches.iter().filter_map(|(name, watch)| Some((name.clone(), watch.report()?))).collect()
    }

    /// The names of the links that drop all packets.
    pub fn dead_links(&self) -> impl Iterator<Item = &String> {
        self.watches.iter().filter(|(_, watch)| watch.is_dead()).map(|(name, _)| name)
    }
}
