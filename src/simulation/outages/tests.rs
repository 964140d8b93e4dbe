use std::time::Duration;

use super::case::{Event, State};
use super::trial::Impact;
use super::*;

#[test]
fn each_changed_new_or_removed_cell_is_reported() {
    let old = "# timers state event vip-arp\n5/3/1 calm kill 0.5/1 0.5/1 - 0.5/1\n5/3/1 calm stop 0.0/1\n";
    let new = "\n5/3/1   calm   kill   0.5/1   0.5/2   down/0   0.4/1\n";
    let expected = [
        "5/3/1 calm kill service-arp: - -> down/0",
        "5/3/1 calm kill service-bgp: 0.5/1 -> 0.4/1",
        "5/3/1 calm kill vip-bgp: 0.5/1 -> 0.5/2",
        "5/3/1 calm stop vip-arp: 0.0/1 -> -",
    ];
    assert_eq!(changes(old, new), expected);
}

/// The impact of inputs that the table lacks.
fn impact(state: State, event: Event, column: &str) -> Impact {
    let case = Case { state, event, ..named_case(["5/3/1", "calm", "none"], column).unwrap() };
    trial::worst(&case, Level::Off).impact
}

#[test]
fn a_failover_follows_an_election_of_any_length() {
    for election in [1000, 2400, 3400, 5000].map(Duration::from_millis) {
        let Impact { outage, .. } = impact(State::Calm, Event::PowerLossOfEtcdLeader { election }, "vip-bgp");
        assert!(outage <= election + Duration::from_millis(1500), "{election:?}: {outage:?}");
    }
}

#[test]
fn a_healthy_owner_survives_a_short_election_and_one_of_a_slower_etcd() {
    for (latency, election) in [(10, 1000), (100, 1800), (250, 1400)] {
        let state = State::SlowEtcd(Duration::from_millis(latency));
        let event = Event::EtcdLeaderFailsElsewhere { election: Duration::from_millis(election) };
        assert_eq!(impact(state, event, "vip-arp"), Impact::default(), "{state:?} {event:?}");
    }
}
