//! The anchor: one expiring address on an otherwise unused interface, which limits the life of many routes.
//!
//! When an interface loses its last IPv4 address, the kernel removes all IPv4 routes through it, in every table. The
//! interface is a bridge without ports, which stays down; unlike the dummy driver, every container host has that one.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage, AddressScope, CacheInfo};
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::sys::protocols::NETLINK_ROUTE;

use super::interface::{Interface, link_lookup, list_interfaces};
use super::mark::{address_of, host_prefix_length};
use super::netlink::{Socket, blocking};
use super::owner::Owner;
use super::{Error, dump};
use vipcast_base::time::{Instant, LATE, Until, lifetime};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

/// The anchor address. As a loopback address it is never a node IP or the source of a packet on the wire. It carries no
/// mark, so that no version of vipcast takes it for a VIP.
pub const ANCHOR: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 118, 0, 1));

/// The interface name is this prefix and the owner's number.
const PREFIX: &str = "vipcast";
/// How often the interface of a dead process is checked until its anchor has expired.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// When the anchor must expire. A request can take longer than a lease lasts, so this follows the lease's renewals.
#[derive(Clone, Debug)]
pub(super) struct AnchorDeadline {
    /// The deadline when the operation began. It applies if none is published.
    pub(super) initial: Until,
    pub(super) published: publish::Receiver<Option<Instant>>,
}

impl AnchorDeadline {
    /// The lifetime that ends by the current deadline if it starts at `start`.
    fn lifetime_from(&self, start: Instant) -> Option<u32> {
        let until = self.published.get().map_or(self.initial, Until::At);
        lifetime(until, start)
    }
}

/// An anchor interface. All methods block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Anchor {
    pub(super) index: u32,
}

impl Anchor {
    pub(super) fn name(owner: u32) -> String {
        format!("{PREFIX}{owner:08x}")
    }

    /// Creates the interface, without an address.
    pub(super) fn create(owner: u32) -> io::Result<()> {
        let mut link = link_lookup(&Self::name(owner));
        link.attributes.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)]));
        Socket::open(NETLINK_ROUTE)?.create(RouteNetlinkMessage::NewLink(link))
    }

    /// Removes the interface, and with it the address and the routes.
    pub(super) fn delete(self) -> io::Result<()> {
        let mut link = LinkMessage::default();
        link.header.index = self.index;
        match Socket::open(NETLINK_ROUTE)?.execute(RouteNetlinkMessage::DelLink(link)) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
            result => result,
        }
    }

    /// Sends `requests`, which create or replace routes, and then makes the anchor expire by `deadline`. Returns
    /// one result per request.
    ///
    /// A route would be permanent if it were added after the anchor expired. The kernel processes a whole datagram even
    /// if the sender is killed or frozen, so the anchor is the last request of the same datagram.
    pub(super) fn extend(
        self,
        socket: &mut Socket,
        mut requests: Vec<RouteNetlinkMessage>,
        deadline: &AnchorDeadline,
    ) -> io::Result<Vec<io::Result<()>>> {
        // Only the first datagram carries the routes. A repetition carries just the anchor.
        let mut first_results = None;
        let mut sent_at = now();
        let mut lifetime = deadline.lifetime_from(sent_at).ok_or(io::ErrorKind::TimedOut)?;
        loop {
            requests.push(self.address_request(lifetime));
            let mut results = socket.requests(std::mem::take(&mut requests), NLM_F_CREATE | NLM_F_REPLACE)?;
            let anchor_result = results.pop();
            if let Some(Err(error)) = anchor_result {
                // Without the anchor, the routes would never expire.
                self.delete()?;
                return Err(error);
            }
            let results = first_results.take().unwrap_or(results);

            // The lifetime starts when the kernel processes the request, and allows only for a delay of `LATE`.
            let answered_at = now();
            let started_at = if answered_at < sent_at + LATE { sent_at } else { answered_at };
            if deadline.lifetime_from(started_at) >= Some(lifetime) {
                return Ok(results);
            }

            // The anchor would outlive the lease. Each repetition has a shorter lifetime, so the loop ends.
            let Some(shorter_lifetime) = deadline.lifetime_from(answered_at) else {
                self.delete()?;
                return Err(io::ErrorKind::TimedOut.into());
            };
            lifetime = shorter_lifetime;
            sent_at = answered_at;
            first_results = Some(results);
        }
    }

    /// The request that gives the anchor address a lifetime of this many seconds.
    fn address_request(self, lifetime: u32) -> RouteNetlinkMessage {
        let mut message = AddressMessage::default();
        let mut lifetimes = CacheInfo::default();
        message.header.family = AddressFamily::Inet;
        message.header.index = self.index;
        message.header.prefix_len = host_prefix_length(ANCHOR);
        message.header.scope = AddressScope::Host;
        // A preferred lifetime of zero makes the address deprecated.
        lifetimes.ifa_preferred = 0;
        lifetimes.ifa_valid = lifetime;
        message.attributes = vec![AddressAttribute::Local(ANCHOR), AddressAttribute::CacheInfo(lifetimes)];
        RouteNetlinkMessage::NewAddress(message)
    }
}

/// The number of the process that created the interface with this name.
fn owner_of(name: &str) -> Option<u32> {
    let digits = name.strip_prefix(PREFIX)?;
    let owner = u32::from_str_radix(digits, 16).ok()?;
    // The parser also accepts forms that vipcast never writes, such as fewer digits.
    if Anchor::name(owner) == name { Some(owner) } else { None }
}

/// Removes the interfaces that dead processes left, each after its anchor has expired. Until then its routes still
/// carry traffic, and a restarted process can adopt them.
pub async fn remove_abandoned() {
    loop {
        match remove_expired().await {
            Ok(0) => return,
            Ok(_remaining) => tokio::time::sleep(CLEANUP_INTERVAL).await,
            Err(error) => {
                tracing::warn!(
                    reason = %error,
                    event = "interface_cleanup_failed",
                    "failed to remove the unused interface of a previous run"
                );
                return;
            }
        }
    }
}

/// Returns the number of abandoned interfaces that still have their anchor.
async fn remove_expired() -> Result<usize, Error> {
    let mut abandoned_interfaces = list_interfaces().await?;
    abandoned_interfaces.retain(|interface| owner_of(&interface.name).is_some_and(|owner| !Owner::is_alive(owner)));
    if abandoned_interfaces.is_empty() {
        return Ok(0);
    }

    let mut anchors = dump::addresses(AddressFamily::Inet).await?;
    anchors.retain(|message| address_of(message) == Some(ANCHOR));

    let mut remaining = 0;
    for Interface { index, .. } in abandoned_interfaces {
        if anchors.iter().any(|message| message.header.index == index) {
            remaining += 1;
        } else {
            blocking("remove interface", index, move || Anchor { index }.delete()).await?;
        }
    }
    Ok(remaining)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_vipcast_generates_have_an_owner() {
        assert_eq!([7, u32::MAX].map(|owner| owner_of(&Anchor::name(owner))), [Some(7), Some(u32::MAX)]);
        assert_eq!(["vipcast0", "vipcast", "vipcast+0000007", "vipcastDEADBEEF", "eth0"].map(owner_of), [None; 5]);
        assert!(Anchor::name(u32::MAX).len() < libc::IFNAMSIZ);
    }
}
