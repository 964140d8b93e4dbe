//! Removes VIPs from the kernel, and resets their connections.
//!
//! A leader is *fenced* while it cannot rule out that a successor takes over. It unbinds its VIPs then, but often binds
//! them again moments later. Connections are therefore reset only if the address is still unbound after the fence.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures::{StreamExt, stream};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};

use super::{Addresses, MAX_IN_FLIGHT, locked};
use crate::net::connections;
use crate::net::error::{EADDRNOTAVAIL, ENODEV, ESRCH, Error};
use crate::net::listed::{AddressEntry, AddressList};
use crate::net::local_route::LocalRoute;
use vipcast_base::time::Until;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

/// How long after the end of a fence an address may take to be bound again. Its connections survive until then.
const FENCE_GRACE: Duration = Duration::from_secs(3);
/// How long after a fence has ended an unbinding is still attributed to it. Unbinding waits for the BGP withdrawal,
/// which a failed path delivers only when it recovers, and that recovery also ends the fence.
const FENCE_LAG: Duration = Duration::from_secs(1);

/// Identifies the resets that one unbinding has deferred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Batch(u64);

/// The addresses whose connections may still be reset. Only the latest unbinding of an address decides. The timer of an
/// earlier one would otherwise fire in the middle of the next fence.
#[derive(Debug, Default)]
pub(super) struct DeferredResets {
    last_batch: Batch,
    batches: BTreeMap<IpAddr, Batch>,
}

impl DeferredResets {
    fn defer(&mut self, addresses: BTreeSet<IpAddr>) -> Batch {
        self.last_batch.0 += 1;
        self.batches.extend(addresses.into_iter().map(|address| (address, self.last_batch)));
        self.last_batch
    }

    /// Removes and returns the addresses that have not been unbound again since `batch`.
    fn take(&mut self, batch: Batch) -> BTreeSet<IpAddr> {
        self.batches.extract_if(.., |_, latest| *latest == batch).map(|(address, _)| address).collect()
    }
}

impl Addresses {
    /// The channel on which the caller publishes when the last fence ended. The value is `None` before the first fence,
    /// and `Forever` during one.
    pub fn fenced(&self) -> publish::Sender<Option<Until>> {
        self.fenced.clone()
    }

    /// Whether a fence is in force, or ended less than [`FENCE_LAG`] ago.
    fn was_just_fenced(&self) -> bool {
        let until = *self.fenced.get();
        until.is_some_and(|until| !until.is_over(now().saturating_sub(FENCE_LAG)))
    }

    /// Resets the connections of those addresses that stay unbound after the fence. Without the address no reset can be
    /// sent, but local clients and servers still see their connections end.
    fn reset_later(&self, addresses: BTreeSet<IpAddr>) {
        let deferred_resets = self.deferred_resets.clone();
        let batch = locked(&deferred_resets).defer(addresses);
        let bound = self.bound.clone();
        let shared = self.shared.clone();
        let mut fenced = self.fenced.subscribe();
        tokio::spawn(async move {
            // A fence ends when this node has renewed its lease, or has learned that another node holds it.
            let _ = fenced.wait_for(|until| *until != Some(Until::Forever)).await;
            tokio::time::sleep(FENCE_GRACE).await;
            let mut addresses = locked(&deferred_resets).take(batch);
            addresses.retain(|address| !locked(&bound).contains_key(address));
            addresses.retain(|address| !locked(&shared).routed.contains(address));
            connections::reset_all(addresses).await;
        });
    }

    /// Removes VIPs from the configured interfaces and wherever they carry our mark. TCP connections are reset first,
    /// unless another program also has the address on this host. Each result is `false` if the address was not bound.
    ///
    /// # Errors
    /// If addresses cannot be listed. An individual result fails if the kernel rejects the request.
    pub async fn unbind(&self, addresses: &[IpAddr]) -> Result<Vec<Result<bool, Error>>, Error> {
        let interfaces = self.interfaces_in_use(addresses).await?;
        let to_unbind: BTreeSet<IpAddr> = addresses.iter().copied().collect();
        let listed = self.list_for_unbinding(&to_unbind).await?;

        // If an entry stays, the connections may belong to the program that owns it.
        let mut to_reset = to_unbind;
        to_reset.retain(|address| {
            let Some(entries) = listed.get(address) else { return false };
            entries.iter().all(|entry| self.may_remove(*address, entry, &interfaces))
        });
        if self.was_just_fenced() {
            // The addresses may return, so nothing is reset now.
            let deferred_resets = std::mem::take(&mut to_reset);
            self.reset_later(deferred_resets);
        }
        // The kernel can send a reset only while the address is bound.
        let can_reset = connections::reset_all(to_reset.clone()).await;

        let requests: Vec<_> =
            addresses.iter().map(|address| self.unbind_listed(*address, &listed, &interfaces)).collect();
        let outcomes = stream::iter(requests).buffered(MAX_IN_FLIGHT).collect().await;

        // Local clients may have reconnected before the address was removed. A reset that has failed is not repeated.
        if can_reset {
            connections::reset_all(to_reset).await;
        }
        self.release_anchor().await;
        self.restore_promotion().await;
        Ok(outcomes)
    }

