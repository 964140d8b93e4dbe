//! Address pools in the ConfigMap format of kube-vip-cloud-provider. Performs no I/O.
//!
//! The first of `cidr-NAMESPACE`, `cidr-global`, `range-NAMESPACE` and `range-global` applies: a list of CIDRs, ranges
//! or addresses of either family. IPv4 addresses that end in 0 or 255 are never allocated, and
//! `skip-end-ips-in-cidr` also excludes the first and last address of each CIDR.

pub(crate) mod permits;
mod spelling;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use super::model::range::{DASHES, RangeError, parse_range};
use super::model::{AddressPool, PoolId, Range, address, number};
use super::node_addresses::{NodePorts, NodeRefusal, parse_ports};
use super::renumbering::{Obstacle, Renumbering};
use crate::request::{AddressSource, ServiceRequest};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_settings::{listed, shortened};

// The keys that apply to all namespaces.
const STRICT: &str = "strict";
const SEARCH_ORDER: &str = "search-order";
const SKIP_ENDS: &str = "skip-end-ips-in-cidr";
// The keys that are followed by a dash, and by a namespace or `GLOBAL`.
const CIDR: &str = "cidr";
const RANGE: &str = "range";
const INTERFACE: &str = "interface";
const ALLOW_SHARE: &str = "allow-share";
// The same, but the global key covers only the global pool.
const NODE_PORTS: &str = "node-address-ports";
const RENUMBER: &str = "renumber";
/// Stands for the namespaces without a key of their own.
const GLOBAL: &str = "global";

/// The pool `0.0.0.0/32`, with which each Service gets its address by DHCP.
const BY_DHCP: Range = (IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V4(Ipv4Addr::UNSPECIFIED));

/// Whether the ConfigMap confines Services to their pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Strictness {
    /// It has no pool, or `strict: "false"`.
    Off,
    /// It has a pool and no key `strict`. `allow-share` also applies across namespaces.
    Default,
    /// It has the key. `allow-share` applies only within a namespace.
    Explicit,
}

/// The ConfigMap's data.
#[derive(Clone, Debug, Default)]
pub struct Pool {
    data: BTreeMap<String, String>,
    // Each of these visits all keys, so it is derived once, on first use.
    /// The stored key for each key in lower case. Of several, it is the first.
    stored_keys: OnceLock<BTreeMap<String, String>>,
    /// The ranges of all pools. `None` if one is invalid.
    ranges: OnceLock<Option<Vec<Range>>>,
    warnings: OnceLock<Vec<Message>>,
}

impl PartialEq for Pool {
    fn eq(&self, other: &Self) -> bool {
        self.data == other.data
    }
}

impl Eq for Pool {}

impl Pool {
    /// Creates a pool from ConfigMap data.
    #[must_use]
    pub const fn new(data: BTreeMap<String, String>) -> Self {
        Self { data, stored_keys: OnceLock::new(), ranges: OnceLock::new(), warnings: OnceLock::new() }
    }

    /// A misspelled value turns strict mode on, rather than leaving the cluster unprotected.
    pub(crate) fn strictness(&self) -> Strictness {
        match self.get(STRICT) {
            Some((_, text)) if text.eq_ignore_ascii_case("false") => Strictness::Off,
            Some(_) => Strictness::Explicit,
            None if self.has_pools() => Strictness::Default,
            None => Strictness::Off,
        }
    }

    pub fn is_strict(&self) -> bool {
        self.strictness() != Strictness::Off
    }

    /// Whether `allow-share` applies only within a namespace.
    fn separates_namespaces(&self) -> bool {
        self.strictness() == Strictness::Explicit
    }

    /// The key of the pool that applies to a namespace, if that is valid.
    pub(crate) fn pool_name(&self, namespace: &str) -> Result<PoolId, PoolError> {
        Ok(self.for_namespace(namespace)?.name)
    }

    pub(crate) fn names_interface(&self, namespace: &str) -> bool {
        self.setting(namespace, INTERFACE).is_some()
    }

    fn is_by_dhcp(&self, namespace: &str) -> bool {
        self.for_namespace(namespace).is_ok_and(|pool| pool.ranges == [BY_DHCP])
    }

