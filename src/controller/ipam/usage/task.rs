//! Publishes the usage of the pools, and exports it as metrics.

use std::collections::BTreeMap;
use std::io;

use prometheus::{GaugeVec, Opts, Registry};

use super::{PoolUsage, UsageTracker};
use crate::base::publish;
use crate::base::vip::{Nodes, ObjectName};
use crate::controller::ipam::pools::Pools;
use crate::controller::ipam::source::PoolSource;
use crate::controller::model::PoolId;
use crate::controller::writer::ServiceWriter;

/// Follows the pools and the Services until the process exits. `lease` is that of the allocator.
pub(in crate::controller) async fn run(
    mut source: PoolSource,
    writer: ServiceWriter,
    lease: ObjectName,
    usage: publish::Sender<BTreeMap<PoolId, PoolUsage>>,
) -> io::Result<()> {
    let metrics = PoolMetrics::new(prometheus::default_registry()).map_err(io::Error::other)?;
    let mut desired = writer.desired.clone();
    let mut terms = writer.watch_terms();
    let allocator = Nodes::Holder(lease);
    let mut tracker = UsageTracker::default();
    let mut pools = source.get_and_update();
    tracker.set_pools(pools.as_ref().map(Pools::all).unwrap_or_default());
    let mut had_metallb_names = false;
    loop {
        let services = desired.get_and_update();
        tracker.set_services(&services);
        // MetalLB has one controller, so its dashboards would count a pool once for each node that exports it.
        let is_allocator = terms.current().contains_key(&allocator);
        let has_metallb_names = is_allocator && matches!(pools, Some(Pools::Objects(_)));

        let before = usage.get();
        if !services.is_incomplete && (tracker.usage != *before || has_metallb_names != had_metallb_names) {
            metrics.update(&before, &tracker.usage);
            metrics.update_for_metallb(&before, has_metallb_names.then_some(&tracker.usage));
            had_metallb_names = has_metallb_names;
            usage.set(tracker.usage.clone());
        }

        tokio::select! {
            Ok(()) = desired.changed() => {}
            Ok(()) = terms.changed() => {}
            Ok(()) = source.changed() => {
                pools = source.get_and_update();
                tracker.set_pools(pools.as_ref().map(Pools::all).unwrap_or_default());
            }
            else => return Ok(()),
        }
    }
}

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

    /// Registers the gauges under MetalLB's names. `family` is empty for the sum of both families.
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

struct PoolMetrics {
    by_family: Gauges,
    /// Under MetalLB's names: both families, IPv4 and IPv6.
    metallb: [Gauges; 3],
}

impl PoolMetrics {
    fn new(registry: &Registry) -> prometheus::Result<Self> {
        let by_family = Gauges::register(
            registry,
            "vipcast_pool_addresses",
            "vipcast_pool_addresses_assigned",
            &["pool", "family"],
        )?;
        let metallb = [
            Gauges::for_metallb(registry, "")?,
            Gauges::for_metallb(registry, "ipv4_")?,
            Gauges::for_metallb(registry, "ipv6_")?,
        ];
        Ok(Self { by_family, metallb })
    }

    fn update(&self, before: &Usages, current: &Usages) {
        for name in before.keys().filter(|name| !current.contains_key(*name)) {
            self.set_family([name, "IPv4"], 0, 0);
            self.set_family([name, "IPv6"], 0, 0);
        }
        for (name, usage) in current {
            self.set_family([name, "IPv4"], usage.assigned_v4, usage.available_v4);
            self.set_family([name, "IPv6"], usage.assigned_v6, usage.available_v6);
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

    /// `current` is `None` if this node does not export these names.
    fn update_for_metallb(&self, before: &Usages, current: Option<&Usages>) {
        let is_exported = |name: &PoolId| current.is_some_and(|current| current.contains_key(name));
        for name in before.keys().filter(|name| !is_exported(name)) {
            self.metallb.iter().for_each(|gauges| gauges.remove(&[name]));
        }

        let [both, v4, v6] = &self.metallb;
        for (name, usage) in current.into_iter().flatten() {
            let available = usage.available_v4.saturating_add(usage.available_v6);
            both.set(&[name], usage.assigned_v4 + usage.assigned_v6, available);
            v4.set(&[name], usage.assigned_v4, usage.available_v4);
            v6.set(&[name], usage.assigned_v6, usage.available_v6);
        }
    }
}
