//! Removes what a killed vipcast leaves in a node's kernel, so that the next scenario starts clean.

use std::net::IpAddr;

use anyhow::{Context, Result};
use serde_json::Value;

use super::Lab;
use super::addresses::{NODE_NETS, Net, node_host_number};
use crate::host::Host;
use crate::json::Lookup as _;

/// The routing protocol number with which vipcast marks its routes and rules.
const VIPCAST_PROTOCOL: u8 = 0x76;

impl Lab {
    /// Removes the addresses, routes, rules and interfaces that a killed vipcast leaves on a node.
    pub(crate) fn remove_leftovers(host: &Host, number: u8) -> Result<()> {
        let links: Vec<Value> = serde_json::from_str(&host.ip("-j address show")?)?;
        for link in links {
            let device = link.get("ifname").and_then(Value::as_str).context("ip printed a link without a name")?;
            // vipcast gives its own interfaces this prefix.
            if device.starts_with("vipcast") {
                host.ip(&format!("link del {device}"))?;
            } else {
                remove_foreign_addresses(host, number, device, link.items_at("/addr_info"))?;
            }
        }

        for family in ["-4", "-6"] {
            host.ip(&format!("{family} route flush table all proto {VIPCAST_PROTOCOL}"))?;
            host.ip(&format!("{family} rule flush protocol {VIPCAST_PROTOCOL}"))?;
        }
        Ok(())
    }
}

/// Removes all but node `number`'s own addresses from a device. `entries` are its addresses as `ip -j` prints them.
fn remove_foreign_addresses(host: &Host, number: u8, device: &str, entries: &[Value]) -> Result<()> {
    for entry in entries {
        let address: IpAddr = entry.text_at("/local").parse()?;
        if !is_own_address(address, number) {
            // Fails if the address has just expired.
            let _ = host.ip(&format!("address del {address}/{} dev {device}", entry["prefixlen"]));
        }
    }
    Ok(())
}

/// Whether the lab or the kernel assigned this address to node `number`.
fn is_own_address(address: IpAddr, number: u8) -> bool {
    let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    let host_number = node_host_number(number);
    let is_assigned = |net: Net| address == net.v4(host_number) || address == net.v6(host_number);
    address.is_loopback() || is_link_local || NODE_NETS.into_iter().any(is_assigned)
}
