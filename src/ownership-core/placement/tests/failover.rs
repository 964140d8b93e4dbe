//! Early takeover and holdover of Service addresses.

mod large;

use std::time::Duration;

use super::super::demand::Demand;
use super::super::plan::Phase;
use super::super::report::Impairment;
use super::cluster::{Cluster, STEP};
use super::{SECOND, SETTLE, Strategy, address, demand, on, owners, running};
use crate::liveness::AnnounceMode;
use crate::liveness::tests::network::Network;

/// A cluster with heartbeats, in which every owner has named its successors.
fn monitored(nodes: usize, announce_mode: AnnounceMode, demands: Vec<Demand>) -> Cluster {
    let mut cluster = Cluster::new(nodes, Strategy::Spread, demands);
    cluster.network = Some((Network::new(nodes, 0), announce_mode));
    cluster.start_all();
    cluster.run(SETTLE * 2);
    cluster.downtime.clear();
    cluster
}

fn set_outage(cluster: &mut Cluster, is_down: bool, time: Duration) {
    cluster.nodes.iter_mut().for_each(|node| node.is_cut_off = is_down);
    cluster.run(time);
}

fn longest_downtime(cluster: &Cluster) -> Duration {
    cluster.downtime.values().copied().max().unwrap_or_default()
}

#[test]
fn the_addresses_of_an_owner_that_loses_power_move_within_a_second() {
    for (nodes, announce_mode) in
        [(2, AnnounceMode::Arp), (3, AnnounceMode::Arp), (3, AnnounceMode::Bgp), (20, AnnounceMode::Arp)]
    {
        let mut cluster = monitored(nodes, announce_mode, (0..6).map(demand).collect());
        let failed = owners(&cluster).into_iter().flatten().find(|node| *node != cluster.coordinator()).unwrap();
        cluster.power_off(failed);
        cluster.run(SETTLE);
        let downtime = longest_downtime(&cluster);
        assert!(!downtime.is_zero() && downtime < SECOND, "{nodes} {announce_mode:?}: {downtime:?}");
    }
}

#[test]
fn a_new_coordinator_completes_the_failover_of_a_large_plan() {
    for announce_mode in [AnnounceMode::Arp, AnnounceMode::Bgp] {
        let mut cluster = Cluster::new(2, Strategy::Pack, (0..9).map(demand).collect());
        cluster.limits = super::shards::TINY;
        cluster.network = Some((Network::new(2, 0), announce_mode));
        cluster.start_all();
        cluster.run(SETTLE * 2);
        assert_eq!(owners(&cluster), [Some(0); 9]);

        // It gets the Services lease while its revocation is under way.
        cluster.downtime.clear();
        cluster.latency = STEP * 5;
        cluster.power_off(0);
        cluster.run(SECOND / 2);
        cluster.stop(0);
        cluster.run(SETTLE);
        assert_eq!(owners(&cluster), [Some(1); 9]);
        assert!(longest_downtime(&cluster) < SECOND * 5 / 4, "{:?}", cluster.downtime);
        assert!(cluster.agent(1).plan().unwrap().entries.values().all(|entry| entry.phase == Phase::Settled));
    }
}

#[test]
fn watches_that_die_with_the_owner_are_replaced_at_once() {
    let mut cluster = monitored(3, AnnounceMode::Arp, (0..6).map(demand).collect());
    cluster.nodes.iter_mut().for_each(|node| node.has_dead_watch = true);
    cluster.power_off((cluster.coordinator() + 1) % 3);
    cluster.run(SETTLE);
    assert!(longest_downtime(&cluster) < SECOND * 5 / 4, "{:?}", cluster.downtime);
}

#[test]
fn an_api_outage_of_any_length_costs_nothing_and_moves_nothing() {
    for (nodes, announce_mode) in [
        (1, AnnounceMode::Bgp),
        (3, AnnounceMode::Arp),
        (3, AnnounceMode::Bgp),
        (5, AnnounceMode::Bgp),
        (20, AnnounceMode::Bgp),
    ] {
        for seconds in [5, 40] {
            let mut cluster = monitored(nodes, announce_mode, (0..nodes.max(2) - 1).map(demand).collect());
            let before = owners(&cluster);
            set_outage(&mut cluster, true, SECOND * seconds);
            set_outage(&mut cluster, false, SECOND * 6);
            assert_eq!(
                (owners(&cluster), longest_downtime(&cluster)),
                (before, Duration::ZERO),
                "{nodes} {announce_mode:?}"
            );
        }
    }
}

