//! The host's network interfaces, with their carrier state and their own addresses.
//!
//! [`LinkWatch`] publishes them, so that readers need no netlink request. vipcast's VIPs are left out, so binding or
//! renewing one wakes no reader.

mod leftovers;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc::UnboundedReceiver;
use ipnetwork::IpNetwork;
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::address::{AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage, Prop};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::sys::{AsyncSocket as _, SocketAddr};
use rtnetlink::{Handle, MulticastGroup};
use socket2::SockRef;
use tokio::time::{sleep, timeout};

use super::bpf::ACCEPT;
use super::interface::{LOOPBACK_NAME, link_name};
use super::mark::{
    address_of, has_kube_vip_lifetimes, has_kube_vip_subnet_form, has_vip_form, is_host, is_never_source, owner_of,
};
use super::monitor::ignoring_bound_vips;
use super::{Error, drive, dump};
use vipcast_base::time::LogThrottle;
use vipcast_base::vip::KubeVipMasks;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_wire::arp::Mac;

/// The interval of full resyncs, in case a notification was lost.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);
/// The timeout for listing links and addresses.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before a failed listing is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The dummy interface on which kube-proxy binds Service addresses in IPVS mode.
const IPVS: &str = "kube-ipvs0";
/// The same for kube-router.
const KUBE_ROUTER_IPVS: &str = "kube-dummy-if";

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// Its name.
    pub name: String,
    /// Whether the link is up and has carrier.
    pub has_carrier: bool,
    /// Its Ethernet address, if it has one.
    pub mac: Option<Mac>,
    altnames: Vec<String>,
    /// Ordered from oldest to newest. Copies of a link share them, because kube-proxy can add thousands.
    pub addresses: Arc<Vec<Address>>,
    /// The bridge or bond that this link is an external port of.
    uplink_of: Option<u32>,
    /// The parent link, if this is a VLAN.
    vlan_of: Option<u32>,
    /// The parent link, if this is a macvlan or an ipvlan. Unlike a VLAN, it is on the LAN of its parent.
    stacked_on: Option<u32>,
    /// Whether it is a port of any other link, such as a bridge, a bond or a VRF.
    is_port: bool,
    /// Whether it resolves addresses by broadcast, unlike a loopback, dummy or tunnel interface.
    has_arp: bool,
    is_dummy: bool,
    is_bridge: bool,
    /// Whether it is IP over InfiniBand, whose hardware addresses have 20 bytes.
    pub is_infiniband: bool,
}

impl Link {
    /// Creates a link with these addresses, in order of preference.
    #[must_use]
    pub fn new(name: &str, has_carrier: bool, addresses: &[IpNetwork]) -> Self {
        let primary = |network: &IpNetwork| Address {
            network: *network,
            rank: Rank::Primary,
            is_vip: false,
            may_be_vip: false,
            has_kube_vip_form: false,
        };
        let addresses = Arc::new(addresses.iter().map(primary).collect());
        Self {
            name: name.to_owned(),
            has_carrier,
            mac: None,
            altnames: Vec::new(),
            addresses,
            uplink_of: None,
            vlan_of: None,
            stacked_on: None,
            is_port: false,
            has_arp: true,
            is_dummy: false,
            is_bridge: false,
            is_infiniband: false,
        }
    }

