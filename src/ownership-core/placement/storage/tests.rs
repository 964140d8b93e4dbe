//! The stored forms, and what writing them costs.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use super::{Form, Head, PlanStore, PlanWrite, SHARDS, Shard, StorageLimits, shard_of};
use crate::election::record::Version;
use crate::placement::demand::MAX_ELECTED_ADDRESSES;
use crate::placement::plan::{Entry, Node, Phase, Plan, WHOLE_PLAN_ADDRESSES};
use crate::placement::report::{Epoch, Stored};
use crate::placement::tests::address;
use vipcast_base::vip::FenceAttributes;
use vipcast_wire::bgp::Origin;

const MAX_ANNOTATION: usize = 255 * 1024;
const TINY: StorageLimits = StorageLimits { max_whole_entries: 4, max_completed_changes: 2, budget: 600 };

/// The Leases, and a node that watches them.
struct Api {
    store: PlanStore,
    head: Option<String>,
    shards: BTreeMap<usize, String>,
    version: usize,
    /// The size of each write.
    writes: Vec<usize>,
}

impl Api {
    fn new(limits: StorageLimits) -> Self {
        Self { store: PlanStore::new(limits), head: None, shards: BTreeMap::new(), version: 0, writes: Vec::new() }
    }

    fn stored<T>(&mut self, text: &str, value: T) -> Stored<T> {
        self.version += 1;
        self.writes.push(text.len());
        Stored { version: Version(self.version.to_string()), value }
    }

    fn write_shards(&mut self, write: &PlanWrite) {
        for shard in &write.shards {
            let lease = self.stored(&shard.text, Shard::decode(&shard.text).map(Arc::new));
            self.store.observe_shard(shard.slot, Some(lease));
            self.shards.insert(shard.slot, shard.text.clone());
        }
    }

    fn write_head(&mut self, write: &PlanWrite) {
        let text = write.head.encode();
        let lease = self.stored(&text, Head::decode(&text));
        self.store.observe_head(Some(lease));
        self.head = Some(text);
    }

    fn prepare(&self, plan: &Plan) -> PlanWrite {
        self.store.write(plan, plan.revision + 1, self.store.form_for(plan))
    }

    /// Stores an edit of the plan, without the maintenance that follows.
    fn change(&mut self, edit: impl FnOnce(&mut Plan)) {
        let mut plan = self.store.base().cloned().unwrap_or_default();
        edit(&mut plan);
        let write = self.prepare(&plan);
        self.write_shards(&write);
        self.write_head(&write);
        assert!(self.store.plan() == Some(&write.plan));
    }

    fn maintain(&mut self) {
        while self.store.plan().is_some_and(|plan| !self.store.is_up_to_date(plan, self.store.form_for(plan))) {
            self.change(|_| {});
        }
    }

    /// What a process finds that starts now.
    fn list(&self) -> PlanStore {
        let version = Version(String::new());
        let lease = |text: &str| Stored { version: version.clone(), value: Shard::decode(text).map(Arc::new) };
        let mut store = PlanStore::new(self.store.limits);
        store.replace_shards(self.shards.iter().map(|(slot, text)| (*slot, lease(text))).collect());
        store.observe_head(
            self.head.as_ref().map(|text| Stored { version: version.clone(), value: Head::decode(text) }),
        );
        store
    }
}

fn prepended(prepend: u8) -> FenceAttributes {
    FenceAttributes { prepend, ..FenceAttributes::BEST }
}

fn entry(owner: &str, phase: Phase) -> Entry {
    Entry { owner: owner.into(), term: 1_790_000_000, fence: prepended(12), needs_probe: false, phase }
}

/// An API with a plan that gives all addresses to `n1`.
fn settled(limits: StorageLimits, addresses: usize) -> Api {
    let mut api = Api::new(limits);
    api.change(|plan| {
        plan.epochs = [("n1".into(), Epoch(11)), ("n2".into(), Epoch(22))].into();
        plan.entries = (0..addresses).map(|number| (address(number), entry("n1", Phase::Settled))).collect();
    });
    api.maintain();
    api.writes.clear();
    api
}

const WHOLE: &str = concat!(
    r#"{"revision":9,"barrier":1,"suspended":false,"large":false,"nodes":[["n1",11],["n2",22]],"stranded":["n2"],"#,
    r#""addresses":["10.0.0.1 0 1790000000 12","10.0.0.2 1 1790000001 0 probe starting 8","#,
    r#""10.0.0.3 0 1790000002 0 offered 9 1","10.0.0.4 1 1790000003 9 moving 7 0","#,
    r#""2001:db8::5 1 1790000004 0 releasing 6"]}"#,
);