#[test]
fn a_new_owner_in_holdover_keeps_its_preference_until_the_stale_route_has_expired() {
    let mut cluster = monitored(3, AnnounceMode::Bgp, vec![demand(0)]);
    cluster.nodes.iter_mut().for_each(|node| node.profile.stale_seconds = 18);
    cluster.power_off(owners(&cluster)[0].unwrap());
    // The owner may have been the coordinator, which the model replaces by the lease timer.
    cluster.run(SECOND * 8);
    assert_eq!(cluster.prepends(address(0)), [9]);
    set_outage(&mut cluster, true, SECOND * 9);
    assert_eq!(cluster.prepends(address(0)), [9]);
    // Routers beyond the node's own can keep the route for much longer.
    cluster.run(SECOND * 580);
    assert_eq!(cluster.prepends(address(0)), [9]);
    cluster.run(SECOND * 15);
    assert_eq!(cluster.prepends(address(0)), [15]);
}

#[test]
fn nothing_moves_if_all_owners_lose_their_path_and_the_api_stays() {
    for first in 0..3 {
        let mut cluster = monitored(3, AnnounceMode::Bgp, (0..3).map(demand).collect());
        let before = owners(&cluster);
        for index in [first, (first + 1) % 3, (first + 2) % 3] {
            cluster.network.as_mut().unwrap().0.hosts[index].is_unplugged = true;
            cluster.run(if index == first { STEP * 5 } else { Duration::ZERO });
        }
        cluster.run(SECOND);
        cluster.nodes.iter_mut().for_each(|node| node.profile.impairments = [Impairment::Disconnected].into());
        cluster.run(SECOND * 5);
        assert_eq!(owners(&cluster), before, "{first}");
    }
}

/// Makes the links of `nodes` drop all frames, until their health checks have found that out.
fn unplug(cluster: &mut Cluster, nodes: &[usize]) {
    for &index in nodes {
        cluster.network.as_mut().unwrap().0.hosts[index].is_unplugged = true;
    }
    cluster.run(SECOND * 3 / 5);
    for &index in nodes {
        let has_outage = cluster.network.as_ref().unwrap().0.hosts[index].evidence.outage().is_some();
        cluster.nodes[index].profile.impairments = has_outage.then_some(Impairment::Disconnected).into_iter().collect();
    }
}

/// Three nodes, of which the last has no address.
fn with_idle_node(announce_mode: AnnounceMode) -> Cluster {
    let cluster = monitored(3, announce_mode, vec![demand(0), demand(1)]);
    assert_eq!(owners(&cluster), [Some(1), Some(0)]);
    cluster
}

fn planned_owners(cluster: &Cluster) -> Vec<&str> {
    let entries = cluster.plan.as_ref().unwrap().value.entries.values();
    entries.filter_map(|entry| entry.destination()).map(|node| &**node).collect()
}

#[test]
fn a_node_that_cannot_report_that_all_links_are_dead_gets_no_address() {
    for announce_mode in [AnnounceMode::Arp, AnnounceMode::Bgp] {
        let mut cluster = with_idle_node(announce_mode);
        cluster.nodes[2].is_cut_off = true;
        unplug(&mut cluster, &[0, 1, 2]);
        for _ in 0..20 {
            cluster.run(SECOND / 2);
            assert_eq!(planned_owners(&cluster), ["n1", "n0"], "{announce_mode:?}");
        }
    }
}

#[test]
fn a_process_that_starts_just_after_all_links_have_died_gets_no_address() {
    let mut cluster = with_idle_node(AnnounceMode::Arp);
    cluster.kill(2);
    cluster.network.as_mut().unwrap().0.hosts[2].is_unplugged = true;
    cluster.start(2, false);
    unplug(&mut cluster, &[0, 1, 2]);
    for _ in 0..40 {
        cluster.run(SECOND / 2);
        assert_eq!(planned_owners(&cluster), ["n1", "n0"]);
    }
}