    /// Like [`Self::offers`], but an error in another range of the pool does not count.
    pub(crate) fn has_range_with(&self, namespace: &str, address: IpAddr) -> bool {
        self.pool_entry(namespace).is_some_and(|(_, text)| self.lists(text, address))
    }

    /// Whether any valid entry of a list contains an address.
    fn lists(&self, text: &str, address: IpAddr) -> bool {
        let mut ranges = entries(text).into_iter().filter_map(|entry| self.parse_ranges(&entry).ok()).flatten();
        ranges.any(|(first, last)| (first..=last).contains(&address))
    }

    /// Whether the pool that applies to a namespace contains an address.
    pub(crate) fn offers(&self, namespace: &str, address: IpAddr) -> bool {
        self.for_namespace(namespace).is_ok_and(|pool| pool.spans(address))
    }

    /// Whether the pool that applies to a namespace is valid, and does not contain an address.
    pub(crate) fn excludes(&self, namespace: &str, address: IpAddr) -> bool {
        self.for_namespace(namespace).is_ok_and(|pool| !pool.spans(address))
    }

    /// Whether there are pools, all of them are valid, and none contains an address.
    pub(crate) fn lacks(&self, address: IpAddr) -> bool {
        let Some(ranges) = self.ranges.get_or_init(|| self.parse_all_ranges()) else { return false };
        self.has_pools() && ranges.iter().all(|(first, last)| !(*first..=*last).contains(&address))
    }

    fn parse_all_ranges(&self) -> Option<Vec<Range>> {
        let mut ranges = Vec::new();
        for (_, text) in self.data.iter().filter(|(key, _)| is_pool_key(key)) {
            ranges.extend(self.parse_ranges(text).ok()?);
        }
        Some(ranges)
    }

    pub(crate) fn has_pools(&self) -> bool {
        [CIDR, RANGE].iter().any(|kind| self.has_setting(&format!("{kind}-")))
    }

    fn stored_keys(&self) -> &BTreeMap<String, String> {
        // A later entry replaces an earlier one.
        self.stored_keys
            .get_or_init(|| self.data.keys().rev().map(|key| (key.to_ascii_lowercase(), key.clone())).collect())
    }

    /// The stored key and the trimmed value of an entry. The case of a key does not matter: namespaces have none.
    fn get(&self, key: &str) -> Option<(&str, &str)> {
        let stored =
            if self.data.contains_key(key) { key } else { self.stored_keys().get(&key.to_ascii_lowercase())?.as_str() };
        let (stored, value) = self.data.get_key_value(stored)?;
        Some((stored.as_str(), value.trim()))
    }

    /// The key and value of a setting for a namespace, or else the global one.
    fn setting(&self, namespace: &str, name: &str) -> Option<(&str, &str)> {
        self.get(&format!("{name}-{namespace}")).or_else(|| self.get(&format!("{name}-{GLOBAL}")))
    }

    /// Like [`Self::setting`], for a property of the pool `pool_key`. The global key covers only the global pool.
    fn pool_setting(&self, namespace: &str, pool_key: &str, name: &str) -> Option<(&str, &str)> {
        self.get(&format!("{name}-{namespace}")).or_else(|| self.get(&format!("{name}-{}", scope_of(pool_key))))
    }

    /// Whether any key with this name exists, for whichever namespace.
    fn has_setting(&self, name: &str) -> bool {
        let mut from_name = self.stored_keys().range::<str, _>((Bound::Included(name), Bound::Unbounded));
        from_name.next().is_some_and(|(key, _)| key.starts_with(name))
    }

    pub(crate) fn lists_node_ports(&self) -> bool {
        self.has_setting(NODE_PORTS)
    }

    /// The ports that a namespace may use at a node's address, if its pool contains that.
    pub(crate) fn node_ports(&self, namespace: &str, address: IpAddr) -> Option<NodePorts> {
        let (pool_key, text) = self.pool_entry(namespace)?;
        // Each range counts alone, so that an error in another one does not revoke the address.
        if !self.lists(text, address) {
            return None;
        }
        let (key, ports) = match self.pool_setting(namespace, pool_key, NODE_PORTS) {
            Some((key, list)) => (key.to_owned(), parse_ports(list)),
            None => (format!("{NODE_PORTS}-{}", scope_of(pool_key)), BTreeSet::new()),
        };
        Some(NodePorts { ports, setting: format!("the pool key {key}") })
    }

