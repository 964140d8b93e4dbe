//! Binding and unbinding VIPs.

mod binding;
mod placement;
mod renewal;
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

use super::dump;
use super::error::{ENODEV, Error, kernel};
use super::interface::{link_lookup, links, links_near, name_of, names, primary_name, route_lookup, usual_link};
use super::lan::Lan;
use super::links::mac_of;
use super::listed::{Listed, entry};
use super::mark::{address_of, is_host, is_no_source, is_node_address, owner_of};
use super::owner::Owner;
use crate::clock;
use crate::time::{Instant, Until};
use crate::wire::arp::Mac;
use placement::Placement;

/// How long the kernel may take until it takes what is for new addresses itself.
const REACHED_WITHIN: Duration = Duration::from_secs(1);

/// How long another machine may take to say that it has an address: it is on the same link.
const ANSWERED_WITHIN: Duration = Duration::from_millis(60);
/// How often they are asked meanwhile.
const QUESTIONS: u32 = 3;

/// So many questions are put to the kernel before its answers are read.
const AT_ONCE: usize = 64;

/// An address that is to be bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// It.
    pub address: IpAddr,
    /// The interface that is to have it; `None`: that of the [`Addresses`].
    pub interface: Option<Arc<str>>,
    /// When it is to be gone, whoever is left to remove it.
    pub until: Until,
    /// Whether it is left to another machine that answers for it.
    pub gives_way: bool,
}

/// How addresses are bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Form {
    /// The prefix lengths of IPv4 and IPv6 ones.
    pub lengths: (u8, u8),
    /// Whether the kernel itself lets go of them when this node's entitlement ends.
    pub expires: bool,
}

impl Default for Form {
    /// Host addresses, for good.
    fn default() -> Self {
        Self { lengths: (32, 128), expires: false }
    }
}

