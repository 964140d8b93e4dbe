//! The kernel state that sends replies out of the interface on which the request arrived.
//!
//! ```text
//! request ─► DNAT ─► nftables marks it and its connection ─► rp_filter finds the interface's table ─► pod or socket
//! reply ───► nftables copies the connection's mark ────────► a policy rule selects that table ──────► gateway
//! ```
//!
//! The nftables table disappears with the process. Rules and routes do not, but have no effect without it.
//!
//! Each such interface is a [`Network`]. It claims a [`Slot`], which gives it a packet mark, a routing table and rule
//! priorities that no other interface or vipcast process on this host uses.
//!
//! `rp_filter` ignores the packet mark unless `src_valid_mark` is on, so it is turned on, and off again when no rule
//! needs it. A `nop` rule records that vipcast changed the setting, so that another process can restore it after a
//! crash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use IpVersion::V4;
use rtnetlink::packet_core::Parseable as _;
use rtnetlink::packet_route::RouteNetlinkMessage::{self, DelRoute, DelRule, GetRoute, GetRule, NewRoute, SetLink};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType, RouteVia,
};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use rtnetlink::sys::protocols::NETLINK_ROUTE;

use super::fwmark::Fwmark;
use super::interface::set_ipv4_option;
pub(crate) use super::ip_version::IpVersion;
use super::mark::PROTOCOL;
use super::netlink::Socket;
use super::routes::table_of;
use super::routing::DEFAULT_ROUTE_PREFIX_LENGTH;
use super::step::ignore_missing;
use super::{Error, Firewall, MarkMask, StepError, dump};

/// What the kernel needs for the nftables rules, as shown in errors.
const NFTABLES: &str = "version 5.12 or later, with the modules nf_tables, nft_ct and nft_fib_inet";

const MAX_SLOTS: u32 = 16;
/// The first routing table and the first rule priority.
const BASE_NUMBER: u32 = 1180;
const RULES_PER_SLOT: u32 = 4;
/// The priority of the `nop` rules that record a change of `src_valid_mark`, just before the rules of the first slot.
const RECORD_PRIORITY: u32 = BASE_NUMBER - 1;

/// From linux/ip.h.
const IPV4_DEVCONF_SRC_VMARK: u16 = 24;
const OFF: u32 = 0;
const ON: u32 = 1;

/// This process's part of the kernel state. All methods block.
#[derive(Debug)]
pub(crate) struct ReturnPath {
    mask: MarkMask,
    /// The slot of each network, by interface index.
    claims: BTreeMap<u32, Claim>,
    /// `None` while no network has a slot.
    marking: Option<Marking>,
    /// The interfaces on which a vipcast process has turned `src_valid_mark` on.
    changed_interfaces: BTreeSet<String>,
}

impl ReturnPath {
    pub(crate) const fn new(mask: MarkMask) -> Self {
        Self { mask, claims: BTreeMap::new(), marking: None, changed_interfaces: BTreeSet::new() }
    }

    /// Makes the kernel state match `networks`, and removes what exited processes have left. An error on one network
    /// does not affect the others.
    pub(crate) fn apply(&mut self, networks: &[Network], vips: &BTreeSet<IpAddr>) -> Vec<StepError> {
        let mut errors = Vec::new();
        let slots = self.claim_slots(networks, &mut errors);
        if let Err(error) = self.apply_routing(&slots, &mut errors) {
            errors.push(error);
        }
        if let Err(error) = self.apply_marking(slots, vips) {
            errors.push(StepError::of("install the nftables rules", NFTABLES)(error));
        }
        errors
    }

    /// Releases the slots of former networks, and claims one for each new network. Returns the networks that have one.
    fn claim_slots(&mut self, networks: &[Network], errors: &mut Vec<StepError>) -> Vec<(Slot, Network)> {
        self.claims.retain(|index, _| networks.iter().any(|network| network.index == *index));

        let mut slots = Vec::new();
        for network in networks {
            let claim = match self.claims.remove(&network.index) {
                Some(claim) => Ok(claim),
                None => Claim::first_free(self.mask),
            };
            match claim {
                Ok(claim) => {
                    slots.push((claim.slot(), network.clone()));
                    self.claims.insert(network.index, claim);
                }
                Err(error) => {
                    errors.push(StepError::routing(format!("reserve a packet mark for {}", network.name))(error))
                }
            }
        }
        slots
    }

