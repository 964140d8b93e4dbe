//! Selects the source address of a session.
//!
//! It must never be a VIP, which moves to another node on failover. The kernel's choice is used unless it is one.

use std::io;
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

use super::{STEP_FIND_ROUTE, Target, is_on_link};
use crate::host::net::{LOOPBACK_NAME, primary_name};
use crate::host::sockopt::{self, LocalAddress};
use crate::protocols::bgp::error::Error;
use crate::protocols::bgp::settings::LocalEnd;

impl Target {
    /// The address to bind to, or `None` if the kernel's choice is not a VIP.
    pub(super) fn source_address(&self, is_vip: &dyn Fn(IpAddr) -> bool) -> Result<Option<IpAddr>, Error> {
        let peer = self.peer.ip();
        if let LocalEnd::Address(address) = self.source {
            if is_vip(address) {
                return Err(Error::SourceIsVip(self.peer.into(), address));
            }
            return Ok(Some(address));
        }

        let vip = match self.lookup_source(None) {
            Ok(address) if is_vip(address) => address,
            Ok(_) => return Ok(None),
            Err(e) => return Err(self.socket_error(STEP_FIND_ROUTE, e)),
        };

        // The kernel would choose a VIP, which moves on failover. Find another address with a route to the peer.
        let addresses =
            sockopt::local_addresses().map_err(|e| self.socket_error("list the addresses of this node", e))?;
        let mut candidates: Vec<_> =
            addresses.into_iter().filter(|local| self.is_usable_source(local, is_vip)).collect();
        // Prefer the peer's subnet, where it needs no route to the next hop. Addresses on `lo` come last.
        candidates.sort_by_key(|local| (!is_on_link(local, peer), local.interface == LOOPBACK_NAME));
        match candidates.iter().find(|local| self.lookup_source(Some(local.address)).is_ok()) {
            Some(local) => Ok(Some(local.address)),
            None => Err(Error::NoSource(self.peer.into(), vip)),
        }
    }

    fn is_usable_source(&self, local: &LocalAddress, is_vip: &dyn Fn(IpAddr) -> bool) -> bool {
        let is_routable = match local.address {
            IpAddr::V4(v4) => !v4.is_loopback(),
            IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
        };
        let on_interface = match &self.source {
            LocalEnd::Interface(name) => primary_name(name) == local.interface,
            LocalEnd::Any | LocalEnd::Address(_) => true,
        };
        is_routable && on_interface && local.address.is_ipv4() == self.peer.is_ipv4() && !is_vip(local.address)
    }

    /// The kernel's source address for the peer, bound to `source` if given. Connecting a UDP socket sends nothing.
    pub(super) fn lookup_source(&self, source: Option<IpAddr>) -> io::Result<IpAddr> {
        let udp = Socket::new(Domain::for_address(self.peer), Type::DGRAM.cloexec(), Some(Protocol::UDP))?;
        if let LocalEnd::Interface(name) = &self.source {
            udp.bind_device(Some(primary_name(name).as_bytes()))?;
        }
        if let Some(source) = source {
            udp.bind(&SocketAddr::new(source, 0).into())?;
        }
        udp.connect(&self.remote().map_err(io::Error::other)?)?;
        let local = udp.local_addr()?.as_socket().ok_or_else(|| io::Error::other("not an IP socket"))?;
        Ok(local.ip())
    }
}
