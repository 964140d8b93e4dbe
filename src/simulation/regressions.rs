//! Faults that the simulation has found, with the cluster and the timing that bring them out.

use std::time::Duration;

use super::fault::{Fault, FaultKind};
use super::scenario::{CONTROL_PLANE, Fabric, Protocol, Topology};
use super::trace::Level;
use super::world::World;
use super::{WARM_UP, simulate};

/// `faults` gets the time and the node of each address.
fn assert_passes(topology: Topology, faults: impl FnOnce(Duration, &[usize]) -> Vec<Fault>) {
    let run = simulate(0, topology, Level::Events, faults);
    assert_eq!(run.violation, None, "{}", run.trace);
}

#[test]
fn an_idle_node_takes_nothing_while_all_links_are_dead() {
    for protocol in [Protocol::Arp, Protocol::Bgp] {
        assert_passes(Topology::new(protocol, 5), |start, _| {
            vec![Fault { kind: FaultKind::AllLinksDead, start, duration: Duration::from_secs(5) }]
        });
    }
}

#[test]
fn a_node_that_starts_while_the_router_is_down_takes_nothing_by_connecting_first() {
    const NODES: usize = 4;
    assert_passes(Topology::new(Protocol::Bgp, NODES), |start, owners| {
        let idle = (0..NODES).find(|node| !owners.contains(node)).unwrap();
        let kind = FaultKind::RouterRestart { last: (idle + 1) % NODES, stagger: Duration::from_secs(1) };
        let restart = Fault { kind, start, duration: Duration::from_secs(6) };
        let kill_at = start + Duration::from_secs(2);
        vec![restart, Fault { kind: FaultKind::Kill(idle), start: kill_at, duration: Duration::from_millis(900) }]
    });
}

#[test]
fn a_restart_of_the_only_api_server_that_only_some_health_checks_notice_moves_nothing() {
    let forbidden_for = Duration::from_millis(200);
    let kind = FaultKind::ApiRestart { forbidden_for, is_denial_exposed: false };
    // The refusal meets each phase of the health checks and the renewals.
    for delay in (0..1000).step_by(125).map(Duration::from_millis) {
        assert_passes(Topology::new(Protocol::Arp, 3), |start, _| {
            vec![Fault { kind, start: start + delay, duration: forbidden_for + Duration::from_millis(400) }]
        });
    }
}

#[test]
fn an_owner_that_receives_nothing_is_replaced_early_on_either_api_network() {
    for protocol in [Protocol::Arp, Protocol::Bgp] {
        for (is_api_in_band, address) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
            assert_passes(Topology { is_api_in_band, ..Topology::new(protocol, 3) }, |start, owners| {
                vec![Fault { kind: FaultKind::InboundLoss(owners[address]), start, duration: Duration::from_secs(3) }]
            });
        }
    }
}

#[test]
fn an_api_whose_latency_is_close_to_the_renew_deadline_moves_nothing() {
    for protocol in [Protocol::Arp, Protocol::Bgp] {
        for latency in [2200, 2600, 2850, 2990].map(Duration::from_millis) {
            assert_passes(Topology::new(protocol, 4), |start, _| {
                vec![Fault { kind: FaultKind::SlowApi { latency }, start, duration: Duration::from_secs(13) }]
            });
        }
    }
}

#[test]
fn the_only_other_node_takes_nothing_if_it_starts_while_the_router_is_down() {
    assert_passes(Topology::new(Protocol::Bgp, 2), |start, owners| {
        let other = 1 - owners[CONTROL_PLANE];
        // The other node's addresses have moved before the router fails, and it is back before the router.
        let absence = Fault { kind: FaultKind::Kill(other), start, duration: Duration::from_secs(10) };
        let kind = FaultKind::RouterRestart { last: owners[CONTROL_PLANE], stagger: Duration::from_secs(4) };
        vec![absence, Fault { kind, start: start + Duration::from_secs(8), duration: Duration::from_secs(10) }]
    });
}

#[test]
fn a_graceful_restart_of_the_leaders_leaf_interrupts_nothing() {
    for sends_end_of_rib in [true, false] {
        assert_passes(Topology { fabric: Fabric::LeafSpine, ..Topology::new(Protocol::Bgp, 3) }, |start, owners| {
            let away = Duration::from_secs(8);
            let kind = FaultKind::GracefulRestart { node: owners[CONTROL_PLANE], away, sends_end_of_rib };
            vec![Fault { kind, start, duration: away + Duration::from_secs(15) }]
        });
    }
}

#[test]
fn only_the_first_of_four_pauses_moves_an_address() {
    let kinds: [fn(usize) -> FaultKind; 3] = [FaultKind::Pause, FaultKind::Suspend, FaultKind::DeadLink];
    for (seed, kind) in (0..12).zip(kinds.into_iter().cycle()) {
        let protocol = if seed % 2 == 0 { Protocol::Arp } else { Protocol::Bgp };
        let address = if seed < 6 { CONTROL_PLANE } else { CONTROL_PLANE + 1 };
        let mut world = World::new(seed, Topology::new(protocol, 3), Level::Events);
        // In its first 30 s, a cluster still spreads its Services.
        world.run_for(WARM_UP + Duration::from_secs(30));
        let owners = [(); 4].map(|()| {
            let kind = kind(world.checker.owners()[address]);
            world.add_fault(Fault { kind, start: world.now.since_boot(), duration: Duration::from_millis(700) });
            world.run_for(Duration::from_secs(6));
            world.checker.owners()[address]
        });
        assert_eq!((world.checker.violation, owners), (None, [owners[0]; 4]), "seed {seed}: {}", world.trace.text);
    }
}