    /// The primary name and all altnames.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.name).chain(&self.altnames)
    }

    /// Whether `name` is the primary name or an altname.
    pub fn is_named(&self, name: &str) -> bool {
        self.names().any(|candidate| candidate == name)
    }

    /// Whether it exists to hold the Service addresses of IPVS.
    pub fn is_for_ipvs(&self) -> bool {
        self.name == IPVS || self.name == KUBE_ROUTER_IPVS
    }

    /// Whether it only holds addresses and leads to no other host, as `lo` and a dummy interface do.
    pub fn is_local_only(&self) -> bool {
        self.name == LOOPBACK_NAME || self.is_dummy
    }

    /// Whether ARP and NDP can be answered on it now. The traffic of a port belongs to its bridge or bond, but a member
    /// of a VRF has its own subnets.
    pub fn is_on_a_lan(&self) -> bool {
        let receives_traffic = !self.is_port || self.subnet_addresses().next().is_some();
        self.has_carrier && self.has_arp && self.mac.is_some() && receives_traffic
    }

    /// The link that connects it to its LAN: the parent of a macvlan or an ipvlan, and otherwise itself.
    pub fn device<'a>(&'a self, links: &'a Links) -> &'a Self {
        self.stacked_on.and_then(|index| links.get(&index)).unwrap_or(self)
    }

    /// Whether it has this address.
    #[must_use]
    pub fn has(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|entry| entry.network.ip() == address)
    }

    /// This host's own addresses, without the Service addresses of IPVS and of kube-vip.
    pub fn own(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let own_addresses = self.addresses.iter().filter(|address| !address.is_vip && !self.is_for_ipvs());
        own_addresses.map(|address| address.network.ip())
    }

    /// Like [`Self::own`], but also without the VIPs that have a subnet's prefix length.
    pub fn without_vips(&self, masks: &KubeVipMasks) -> Vec<IpAddr> {
        if self.is_for_ipvs() {
            return Vec::new();
        }
        let leftovers: Vec<IpAddr> = self.kube_vip_leftovers(masks).collect();
        let own = self.addresses.iter().filter(|address| !address.may_be_vip).map(|address| address.network.ip());
        own.filter(|ip| !leftovers.contains(ip)).collect()
    }

    /// Addresses that may be another program's VIPs: permanent host addresses next to a regular address. Router
    /// loopback addresses look the same, but are alone on their link or on `lo`.
    pub fn floating(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let host_addresses = self.addresses.iter().filter(|address| address.rank == Rank::Floating);
        let ips = host_addresses.map(|address| address.network.ip());
        ips.filter(|ip| self.name != LOOPBACK_NAME && self.has_regular_address_like(*ip))
    }

    /// The host addresses that the administrator has put on `lo` or a dummy interface.
    pub fn loopback_addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let addresses = if self.is_local_only() && !self.is_for_ipvs() { self.addresses.as_slice() } else { &[] };
        let host_addresses = addresses.iter().filter(|address| address.rank == Rank::Floating && !address.is_vip);
        host_addresses.map(|address| address.network.ip()).filter(is_routable)
    }

    /// Whether the link has a regular address of the same family. Every link has an IPv6 link-local one.
    fn has_regular_address_like(&self, ip: IpAddr) -> bool {
        let is_link_local = |ip: IpAddr| matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
        let regular_addresses = self.addresses.iter().filter(|address| address.rank > Rank::Floating);
        regular_addresses
            .map(|address| address.network.ip())
            .any(|other| !is_link_local(other) && other.is_ipv4() == ip.is_ipv4())
    }

    /// The usable addresses, in order of preference.
    #[must_use]
    pub fn addresses(&self) -> Vec<IpNetwork> {
        let mut entries: Vec<&Address> = self.addresses.iter().filter(|entry| entry.rank != Rank::Unusable).collect();
        entries.sort_by_key(|entry| Reverse(entry.rank));
        entries.into_iter().map(|entry| entry.network).collect()
    }

    /// The usable, routable addresses that are not host prefixes, in order of preference.
    pub fn subnet_addresses(&self) -> impl Iterator<Item = IpNetwork> {
        self.addresses().into_iter().filter(|network| {
            let is_host_prefix = *network == IpNetwork::from(network.ip());
            !is_host_prefix && is_routable(&network.ip())
        })
    }
}

/// All links by index.
pub type Links = BTreeMap<u32, Link>;

/// The index of the link with this primary name or altname.
pub fn index_of(links: &Links, name: &str) -> Option<u32> {
    let (index, _) = links.iter().find(|(_, link)| link.is_named(name))?;
    Some(*index)
}

/// Whether this link is a bridge that connects only pods or virtual machines, such as `docker0`.
#[must_use]
pub fn is_internal_bridge(links: &Links, index: u32) -> bool {
    let is_bridge = links.get(&index).is_some_and(|link| link.is_bridge);
    is_bridge && !links.values().any(|port| port.uplink_of == Some(index))
}