/// The addresses of one interface, and those of ours anywhere.
#[derive(Debug)]
pub struct Addresses {
    handle: Handle,
    /// Of the interface. Its index is looked up each time: it may be made anew under its name.
    name: String,
    /// All interfaces on which this process has bound something: before Linux 5.18 addresses have no mark.
    used: Arc<Mutex<BTreeSet<String>>>,
    /// The addresses that this process has bound, each with its configured interface.
    bound: Arc<Mutex<BTreeMap<IpAddr, (String, Placement)>>>,
    /// The addresses that are bound on `lo` instead of their configured interface.
    relocated: watch::Sender<BTreeSet<IpAddr>>,
    form: Form,
    owner: Arc<Owner>,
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
    /// Opens a netlink socket and finds the interface: the named one; else the one to the LAN of these virtual IPs, where
    /// neighbours are to hear of them; else the one of the default route, or `lo`. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Without netlink, or when the interface is not there.
    pub async fn new(interface: Option<&str>, in_lan: &[IpAddr]) -> Result<Self, Error> {
        let handle = open()?;
        let links = links().await?;
        let interface = interface.map(primary_name);
        let wanted = match interface.as_deref() {
            Some(name) => name,
            None => usual_link(in_lan).await?.and_then(|index| name_of(&links, index)).unwrap_or("lo"),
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
            form: Form::default(),
            owner: Arc::new(Owner::new()?),
        })
    }

    /// The same, bound in this form.
    #[must_use]
    pub fn in_form(self, form: Form) -> Self {
        Self { form, ..self }
    }

    /// How they are bound.
    #[must_use]
    pub const fn form(&self) -> Form {
        self.form
    }

    /// The same over another netlink socket: whatever is wrong with the last one ends with it.
    ///
    /// # Errors
    /// Without netlink.
    pub fn reopened(&self) -> Result<Self, Error> {
        let (name, used, bound) = (self.name.clone(), self.used.clone(), self.bound.clone());
        Ok(Self {
            handle: open()?,
            name,
            used,
            bound,
            relocated: self.relocated.clone(),
            form: self.form,
            owner: self.owner.clone(),
        })
    }

    /// The addresses that are bound on `lo` instead of their configured interface.
    pub(crate) fn relocated(&self) -> watch::Receiver<BTreeSet<IpAddr>> {
        self.relocated.subscribe()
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

    /// The index that an interface has now; `None`: there is none of this name.
    async fn index_of(&self, interface: &str) -> Result<Option<u32>, Error> {
        let mut request = self.handle.link().get().match_name(interface);
        *request.message_mut() = link_lookup(interface);
        let mut answers = request.execute();
        match answers.try_next().await {
            Ok(Some(link)) => Ok(Some(link.header.index)),
            // The socket's end: one that is not there is an error of its own.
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

    /// The first IPv4 address of an interface that is none of `except`; `None` where it has none.
    ///
    /// # Errors
    /// When the kernel refuses the dump.
    pub async fn ipv4_of(&self, interface: &str, except: &[IpAddr]) -> Result<Option<Ipv4Addr>, Error> {
        let index = self.index_of(interface).await?;
        let dump = dump::addresses(AddressFamily::Inet).await?;
        let on_it = dump.iter().filter(|message| Some(message.header.index) == index).filter_map(address_of);
        let mut ipv4 = on_it.filter(|address| !except.contains(address) && !address.is_loopback());
        Ok(ipv4.find_map(|address| match address {
            IpAddr::V4(v4) => Some(v4),
            IpAddr::V6(_) => None,
        }))
    }

    /// Which of `configured` are on the interface, and all that carry our mark anywhere and are no other running
    /// vipcast's: what this node still has to remove, or to keep, from an earlier life.
    ///
    /// # Errors
    /// When the kernel refuses the dump, or one of `configured` is an address of the node itself.
    pub async fn leftovers(&self, configured: &BTreeSet<IpAddr>) -> Result<BTreeSet<IpAddr>, Error> {
        let dump = dump::addresses(AddressFamily::Unspec).await?;
        let own = dump.iter().find(|m| !self.is_vip(m) && address_of(m).is_some_and(|a| configured.contains(&a)));
        if let Some((message, address)) = own.and_then(|m| Some((m, address_of(m)?))) {
            let links = links().await?;
            let interface = name_of(&links, message.header.index).unwrap_or_default().to_owned();
            return Err(Error::OwnAddress { address, length: message.header.prefix_len, interface });
        }
        let place = self.index_of(&self.name).await?.into_iter().collect();
        let is_configured = |address| configured.contains(&address);
        let mut lives = BTreeMap::new();
        let is_leftover = |message: &&AddressMessage| {
            let entry = self.read(message, &mut lives);
            entry.is_ours || (entry.is_at(&place) && address_of(message).is_some_and(is_configured))
        };
        Ok(dump.iter().filter(is_leftover).filter_map(address_of).collect())
    }

    /// Whether it looks as a VIP does, of ours or kube-vip's, and not as an address of the node.
    fn is_vip(&self, message: &AddressMessage) -> bool {
        let is_so_long = address_of(message).is_some_and(|a| message.header.prefix_len == self.length(a));
        let is_deprecated = message.header.flags.contains(AddressHeaderFlags::Deprecated);
        is_host(message) || (is_so_long && (is_deprecated || owner_of(message).is_some()))
    }

    const fn length(&self, address: IpAddr) -> u8 {
        if address.is_ipv4() { self.form.lengths.0 } else { self.form.lengths.1 }
    }

    /// How long the prefix of an address is to be on an interface. Where the node has no IPv4 address of its own in that
    /// network it is a host address: as the first one there it would be the source of the node's own packets, and take a
    /// later address of the node with it when it goes.
    fn length_on(&self, address: IpAddr, index: u32, all: &BTreeMap<IpAddr, Vec<Listed>>) -> u8 {
        let length = self.length(address);
        if address.is_ipv6() || length == 32 {
            return length;
        }
        // One that is there already needs no more.
        let is_host = entry(all.get(&address), index).is_some_and(|entry| entry.length == 32);
        let is_nodes = |entry: &Listed| entry.index == index && entry.length == length && !entry.is_vip;
        let is_beside = IpNetwork::new(address, length).is_ok_and(|network| {
            all.iter().any(|(own, entries)| network.contains(*own) && entries.iter().any(is_nodes))
        });
        if is_host || !is_beside { 32 } else { length }
    }

    /// Binds each, without duplicate address detection, and for as long as it may be there where the form has it so. Nothing
    /// happens where one is there already as we bind it; one that kube-vip bound, which could become the source of the node's
    /// own connections, is bound anew. Returns once the kernel lists them; in their order, `true`: it was not there before.
    ///
    /// # Errors
    /// When the kernel does not list its addresses; within, when there is no interface, the kernel refuses one, or does
    /// not list it afterwards.
    pub async fn bind(&self, bindings: &[Binding]) -> Result<Vec<Result<bool, Error>>, Error> {
        let places: BTreeSet<&str> = bindings.iter().map(|binding| self.interface_of(binding)).collect();
        let (mut indexes, mut strangers) = (BTreeMap::new(), BTreeMap::new());
        locked(&self.used).extend(places.iter().map(|name| (*name).to_owned()));
        let before = self.listed().await?;
        let topology = self.topology(bindings, &before).await;
        for &name in &places {
            let Some(index) = self.index_of(name).await? else { continue };
            let is_asked = |binding: &&Binding| {
                binding.gives_way && self.interface_of(binding) == name && !before.contains_key(&binding.address)
            };
            let asked = bindings.iter().filter(is_asked).map(|binding| binding.address).collect();
            strangers.extend(self.strangers((name, index), asked).await?);
            indexes.insert(name, index);
        }
        // Once for all: this socket answers one such question at a time.
        let known = if indexes.len() < places.len() { names(links().await?) } else { Vec::new() };
        let missing = |name: &str| Error::NoInterface(name.to_owned(), known.clone());
        let is_anothers = |address: &IpAddr| before.get(address).into_iter().flatten().any(|entry| entry.is_anothers);
        // Others may be heard of besides.
        let stranger = |binding: &Binding| strangers.get(&binding.address).filter(|_| binding.gives_way)?.iter().min();
        let bind = async |binding: &Binding| match stranger(binding) {
            Some(mac) => Err(Error::Taken(binding.address, *mac)),
            None if binding.gives_way && is_anothers(&binding.address) => Err(Error::Anothers(binding.address)),
            None => match indexes.get(self.interface_of(binding)) {
                Some(index) => self.bind_one(binding, *index, &before, &topology).await,
                None => Err(missing(self.interface_of(binding))),
            },
        };
        let mut outcomes: Vec<_> = stream::iter(bindings.iter().map(bind)).buffered(AT_ONCE).collect().await;
        if outcomes.iter().any(|outcome| matches!(outcome, Ok(true))) {
            self.verify(bindings, &mut outcomes).await?;
        }
        Ok(outcomes)
    }

    fn interface_of<'a>(&'a self, binding: &'a Binding) -> &'a str {
        binding.interface.as_deref().unwrap_or(&self.name)
    }

    /// Which of these other machines on the link answer for.
    async fn strangers(
        &self,
        (name, index): (&str, u32),
        addresses: Vec<IpAddr>,
    ) -> Result<BTreeMap<IpAddr, Vec<Mac>>, Error> {
        if addresses.is_empty() {
            return Ok(BTreeMap::new());
        }
        let Some(mac) = self.mac(index).await? else { return Ok(BTreeMap::new()) };
        let lan = Lan::open(name, index, mac).and_then(|lan| lan.listen_for(&addresses).map(|()| lan));
        // Neighbours are not told either, and that is said.
        let Ok(lan) = lan else { return Ok(BTreeMap::new()) };
        let mut found = BTreeMap::new();
        // A question may get lost. Where nothing can be sent nobody is in the way.
        for _ in 0..QUESTIONS {
            let silent = addresses.iter().filter(|address| !found.contains_key(*address));
            silent.for_each(|address| drop(lan.ask(*address)));
            found.extend(lan.heard_within(ANSWERED_WITHIN / QUESTIONS).await);
        }
        Ok(found)
    }

    /// The Ethernet address of a link.
    async fn mac(&self, index: u32) -> Result<Option<Mac>, Error> {
        let mut answers = self.handle.link().get().match_index(index).execute();
        let link = answers.try_next().await.map_err(kernel("look at the link", index))?;
        Ok(link.and_then(|link| mac_of(&link)))
    }

    /// Looks whether those that are new are there and reached.
    async fn verify(&self, bindings: &[Binding], outcomes: &mut [Result<bool, Error>]) -> Result<(), Error> {
        let after = self.listed().await?;
        // For all together: where the host's rules lead elsewhere, each would wait for nothing.
        let end = clock::now() + REACHED_WITHIN;
        let new = bindings.iter().zip(outcomes).filter(|(_, outcome)| matches!(outcome, Ok(true)));
        let look = async |(binding, outcome): (&Binding, &mut Result<bool, Error>)| {
            let address = &binding.address;
            if self.placement(*address).and_then(|placed| entry(after.get(address), placed.index)).is_none() {
                *outcome = Err(Error::NotThere(*address));
            } else if !self.is_reached(*address, end).await {
                tracing::warn!(vip = %address, event = "address_not_local", "the address is bound, but this host's routes send its packets elsewhere; see ip route get ADDRESS");
            }
        };
        stream::iter(new).for_each_concurrent(AT_ONCE, look).await;
        Ok(())
    }

    /// Waits, not beyond `end`, until the kernel takes what is for `address` itself. An IPv6 address that it lists it
    /// may not take for some milliseconds yet: that is work it does later, and whoever sent something meanwhile would
    /// get no answer.
    async fn is_reached(&self, address: IpAddr, end: Instant) -> bool {
        loop {
            // An error says that there is no route at all.
            if self.routes_here(address).await.unwrap_or(false) {
                return true;
            }
            if clock::now() >= end {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Whether the kernel's route to `address` ends on this host.
    async fn routes_here(&self, address: IpAddr) -> Result<bool, Error> {
        let mut answers = self.handle.route().get(route_lookup(address)).execute();
        let route = answers.try_next().await.map_err(kernel("look up the route to", address))?;
        Ok(route.is_some_and(|route| route.header.kind == RouteType::Local))
    }

    /// Every address of the host, wherever it is.
    async fn listed(&self) -> Result<BTreeMap<IpAddr, Vec<Listed>>, Error> {
        let mut listed: BTreeMap<IpAddr, Vec<Listed>> = BTreeMap::new();
        let mut lives = BTreeMap::new();
        for (position, message) in dump::addresses(AddressFamily::Unspec).await?.into_iter().enumerate() {
            if let Some(address) = address_of(&message) {
                listed.entry(address).or_default().push(Listed { position, ..self.read(&message, &mut lives) });
            }
        }
        Ok(listed)
    }

    /// `lives`: which owners were looked for, and whether they run; of a dead one there may be thousands of addresses.
    fn read(&self, message: &AddressMessage, lives: &mut BTreeMap<u32, bool>) -> Listed {
        let owner = owner_of(message);
        let is_mine = owner.is_some_and(|owner| self.owner.is(owner));
        let mut lives = |owner| *lives.entry(owner).or_insert_with(|| Owner::lives(owner));
        let is_anothers = !is_mine && owner.is_some_and(&mut lives);
        Listed {
            index: message.header.index,
            length: message.header.prefix_len,
            scope: message.header.scope,
            position: 0,
            is_node_address: is_node_address(message),
            is_vip: self.is_vip(message),
            is_mine,
            is_anothers,
            is_ours: owner.is_some() && !is_anothers,
            is_no_source: is_no_source(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_mask_counts_beside_an_address_of_the_node_in_the_same_network() {
        let form = Form { lengths: (24, 64), expires: true };
        let addresses = Addresses::new(Some("lo"), &[]).await.unwrap().in_form(form);
        let entry = |index, length, is_vip| {
            let (is_mine, is_anothers, is_ours, is_no_source) = (false, false, false, is_vip);
            vec![Listed { index, length, is_vip, is_mine, is_anothers, is_ours, is_no_source, ..Listed::default() }]
        };
        // The node's own, one with another mask, another interface's, another VIP, and a VIP that is there already.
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
    async fn what_is_not_reached_is_waited_for_once() {
        let addresses = Addresses::new(Some("lo"), &[]).await.unwrap();
        let end = clock::now() + Duration::from_millis(20);
        let [own, other] = ["127.0.0.1", "192.0.2.99"].map(|text| text.parse().unwrap());
        let reached = async || (addresses.is_reached(own, end).await, addresses.is_reached(other, end).await);
        assert_eq!(reached().await, (true, false));
        assert!(clock::now() >= end);
        assert_eq!(reached().await, (true, false));
    }
}
