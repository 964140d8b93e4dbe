//! Binds and unbinds VIPs. Each submodule implements one step:
//!
//! ```text
//! bind:   listing ─► admission ─► placement ─► binding ─► verification
//! renew:  renewal, which falls back to bind
//! unbind: listing ─► unbinding
//! ```
//!
//! - An address carries a [mark](super::mark) with the number of its [`Owner`], the process that bound it.
//! - It can have a kernel lifetime, so that it expires even if this process dies.
//! - It is *relocated* if it is not on its configured interface: on `lo`, so that it cannot become the node IP, or a
//!   local route.
//! - Local routes are *shared*: the lifetime of one [anchor](super::anchor) address limits them all.

mod admission;
mod binding;
mod interfaces;
#[cfg(test)]
mod kernel_tests;
mod listing;
mod placement;
mod promotion;
mod renewal;
mod shared;
mod unbinding;
mod verification;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::{StreamExt, stream};
use rtnetlink::Handle;
use tokio::sync::Semaphore;

pub use self::listing::BoundByOthers;
use self::placement::Placement;
use self::shared::SharedLifetime;
use self::unbinding::DeferredResets;
use super::address_cache::AddressCache;
use super::error::{Error, FailureCount, kernel};
use super::interface::{LOOPBACK_NAME, list_interfaces, name_of, names, primary_name};
use super::owner::Owner;
use super::pacer::Pacer;
use super::routing::default_link;
use vipcast_base::ip_version::IpVersion;
use vipcast_base::keyed::Set;
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::KubeVipMasks;
use vipcast_runtime::publish;

/// The maximum number of concurrent netlink requests.
const MAX_IN_FLIGHT: usize = 64;

/// A request to bind an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// The VIP.
    pub address: IpAddr,
    /// The interface, or `None` for the default of [`Addresses`].
    pub interface: Option<Arc<str>>,
    /// When the address expires, even if this process has died.
    pub until: Until,
    /// Whether a new address is probed for conflicts. Binding then fails if another host, or another vipcast on this
    /// one, uses the address.
    pub gives_way: bool,
}

/// What decides the prefix length and the interface of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Form {
    /// The IPv4 and IPv6 prefix lengths.
    pub lengths: (u8, u8),
    /// Whether the kernel has to answer ARP requests for the addresses.
    pub uses_arp: bool,
}

impl Default for Form {
    /// /32 and /128 addresses without ARP.
    fn default() -> Self {
        Self { lengths: (IpVersion::V4.host_prefix_length(), IpVersion::V6.host_prefix_length()), uses_arp: false }
    }
}

/// Manages this process's VIPs in the kernel.
///
/// Each operation may use its own netlink socket (see [`Self::reopened`]), so the state is shared between handles.
#[derive(Debug)]
pub struct Addresses {
    handle: Handle,
    /// Admits one request with a lifetime to `handle` at a time.
    lifetime_slot: Semaphore,
    /// The default interface. Its index is looked up for each operation, because the interface may be recreated.
    name: String,
    /// All interfaces on which this process has bound something. Before Linux 5.18 addresses have no mark, so a VIP is
    /// recognized by being on one of these.
    used_interfaces: Arc<Mutex<BTreeSet<String>>>,
    /// The addresses that this process has bound, each with its configured interface.
    bound: Arc<BoundAddresses>,
    /// The addresses that are bound on `lo` or as routes instead of on their configured interface.
    pub relocated: publish::Sender<Set<IpAddr>>,
    /// The anchor, and the addresses that are local routes.
    shared: Arc<Mutex<SharedLifetime>>,
    /// When the local routes must expire. See [`Self::shared_deadline`].
    shared_deadline: publish::Sender<Option<Instant>>,
    /// A copy of the kernel's list. Empty until it is needed, and while an operation uses it.
    cache: Arc<Mutex<Option<AddressCache>>>,
    form: Form,
    kube_vip_masks: KubeVipMasks,
    /// Identifies this process in the marks.
    owner: Arc<Owner>,
    /// Limits the rate of conflict probes.
    pub pacer: Pacer,
    pub failures: FailureCount,
    /// When the last fence ended, or `None` if there was none. The `unbinding` module explains fences.
    fenced: publish::Sender<Option<Until>>,
    deferred_resets: Arc<Mutex<DeferredResets>>,
    /// The interfaces on which this process has turned on `promote_secondaries`.
    promoting: Arc<Mutex<BTreeSet<u32>>>,
}

