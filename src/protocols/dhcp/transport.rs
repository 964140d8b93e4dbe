//! Sends and receives DHCP messages on one interface, and probes addresses with ARP or neighbour discovery.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::Error;
use super::machine::PROBE_TIME;
use vipcast_base::ip_version::IpVersion;
use vipcast_host::net::{Addresses, Datagrams, Lan, Link, LinkWatch};
use vipcast_wire::dhcp::message::Request;
use vipcast_wire::dhcp::ports;
use vipcast_wire::udp::Datagram;

/// RFC 8415 §7.1.
const ALL_DHCP_RELAY_AGENTS_AND_SERVERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 1, 2);
/// The number of probes for an address (RFC 5227 §1.1).
const PROBE_NUM: u32 = 3;

/// The socket of one interface. It is opened for each attempt, so that an idle lease needs no socket and a recreated
/// interface is picked up.
pub(super) struct Transport {
    /// Lists the node's addresses, to find out whether it has bound the VIP.
    host: Addresses,
    /// The interface index of `link`.
    index: u32,
    link: Link,
    datagrams: Datagrams,
    /// The source address of all messages except the DHCPv4 renewals of the node that has the VIP.
    source: IpAddr,
}

impl Transport {
    /// Without a name, uses the interface of the default route.
    pub(super) async fn open(interface: Option<&str>, family: IpVersion) -> Result<Self, Error> {
        let host = Addresses::open(interface, &[]).await?;
        let name = host.interface().to_owned();
        let (_, link_rx) = LinkWatch::new().await?;
        let links = link_rx.get();
        let Some((&index, link)) = links.iter().find(|(_, link)| link.name == name) else {
            return Err(Error::Link(name, io::Error::from_raw_os_error(libc::ENODEV)));
        };

        // A DHCPv6 client sends from its link-local address, and a DHCPv4 client from 0.0.0.0 (RFC 2131 §4.1).
        let source = if family.is_v6() {
            let mut addresses = link.addresses().into_iter().map(|network| network.ip());
            let link_local = addresses.find(|own| matches!(own, IpAddr::V6(v6) if v6.is_unicast_link_local()));
            link_local.ok_or_else(|| Error::NoIpv6(name.clone()))?
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        };

        let (client_port, _) = ports(family.is_v6());
        let datagrams = Datagrams::open(index, family, client_port).map_err(|error| Error::Link(name, error))?;
        Ok(Self { host, index, link: link.clone(), datagrams, source })
    }

    pub(super) fn interface(&self) -> &str {
        &self.link.name
    }

    /// Sends `payload`, the encoding of `request`.
    ///
    /// Only a node that has bound the VIP sends from it. Any other node broadcasts its DHCPv4 renewals
    /// from 0.0.0.0, because switches that learn IP addresses from traffic would move the VIP to its port.
    pub(super) async fn send(&self, request: &Request, payload: &[u8]) -> Result<(), Error> {
        let (client_port, server_port) = ports(self.source.is_ipv6());
        let source = self.source_of(request).await?;

        let datagram_to =
            |server: IpAddr| Datagram { from: (source, client_port).into(), to: (server, server_port).into(), payload };

        // The node that has the VIP unicasts its DHCPv4 renewals (RFC 2131 §4.4.5).
        if let Request::Renew(vip, server) = request
            && source == *vip
            && let Ok(server) = <[u8; 4]>::try_from(server.as_slice())
        {
            // If there is no route to the server or the host firewall rejects the packet, a broadcast still reaches it.
            let result = self.datagrams.send_unicast_v4(&datagram_to(server.into()));
            if result.is_ok() {
                return Ok(());
            }
        }

        let all_servers =
            if source.is_ipv6() { ALL_DHCP_RELAY_AGENTS_AND_SERVERS.into() } else { Ipv4Addr::BROADCAST.into() };
        self.datagrams.send(&datagram_to(all_servers)).map_err(|error| self.socket_error(error))
    }

    /// The VIP for a DHCPv4 renewal if this node has bound it, and the usual source otherwise.
    async fn source_of(&self, request: &Request) -> Result<IpAddr, Error> {
        let (Request::Renew(vip, _) | Request::Rebind(vip)) = request else { return Ok(self.source) };
        if vip.is_ipv6() {
            return Ok(self.source);
        }
        let own_addresses = self.host.all().await?;
        Ok(if own_addresses.contains(vip) { *vip } else { self.source })
    }

    /// Waits for messages to the client port. Cancel-safe.
    pub(super) async fn receive(&self) -> Result<Vec<Vec<u8>>, Error> {
        self.datagrams.received().await.map_err(|error| self.socket_error(error))
    }

    /// Whether a host on the link uses `address`. A VIP on this node does not count.
    pub(super) async fn is_in_use(&self, address: IpAddr) -> Result<bool, Error> {
        self.probe(address).await.map_err(|error| self.socket_error(error))
    }

    async fn probe(&self, address: IpAddr) -> io::Result<bool> {
        // This node does not answer its own probes, so check its addresses directly. `own` excludes the VIPs.
        if self.link.has(address) {
            return Ok(self.link.own().any(|own| own == address));
        }

        // Without a MAC address, the link has no ARP or NDP.
        let Some(mac) = self.link.mac else { return Ok(false) };
        let lan = Lan::on_link(self.index, mac)?;
        lan.listen_for(&[address])?;
        for _ in 0..PROBE_NUM {
            lan.probe(address)?;
            // A claim is a packet in which another host uses the address.
            let claims = lan.collect_claims(PROBE_TIME / PROBE_NUM).await;
            if claims.contains_key(&address) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn socket_error(&self, error: io::Error) -> Error {
        Error::Link(self.link.name.clone(), error)
    }
}