    /// The address of a Service that has to follow the prefix of its pool.
    pub(crate) fn renumbering(&self, namespace: &str, request: &ServiceRequest) -> Option<Renumbering> {
        // This runs for every Service, and most ConfigMaps need not be parsed.
        if !self.has_setting(RENUMBER) {
            return None;
        }
        Renumbering::of(&self.for_namespace(namespace).ok()?, request)
    }

    /// Whether a Service may be renumbered to an address that these `users` have.
    pub(crate) fn may_join(
        &self,
        namespace: &str,
        request: &ServiceRequest,
        users: &[Arc<ServiceRequest>],
        is_in_namespace: impl Fn(&ServiceRequest) -> bool,
    ) -> bool {
        let is_allowed = |user: &ServiceRequest| !self.separates_namespaces() || is_in_namespace(user);
        // An empty list means that the users are unknown.
        self.may_share(namespace)
            && !users.is_empty()
            && users.iter().all(|user| request.can_share_with(user) && is_allowed(user))
    }

    pub(crate) fn may_share(&self, namespace: &str) -> bool {
        self.setting(namespace, ALLOW_SHARE).is_some_and(|(_, text)| text.eq_ignore_ascii_case("true"))
    }

    fn has_value(&self, key: &str, value: &str) -> bool {
        self.get(key).is_some_and(|(_, text)| text.eq_ignore_ascii_case(value))
    }

    /// The key and value of the pool that applies to a namespace.
    fn pool_entry(&self, namespace: &str) -> Option<(&str, &str)> {
        self.setting(namespace, CIDR).or_else(|| self.setting(namespace, RANGE))
    }

    /// The pool that applies to a namespace. [`Self::node_ports`] has its ports.
    fn for_namespace(&self, namespace: &str) -> Result<AddressPool, PoolError> {
        let Some((key, text)) = self.pool_entry(namespace) else {
            return Err(PoolError::Missing { namespace: namespace.to_owned() });
        };
        let mut pool = self.pool(key, text).map_err(|range| PoolError::Invalid { key: key.to_owned(), range })?;
        if let Some((_, switch)) = self.pool_setting(namespace, key, RENUMBER) {
            pool.renumbers = switch.eq_ignore_ascii_case("true");
        }
        Ok(pool)
    }

    /// Every valid pool, apart from those that stand for DHCP.
    pub(crate) fn all(&self) -> Vec<AddressPool> {
        let entries = self.data.iter().filter(|(key, _)| is_pool_key(key));
        let pools = entries.filter_map(|(key, text)| self.pool(key, text).ok());
        pools.filter(|pool| pool.ranges != [BY_DHCP]).collect()
    }

    /// The pool with this stored key, if it is valid.
    pub(crate) fn named(&self, key: &str) -> Option<AddressPool> {
        self.pool(key, self.data.get(key)?).ok()
    }

    /// The pool of one `cidr-` or `range-` entry.
    pub fn pool(&self, key: &str, text: &str) -> Result<AddressPool, InvalidRange> {
        Ok(AddressPool {
            name: key.into(),
            ranges: self.parse_ranges(text)?,
            auto_assign: true,
            avoids_ends: true,
            is_descending: self.has_value(SEARCH_ORDER, "desc"),
            scope: None,
            // These depend on the namespace.
            node_ports: BTreeSet::new(),
            renumbers: false,
        })
    }

    /// The ranges in the value of a `cidr-` or `range-` key.
    fn parse_ranges(&self, text: &str) -> Result<Vec<Range>, InvalidRange> {
        let skips_ends = self.has_value(SKIP_ENDS, "true");
        let mut ranges = Vec::new();
        for entry in entries(text) {
            let range = if entry.contains('/') {
                parse_cidr(&entry, skips_ends).ok_or(RangeError::Malformed)
            } else {
                parse_range(&entry)
            };
            ranges.push(range.map_err(|error| InvalidRange { entry, error })?);
        }
        Ok(ranges)
    }

