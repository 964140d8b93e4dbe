//! A client that pings a VIP throughout a scenario, and the assertions on what it observes.
//!
//! Times are readings of [`clock::now`]. A `label` names the step of the scenario in figures and errors.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::expect::{NEIGHBOR, print_timing};
use crate::host::Host;
use crate::lab::{VIP, VIP6};
use crate::outcome::timing;
use crate::parts::probe::{Probe, Reply};
use crate::parts::responders::{Responders, longest};
use crate::parts::router::RouterKind;
use crate::parts::tcp_traffic::{ConnectionChange, PersistentClient, TrafficPattern};
use crate::site::Site;
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

const PING_INTERVAL: Duration = Duration::from_millis(10);
/// A gap between replies that a busy machine can cause.
pub(crate) const MAX_GAP: Duration = Duration::from_millis(500);
/// A gap this long cannot be a delay, and means that the address was withdrawn.
const WITHDRAWAL_GAP: Duration = Duration::from_secs(3);

/// A host on the nodes' LAN.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LanHost {
    name: &'static str,
    number: u8,
}

impl LanHost {
    pub(crate) const FIRST: Self = Self { name: "neighbour", number: NEIGHBOR };
    pub(crate) const SECOND: Self = Self { name: "neighbour2", number: NEIGHBOR + 1 };

    /// Returns the host, which is created on first use.
    pub(crate) fn host(self, site: &mut Site) -> Result<Host> {
        site.host(self.name, self.number)
    }
}

/// The first reply from a new owner.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Takeover {
    pub(crate) node: u8,
    /// When the reply was received.
    pub(crate) at: Duration,
}

/// Pings to one IPv4 address and optionally one IPv6 address, and a long-lived TCP connection.
pub(crate) struct Client {
    host: Host,
    address: IpAddr,
    probe: Probe,
    probe6: Option<Probe>,
    /// Records which nodes answer ARP requests. Only present in ARP mode.
    responders: Option<Responders>,
}

impl Client {
    /// A client on the LAN of an address in ARP mode. Each client needs its own host.
    pub(crate) fn on_lan(site: &mut Site, lan_host: LanHost, address: Ipv4Addr) -> Result<Self> {
        // The nodes probe their gateway to check their own link, so it must exist.
        site.router_host(RouterKind::Bird)?;

        let host = lan_host.host(site)?;
        let responders = Responders::watch(site, vec![address])?;
        let address = IpAddr::V4(address);
        let probe = Probe::start(&host, address, PING_INTERVAL)?;
        Ok(Self { probe, probe6: None, host, address, responders: Some(responders) })
    }

    /// A client behind BIRD, for [`VIP`].
    pub(crate) fn routed(site: &Site) -> Result<Self> {
        Self::routed_to(site, VIP.into())
    }

    /// A client behind BIRD or a fabric.
    pub(crate) fn routed_to(site: &Site, address: IpAddr) -> Result<Self> {
        Self::on_host(site.lab.client.clone(), address)
    }

    /// A client on a host that has a route to the address, such as a leaf.
    pub(crate) fn on_host(host: Host, address: IpAddr) -> Result<Self> {
        let probe = Probe::start(&host, address, PING_INTERVAL)?;
        Ok(Self { probe, probe6: None, host, address, responders: None })
    }

    /// Also pings the IPv6 VIP of this mode.
    pub(crate) fn dual_stack(self) -> Result<Self> {
        let address = if self.is_routed() { VIP6.into() } else { lan::vip6() };
        self.with_ipv6(address)
    }

    /// Also pings this IPv6 address.
    pub(crate) fn with_ipv6(self, address: IpAddr) -> Result<Self> {
        Ok(Self { probe6: Some(Probe::start(&self.host, address, PING_INTERVAL)?), ..self })
    }

    /// Whether the address is advertised by BGP.
    pub(crate) const fn is_routed(&self) -> bool {
        self.responders.is_none()
    }

    /// Waits for a new reply in each family, and returns the node that sent it.
    pub(crate) fn wait_owner(&self) -> Result<u8> {
        let from = clock::now();
        if let Some(probe6) = &self.probe6 {
            self.wait_reply_since(probe6, from)?;
        }
        self.wait_reply_since(&self.probe, from)?.node.context("the reply is not from a node")
    }

    fn wait_reply_since(&self, probe: &Probe, from: Duration) -> Result<Reply> {
        wait::until(&format!("a reply to the client of {}", self.address), TIMEOUT, || {
            let latest_reply = probe.replies()?.pop().context("none yet")?;
            ensure!(latest_reply.sent >= from, "none yet");
            Ok(latest_reply)
        })
    }

    /// Waits for the first reply since `from` from another node than `old_owner`.
    pub(crate) fn wait_takeover(&self, old_owner: u8, from: Duration) -> Result<Takeover> {
        wait::until(&format!("a reply from another node than n{old_owner}"), TIMEOUT, || {
            let reply = self.probe.first_takeover_reply(old_owner, from)?.context("none yet")?;
            let node = reply.node.context("the reply is not from a node")?;
            Ok(Takeover { node, at: reply.received })
        })
    }