/// Names the interface whose missing carrier disconnects this link, if any. A bridge has carrier while any pod's port
/// does, so only its external ports count.
#[must_use]
pub fn without_carrier(links: &Links, index: u32) -> Option<String> {
    let Some(link) = links.get(&index) else { return Some(format!("the link with index {index}")) };
    if !link.has_carrier {
        return Some(link.name.clone());
    }
    // A VLAN is connected through the ports of its parent.
    let parent = link.vlan_of.unwrap_or(index);
    let uplinks: Vec<&Link> = links.values().filter(|port| port.uplink_of == Some(parent)).collect();
    // A link without external ports is not a bridge or bond that depends on them.
    if uplinks.is_empty() || uplinks.iter().any(|port| port.has_carrier) {
        return None;
    }
    let names: Vec<&str> = uplinks.iter().map(|port| port.name.as_str()).collect();
    let parent = links.get(&parent).unwrap_or(link);
    Some(format!("{} of {}", names.join(" and "), parent.name))
}

/// An address of a link. vipcast's VIPs and other addresses that cannot be a source are not tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    network: IpNetwork,
    rank: Rank,
    /// Whether it looks like another program's VIP: a deprecated host address, as kube-vip binds them.
    is_vip: bool,
    /// Like `is_vip`, but also for vipcast's VIPs with a subnet's prefix length, which lack the mark before Linux 5.18.
    may_be_vip: bool,
    /// Whether it is bound as kube-vip does with a subnet's prefix length. A node's own address can be too.
    has_kube_vip_form: bool,
}

/// How suitable an address is for identifying this host, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// Duplicate address detection is pending or has failed.
    Unusable,
    /// A /32 or /128 without a lifetime. It may be another program's VIP, which can move to another host at any time.
    Floating,
    /// Its preferred lifetime has ended.
    Deprecated,
    /// A secondary IPv4 address or a temporary IPv6 address.
    Secondary,
    Primary,
}

/// Whether an address is neither a loopback nor a link-local address.
pub const fn is_routable(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
    }
}

/// Returns the index and the link, without addresses: those arrive in messages of their own.
pub(super) fn parse_link(message: &LinkMessage) -> Option<(u32, Link)> {
    let name = link_name(message)?;
    let has_carrier = message.header.flags.contains(LinkFlags::Up | LinkFlags::LowerUp);
    let mut link = Link { mac: mac_of(message), ..Link::new(name, has_carrier, &[]) };
    link.has_arp = !message.header.flags.intersects(LinkFlags::Loopback | LinkFlags::Noarp);
    link.is_infiniband = message.header.link_layer_type == LinkLayerType::Infiniband;
    link.is_port = message.attributes.iter().any(|attribute| matches!(attribute, LinkAttribute::Controller(_)));
    let kind = kind_of(message);
    link.is_dummy = kind == Some(&InfoKind::Dummy);
    link.is_bridge = kind == Some(&InfoKind::Bridge);
    // These link types connect pods and virtual machines.
    let is_external = !matches!(kind, Some(InfoKind::Veth | InfoKind::Tun | InfoKind::Netkit | InfoKind::Dummy));
    let is_stacked = matches!(kind, Some(InfoKind::MacVlan | InfoKind::MacVtap | InfoKind::IpVlan | InfoKind::IpVtap));
    // The index of a parent in another network namespace means nothing in this one.
    let has_foreign_parent =
        message.attributes.iter().any(|attribute| matches!(attribute, LinkAttribute::LinkNetNsId(_)));

    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::PropList(properties) => link.altnames = properties.iter().filter_map(altname).collect(),
            LinkAttribute::Controller(index) if is_external => link.uplink_of = Some(*index),
            LinkAttribute::Link(index) if kind == Some(&InfoKind::Vlan) => link.vlan_of = Some(*index),
            LinkAttribute::Link(index) if is_stacked && !has_foreign_parent => link.stacked_on = Some(*index),
            _ => {}
        }
    }
    Some((message.header.index, link))
}

fn altname(property: &Prop) -> Option<String> {
    match property {
        Prop::AltIfName(name) => Some(name.clone()),
        _ => None,
    }
}

/// The type of a virtual link, or `None` for a physical device.
pub(super) fn kind_of(message: &LinkMessage) -> Option<&InfoKind> {
    let infos = message.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    })?;
    infos.iter().find_map(|info| match info {
        LinkInfo::Kind(kind) => Some(kind),
        _ => None,
    })
}