#[test]
fn the_stored_format_is_stable() {
    let head = Head::decode(WHOLE).unwrap();
    let phase = Phase::Moving { since: 7, from: "n1".into() };
    let moving = Entry { owner: "n2".into(), term: 1_790_000_003, fence: prepended(9), needs_probe: false, phase };
    assert_eq!(head.plan.entries[&IpAddr::from([10, 0, 0, 4])], moving);
    assert_eq!(head.encode(), WHOLE);
}

#[test]
fn origins_are_stored_beside_the_lines_that_older_releases_read() {
    let text = WHOLE.replace("]}", r#"],"origins":"?ie"}"#);
    let head = Head::decode(&text).unwrap();
    let origins: Vec<Origin> = head.plan.entries.values().map(|entry| entry.fence.origin).collect();
    assert_eq!(origins, [Origin::Incomplete, Origin::Igp, Origin::Egp, Origin::Igp, Origin::Igp]);
    assert_eq!(head.encode(), text);

    let shard = SHARD.replace("]}", r#"],"origins":"e"}"#);
    let entries = Shard::decode(&shard).unwrap().entries;
    assert_eq!(entries[&IpAddr::from([10, 0, 0, 1])].fence, FenceAttributes { origin: Origin::Egp, ..prepended(12) });
    assert_eq!(Shard::encode(7, &entries.iter().map(|(address, entry)| (*address, entry)).collect()), shard);
}

#[test]
fn meds_are_stored_beside_the_lines_too() {
    let meds = |text: &str| {
        let head = Head::decode(&WHOLE.replace("]}", &format!(r#"],"meds":"{text}"}}"#))).unwrap();
        (head.plan.entries.values().map(|entry| entry.fence.med).collect::<Vec<_>>(), head.encode())
    };
    let stored = WHOLE.replace("]}", r#"],"meds":"8-0"}"#);
    assert_eq!(meds("8-0"), (vec![Some(8), None, Some(0), None, None], stored));
    assert_eq!(meds("9x "), (vec![None; 5], WHOLE.to_owned()));
}

#[test]
fn the_term_of_removed_entries_is_an_optional_field_in_both_forms() {
    let text = WHOLE.replace(r#""addresses""#, r#""removedTerm":1790000009,"addresses""#);
    let head = Head::decode(&text).unwrap();
    assert_eq!((head.plan.removed_term, head.encode()), (Some(1_790_000_009), text.clone()));

    let too_high = text.replace("1790000009", &u64::MAX.to_string());
    assert_eq!(Head::decode(&too_high).unwrap().plan.removed_term, Some(u32::MAX.into()));

    let mut sharded = settled(TINY, 8);
    sharded.change(|plan| plan.removed_term = Some(7));
    assert_eq!((sharded.list().form(), sharded.list().plan().unwrap().removed_term), (Form::Sharded, Some(7)));
}

#[test]
fn the_replaced_fences_are_an_optional_field_in_both_forms() {
    let fence = FenceAttributes { prepend: 9, origin: Origin::Egp, med: Some(4) };
    let of_first_node = |plan: &Plan| BTreeMap::from([(plan.epochs.keys().next().unwrap().clone(), fence)]);
    let field = r#""replacedFences":[[{"prepend":9,"origin":"egp","med":4},[0]]],"addresses""#;
    let text = WHOLE.replace(r#""addresses""#, field);
    let head = Head::decode(&text).unwrap();
    assert_eq!(head.plan.replaced_fences, of_first_node(&head.plan));
    assert_eq!(head.encode(), text);

    let unknown_owner = text.replace("[0]]]", "[99]]]");
    assert_eq!(Head::decode(&unknown_owner).unwrap().encode(), WHOLE);

    let mut sharded = settled(TINY, 8);
    sharded.change(|plan| plan.replaced_fences = of_first_node(plan));
    let store = sharded.list();
    let plan = store.plan().unwrap();
    assert_eq!((store.form(), &plan.replaced_fences), (Form::Sharded, &of_first_node(plan)));
}

#[test]
fn a_damaged_plan_is_rejected_whole() {
    for (good, bad) in [("10.0.0.1 0", "10.0.0.1 2"), ("starting", "sleeping"), ("1790000000", "9790000000")] {
        assert_eq!(Head::decode(&WHOLE.replace(good, bad)), None, "{bad}");
    }
}

const SHARD: &str = r#"{"revision":7,"nodes":["n1"],"addresses":["10.0.0.1 0 1790000000 12"]}"#;

#[test]
fn the_sharded_format_is_stable() {
    let addresses = ["10.0.0.1", "10.0.0.2", "2001:db8::5"].map(|text| text.parse().unwrap());
    assert_eq!(addresses.map(shard_of), [28, 18, 2]);
    let mut digests = ["null"; SHARDS];
    digests[shard_of(addresses[0])] = "9526396356521147649";
    let text = [
        r#"{"revision":9,"barrier":10,"suspended":false,"large":false,"nodes":[],"stranded":["(sharded)"],"addresses":[],"#,
        r#""sharded":{"revision":9,"barrier":0,"suspended":false,"large":false,"nodes":[["n1",11]],"stranded":[],"#,
        r#""addresses":["10.0.0.2 0 1790000000 12 starting 9"],"removed":["2001:db8::5"],"shards":["#,
        &digests.join(","),
        "]}}",
    ]
    .concat();
    assert_eq!(Head::decode(&text).unwrap().encode(), text);

    let api = Api { head: Some(text), shards: [(5, SHARD.to_owned())].into(), ..Api::new(TINY) };
    let expected =
        [(addresses[0], entry("n1", Phase::Settled)), (addresses[1], entry("n1", Phase::Starting { since: 9 }))];
    assert_eq!(api.list().plan().unwrap().entries, expected.clone().into());
    assert_eq!(Shard::encode(7, &[(expected[0].0, &expected[0].1)].into()), SHARD);
}

/// The fields that every head must have. They must not follow changes of the current form.
#[derive(Serialize, Deserialize)]
struct RequiredFields {
    revision: u64,
    barrier: u64,
    suspended: bool,
    large: bool,
    nodes: Vec<(String, u64)>,
    stranded: Vec<String>,
    addresses: Vec<String>,
}

fn read_required_fields(text: &str) -> Head {
    let fields: RequiredFields = serde_json::from_str(text).unwrap();
    Head::decode(&serde_json::to_string(&fields).unwrap()).unwrap()
}

#[test]
fn the_required_fields_hold_a_small_plan_and_the_placeholder_of_a_sharded_one() {
    let small = settled(StorageLimits::DEFAULT, 256);
    assert_eq!(read_required_fields(small.head.as_ref().unwrap()), Head::whole(small.store.plan().unwrap().clone()));
    assert_eq!(small.shards.len(), 0);

    let large = settled(StorageLimits::DEFAULT, 257);
    let revision = large.store.plan().unwrap().revision;
    let seen = read_required_fields(large.head.as_ref().unwrap()).plan;
    assert_eq!((seen.revision, seen.barrier, seen.entries.len()), (revision, revision + 1, 0));
}

fn longest_entry(number: usize) -> (IpAddr, Entry) {
    let last = 0x1000 + u16::try_from(number).unwrap();
    let address = Ipv6Addr::new(0x2001, 0x1db8, 0xffff, 0xffff, 0xffff, 0xffff, 0xffff, last).into();
    (address, entry(&long_name(number % 500), Phase::Offered { since: 999_999, to: long_name(499) }))
}

fn long_name(number: usize) -> Node {
    format!("{number:0>40}").into()
}

fn longest_plan(addresses: usize) -> Plan {
    let epochs = (0..500).map(|number| (long_name(number), Epoch(1_790_000_000_000))).collect();
    let fences = (0..135).map(|prepend| FenceAttributes { prepend, origin: Origin::Incomplete, med: Some(8) });
    Plan {
        epochs,
        removed_term: Some(u32::MAX.into()),
        replaced_fences: (0..500).map(long_name).zip(fences.cycle()).collect(),
        entries: (0..addresses).map(longest_entry).collect(),
        ..Plan::default()
    }
}

#[test]
fn the_largest_whole_plan_fits_in_an_annotation() {
    let size = Head::whole(longest_plan(WHOLE_PLAN_ADDRESSES)).encode().len();
    assert!(size < MAX_ANNOTATION, "{size}");
}

#[test]
fn every_lease_of_the_largest_plan_fits_in_an_annotation() {
    let mut api = Api::new(StorageLimits::DEFAULT);
    api.change(|plan| *plan = longest_plan(MAX_ELECTED_ADDRESSES));
    assert!(api.writes.iter().all(|size| *size < MAX_ANNOTATION), "{:?}", api.writes);
}

#[test]
fn a_failover_of_2000_addresses_takes_one_write() {
    let mut api = settled(StorageLimits::DEFAULT, 2000);
    let phase = Phase::Starting { since: 9 };
    api.change(|plan| plan.entries = (0..2000).map(|number| (address(number), entry("n2", phase.clone()))).collect());
    api.maintain();
    assert_eq!(api.writes.len(), 1);
}

#[test]
fn a_new_service_costs_a_few_kilobytes_at_any_size() {
    const ADDED: usize = 100;
    let [small, large] = [500, MAX_ELECTED_ADDRESSES - ADDED].map(|addresses| {
        let mut api = settled(StorageLimits::DEFAULT, addresses);
        for number in addresses..addresses + ADDED {
            for phase in [Phase::Starting { since: 9 }, Phase::Settled] {
                api.change(|plan| drop(plan.entries.insert(address(number), entry("n2", phase))));
                api.maintain();
            }
        }
        api.writes.iter().sum::<usize>() / ADDED
    });
    println!("bytes per Service: {small} {large}");
    assert!(large < 12_000 && large < small * 2, "{small} {large}");
}

#[test]
fn a_deposed_coordinator_does_not_overwrite_the_shards_of_its_successor() {
    let mut api = settled(TINY, 40);
    let reassigned = |owner| {
        let entries = (0..40).map(|number| (address(number), entry(owner, Phase::Starting { since: 9 }))).collect();
        Plan { entries, ..api.store.plan().unwrap().clone() }
    };
    let [successor, deposed] = ["n2", "n1"].map(reassigned);

    // It has seen the successor's shards, so its writes of them would not conflict, but it has not seen the head.
    let successor = api.prepare(&successor);
    api.write_shards(&successor);
    let deposed = api.prepare(&deposed);
    api.write_head(&successor);
    api.write_shards(&deposed);
    assert!(!deposed.shards.is_empty());
    assert_eq!(api.list().plan(), Some(&successor.plan));
}

#[test]
fn shards_that_are_deleted_before_their_head_is_written_are_not_lost() {
    let mut api = settled(TINY, 40);
    let entries = (0..40).map(|number| (address(number), entry("n2", Phase::Settled))).collect();
    let write = api.prepare(&Plan { entries, ..api.store.plan().unwrap().clone() });
    api.write_shards(&write);
    for shard in &write.shards {
        api.shards.remove(&shard.slot);
        api.store.observe_shard(shard.slot, None);
    }
    api.write_head(&write);
    api.maintain();
    assert_eq!(api.list().plan().unwrap().entries, write.plan.entries);
}

#[test]
fn the_copies_that_failed_attempts_leave_do_not_use_up_the_slots() {
    let mut api = settled(TINY, 3);
    for owner in ["n2", "n1"] {
        let entries = (0..100).map(|number| (address(number), entry(owner, Phase::Settled))).collect();
        let plan = Plan { entries, ..api.store.plan().unwrap().clone() };
        for _ in 0..12 {
            api.write_shards(&api.prepare(&plan));
        }
        api.change(|stored| stored.clone_from(&plan));
        api.maintain();
        assert_eq!(api.list().plan().unwrap().entries, plan.entries);
    }
}

#[test]
fn a_coordinator_that_lacks_a_shard_does_not_continue_an_earlier_plan() {
    let mut api = settled(TINY, 40);
    let mut lagging = api.list();
    let earlier = lagging.plan().cloned();
    api.change(|plan| plan.entries = (0..40).map(|number| (address(number), entry("n2", Phase::Settled))).collect());
    let revision = api.store.plan().unwrap().revision;

    let value = Head::decode(api.head.as_ref().unwrap());
    for head in [Some(Stored { version: Version("late".to_owned()), value }), None] {
        lagging.observe_head(head);
        let base = lagging.base().unwrap();
        assert_eq!((base.barrier, base.entries.len()), (revision + 1, 0));
        assert_eq!(lagging.plan(), earlier.as_ref());
    }
}

#[test]
fn a_new_process_reads_what_was_written_after_any_change_or_deletion() {
    for seed in 0..3 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut api = settled(TINY, 3);
        for term in 0..60 {
            let slot = random.random_range(0..SHARDS);
            if random.random_bool(0.3) && api.shards.remove(&slot).is_some() {
                api.store.observe_shard(slot, None);
            }
            if random.random_bool(0.1) {
                api.store.observe_head(None);
            }
            let density = [0.02, 0.5, 0.9][random.random_range(0..3)];
            let share = [0.03, 0.2, 1.0][random.random_range(0..3)];
            api.change(|plan| {
                for number in 0..50 {
                    let new = random.random_bool(density).then(|| Entry { term, ..entry("n2", Phase::Settled) });
                    if random.random_bool(share) {
                        plan.entries.put(address(number), new);
                    }
                }
            });
            assert_eq!(api.list().plan(), api.store.plan(), "seed {seed}");
            api.maintain();
            assert_eq!(api.list().plan(), api.store.plan(), "seed {seed}");
        }
        assert!(api.shards.len() <= SHARDS * 2, "{}", api.shards.len());
    }
}
