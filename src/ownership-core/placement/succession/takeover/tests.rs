use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::placement::tests::{address, demand};
use vipcast_base::vip::FenceAttributes;

fn view(vacant: &[&str]) -> ClusterView {
    let owner = VacantOwner { links: Vec::new(), preceding_successor: None, is_host_silent: true };
    ClusterView {
        own_node: Successor { name: "n0".into(), profile: Profile::default(), labels: None },
        is_entitled: true,
        vacant_owners: vacant.iter().map(|name| ((*name).into(), owner.clone())).collect(),
        resumed_owners: BTreeSet::new(),
    }
}

fn entry(owner: &str, phase: Phase) -> Entry {
    Entry { owner: owner.into(), term: 1, fence: FenceAttributes::BEST, needs_probe: false, phase }
}

fn owned_by_n1(count: usize) -> AddressInputs {
    AddressInputs {
        entries: (0..count).map(|index| (address(index), entry("n1", Phase::Settled))).collect(),
        demands: (0..count).map(|index| (address(index), Arc::from([demand(index)]))).collect(),
        duties: Map::new(),
    }
}

#[test]
fn one_change_among_thousands_of_addresses_affects_one() {
    let mut addresses = owned_by_n1(2000);
    let mut takeover = Takeover::default();
    takeover.update(view(&["n1"]), addresses.clone());
    assert_eq!(takeover.interim().len(), 2000);
    assert_eq!(takeover.affected_addresses(&view(&["n1"]), &addresses).len(), 0);

    addresses.demands.remove(&address(7));
    assert_eq!(takeover.affected_addresses(&view(&["n1"]), &addresses), [address(7)].into());
}

#[test]
fn updates_agree_with_an_evaluation_of_all_addresses() {
    let mut random = StdRng::seed_from_u64(1);
    let mut addresses = owned_by_n1(20);
    let mut current = view(&["n1"]);
    let mut takeover = Takeover::default();
    for _ in 0..1000 {
        let index = random.random_range(0..20);
        let node = ["n0", "n1", "n2"][random.random_range(0..3)];
        let is_present = random.random_bool(0.7);
        let phase = if random.random() { Phase::Settled } else { Phase::Starting { since: 1 } };
        match random.random_range(0..12) {
            0 => current = view(&[node]),
            1 => current.resumed_owners = [node.into()].into(),
            2..=6 => {
                addresses.entries.put(address(index), is_present.then(|| entry(node, phase)));
            }
            _ => {
                addresses.demands.put(address(index), is_present.then(|| Arc::from([demand(index)])));
            }
        }

        let mut full = Takeover { interim: takeover.interim.clone(), ..Takeover::default() };
        full.update(current.clone(), addresses.clone());
        takeover.update(current.clone(), addresses.clone());
        assert_eq!(takeover.interim(), full.interim());
    }
}
