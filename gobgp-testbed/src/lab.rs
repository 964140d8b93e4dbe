//! The network topology: hosts and their links.
//!
//! ```text
//!   n1 n2 n3 ──┬── management 10.78.0.0/24 ── ops, etcd           (API servers, etcd)
//!              └── data 10.77.0.0/24 ──┬── gobgp  .1  AS 65001
//!                                      ├── bird   .2  AS 65002 ──┐
//!                                      ├── frr    .3  AS 65003 ──┴── client 10.79.0.0/24 ── client
//!                                      ├── openbgpd .4  AS 65004
//!                                      ├── exabgp .5  AS 65005
//!                                      └── middle .9 ── far 10.80.0.0/24 ── a peer two hops away
//! ```
//!
//! A *host number* is the last part of a host's addresses on a network, such as 2 for BIRD. Nodes also have a *node
//! number*, the N in their name `nN`; [`node_host_number`] converts it.
//!
//! All links end in bridges of the host `fabric`, so that a link can be cut without its ends losing carrier.
//! [`Lab::rewire`] moves a node from the data network to a routed [fabric](crate::fabric).

mod faults;
mod wiring;

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::host::Host;
use crate::json::Lookup as _;
use crate::run::Run;

pub use faults::Cut;
pub use wiring::{Uplink, Wiring};

/// The VIP of all scenarios, outside every network of the lab.
pub const VIP: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 40);
/// The IPv6 VIP.
pub const VIP6: Ipv6Addr = Ipv6Addr::new(0xfd88, 0, 0, 0, 0, 0, 0, 0x40);
/// The nodes' AS number.
pub const NODE_AS: u32 = 65000;
/// The number of nodes that every lab has.
const NODES: u8 = 3;
/// The number of nodes after [`Lab::add_node`].
const MAX_NODES: u8 = 4;
/// Node `n` has the default TTL `n` × 10 + 100, so the client can identify the node that answers a ping.
const NODE_TTL_STEP: u8 = 10;
const NODE_TTL_BASE: u8 = 100;
/// Host numbers up to this one are not used for nodes.
const NODE_HOST_BASE: u8 = 10;
/// The host number of `ops` on the management network.
const OPS_HOST: u8 = 2;
/// The host number of the client on the client network.
pub(crate) const CLIENT_HOST: u8 = 10;
/// The host number of BIRD, the default gateway of the nodes and the client.
const GATEWAY: u8 = 2;
/// The host number of the router between the data network and the far network.
pub(crate) const MIDDLE: u8 = 9;
/// The host number of the host behind that router.
const FAR_HOST: u8 = 1;

/// The routing protocol number with which vipcast marks its routes and rules.
const VIPCAST_PROTOCOL: u8 = 0x76;

/// The networks to which every node is connected.
const NODE_NETS: [Net; 2] = [Net::Data, Net::Management];

/// One of the lab's networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Net {
    /// Nodes and routers: BGP and the traffic to the VIP.
    Data,
    /// Nodes, etcd and the testbed's own API calls.
    Management,
    /// The client and the routers that forward.
    Client,
    /// Behind the middle router.
    Far,
}

impl Net {
    const ALL: [Self; 4] = [Self::Data, Self::Management, Self::Client, Self::Far];

    /// The second octet of the network's IPv4 addresses, which also appears in its IPv6 prefix and device names.
    fn octet(self) -> u8 {
        match self {
            Self::Data => 77,
            Self::Management => 78,
            Self::Client => 79,
            Self::Far => 80,
        }
    }

    pub(crate) fn bridge(self) -> String {
        format!("br{}", self.octet())
    }

    /// The device of every host on this network.
    #[must_use]
    pub fn device(self) -> &'static str {
        match self {
            Self::Data => "data0",
            Self::Management => "mgmt0",
            Self::Client => "client0",
            Self::Far => "far0",
        }
    }

    /// `10.<net>.0.<number>`.
    #[must_use]
    pub fn v4(self, number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, self.octet(), 0, number)
    }

    /// `fd<net>::<number>`, both written in decimal digits.
    #[must_use]
    pub fn v6(self, number: u8) -> Ipv6Addr {
        Ipv6Addr::new(0xfd00 + binary_coded_decimal(self.octet()), 0, 0, 0, 0, 0, 0, binary_coded_decimal(number))
    }

    /// The name of the bridge port at the other end of a host's device.
    fn port(self, host: &Host) -> String {
        format!("{}-{}", host.name(), self.octet())
    }

    /// Hosts with the same number get the same MAC address, so neighbor caches stay valid across scenarios.
    fn mac(self, number: u8) -> String {
        format!("02:00:00:00:{:02x}:{number:02x}", self.octet())
    }
}

