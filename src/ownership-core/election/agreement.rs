//! The settings on which the candidates for a lease must agree. Performs no I/O.
//!
//! Each candidate publishes them in its own Lease. They are only compared for findings and for `vipcast drain`; no
//! election reads them. Every value is public anyway, so none may be derived from a secret.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use vipcast_settings::{Config, Election};

/// A longer list is not published, which bounds the size of a candidate Lease.
const MAX_VALUES: usize = 256;
/// The value of [`Setting::Namespace`] if Services of all namespaces are served.
const ALL_NAMESPACES: &str = "all namespaces";

/// One setting that is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    Vips,
    /// The VIPs' host names. They are not compared themselves.
    VipNames,
    VipLeases,
    Ports,
    Mode,
    Namespace,
    Class,
    Election,
    Pool,
    MetallbNamespace,
}

impl Setting {
    pub const COMPARED: [Self; 9] = [
        Self::Vips,
        Self::VipLeases,
        Self::Ports,
        Self::Mode,
        Self::Namespace,
        Self::Class,
        Self::Election,
        Self::Pool,
        Self::MetallbNamespace,
    ];

    /// The key in the annotation. Other releases read it, so neither it nor the form of its values can change.
    const fn key(self) -> &'static str {
        match self {
            Self::Vips => "vips",
            Self::VipNames => "vipNames",
            Self::VipLeases => "vipLeases",
            Self::Ports => "ports",
            Self::Mode => "mode",
            Self::Namespace => "namespace",
            Self::Class => "class",
            Self::Election => "election",
            Self::Pool => "pool",
            Self::MetallbNamespace => "metallbNamespace",
        }
    }

    /// The options that set it.
    pub const fn options(self) -> &'static str {
        match self {
            Self::Vips | Self::VipNames => "--address (address)",
            Self::VipLeases => "lease in --vipOptions (vip_options)",
            Self::Ports => "--port (port) or --lbPort (lb_port)",
            Self::Mode => "--arp, --bgp or --table",
            Self::Namespace => "svc_namespace",
            Self::Class => "--lbClassName (lb_class_name) or --lbClassOnly (lb_class_only)",
            Self::Election => "--servicesElection (svc_election)",
            Self::Pool => "--servicesPool (svc_pool)",
            Self::MetallbNamespace => "--metallbNamespace (metallb_namespace)",
        }
    }
}

/// The value of a setting.
pub type Values = BTreeSet<String>;

/// What one process publishes. A setting that is absent agrees with any value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedSettings(BTreeMap<String, Values>);

impl SharedSettings {
    pub fn of_control_plane(config: &Config) -> Self {
        let mut settings = Self::default();
        settings.put(Setting::Vips, config.vip_addresses());
        if let Some(names) = &config.names {
            settings.put(Setting::VipNames, &names.names);
        }
        let leases = config.vip_leases.iter().map(|(vip, lease)| format!("{}={lease}", vip.address()));
        settings.put(Setting::VipLeases, leases);
        // A worker may serve the API server's port through its load balancer.
        let balancer_ports = config.balancers.iter().filter(|balancer| balancer.at_vips).map(|balancer| balancer.port);
        settings.put(Setting::Ports, balancer_ports.chain([config.api_port]));
        settings.put(Setting::Mode, modes(config));
        settings
    }

    pub fn of_services(config: &Config) -> Self {
        let mut settings = Self::default();
        let Some(services) = &config.services else { return settings };
        settings.put(Setting::Namespace, [services.namespace.as_deref().unwrap_or(ALL_NAMESPACES)]);
        let unclassified = services.class.or_none.then_some("Services without a class");
        settings.put(Setting::Class, unclassified.into_iter().chain([services.class.name.as_str()]));
        let election = match services.election {
            Election::None => "no election",
            Election::One => "one leader for all Services",
            Election::Each => "one owner per Service",
        };
        settings.put(Setting::Election, [election]);
        settings.put(Setting::Pool, services.pool.iter().map(|pool| format!("{}/{}", pool.namespace, pool.name)));
        settings.put(Setting::MetallbNamespace, &config.metallb_namespace);
        // With MetalLB's objects, the flags for the mode do not apply to Services.
        if config.metallb_namespace.is_none() {
            settings.put(Setting::Mode, modes(config));
        }
        settings
    }

    fn put(&mut self, setting: Setting, values: impl IntoIterator<Item = impl ToString>) {
        let values: Values = values.into_iter().map(|value| value.to_string()).collect();
        if values.len() <= MAX_VALUES {
            self.0.insert(setting.key().to_owned(), values);
        }
    }

    pub fn get(&self, setting: Setting) -> Option<&Values> {
        self.0.get(setting.key())
    }

    /// This process's values and those of `other`, if they differ.
    pub fn difference<'a>(&'a self, other: &'a Self, setting: Setting) -> Option<(&'a Values, &'a Values)> {
        // Nodes resolve a name at different times.
        let names = self.get(Setting::VipNames);
        if setting == Setting::Vips && names.is_some() && names == other.get(Setting::VipNames) {
            return None;
        }
        let ours = self.get(setting)?;
        let theirs = other.get(setting)?;
        if ours == theirs { None } else { Some((ours, theirs)) }
    }

    /// Whether clients would lose addresses that move from this process to `other`, because of this setting.
    /// [`Setting::Vips`] depends on the address, and is left to the caller.
    pub fn loses_addresses(&self, other: &Self, setting: Setting) -> bool {
        let Some((ours, theirs)) = self.difference(other, setting) else { return false };
        match setting {
            Setting::Mode => ours.is_disjoint(theirs),
            Setting::Ports | Setting::Class => !ours.is_subset(theirs),
            Setting::Namespace => !theirs.contains(ALL_NAMESPACES),
            Setting::MetallbNamespace => true,
            Setting::Vips | Setting::VipNames | Setting::VipLeases | Setting::Election | Setting::Pool => false,
        }
    }
}

/// How addresses attract traffic. One node may speak BGP itself while another leaves that to a routing daemon.
fn modes(config: &Config) -> impl Iterator<Item = &'static str> {
    let arp = config.arp.is_some().then_some("ARP");
    arp.into_iter().chain(config.has_routes().then_some("routes"))
}

/// Another running candidate that publishes its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherSettings {
    pub node: String,
    /// Whether it may be offered the lease.
    pub is_healthy: bool,
    pub settings: Arc<SharedSettings>,
}

/// The settings of all candidates for one lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    pub own: Arc<SharedSettings>,
    pub others: Vec<OtherSettings>,
}

/// The comparisons of both groups of elections.
#[derive(Clone, Debug, Default)]
pub struct Comparisons {
    pub control_plane: Arc<Comparison>,
    pub services: Arc<Comparison>,
}