    /// Lists the entries of these addresses. An address that stayed by mistake would have two owners, so the cache is not
    /// trusted to show that one is absent.
    async fn list_for_unbinding(&self, addresses: &BTreeSet<IpAddr>) -> Result<AddressList, Error> {
        let cached_entries = self.list_entries(addresses).await?;
        if addresses.iter().all(|address| cached_entries.contains_key(address)) {
            return Ok(cached_entries);
        }
        self.list_uncached(addresses).await
    }

    /// The interfaces from which these addresses may be removed even without a mark.
    async fn interfaces_in_use(&self, addresses: &[IpAddr]) -> Result<BTreeSet<u32>, Error> {
        let placements = addresses.iter().filter_map(|address| self.placement(*address));
        let mut interfaces: BTreeSet<u32> = placements.map(|placement| placement.index).collect();
        let used_names = locked(&self.used_interfaces).clone();
        for name in used_names {
            interfaces.extend(self.index_of(&name).await?);
        }
        Ok(interfaces)
    }

    /// Whether unbinding `address` may remove this entry.
    fn may_remove(&self, address: IpAddr, entry: &AddressEntry, interfaces: &BTreeSet<u32>) -> bool {
        // This process had only a route, so an unmarked address may belong to the process that holds the lease now.
        if self.is_shared(address) { entry.is_ours_or_abandoned() } else { entry.is_removable(interfaces) }
    }

    /// Removes one VIP in all its forms, and forgets it. Returns whether it was listed as bound.
    async fn unbind_listed(
        &self,
        address: IpAddr,
        listed: &AddressList,
        interfaces: &BTreeSet<u32>,
    ) -> Result<bool, Error> {
        let mut entries = listed.get(&address).cloned().unwrap_or_default();
        entries.retain(|entry| self.may_remove(address, entry, interfaces));
        let was_bound = self.remove_entries(address, entries).await?;

        // An interrupted dump may have missed the address or the route.
        if !listed.contains_key(&address)
            && let Some(placement) = self.placement(address)
        {
            self.delete_address(address, placement.index, placement.length).await?;
        }
        if self.is_shared(address) && !was_bound {
            self.delete_route(LocalRoute { address, owner: self.owner.number() }).await?;
        }

        locked(&self.bound).remove(&address);
        locked(&self.shared).routed.remove(&address);
        self.relocated.update_if(|relocated| relocated.remove(&address));
        Ok(was_bound)
    }

    /// Removes these entries from the kernel. Returns whether there were any.
    pub(super) async fn remove_entries(&self, address: IpAddr, entries: Vec<AddressEntry>) -> Result<bool, Error> {
        for entry in &entries {
            self.remove_entry(address, entry).await?;
        }
        Ok(!entries.is_empty())
    }

    /// Removes an address or a local route.
    pub(super) async fn remove_entry(&self, address: IpAddr, entry: &AddressEntry) -> Result<(), Error> {
        self.promote_secondaries_of(entry).await?;
        match entry.route_of {
            Some(owner) => self.delete_route(LocalRoute { address, owner }).await,
            None => self.delete_address(address, entry.index, entry.length).await,
        }
    }

    /// Succeeds if the route is already gone.
    async fn delete_route(&self, route: LocalRoute) -> Result<(), Error> {
        match self.handle.route().del(route.key()).execute().await {
            Err(rtnetlink::Error::NetlinkError(e)) if e.raw_code() == ESRCH => Ok(()),
            result => result.map_err(self.on_rejection("unbind", route.address)),
        }
    }

    /// Succeeds if the address or its interface is already gone.
    pub(super) async fn delete_address(&self, address: IpAddr, index: u32, length: u8) -> Result<(), Error> {
        let mut message = AddressMessage::default();
        message.header.index = index;
        message.header.prefix_len = length;
        message.header.family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        message.attributes.push(AddressAttribute::Local(address));
        match self.handle.address().del(message).execute().await {
            Err(rtnetlink::Error::NetlinkError(e)) if matches!(e.raw_code(), EADDRNOTAVAIL | ENODEV) => Ok(()),
            result => result.map_err(self.on_rejection("unbind", address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_was_bound_and_unbound_again_waits_for_its_latest_timer() {
        let [lost, rebound] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let mut resets = DeferredResets::default();
        let batches = [BTreeSet::from([lost, rebound]), [rebound].into(), [rebound].into()]
            .map(|addresses| resets.defer(addresses));
        assert_eq!(batches.map(|batch| resets.take(batch)), [[lost].into(), BTreeSet::new(), [rebound].into()]);
        assert!(resets.batches.is_empty());
    }
}
