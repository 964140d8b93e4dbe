//! Binds many VIPs as local routes that share the lifetime of one [anchor](crate::host::net::anchor).
//!
//! The kernel scans all addresses whenever one is updated, so renewing each one takes quadratic time. Routes
//! through the anchor's interface need no renewal: they all disappear when the anchor expires.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use futures::{StreamExt, stream};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::link::{InfoPortKind, LinkAttribute, LinkInfo};
use rtnetlink::sys::protocols::NETLINK_ROUTE;

use super::{Addresses, Binding, MAX_IN_FLIGHT, locked};
use crate::net::anchor::{Anchor, AnchorDeadline};
use crate::net::error::{Error, refused};
use crate::net::listed::{AddressEntry, AddressList};
use crate::net::local_route::LocalRoute;
use crate::net::netlink::{Socket, blocking};
use vipcast_base::time::{Instant, Until};
use vipcast_runtime::publish;

/// For each address, whether it was added.
type Outcomes = BTreeMap<IpAddr, Result<bool, Error>>;

/// This process's anchor and routes.
#[derive(Debug, Default)]
pub(super) struct SharedLifetime {
    interface: AnchorInterface,
    /// The addresses that may have a route.
    pub(super) routed: BTreeSet<IpAddr>,
}

impl SharedLifetime {
    /// The anchor, if it exists and no route needs it.
    fn unused_anchor(&self) -> Option<Anchor> {
        let AnchorInterface::Present(anchor) = self.interface else { return None };
        if self.routed.is_empty() { Some(anchor) } else { None }
    }
}

/// Whether this process has its anchor interface.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum AnchorInterface {
    #[default]
    Absent,
    /// Creating it failed, and that was logged.
    Unavailable,
    Present(Anchor),
}

impl Addresses {
    /// Like [`Self::bind`], but the addresses become routes. All routes of this process then expire by `until`, which
    /// must not be later than any of their deadlines. An address that cannot be a route is bound as usual.
    pub async fn bind_shared(&self, bindings: &[Binding], until: Until) -> Result<Vec<Result<bool, Error>>, Error> {
        let Some(anchor) = self.ensure_anchor().await? else { return self.bind(bindings).await };
        let vrf_ports = self.vrf_ports(bindings).await?;
        // A VRF does not use the `local` table, so the VIPs on its ports remain addresses.
        let (address_bindings, route_bindings): (Vec<Binding>, Vec<Binding>) =
            bindings.iter().cloned().partition(|binding| vrf_ports.contains(self.interface_of(binding)));

        let mut outcomes = self.bind_as_routes(anchor, &route_bindings, until).await?;
        if !address_bindings.is_empty() {
            let results = self.bind(&address_bindings).await?;
            let addresses = address_bindings.iter().map(|binding| binding.address);
            outcomes.extend(addresses.zip(results));
        }
        // The anchor is unused if no binding has become a route.
        self.release_anchor().await;
        self.restore_promotion().await;

        let results = bindings.iter().map(|binding| outcomes.remove(&binding.address).unwrap_or(Ok(false)));
        Ok(results.collect())
    }

    /// Whether the address is bound as a route.
    pub fn is_shared(&self, address: IpAddr) -> bool {
        locked(&self.shared).routed.contains(&address)
    }

    /// The channel on which the caller publishes the earliest deadline of all routes, including those being added. It
    /// takes precedence over the deadline that an operation began with.
    pub fn shared_deadline(&self) -> publish::Sender<Option<Instant>> {
        self.shared_deadline.clone()
    }

    /// Extends the lifetime of all IPv4 routes with one request.
    pub(super) async fn renew_anchor(&self, until: Until) -> Result<bool, Error> {
        let AnchorInterface::Present(anchor) = locked(&self.shared).interface else { return Ok(false) };
        self.extend_anchor("renew the addresses on", anchor, Vec::new(), until).await?;
        // A renewal adds no address.
        Ok(false)
    }