    /// Chooses addresses for a Service that already has the `assigned` ones. With the key `strict`, it shares an address
    /// only with Services for which `is_in_namespace` is true.
    #[cfg(any(test, feature = "testing"))]
    pub fn allocate(
        &self,
        namespace: &str,
        request: &ServiceRequest,
        assigned: &[IpAddr],
        taken: &AddressUsers,
        is_in_namespace: impl Fn(&ServiceRequest) -> bool,
    ) -> Result<Allocation, PoolError> {
        self.allocate_in_order(SearchOrder::Configured, namespace, request, assigned, taken, is_in_namespace)
    }

    /// Like [`Self::allocate`], with a choice of the end at which the search for a free address starts.
    pub(crate) fn allocate_in_order(
        &self,
        order: SearchOrder,
        namespace: &str,
        request: &ServiceRequest,
        assigned: &[IpAddr],
        taken: &AddressUsers,
        is_in_namespace: impl Fn(&ServiceRequest) -> bool,
    ) -> Result<Allocation, PoolError> {
        // An update of an existing allocation keeps its addresses and interface, even if the pool has changed.
        let is_update = request.address_source == AddressSource::Explicit && !assigned.is_empty();
        if is_update && assigned.len() >= request.families.len() {
            return Ok(Allocation { addresses: assigned.to_vec(), interface: None });
        }

        let interface =
            if is_update { None } else { self.setting(namespace, INTERFACE).map(|(_, name)| name.to_owned()) };
        let mut pool = self.for_namespace(namespace)?;
        if order == SearchOrder::Reversed {
            pool.is_descending = !pool.is_descending;
        }
        let is_v6_primary = request.families.first() == Some(&IpVersion::V6);
        if pool.ranges == [BY_DHCP] && !is_update && !is_v6_primary {
            // The unspecified IPv4 address makes the Service request one from a DHCP server.
            let (unspecified, _) = BY_DHCP;
            return Ok(Allocation { addresses: vec![unspecified], interface });
        }

        // A Service that lists no family gets that of the pool's first range.
        let families = match &request.families[..] {
            [] => vec![pool.ranges.first().map_or(IpVersion::V4, |(first, _)| IpVersion::of(*first))],
            families => families.to_vec(),
        };
        let search = AddressSearch {
            pool: &pool,
            request,
            assigned,
            taken,
            is_update,
            may_share: self.may_share(namespace),
            is_allowed_user: &|other| !self.separates_namespaces() || is_in_namespace(other),
        };
        let mut addresses = search.find_for_families(&families)?;

        // The first address selects the lease, so the families keep their order.
        addresses.sort_by_key(|address| family_position(&request.addresses, *address));
        Ok(Allocation { addresses, interface })
    }
}

/// The order in which a pool is searched for a free address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SearchOrder {
    Configured,
    Reversed,
}

/// The result of an allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allocation {
    /// The addresses.
    pub addresses: Vec<IpAddr>,
    /// The interface to bind them to, if the ConfigMap names one.
    pub(crate) interface: Option<String>,
}

/// The Services that use each address. An address with an empty list cannot be shared.
pub type AddressUsers = BTreeMap<IpAddr, Vec<Arc<ServiceRequest>>>;

/// Whether a key of the ConfigMap declares a pool.
pub fn is_pool_key(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    matches!(key.split_once('-'), Some((CIDR | RANGE, _)))
}

/// The namespace in the key of a pool, or [`GLOBAL`].
fn scope_of(pool_key: &str) -> &str {
    pool_key.split_once('-').map_or(GLOBAL, |(_, scope)| scope)
}

/// The search for the addresses of one Service in one pool.
struct AddressSearch<'a> {
    pool: &'a AddressPool,
    request: &'a ServiceRequest,
    /// The addresses that the Service has already.
    assigned: &'a [IpAddr],
    taken: &'a AddressUsers,
    /// Whether the assigned addresses stay even if they are outside the pool.
    is_update: bool,
    /// Whether the ConfigMap lets Services share addresses.
    may_share: bool,
    /// Whether strict mode lets the Service share an address with this one.
    is_allowed_user: &'a dyn Fn(&ServiceRequest) -> bool,
}

