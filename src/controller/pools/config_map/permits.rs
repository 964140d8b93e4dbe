//! The keys with which the administrator allows what strict mode refuses. Performs no I/O.
//!
//! Each key ends in `NAMESPACE.SERVICE`, in `NAMESPACE` or in `global`, and the three add up. A refusal prints the
//! command for the first form, so that it allows no other Service anything, and overwrites no other Service's key.

use std::fmt::Display;
use std::net::IpAddr;

use serde_json::json;

use super::{GLOBAL, Pool, entries};
use vipcast_base::vip::ObjectName;
use vipcast_settings::{PoolName, listed};
use vipcast_wire::bgp::Community;

/// Stands for all VLANs, or all route options.
const ANY: &str = "*";
/// A command with a longer list would not fit into an Event.
const MAX_LISTED: usize = 16;
/// The route option, and the item that allows it.
const LOCAL_PREF: &str = "local-pref";

/// What a key allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permit {
    /// Requests for the listed addresses, although they are outside the pool.
    Addresses,
    /// Sharing the listed addresses with the namespace that holds them.
    Join,
    Dhcp,
    /// The creation of the listed VLAN interfaces.
    Vlans,
    RouteOptions,
}

impl Permit {
    /// The key without its scope.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Addresses => "allow-addresses",
            Self::Join => "allow-join",
            Self::Dhcp => "allow-dhcp",
            Self::Vlans => "allow-vlans",
            Self::RouteOptions => "allow-route-options",
        }
    }

    /// The shell command that allows a Service these items, and no others of their kind.
    pub(crate) fn command(self, config_map: &PoolName, service: &ObjectName, items: &[impl Display]) -> String {
        let (namespace, name) = service.parts();
        let key = format!("{}-{namespace}.{name}", self.name());
        let texts: Vec<String> = items.iter().map(ToString::to_string).collect();
        let value =
            if self == Self::RouteOptions && texts.len() > MAX_LISTED { ANY.to_owned() } else { texts.join(",") };
        // The name of a VLAN is the tenant's text, and may contain a quote.
        let patch = json!({"data": {key: value}}).to_string().replace('\'', r"\u0027");
        let PoolName { namespace, name } = config_map;
        format!("kubectl -n {namespace} patch configmap {name} --type merge -p '{patch}'")
    }
}

/// A part of a Service's route options that can do more than narrow its route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteOption {
    Community(Community),
    LocalPref,
}

impl Display for RouteOption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Community(community) => community.fmt(f),
            Self::LocalPref => f.write_str(LOCAL_PREF),
        }
    }
}

impl RouteOption {
    pub(super) fn parse(text: &str) -> Option<Self> {
        if text == LOCAL_PREF { Some(Self::LocalPref) } else { text.parse().ok().map(Self::Community) }
    }
}

impl Pool {
    /// The values of the keys that apply to a Service.
    fn permits(&self, permit: Permit, service: &ObjectName) -> Vec<&str> {
        let prefix = permit.name();
        // This runs for every Service, and most ConfigMaps have no such key.
        if !self.has_setting(prefix) {
            return Vec::new();
        }
        let (namespace, name) = service.parts();
        let keys =
            [format!("{prefix}-{namespace}.{name}"), format!("{prefix}-{namespace}"), format!("{prefix}-{GLOBAL}")];
        keys.iter().filter_map(|key| self.get(key)).map(|(_, value)| value).collect()
    }

    /// Whether a key of the kind [`Permit::Addresses`] or [`Permit::Join`] lists an address for a Service.
    pub(crate) fn permits_address(&self, permit: Permit, service: &ObjectName, address: IpAddr) -> bool {
        self.permits(permit, service).into_iter().any(|text| self.lists(text, address))
    }

    pub(crate) fn permits_dhcp(&self, service: &ObjectName) -> bool {
        let (namespace, _) = service.parts();
        let is_allowed = self.permits(Permit::Dhcp, service).iter().any(|text| text.eq_ignore_ascii_case("true"));
        is_allowed || self.is_by_dhcp(namespace)
    }

    pub(crate) fn permits_vlan(&self, service: &ObjectName, interface: &str) -> bool {
        let mut items =
            self.permits(Permit::Vlans, service).into_iter().flat_map(listed).flat_map(str::split_whitespace);
        items.any(|item| item == ANY || item == interface)
    }

    /// Those of the `requested` options that no key allows a Service.
    pub(crate) fn refused_options(&self, service: &ObjectName, requested: &[RouteOption]) -> Vec<RouteOption> {
        let items: Vec<String> = self.permits(Permit::RouteOptions, service).into_iter().flat_map(entries).collect();
        if items.iter().any(|item| item == ANY) {
            return Vec::new();
        }
        let allowed: Vec<RouteOption> = items.iter().filter_map(|item| RouteOption::parse(item)).collect();
        requested.iter().copied().filter(|option| !allowed.contains(option)).collect()
    }

    /// The first item in the value of a key that allows nothing, with what was expected.
    pub(super) fn invalid_permit(&self, key: &str, value: &str) -> Option<(String, &'static str)> {
        let key = key.to_ascii_lowercase();
        let is_kind = |permit: Permit| key.starts_with(&format!("{}-", permit.name()));
        let mut items = entries(value).into_iter();
        if is_kind(Permit::Addresses) || is_kind(Permit::Join) {
            let item = items.find(|item| self.parse_ranges(item).is_err())?;
            return Some((item, "addresses, ranges or CIDRs"));
        }
        if is_kind(Permit::RouteOptions) {
            let item = items.find(|item| item != ANY && RouteOption::parse(item).is_none())?;
            return Some((item, "communities, local-pref or *"));
        }
        None
    }
}
