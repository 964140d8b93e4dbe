//! Publishes the usage of the pools, and exports it as metrics.

use std::io;

use prometheus::Registry;

use super::metrics::PoolMetrics;
use super::{UsageTracker, Usages};
use crate::ipam::source::PoolSource;
use crate::pools::Pools;
use crate::writer::ServiceWriter;
use vipcast_base::vip::{Nodes, ObjectName};
use vipcast_runtime::publish;

/// Follows the pools and the Services until the process exits. `lease` is that of the allocator.
pub(crate) async fn run(
    mut source: PoolSource,
    writer: ServiceWriter,
    lease: ObjectName,
    usage: publish::Sender<Usages>,
    registry: Registry,
) -> io::Result<()> {
    let metrics = PoolMetrics::new(&registry).map_err(io::Error::other)?;
    let mut desired = writer.desired.clone();
    let mut terms = writer.watch_terms();
    let allocator = Nodes::Holder(lease);
    let mut tracker = UsageTracker::default();
    let mut pools = source.get_and_update();
    tracker.set_pools(pools.as_ref().map(Pools::all).unwrap_or_default());
    let mut with_metallb_names = Usages::new();
    loop {
        let services = desired.get_and_update();
        tracker.set_services(&services);
        // MetalLB has one controller, so its dashboards would count a pool once for each node that exports it.
        let is_allocator = terms.current().contains_key(&allocator);
        let has_metallb_names = is_allocator && matches!(pools, Some(Pools::Objects(_)));

        if !services.is_incomplete {
            metrics.update(&usage.get(), &tracker.usage);
            let exported = if has_metallb_names { tracker.usage.clone() } else { Usages::new() };
            metrics.update_for_metallb(&with_metallb_names, &exported);
            with_metallb_names = exported;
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