    /// Waits for new replies, then prints and returns the longest gap since `from` in either family.
    pub(crate) fn measure_outage(&self, label: &str, from: Duration) -> Result<Duration> {
        // The measurement must include the end of the outage.
        self.wait_owner()?;
        let outage = self.probe.longest_gap(from, clock::now())?;
        print_timing(&format!("{label}: IPv4 outage"), outage);

        let Some(probe6) = &self.probe6 else { return Ok(outage) };
        let outage6 = probe6.longest_gap(from, clock::now())?;
        print_timing(&format!("{label}: IPv6 outage"), outage6);
        Ok(outage.max(outage6))
    }

    /// Measures the outage since `from`, and records a missed timing bound unless it is shorter than `bound`.
    pub(crate) fn expect_outage_below(&self, label: &str, from: Duration, bound: Duration) -> Result<()> {
        let outage = self.measure_outage(label, from)?;
        timing!(outage < bound, "{label}: the outage lasted {outage:?}; the bound is {bound:?}");
        Ok(())
    }

    /// Asserts that at most `limit` IPv4 pings since `from` were lost.
    pub(crate) fn expect_loss_within(&self, label: &str, from: Duration, limit: usize) -> Result<()> {
        let lost = self.probe.lost(from)?;
        if lost > 0 {
            println!("    figure: {label}: pings to {} lost: {lost}", self.address);
        }
        ensure!(lost <= limit, "{label}: {lost} pings to {} were lost; the limit is {limit}", self.address);
        Ok(())
    }

    /// Asserts that `owner`, and no other node, has replied since `from`.
    pub(crate) fn expect_only(&self, label: &str, owner: u8, from: Duration) -> Result<()> {
        let replies = self.probe.replies_by_node(from)?;
        ensure!(
            replies.keys().eq([&Some(owner)]),
            "{label}: n{owner} is the owner, but the replies are from {replies:?}"
        );
        Ok(())
    }

    /// Asserts that `old_owner` has not replied since `from`.
    pub(crate) fn expect_none_from(&self, label: &str, old_owner: u8, from: Duration) -> Result<()> {
        let replies = self.probe.replies_by_node(from)?;
        ensure!(!replies.contains_key(&Some(old_owner)), "{label}: traffic returned to n{old_owner}: {replies:?}");
        Ok(())
    }

    /// In ARP mode, asserts that two nodes have not answered ARP requests for longer than `limit` since `from`.
    pub(crate) fn expect_one_responder(&self, label: &str, from: Duration, limit: Duration) -> Result<()> {
        let Some(responders) = &self.responders else { return Ok(()) };
        let IpAddr::V4(address) = self.address else { return Ok(()) };

        let samples = responders.since(from)?;
        ensure!(samples.iter().any(|sample| !sample.nodes.is_empty()), "{label}: the observer received no ARP reply");
        let overlap = longest(&samples, address, |sample| sample.nodes.len() > 1);
        ensure!(overlap <= limit, "{label}: two nodes answered ARP requests for {overlap:?}");
        Ok(())
    }

    /// Opens a connection to the current owner, for a period in which nothing may happen to the address.
    pub(crate) fn connect(&self) -> Result<Connection<'_>> {
        let owner = self.wait_owner()?;
        let tcp_client = PersistentClient::start(&self.host, self.address, TrafficPattern::Streaming)?;
        let since = tcp_client.wait_connected(&format!("n{owner}"), Duration::ZERO, TIMEOUT)?;
        Ok(Connection { client: self, tcp_client, owner, since })
    }
}

/// A long-lived connection to the owner of an address.
pub(crate) struct Connection<'a> {
    client: &'a Client,
    tcp_client: PersistentClient,
    /// The node that accepted the connection.
    pub(crate) owner: u8,
    /// When the connection was established.
    since: Duration,
}

impl Connection<'_> {
    /// Asserts that the address neither moved nor was withdrawn, and that the connection was not reset.
    pub(crate) fn expect_undisturbed(self, label: &str, bound: Duration) -> Result<()> {
        let Self { client, tcp_client, owner, since } = self;
        let outage = client.measure_outage(label, since)?;
        client.expect_only(label, owner, since)?;
        client.expect_one_responder(label, since, Duration::ZERO)?;

        // A reset would have added a later change.
        let changes = tcp_client.changes()?;
        ensure!(
            changes.last() == Some(&ConnectionChange::Connected(since, format!("n{owner}"))),
            "{label}: the connection broke: {changes:?}"
        );

        // A withdrawal is a failure on any machine. A shorter gap only misses a timing bound.
        ensure!(outage < WITHDRAWAL_GAP, "{label}: the address was down for {outage:?}");
        timing!(outage < bound, "{label}: the outage lasted {outage:?}");
        Ok(())
    }
}