    /// Synchronizes routes, rules and `src_valid_mark`. A failed change goes to `errors`; a failed listing ends the
    /// attempt.
    fn apply_routing(&mut self, networks: &[(Slot, Network)], errors: &mut Vec<StepError>) -> Result<(), StepError> {
        let socket = Socket::open(NETLINK_ROUTE).map_err(StepError::routing("open a netlink socket"))?;
        let mut sync = SyncPass { socket, errors, own_slots: networks.iter().map(|(slot, _)| *slot).collect() };
        synchronize_routes(&mut sync, networks)?;
        synchronize_rules(&mut sync, self.mask, networks)?;
        synchronize_valid_mark(&mut sync, networks, &mut self.changed_interfaces)
    }

    /// Installs, updates or removes the nftables table.
    fn apply_marking(&mut self, networks: Vec<(Slot, Network)>, vips: &BTreeSet<IpAddr>) -> io::Result<()> {
        if networks.is_empty() {
            // Dropping the firewall removes its table.
            self.marking = None;
            return Ok(());
        }

        match &mut self.marking {
            Some(marking) if marking.networks == networks && marking.vips == *vips => {}
            Some(marking) => {
                marking.firewall.mark_return_path(self.mask, &networks, vips)?;
                marking.networks = networks;
                marking.vips = vips.clone();
            }
            None => {
                let mut firewall = Firewall::new()?;
                firewall.mark_return_path(self.mask, &networks, vips)?;
                self.marking = Some(Marking { firewall, networks, vips: vips.clone() });
            }
        }
        Ok(())
    }
}

/// An interface whose replies need policy routing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Network {
    pub(crate) index: u32,
    pub(crate) name: String,
    /// The next hop for each IP version that has one. A point-to-point link needs no address.
    pub(crate) gateways: BTreeMap<IpVersion, Option<IpAddr>>,
}

/// The nftables table and what it was built from.
#[derive(Debug)]
struct Marking {
    firewall: Firewall,
    networks: Vec<(Slot, Network)>,
    vips: BTreeSet<IpAddr>,
}

/// One pass over the routes, rules and sysctls. It continues after a failed change, and collects the errors.
struct SyncPass<'a> {
    socket: Socket,
    errors: &'a mut Vec<StepError>,
    /// The slots that this process has claimed.
    own_slots: BTreeSet<Slot>,
}

impl SyncPass<'_> {
    /// Keeps the error of a failed change, which does not end the pass. `step` describes the change.
    fn record(&mut self, step: String, result: io::Result<()>) {
        if let Err(error) = result {
            self.errors.push(StepError::routing(step)(error));
        }
    }

    /// Adds a rule, and returns whether it exists afterwards. A rule that already exists is no error, because several
    /// processes may restore the same rule at once.
    fn add_rule(&mut self, version: IpVersion, rule: RuleMessage) -> bool {
        match self.socket.create(RouteNetlinkMessage::NewRule(rule)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                self.errors.push(StepError::routing(format!("add an {version} policy rule"))(error));
                false
            }
            Ok(()) | Err(_) => true,
        }
    }

    /// Sends a removal, which also succeeds if the object is already gone.
    fn remove(&mut self, step: String, message: RouteNetlinkMessage) {
        let result = ignore_missing(self.socket.execute(message));
        self.record(step, result);
    }

    /// Removes an object of `slot`, unless another running process has claimed that slot.
    fn remove_unless_foreign(&mut self, slot: Slot, step: String, message: RouteNetlinkMessage) {
        // The claim is held during the removal, so that no other process starts to use the slot meanwhile.
        let claim = Claim::new(slot);
        if self.own_slots.contains(&slot) || claim.is_ok() {
            self.remove(step, message);
        }
    }
}

/// A small number that identifies one network on this host. Its packet marks, routing table and rule priorities are
/// derived from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot(u32);

impl Slot {
    /// The slot that uses this routing table, if any.
    fn of_table(table: u32) -> Option<Self> {
        Self::from_number(table.checked_sub(BASE_NUMBER)?)
    }

    /// The slot that uses this rule priority, if any.
    fn of_priority(priority: u32) -> Option<Self> {
        Self::from_number(priority.checked_sub(BASE_NUMBER)? / RULES_PER_SLOT)
    }

