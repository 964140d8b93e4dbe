//! Counts the addresses that Services have from each pool. Performs no I/O.

mod metrics;
pub(crate) mod task;

use std::net::IpAddr;

use crate::index::Index;
use crate::pools::model::{AddressPool, PoolId};
use crate::reconcile::DesiredServices;
use vipcast_base::ip_version::IpVersion;
use vipcast_base::keyed::Map;

/// The usage of each pool.
pub type Usages = Map<PoolId, PoolUsage>;

/// The numbers of distinct addresses in one pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolUsage {
    pub assigned_v4: u128,
    pub assigned_v6: u128,
    pub available_v4: u128,
    pub available_v6: u128,
}

impl PoolUsage {
    fn unused(pool: &AddressPool) -> Self {
        Self { available_v4: pool.size(IpVersion::V4), available_v6: pool.size(IpVersion::V6), ..Self::default() }
    }

    /// Moves one address between the assigned and the available ones.
    fn transfer(&mut self, address: IpAddr, change: UsageChange) {
        let (assigned, available) = match address {
            IpAddr::V4(_) => (&mut self.assigned_v4, &mut self.available_v4),
            IpAddr::V6(_) => (&mut self.assigned_v6, &mut self.available_v6),
        };
        match change {
            UsageChange::Assigned => {
                *assigned += 1;
                *available -= 1;
            }
            UsageChange::Released => {
                *assigned -= 1;
                *available += 1;
            }
        }
    }
}

#[derive(Clone, Copy)]
enum UsageChange {
    Assigned,
    Released,
}

/// Keeps the usage of all pools current. A Service change visits only that Service's addresses.
#[derive(Debug, Default)]
struct UsageTracker {
    pools: Vec<AddressPool>,
    /// The Services as last set.
    desired: DesiredServices,
    /// The Services that have each address. A shared address counts once.
    users: Index<IpAddr>,
    usage: Usages,
}

impl UsageTracker {
    fn set_pools(&mut self, pools: Vec<AddressPool>) {
        self.usage = pools.iter().map(|pool| (pool.name.clone(), PoolUsage::unused(pool))).collect();
        self.pools = pools;
        for address in self.users.keys().copied().collect::<Vec<_>>() {
            self.count(address, UsageChange::Assigned);
        }
    }

    fn set_services(&mut self, desired: &DesiredServices) {
        let before = std::mem::replace(&mut self.desired, desired.clone());
        for change in desired.verdicts.changes_since(&before.verdicts) {
            for address in change.old.into_iter().flat_map(|verdict| verdict.assigned()) {
                self.users.remove(&address, change.key);
                if !self.users.contains(&address) {
                    self.count(address, UsageChange::Released);
                }
            }
            for address in change.new.into_iter().flat_map(|verdict| verdict.assigned()) {
                if !self.users.contains(&address) {
                    self.count(address, UsageChange::Assigned);
                }
                self.users.insert(address, change.key);
            }
        }
    }

    /// Applies a change to each pool that contains the address. The pools of a ConfigMap may overlap, so there can be
    /// several.
    fn count(&mut self, address: IpAddr, change: UsageChange) {
        for pool in self.pools.iter().filter(|pool| pool.contains(address)) {
            if let Some(usage) = self.usage.get_mut(&pool.name) {
                usage.transfer(address, change);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pools::model::tests::pool;
    use crate::reconcile::tests::{host, name, object, pooled};

    #[test]
    fn a_shared_address_counts_once_until_its_last_service_is_gone() {
        let mut cache = pooled(&[object("web", 1, 1, 80, "Cluster"), object("ssh", 2, 1, 22, "Cluster")]);
        let mut tracker = UsageTracker::default();
        tracker.set_services(&cache.reconcile(&host()).desired);
        tracker.set_pools(vec![pool("lan", &["10.0.0.1-10.0.0.4", "fd00::1-fd00::2"])]);
        let unused = PoolUsage { assigned_v4: 0, assigned_v6: 0, available_v4: 4, available_v6: 2 };
        let used = PoolUsage { assigned_v4: 1, available_v4: 3, ..unused };
        assert_eq!(tracker.usage["lan"], used);

        for (service, expected) in [("web", used), ("ssh", unused)] {
            cache.remove(&name(service));
            tracker.set_services(&cache.reconcile(&host()).desired);
            assert_eq!(tracker.usage["lan"], expected);
        }
    }
}
