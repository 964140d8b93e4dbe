//! The clients of scenarios 72 and 73, and the assertions on what they observe.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::host::Host;
use crate::lab::{Net, VIP, VIP6};
use crate::outcome::timing;
use crate::parts::probe::{Probe, Reply};
use crate::parts::responders::{Responders, longest};
use crate::parts::router::Kind;
use crate::parts::tcp_traffic::{ConnectionChange, PersistentClient, TrafficPattern};
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::print_timing;
use crate::site::Site;
use crate::{clock, lan, wait};

const PING_INTERVAL: Duration = Duration::from_millis(10);
/// A gap between replies that a busy machine can cause.
pub(super) const MAX_GAP: Duration = Duration::from_millis(500);
/// A gap this long cannot be a delay, and means that the address was withdrawn.
const WITHDRAWN: Duration = Duration::from_secs(3);

/// Pings to one IPv4 address and optionally one IPv6 address, and a long-lived TCP connection.
pub(super) struct Client {
    host: Host,
    address: IpAddr,
    probe: Probe,
    probe6: Option<Probe>,
    /// Records which nodes answer ARP requests. Only present in ARP mode.
    responders: Option<Responders>,
}

impl Client {
    /// A client on the LAN of an address in ARP mode. Each client needs its own host: 70 or 71.
    pub(super) fn on_lan(site: &mut Site, host: u8, address: u8) -> Result<Self> {
        // The nodes' gateway, which is their witness.
        site.router_host(Kind::Bird)?;

        let name = if host == 70 { "neighbour" } else { "neighbour2" };
        let host = site.host(name, host)?;
        let responders = Some(Responders::watch(site, vec![Net::Data.v4(address)])?);
        let address = Net::Data.v4(address).into();
        let probe = Probe::start(&host, address, PING_INTERVAL)?;
        Ok(Self { probe, probe6: None, host, address, responders })
    }

    /// A client behind BIRD, for [`VIP`].
    pub(super) fn routed(site: &Site) -> Result<Self> {
        Self::routed_to(site, VIP.into())
    }

    /// A client behind BIRD or a fabric.
    pub(super) fn routed_to(site: &Site, address: IpAddr) -> Result<Self> {
        let host = site.lab.client.clone();
        let probe = Probe::start(&host, address, PING_INTERVAL)?;
        Ok(Self { probe, probe6: None, host, address, responders: None })
    }

    /// Also pings the IPv6 VIP of this mode.
    pub(super) fn dual_stack(self) -> Result<Self> {
        let address = if self.is_routed() { VIP6.into() } else { lan::vip6() };
        Ok(Self { probe6: Some(Probe::start(&self.host, address, PING_INTERVAL)?), ..self })
    }

    /// Whether the address is advertised by BGP.
    pub(super) const fn is_routed(&self) -> bool {
        self.responders.is_none()
    }

    /// Waits for a new reply in each family, and returns the node that sent it.
    pub(super) fn owner(&self) -> Result<u8> {
        let from = clock::now();
        if let Some(probe6) = &self.probe6 {
            self.wait_reply_since(probe6, from)?;
        }
        self.wait_reply_since(&self.probe, from)?.node.context("the reply is not from a node")
    }

    fn wait_reply_since(&self, probe: &Probe, from: Duration) -> Result<Reply> {
        wait::until(&format!("a reply to the client of {}", self.address), TIMEOUT, || {
            let latest = probe.replies()?.pop();
            latest.filter(|reply| reply.sent >= from).context("none yet")
        })
    }

    /// Waits for the first reply since `from` that is not from `old`. Returns its node and time.
    pub(super) fn wait_other(&self, old: u8, from: Duration) -> Result<(u8, Duration)> {
        wait::until(&format!("a reply from another node than n{old}"), TIMEOUT, || {
            let recent = self.probe.replies()?.into_iter().filter(|reply| reply.sent >= from);
            let mut replies = recent.filter_map(|reply| Some((reply.node?, reply.received)));
            replies.find(|(node, _)| *node != old).context("none yet")
        })
    }

