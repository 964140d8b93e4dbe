//! Follows the VIPs that need a return path. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::base::keyed::Set;
use crate::base::observed::AnnouncerState;
use crate::base::vip::{Facts, Interface, Vip};
use crate::host::net::return_path::IpVersion;

/// The VIPs and their interfaces. Those that other nodes serve count too, so that the rules precede a failover.
#[derive(Debug)]
pub(super) struct Vips {
    default_interface: Arc<str>,
    facts: Facts,
    state: AnnouncerState,
    addresses: Set<IpAddr>,
    /// The addresses that are configured for each interface.
    by_interface: BTreeMap<(Arc<str>, IpVersion), BTreeSet<IpAddr>>,
}

impl Vips {
    pub(super) fn new(default_interface: &str) -> Self {
        Self {
            default_interface: default_interface.into(),
            facts: Facts::default(),
            state: AnnouncerState::default(),
            addresses: Set::new(),
            by_interface: BTreeMap::new(),
        }
    }

    pub(super) const fn addresses(&self) -> &Set<IpAddr> {
        &self.addresses
    }

    /// The interfaces for which a VIP is configured, once for each IP version.
    pub(super) fn interfaces(&self) -> impl Iterator<Item = &(Arc<str>, IpVersion)> {
        self.by_interface.keys()
    }

    /// Evaluates the VIPs that have changed since the last call.
    pub(super) fn update(&mut self, facts: &Facts, state: &AnnouncerState) {
        let mut changed: BTreeSet<Vip> = facts.changed_vips(&self.facts).collect();
        changed.extend(state.bound.changed_keys(&self.state.bound));
        changed.extend(state.backend.outstanding.changed_keys(&self.state.backend.outstanding));

        for vip in changed {
            let address = vip.address();
            self.by_interface.retain(|_, addresses| {
                addresses.remove(&address);
                !addresses.is_empty()
            });

            // A claim that yields only BGP routes decides the interface only if there is no other.
            let deciding_claim = facts.claims_of(vip).max_by_key(|claim| !claim.via.is_routes());
            if let Some(claim) = deciding_claim {
                self.insert(address, self.name_of(&claim.interface));
            } else {
                // An address that is no longer claimed attracts traffic until it is withdrawn.
                self.addresses.put(address, state.bound.contains(&vip) || state.backend.outstanding.contains(&vip));
            }
        }
        self.facts = facts.clone();
        self.state = state.clone();
    }

    pub(super) fn insert(&mut self, address: IpAddr, interface: Option<Arc<str>>) {
        self.addresses.insert(address);
        if let Some(name) = interface {
            self.by_interface.entry((name, IpVersion::of(address))).or_default().insert(address);
        }
    }

    fn name_of(&self, interface: &Interface) -> Option<Arc<str>> {
        match interface {
            Interface::None => None,
            Interface::Usual => Some(self.default_interface.clone()),
            Interface::Named(name) => Some(name.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::base::vip::{Claim, Nodes};

    #[test]
    fn updates_agree_with_a_fresh_instance() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let interfaces = [Interface::None, Interface::Usual, Interface::Named("eth1".into())];
        let mut facts = Facts::default();
        let mut state = AnnouncerState::default();
        let mut vips = Vips::new("eth0");
        for step in 0..1000 {
            let vip = Vip::new([192, 0, 2, random.random_range(0..4)].into());
            let interface = interfaces[random.random_range(0..3)].clone();
            let claims = Arc::from([Claim { interface, ..Claim::new(vip, Nodes::All) }]);
            match random.random_range(0..3) {
                0 => facts.services.put(vip, random.random_bool(0.5).then_some(claims)),
                1 => state.bound.put(vip, random.random_bool(0.3)),
                _ => state.backend.outstanding.put(vip, random.random_bool(0.3)),
            };

            let mut fresh = Vips::new("eth0");
            fresh.update(&facts, &state);
            vips.update(&facts, &state);
            assert_eq!(vips.addresses, fresh.addresses, "step {step}");
            assert_eq!(vips.by_interface, fresh.by_interface, "step {step}");
        }
    }
}