/// The Ethernet address of a link; others have addresses of other lengths.
pub(super) fn mac_of(message: &LinkMessage) -> Option<Mac> {
    message.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Address(octets) => octets.as_slice().try_into().ok().map(Mac),
        _ => None,
    })
}

fn network(message: &AddressMessage) -> Option<IpNetwork> {
    IpNetwork::new(address_of(message)?, message.header.prefix_len).ok()
}

/// Returns `None` for vipcast's VIPs, which are known by their mark or, on kernels that do not store it, by their form.
fn parse_address(message: &AddressMessage) -> Option<Address> {
    if owner_of(message).is_some() || (is_host(message) && is_never_source(message)) {
        return None;
    }

    let flags = message.header.flags;
    let is_tentative = flags.contains(AddressHeaderFlags::Tentative) && !flags.contains(AddressHeaderFlags::Optimistic);
    let is_deprecated = flags.contains(AddressHeaderFlags::Deprecated);
    let rank = if is_tentative || flags.contains(AddressHeaderFlags::Dadfailed) {
        Rank::Unusable
    } else if is_host(message) && (flags.contains(AddressHeaderFlags::Permanent) || has_kube_vip_lifetimes(message)) {
        Rank::Floating
    } else if is_deprecated {
        Rank::Deprecated
    } else if flags.contains(AddressHeaderFlags::Secondary) {
        Rank::Secondary
    } else {
        Rank::Primary
    };
    let is_vip = is_host(message) && is_deprecated;
    let may_be_vip = has_vip_form(message);
    let has_kube_vip_form = has_kube_vip_subnet_form(message);
    Some(Address { network: network(message)?, rank, is_vip, may_be_vip, has_kube_vip_form })
}

/// Watches all links.
#[derive(Debug)]
pub struct LinkWatch {
    subscription: Subscription,
    links: publish::Sender<Links>,
}

/// A netlink socket subscribed to link and address changes. It closes when both fields are dropped.
#[derive(Debug)]
struct Subscription {
    /// The library's queue is unbounded, but is drained at once.
    messages: UnboundedReceiver<(NetlinkMessage<RouteNetlinkMessage>, SocketAddr)>,
    // Must be dropped after `messages`: dropping it wakes the driver thread, which then exits.
    _handle: Handle,
}

impl LinkWatch {
    /// Lists the links and returns a receiver that [`Self::run`] keeps current. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If a netlink socket cannot be opened, or if the kernel does not list them.
    pub async fn new() -> Result<(Self, publish::Receiver<Links>), Error> {
        let (subscription, links) = Subscription::open().await?;
        let (tx, rx) = publish::channel(links);
        Ok((Self { subscription, links: tx }, rx))
    }

    /// Publishes changes forever. While listing fails, the last known state is kept.
    pub async fn run(mut self) {
        let mut log_throttle = LogThrottle::default();
        let mut resync_in = RESYNC_INTERVAL;
        loop {
            // Returns early if notifications were lost.
            let _ = timeout(resync_in, self.subscription.follow(&self.links)).await;

            // Use a new socket for each resync, in case the old one is broken.
            match Subscription::open().await {
                Ok((subscription, links)) => {
                    self.subscription = subscription;
                    self.links.set(links);
                    resync_in = RESYNC_INTERVAL;
                }
                Err(error) => {
                    log_list_failure(&mut log_throttle, &error);
                    sleep(RETRY_INTERVAL).await;
                    // The retry is due, so the next iteration does not wait for notifications on the old socket.
                    resync_in = Duration::ZERO;
                }
            }
        }
    }
}

fn log_list_failure(log_throttle: &mut LogThrottle, error: &Error) {
    let reason = error.to_string();
    if log_throttle.should_log(now(), &reason) {
        tracing::warn!(reason, event = "link_watch_failed", "failed to list network interfaces; retrying every second");
    }
}

