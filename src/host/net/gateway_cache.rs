//! Remembers the routers of the default routes.
//!
//! Listing them visits every route, and a routing daemon may have installed a million. They are therefore listed again
//! only if they may have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use libc::{RTM_DELROUTE, RTM_NEWROUTE, RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV6_ROUTE};
use rtnetlink::sys::Socket;
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use socket2::SockRef;

use super::monitor::{Match, filter_accepting};
use super::routing::{all_default_routes, links_of, routers_of};
use super::{Error, Link, Links};
use vipcast_base::time::Instant;
use vipcast_runtime::clock::now;

/// A route can also go without a trace, as with its nexthop object. A listing therefore expires after this time.
const MIN_LIFETIME: Duration = Duration::from_secs(59);
/// A slow listing lasts this many times as long as it took, if that is longer.
const LIFETIME_PER_COST: u32 = 1000;

/// The result of [`super::gateways`], for a caller that asks often.
#[derive(Debug, Default)]
pub struct GatewayCache(Option<Listing>);

#[derive(Debug)]
struct Listing {
    routers: BTreeSet<IpAddr>,
    /// Has a message if a default route was added or removed since. `None` if the subscription has failed.
    notifications: Option<Socket>,
    expires_at: Instant,
    /// The links of the routes, by index. The kernel silently removes the IPv4 routes of a link that goes down or loses
    /// its address.
    links: BTreeMap<u32, Option<Link>>,
}

impl GatewayCache {
    pub async fn get(&mut self, links: &Links) -> Result<BTreeSet<IpAddr>, Error> {
        let listing = match self.0.take() {
            Some(listing) if listing.is_current(links) => listing,
            Some(_) | None => Listing::read(links).await?,
        };
        Ok(self.0.insert(listing).routers.clone())
    }
}

impl Listing {
    /// Subscribes and then lists, so that no change is missed.
    async fn read(links: &Links) -> Result<Self, Error> {
        let notifications = subscribe().ok();
        let started_at = now();
        let routes = all_default_routes().await?;
        let expires_at = started_at + MIN_LIFETIME.max((now() - started_at) * LIFETIME_PER_COST);
        let indexes = routes.iter().flat_map(links_of);
        let links = indexes.map(|index| (index, links.get(&index).cloned())).collect();
        Ok(Self { routers: routers_of(&routes), notifications, expires_at, links })
    }

    fn is_current(&self, links: &Links) -> bool {
        let Some(notifications) = self.notifications.as_ref().filter(|_| now() < self.expires_at) else { return false };
        let notification = notifications.recv(&mut [0_u8; 1].as_mut_slice(), 0);
        let is_quiet = notification.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        is_quiet && self.links.iter().all(|(index, link)| links.get(index) == link.as_ref())
    }
}

fn subscribe() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_ROUTE)?;
    socket.set_non_blocking(true)?;
    SockRef::from(&socket).attach_filter(&filter_accepting(&[RTM_NEWROUTE, RTM_DELROUTE].map(Match::default_route)))?;
    socket.bind_auto()?;
    socket.add_membership(RTNLGRP_IPV4_ROUTE)?;
    socket.add_membership(RTNLGRP_IPV6_ROUTE)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{ip, isolate};
    use crate::net::links;
    use crate::net::testing::{lan, parse};

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_gateways_follow_default_routes_and_their_links() {
        isolate();
        let _router = lan(0).await;
        let mut cache = GatewayCache::default();
        let cases: [(&str, &[&str]); 6] = [
            ("route add 10.9.0.0/16 via 10.0.0.9", &[]),
            ("route add default nexthop via 10.0.0.2 nexthop via 10.0.0.3", &["10.0.0.2", "10.0.0.3"]),
            ("-6 route add default via fd00::2 table 7", &["10.0.0.2", "10.0.0.3", "fd00::2"]),
            ("route replace default via 10.0.0.4", &["10.0.0.4", "fd00::2"]),
            ("-6 route del default table 7", &["10.0.0.4"]),
            // The kernel does not report the IPv4 routes that go with a link.
            ("link set eth0 down", &[]),
        ];
        for (change, expected) in cases {
            ip(change);
            let gateways = cache.get(&links::list().await.unwrap()).await.unwrap();
            assert_eq!(gateways, expected.iter().map(|gateway| parse(gateway)).collect(), "{change}");
        }
    }
}