/// The value whose hexadecimal digits are the decimal digits of `number`: 0x77 for 77.
fn binary_coded_decimal(number: u8) -> u16 {
    let hundreds = u16::from(number / 100);
    let tens = u16::from(number / 10 % 10);
    let ones = u16::from(number % 10);
    hundreds * 0x100 + tens * 0x10 + ones
}

/// The hosts and links of a run.
#[derive(Debug)]
pub struct Lab {
    /// The host that contains all bridges and their packet filter. It has no addresses.
    fabric: Host,
    /// The source of the testbed's own API requests.
    pub ops: Host,
    /// The client of the VIP.
    pub client: Host,
    /// `n1`, `n2`, `n3`, and `n4` after [`Lab::add_node`].
    pub nodes: Vec<Host>,
    /// The segments and rewired nodes that the next reset must undo.
    changes: RefCell<wiring::Changes>,
    /// The run's directory and cleanup. It is the last field, so that it is dropped after its hosts.
    pub run: Run,
}

impl Lab {
    /// Builds the bridges, three nodes, `ops` and the client. Routers are added on demand with [`Lab::host`].
    ///
    /// # Errors
    /// If a network command fails. The error names the command.
    pub fn build() -> Result<Self> {
        let run = Run::begin()?;
        let fabric = Host::create(&run, "fabric")?;
        for net in Net::ALL {
            fabric.ip(&format!("link add {} type bridge", net.bridge()))?;
            fabric.ip(&format!("link set {} up", net.bridge()))?;
        }
        fabric.nft(faults::TABLE)?;

        let ops = Host::create(&run, "ops")?;
        let client = Host::create(&run, "client")?;
        let mut lab = Self { fabric, ops, client, nodes: Vec::new(), changes: RefCell::default(), run };
        lab.attach(&lab.ops, Net::Management, OPS_HOST)?;
        lab.attach(&lab.client, Net::Client, CLIENT_HOST)?;
        lab.client_via(GATEWAY)?;

        for _ in 0..NODES {
            lab.add_node()?;
        }
        Ok(lab)
    }

    /// Creates the next node. A fourth one runs no API server, and is removed when the site is reset.
    ///
    /// # Errors
    /// If there are four nodes already, or a network command fails.
    pub fn add_node(&mut self) -> Result<()> {
        let number = u8::try_from(self.nodes.len())? + 1;
        ensure!(number <= MAX_NODES, "the lab has room for {MAX_NODES} nodes");
        let host = self.host(&format!("n{number}"), &[])?;
        host.sysctl(&[&format!("net.ipv4.ip_default_ttl={}", NODE_TTL_BASE + NODE_TTL_STEP * number)])?;
        self.power_on(&host, number)?;
        self.nodes.push(host);
        Ok(())
    }

    /// Connects a node, initially and after [`Lab::power_off`].
    ///
    /// # Errors
    /// If a network command fails.
    pub fn power_on(&self, host: &Host, number: u8) -> Result<()> {
        self.renew_uplink(host, number)?;
        self.attach(host, Net::Management, node_host_number(number))
    }

