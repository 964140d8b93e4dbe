//! Well-known addresses of the lab, and what hosts on its networks observe.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{Net, VIP};
use crate::parts::probe::{Probe, Reply};
use crate::parts::router::BGP_PORT;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

/// The interface to which BGP mode binds the VIP.
pub(crate) const LO: &str = "lo";
/// [`VIP`] for the functions that take an address of either family.
pub(crate) const VIP_ADDRESS: IpAddr = IpAddr::V4(VIP);
/// The host number of [`neighbor_host`] on the data network.
pub(crate) const NEIGHBOR: u8 = 70;

/// The default port of vipcast's metrics and status pages.
pub(crate) const STATUS_PORT: u16 = 2112;

/// The name by which vipcast's log and status refer to the BGP peer at `address`.
pub(crate) fn peer_name(address: IpAddr) -> String {
    SocketAddr::new(address, BGP_PORT).to_string()
}

/// A host on the nodes' LAN that does not run vipcast. It is the usual client in ARP mode.
pub(crate) fn neighbor_host(site: &mut Site) -> Result<Host> {
    site.host("neighbour", NEIGHBOR)
}

/// Returns the numbers, counted from 1, of the hosts that have `address` on their data network interface.
pub(crate) fn hosts_with(hosts: &[Host], address: IpAddr) -> Result<Vec<u8>> {
    let mut numbers = Vec::new();
    for (number, host) in (1..).zip(hosts) {
        if host.addresses(Net::Data.device())?.contains(&address) {
            numbers.push(number);
        }
    }
    Ok(numbers)
}

/// Waits until any node has answered the probe, and returns the first reply.
pub(crate) fn wait_first_reply(probe: &Probe) -> Result<Reply> {
    wait::until("a ping reply", TIMEOUT, || probe.replies()?.first().copied().context("no reply yet"))
}

/// Reads a named counter in an nftables table of the family `inet`.
pub(crate) fn counted_packets(host: &Host, table: &str, counter: &str) -> Result<u64> {
    let output: Value = serde_json::from_str(&host.exec("nft", &["-j", "list", "counter", "inet", table, counter])?)?;
    let objects = output.items_at("/nftables");
    let packets = objects.iter().find_map(|object| object.pointer("/counter/packets")?.as_u64());
    packets.with_context(|| format!("nft printed {output}"))
}
