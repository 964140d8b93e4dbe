//! Leaders that seem to have failed, and return.

use std::time::Duration;

use super::cluster::Cluster;
use super::network::Host;
use super::{AnnounceMode, SECOND};

const MODES: [AnnounceMode; 2] = [AnnounceMode::Bgp, AnnounceMode::Arp];
const PAUSE: Duration = Duration::from_millis(700);
/// The longest outage after a power loss on a calm cluster.
const FAST: Duration = Duration::from_millis(700);

/// Begins or ends a fault.
type Fault = fn(&mut Host, bool);
const STALL: Fault = |host, is_on| host.is_frozen = is_on;
const DEAD_LINK: Fault = |host, is_on| host.is_unplugged = is_on;
const SNAPSHOT: Fault = |host, is_on| (host.is_frozen, host.is_unplugged) = (is_on, is_on);

/// Interrupts the leader, and lets the cluster run for 6 s.
fn interrupt(cluster: &mut Cluster, fault: Fault, time: Duration) {
    let leader = cluster.owners()[0];
    for (is_on, time) in [(true, time), (false, SECOND * 6)] {
        fault(&mut cluster.network.hosts[leader], is_on);
        cluster.run(time);
    }
    assert_eq!(cluster.violation, None);
}

/// Reboots the leader, and returns the outage.
fn lose_power(cluster: &mut Cluster) -> Duration {
    let leader = cluster.owners()[0];
    cluster.downtime = Duration::ZERO;
    cluster.power_off(leader);
    cluster.run(SECOND * 3);
    cluster.start(leader);
    cluster.run(SECOND * 3);
    assert_eq!(cluster.violation, None);
    cluster.downtime
}

#[test]
fn only_the_first_of_several_pauses_interrupts_the_leader() {
    for mode in MODES {
        for (number, fault) in [STALL, DEAD_LINK, SNAPSHOT].into_iter().enumerate() {
            for (nodes, millis) in [(3, 600), (3, 700), (2, 700), (5, 1000), (3, 1400)] {
                let mut cluster = Cluster::new(nodes, mode, millis);
                for _ in 0..4 {
                    interrupt(&mut cluster, fault, Duration::from_millis(millis));
                }
                // Holdover carries an ARP leader through a stall.
                let is_held_over = mode == AnnounceMode::Arp && number == 0;
                assert_eq!(
                    cluster.withdrawals,
                    usize::from(!is_held_over),
                    "{mode:?}, fault {number}, {nodes} nodes, {millis} ms"
                );
            }
        }
    }
}

#[test]
fn every_later_leader_is_patient_for_ten_minutes() {
    for mode in MODES {
        let mut cluster = Cluster::new(3, mode, 0);
        interrupt(&mut cluster, SNAPSHOT, PAUSE);
        for _ in 0..3 {
            let outage = lose_power(&mut cluster);
            assert!(outage < SECOND * 2, "{mode:?}: {outage:?}");
            interrupt(&mut cluster, SNAPSHOT, PAUSE);
        }
        cluster.run(SECOND * 600);
        assert_eq!(cluster.withdrawals, 1, "{mode:?}");
        assert!(lose_power(&mut cluster) < FAST, "{mode:?}");
    }
}

#[test]
fn one_long_snapshot_does_not_leave_failover_to_the_lease_timer() {
    for mode in MODES {
        let mut cluster = Cluster::new(3, mode, 0);
        interrupt(&mut cluster, SNAPSHOT, SECOND * 3);
        let outage = lose_power(&mut cluster);
        assert!(outage < SECOND * 9 / 4, "{mode:?}: {outage:?}");
    }
}

#[test]
fn real_failures_and_a_pause_of_a_follower_teach_nothing() {
    for mode in MODES {
        let mut cluster = Cluster::new(3, mode, 0);
        for is_frozen in [true, false] {
            cluster.network.hosts[1].is_frozen = is_frozen;
            cluster.run(SECOND * 2);
        }
        interrupt(&mut cluster, DEAD_LINK, SECOND * 6);
        for round in 0..10 {
            assert!(lose_power(&mut cluster) < FAST, "{mode:?}, round {round}");
        }
    }
}