/// How this process last bound an address.
#[derive(Clone, Debug)]
struct BoundAddress {
    /// The configured interface, which differs from the placement if the address is relocated.
    interface: String,
    placement: Placement,
    /// When the kernel will have removed it. `Forever` if that is unknown, as during a request or after a delayed one.
    expires_by: Until,
}

type BoundAddresses = Mutex<BTreeMap<IpAddr, BoundAddress>>;

fn record_expiry(bound: &BoundAddresses, address: IpAddr, expires_by: Until) {
    if let Some(bound_address) = locked(bound).get_mut(&address) {
        bound_address.expires_by = expires_by;
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Opens a netlink socket, which its own thread drives.
pub(super) fn open_handle() -> Result<Handle, Error> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    super::drive(connection);
    Ok(handle)
}

impl Addresses {
    /// Opens a netlink socket and selects the interface: the named one, else the one in the subnet of `lan_addresses`,
    /// else the default route's, else `lo`. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If a netlink socket cannot be opened, or if the interface does not exist.
    pub async fn open(interface: Option<&str>, lan_addresses: &[IpAddr]) -> Result<Self, Error> {
        let handle = open_handle()?;
        let interfaces = list_interfaces().await?;
        let interface = interface.map(primary_name);
        let selected_name = match interface.as_deref() {
            Some(name) => name,
            None => {
                let index = default_link(lan_addresses).await?;
                index.and_then(|index| name_of(&interfaces, index)).unwrap_or(LOOPBACK_NAME)
            }
        };
        let name = selected_name.to_owned();
        if !interfaces.iter().any(|interface| interface.name == selected_name) {
            return Err(Error::NoInterface(name, names(interfaces)));
        }

        let used_interfaces = Arc::new(Mutex::new(BTreeSet::from([name.clone()])));
        Ok(Self {
            handle,
            lifetime_slot: Semaphore::new(1),
            name,
            used_interfaces,
            bound: Arc::default(),
            relocated: publish::Sender::default(),
            shared: Arc::default(),
            shared_deadline: publish::Sender::default(),
            cache: Arc::default(),
            form: Form::default(),
            kube_vip_masks: KubeVipMasks::default(),
            owner: Arc::new(Owner::new()?),
            pacer: Pacer::default(),
            failures: FailureCount::default(),
            fenced: publish::Sender::default(),
            deferred_resets: Arc::default(),
            promoting: Arc::default(),
        })
    }

    /// Sets how addresses are bound.
    #[must_use]
    pub fn in_form(self, form: Form) -> Self {
        Self { form, ..self }
    }

    /// Recognizes the addresses that kube-vip has left with these masks.
    pub fn succeeding_kube_vip(self, kube_vip_masks: KubeVipMasks) -> Self {
        Self { kube_vip_masks, ..self }
    }

    /// A handle to the same state with a new netlink socket, so that a broken socket affects only one operation.
    ///
    /// # Errors
    /// If a netlink socket cannot be opened.
    pub fn reopened(&self) -> Result<Self, Error> {
        Ok(Self {
            handle: open_handle()?,
            lifetime_slot: Semaphore::new(1),
            name: self.name.clone(),
            used_interfaces: self.used_interfaces.clone(),
            bound: self.bound.clone(),
            relocated: self.relocated.clone(),
            shared: self.shared.clone(),
            shared_deadline: self.shared_deadline.clone(),
            cache: self.cache.clone(),
            form: self.form,
            kube_vip_masks: self.kube_vip_masks.clone(),
            owner: self.owner.clone(),
            fenced: self.fenced.clone(),
            deferred_resets: self.deferred_resets.clone(),
            promoting: self.promoting.clone(),
            pacer: self.pacer.clone(),
            failures: self.failures.clone(),
        })
    }

    /// The addresses that are bound on `lo` or as routes instead of on their configured interface.
    pub fn relocated(&self) -> publish::Receiver<Set<IpAddr>> {
        self.relocated.subscribe()
    }

    /// The packet budget that conflict probes are charged to.
    pub const fn pacer(&self) -> &Pacer {
        &self.pacer
    }

    /// The number of requests that have failed, including those of [`Self::reopened`] handles.
    pub fn failures(&self) -> FailureCount {
        self.failures.clone()
    }

    /// Returns the conversion for `map_err`, which also counts the failed request.
    pub(super) fn on_rejection(
        &self,
        operation: &'static str,
        object: impl ToString,
    ) -> impl FnOnce(rtnetlink::Error) -> Error {
        let convert = kernel(operation, object);
        move |source| self.failures.record(convert(source))
    }

    pub(super) const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// The interface's name.
    #[must_use]
    pub fn interface(&self) -> &str {
        &self.name
    }

    /// The prefix length that is configured for the address's family.
    const fn configured_length(&self, address: IpAddr) -> u8 {
        let (v4, v6) = self.form.lengths;
        if address.is_ipv4() { v4 } else { v6 }
    }

    /// Binds addresses without duplicate address detection and waits until the kernel lists them. Correctly bound
    /// addresses stay in place; those left by kube-vip are re-added. Each result is `true` if the address was added.
    ///
    /// # Errors
    /// If addresses cannot be listed. An individual result fails if the interface is missing, or if the kernel rejects
    /// the address or does not list it afterwards.
    pub async fn bind(&self, bindings: &[Binding]) -> Result<Vec<Result<bool, Error>>, Error> {
        let host_addresses = self.list_for_binding(bindings).await?;
        let topology = self.find_topology(bindings, &host_addresses).await;
        let interface_indexes = self.admit(bindings, &host_addresses).await?;

        let bind = async |(binding, index): (&Binding, Result<u32, Error>)| {
            self.bind_one(binding, index?, &host_addresses, &topology).await
        };
        let requests = bindings.iter().zip(interface_indexes).map(bind);
        let mut outcomes: Vec<_> = stream::iter(requests).buffered(MAX_IN_FLIGHT).collect().await;

        let is_any_added = outcomes.iter().any(|outcome| matches!(outcome, Ok(true)));
        if is_any_added {
            self.verify(bindings, &mut outcomes).await?;
        }
        // An address may have replaced the last local route.
        self.release_anchor().await;
        self.restore_promotion().await;
        Ok(outcomes)
    }

    fn interface_of<'a>(&'a self, binding: &'a Binding) -> &'a str {
        binding.interface.as_deref().unwrap_or(&self.name)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::net::listed::AddressEntry;
    use vipcast_runtime::clock;

    // Interface indexes.
    const ETH: u32 = 2;
    const OTHER_ETH: u32 = 3;

    #[tokio::test]
    async fn the_prefix_length_applies_only_in_a_subnet_of_the_node() {
        let form = Form { lengths: (24, 64), uses_arp: true };
        let addresses = Addresses::open(Some("lo"), &[]).await.unwrap().in_form(form);
        let node = |index, length| AddressEntry { index, length, ..AddressEntry::default() };
        let vip = |index, length| AddressEntry { is_vip: true, is_never_source: true, ..node(index, length) };
        // A node address, one with another prefix length, one on another interface, another VIP, and a bound VIP.
        let entries = [
            ("10.0.0.11", node(ETH, 24)),
            ("10.0.1.11", node(ETH, 16)),
            ("10.0.2.11", node(OTHER_ETH, 24)),
            ("10.0.3.11", vip(ETH, 24)),
            ("10.0.0.76", vip(ETH, 32)),
        ];
        let host_addresses = BTreeMap::from(entries.map(|(ip, entry)| (ip.parse::<IpAddr>().unwrap(), vec![entry])));
        let length = |vip: &str| addresses.prefix_length_on(vip.parse().unwrap(), ETH, &host_addresses);
        let vips = ["10.0.0.75", "10.0.1.75", "10.0.2.75", "10.0.3.75", "10.0.0.76", "2001:db8::75"];
        assert_eq!(vips.map(length), [24, 32, 32, 32, 32, 64]);
    }

    #[tokio::test]
    async fn failures_are_counted_across_handles_but_not_across_instances() {
        let addresses = Addresses::open(Some("lo"), &[]).await.unwrap();
        let other = Addresses::open(Some("lo"), &[]).await.unwrap();
        let missing_index = u32::MAX >> 1;
        assert!(addresses.reopened().unwrap().link(missing_index).await.is_err());
        assert_eq!([addresses, other].map(|instance| instance.failures().get()), [1, 0]);
    }

    #[tokio::test]
    async fn local_route_waits_share_one_deadline() {
        let addresses = Addresses::open(Some("lo"), &[]).await.unwrap();
        let end = clock::now() + Duration::from_millis(20);
        let [own, other] = ["127.0.0.1", "192.0.2.99"].map(|text| text.parse().unwrap());
        let have_routes =
            async || (addresses.wait_local_route(own, end).await, addresses.wait_local_route(other, end).await);
        assert_eq!(have_routes().await, (true, false));
        assert!(clock::now() >= end);
        // After the deadline, each address is still looked up once.
        assert_eq!(have_routes().await, (true, false));
    }
}