impl AddressSearch<'_> {
    /// One address for each of the `families`.
    fn find_for_families(&self, families: &[IpVersion]) -> Result<Vec<IpAddr>, PoolError> {
        let may_lack_family = self.request.allows_single_stack && families.len() > 1;
        let key = self.pool.name.to_string();
        let mut addresses = Vec::new();
        for &family in families {
            match self.find_for_family(family) {
                Some(address) => addresses.push(address),
                None if may_lack_family => {}
                None if !self.pool.has_family(family) => return Err(PoolError::NoRange { key, family }),
                None => return Err(PoolError::NoFreeAddress { key, family }),
            }
        }
        if addresses.is_empty() {
            return Err(PoolError::Exhausted { key });
        }
        Ok(addresses)
    }

    /// In order of preference: the assigned address, an earlier one, a shared one, and a free one.
    fn find_for_family(&self, family: IpVersion) -> Option<IpAddr> {
        self.find_assigned(family)
            .or_else(|| self.find_earlier(family))
            .or_else(|| self.find_shareable(family))
            .or_else(|| self.pool.find(family, |address| !self.taken.contains_key(&address)))
    }

    fn find_assigned(&self, family: IpVersion) -> Option<IpAddr> {
        let mut assigned = self.assigned.iter().copied().filter(|address| IpVersion::of(*address) == family);
        assigned.find(|address| self.is_update || self.pool.spans(*address))
    }

    /// A free address in the status, or else in the annotation. The annotation may have been lost when the Service was
    /// replaced, and its address may have returned to the pool since it was displaced.
    fn find_earlier(&self, family: IpVersion) -> Option<IpAddr> {
        // Such a Service needs an allocation only if the status lists nodes, some of which may have been deleted.
        if self.request.address_source == AddressSource::Status {
            return None;
        }
        let mut earlier = self.request.ingress.iter().chain(&self.request.addresses).copied();
        earlier.find(|address| self.is_in_pool(*address, family) && !self.taken.contains_key(address))
    }

    /// An address that the Service can share with all of its users.
    fn find_shareable(&self, family: IpVersion) -> Option<IpAddr> {
        if !self.may_share {
            return None;
        }
        for (&address, users) in self.taken {
            // An empty list means that the users are unknown.
            if !self.is_in_pool(address, family) || users.is_empty() {
                continue;
            }
            if users.iter().all(|user| self.request.can_share_with(user) && (self.is_allowed_user)(user)) {
                return Some(address);
            }
        }
        None
    }

    fn is_in_pool(&self, address: IpAddr, family: IpVersion) -> bool {
        IpVersion::of(address) == family && self.pool.spans(address)
    }
}

/// The position of an address's family among the `earlier` addresses. A new family comes last.
fn family_position(earlier: &[IpAddr], address: IpAddr) -> usize {
    earlier.iter().position(|old| old.is_ipv6() == address.is_ipv6()).unwrap_or(earlier.len())
}

/// Why a pool cannot supply an address. `key` is the pool's name, and `named` is the one that the Service requests.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub enum PoolError {
    Missing { namespace: String },
    Invalid { key: String, range: InvalidRange },
    NoRange { key: String, family: IpVersion },
    NoFreeAddress { key: String, family: IpVersion },
    Exhausted { key: String },
    NoCandidate,
    Unknown { named: String },
    NotAdmitted { key: String },
    OutsidePools { addresses: String },
    OtherPool { key: String, named: String },
    InUse { address: IpAddr },
    RequestedOnNode { address: IpAddr, refusal: NodeRefusal },
    OnlyOnNodes { key: String, address: IpAddr, refusal: NodeRefusal },
    OnlyReserved { key: String, address: IpAddr, owner: &'static str },
    NotRenumbered { old: IpAddr, obstacle: Obstacle },
}