    /// Recreates a node's data link under the same name, as `netplan apply` does with a bond.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn renew_uplink(&self, host: &Host, number: u8) -> Result<()> {
        if let Some(wiring) = self.wiring(host) {
            return self.attach_uplinks(host, number, &wiring);
        }
        self.attach_to_data_network(host, number)
    }

    /// Gives a node its link to the data network and its routes, whether or not it was rewired.
    fn attach_to_data_network(&self, host: &Host, number: u8) -> Result<()> {
        self.attach(host, Net::Data, node_host_number(number))?;
        Self::add_routes(host)
    }

    /// Removes a node's own IPv4 address from its data link, as an expired DHCP lease does.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn remove_address(&self, host: &Host, number: u8) -> Result<()> {
        if let Some(wiring) = self.wiring(host) {
            return wiring.remove_addresses(host);
        }
        host.ip(&format!("address del {}/24 dev {}", node_address(number), Net::Data.device())).map(drop)
    }

    /// Undoes [`Lab::remove_address`].
    ///
    /// # Errors
    /// If a network command fails.
    pub fn restore_address(&self, host: &Host, number: u8) -> Result<()> {
        if let Some(wiring) = self.wiring(host) {
            return wiring.configure(host);
        }
        host.ip(&format!("address add {}/24 dev {}", node_address(number), Net::Data.device()))?;
        Self::add_routes(host)
    }

    fn add_routes(host: &Host) -> Result<()> {
        // Replies to the client always go through BIRD, whichever router forwarded the request.
        host.ip(&format!("route replace default via {}", Net::Data.v4(GATEWAY)))?;
        host.ip(&format!("-6 route replace default via {}", Net::Data.v6(GATEWAY)))?;
        host.ip(&format!("route replace {}/24 via {}", Net::Far.v4(0), Net::Data.v4(MIDDLE)))?;
        Ok(())
    }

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

    /// [`Lab::power_on`] for every node that is off.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn power_on_all(&self) -> Result<()> {
        for (node, number) in self.nodes.iter().zip(1..) {
            if !Self::has_power(node) {
                self.power_on(node, number)?;
            }
        }
        Ok(())
    }

    /// Whether a node is powered on, which shows in its data link: [`Lab::power_off`] deletes it.
    fn has_power(node: &Host) -> bool {
        has_link(node, Net::Data.device())
    }

    /// A host's devices on a network. Only a rewired node has more than one.
    fn devices(&self, host: &Host, net: Net) -> Vec<String> {
        match self.wiring(host) {
            Some(wiring) if net == Net::Data => wiring.devices().collect(),
            _ => vec![net.device().to_owned()],
        }
    }

    /// Removes a node's links and addresses, so that it sends nothing more, not even a TCP reset. The caller must kill
    /// its processes.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn power_off(&self, host: &Host) -> Result<()> {
        for device in NODE_NETS.into_iter().flat_map(|net| self.devices(host, net)) {
            host.ip(&format!("link del {device}"))?;
        }
        for address in host.addresses("lo")?.into_iter().filter(|address| !address.is_loopback()) {
            host.ip(&format!("address del {address} dev lo"))?;
        }
        Ok(())
    }

    /// Creates a host on one or more networks, with a host number for each.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn host(&self, name: &str, links: &[(Net, u8)]) -> Result<Host> {
        let host = Host::create(&self.run, name)?;
        // A request and its reply can pass different routers, which reverse path filtering would not allow.
        host.sysctl(&["net.ipv4.conf.all.rp_filter=0", "net.ipv4.conf.default.rp_filter=0"])?;
        // FRR sends router advertisements to unnumbered neighbors. Do not autoconfigure addresses from them.
        host.sysctl(&["net.ipv6.conf.default.autoconf=0"])?;
        for (net, number) in links {
            self.attach(&host, *net, *number)?;
        }
        Ok(host)
    }

    /// Creates a host with IP forwarding enabled.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn forwarding_host(&self, name: &str, links: &[(Net, u8)]) -> Result<Host> {
        let host = self.host(name, links)?;
        host.sysctl(&["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"])?;
        Ok(host)
    }

    /// Connects two hosts with a veth pair that has this device name at both ends. Its only addresses are link-local
    /// and usable immediately. Deleting either host deletes the link.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn cable(&self, one: &Host, other: &Host, device: &str) -> Result<()> {
        one.ip(&format!("link add {device} type veth peer name {device} netns {}", other.namespace()))?;
        for host in [one, other] {
            host.sysctl(&[&format!("net.ipv6.conf.{device}.accept_dad=0")])?;
            host.ip(&format!("link set {device} up"))?;
        }
        Ok(())
    }

    /// Creates the middle router and a host two hops from the nodes (10.80.0.1). The caller must keep both.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn far_host(&self) -> Result<(Host, Host)> {
        let middle = self.forwarding_host("middle", &[(Net::Data, MIDDLE), (Net::Far, MIDDLE)])?;
        let far = self.host("far", &[(Net::Far, FAR_HOST)])?;
        far.ip(&format!("route add default via {}", Net::Far.v4(MIDDLE)))?;
        Ok((middle, far))
    }

    /// Points the client's default route at the router with this number (2 BIRD, 3 FRR).
    ///
    /// # Errors
    /// If a network command fails.
    pub fn client_via(&self, number: u8) -> Result<()> {
        self.client.ip(&format!("route replace default via {}", Net::Client.v4(number)))?;
        self.client.ip(&format!("-6 route replace default via {}", Net::Client.v6(number)))?;
        Ok(())
    }

    /// Connects a host to a network's bridge with a veth pair, and gives it the addresses of this host number.
    fn attach(&self, host: &Host, net: Net, number: u8) -> Result<()> {
        let device = net.device();
        let port = net.port(host);
        // A busy kernel can be slow to delete the namespace and links of an earlier host with this name.
        let _ = self.fabric.ip(&format!("link del {port}"));

        let mac = net.mac(number);
        let fabric = self.fabric.namespace();
        host.ip(&format!("link add {device} address {mac} type veth peer name {port} netns {fabric}"))?;
        self.fabric.ip(&format!("link set {port} master {} up", net.bridge()))?;
        host.ip(&format!("link set {device} up"))?;
        host.ip(&format!("address add {}/24 dev {device}", net.v4(number)))?;
        host.ip(&format!("address add {}/64 dev {device} nodad", net.v6(number)))?;
        Ok(())
    }
}

