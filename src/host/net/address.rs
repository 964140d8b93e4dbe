//! Binds and unbinds VIPs.

mod admission;
mod binding;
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
use rtnetlink::packet_route::address::{AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::route::RouteType;
use tokio::sync::watch;

use super::anchor::ANCHOR;
use super::dump;
use super::error::{ENODEV, Error, kernel};
use super::interface::{default_link, link_lookup, links, links_near, name_of, names, primary_name, route_lookup};
use super::listed::{AddressEntry, AddressList, entry};
use super::local_route::LocalRoute;
use super::mark::{PROTOCOL, address_of, is_host, is_never_source, is_node_address, metric, owner_of};
use super::owner::Owner;
use super::pacer::Pacer;
use crate::base::clock;
use crate::base::time::{Instant, Until};
use placement::{LOOPBACK, Placement};
use shared::SharedLifetime;

/// How long to wait for the local route of a new address.
const LOCAL_ROUTE_TIMEOUT: Duration = Duration::from_secs(1);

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
    relocated: watch::Sender<BTreeSet<IpAddr>>,
    shared: Arc<Mutex<SharedLifetime>>,
    form: Form,
    owner: Arc<Owner>,
    pacer: Pacer,
    fenced: watch::Sender<Option<Until>>,
}

/// How this process last bound an address.
#[derive(Clone, Debug)]
struct BoundAddress {
    /// The configured interface, which differs from the placement if the address is relocated.
    interface: String,
    placement: Placement,
}

/// Caches which owners are running, because one owner may have thousands of addresses.
#[derive(Default)]
struct OwnerCache(BTreeMap<u32, bool>);

