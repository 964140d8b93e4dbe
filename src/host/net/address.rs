//! Binds and unbinds VIPs.

mod admission;
mod binding;
mod listing;
mod placement;
mod renewal;
mod shared;
mod unbinding;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use ipnetwork::IpNetwork;
use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::RouteType;

use super::address_cache::AddressCache;
use super::dump;
use super::error::{ENODEV, Error, FailureCount, kernel};
use super::interface::{default_link, link_lookup, links, links_near, name_of, names, primary_name, route_lookup};
use super::listed::{AddressList, entry};
use super::mark::{PROTOCOL, address_of};
use super::owner::Owner;
use super::pacer::Pacer;
use crate::base::clock;
use crate::base::keyed::Set;
use crate::base::publish;
use crate::base::time::{Instant, Until};
use placement::Placement;
use shared::SharedLifetime;

/// How long to wait for the local route of a new address.
const LOCAL_ROUTE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the notification of a new IPv6 address before all addresses are listed instead.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_millis(20);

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
    /// Whether binding fails if another host answers for the address.
    pub gives_way: bool,
}

/// How addresses are bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Form {
    /// The IPv4 and IPv6 prefix lengths.
    pub lengths: (u8, u8),
    /// Whether the kernel removes the addresses when ownership expires.
    pub expires: bool,
}

impl Default for Form {
    /// Permanent /32 and /128 addresses.
    fn default() -> Self {
        Self { lengths: (32, 128), expires: false }
    }
}

/// Manages this process's VIPs in the kernel.
#[derive(Debug)]
pub struct Addresses {
    handle: Handle,
    /// The default interface. Its index is looked up for each operation, because the interface may be recreated.
    name: String,
    /// All interfaces on which this process has bound something: before Linux 5.18 addresses have no mark.
    used: Arc<Mutex<BTreeSet<String>>>,
    /// The addresses that this process has bound, each with its configured interface.
    bound: Arc<Mutex<BTreeMap<IpAddr, BoundAddress>>>,
    /// The addresses that are bound on `lo` or as routes instead of on their configured interface.
    relocated: publish::Sender<Set<IpAddr>>,
    shared: Arc<Mutex<SharedLifetime>>,
    /// Empty until it is needed, and while an operation uses it.
    cache: Arc<Mutex<Option<AddressCache>>>,
    form: Form,
    /// Whether a binding with a deadline expires even if `form` says otherwise.
    follows_deadlines: bool,
    owner: Arc<Owner>,
    pacer: Pacer,
    failures: FailureCount,
    fenced: publish::Sender<Option<Until>>,
}

/// How this process last bound an address.
#[derive(Clone, Debug)]
struct BoundAddress {
    /// The configured interface, which differs from the placement if the address is relocated.
    interface: String,
    placement: Placement,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn open() -> Result<Handle, Error> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    super::drive(connection);
    Ok(handle)
}

impl Addresses {
    /// Opens a netlink socket and selects the interface: the named one, else the one in the subnet of `in_lan`, else
    /// the default route's, else `lo`. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If a netlink socket cannot be opened, or if the interface does not exist.
    pub(crate) async fn open(interface: Option<&str>, in_lan: &[IpAddr]) -> Result<Self, Error> {
        let handle = open()?;
        let links = links().await?;
        let interface = interface.map(primary_name);
        let wanted = match interface.as_deref() {
            Some(name) => name,
            None => default_link(in_lan).await?.and_then(|index| name_of(&links, index)).unwrap_or("lo"),
        };
        let name = wanted.to_owned();
        if !links.iter().any(|(_, name)| name == wanted) {
            return Err(Error::NoInterface(name, names(links)));
        }

        let used = Arc::new(Mutex::new(BTreeSet::from([name.clone()])));
        Ok(Self {
            handle,
            name,
            used,
            bound: Arc::default(),
            relocated: publish::Sender::default(),
            shared: Arc::default(),
            cache: Arc::default(),
            form: Form::default(),
            follows_deadlines: false,
            owner: Arc::new(Owner::new()?),
            pacer: Pacer::default(),
            failures: FailureCount::default(),
            fenced: publish::Sender::default(),
        })
    }

    /// Sets how addresses are bound.
    #[must_use]
    pub fn in_form(self, form: Form) -> Self {
        Self { form, ..self }
    }

