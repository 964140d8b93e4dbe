//! Reads the member Leases, plans and shards that earlier builds wrote.

use std::net::{IpAddr, Ipv4Addr};

use super::*;
use vipcast_base::vip::{FenceAttributes, Peering};
use vipcast_ownership_core::placement::plan::{Entry, Phase, Plan};
use vipcast_ownership_core::placement::report::{Attachment, Epoch, OriginSource, Profile, Progress};
use vipcast_ownership_core::placement::storage::{PlanStore, StorageLimits, shard_of};
use vipcast_settings::testing::config;
use vipcast_wire::bgp::Origin;

fn records() -> Records {
    let config = config(&[("services", "true"), ("leaderElection", "true")], &[]);
    let lease = LeaseConfig { name: "plndr-svcs-lock".to_owned(), ..config.election.unwrap() };
    Records::new(&lease, &config.services.unwrap())
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// An active member, without its heartbeat addresses.
fn member(instance: &str, epoch: u64, profile: Profile, progress: Progress) -> Report {
    Report {
        node: instance[..2].to_owned(),
        instance: instance.to_owned(),
        epoch: Epoch(epoch),
        state: MemberState::Active,
        duration_seconds: 5,
        profile,
        progress,
        contact: None,
        group: None,
        cell: None,
        patience: None,
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of samples")]
fn stored_members_are_read_whole() {
    let subnets = [(ip("10.77.0.0"), 24), (ip("fd77::"), 64)].into();
    let links = vec![Attachment { names: vec!["eth0".to_owned()], has_carrier: true, subnets }];
    let arp = Profile { interface: "eth0".to_owned(), links, ..Profile::default() };
    let peering = Peering { local_as: 65000, router_as: [65001].into(), ..Peering::default() };
    let bgp = Profile {
        asn: Some(65000),
        peering: Some(peering.clone()),
        stale_seconds: 60,
        reads_shards: true,
        ..Profile::default()
    };
    let planned = Profile { origin: Some(OriginSource::Plan), ..bgp.clone() };
    let peering = Peering { router_ids: [Ipv4Addr::new(10, 77, 0, 1)].into(), ..peering };
    let identified = Profile { peering: Some(peering), ..planned.clone() };
    let only_agent = Profile {
        impairments: [Impairment::NoProxy].into(),
        reads_shards: true,
        lacks_session: true,
        has_only_agent: true,
        ..arp.clone()
    };
    let ipv4_link =
        Attachment { names: vec!["eth0".to_owned()], has_carrier: true, subnets: [(ip("10.77.0.0"), 24)].into() };
    let applied = |applied| Progress { applied, ..Progress::default() };
    let pending = Progress { is_withdrawn: true, pending: [ip("10.88.1.1")].into(), ..applied(2) };
    let cases = [
        (
            include_str!("../../../../tests/golden/stored/3-member.json"),
            member(
                "n1/p19209e227e1094f2.10fecf8db806.d51c1d4ee827",
                1799163050196,
                Profile { impairments: [Impairment::Drained].into(), ..arp },
                applied(3),
            ),
        ),
        (
            include_str!("../../../../tests/golden/stored/4-member.json"),
            member("n1/p5c23cd2cd5e62785.8ae81477b871.d51c1d4ee827", 1799164252979, bgp, applied(6)),
        ),
        (
            include_str!("../../../../tests/golden/stored/5-member.json"),
            member("n1/p80cb3c1c29522a65.ee2278475ff9.d51c1d4ee827", 1799164549910, planned, pending.clone()),
        ),
        (
            include_str!("../../../../tests/golden/stored/7-member.json"),
            Report {
                state: MemberState::Idle,
                ..member(
                    "n1/p2307f6374670b2ab.40841d13d4a5.d51c1d4ee827",
                    1799173209155,
                    identified.clone(),
                    Progress { is_withdrawn: true, ..applied(12) },
                )
            },
        ),
        (
            include_str!("../../../../tests/golden/stored/7-member-agent.json"),
            member(
                "n1/p970ba6f49eb9e6db.cbddd714137f.d51c1d4ee827",
                1799173464057,
                Profile { links: vec![ipv4_link], ..only_agent.clone() },
                applied(0),
            ),
        ),
        (
            include_str!("../../../../tests/golden/stored/8-member.json"),
            member("n1/p9a45ab0438f7c3d3.cbddd714137f.d51c1d4ee827", 1799162901491, identified, pending),
        ),
        (
            include_str!("../../../../tests/golden/stored/8-member-agent.json"),
            Report {
                state: MemberState::Idle,
                ..member("n1/p627bc610bdb8ceba.cbddd714137f.d51c1d4ee827", 1799162989490, only_agent, applied(0))
            },
        ),
    ];
    for (sample, expected) in cases {
        let lease: Lease = serde_json::from_str(sample).unwrap();
        let report = records().observed_lease(&lease).unwrap().report.value;
        // Other modules own the fields of the contact, the group and the patience, so only their text is compared.
        assert_eq!(serde_json::to_string(&report).ok().as_deref(), annotation(&lease, REPORT));
        assert_eq!(Report { contact: None, group: None, patience: None, ..report }, expected);
    }
}

/// The plan of a node that lists these Leases.
fn read_plan(samples: &[&str]) -> Plan {
    let leases: Vec<Lease> = samples.iter().map(|sample| serde_json::from_str(sample).unwrap()).collect();
    let WatchEvent::List { plan, shards, .. } = records().list_event(WatchScope::All, &leases) else {
        panic!("a list yields a list event")
    };
    let mut store = PlanStore::new(StorageLimits::DEFAULT);
    store.replace_shards(shards);
    store.observe_head(plan);
    store.plan().unwrap().clone()
}

fn plan(revision: u64, epochs: &[(&str, u64)], entries: impl IntoIterator<Item = (IpAddr, Entry)>) -> Plan {
    let epochs = epochs.iter().map(|&(node, epoch)| (node.into(), Epoch(epoch))).collect();
    Plan { revision, epochs, entries: entries.into_iter().collect(), ..Plan::default() }
}

fn entry(address: &str, owner: &str, term: u64, fence: FenceAttributes, phase: Phase) -> (IpAddr, Entry) {
    (ip(address), Entry { owner: owner.into(), term, fence, needs_probe: false, phase })
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of samples")]
fn stored_plans_are_read_whole() {
    let plain = FenceAttributes::BEST;
    let fence = |prepend, origin, med| FenceAttributes { prepend, origin, med };
    let moving = Phase::Moving { since: 16, from: "n1".into() };
    let offered = Phase::Offered { since: 15, to: "n2".into() };
    let (address, starting) = entry("10.77.0.100", "n1", 1799163054, plain, Phase::Starting { since: 2 });
    let cases = [
        (
            include_str!("../../../../tests/golden/stored/3-plan-probe.json"),
            plan(2, &[("n1", 1799163050196)], [(address, Entry { needs_probe: true, ..starting })]),
        ),
        (
            include_str!("../../../../tests/golden/stored/3-plan.json"),
            plan(
                16,
                &[("n1", 1799163050196), ("n2", 1799163050197), ("n3", 1799163050184)],
                [
                    entry("10.77.0.100", "n2", 1799163063, plain, moving.clone()),
                    entry("10.77.0.110", "n2", 1799163060, plain, Phase::Settled),
                    entry("10.77.0.157", "n3", 1799163059, plain, Phase::Settled),
                    entry("fd77::100", "n2", 1799163063, plain, moving),
                    entry("fd77::151", "n3", 1799163059, plain, Phase::Settled),
                ],
            ),
        ),
        (
            include_str!("../../../../tests/golden/stored/5-plan.json"),
            plan(
                10,
                &[("n1", 1799164592046), ("n3", 1799164592100)],
                [
                    entry(
                        "10.88.1.1",
                        "n1",
                        1799164596,
                        fence(0, Origin::Incomplete, None),
                        Phase::Releasing { since: 10 },
                    ),
                    entry("10.88.1.2", "n1", 1799164600, fence(0, Origin::Egp, None), Phase::Settled),
                    entry("10.88.1.3", "n3", 1799164597, fence(0, Origin::Incomplete, None), Phase::Settled),
                ],
            ),
        ),
        (
            include_str!("../../../../tests/golden/stored/6-plan.json"),
            Plan {
                removed_term: Some(1799173182),
                replaced_fences: [("n1".into(), fence(2, Origin::Igp, Some(5)))].into(),
                ..plan(
                    23,
                    &[("n1", 1799173210385), ("n2", 1799173215231)],
                    [
                        entry("10.88.1.1", "n2", 1799173219, fence(2, Origin::Igp, Some(6)), Phase::Settled),
                        entry("10.88.1.2", "n1", 1799173214, fence(4, Origin::Incomplete, Some(7)), Phase::Settled),
                        entry("10.88.1.3", "n1", 1799173214, fence(3, Origin::Egp, Some(5)), Phase::Settled),
                    ],
                )
            },
        ),
        (
            include_str!("../../../../tests/golden/stored/8-plan.json"),
            Plan {
                removed_term: Some(1799162909),
                replaced_fences: [("n1".into(), fence(3, Origin::Egp, Some(7)))].into(),
                ..plan(
                    15,
                    &[("n1", 1799162901491), ("n2", 1799162925197), ("n3", 1799162901594)],
                    [
                        entry("10.88.1.1", "n1", 1799162906, fence(4, Origin::Incomplete, Some(8)), offered.clone()),
                        entry("10.88.1.2", "n1", 1799162915, fence(4, Origin::Incomplete, Some(7)), offered),
                        entry("10.88.1.3", "n3", 1799162908, fence(4, Origin::Incomplete, Some(8)), Phase::Settled),
                    ],
                )
            },
        ),
    ];
    for (sample, expected) in cases {
        assert_eq!(read_plan(&[sample]), expected);
    }
}

#[test]
fn a_stored_plan_is_assembled_from_its_head_and_shard() {
    // The shard has its first 258 addresses of 10.89.0.0/16. The head removes the first of them, and adds another.
    let network = (0..=u16::MAX).map(u16::to_be_bytes).map(|[high, low]| IpAddr::from([10, 89, high, low]));
    let addresses = network.filter(|address| shard_of(*address) == 0).take(258).skip(1);
    let settled = |address: &str, term| entry(address, "n1", term, FenceAttributes::BEST, Phase::Settled);
    let mut entries = vec![settled("10.88.1.1", 1799164268)];
    entries.extend(addresses.map(|address| settled(&address.to_string(), 1799164253)));

    let samples = [
        include_str!("../../../../tests/golden/stored/4-plan-head.json"),
        include_str!("../../../../tests/golden/stored/4-plan-shard.json"),
    ];
    assert_eq!(read_plan(&samples), plan(7, &[("n1", 1799164252979)], entries));
}