    /// Runs [`Anchor::extend`] on its own thread. `operation` describes it in an error.
    async fn extend_anchor(
        &self,
        operation: &'static str,
        anchor: Anchor,
        requests: Vec<RouteNetlinkMessage>,
        until: Until,
    ) -> Result<Vec<io::Result<()>>, Error> {
        let deadline = AnchorDeadline { initial: until, published: self.shared_deadline.subscribe() };
        let extend = move || anchor.extend(&mut Socket::open(NETLINK_ROUTE)?, requests, &deadline);
        self.run_blocking(operation, Anchor::name(self.owner.number()), extend).await
    }

    /// Removes the anchor interface if no route needs it.
    pub(super) async fn release_anchor(&self) {
        let Some(anchor) = locked(&self.shared).unused_anchor() else { return };
        // After an error the interface is reused, or removed by a later call.
        let result = self.run_blocking("remove interface", anchor.index, move || anchor.delete()).await;
        if result.is_ok() {
            locked(&self.shared).interface = AnchorInterface::Absent;
        }
    }

    /// Like [`blocking`], but counts a failure.
    async fn run_blocking<T: Send + 'static>(
        &self,
        operation: &'static str,
        object: impl ToString,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        blocking(operation, object, work).await.map_err(|error| self.failures.record(error))
    }

    /// Finds or creates this process's anchor interface. Returns `None` if the kernel refuses to create it.
    async fn ensure_anchor(&self) -> Result<Option<Anchor>, Error> {
        let owner = self.owner.number();
        let previous = locked(&self.shared).interface;
        let name = Anchor::name(owner);
        // Another program may have removed the interface, and a job that has timed out may have created it.
        if let Some(index) = self.index_of(&name).await? {
            let anchor = Anchor { index };
            locked(&self.shared).interface = AnchorInterface::Present(anchor);
            return Ok(Some(anchor));
        }

        if let Err(error) = self.run_blocking("create bridge", &name, move || Anchor::create(owner)).await {
            if previous != AnchorInterface::Unavailable {
                tracing::warn!(
                    reason = %error,
                    event = "shared_lifetime_unavailable",
                    "failed to create the interface for local routes; binding each Service address separately, which \
                     supports a few hundred per node; load the bridge kernel module"
                );
            }
            locked(&self.shared).interface = AnchorInterface::Unavailable;
            return Ok(None);
        }
        let anchor = self.index_of(&name).await?.map(|index| Anchor { index });
        locked(&self.shared).interface = anchor.map_or(AnchorInterface::Absent, AnchorInterface::Present);
        Ok(anchor)
    }

    /// The interfaces of these bindings that belong to a VRF.
    async fn vrf_ports<'a>(&'a self, bindings: &'a [Binding]) -> Result<BTreeSet<&'a str>, Error> {
        let names: BTreeSet<&str> = bindings.iter().map(|binding| self.interface_of(binding)).collect();
        let mut ports = BTreeSet::new();
        for name in names {
            let Some(index) = self.index_of(name).await? else { continue };
            if self.link(index).await?.is_some_and(|link| link.attributes.iter().any(is_vrf_port)) {
                ports.insert(name);
            }
        }
        Ok(ports)
    }

    /// Adds the routes first, and then removes the addresses and the routes of dead processes that they replace.
    async fn bind_as_routes(&self, anchor: Anchor, bindings: &[Binding], until: Until) -> Result<Outcomes, Error> {
        let host_addresses = self.list_for_binding(bindings).await?;
        let interface_indexes = self.admit(bindings, &host_addresses).await?;
        let mut outcomes = Outcomes::new();
        // The configured interface of each address that has not failed so far.
        let mut interfaces = BTreeMap::new();
        for (binding, index) in bindings.iter().zip(interface_indexes) {
            match index {
                Ok(index) => {
                    interfaces.insert(binding.address, index);
                }
                Err(error) => {
                    outcomes.insert(binding.address, Err(error));
                }
            }
        }

        for (address, error) in self.install_routes(anchor, &interfaces, &host_addresses, until).await? {
            interfaces.remove(&address);
            outcomes.insert(address, Err(error));
        }

        self.relocated.update_if(|relocated| {
            let previous_count = relocated.len();
            relocated.extend(interfaces.keys().copied());
            relocated.len() != previous_count
        });

        let replace = async |(address, index)| (address, self.remove_replaced(address, index, &host_addresses).await);
        let removals = stream::iter(interfaces.into_iter().map(replace)).buffered(MAX_IN_FLIGHT);
        outcomes.extend(removals.collect::<Vec<_>>().await);
        Ok(outcomes)
    }

    /// Adds the routes for the keys of `interfaces`, and extends the anchor. Returns the addresses that failed.
    async fn install_routes(
        &self,
        anchor: Anchor,
        interfaces: &BTreeMap<IpAddr, u32>,
        host_addresses: &AddressList,
        until: Until,
    ) -> Result<Vec<(IpAddr, Error)>, Error> {
        // Recorded first, so that unbinding removes the routes even if this job is cancelled.
        locked(&self.shared).routed.extend(interfaces.keys());

        // An IPv6 route has a lifetime of its own, which adding it again refreshes.
        let to_add = interfaces.keys().filter(|address| address.is_ipv6() || !has_own_route(host_addresses, address));
        let owner = self.owner.number();
        let routes: Vec<LocalRoute> = to_add.map(|&address| LocalRoute { address, owner }).collect();
        let rejections = self.add_routes(anchor, &routes, until).await?;

        let mut errors = Vec::new();
        for (address, error) in rejections {
            // A route that could not be refreshed still exists.
            if !has_own_route(host_addresses, &address) {
                locked(&self.shared).routed.remove(&address);
            }
            errors.push((address, self.failures.record(refused("bind", address, &error))));
        }
        Ok(errors)
    }

    /// Adds or refreshes routes, extends the anchor, and returns the addresses that the kernel refused. Each datagram
    /// is a call of its own, so a cancelled job sends no further ones.
    async fn add_routes(
        &self,
        anchor: Anchor,
        routes: &[LocalRoute],
        until: Until,
    ) -> Result<Vec<(IpAddr, io::Error)>, Error> {
        const OPERATION: &str = "add local routes on";

        let mut errors = Vec::new();
        // Each chunk below extends the anchor, which must also happen without any.
        if routes.is_empty() {
            self.extend_anchor(OPERATION, anchor, Vec::new(), until).await?;
        }
        for routes in routes.chunks(MAX_IN_FLIGHT) {
            let requests = routes.iter().map(|route| RouteNetlinkMessage::NewRoute(route.message(anchor))).collect();
            let results = self.extend_anchor(OPERATION, anchor, requests, until).await?;
            for (route, result) in routes.iter().zip(results) {
                if let Err(error) = result {
                    errors.push((route.address, error));
                }
            }
        }
        Ok(errors)
    }

    /// Removes what this process's route for `address` replaces. `index` is its configured interface. Returns whether
    /// the address is new on this node.
    async fn remove_replaced(&self, address: IpAddr, index: u32, host_addresses: &AddressList) -> Result<bool, Error> {
        let Some(entries) = host_addresses.get(&address) else {
            locked(&self.bound).remove(&address);
            return Ok(true);
        };

        // An unmarked address is removed only from its configured interface, or from where this process has placed it.
        let mut interfaces = BTreeSet::from([index]);
        if let Some(placement) = self.placement(address) {
            interfaces.insert(placement.index);
        }
        for entry in entries.iter().filter(|entry| !entry.is_own_route() && entry.is_removable(&interfaces)) {
            self.remove_entry(address, entry).await?;
        }
        locked(&self.bound).remove(&address);
        Ok(false)
    }
}

fn is_vrf_port(attribute: &LinkAttribute) -> bool {
    let LinkAttribute::LinkInfo(info) = attribute else { return false };
    info.contains(&LinkInfo::PortKind(InfoPortKind::Vrf))
}

fn has_own_route(host_addresses: &AddressList, address: &IpAddr) -> bool {
    host_addresses.get(address).into_iter().flatten().any(AddressEntry::is_own_route)
}