    const fn from_number(number: u32) -> Option<Self> {
        if number < MAX_SLOTS { Some(Self(number)) } else { None }
    }

    const fn table(self) -> u32 {
        BASE_NUMBER + self.0
    }

    const fn first_priority(self) -> u32 {
        BASE_NUMBER + self.0 * RULES_PER_SLOT
    }

    pub(super) const fn number(self) -> u32 {
        self.0
    }
}

/// Exclusive use of a slot. It is an abstract Unix socket, which all pods in the host's network namespace see and which
/// disappears with the process.
#[derive(Debug)]
struct Claim {
    slot: Slot,
    _socket: UnixDatagram,
}

impl Claim {
    fn new(slot: Slot) -> io::Result<Self> {
        let name = SocketAddr::from_abstract_name(format!("vipcast-return-path-{}", slot.0))?;
        Ok(Self { slot, _socket: UnixDatagram::bind_addr(&name)? })
    }

    /// Claims the first free slot for which `mask` has a mark.
    fn first_free(mask: MarkMask) -> io::Result<Self> {
        let count = mask.networks().min(MAX_SLOTS);
        for slot in (0..count).map(Slot) {
            match Self::new(slot) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                result => return result,
            }
        }
        let remedy = if count < MAX_SLOTS { "; add a free bit to --fwmarkMask" } else { "" };
        Err(io::Error::other(format!("all {count} are in use on this node{remedy}")))
    }

    const fn slot(&self) -> Slot {
        self.slot
    }
}

/// The default route that a network's table should have.
struct DesiredRoute<'a> {
    slot: Slot,
    network: &'a Network,
    /// `None` on a point-to-point link.
    gateway: Option<IpAddr>,
}

impl DesiredRoute<'_> {
    fn matches(&self, slot: Slot, hop: &DefaultRoute) -> bool {
        self.slot == slot && self.network.index == hop.index && self.gateway == hop.gateway
    }
}

/// Makes the tables of `networks` hold exactly their default routes, and empties the tables of exited processes.
fn synchronize_routes(sync: &mut SyncPass<'_>, networks: &[(Slot, Network)]) -> Result<(), StepError> {
    for version in IpVersion::ALL {
        // Each installed route either satisfies a desired one or is removed. The remaining ones are added.
        let mut missing_routes = desired_routes(version, networks);
        for (slot, route) in list_routes(sync, version)? {
            let hops = next_hops(version, &route);
            if let Some(hop) = hops.first()
                && missing_routes.iter().any(|desired| desired.matches(slot, hop))
            {
                missing_routes.retain(|desired| !desired.matches(slot, hop));
            } else {
                remove(sync, version, slot);
            }
        }

        for route in missing_routes {
            add(sync, version, &route);
        }
    }
    Ok(())
}

/// One route for each network that has a gateway of this IP version.
fn desired_routes(version: IpVersion, networks: &[(Slot, Network)]) -> Vec<DesiredRoute<'_>> {
    let mut routes = Vec::new();
    for (slot, network) in networks {
        if let Some(&gateway) = network.gateways.get(&version) {
            routes.push(DesiredRoute { slot: *slot, network, gateway });
        }
    }
    routes
}

fn add(sync: &mut SyncPass<'_>, version: IpVersion, route: &DesiredRoute<'_>) {
    let DesiredRoute { slot, network, gateway } = *route;
    let step = format!("add the {version} default route through {} to table {}", network.name, slot.table());
    let result = sync.socket.create(NewRoute(default_route(version, slot, network.index, gateway)));
    sync.record(step, result);
}

fn remove(sync: &mut SyncPass<'_>, version: IpVersion, slot: Slot) {
    let mut route = in_table(version, slot);
    // Match any scope.
    route.header.scope = RouteScope::NoWhere;
    let step = format!("remove the {version} route from table {}", slot.table());
    sync.remove_unless_foreign(slot, step, DelRoute(route));
}

/// The routes of all vipcast processes.
fn list_routes(sync: &mut SyncPass<'_>, version: IpVersion) -> Result<Vec<(Slot, RouteMessage)>, StepError> {
    match sync.socket.dump(GetRoute(base_route(version)), |payload| parse_own_route(version, payload)) {
        // A routing table does not exist until it has a route.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        result => result.map_err(StepError::routing(format!("list the {version} routes"))),
    }
}

