//! The VXLAN-GPE interface between pods' nodes and owners, and the routes through it. A failover replaces one
//! route.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use ipnetwork::IpNetwork;
use rtnetlink::packet_route::RouteNetlinkMessage::{DelRoute, NewRoute};
use rtnetlink::sys::protocols::NETLINK_ROUTE;

use super::policy_rules::{self, REPLY_TABLE};
use super::{Hop, NAME, Plan, Route};
use crate::net::MarkMask;
use crate::net::netlink::Socket;
use crate::net::routing::DEFAULT_ROUTE_PREFIX_LENGTH;
use crate::net::step::{StepError, ignore_missing};
use crate::net::vxlan::{Device, REQUIRES, RouteKey, encapsulated_route, path_mtu, selector};
use vipcast_base::ip_version::IpVersion;

/// Below this MTU the kernel disables IPv6 on an interface.
pub(super) const MIN_MTU: u16 = 1280;
pub(in crate::net) const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 118, 0, 2);
const DEVICE: Device = Device { name: NAME, address: ADDRESS };

/// What this process has installed of the tunnel. All methods block.
#[derive(Debug, Default)]
pub(super) struct Tunnel {
    /// The MTU of the interface. `None` until this process has created it.
    mtu: Option<u16>,
    /// The routing table of each forwarded address.
    tables: BTreeMap<IpAddr, u32>,
    /// The routes that may exist in the kernel.
    routes: BTreeSet<RouteKey>,
}

impl Tunnel {
    pub(super) fn mtu(&self) -> u16 {
        self.mtu.unwrap_or(MIN_MTU)
    }

    /// Makes the interface, its routes and the policy rules match `plan`.
    pub(super) fn synchronize(&mut self, plan: &Plan, port: u16, mask: MarkMask) -> Result<(), StepError> {
        let mut socket = open_socket()?;
        let (routes, rules) = self.desired_routing(plan, mask);

        // All routes share the interface, so its MTU must fit the path to every node.
        let hops: BTreeSet<Hop> = routes.values().copied().collect();
        let smallest_mtu = hops.into_iter().filter_map(|hop| path_mtu(&mut socket, hop)).min();
        let mtu = smallest_mtu.unwrap_or(MIN_MTU).max(MIN_MTU);

        let index = self.set_up(&mut socket, port, mtu).map_err(|error| {
            let step = match error.kind() {
                io::ErrorKind::AddrInUse => format!("open UDP port {port} for egress; change --egressTunnelPort"),
                _ => format!("set up the interface {NAME}"),
            };
            StepError::of(step, REQUIRES)(error)
        })?;

        // One family may be disabled, so a failed route does not hold up the other routes or the rules.
        let routes_result = self.synchronize_routes(&mut socket, index, routes);
        let rules_result = policy_rules::synchronize(&mut socket, &rules);
        routes_result.and(rules_result)
    }

    /// Replaces the routes through interface `index`. Continues after an error, and returns the first one.
    fn synchronize_routes(
        &mut self,
        socket: &mut Socket,
        index: u32,
        routes: BTreeMap<RouteKey, Hop>,
    ) -> Result<(), StepError> {
        let mut result = Ok(());
        let previous_routes = std::mem::take(&mut self.routes);
        for key in previous_routes.into_iter().filter(|key| !routes.contains_key(key)) {
            let outcome = ignore_missing(socket.execute(DelRoute(selector(key))));
            // A route that could not be removed is tried again next time.
            if outcome.is_err() {
                self.routes.insert(key);
            }
            let step = format!("remove the route to {}", key.destination);
            result = result.and(outcome.map_err(StepError::of(step, REQUIRES)));
        }

        for (key, hop) in routes {
            let outcome = socket.replace(NewRoute(encapsulated_route(key, index, hop)));
            self.routes.insert(key);
            let step = format!("route {} through {NAME}", key.destination);
            result = result.and(outcome.map_err(StepError::of(step, REQUIRES)));
        }
        result
    }

    /// Removes the interface, and with it the routes.
    pub(super) fn remove(&mut self) -> Result<(), StepError> {
        let mut socket = open_socket()?;
        *self = Self::default();
        DEVICE.delete(&mut socket).map_err(StepError::of(format!("remove the interface {NAME}"), REQUIRES))?;
        policy_rules::synchronize(&mut socket, &BTreeSet::new())
    }

    /// The routes and policy rules that `plan` needs. An address keeps its table while it is forwarded, so that a
    /// failover changes no rule.
    fn desired_routing(
        &mut self,
        plan: &Plan,
        mask: MarkMask,
    ) -> (BTreeMap<RouteKey, Hop>, BTreeSet<policy_rules::Rule>) {
        let mut routes = BTreeMap::new();
        let mut rules = BTreeSet::new();
        self.tables.retain(|address, _| plan.policies.iter().any(|policy| policy.address == *address));
        for policy in &plan.policies {
            // Local pods reach a remote owner by the default route in the address's table.
            if let Route::Via(hop) = policy.route
                && let Some(default) = default_network(policy.address)
            {
                let table = self.assign_table(policy.address);
                routes.insert(RouteKey { table, destination: default }, hop);
                rules.extend(policy.local_pods.iter().map(|pod| policy_rules::Rule::to_owner(*pod, mask, table)));
            }

            // The owner returns replies by a host route to each remote pod.
            for (pod, hop) in &policy.remote_pods {
                routes.insert(RouteKey { table: REPLY_TABLE, destination: (*pod).into() }, *hop);
            }
            rules.extend(policy.remote_pods.keys().map(|pod| policy_rules::Rule::to_pods(*pod, mask)));
        }
        (routes, rules)
    }

    /// Returns the routing table of a forwarded address. A new address gets the lowest free one.
    fn assign_table(&mut self, address: IpAddr) -> u32 {
        let is_free = |table: &u32| !self.tables.values().any(|used| used == table);
        let free_table = (REPLY_TABLE + 1..u32::MAX).find(is_free).unwrap_or(u32::MAX);
        *self.tables.entry(address).or_insert(free_table)
    }

    /// Creates the interface if needed, configures it, and returns its index. An interface from an earlier process is
    /// replaced, because its port and routes are unknown.
    fn set_up(&mut self, socket: &mut Socket, port: u16, mtu: u16) -> io::Result<u32> {
        let is_first_setup = self.mtu.is_none();
        if is_first_setup || !DEVICE.exists(socket, port) {
            DEVICE.delete(socket)?;
            DEVICE.create(socket, port)?;
        }

        self.mtu = Some(mtu);
        DEVICE.configure(socket, mtu)
    }
}

/// `0.0.0.0/0` or `::/0`, in the family of `address`.
fn default_network(address: IpAddr) -> Option<IpNetwork> {
    IpNetwork::new(IpVersion::of(address).unspecified(), DEFAULT_ROUTE_PREFIX_LENGTH).ok()
}

fn open_socket() -> Result<Socket, StepError> {
    Socket::open(NETLINK_ROUTE).map_err(StepError::routing("open a netlink socket"))
}
