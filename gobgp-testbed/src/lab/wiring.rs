//! Connects nodes to routers over links of their own, in place of the data network.
//!
//! Each link is a bridge, called a segment, so it can drop frames without losing carrier. A rewired node's uplinks
//! count as its [`Net::Data`] in all of the lab's faults.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use serde_json::Value;

use super::faults::{Edit, FROM_SET, PortState};
use super::{Lab, Net, has_link, node_host_number};
use crate::host::Host;

/// A node's link to a router.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uplink {
    /// The name of the link's bridge.
    pub segment: String,
    /// The node's address.
    pub address: Ipv4Addr,
    /// The prefix length of the link.
    pub prefix: u8,
    /// The router's address.
    pub gateway: Ipv4Addr,
}

/// A node's data path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wiring {
    /// The devices `data0`, `data1` and so on. The default route uses all that have carrier.
    pub uplinks: Vec<Uplink>,
    /// The node address, if it is on `lo`. It is then the default route's source address.
    pub loopback: Option<Ipv4Addr>,
}

impl Wiring {
    /// The uplinks' device names.
    pub(super) fn devices(&self) -> impl Iterator<Item = String> {
        (0..self.uplinks.len()).map(|index| format!("data{index}"))
    }

    /// All addresses of the data path.
    pub(super) fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.uplinks.iter().map(|uplink| uplink.address).chain(self.loopback)
    }

    /// Adds the addresses and the default route.
    pub(super) fn configure(&self, node: &Host) -> Result<()> {
        let mut route = "route replace default".to_owned();
        if let Some(address) = self.loopback {
            node.ip(&format!("address replace {address}/32 dev lo"))?;
            route += &format!(" src {address}");
        }
        for (uplink, device) in self.uplinks.iter().zip(self.devices()) {
            node.ip(&format!("address replace {}/{} dev {device}", uplink.address, uplink.prefix))?;
            route += &format!(" nexthop via {} dev {device}", uplink.gateway);
        }
        node.ip(&route).map(drop)
    }

    /// Removes the uplinks' addresses, and with them the default route.
    pub(super) fn remove_addresses(&self, node: &Host) -> Result<()> {
        for (uplink, device) in self.uplinks.iter().zip(self.devices()) {
            node.ip(&format!("address del {}/{} dev {device}", uplink.address, uplink.prefix))?;
        }
        Ok(())
    }
}

/// What [`Lab::restore_wiring`] must undo.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The names of the bridges that [`Lab::connect`] has created.
    segments: BTreeSet<String>,
    /// The data path of each rewired node, by node name.
    nodes: BTreeMap<String, Wiring>,
}

impl Lab {
    /// Connects a new device of a host to a segment, which is created on first use. The device has no address.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn connect(&self, host: &Host, device: &str, segment: &str) -> Result<()> {
        let is_new_segment = self.changes.borrow_mut().segments.insert(segment.to_owned());
        if is_new_segment {
            self.switch.ip(&format!("link add {segment} up type bridge"))?;
        }

        let port = port(host, device);
        // A busy kernel can be slow to delete the namespace and links of an earlier host with this name.
        let _ = self.switch.ip(&format!("link del {port}"));
        host.ip(&format!("link add {device} type veth peer name {port} netns {}", self.switch.namespace()))?;
        self.switch.ip(&format!("link set {port} master {segment} up"))?;
        // Otherwise a route would still use a next hop on a link without carrier.
        host.sysctl(&[&format!("net.ipv4.conf.{device}.ignore_routes_with_linkdown=1")])?;
        host.ip(&format!("link set {device} up")).map(drop)
    }

    /// Replaces a node's data link until the site is reset.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn rewire(&self, node: &Host, number: u8, wiring: Wiring) -> Result<()> {
        self.changes.borrow_mut().nodes.insert(node.name().to_owned(), wiring);
        self.renew_uplink(node, number)
    }

    /// Removes the carrier at all ends of a segment.
    ///
    /// # Errors
    /// If there is no such segment.
    pub fn drop_segment_carrier(&self, segment: &str) -> Result<()> {
        self.set_port_state(self.segment_ports(segment)?, PortState::Down)
    }

    /// Reverses [`Lab::drop_segment_carrier`].
    ///
    /// # Errors
    /// If there is no such segment.
    pub fn restore_segment_carrier(&self, segment: &str) -> Result<()> {
        self.set_port_state(self.segment_ports(segment)?, PortState::Up)
    }

    /// Drops all frames on these segments from the same instant, without loss of carrier, until [`Lab::heal_all`].
    ///
    /// # Errors
    /// If there is no such segment.
    pub fn cut_segments(&self, segments: &[String]) -> Result<()> {
        let mut ports = Vec::new();
        for segment in segments {
            ports.extend(self.segment_ports(segment)?);
        }
        // Every frame on a segment arrives on one of its ports, so one set covers both directions.
        self.edit_set(Edit::Add, FROM_SET, &ports)
    }

    fn segment_ports(&self, segment: &str) -> Result<Vec<String>> {
        let output = self.switch.ip(&format!("-j link show master {segment}"))?;
        let links: Vec<Value> = serde_json::from_str(&output)?;

        let mut ports = Vec::new();
        for link in &links {
            let name = link.get("ifname").and_then(Value::as_str).context("ip printed a link without a name")?;
            ports.push(name.to_owned());
        }
        Ok(ports)
    }

    /// A node's data path, if it was rewired.
    pub(super) fn wiring(&self, node: &Host) -> Option<Wiring> {
        self.changes.borrow().nodes.get(node.name()).cloned()
    }

    /// Creates a rewired node's uplinks.
    pub(super) fn attach_uplinks(&self, node: &Host, number: u8, wiring: &Wiring) -> Result<()> {
        for (uplink, device) in wiring.uplinks.iter().zip(wiring.devices()) {
            self.connect(node, &device, &uplink.segment)?;
            // The routers' neighbor caches must stay valid when the node restarts.
            node.ip(&format!("link set {device} address {}", Net::Data.mac(node_host_number(number))))?;
        }
        wiring.configure(node)
    }

    /// Removes all segments and additional nodes, and returns the nodes that have power to the data network.
    ///
    /// The changes stay recorded until all are undone, so that the next reset can complete a call that has failed.
    pub(crate) fn restore_wiring(&mut self) -> Result<()> {
        self.nodes.truncate(usize::from(super::NODES));
        for (node, number) in self.nodes.iter().zip(1..) {
            let Some(wiring) = self.wiring(node) else { continue };
            // Without `data0`, a node counts as powered off, and `Lab::power_on_all` connects it.
            let had_power = Self::has_power(node);
            for device in wiring.devices() {
                delete_link_if_present(node, &device)?;
            }
            if had_power {
                self.attach_to_data_network(node, number)?;
            }
        }

        let changes = self.changes.get_mut();
        for segment in &changes.segments {
            delete_link_if_present(&self.switch, segment)?;
        }
        *changes = Changes::default();
        Ok(())
    }
}

/// Deletes a link. It may be missing after a power loss, a failed set-up or an incomplete reset.
fn delete_link_if_present(host: &Host, device: &str) -> Result<()> {
    if let Err(error) = host.ip(&format!("link del {device}"))
        && has_link(host, device)
    {
        return Err(error);
    }
    Ok(())
}

/// The bridge port at the other end of a host's device. That of `data0` has the same name with any wiring.
pub(super) fn port(host: &Host, device: &str) -> String {
    if device == Net::Data.device() { Net::Data.port(host) } else { format!("{}-{device}", host.name()) }
}