    /// Waits for new replies, then prints and returns the longest gap since `from` in either family.
    pub(super) fn outage(&self, what: &str, from: Duration) -> Result<Duration> {
        self.owner()?;
        let mut longest = Duration::ZERO;
        for (probe, family) in std::iter::once(&self.probe).chain(&self.probe6).zip(["IPv4", "IPv6"]) {
            let outage = probe.longest_gap(from, clock::now())?;
            print_timing(&format!("{what}: {family} outage"), outage);
            longest = longest.max(outage);
        }
        Ok(longest)
    }

    /// Asserts that at most `limit` IPv4 pings since `from` were lost.
    pub(super) fn expect_loss_within(&self, what: &str, from: Duration, limit: usize) -> Result<()> {
        let lost = self.probe.lost(from)?;
        if lost > 0 {
            println!("    figure: {what}: pings to {} lost: {lost}", self.address);
        }
        ensure!(lost <= limit, "{what}: {lost} pings to {} were lost; the limit is {limit}", self.address);
        Ok(())
    }

    /// Asserts that `owner`, and no other node, has replied since `from`.
    pub(super) fn expect_only(&self, what: &str, owner: u8, from: Duration) -> Result<()> {
        let replies = self.probe.replies_by_node(from)?;
        ensure!(
            replies.keys().eq([&Some(owner)]),
            "{what}: n{owner} is the owner, but the replies are from {replies:?}"
        );
        Ok(())
    }

    /// Asserts that `old` has not replied since `from`.
    pub(super) fn expect_none_from(&self, what: &str, old: u8, from: Duration) -> Result<()> {
        let replies = self.probe.replies_by_node(from)?;
        ensure!(!replies.contains_key(&Some(old)), "{what}: traffic returned to n{old}: {replies:?}");
        Ok(())
    }

    /// In ARP mode, asserts that two nodes have not answered ARP requests for longer than `limit` since `from`.
    pub(super) fn expect_one_responder(&self, what: &str, from: Duration, limit: Duration) -> Result<()> {
        let Some(responders) = &self.responders else { return Ok(()) };
        let IpAddr::V4(address) = self.address else { return Ok(()) };

        let samples = responders.since(from)?;
        ensure!(samples.iter().any(|sample| !sample.nodes.is_empty()), "{what}: the observer received no ARP reply");
        let dual = longest(&samples, address, |sample| sample.nodes.len() > 1);
        ensure!(dual <= limit, "{what}: two nodes answered ARP requests for {dual:?}");
        Ok(())
    }

    /// Opens a connection to the current owner, for a period in which nothing may happen to the address.
    pub(super) fn connect(&self) -> Result<Connection<'_>> {
        let owner = self.owner()?;
        let persistent = PersistentClient::start(&self.host, self.address, TrafficPattern::Streaming)?;
        let since = persistent.wait_connected(&format!("n{owner}"), Duration::ZERO, TIMEOUT)?;
        Ok(Connection { client: self, persistent, owner, since })
    }
}

/// A long-lived connection to the owner of an address.
pub(super) struct Connection<'a> {
    client: &'a Client,
    persistent: PersistentClient,
    pub(super) owner: u8,
    since: Duration,
}

impl Connection<'_> {
    /// Asserts that the address neither moved nor was withdrawn, and that the connection was not reset.
    pub(super) fn expect_undisturbed(self, what: &str, bound: Duration) -> Result<()> {
        let Self { client, persistent, owner, since } = self;
        let outage = client.outage(what, since)?;
        client.expect_only(what, owner, since)?;
        client.expect_one_responder(what, since, Duration::ZERO)?;
        let changes = persistent.changes()?;
        ensure!(
            changes.last() == Some(&ConnectionChange::Connected(since, format!("n{owner}"))),
            "{what}: the connection broke: {changes:?}"
        );
        ensure!(outage < WITHDRAWN, "{what}: the address was down for {outage:?}");
        timing!(outage < bound, "{what}: the outage lasted {outage:?}");
        Ok(())
    }
}
