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
//! All links end in the bridges of one host, the *switch*, so that a link can be cut without its ends losing carrier.
//! [`Lab::rewire`] moves a node from the data network to a routed [fabric](crate::fabric).

mod addresses;
mod faults;
mod leftovers;
mod wiring;

use std::cell::RefCell;
use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::{Result, ensure};

use crate::host::Host;
use crate::run::Run;
use addresses::{MAX_NODES, NODE_NETS, NODES, default_ttl};

pub use addresses::{Net, next_node, node_address, node_address6, node_by_ttl, node_host_number, node_ipv4};
pub(crate) use addresses::{management_address, node_by_host_number, node_numbers};
pub use faults::Cut;
pub use wiring::{Uplink, Wiring};

/// The VIP of all scenarios, outside every network of the lab.
pub const VIP: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 40);
/// The IPv6 VIP.
pub const VIP6: Ipv6Addr = Ipv6Addr::new(0xfd88, 0, 0, 0, 0, 0, 0, 0x40);
/// The nodes' AS number.
pub const NODE_AS: u32 = 65000;
/// The host number of `ops` on the management network.
pub(crate) const OPS_HOST: u8 = 2;
/// The host number of the client on the client network.
pub(crate) const CLIENT_HOST: u8 = 10;
/// The host number of BIRD, the default gateway of the nodes and the client.
const GATEWAY: u8 = 2;
/// The host number of the router between the data network and the far network.
pub(crate) const MIDDLE: u8 = 9;
/// The host number of the host behind that router.
pub(crate) const FAR_HOST: u8 = 1;

/// The hosts and links of a run.
#[derive(Debug)]
pub struct Lab {
    /// The host that contains all bridges and their packet filter. It has no addresses, and its namespace is
    /// called `fabric`.
    switch: Host,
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
        let switch = Host::create(&run, "fabric")?;
        for net in Net::ALL {
            switch.ip(&format!("link add {} type bridge", net.bridge()))?;
            switch.ip(&format!("link set {} up", net.bridge()))?;
        }
        switch.nft(faults::TABLE)?;

        let ops = Host::create(&run, "ops")?;
        let client = Host::create(&run, "client")?;
        let mut lab = Self { switch, ops, client, nodes: Vec::new(), changes: RefCell::default(), run };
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
        host.sysctl(&[&format!("net.ipv4.ip_default_ttl={}", default_ttl(number))])?;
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

    /// Adds a node's default routes and its route to the far network.
    fn add_routes(host: &Host) -> Result<()> {
        // Replies to the client always go through BIRD, whichever router forwarded the request.
        host.ip(&format!("route replace default via {}", Net::Data.v4(GATEWAY)))?;
        host.ip(&format!("-6 route replace default via {}", Net::Data.v6(GATEWAY)))?;
        host.ip(&format!("route replace {}/24 via {}", Net::Far.v4(0), Net::Data.v4(MIDDLE)))?;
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
            Some(_) | None => vec![net.device().to_owned()],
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

    /// Creates the middle router and a host two hops from the nodes (10.80.0.1), and returns them in that order.
    /// Dropping either deletes it.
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
        let _ = self.switch.ip(&format!("link del {port}"));

        let mac = net.mac(number);
        let switch_namespace = self.switch.namespace();
        host.ip(&format!("link add {device} address {mac} type veth peer name {port} netns {switch_namespace}"))?;
        self.switch.ip(&format!("link set {port} master {} up", net.bridge()))?;
        host.ip(&format!("link set {device} up"))?;
        host.ip(&format!("address add {}/24 dev {device}", net.v4(number)))?;
        // `nodad` makes the address usable at once.
        host.ip(&format!("address add {}/64 dev {device} nodad", net.v6(number)))?;
        Ok(())
    }
}

fn has_link(host: &Host, device: &str) -> bool {
    host.ip(&format!("link show {device}")).is_ok()
}
