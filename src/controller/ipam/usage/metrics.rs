//! Exports the usage of the pools, under vipcast's metric names and under MetalLB's. Pure.

use prometheus::{GaugeVec, Opts, Registry};

use super::Usages;
use vipcast_base::ip_version::IpVersion;
use vipcast_base::keyed::Change;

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

    /// Exports the pools under vipcast's names. `before` is what the last call has exported.
    pub(super) fn update(&self, before: &Usages, current: &Usages) {
        for Change { key: name, new, .. } in current.changes_since(before) {
            // A pool that is gone has neither family.
            let usage = new.copied().unwrap_or_default();
            self.set_family([name, IpVersion::V4.name()], usage.assigned_v4, usage.available_v4);
            self.set_family([name, IpVersion::V6.name()], usage.assigned_v6, usage.available_v6);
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

    /// Like [`Self::update`], for MetalLB's names.
    pub(super) fn update_for_metallb(&self, before: &Usages, current: &Usages) {
        for Change { key: name, new, .. } in current.changes_since(before) {
            let Some(usage) = new else {
                for gauges in [&self.metallb_both, &self.metallb_v4, &self.metallb_v6] {
                    gauges.remove(&[name]);
                }
                continue;
            };
            let available = usage.available_v4.saturating_add(usage.available_v6);
            self.metallb_both.set(&[name], usage.assigned_v4 + usage.assigned_v6, available);
            self.metallb_v4.set(&[name], usage.assigned_v4, usage.available_v4);
            self.metallb_v6.set(&[name], usage.assigned_v6, usage.available_v6);
        }
    }
}
