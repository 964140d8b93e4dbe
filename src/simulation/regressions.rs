//! Faults that the simulation has found, with the cluster and the timing that bring them out.

use std::time::Duration;

use super::fault::{Fault, FaultKind};
use super::scenario::{Protocol, Topology};
use super::simulate;
use super::trace::Level;

/// A cluster that reaches the API over a management network.
const fn topology(protocol: Protocol, nodes: usize) -> Topology {
    Topology {
        protocol,
        nodes,
        spreads_services: matches!(protocol, Protocol::Bgp),
        is_api_in_band: false,
        api_latency: Duration::from_millis(10),
        expiry_delay: Duration::ZERO,
    }
}

/// `faults` gets the time and the node of each address.
fn assert_passes(topology: Topology, faults: impl FnOnce(Duration, &[usize]) -> Vec<Fault>) {
    let run = simulate(0, topology, Level::Events, faults);
    assert_eq!(run.violation, None, "{}", run.trace);
}

#[test]
fn an_idle_node_takes_nothing_while_all_links_are_dead() {
    for protocol in [Protocol::Arp, Protocol::Bgp] {
        assert_passes(topology(protocol, 5), |start, _| {
            vec![Fault { kind: FaultKind::AllLinksDead, start, duration: Duration::from_secs(5) }]
        });
    }
}

#[test]
fn a_node_that_starts_while_the_router_is_down_takes_nothing_by_connecting_first() {
    const NODES: usize = 4;
    assert_passes(topology(Protocol::Bgp, NODES), |start, owners| {
        let idle = (0..NODES).find(|node| !owners.contains(node)).unwrap();
        let kind = FaultKind::RouterRestart { last: (idle + 1) % NODES, stagger: Duration::from_secs(1) };
        let restart = Fault { kind, start, duration: Duration::from_secs(6) };
        let kill_at = start + Duration::from_secs(2);
        vec![restart, Fault { kind: FaultKind::Kill(idle), start: kill_at, duration: Duration::from_millis(900) }]
    });
}
