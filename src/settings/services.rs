//! Settings for LoadBalancer Services.

use std::net::IpAddr;

use super::items::{self, Scope};
use super::{Config, LeaseConfig};
use vipcast_base::vip::{Attributes, Interface};

/// Which Services vipcast manages, and how it serves them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicesConfig {
    /// The namespace to watch. `None` means all namespaces.
    pub namespace: Option<String>,
    /// The load balancer class to match.
    pub class: Class,
    /// Which nodes serve a Service.
    pub election: Election,
    /// Whether a Service can request its own lease regardless of `election`.
    pub leases_on_demand: bool,
    /// The lease whose holder serves all Services and allocates addresses. `None` if no election is needed.
    pub lease: Option<LeaseConfig>,
    /// The default interface for Service addresses.
    pub interface: Interface,
    /// Whether Endpoints are read in place of EndpointSlices.
    pub reads_endpoints: bool,
    pub port_filter: PortFilter,
    /// Whether addresses are written to the Service status.
    pub writes_status: bool,
    /// The address pool. `None` disables allocation.
    pub pool: Option<PoolName>,
    /// The control-plane VIPs that another process manages. Services must not use them.
    pub reserved: Vec<IpAddr>,
}

impl ServicesConfig {
    /// Whether vipcast binds the addresses. With MetalLB's objects or with BGP alone, it only announces them.
    pub fn binds_addresses(&self, config: &Config) -> bool {
        config.metallb_namespace.is_none() && self.interface != Interface::None
    }

    /// Whether Services can have their own leases.
    pub(crate) fn has_own_leases(&self) -> bool {
        self.leases_on_demand || self.election == Election::Each
    }

    /// Whether every node may serve every Service, so that a Services lease only elects the allocator.
    pub fn elects_no_owners(&self) -> bool {
        self.election == Election::None && !self.has_own_leases()
    }

    /// The lease that is needed even without Services, because its holder serves all of them or allocates addresses.
    pub fn for_all(&self) -> Option<&LeaseConfig> {
        if self.election == Election::One || self.pool.is_some() { self.lease.as_ref() } else { None }
    }
}

/// Selects Services by `loadBalancerClass`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Class {
    /// The class name.
    pub name: String,
    /// Whether Services without a class also match.
    pub or_none: bool,
}

impl Class {
    /// Whether a Service with `class` matches.
    #[must_use]
    pub fn has(&self, class: Option<&str>) -> bool {
        class.map_or(self.or_none, |class| class == self.name)
    }
}

/// Which nodes serve a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    /// Every node that has an endpoint for it.
    None,
    /// One node serves all.
    One,
    /// Separate leases spread the Services across the nodes.
    Each,
}

/// Whether traffic to a bound Service address is dropped unless it is for a Service's port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortFilter {
    /// It is not dropped.
    Off,
    /// It is dropped. A kernel that cannot do so causes a warning.
    Default,
    /// The administrator has asked for it, so such a kernel causes an error.
    Required,
}

/// The name of the pool ConfigMap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolName {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl PoolName {
    /// The default namespace, as in kube-vip-cloud-provider.
    const DEFAULT_NAMESPACE: &str = "kube-system";

    /// Splits `[NAMESPACE/]NAME` into the namespace and the name, without validating them.
    pub fn split(text: &str) -> (&str, &str) {
        text.split_once('/').unwrap_or((Self::DEFAULT_NAMESPACE, text))
    }
}

/// Parses a Service's route attributes from an annotation in `--vipOptions` syntax.
///
/// # Errors
/// One message fragment for each error.
pub fn attributes(text: &str) -> Result<Attributes, Vec<String>> {
    // The annotation has no selector. Add `*` for the parser, and remove it from the messages.
    let item = format!("*;{text}");
    let (items, errors) = items::parse(&item, Scope::Services);
    if !errors.is_empty() {
        return Err(errors.iter().map(|error| error.to_string().trim_start_matches("\"*\": ").to_owned()).collect());
    }

    let mut attributes = Attributes::default();
    for setting in items.iter().flat_map(|item| item.settings.values()) {
        setting.apply_attribute(&mut attributes);
    }
    Ok(attributes)
}
