//! Extends the kernel lifetime of bound VIPs.
//!
//! Renewal runs every second, so it skips the address dump and uses one thread. Any error falls back to
//! [`Addresses::bind`].

use std::io;

use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::AddressMessage;
use rtnetlink::sys::protocols::NETLINK_ROUTE;

use super::{Addresses, Binding, BoundAddress, BoundAddresses, locked, record_expiry};
use crate::net::mark::{host_prefix_length, mark};
use crate::net::netlink::Socket;
use crate::net::owner::Owner;
use crate::net::{ANCHOR, Error};
use vipcast_base::time::{LATE, Until, lifetime};
use vipcast_runtime::clock::now;

impl Addresses {
    /// Extends the lifetime of bound addresses. Results are as for [`Self::bind`]. The first binding may be the
    /// anchor, which stands for all local routes.
    ///
    /// # Errors
    /// As for [`Self::bind`].
    pub async fn renew(&self, bindings: &[Binding]) -> Result<Vec<Result<bool, Error>>, Error> {
        match bindings.split_first() {
            Some((anchor, others)) if anchor.address == ANCHOR => {
                let anchor_result = self.renew_anchor(anchor.until).await;
                let other_results = if others.is_empty() { Vec::new() } else { self.renew_each(others).await? };
                Ok(std::iter::once(anchor_result).chain(other_results).collect())
            }
            Some(_) | None => self.renew_each(bindings).await,
        }
    }

    /// Gives bound addresses a lifetime, whatever their form, until they are bound again. Each result is `false` if
    /// this process has not bound the address.
    pub async fn limit_lifetimes(&self, bindings: &[Binding]) -> Vec<Result<bool, Error>> {
        // The socket that is already open serves a process that has run out of file descriptors.
        let reopened = self.reopened().ok();
        let addresses = reopened.as_ref().unwrap_or(self);
        let mut outcomes = Vec::new();
        for binding in bindings {
            outcomes.push(addresses.limit_lifetime(binding).await);
        }
        outcomes
    }

    async fn limit_lifetime(&self, binding: &Binding) -> Result<bool, Error> {
        let address = binding.address;
        let Some(placement) = self.placement(address) else { return Ok(false) };
        let lifetime = lifetime(binding.until, now()).ok_or(Error::TooLate(address))?;

        let mut request = self.handle.address().add(placement.index, address, placement.length).replace();
        request.message_mut().header.scope = placement.scope;
        mark(request.message_mut(), &self.owner, lifetime);
        record_expiry(&self.bound, address, Until::Forever);
        request.execute().await.map_err(self.on_rejection("set the lifetime of", address))?;
        Ok(true)
    }

    /// Renews addresses that have a lifetime of their own. A renewal adds no address, so its result is `false`.
    async fn renew_each(&self, bindings: &[Binding]) -> Result<Vec<Result<bool, Error>>, Error> {
        // If one address needs a full bind, all get one.
        let requests: Option<Vec<_>> =
            bindings.iter().map(|binding| Some((self.renewal_request(binding)?, binding.clone()))).collect();
        if let Some(requests) = requests {
            let owner = self.owner.clone();
            let bound = self.bound.clone();
            let result = tokio::task::spawn_blocking(move || send_renewals(requests, &owner, &bound)).await;
            if matches!(result, Ok(Ok(()))) {
                return Ok(bindings.iter().map(|_| Ok(false)).collect());
            }
        }
        self.reopened()?.bind(bindings).await
    }

    /// The unmarked renewal request, or `None` if the address needs a full bind.
    fn renewal_request(&self, binding: &Binding) -> Option<AddressMessage> {
        let BoundAddress { interface, placement, .. } = locked(&self.bound).get(&binding.address)?.clone();
        // A shorter prefix is only safe next to a node address, which `bind` checks.
        let is_host = placement.length == host_prefix_length(binding.address);
        let has_moved = interface != self.interface_of(binding);
        if !is_host || has_moved {
            return None;
        }

        let mut request = self.handle.address().add(placement.index, binding.address, placement.length);
        request.message_mut().header.scope = placement.scope;
        Some(request.message_mut().clone())
    }
}

/// Sends each request with a lifetime that ends by its deadline. Blocks.
///
/// The caller treats all errors alike, so their kinds carry no meaning.
fn send_renewals(requests: Vec<(AddressMessage, Binding)>, owner: &Owner, bound: &BoundAddresses) -> io::Result<()> {
    let mut socket = Socket::open(NETLINK_ROUTE)?;
    for (mut message, Binding { address, until, .. }) in requests {
        let sent_at = now();
        let lifetime = lifetime(until, sent_at).ok_or(io::ErrorKind::TimedOut)?;
        mark(&mut message, owner, lifetime);
        record_expiry(bound, address, Until::Forever);
        socket.replace(RouteNetlinkMessage::NewAddress(message))?;
        // The lifetime starts when the kernel processes the request. After a delay, a full bind corrects it.
        if now() >= sent_at + LATE {
            return Err(io::ErrorKind::Other.into());
        }
        record_expiry(bound, address, until);
    }
    Ok(())
}