    /// Lets each binding that has a deadline expire, beside permanent ones.
    pub(crate) fn following_deadlines(self) -> Self {
        Self { follows_deadlines: true, ..self }
    }

    /// Whether the address is bound as in ARP mode.
    fn expires(&self, binding: &Binding) -> bool {
        self.form.expires || (self.follows_deadlines && binding.until != Until::Forever)
    }

    /// How addresses are bound.
    #[must_use]
    pub const fn form(&self) -> Form {
        self.form
    }

    /// A handle to the same state with a new netlink socket, so that a broken socket affects only one operation.
    ///
    /// # Errors
    /// If a netlink socket cannot be opened.
    pub fn reopened(&self) -> Result<Self, Error> {
        Ok(Self {
            handle: open()?,
            name: self.name.clone(),
            used: self.used.clone(),
            bound: self.bound.clone(),
            relocated: self.relocated.clone(),
            shared: self.shared.clone(),
            cache: self.cache.clone(),
            form: self.form,
            follows_deadlines: self.follows_deadlines,
            owner: self.owner.clone(),
            fenced: self.fenced.clone(),
            pacer: self.pacer.clone(),
            failures: self.failures.clone(),
        })
    }

    /// The addresses that are bound on `lo` or as routes instead of on their configured interface.
    pub(crate) fn relocated(&self) -> publish::Receiver<Set<IpAddr>> {
        self.relocated.subscribe()
    }

    /// The packet budget that conflict probes are charged to.
    pub(crate) const fn pacer(&self) -> &Pacer {
        &self.pacer
    }

    /// The number of requests that have failed, including those of [`Self::reopened`] handles.
    pub(crate) fn failures(&self) -> FailureCount {
        self.failures.clone()
    }

    /// Counts failed requests in `failures`.
    pub(crate) fn counting(self, failures: FailureCount) -> Self {
        Self { failures, ..self }
    }