fn parse_own_route(version: IpVersion, payload: &[u8]) -> Option<(Slot, RouteMessage)> {
    let route = RouteMessage::parse(payload).ok()?;
    if u8::from(route.header.protocol) != PROTOCOL || route.header.address_family != version.family() {
        return None;
    }
    let table = table_of(&route);
    Some((Slot::of_table(table)?, route))
}

fn base_route(version: IpVersion) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = version.family();
    route.header.protocol = RouteProtocol::from(PROTOCOL);
    route
}

fn in_table(version: IpVersion, slot: Slot) -> RouteMessage {
    let mut route = base_route(version);
    route.attributes.push(RouteAttribute::Table(slot.table()));
    route
}

fn default_route(version: IpVersion, slot: Slot, index: u32, gateway: Option<IpAddr>) -> RouteMessage {
    let mut route = in_table(version, slot);
    route.header.kind = RouteType::Unicast;
    route.attributes.push(RouteAttribute::Oif(index));
    let Some(gateway) = gateway else { return route };
    // The gateway need not be in one of the interface's subnets.
    route.header.flags = RouteFlags::Onlink;
    route.attributes.push(match (gateway, version) {
        (IpAddr::V4(v4), _) => RouteAttribute::Gateway(RouteAddress::Inet(v4)),
        (IpAddr::V6(v6), IpVersion::V6) => RouteAttribute::Gateway(RouteAddress::Inet6(v6)),
        // An unnumbered link has an IPv6 next hop for IPv4 too.
        (IpAddr::V6(v6), V4) => RouteAttribute::Via(RouteVia::Inet6(v6)),
    });
    route
}

/// Identifies one of vipcast's rules. The mark distinguishes it from a rule that a process with another mask has left.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RuleKey {
    priority: u32,
    interface: Option<String>,
    mark: Option<Fwmark>,
}

impl RuleKey {
    /// Returns `None` for another program's rule.
    fn of(rule: &RuleMessage) -> Option<Self> {
        let mut priority = None;
        let mut interface = None;
        let mut is_ours = false;
        for attribute in &rule.attributes {
            match attribute {
                RuleAttribute::Priority(value) => priority = Some(*value),
                RuleAttribute::Iifname(name) => interface = Some(name.clone()),
                RuleAttribute::Protocol(protocol) => is_ours = u8::from(*protocol) == PROTOCOL,
                _ => {}
            }
        }
        if !is_ours {
            return None;
        }
        Some(Self { priority: priority?, interface, mark: Fwmark::of_rule(rule) })
    }

    /// A message that selects this rule for removal.
    fn selector(&self, version: IpVersion) -> RuleMessage {
        let mut rule = RuleMessage::default();
        rule.header.family = version.family();
        rule.attributes =
            vec![RuleAttribute::Priority(self.priority), RuleAttribute::Protocol(RouteProtocol::from(PROTOCOL))];
        rule.attributes.extend(self.interface.clone().map(RuleAttribute::Iifname));
        rule.attributes.extend(self.mark.into_iter().flat_map(Fwmark::rule_attributes));
        rule
    }

    /// The complete rule, with its action and the attributes that the action needs.
    fn with_action(self, version: IpVersion, action: RuleAction, arguments: &[RuleAttribute]) -> Rule {
        let mut message = self.selector(version);
        message.header.action = action;
        message.attributes.extend_from_slice(arguments);
        Rule { key: self, message }
    }
}

/// A rule that should exist.
struct Rule {
    key: RuleKey,
    /// The request that adds it.
    message: RuleMessage,
}

/// Adds the missing rules of `networks`, and removes all others except those of running processes.
fn synchronize_rules(sync: &mut SyncPass<'_>, mask: MarkMask, networks: &[(Slot, Network)]) -> Result<(), StepError> {
    for version in IpVersion::ALL {
        let routed_networks = networks.iter().filter(|(_, network)| network.gateways.contains_key(&version));
        let desired: Vec<_> =
            routed_networks.flat_map(|(slot, network)| desired_rules(version, mask, *slot, &network.name)).collect();
        let installed = match list_rules(sync, version) {
            // A kernel without rules for this version has no leftovers either.
            Err(_) if desired.is_empty() => continue,
            installed => installed?,
        };

        for key in &installed {
            if desired.iter().any(|rule| rule.key == *key) {
                continue;
            }
            // A rule outside the slots' priorities belongs to the `valid_mark` module, which removes it itself.
            let Some(slot) = Slot::of_priority(key.priority) else { continue };
            let step = format!("remove the {version} rule {}", key.priority);
            sync.remove_unless_foreign(slot, step, DelRule(key.selector(version)));
        }

        for rule in desired.into_iter().filter(|rule| !installed.contains(&rule.key)) {
            sync.add_rule(version, rule.message);
        }
    }
    Ok(())
}

