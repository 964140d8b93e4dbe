//! Chooses the interfaces on which this node binds an address, or answers for it. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::advertised::{Advertisements, PoolObjects, is_internal};
use super::services::ServiceTable;
use super::serving::ServiceContext;
use super::{Dirty, HostState};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::keyed::Set;
use vipcast_base::vip::{Claim, Interface};

/// An interface on which ARP can be answered now.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LanInterface {
    pub(crate) name: Arc<str>,
    /// The parent of a macvlan or an ipvlan, and otherwise `name`. Interfaces with the same device are on one LAN.
    pub(crate) device: Arc<str>,
    pub(crate) has_subnet: bool,
    /// Whether NDP can be answered too.
    pub(crate) has_ipv6: bool,
}

impl LanInterface {
    fn is_stacked(&self) -> bool {
        self.device != self.name
    }
}

/// The interfaces of this host. An edit marks the Services that it affects.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interfaces {
    /// Whether Services that name no interface use the one that is attached to their subnet.
    pub(crate) selects_by_subnet: bool,
    /// The default interface, if clients reach Service addresses only by ARP and NDP.
    pub(crate) default_lan: Option<Arc<str>>,
    names: Set<String>,
    /// The interface that is attached to each subnet.
    attachments: BTreeMap<IpNetwork, Arc<str>>,
    /// Empty unless pools are declared by objects.
    lans: BTreeSet<LanInterface>,
    node_addresses: Set<IpAddr>,
}

impl Interfaces {
    pub(super) fn set_attachments(&mut self, attachments: BTreeMap<IpNetwork, Arc<str>>, dirty: &mut Dirty) {
        dirty.is_all |= attachments != self.attachments;
        self.attachments = attachments;
    }

    /// The interfaces of pods come and go, and affect no Service.
    pub(super) fn set_lans(&mut self, lans: BTreeSet<LanInterface>, pooled: &PoolObjects, dirty: &mut Dirty) {
        let mut changed = lans.symmetric_difference(&self.lans);
        dirty.is_all |= changed.any(|lan| !is_internal(&lan.name) || pooled.names_interface(&lan.name));
        self.lans = lans;
    }

    pub(super) fn set_host(
        &mut self,
        host: &HostState,
        services: &ServiceTable,
        pooled: Option<&PoolObjects>,
        dirty: &mut Dirty,
    ) {
        for name in host.interfaces.changed_keys(&self.names) {
            dirty.services.extend(services.by_interface().get(name.as_str()).iter().cloned());
            dirty.is_all |= pooled.is_some_and(|pooled| pooled.names_interface(name));
        }
        self.names = host.interfaces.clone();

        // Only this Node's own address has an effect on the choice.
        let node_addresses = host.nodes.clone().unwrap_or_default();
        for address in node_addresses.changed_keys(&self.node_addresses) {
            dirty.is_all |= self.attachments.keys().any(|subnet| subnet.ip() == *address);
        }
        self.node_addresses = node_addresses;
    }

    /// Whether an interface has a subnet of an IP family.
    pub(super) fn is_numbered(&self, interface: &str, family: IpVersion) -> bool {
        self.attachments.iter().any(|(subnet, name)| **name == *interface && IpVersion::of(subnet.ip()) == family)
    }

    /// The interface on which this node binds an address, or answers for it.
    pub(super) fn primary(&self, service: ServiceContext<'_>, address: Option<IpAddr>) -> Interface {
        // An address that only BGPAdvertisements cover is not bound.
        if service.advertised.is_some_and(|advertised| !advertised.has_l2()) {
            return Interface::None;
        }
        if let (Some(advertised), Some(address)) = (service.advertised, address) {
            return self.for_l2(advertised, service, address);
        }
        if let Some(interface) = &service.request.interface {
            return interface.clone();
        }
        let Some(address) = address else { return service.default_interface.clone() };

        // The flags or the Service can ask for the interface in the address's subnet, unless nothing is bound at all.
        if (self.selects_by_subnet || service.selects_interface)
            && *service.default_interface != Interface::None
            && let Some(name) = self.attached(address, |_| true)
        {
            return Interface::Named(name.clone());
        }
        service.default_interface.clone()
    }