impl PoolError {
    pub(crate) fn message(&self) -> Message {
        match self {
            Self::Missing { namespace } => Message::new(
                "no address pool found",
                format!("the pool ConfigMap must be readable and contain cidr-{namespace} or cidr-global"),
            ),
            Self::Invalid { key, range } => {
                range.error.message().prefixed(format!("pool {key}: {} ", shortened(&range.entry)))
            }
            Self::NoRange { key, family } => Message::new(format!("pool {key} has no {family} range"), "add one"),
            Self::NoFreeAddress { key, family } => {
                Message::new(format!("pool {key} has no free {family} address"), "extend it")
            }
            Self::Exhausted { key } => Message::new(format!("pool {key} is exhausted"), "extend it"),
            Self::NoCandidate => Message::new(
                "no IPAddressPool assigns addresses to this Service automatically",
                "add one, or request a pool with metallb.io/address-pool",
            ),
            Self::Unknown { named } => Message::new(
                format!("pool {} does not exist", shortened(named)),
                "create it, or correct metallb.io/address-pool",
            ),
            Self::NotAdmitted { key } => Message::new(
                format!("pool {key} does not admit this Service"),
                "change its serviceAllocation, or use another pool",
            ),
            Self::OutsidePools { addresses } => {
                Message::new(format!("no pool contains {addresses}"), "extend a pool, or request other addresses")
            }
            Self::OtherPool { key, named } => Message::new(
                format!("the requested address is in pool {key}, not in {}", shortened(named)),
                "correct metallb.io/address-pool",
            ),
            Self::InUse { address } => Message::new(
                format!("{address} is in use"),
                "request another address, or share it with metallb.io/allow-shared-ip and different ports",
            ),
            Self::RequestedOnNode { address, refusal } => refusal.message(*address),
            Self::OnlyOnNodes { key, address, refusal } => {
                refusal.message(*address).prefixed(format!("pool {key} has no free address for this Service: "))
            }
            Self::OnlyReserved { key, address, owner } => Message::new(
                format!("pool {key} has no free address, although no Service uses it: {address} {owner}"),
                "use addresses that no host has",
            ),
            Self::NotRenumbered { old, obstacle } => Renumbering::message(*old, *obstacle),
        }
    }
}

/// An entry of a pool that is no CIDR, range or address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {}", shortened(.entry), .error.message())]
pub struct InvalidRange {
    entry: String,
    pub error: RangeError,
}

/// Splits a pool at commas and whitespace, ignoring comments, list markers and spaces around the dash of a range.
pub fn entries(text: &str) -> Vec<String> {
    let mut entries = Vec::new();
    for line in text.replace(DASHES, "-").split(['\n', '\r']) {
        let without_comment = line.split('#').next().unwrap_or_default().trim();
        let without_marker = without_comment.strip_prefix("- ").unwrap_or(without_comment);
        for item in listed(without_marker) {
            // `first - last` must not be split at its spaces.
            let bounds: Vec<&str> = item.split('-').map(str::trim).collect();
            entries.extend(bounds.join("-").split_whitespace().map(str::to_owned));
        }
    }
    entries
}