fn has_link(host: &Host, device: &str) -> bool {
    host.ip(&format!("link show {device}")).is_ok()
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

/// The node that sent a packet which arrived with this TTL over at most nine routers.
#[must_use]
pub fn node_by_ttl(ttl: u8) -> Option<u8> {
    // Each router has decremented the TTL, so round up.
    let number = ttl.checked_sub(NODE_TTL_BASE)?.div_ceil(NODE_TTL_STEP);
    if (1..=MAX_NODES).contains(&number) { Some(number) } else { None }
}

/// The host number of node `number` on the data and management networks.
#[must_use]
pub const fn node_host_number(number: u8) -> u8 {
    NODE_HOST_BASE + number
}

/// The numbers of the three nodes that every lab has.
pub(crate) const fn node_numbers() -> RangeInclusive<u8> {
    1..=NODES
}

/// The node, of the three that every lab has, with this host number.
pub(crate) fn node_by_host_number(host_number: u8) -> Option<u8> {
    node_numbers().find(|node| node_host_number(*node) == host_number)
}

/// The node after this one among the three that every lab has: n2 after n1, and n1 after n3.
#[must_use]
pub const fn next_node(number: u8) -> u8 {
    number % NODES + 1
}

/// The IPv4 address of node `number` on the data network, which is also its router ID.
#[must_use]
pub fn node_ipv4(number: u8) -> Ipv4Addr {
    Net::Data.v4(node_host_number(number))
}

/// The BGP address of node `number`.
#[must_use]
pub fn node_address(number: u8) -> IpAddr {
    IpAddr::V4(node_ipv4(number))
}

/// The IPv6 address of node `number`.
#[must_use]
pub fn node_address6(number: u8) -> IpAddr {
    IpAddr::V6(Net::Data.v6(node_host_number(number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_use_decimal_host_numbers() {
        assert_eq!(Net::Data.v4(11).to_string(), "10.77.0.11");
        assert_eq!(Net::Data.v6(11).to_string(), "fd77::11");
        assert_eq!(Net::Far.v6(9).to_string(), "fd80::9");
    }

    #[test]
    fn ttl_identifies_the_node() {
        let nodes = [255, 138, 130, 129, 121, 120, 119, 110, 101, 100, 64].map(node_by_ttl);
        let none = None;
        assert_eq!(nodes, [none, Some(4), Some(3), Some(3), Some(3), Some(2), Some(2), Some(1), Some(1), none, none]);
    }
}
