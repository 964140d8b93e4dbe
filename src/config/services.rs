//! Settings for LoadBalancer Services.

use std::net::IpAddr;

use super::LeaseConfig;
use super::items::{self, Of};
use crate::vip::{Attributes, Interface};

/// Which Services are ours, who serves them, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicesConfig {
    /// Their namespace; `None`: all.
    pub namespace: Option<String>,
    /// Their class.
    pub class: Class,
    /// Who serves them.
    pub election: Election,
    /// Whether a Service that asks for a lease of its own has one in any case.
    pub leases_on_demand: bool,
    /// The lease of the node that serves all, and that gives addresses; `None`: no node is special.
    pub lease: Option<LeaseConfig>,
    /// Which interface has their addresses, unless a Service names another.
    pub interface: Interface,
    /// Whether Endpoints are read in place of EndpointSlices.
    pub reads_endpoints: bool,
    /// Whether what is for other ports of their addresses is dropped.
    pub closes_ports: bool,
    /// Whether their status says which addresses they have.
    pub writes_status: bool,
    /// Where addresses come from for those that have none; `None`: not from us.
    pub pool: Option<PoolName>,
    /// Virtual IPs of a control plane that another process looks after: no Service can have them.
    pub reserved: Vec<IpAddr>,
}

impl ServicesConfig {
    /// Whether some Services have other leases than the one for all.
    #[must_use]
    pub fn has_own_leases(&self) -> bool {
        self.leases_on_demand || self.election == Election::Each
    }

    /// The lease that some node is to hold whatever Services there are: its holder serves all, or gives addresses.
    #[must_use]
    pub fn for_all(&self) -> Option<&LeaseConfig> {
        self.lease.as_ref().filter(|_| self.election == Election::One || self.pool.is_some())
    }
}

/// By which `loadBalancerClass` a Service is ours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Class {
    /// This one.
    pub name: String,
    /// Also none at all.
    pub or_none: bool,
}

impl Class {
    /// Whether a Service of this class is.
    #[must_use]
    pub fn has(&self, class: Option<&str>) -> bool {
        class.map_or(self.or_none, |class| class == self.name)
    }
}

/// Who serves a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    /// Every node that has an endpoint for it.
    None,
    /// One node serves all.
    One,
    /// They are spread over the nodes by several leases.
    Each,
}

/// A ConfigMap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolName {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

/// What an annotation says a Service is announced with, in the words of `--vipOptions`.
///
/// # Errors
/// All that is wrong with it, a fragment each.
pub fn attributes(text: &str) -> Result<Attributes, Vec<String>> {
    let item = format!("*;{text}");
    let (items, mistakes) = items::parse(&item, Of::Services);
    if !mistakes.is_empty() {
        return Err(mistakes.iter().map(|wrong| wrong.trim_start_matches("\"*\": ").to_owned()).collect());
    }
    let mut attributes = Attributes::default();
    for setting in items.iter().flat_map(|item| item.settings.values()) {
        setting.put(&mut attributes);
    }
    Ok(attributes)
}