impl Subscription {
    /// Subscribes and then lists, so that no change is missed.
    async fn open() -> Result<(Self, Links), Error> {
        let groups = [MulticastGroup::Link, MulticastGroup::Ipv4Ifaddr, MulticastGroup::Ipv6Ifaddr];
        let (mut connection, handle, messages) = rtnetlink::new_multicast_connection(&groups)?;
        SockRef::from(connection.socket_mut().socket_ref()).attach_filter(&ignoring_bound_vips(vec![ACCEPT]))?;
        drive(connection);
        let subscription = Self { messages, _handle: handle };
        let Ok(links) = timeout(LIST_TIMEOUT, list()).await else { return Err(Error::Silent(LIST_TIMEOUT)) };
        Ok((subscription, links?))
    }

    /// Applies notifications until the socket overruns or closes.
    async fn follow(&mut self, links: &publish::Sender<Links>) {
        while let Some((message, _)) = futures::StreamExt::next(&mut self.messages).await {
            match message.payload {
                // An update copies all links, which the renewal or removal of a VIP must not cause.
                NetlinkPayload::InnerMessage(message) if is_relevant(links, &message) => {
                    links.update(|links| apply_notification(links, &message));
                }
                NetlinkPayload::Overrun(_) => return,
                // Control messages carry no change, and an irrelevant notification is skipped.
                _ => {}
            }
        }
    }
}

pub(super) async fn list() -> Result<Links, Error> {
    let mut links: Links = dump::links(parse_link).await?.into_iter().collect();
    let addresses = dump::addresses(AddressFamily::Unspec).await?;
    // The kernel lists the oldest IPv4 address first, and the newest IPv6 one.
    let (v4, v6): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|message| message.header.family == AddressFamily::Inet);
    for message in v4.into_iter().chain(v6.into_iter().rev()) {
        apply_notification(&mut links, &RouteNetlinkMessage::NewAddress(message));
    }
    Ok(links)
}

/// Applies a notification.
fn apply_notification(links: &mut Links, message: &RouteNetlinkMessage) {
    match message {
        RouteNetlinkMessage::NewLink(link) if describes_link(link) => {
            let Some((index, link)) = parse_link(link) else { return };
            // A link message carries no addresses, so the link keeps those that it had.
            let addresses = links.remove(&index).map(|before| before.addresses).unwrap_or_default();
            links.insert(index, Link { addresses, ..link });
        }
        RouteNetlinkMessage::DelLink(link) if describes_link(link) => {
            links.remove(&link.header.index);
        }
        RouteNetlinkMessage::NewAddress(address) => {
            let Some(link) = links.get_mut(&address.header.index) else { return };
            let Some(address) = parse_address(address) else { return };
            let addresses = Arc::make_mut(&mut link.addresses);
            match addresses.iter_mut().find(|tracked| tracked.network == address.network) {
                Some(tracked) => *tracked = address,
                None => addresses.push(address),
            }
        }
        RouteNetlinkMessage::DelAddress(address) => {
            let Some(link) = links.get_mut(&address.header.index) else { return };
            let Some(removed) = network(address) else { return };
            Arc::make_mut(&mut link.addresses).retain(|tracked| tracked.network != removed);
        }
        _ => {}
    }
}

/// Returns `false` for a notification about an address that is not tracked.
fn is_relevant(links: &publish::Sender<Links>, message: &RouteNetlinkMessage) -> bool {
    match message {
        RouteNetlinkMessage::NewAddress(added) => parse_address(added).is_some(),
        RouteNetlinkMessage::DelAddress(removed) => is_tracked(&links.get(), removed),
        // Changes of links are always applied.
        _ => true,
    }
}

fn is_tracked(links: &Links, message: &AddressMessage) -> bool {
    let Some(link) = links.get(&message.header.index) else { return false };
    address_of(message).is_some_and(|address| link.has(address))
}

/// Whether the message has the whole state of its link. Two other kinds share its type and its multicast group:
///
/// - An AF_BRIDGE message describes a port. A port that leaves a bridge is still a link of the host.
/// - A wireless event, such as the end of a scan, has only the link's name. The kernel queues it, so even its flags can
///   be outdated.
fn describes_link(message: &LinkMessage) -> bool {
    let is_wireless_event = message.attributes.iter().any(|attribute| matches!(attribute, LinkAttribute::Wireless(_)));
    message.header.interface_family == AddressFamily::Unspec && !is_wireless_event
}

#[cfg(test)]
mod tests;