    /// The allowed interface with the most specific subnet that contains an address.
    pub(super) fn attached(&self, address: IpAddr, is_allowed: impl Fn(&str) -> bool) -> Option<&Arc<str>> {
        let attached = self.attachments.iter().filter(|(subnet, name)| subnet.contains(address) && is_allowed(name));
        // If several interfaces are in one subnet, the route usually belongs to the one with the Node's address, or else
        // to a macvlan's parent.
        let is_node = |own: IpAddr| self.node_addresses.contains(&own);
        let is_stacked = |name: &str| self.lans.iter().any(|lan| *lan.name == *name && lan.is_stacked());
        let best = attached.max_by_key(|(subnet, name)| (subnet.prefix(), is_node(subnet.ip()), !is_stacked(name)));
        best.map(|(_, name)| name)
    }

    /// The primary interface for an address: that of its subnet if possible. [`Interface::None`] if the node has none
    /// of the allowed ones.
    fn for_l2(&self, advertisements: &Advertisements<'_>, service: ServiceContext<'_>, address: IpAddr) -> Interface {
        if let Some(Interface::Named(name)) = &service.request.interface
            && advertisements.excluded_interface(service.request).is_none()
        {
            return if advertisements.allows_here(name) { Interface::Named(name.clone()) } else { Interface::None };
        }
        let allowed = advertisements.interfaces();
        let is_allowed = |name: &str| allowed.as_ref().is_none_or(|allowed| allowed.contains(name));
        if let Some(name) = self.attached(address, is_allowed) {
            return Interface::Named(name.clone());
        }

        // No allowed interface is in the subnet, so the first usable one is taken. An unusable one reports its fault.
        if let Some(allowed) = allowed {
            let existing = allowed.into_iter().filter(|name| self.names.contains(*name)).map(Arc::from);
            let usable = self.usable(advertisements, address).into_iter().map(|lan| lan.name.clone());
            return usable.chain(existing).next().map_or(Interface::None, Interface::Named);
        }
        // The default interface is `lo` beside a control-plane VIP in BGP mode.
        let node_subnet = self.attachments.iter().find(|(subnet, _)| self.node_addresses.contains(&subnet.ip()));
        match (service.default_interface, node_subnet) {
            (Interface::Usual, Some((_, name))) => Interface::Named(name.clone()),
            (configured, _) => configured.clone(),
        }
    }

    /// The allowed interfaces on which this node can answer for an address now, with one for each device.
    ///
    /// Reverse path filtering would drop the traffic that a second one attracts. A macvlan does not receive the
    /// announcements of its parent, so it cannot find that out by itself.
    fn usable(&self, advertised: &Advertisements<'_>, address: IpAddr) -> Vec<&LanInterface> {
        let all = self.lans.iter();
        let mut usable: Vec<_> =
            all.filter(|lan| (address.is_ipv4() || lan.has_ipv6) && advertised.allows_here(&lan.name)).collect();
        usable.sort_by_key(|lan| (!lan.has_subnet, lan.is_stacked()));
        let mut devices = BTreeSet::new();
        usable.retain(|lan| devices.insert(lan.device.clone()));
        usable.sort();
        usable
    }

    /// The interfaces on which this node answers besides that of `claim`. A Service that names one gets no others.
    pub(super) fn secondary(&self, service: ServiceContext<'_>, claim: &Claim) -> Arc<[Arc<str>]> {
        let (Some(advertised), None) = (service.advertised, &service.request.interface) else { return Arc::default() };
        let mut interfaces = self.usable(advertised, claim.vip.address());
        if let Interface::Named(name) = &claim.interface
            && let Some(primary) = self.lans.iter().find(|lan| lan.name == *name)
        {
            interfaces.retain(|lan| lan.device != primary.device);
        }
        interfaces.into_iter().map(|lan| lan.name.clone()).collect()
    }
}