/// Parses a CIDR. For IPv4, `skips_ends` excludes the first and the last address.
fn parse_cidr(text: &str, skips_ends: bool) -> Option<Range> {
    let (address_text, length) = text.split_once('/')?;
    let base = address_text.parse::<IpAddr>().ok()?;
    let length = length.parse::<u32>().ok()?;

    let family = IpVersion::of(base);
    let bits = u32::from(family.host_prefix_length());
    let host_bits = bits.checked_sub(length)?;
    // The shift overflows for `::/0`, in which all bits are host bits.
    let mask = 1_u128.checked_shl(host_bits).map_or(u128::MAX, |size| size - 1);
    let first = number(base) & !mask;
    let last = number(base) | mask;

    // Both addresses of a /31 are usable (RFC 3021).
    if skips_ends && family == IpVersion::V4 && host_bits >= 2 {
        return Some((address(first + 1, family), address(last - 1, family)));
    }
    Some((address(first, family), address(last, family)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::Port;
    use vipcast_base::ip_version::IpVersion::{V4, V6};

    fn pool(data: &[(&str, &str)]) -> Pool {
        Pool::new(data.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect())
    }

    fn port(port: u16) -> Port {
        Port { protocol: "TCP".to_owned(), port }
    }

    fn request<'a>(namespace: &'a str, families: &[IpVersion], allows_single_stack: bool) -> (&'a str, ServiceRequest) {
        let families = families.to_vec();
        let ports = [port(80)].into();
        (namespace, ServiceRequest { families, allows_single_stack, ports, ..ServiceRequest::default() })
    }

    fn grant(
        pool: &Pool,
        (namespace, wanted): &(&str, ServiceRequest),
        taken: &[(&str, u16)],
    ) -> Result<Vec<String>, String> {
        let other = |number| Arc::new(ServiceRequest { ports: [port(number)].into(), ..ServiceRequest::default() });
        let taken = taken.iter().map(|(text, number)| (text.parse().unwrap(), vec![other(*number)])).collect();
        let grant = pool.allocate(namespace, wanted, &[], &taken, |_| false).map_err(|error| error.to_string())?;
        Ok(grant.addresses.iter().map(ToString::to_string).collect())
    }

    fn ok(addresses: &[&str]) -> Result<Vec<String>, String> {
        Ok(addresses.iter().map(|text| (*text).to_owned()).collect())
    }

    #[test]
    fn a_namespace_pool_takes_precedence_and_cidrs_precede_ranges() {
        let pool = pool(&[
            ("cidr-global", "10.0.0.0/30"),
            ("cidr-shop", "10.1.0.0/24,fd00::/120"),
            ("range-bank", "10.2.0.7-10.2.0.8"),
            ("interface-shop", "eth1"),
        ]);
        assert_eq!(grant(&pool, &request("other", &[V4], true), &[]), ok(&["10.0.0.1"]));
        assert_eq!(grant(&pool, &request("bank", &[V4], true), &[]), ok(&["10.0.0.1"]));
        assert_eq!(grant(&pool, &request("shop", &[V6, V4], true), &[]), ok(&["fd00::", "10.1.0.1"]));
        let of = |namespace| {
            pool.allocate(namespace, &ServiceRequest::default(), &[], &AddressUsers::new(), |_| false)
                .unwrap()
                .interface
        };
        assert_eq!([of("shop"), of("other")], [Some("eth1".to_owned()), None]);
    }

    #[test]
    fn addresses_are_allocated_in_search_order_until_exhausted() {
        let up = pool(&[("range-global", "10.0.0.254 - 10.0.1.2")]);
        let v4 = request("a", &[V4], true);
        assert_eq!(grant(&up, &v4, &[]), ok(&["10.0.0.254"]));
        assert_eq!(grant(&up, &v4, &[("10.0.0.254", 80)]), ok(&["10.0.1.1"]));
        let all = [("10.0.0.254", 80), ("10.0.1.1", 80), ("10.0.1.2", 80)];
        assert_eq!(grant(&up, &v4, &all), Err("pool range-global has no free IPv4 address; extend it".to_owned()));
        let down = pool(&[("range-global", "10.0.0.254-10.0.1.2"), ("search-order", "desc")]);
        assert_eq!(grant(&down, &v4, &[]), ok(&["10.0.1.2"]));
    }

    #[test]
    fn the_address_in_the_status_is_reallocated_if_it_is_free() {
        let pool = pool(&[("cidr-global", "10.0.0.0/24")]);
        let (namespace, mut wanted) = request("a", &[V4], true);
        wanted.ingress = vec!["10.9.0.1".parse().unwrap(), "10.0.0.7".parse().unwrap()];
        let again = (namespace, wanted);
        assert_eq!(grant(&pool, &again, &[]), ok(&["10.0.0.7"]));
        assert_eq!(grant(&pool, &again, &[("10.0.0.7", 80)]), ok(&["10.0.0.1"]));
    }

    #[test]
    fn the_ends_of_a_cidr_are_allocated_unless_skipped() {
        let cidr = ("cidr-global", "10.0.0.4/30");
        let v4 = request("a", &[V4], true);
        let taken = [("10.0.0.5", 80), ("10.0.0.6", 80)];
        assert_eq!(grant(&pool(&[cidr]), &v4, &taken), ok(&["10.0.0.4"]));
        let none = Err("pool cidr-global has no free IPv4 address; extend it".to_owned());
        assert_eq!(grant(&pool(&[cidr, ("skip-end-ips-in-cidr", "true")]), &v4, &taken), none);
    }

    #[test]
    fn an_address_is_shared_if_allowed_and_the_ports_differ() {
        let shares = pool(&[("cidr-global", "10.0.0.0/24"), ("allow-share-global", "true")]);
        let v4 = request("a", &[V4], true);
        assert_eq!(grant(&shares, &v4, &[("10.0.0.1", 80), ("10.0.0.2", 443), ("10.9.0.1", 22)]), ok(&["10.0.0.2"]));
        assert_eq!(grant(&shares, &v4, &[("10.0.0.1", 80)]), ok(&["10.0.0.2"]));
        // Other nodes serve it.
        let local = ("a", ServiceRequest { is_local: true, ..v4.1 });
        assert_eq!(grant(&shares, &local, &[("10.0.0.1", 443)]), ok(&["10.0.0.2"]));
    }

    #[test]
    fn require_dual_stack_gets_both_families_or_nothing() {
        let v4 = pool(&[("cidr-global", "10.0.0.0/24")]);
        assert_eq!(grant(&v4, &request("a", &[V4, V6], true), &[]), ok(&["10.0.0.1"]));
        let none = Err("pool cidr-global has no IPv6 range; add one".to_owned());
        assert_eq!(grant(&v4, &request("a", &[V4, V6], false), &[]), none);
        assert_eq!(grant(&v4, &request("a", &[V6], true), &[]), none);
    }

    #[test]
    fn the_case_of_keys_and_values_does_not_matter() {
        let pool = pool(&[("Range-Global", "10.0.0.1-10.0.0.9"), ("Strict", "true"), ("search-order", "DESC")]);
        assert!(pool.is_strict());
        assert_eq!(grant(&pool, &request("a", &[V4], true), &[]), ok(&["10.0.0.9"]));
    }

    #[test]
    fn a_dhcp_pool_allocates_the_placeholder() {
        let dhcp = pool(&[("cidr-global", "0.0.0.0/32")]);
        assert_eq!(grant(&dhcp, &request("a", &[V4], true), &[("0.0.0.0", 80)]), ok(&["0.0.0.0"]));
    }

    #[test]
    fn pool_entries_may_be_lines_or_single_addresses() {
        let ranges = |text: &str| pool(&[("range-global", text)]).for_namespace("a").unwrap().ranges;
        for text in [
            "10.0.0.1-10.0.0.3\n10.0.0.7\n",
            "10.0.0.1 - 10.0.0.3 10.0.0.7",
            "10.0.0.1 \u{2013} 3 10.0.0.7",
            "10.0.0.1-10.0.0.3,\r\n\r\n10.0.0.7/32,",
            "# rack 1, top\n- 10.0.0.1-10.0.0.3\n- 10.0.0.7 # spare",
        ] {
            assert_eq!(ranges(text), ranges("10.0.0.1-10.0.0.3,10.0.0.7-10.0.0.7"), "{text:?}");
        }
    }

    #[test]
    fn a_missing_or_invalid_pool_is_reported() {
        let v4 = request("a", &[V4], true);
        let wrong = |data: &[(&str, &str)]| grant(&pool(data), &v4, &[]).unwrap_err();
        assert_eq!(
            wrong(&[]),
            "no address pool found; the pool ConfigMap must be readable and contain cidr-a or cidr-global"
        );
        assert_eq!(
            wrong(&[("cidr-a", "10.0.0.0/33")]),
            "pool cidr-a: \"10.0.0.0/33\" is not a valid range; expected a value such as 10.0.0.0/24 or \
             10.0.0.10-10.0.0.20"
        );
        assert_eq!(
            wrong(&[("range-global", "10.0.0.9-10.0.0.1")]),
            "pool range-global: \"10.0.0.9-10.0.0.1\" ends before it starts; swap its ends to get \
             10.0.0.1-10.0.0.9, or correct one of them"
        );
    }
}