impl OwnerCache {
    fn is_alive(&mut self, owner: u32) -> bool {
        *self.0.entry(owner).or_insert_with(|| Owner::is_alive(owner))
    }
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
    pub async fn new(interface: Option<&str>, in_lan: &[IpAddr]) -> Result<Self, Error> {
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
            relocated: watch::Sender::default(),
            shared: Arc::default(),
            form: Form::default(),
            owner: Arc::new(Owner::new()?),
            pacer: Pacer::default(),
            fenced: watch::Sender::default(),
        })
    }

    /// Sets how addresses are bound.
    #[must_use]
    pub fn in_form(self, form: Form) -> Self {
        Self { form, ..self }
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
            form: self.form,
            owner: self.owner.clone(),
            fenced: self.fenced.clone(),
            pacer: self.pacer.clone(),
        })
    }

    /// The addresses that are bound on `lo` or as routes instead of on their configured interface.
    pub(crate) fn relocated(&self) -> watch::Receiver<BTreeSet<IpAddr>> {
        self.relocated.subscribe()
    }

    /// The packet budget that conflict probes are charged to.
    pub(crate) const fn pacer(&self) -> &Pacer {
        &self.pacer
    }

    pub(super) fn into_handle(self) -> Handle {
        self.handle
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
            Ok(None) => Err(kernel("find the interface", interface)(rtnetlink::Error::RequestFailed)),
            Err(rtnetlink::Error::NetlinkError(e)) if e.raw_code() == ENODEV => Ok(None),
            Err(error) => Err(kernel("find the interface", interface)(error)),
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

    /// The VIPs left by a previous run: `configured` addresses on the interface, and marked addresses and local routes
    /// that no other running vipcast owns.
    ///
    /// # Errors
    /// When the kernel refuses the dump, or one of `configured` is an address of the node itself.
    pub async fn leftovers(&self, configured: &BTreeSet<IpAddr>) -> Result<BTreeSet<IpAddr>, Error> {
        let dump = dump::addresses(AddressFamily::Unspec).await?;
        self.reject_node_addresses(&dump, configured).await?;

        let interfaces = self.index_of(&self.name).await?.into_iter().collect();
        let mut owners = OwnerCache::default();
        let mut found = BTreeSet::new();
        for message in &dump {
            let Some(address) = address_of(message) else { continue };
            let entry = self.classify(message, &mut owners);
            // kube-vip and old kernels leave no mark, so a configured VIP on the interface counts too.
            if entry.is_ours || (entry.is_vip_on(&interfaces) && configured.contains(&address)) {
                found.insert(address);
            }
        }

        let routes = self.routes(has_anchor(&dump)).await?;
        found.extend(routes.into_iter().filter(|(_, entry)| entry.is_ours).map(|(address, _)| address));
        Ok(found)
    }

    /// Fails if a configured VIP is an address of the node itself, which must never be managed as a VIP.
    async fn reject_node_addresses(&self, dump: &[AddressMessage], configured: &BTreeSet<IpAddr>) -> Result<(), Error> {
        for message in dump {
            if let Some(address) = address_of(message)
                && configured.contains(&address)
                && !self.is_vip(message)
            {
                let links = links().await?;
                let interface = name_of(&links, message.header.index).unwrap_or_default().to_owned();
                return Err(Error::OwnAddress { address, length: message.header.prefix_len, interface });
            }
        }
        Ok(())
    }

    /// Whether the address has the form of a vipcast or kube-vip VIP.
    fn is_vip(&self, message: &AddressMessage) -> bool {
        let has_vip_length = address_of(message).is_some_and(|a| message.header.prefix_len == self.length(a));
        let is_deprecated = message.header.flags.contains(AddressHeaderFlags::Deprecated);
        is_host(message) || (has_vip_length && (is_deprecated || owner_of(message).is_some()))
    }

    const fn length(&self, address: IpAddr) -> u8 {
        if address.is_ipv4() { self.form.lengths.0 } else { self.form.lengths.1 }
    }

    /// The prefix length for a VIP. An IPv4 VIP is a /32 unless the node has an address in the same subnet: as the
    /// primary address it would become the source address, and removing it would remove the secondary addresses too.
    fn length_on(&self, address: IpAddr, index: u32, all: &AddressList) -> u8 {
        let length = self.length(address);
        if address.is_ipv6() || length == 32 {
            return length;
        }
        // An existing /32 stays a /32.
        let is_host = entry(all.get(&address), index).is_some_and(|entry| entry.length == 32);
        let is_node_address = |entry: &AddressEntry| entry.index == index && entry.length == length && !entry.is_vip;
        let shares_subnet = IpNetwork::new(address, length).is_ok_and(|network| {
            all.iter().any(|(own, entries)| network.contains(*own) && entries.iter().any(is_node_address))
        });
        if is_host || !shares_subnet { 32 } else { length }
    }

    /// Binds addresses without duplicate address detection and waits until the kernel lists them. Correctly bound
    /// addresses stay in place; those left by kube-vip are re-added. Each result is `true` if the address was added.
    ///
    /// # Errors
    /// If addresses cannot be listed. An individual result fails if the interface is missing, or if the kernel rejects
    /// the address or does not list it afterwards.
    pub async fn bind(&self, bindings: &[Binding]) -> Result<Vec<Result<bool, Error>>, Error> {
        let before = self.listed().await?;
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
        let after = self.listed().await?;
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

    async fn verify_one(&self, address: IpAddr, listed: &AddressList, end: Instant) -> Result<(), Error> {
        let placement = self.placement(address).ok_or(Error::NotThere(address))?;
        if entry(listed.get(&address), placement.index).is_none() {
            return Err(Error::NotThere(address));
        }
        // Policy routing can hide the local route from this lookup although clients reach the address.
        if !self.wait_local_route(address, end).await {
            tracing::warn!(vip = %address, event = "address_not_local", "the VIP is bound but not routed locally; check policy routing with ip route get ADDRESS");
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
        let route = answers.try_next().await.map_err(kernel("look up the route to", address))?;
        Ok(route
            .is_some_and(|route| route.header.kind == RouteType::Local && u8::from(route.header.protocol) != PROTOCOL))
    }

    /// Lists the addresses on all interfaces, and the local routes of all vipcast processes.
    async fn listed(&self) -> Result<AddressList, Error> {
        let dump = dump::addresses(AddressFamily::Unspec).await?;
        let mut listed = AddressList::new();
        for (address, entry) in self.routes(has_anchor(&dump)).await? {
            listed.entry(address).or_default().push(entry);
        }

        let mut owners = OwnerCache::default();
        for (position, message) in dump.into_iter().enumerate() {
            if let Some(address) = address_of(&message) {
                let entry = AddressEntry { position, ..self.classify(&message, &mut owners) };
                listed.entry(address).or_default().push(entry);
            }
        }
        Ok(listed)
    }

    /// Lists the local routes of all vipcast processes. IPv4 routes are listed only if an anchor exists, because the
    /// kernel also walks the main table for that.
    async fn routes(&self, has_anchor: bool) -> Result<Vec<(IpAddr, AddressEntry)>, Error> {
        let mut routes = LocalRoute::list(AddressFamily::Inet6).await?;
        if has_anchor {
            routes.extend(LocalRoute::list(AddressFamily::Inet).await?);
        }

        let mut owners = OwnerCache::default();
        let mut entries = Vec::new();
        for LocalRoute { address, owner } in routes {
            let is_this_process = self.owner.is(owner);
            let has_other_owner = !is_this_process && owners.is_alive(owner);
            let entry = AddressEntry {
                is_this_process,
                has_other_owner,
                is_ours: !has_other_owner,
                route_of: Some(owner),
                ..AddressEntry::default()
            };
            entries.push((address, entry));
        }
        Ok(entries)
    }

    fn classify(&self, message: &AddressMessage, owners: &mut OwnerCache) -> AddressEntry {
        let owner = owner_of(message);
        let is_this_process = owner.is_some_and(|owner| self.owner.is(owner));
        let has_other_owner = !is_this_process && owner.is_some_and(|owner| owners.is_alive(owner));
        AddressEntry {
            index: message.header.index,
            length: message.header.prefix_len,
            scope: message.header.scope,
            position: 0,
            is_node_address: is_node_address(message),
            is_vip: self.is_vip(message),
            is_this_process,
            has_other_owner,
            is_ours: owner.is_some() && !has_other_owner,
            is_never_source: is_never_source(message),
            is_left_on_loopback: message.header.index == LOOPBACK
                && is_never_source(message)
                && metric(message).is_some_and(|number| !owners.is_alive(number)),
            route_of: None,
        }
    }
}

fn has_anchor(dump: &[AddressMessage]) -> bool {
    dump.iter().any(|message| address_of(message) == Some(ANCHOR))
}

#[cfg(test)]
mod tests {
    use rtnetlink::packet_route::address::AddressAttribute;

    use super::*;

    #[tokio::test]
    async fn a_relocated_vip_is_found_and_removable_without_a_mark() {
        let addresses = Addresses::new(Some("lo"), &[]).await.unwrap();
        let running = Owner::new().unwrap();
        let exited = running.number() ^ 1;
        let configured = BTreeSet::from([2]);
        let classify = |index, metric: Option<u32>| {
            let mut message = AddressMessage::default();
            message.header.index = index;
            message.header.prefix_len = 128;
            message.header.flags = AddressHeaderFlags::Deprecated;
            message.attributes.push(AddressAttribute::Address("2001:db8::75".parse().unwrap()));
            message.attributes.extend(metric.map(AddressAttribute::RoutePriority));
            let entry = addresses.classify(&message, &mut OwnerCache::default());
            [entry.is_vip_on(&configured), entry.is_removable(&configured)]
        };
        assert_eq!(classify(LOOPBACK, Some(exited)), [true; 2]);
        for (index, metric) in [(LOOPBACK, Some(running.number())), (LOOPBACK, None), (3, Some(exited))] {
            assert_eq!(classify(index, metric), [false; 2], "{index} {metric:?}");
        }
    }

    #[tokio::test]
    async fn the_prefix_length_applies_only_in_a_subnet_of_the_node() {
        let form = Form { lengths: (24, 64), expires: true };
        let addresses = Addresses::new(Some("lo"), &[]).await.unwrap().in_form(form);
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
        let length = |vip: &str| addresses.length_on(vip.parse().unwrap(), 2, &all);
        let vips = ["10.0.0.75", "10.0.1.75", "10.0.2.75", "10.0.3.75", "10.0.0.76", "2001:db8::75"];
        assert_eq!(vips.map(length), [24, 32, 32, 32, 32, 64]);
    }

    #[tokio::test]
    async fn local_route_waits_share_one_deadline() {
        let addresses = Addresses::new(Some("lo"), &[]).await.unwrap();
        let end = clock::now() + Duration::from_millis(20);
        let [own, other] = ["127.0.0.1", "192.0.2.99"].map(|text| text.parse().unwrap());
        let reached =
            async || (addresses.wait_local_route(own, end).await, addresses.wait_local_route(other, end).await);
        assert_eq!(reached().await, (true, false));
        assert!(clock::now() >= end);
        assert_eq!(reached().await, (true, false));
    }
}