#[test]
fn a_node_whose_path_works_gets_the_addresses_of_two_whose_links_are_dead() {
    let mut cluster = with_idle_node(AnnounceMode::Arp);
    unplug(&mut cluster, &[0, 1]);
    cluster.run(SECOND * 4);
    assert_eq!(planned_owners(&cluster), ["n2", "n2"]);
}

#[test]
fn a_route_is_not_held_over_while_other_nodes_have_the_api() {
    let mut cluster = monitored(3, AnnounceMode::Bgp, (0..3).map(demand).collect());
    let cut_off = (cluster.coordinator() + 1) % 3;
    cluster.nodes[cut_off].is_cut_off = true;
    cluster.run(SECOND * 6);
    assert!(owners(&cluster).iter().all(|owner| owner.is_some_and(|node| node != cut_off)));
}

#[test]
fn successors_replace_owners_that_fail_during_an_api_outage_and_keep_their_addresses() {
    let demands = (0..6).map(demand).chain([on(&[0, 1], demand(6)), on(&[0, 2], demand(7))]).collect::<Vec<_>>();
    for (failed, has_late_renewal) in (0..3).flat_map(|failed| [(failed, false), (failed, true)]) {
        let mut cluster = monitored(3, AnnounceMode::Arp, demands.clone());
        set_outage(&mut cluster, true, SECOND * 8);
        cluster.power_off(failed);
        cluster.run(SECOND * 10);
        let during = owners(&cluster);
        assert!(during.iter().all(Option::is_some) && longest_downtime(&cluster) < SECOND, "{failed}: {during:?}");
        cluster.downtime.clear();
        if has_late_renewal {
            cluster.store_late_renewal(failed);
        }
        set_outage(&mut cluster, false, SECOND * 8);
        let after = (owners(&cluster), longest_downtime(&cluster));
        assert_eq!(after, (during, Duration::ZERO), "{failed} {has_late_renewal}");
    }
}

#[test]
fn a_substitute_keeps_its_addresses_whichever_node_reaches_the_api_first() {
    for (failed, first) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let mut cluster = monitored(3, AnnounceMode::Arp, (0..3).map(demand).collect());
        set_outage(&mut cluster, true, SECOND * 2);
        cluster.power_off(failed);
        cluster.run(SECOND);
        let during = owners(&cluster);
        cluster.downtime.clear();
        cluster.nodes[first].is_cut_off = false;
        cluster.run(SECOND / 2);
        set_outage(&mut cluster, false, SECOND * 8);
        assert_eq!((owners(&cluster), longest_downtime(&cluster)), (during, Duration::ZERO), "{failed} {first}");
    }
}

#[test]
fn an_owner_that_returns_during_an_api_outage_does_not_take_its_addresses_back() {
    for (failed, is_restarted) in (0..3).flat_map(|failed| [(failed, false), (failed, true)]) {
        // How long the owner is away, and how long the outage lasts after its return.
        for (away, rest) in [(1200, 0), (1200, 3000), (7000, 60)] {
            let case = format!("{failed} {is_restarted} {away} {rest}");
            let mut cluster = monitored(3, AnnounceMode::Arp, (0..6).map(demand).collect());
            set_outage(&mut cluster, true, SECOND);
            if is_restarted {
                cluster.power_off(failed);
            } else {
                cluster.network.as_mut().unwrap().0.hosts[failed].is_unplugged = true;
            }
            cluster.run(Duration::from_millis(away));
            let during = owners(&cluster);
            assert!(during.iter().all(|owner| owner.is_some_and(|node| node != failed)), "{case}: {during:?}");
            cluster.downtime.clear();

            let host = &mut cluster.network.as_mut().unwrap().0.hosts[failed];
            host.is_unplugged = false;
            host.is_off = false;
            if is_restarted {
                cluster.start(failed, false);
                cluster.run(SECOND);
            }
            cluster.run(Duration::from_millis(rest));
            set_outage(&mut cluster, false, Duration::ZERO);
            for _ in 0..16 {
                cluster.run(SECOND / 2);
                assert_eq!(owners(&cluster), during, "{case}");
            }
            assert_eq!(longest_downtime(&cluster), Duration::ZERO, "{case}");
            let entries = &cluster.plan.as_ref().unwrap().value.entries;
            assert!(entries.values().all(|entry| *entry.owner != cluster.nodes[failed].name), "{case}: {entries:#?}");
        }
    }
}

