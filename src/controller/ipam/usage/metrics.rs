//! Exports the usage of the pools, under vipcast's metric names and under MetalLB's.

use std::collections::BTreeMap;

use prometheus::{GaugeVec, Opts, Registry};

use super::PoolUsage;
use crate::controller::pools::model::PoolId;
use crate::controller::request::{IPV4_FAMILY, IPV6_FAMILY};

type Usages = BTreeMap<PoolId, PoolUsage>;

/// The size of each pool and the number of its assigned addresses.
struct Gauges {
    size: GaugeVec,
    assigned: GaugeVec,
}

impl Gauges {
    fn register(
        registry: &Registry,
        size_name: &str,
        assigned_name: &str,
        labels: &[&str],
    ) -> prometheus::Result<Self> {
        let size = GaugeVec::new(Opts::new(size_name, "Number of addresses in the pool."), labels)?;
        registry.register(Box::new(size.clone()))?;

        let help = "Number of addresses in the pool that Services have.";
        let assigned = GaugeVec::new(Opts::new(assigned_name, help), labels)?;
        registry.register(Box::new(assigned.clone()))?;
        Ok(Self { size, assigned })
    }

    /// Registers the gauges under MetalLB's names. `family` is a part of the name, and empty for the sum of both.
    fn for_metallb(registry: &Registry, family: &str) -> prometheus::Result<Self> {
        let prefix = format!("metallb_allocator_{family}addresses");
        Self::register(registry, &format!("{prefix}_total"), &format!("{prefix}_in_use_total"), &["pool"])
    }

    fn set(&self, labels: &[&str], assigned: u128, available: u128) {
        self.size.with_label_values(labels).set(assigned.saturating_add(available) as f64);
        self.assigned.with_label_values(labels).set(assigned as f64);
    }

    fn remove(&self, labels: &[&str]) {
        // The series may not exist.
        let _ = self.size.remove_label_values(labels);
        let _ = self.assigned.remove_label_values(labels);
    }
}

/// The gauges of all pools.
pub(super) struct PoolMetrics {
    /// Under vipcast's names.
    by_family: Gauges,
    /// Under MetalLB's names, which have no label for the family.
    metallb_both: Gauges,
    metallb_v4: Gauges,
    metallb_v6: Gauges,
}

impl PoolMetrics {
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let by_family = Gauges::register(
            registry,
            "vipcast_pool_addresses",
            "vipcast_pool_addresses_assigned",
            &["pool", "family"],
        )?;
        Ok(Self {
            by_family,
            metallb_both: Gauges::for_metallb(registry, "")?,
            metallb_v4: Gauges::for_metallb(registry, "ipv4_")?,
            metallb_v6: Gauges::for_metallb(registry, "ipv6_")?,
        })
    }

    /// Exports the `current` pools under vipcast's names, and removes those that only `before` has.
    pub(super) fn update(&self, before: &Usages, current: &Usages) {
        for name in before.keys().filter(|name| !current.contains_key(*name)) {
            self.by_family.remove(&[name, IPV4_FAMILY]);
            self.by_family.remove(&[name, IPV6_FAMILY]);
        }
        for (name, usage) in current {
            self.set_family([name, IPV4_FAMILY], usage.assigned_v4, usage.available_v4);
            self.set_family([name, IPV6_FAMILY], usage.assigned_v6, usage.available_v6);
        }
    }

    /// A family that a pool lacks has no series, or it would look exhausted.
    fn set_family(&self, labels: [&str; 2], assigned: u128, available: u128) {
        if assigned == 0 && available == 0 {
            self.by_family.remove(&labels);
        } else {
            self.by_family.set(&labels, assigned, available);
        }
    }

    /// Like [`Self::update`], for MetalLB's names. `current` is `None` if this node does not export them.
    pub(super) fn update_for_metallb(&self, before: &Usages, current: Option<&Usages>) {
        let no_pools = Usages::new();
        let current = current.unwrap_or(&no_pools);
        for name in before.keys().filter(|name| !current.contains_key(*name)) {
            for gauges in [&self.metallb_both, &self.metallb_v4, &self.metallb_v6] {
                gauges.remove(&[name]);
            }
        }

        for (name, usage) in current {
            let available = usage.available_v4.saturating_add(usage.available_v6);
            self.metallb_both.set(&[name], usage.assigned_v4 + usage.assigned_v6, available);
            self.metallb_v4.set(&[name], usage.assigned_v4, usage.available_v4);
            self.metallb_v6.set(&[name], usage.assigned_v6, usage.available_v6);
        }
    }
}
