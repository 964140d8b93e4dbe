//! Confirms that newly added addresses work, before they are announced.
//!
//! A network manager may remove an address at once, and the kernel completes an IPv6 address asynchronously.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use rtnetlink::packet_route::route::RouteType;

use super::{Addresses, Binding, MAX_IN_FLIGHT};
use crate::net::error::Error;
use crate::net::listed::{AddressList, entry_on};
use crate::net::mark::PROTOCOL;
use crate::net::routing::route_lookup;
use vipcast_base::time::Instant;
use vipcast_runtime::clock;

/// How long to wait for the local route of a new address.
pub(super) const LOCAL_ROUTE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the notification of a new IPv6 address before all addresses are listed instead.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_millis(20);
/// How often a local route is looked up while it is awaited.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Addresses {
    /// Verifies that the new addresses, whose outcome is `Ok(true)`, are listed and have local routes. A failure
    /// replaces the outcome.
    pub(super) async fn verify(&self, bindings: &[Binding], outcomes: &mut [Result<bool, Error>]) -> Result<(), Error> {
        let additions = bindings.iter().zip(&*outcomes).filter(|(_, outcome)| matches!(outcome, Ok(true)));
        let new_addresses = additions.map(|(binding, _)| binding.address).collect();
        let host_addresses = self.list_after_binding(&new_addresses).await?;

        // One deadline for all, because policy routing can make every check time out.
        let deadline = clock::now() + LOCAL_ROUTE_TIMEOUT;
        let to_verify = bindings.iter().zip(outcomes).filter(|(_, outcome)| matches!(outcome, Ok(true)));
        let verify = async |(binding, outcome): (&Binding, &mut Result<bool, Error>)| {
            if let Err(error) = self.verify_one(binding.address, &host_addresses, deadline).await {
                *outcome = Err(error);
            }
        };
        stream::iter(to_verify).for_each_concurrent(MAX_IN_FLIGHT, verify).await;
        Ok(())
    }

    /// Lists the addresses from the cache, or from the kernel if their notifications have not all arrived.
    async fn list_after_binding(&self, new_addresses: &BTreeSet<IpAddr>) -> Result<AddressList, Error> {
        // The kernel reports an IPv6 address asynchronously, just before it adds the local route.
        let deadline = clock::now() + NOTIFICATION_TIMEOUT;
        // IPv6 addresses sort last, so this waits for one of them if there is any.
        if let Some(&last) = new_addresses.last()
            && last.is_ipv6()
        {
            self.wait_local_route(last, deadline).await;
        }
        let listed = self.list_entries(new_addresses).await?;
        if new_addresses.iter().all(|address| self.is_in_place(*address, &listed)) {
            return Ok(listed);
        }
        self.list_uncached(new_addresses).await
    }

    /// Whether the address is listed where this process has bound it.
    fn is_in_place(&self, address: IpAddr, listed: &AddressList) -> bool {
        self.placement(address).is_some_and(|placement| entry_on(listed.get(&address), placement.index).is_some())
    }

    async fn verify_one(&self, address: IpAddr, listed: &AddressList, deadline: Instant) -> Result<(), Error> {
        if !self.is_in_place(address, listed) {
            return Err(Error::NotThere(address));
        }
        // Policy routing can hide the local route from this lookup although clients reach the address.
        if !self.wait_local_route(address, deadline).await {
            tracing::warn!(
                vip = %address,
                event = "address_not_local",
                "the VIP is bound but not routed locally; check policy routing with ip route get ADDRESS"
            );
        }
        Ok(())
    }

    /// Waits until the address has a local route, or until `deadline`. The kernel adds the IPv6 local route
    /// asynchronously, a few milliseconds after it lists the address.
    pub(super) async fn wait_local_route(&self, address: IpAddr, deadline: Instant) -> bool {
        loop {
            // An error means that there is no route.
            if self.has_local_route(address).await.unwrap_or(false) {
                return true;
            }
            if clock::now() >= deadline {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the kernel's route to `address` ends on this host. An IPv6 route of vipcast's does not count.
    async fn has_local_route(&self, address: IpAddr) -> Result<bool, Error> {
        let mut replies = self.handle.route().get(route_lookup(address)).execute();
        let route = replies.try_next().await.map_err(self.on_rejection("look up the route to", address))?;
        let Some(route) = route else { return Ok(false) };
        Ok(route.header.kind == RouteType::Local && u8::from(route.header.protocol) != PROTOCOL)
    }
}