#[test]
fn an_owner_that_restarts_just_after_an_api_outage_does_not_take_its_addresses_back() {
    for failed in 0..3 {
        let mut cluster = monitored(3, AnnounceMode::Arp, (0..6).map(demand).collect());
        set_outage(&mut cluster, true, SECOND * 6);
        cluster.power_off(failed);
        cluster.run(SECOND);
        let during = owners(&cluster);

        set_outage(&mut cluster, false, SECOND / 2);
        cluster.start(failed, false);
        cluster.run(SECOND * 10);
        assert_eq!(owners(&cluster), during, "{failed}");
    }
}

#[test]
fn a_restarted_owner_that_sends_its_first_request_after_an_api_outage_does_not_take_its_addresses_back() {
    for failed in 0..3 {
        let mut cluster = monitored(3, AnnounceMode::Arp, (0..6).map(demand).collect());
        set_outage(&mut cluster, true, SECOND * 6);
        cluster.power_off(failed);
        cluster.run(SECOND);
        let during = owners(&cluster);

        cluster.nodes[failed].is_listing = true;
        cluster.start(failed, false);
        cluster.run(SECOND * 3);
        cluster.nodes[failed].is_listing = false;
        cluster.nodes[failed].is_cut_off = false;
        cluster.run(SECOND / 2);
        set_outage(&mut cluster, false, SECOND * 10);
        assert_eq!(owners(&cluster), during, "{failed}");
    }
}

#[test]
fn a_successor_that_regains_its_own_address_does_not_replace_a_live_owner() {
    let mut cluster = monitored(3, AnnounceMode::Arp, (0..2).map(demand).collect());
    let before = owners(&cluster);
    let successor = (0..3).find(|node| !before.contains(&Some(*node))).unwrap();
    set_outage(&mut cluster, true, SECOND);
    cluster.network.as_mut().unwrap().0.set_addressed(cluster.now, successor, false);
    cluster.run(SECOND * 7);

    cluster.network.as_mut().unwrap().0.set_addressed(cluster.now, successor, true);
    for _ in 0..50 {
        cluster.run(STEP);
        assert_eq!(owners(&cluster), before);
    }
}

#[test]
fn the_last_node_takes_over_from_both_others_during_an_api_outage() {
    let mut cluster = monitored(3, AnnounceMode::Arp, (0..6).map(demand).collect());
    set_outage(&mut cluster, true, SECOND * 8);
    for failed in 0..2 {
        cluster.power_off(failed);
        cluster.run(SECOND * 2);
    }
    assert_eq!(owners(&cluster), [Some(2); 6]);
}

#[test]
fn a_successor_that_alone_lacks_the_api_does_not_contest_a_live_owner() {
    let mut cluster = monitored(2, AnnounceMode::Arp, (0..4).map(demand).collect());
    let cut_off = 1 - cluster.coordinator();
    cluster.nodes[cut_off].is_cut_off = true;
    // The cluster checks at every step that at most one node defends an address.
    cluster.run(SECOND * 40);
    cluster.nodes[cut_off].is_cut_off = false;
    cluster.run(SECOND * 6);
    assert_eq!(owners(&cluster), [Some(1 - cut_off); 4]);
}

#[test]
fn a_dead_owner_is_replaced_while_the_api_is_slow() {
    let demands = || (0..3).map(demand).collect();
    let clusters = [running(3, Strategy::Spread, demands()), monitored(3, AnnounceMode::Arp, demands())];
    for mut cluster in clusters {
        let before = owners(&cluster);
        cluster.latency = Duration::from_millis(1400);
        cluster.run(SECOND * 20);
        assert_eq!(owners(&cluster), before);
        let failed = (cluster.coordinator() + 1) % 3;
        cluster.power_off(failed);
        cluster.run(SECOND * 25);
        let entries = &cluster.plan.as_ref().unwrap().value.entries;
        assert!(entries.values().all(|entry| *entry.owner != cluster.nodes[failed].name), "{entries:#?}");
        assert!(owners(&cluster).iter().all(Option::is_some) && longest_downtime(&cluster) < SECOND * 12);
    }
}

