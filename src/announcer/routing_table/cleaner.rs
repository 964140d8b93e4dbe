//! Decides which routes `--cleanRoutingTable` removes.
//!
//! A route does not name its process, but the address that vipcast binds with it does. Without that evidence a route
//! is stale only if it is older than this process, so two programs never remove each other's routes repeatedly.

use std::collections::BTreeSet;

use vipcast_base::vip::Vip;
use vipcast_host::net::BoundByOthers;

/// Finds the orphans among the *strays*: the routes with our protocol number that this process does not manage.
#[derive(Debug, Default)]
pub(super) struct Cleaner {
    /// The strays that were there at startup, or that another vipcast has added. `None` until the table is listed.
    removable: Option<BTreeSet<Vip>>,
}

impl Cleaner {
    /// The strays that no running process needs.
    pub(super) fn orphans(&mut self, strays: &BTreeSet<Vip>, others: &BoundByOthers) -> BTreeSet<Vip> {
        let removable = self.removable.get_or_insert_with(|| strays.clone());
        // The route is remembered, because in ARP mode the address expires with its process.
        removable.extend(others.running.union(&others.exited).copied().map(Vip::new));
        removable.retain(|vip| strays.contains(vip));
        removable.iter().filter(|vip| !others.running.contains(&vip.address())).copied().collect()
    }

    /// Forgets routes that have been removed. If one returns, a running program has restored it.
    pub(super) fn forget(&mut self, removed: &BTreeSet<Vip>) {
        if let Some(removable) = &mut self.removable {
            removable.retain(|vip| !removed.contains(vip));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vips(hosts: &[u8]) -> BTreeSet<Vip> {
        hosts.iter().map(|host| Vip::new([192, 0, 2, *host].into())).collect()
    }

    fn bound(running: &[u8], exited: &[u8]) -> BoundByOthers {
        let addresses = |hosts: &[u8]| vips(hosts).into_iter().map(Vip::address).collect();
        BoundByOthers { running: addresses(running), exited: addresses(exited) }
    }

    #[test]
    fn a_route_without_a_marked_address_is_removed_only_if_it_was_there_at_startup() {
        let mut cleaner = Cleaner::default();
        assert_eq!(cleaner.orphans(&vips(&[1]), &bound(&[], &[])), vips(&[1]));
        // The removal has waited for the list of Services.
        assert_eq!(cleaner.orphans(&vips(&[1, 2]), &bound(&[], &[])), vips(&[1]));
        cleaner.forget(&vips(&[1]));
        assert_eq!(cleaner.orphans(&vips(&[1, 2]), &bound(&[], &[])), vips(&[]));
    }

    #[test]
    fn the_route_of_another_vipcast_is_removed_once_that_has_exited() {
        let mut cleaner = Cleaner::default();
        assert_eq!(cleaner.orphans(&vips(&[1]), &bound(&[1], &[])), vips(&[]));
        assert_eq!(cleaner.orphans(&vips(&[1, 2]), &bound(&[1, 2], &[])), vips(&[]));
        // The second address has expired, and the third process was never seen running.
        assert_eq!(cleaner.orphans(&vips(&[1, 2, 3]), &bound(&[1], &[3])), vips(&[2, 3]));
    }
}