    /// Converts and counts the kernel's answer to a failed request.
    pub(super) fn rejected(&self, what: &'static str, object: impl ToString) -> impl FnOnce(rtnetlink::Error) -> Error {
        let convert = kernel(what, object);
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

    /// The interface's index now.
    pub(super) async fn index(&self) -> Result<u32, Error> {
        if let Some(index) = self.index_of(&self.name).await? {
            return Ok(index);
        }
        Err(Error::NoInterface(self.name.clone(), names(links().await?)))
    }

    /// The current index of an interface, or `None` if it does not exist.
    async fn index_of(&self, interface: &str) -> Result<Option<u32>, Error> {
        let mut request = self.handle.link().get().match_name(interface);
        *request.message_mut() = link_lookup(interface);
        let mut answers = request.execute();
        match answers.try_next().await {
            Ok(Some(link)) => Ok(Some(link.header.index)),
            // The socket was closed. A missing interface yields ENODEV instead.
            Ok(None) => Err(self.rejected("find the interface", interface)(rtnetlink::Error::RequestFailed)),
            Err(rtnetlink::Error::NetlinkError(e)) if e.raw_code() == ENODEV => Ok(None),
            Err(error) => Err(self.rejected("find the interface", interface)(error)),
        }
    }

    /// Whether an address is in a network of the interface.
    ///
    /// # Errors
    /// When the kernel refuses the dump.
    pub async fn is_near(&self, address: IpAddr) -> Result<bool, Error> {
        let index = self.index_of(&self.name).await?;
        Ok(links_near(&[address]).await?.into_iter().any(|near| Some(near) == index))
    }

    /// Every address of the host.
    ///
    /// # Errors
    /// When the kernel refuses the dump.
    pub async fn all(&self) -> Result<BTreeSet<IpAddr>, Error> {
        Ok(dump::addresses(AddressFamily::Unspec).await?.iter().filter_map(address_of).collect())
    }

    /// The first IPv4 address of an interface that is not in `except`.
    ///
    /// # Errors
    /// When the kernel refuses the dump.
    pub async fn ipv4_of(&self, interface: &str, except: &[IpAddr]) -> Result<Option<Ipv4Addr>, Error> {
        let index = self.index_of(interface).await?;
        let dump = dump::addresses(AddressFamily::Inet).await?;
        let on_interface = dump.iter().filter(|message| Some(message.header.index) == index).filter_map(address_of);
        let mut ipv4 = on_interface.filter(|address| !except.contains(address) && !address.is_loopback());
        Ok(ipv4.find_map(|address| match address {
            IpAddr::V4(v4) => Some(v4),
            IpAddr::V6(_) => None,
        }))
    }

    const fn length(&self, address: IpAddr) -> u8 {
        if address.is_ipv4() { self.form.lengths.0 } else { self.form.lengths.1 }
    }

    /// The prefix length for a VIP. An IPv4 VIP is a /32 unless the node has an address in the same subnet: as the
    /// primary address it would become the source address, and removing it would remove the secondary addresses too.
    fn prefix_length_on(&self, address: IpAddr, index: u32, all: &AddressList) -> u8 {
        let length = self.length(address);
        if address.is_ipv6() || length == 32 {
            return length;
        }

        // An existing /32 stays a /32.
        if entry(all.get(&address), index).is_some_and(|entry| entry.length == 32) {
            return 32;
        }

        let Ok(subnet) = IpNetwork::new(address, length) else { return 32 };
        let in_subnet = all.iter().filter(|(own, _)| subnet.contains(**own));
        let mut entries = in_subnet.flat_map(|(_, entries)| entries);
        let has_node_address = entries.any(|entry| entry.index == index && entry.length == length && !entry.is_vip);
        if has_node_address { length } else { 32 }
    }

    /// Binds addresses without duplicate address detection and waits until the kernel lists them. Correctly bound
    /// addresses stay in place; those left by kube-vip are re-added. Each result is `true` if the address was added.
    ///
    /// # Errors
    /// If addresses cannot be listed. An individual result fails if the interface is missing, or if the kernel rejects
    /// the address or does not list it afterwards.
    pub async fn bind(&self, bindings: &[Binding]) -> Result<Vec<Result<bool, Error>>, Error> {
        let before = self.list_for_binding(bindings).await?;
        let topology = self.topology(bindings, &before).await;
        let admitted = self.admit(bindings, &before).await?;

        let bind = async |(binding, index): (&Binding, Result<u32, Error>)| {
            self.bind_one(binding, index?, &before, &topology).await
        };
        let requests = bindings.iter().zip(admitted).map(bind);
        let mut outcomes: Vec<_> = stream::iter(requests).buffered(MAX_IN_FLIGHT).collect().await;

        if outcomes.iter().any(|outcome| matches!(outcome, Ok(true))) {
            self.verify(bindings, &mut outcomes).await?;
        }
        self.release_anchor().await;
        Ok(outcomes)
    }

    fn interface_of<'a>(&'a self, binding: &'a Binding) -> &'a str {
        binding.interface.as_deref().unwrap_or(&self.name)
    }

    /// Verifies that the new addresses are listed and have local routes.
    async fn verify(&self, bindings: &[Binding], outcomes: &mut [Result<bool, Error>]) -> Result<(), Error> {
        let added = bindings.iter().zip(&*outcomes).filter(|(_, outcome)| matches!(outcome, Ok(true)));
        let added = added.map(|(binding, _)| binding.address).collect();
        let after = self.list_after_binding(&added).await?;

        // One deadline for all, because policy routing can make every check time out.
        let end = clock::now() + LOCAL_ROUTE_TIMEOUT;
        let new = bindings.iter().zip(outcomes).filter(|(_, outcome)| matches!(outcome, Ok(true)));
        let verify = async |(binding, outcome): (&Binding, &mut Result<bool, Error>)| {
            if let Err(error) = self.verify_one(binding.address, &after, end).await {
                *outcome = Err(error);
            }
        };
        stream::iter(new).for_each_concurrent(MAX_IN_FLIGHT, verify).await;
        Ok(())
    }

    async fn list_after_binding(&self, added: &BTreeSet<IpAddr>) -> Result<AddressList, Error> {
        // The kernel reports an IPv6 address asynchronously, just before it adds the local route.
        let end = clock::now() + NOTIFICATION_TIMEOUT;
        if let Some(&last) = added.last().filter(|last| last.is_ipv6()) {
            self.wait_local_route(last, end).await;
        }
        let listed = self.listed(added).await?;
        if added.iter().all(|address| self.is_in_place(*address, &listed)) {
            return Ok(listed);
        }
        self.list_uncached(added).await
    }

    /// Whether the address is listed where this process has bound it.
    fn is_in_place(&self, address: IpAddr, listed: &AddressList) -> bool {
        self.placement(address).is_some_and(|placement| entry(listed.get(&address), placement.index).is_some())
    }

    async fn verify_one(&self, address: IpAddr, listed: &AddressList, end: Instant) -> Result<(), Error> {
        if !self.is_in_place(address, listed) {
            return Err(Error::NotThere(address));
        }
        // Policy routing can hide the local route from this lookup although clients reach the address.
        if !self.wait_local_route(address, end).await {
            tracing::warn!(
                vip = %address,
                event = "address_not_local",
                "the VIP is bound but not routed locally; check policy routing with ip route get ADDRESS"
            );
        }
        Ok(())
    }

    /// Waits until the address has a local route, or until `end`. The kernel adds the IPv6 local route asynchronously,
    /// a few milliseconds after it lists the address.
    async fn wait_local_route(&self, address: IpAddr, end: Instant) -> bool {
        loop {
            // An error means that there is no route.
            if self.has_local_route(address).await.unwrap_or(false) {
                return true;
            }
            if clock::now() >= end {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Whether the kernel's route to `address` ends on this host. An IPv6 route of vipcast's does not count.
    async fn has_local_route(&self, address: IpAddr) -> Result<bool, Error> {
        let mut answers = self.handle.route().get(route_lookup(address)).execute();
        let route = answers.try_next().await.map_err(self.rejected("look up the route to", address))?;
        Ok(route
            .is_some_and(|route| route.header.kind == RouteType::Local && u8::from(route.header.protocol) != PROTOCOL))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::net::listed::AddressEntry;

    #[tokio::test]
    async fn the_prefix_length_applies_only_in_a_subnet_of_the_node() {
        let form = Form { lengths: (24, 64), expires: true };
        let addresses = Addresses::open(Some("lo"), &[]).await.unwrap().in_form(form);
        let entry = |index, length, is_vip| {
            let is_this_process = false;
            let has_other_owner = false;
            let is_ours = false;
            let is_never_source = is_vip;
            vec![AddressEntry {
                index,
                length,
                is_vip,
                is_this_process,
                has_other_owner,
                is_ours,
                is_never_source,
                ..AddressEntry::default()
            }]
        };
        // A node address, one with another prefix length, one on another interface, another VIP, and a bound VIP.
        let all = [
            ("10.0.0.11", entry(2, 24, false)),
            ("10.0.1.11", entry(2, 16, false)),
            ("10.0.2.11", entry(3, 24, false)),
            ("10.0.3.11", entry(2, 24, true)),
            ("10.0.0.76", entry(2, 32, true)),
        ];
        let all = BTreeMap::from(all.map(|(own, entries)| (own.parse::<IpAddr>().unwrap(), entries)));
        let length = |vip: &str| addresses.prefix_length_on(vip.parse().unwrap(), 2, &all);
        let vips = ["10.0.0.75", "10.0.1.75", "10.0.2.75", "10.0.3.75", "10.0.0.76", "2001:db8::75"];
        assert_eq!(vips.map(length), [24, 32, 32, 32, 32, 64]);
    }

    #[tokio::test]
    async fn failures_are_counted_across_handles_but_not_across_instances() {
        let addresses = Addresses::open(Some("lo"), &[]).await.unwrap();
        let other = Addresses::open(Some("lo"), &[]).await.unwrap();
        let missing_index = u32::MAX >> 1;
        assert!(addresses.reopened().unwrap().link(missing_index).await.is_err());
        assert_eq!([addresses, other].map(|one| one.failures().get()), [1, 0]);
    }

    #[tokio::test]
    async fn local_route_waits_share_one_deadline() {
        let addresses = Addresses::open(Some("lo"), &[]).await.unwrap();
        let end = clock::now() + Duration::from_millis(20);
        let [own, other] = ["127.0.0.1", "192.0.2.99"].map(|text| text.parse().unwrap());
        let reached =
            async || (addresses.wait_local_route(own, end).await, addresses.wait_local_route(other, end).await);
        assert_eq!(reached().await, (true, false));
        assert!(clock::now() >= end);
        assert_eq!(reached().await, (true, false));
    }
}