#[test]
fn nothing_moves_if_a_restarted_api_server_denies_requests_at_first() {
    for (announce_mode, outage) in [(AnnounceMode::Arp, 2), (AnnounceMode::Arp, 8), (AnnounceMode::Bgp, 8)] {
        for first in 0..3 {
            let mut cluster = monitored(3, announce_mode, (0..3).map(demand).collect());
            let before = owners(&cluster);
            set_outage(&mut cluster, true, SECOND * outage);
            cluster.nodes.iter_mut().for_each(|node| node.is_denied = true);
            cluster.nodes[first].is_denied = false;
            set_outage(&mut cluster, false, SECOND / 2);
            cluster.nodes.iter_mut().for_each(|node| node.is_denied = false);
            cluster.run(SECOND * 10);
            let after = (owners(&cluster), longest_downtime(&cluster));
            assert_eq!(after, (before, Duration::ZERO), "{announce_mode:?} {outage} {first}");
        }
    }
}

#[test]
fn an_api_outage_during_a_planned_move_leaves_the_address_served() {
    for announce_mode in [AnnounceMode::Arp, AnnounceMode::Bgp] {
        for steps in 0..10 {
            let mut cluster = monitored(3, announce_mode, vec![demand(0)]);
            let owner = owners(&cluster)[0].unwrap();
            cluster.nodes[owner].profile.impairments.insert(Impairment::Excluded);
            cluster.run(STEP * steps);
            set_outage(&mut cluster, true, SECOND * 30);
            let prepends = cluster.prepends(address(0));
            assert!(prepends.is_sorted_by(|a, b| a < b), "{announce_mode:?} {steps}: equal routes {prepends:?}");
            set_outage(&mut cluster, false, SECOND * 6);
            assert_eq!(longest_downtime(&cluster), Duration::ZERO, "{announce_mode:?} {steps}");
            assert_ne!(owners(&cluster), [Some(owner)]);
            assert_eq!(cluster.plan.as_ref().unwrap().value.entries[&address(0)].phase, Phase::Settled);
        }
    }
}

#[test]
fn a_node_that_was_alone_needs_confirmation_for_holdover_once_another_has_joined() {
    for fifths in 0..5 {
        let mut cluster = Cluster::new(2, Strategy::Pack, vec![demand(0)]);
        cluster.network = Some((Network::new(2, 0), AnnounceMode::Bgp));
        cluster.start(0, false);
        cluster.run(SETTLE + SECOND * fifths / 5);
        cluster.start(1, false);
        cluster.run(STEP * 10);
        cluster.nodes[0].is_cut_off = true;
        cluster.run(SECOND * 15);
        assert_eq!(cluster.owners(address(0)), [1], "{fifths}");
    }
}

#[test]
fn an_owner_has_successors_as_soon_as_it_serves_its_first_address() {
    for (nodes, announce_mode) in [(4, AnnounceMode::Arp), (4, AnnounceMode::Bgp), (20, AnnounceMode::Bgp)] {
        // The model replaces the coordinator, n0, only by the lease timer.
        let mut cluster = monitored(nodes, announce_mode, vec![on(&[1, 2, 3], demand(0))]);
        for round in 0..2 {
            cluster.downtime.clear();
            cluster.power_off(owners(&cluster)[0].unwrap());
            while cluster.owners(address(0)).is_empty() {
                cluster.run(STEP);
                assert!(longest_downtime(&cluster) < SECOND, "{nodes} {announce_mode:?}, round {round}");
            }
        }
    }
}

#[test]
fn only_the_first_pause_of_an_owner_moves_its_address() {
    for nodes in [3, 8] {
        let mut cluster = monitored(nodes, AnnounceMode::Bgp, vec![on(&[1, nodes - 1], demand(0))]);
        let moves = [(); 4].map(|()| {
            let owner = owners(&cluster)[0].unwrap();
            // Like a paused virtual machine, it answers nothing meanwhile.
            cluster.nodes[owner].serving.clear();
            let epoch = cluster.agent(owner).membership().epoch();
            for (is_frozen, time) in [(true, SECOND * 9 / 10), (false, SECOND * 6)] {
                cluster.nodes[owner].is_frozen = is_frozen;
                cluster.run(time);
            }
            cluster.agent(owner).membership().epoch() != epoch
        });
        assert_eq!(moves, [true, false, false, false], "{nodes}");
    }
}