/// The rules of all vipcast processes.
fn list_rules(sync: &mut SyncPass<'_>, version: IpVersion) -> Result<Vec<RuleKey>, StepError> {
    let mut filter = RuleMessage::default();
    filter.header.family = version.family();
    let select = |payload: &[u8]| RuleKey::of(&RuleMessage::parse(payload).ok()?);
    sync.socket.dump(GetRule(filter), select).map_err(StepError::routing(format!("list the {version} policy rules")))
}

/// The policy rules of one network.
///
/// The kernel looks a marked request up twice: to forward it, with the network's interface as `iif`, and in reverse for
/// `rp_filter`, with the outgoing interface as `iif`. Only the reverse lookup and replies may use the network's table.
fn desired_rules(version: IpVersion, mask: MarkMask, slot: Slot, interface: &str) -> [Rule; 4] {
    use RuleAttribute::{Goto, SuppressPrefixLen, Table};

    // Each slot has four consecutive priorities. The last is only the target of the `goto`.
    let first = slot.first_priority();
    let last = first + 3;
    let end = RuleKey { priority: last, interface: None, mark: None }.with_action(version, RuleAction::Nop, &[]);

    // The lookup that forwards a request skips the next two rules.
    let number = slot.number();
    let key = RuleKey { priority: first, interface: Some(interface.to_owned()), mark: Some(mask.network(number)) };
    let request = key.with_action(version, RuleAction::Goto, &[Goto(last)]);

    // A hairpin is a request that leaves through the interface on which it arrived. Both lookups then have the same
    // `iif`, but the backend has a more specific route than the default.
    let key = RuleKey { priority: first + 1, interface: None, mark: Some(mask.hairpin(number)) };
    let main_table = Table(RouteHeader::RT_TABLE_MAIN.into());
    let hairpin = key.with_action(version, RuleAction::ToTable, &[main_table, SuppressPrefixLen(0)]);

    // Replies and the reverse lookup use the network's table.
    let key = RuleKey { priority: first + 2, interface: None, mark: Some(mask.network_or_hairpin(number)) };
    let reply = key.with_action(version, RuleAction::ToTable, &[Table(slot.table())]);

    // The target comes first, so that the `goto` is never unresolved.
    [end, request, hairpin, reply]
}

/// Turns the setting on for the IPv4 `networks`, and off on the recorded interfaces that no longer need it.
///
/// `changed_interfaces` remembers the interfaces that had a record, in case another program removes the rule.
fn synchronize_valid_mark(
    sync: &mut SyncPass<'_>,
    networks: &[(Slot, Network)],
    changed_interfaces: &mut BTreeSet<String>,
) -> Result<(), StepError> {
    let keys = list_rules(sync, V4)?;
    let (records, routing_rules): (Vec<RuleKey>, Vec<RuleKey>) =
        keys.into_iter().partition(|key| key.priority == RECORD_PRIORITY);
    restore_unused(sync, &records, &routing_rules);

    // `changed_interfaces` is replaced at the end, so that an error does not lose it.
    let mut recorded_interfaces = BTreeSet::new();
    for (_, Network { name, gateways, .. }) in networks {
        // `rp_filter` and this setting exist only for IPv4.
        if !gateways.contains_key(&V4) {
            continue;
        }

        let is_off = is_turned_off(name)?;
        let record = RuleKey { priority: RECORD_PRIORITY, interface: Some(name.clone()), mark: None };

        // The record precedes the change, so that a crash in between cannot leave the setting on for good.
        let mut is_recorded = records.contains(&record);
        if !is_recorded && (is_off || changed_interfaces.contains(name)) {
            let rule = record.with_action(V4, RuleAction::Nop, &[]);
            is_recorded = sync.add_rule(V4, rule.message);
        }
        if is_recorded {
            recorded_interfaces.insert(name.clone());
        }
        if is_recorded && is_off {
            let result = sync.socket.execute(set_valid_mark(name, ON));
            sync.record(format!("set src_valid_mark on {name}"), result);
        }
    }
    *changed_interfaces = recorded_interfaces;
    Ok(())
}

