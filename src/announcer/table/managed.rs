//! Remembers which routes belong to this process. Performs no I/O.
//!
//! A route carries only a protocol number, which another program on the node may use too. An unwanted route is
//! therefore removed only if this process, or a previous run of it, may have added it.

use std::collections::BTreeSet;

use crate::base::keyed::Set;
use crate::base::vip::Vip;

/// The VIPs whose routes this process removes when they are not wanted.
#[derive(Debug)]
pub(super) struct ManagedRoutes {
    /// The VIPs that are never forgotten.
    permanent: BTreeSet<Vip>,
    /// The other VIPs that have been wanted, until their route is known to be gone.
    requested: BTreeSet<Vip>,
}

impl ManagedRoutes {
    /// The routes of the `configured` VIPs are always managed, even if a previous run added them.
    pub(super) fn new(configured: &[Vip]) -> Self {
        Self { permanent: configured.iter().copied().collect(), requested: BTreeSet::new() }
    }

    pub(super) fn contains(&self, vip: &Vip) -> bool {
        self.permanent.contains(vip) || self.requested.contains(vip)
    }

    pub(super) fn extend<'a>(&mut self, vips: impl IntoIterator<Item = &'a Vip>) {
        self.requested.extend(vips);
    }

    /// Forgets the VIPs that are neither wanted nor in a complete listing of the table. A later route to one of them is
    /// another program's.
    pub(super) fn forget_finished(&mut self, desired: &Set<Vip>, in_table: &BTreeSet<Vip>) {
        self.requested.retain(|vip| desired.contains(vip) || in_table.contains(vip));
    }

    /// Exempts the current VIPs from [`Self::forget_finished`].
    pub(super) fn keep_all(&mut self) {
        self.permanent.append(&mut self.requested);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    #[test]
    fn a_vip_is_forgotten_once_it_is_unwanted_and_its_route_is_gone() {
        let all @ [configured, desired, installed, _finished] = [1, 2, 3, 4].map(vip);
        let mut managed = ManagedRoutes::new(&[configured]);
        managed.extend(&all);
        managed.forget_finished(&[desired].into(), &[installed].into());
        assert_eq!(all.map(|vip| managed.contains(&vip)), [true, true, true, false]);

        managed.forget_finished(&Set::new(), &BTreeSet::new());
        assert_eq!(all.map(|vip| managed.contains(&vip)), [true, false, false, false]);
    }

    #[test]
    fn only_the_vips_of_an_unanswered_request_are_kept() {
        let [unanswered, later] = [1, 2].map(vip);
        let mut managed = ManagedRoutes::new(&[]);
        managed.extend(&[unanswered]);
        managed.keep_all();
        managed.extend(&[later]);
        managed.forget_finished(&Set::new(), &BTreeSet::new());
        assert_eq!([unanswered, later].map(|vip| managed.contains(&vip)), [true, false]);
    }
}