/// Turns the setting off again on the recorded interfaces that no rule uses.
fn restore_unused(sync: &mut SyncPass<'_>, records: &[RuleKey], routing_rules: &[RuleKey]) {
    for record in records {
        if routing_rules.iter().any(|key| key.interface == record.interface) {
            continue;
        }
        let Some(name) = &record.interface else { continue };
        // This is sent like a removal, because the interface may be gone.
        sync.remove(format!("restore src_valid_mark on {name}"), set_valid_mark(name, OFF));
        sync.remove(format!("remove the IPv4 rule {RECORD_PRIORITY}"), DelRule(record.selector(V4)));
    }
}

fn is_turned_off(name: &str) -> Result<bool, StepError> {
    let path = format!("/proc/sys/net/ipv4/conf/{name}/src_valid_mark");
    let value = fs::read_to_string(&path).map_err(StepError::routing(format!("read {path}")))?;
    Ok(value.trim() == "0")
}

fn set_valid_mark(interface: &str, value: u32) -> RouteNetlinkMessage {
    SetLink(set_ipv4_option(interface, IPV4_DEVCONF_SRC_VMARK, value))
}

/// One next hop of a default route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DefaultRoute {
    pub(crate) version: IpVersion,
    /// Whether it is in the main table and applies to all source addresses.
    pub(crate) is_main: bool,
    pub(crate) metric: u32,
    /// The index of the outgoing interface.
    pub(crate) index: u32,
    /// `None` on a point-to-point link.
    pub(crate) gateway: Option<IpAddr>,
}

/// The default routes of all tables except vipcast's own.
pub(crate) async fn default_routes() -> Result<Vec<DefaultRoute>, Error> {
    let mut defaults = Vec::new();
    for version in IpVersion::ALL {
        let mut filter = RouteMessage::default();
        filter.header.address_family = version.family();
        filter.header.kind = RouteType::Unicast;

        let routes = dump::routes(filter, DEFAULT_ROUTE_PREFIX_LENGTH, move |route| foreign_next_hops(version, &route));
        defaults.extend(routes.await?.into_iter().flatten());
    }
    Ok(defaults)
}

/// The next hops of another program's unicast route. Kernels before 4.20 ignore the dump's filter, so this repeats it.
fn foreign_next_hops(version: IpVersion, route: &RouteMessage) -> Option<Vec<DefaultRoute>> {
    let RouteHeader { address_family, kind, protocol, .. } = route.header;
    if address_family != version.family() || kind != RouteType::Unicast || u8::from(protocol) == PROTOCOL {
        return None;
    }
    Some(next_hops(version, route))
}

/// One entry for an ordinary route, and one per next hop for a multipath route.
fn next_hops(version: IpVersion, route: &RouteMessage) -> Vec<DefaultRoute> {
    let is_main = route.header.table == RouteHeader::RT_TABLE_MAIN && route.header.source_prefix_length == 0;
    let mut metric = 0;
    let mut hops = Vec::new();
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Priority(value) => metric = *value,
            RouteAttribute::Oif(index) => hops.push((*index, gateway(&route.attributes))),
            RouteAttribute::MultiPath(paths) => {
                hops.extend(paths.iter().map(|hop| (hop.interface_index, gateway(&hop.attributes))));
            }
            _ => {}
        }
    }
    hops.into_iter().map(|(index, gateway)| DefaultRoute { version, is_main, metric, index, gateway }).collect()
}

fn gateway(attributes: &[RouteAttribute]) -> Option<IpAddr> {
    attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(RouteAddress::Inet(v4)) => Some(IpAddr::V4(*v4)),
        RouteAttribute::Gateway(RouteAddress::Inet6(v6)) | RouteAttribute::Via(RouteVia::Inet6(v6)) => {
            Some(IpAddr::V6(*v6))
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reserved_tables_and_priorities_belong_to_a_slot() {
        let first = Some(Slot(0));
        let last = Some(Slot(15));
        assert_eq!([1179, 1180, 1195, 1196].map(Slot::of_table), [None, first, last, None]);
        assert_eq!([1179, 1183, 1243, 1244, u32::MAX].map(Slot::of_priority), [None, first, last, None, None]);
    }
}
