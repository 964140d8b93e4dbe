use super::*;
use crate::testing::config;

const LEASE: (&str, &str) = ("leaderElection", "true");
const BFD: (&str, &str) = ("bgpPeerOptions", "*;bfd;bfd-rx=50;bfd-tx=50");

/// Failure, worst case in milliseconds (`None`: unbounded) and how.
fn rows(flags: &[(&str, &str)]) -> Vec<(Failure, Option<u128>, String)> {
    let millis = |worst| match worst {
        Outage::AtMost(time) => Some(Duration::as_millis(&time)),
        Outage::Unbounded => None,
    };
    outages(&config(flags, &[])).into_iter().map(|row| (row.failure, millis(row.worst), row.how)).collect()
}

fn worst(flags: &[(&str, &str)]) -> Vec<(Failure, Option<u128>)> {
    rows(flags).into_iter().map(|(failure, worst, _)| (failure, worst)).collect()
}

#[test]
fn the_advice_on_med_counts_a_hold_time_that_a_router_has_raised() {
    let wait = |seconds| advise_on_med(&config(&[LEASE], &[]), false, Some(Duration::from_secs(seconds))).unwrap().0;
    assert_eq!(wait(12), "up to 24.1 s (twice the hold time of 12 s)");
    assert_eq!(wait(90), "up to 180.1 s (twice the hold time of 90 s)");
}

#[test]
fn anycast_outages_depend_on_router_detection() {
    let detected = "routers detect it by twice the hold time of 9 s and use the other nodes";
    let row = |failure, worst, how: &str| (failure, Some(worst), how.to_owned());
    assert_eq!(
        rows(&[("bgpHoldTimer", "9")]),
        [
            row(Failure::Stopped, 100, "withdrawn while the address still answers"),
            row(Failure::Killed, 100, "its sessions close immediately; routers use the other nodes"),
            row(Failure::Frozen, 18_100, detected),
            row(Failure::CutOff, 18_100, detected),
            row(Failure::NoCarrier, 18_100, detected),
            row(Failure::UplinkSilent, 18_100, detected),
            row(Failure::ServerDead, 5_000, "a check gets no answer for 3.8 s, then its route is withdrawn"),
        ]
    );
    assert_eq!(worst(&[BFD]).get(5), Some(&(Failure::UplinkSilent, Some(250))));
}

#[test]
fn the_lease_bounds_all_outages_but_a_silent_uplink() {
    let lease = "another node takes the lease 5 s after its last renewal";
    let wins = "; its route is preferred over the stale one";
    let handover = "the lease is handed to a node with a BGP session";
    let checks = "a check gets no answer for 3.8 s, then the lease is handed to a healthy node".to_owned();
    let row = |failure, worst, how: String| (failure, Some(worst), how);
    assert_eq!(
        rows(&[LEASE]),
        [
            row(Failure::Stopped, 100, "make-before-break handover, if another vipcast node is healthy".to_owned()),
            row(Failure::Killed, 5_300, format!("its sessions close immediately; {lease}")),
            row(Failure::Frozen, 5_300, format!("{lease}{wins}")),
            row(Failure::CutOff, 5_300, format!("{lease}{wins}")),
            row(Failure::NoCarrier, 600, format!("{handover}{wins}")),
            row(
                Failure::UplinkSilent,
                31_600,
                format!("detected by its own hold timer of 30 s, then {handover}{wins}")
            ),
            row(Failure::ApiLost, 1_550, format!("it withdraws 4 s after its last renewal; {lease}")),
            row(Failure::ServerDead, 5_500, checks),
        ]
    );
    let by_bfd = rows(&[LEASE, BFD]).into_iter().find(|row| row.0 == Failure::UplinkSilent);
    let how = format!("detected by BFD (3 x 0.05 s), then {handover}{wins}");
    assert_eq!(by_bfd, Some(row(Failure::UplinkSilent, 1_750, how)));
}

#[test]
fn router_timers_apply_without_fencing() {
    let two = ("bgppeers", "10.0.0.1:65001,10.0.0.2:65000");
    let of = |options: &str| worst(&[LEASE, two, ("bgpHoldTimer", "9"), ("bgpPeerOptions", options)]);
    let row = |failure, worst| (failure, Some(worst));
    let fenced = [
        row(Failure::Stopped, 100),
        row(Failure::Killed, 5_300),
        row(Failure::Frozen, 5_300),
        row(Failure::CutOff, 5_300),
        row(Failure::NoCarrier, 600),
        row(Failure::UplinkSilent, 10_600),
        row(Failure::ApiLost, 1_550),
        row(Failure::ServerDead, 5_500),
    ];
    // For iBGP, the increasing LOCAL_PREF is enough.
    assert_eq!(of("10.0.0.2;med=5"), fenced);
    let mut exposed = fenced;
    for row in exposed
        .iter_mut()
        .filter(|row| matches!(row.0, Failure::Frozen | Failure::CutOff | Failure::NoCarrier | Failure::UplinkSilent))
    {
        row.1 = Some(18_100);
    }
    assert_eq!(of("10.0.0.1;med=5"), exposed);
    assert_eq!(of("10.0.0.2;med=5;local-pref=7"), exposed);
    let by_path = [LEASE, two, ("bgpHoldTimer", "9"), ("bgpASPathFence", "3"), ("bgpPeerOptions", "10.0.0.1;med=5")];
    assert_eq!(worst(&by_path), fenced);
    let by_origin = [LEASE, two, ("bgpHoldTimer", "9"), ("bgpFence", "origin"), ("bgpPeerOptions", "10.0.0.1;med=5")];
    assert_eq!(worst(&by_origin), fenced);
    assert_eq!(worst(&[LEASE, two, ("bgpHoldTimer", "9"), ("bgpFence", "none")]), exposed);
    let how = "another node takes the lease 5 s after its last renewal; 10.0.0.1:179 gets no lower MED and keeps the stale \
         route until twice the hold time of 9 s clears it";
    let options = ("bgpPeerOptions", "10.0.0.1;med=5");
    let cut = rows(&[LEASE, two, ("bgpHoldTimer", "9"), options]).into_iter().find(|row| row.0 == Failure::CutOff);
    assert_eq!(cut.map(|row| row.2).as_deref(), Some(how));
}

#[test]
fn an_outage_without_a_timer_is_unbounded() {
    let zero = ("bgpHoldTimer", "0");
    let row = |failure, worst| (failure, worst);
    assert_eq!(
        worst(&[LEASE, zero]),
        [
            row(Failure::Stopped, Some(100)),
            row(Failure::Killed, Some(5_300)),
            row(Failure::Frozen, Some(5_300)),
            row(Failure::CutOff, Some(5_300)),
            row(Failure::NoCarrier, Some(600)),
            row(Failure::UplinkSilent, None),
            row(Failure::ApiLost, Some(1_550)),
            row(Failure::ServerDead, Some(5_500)),
        ]
    );
    // BFD still works with hold time 0.
    assert_eq!(worst(&[LEASE, zero, BFD]), worst(&[LEASE, BFD]));
}

#[test]
fn the_slowest_peer_and_its_fastest_timer_decide() {
    let two = ("bgppeers", "10.0.0.1:65001,10.0.0.2:65002");
    let silent = |options: &str, hold| {
        let flags = [LEASE, two, ("bgpHoldTimer", hold), ("bgpPeerOptions", options)];
        worst(&flags).into_iter().find(|row| row.0 == Failure::UplinkSilent).and_then(|row| row.1)
    };
    assert_eq!(silent("*;bfd", "9"), Some(2_500));
    assert_eq!(silent("10.0.0.1;bfd", "9"), Some(10_600));
    assert_eq!(silent("*;bfd,10.0.0.2;bfd-multiplier=255;bfd-rx=100", "9"), Some(10_600));
}

#[test]
fn the_table_has_one_line_per_failure() {
    let how = |text: &str| text.to_owned();
    let rows = [
        OutageEstimate { failure: Failure::Stopped, worst: Outage::AtMost(ROUTER_SWITCH_TIME), how: how("a") },
        OutageEstimate {
            failure: Failure::NoCarrier,
            worst: Outage::AtMost(Duration::from_millis(5_300)),
            how: how("b"),
        },
        OutageEstimate { failure: Failure::UplinkSilent, worst: Outage::Unbounded, how: how("c") },
    ];
    let expected = "failure                                max outage  recovery
vipcast stopped (SIGTERM)                   0.1 s  a
uplink carrier lost, API reachable          5.3 s  b
silent uplink failure, API reachable    unbounded  c

These estimates assume a single failure and another healthy node. After repeated moves, an unhealthy
leader first stays for 10 s. A router that peers with both nodes prefers the new leader's route by MED.
";
    assert_eq!(outage_table(&rows, true), expected);
    assert!(outage_table(&rows, false).ends_with("\nleader first stays for 10 s.\n"));
}

#[test]
fn a_standby_takes_over_as_soon_as_the_router_notices() {
    let standby = ("bgpStandby", "true");
    let turn = "routers switch to a standby route";
    let detected = "routers detect it by BFD (3 x 0.05 s) and switch to a standby route";
    let row = |failure, worst, how: &str| (failure, Some(worst), how.to_owned());
    assert_eq!(
        rows(&[LEASE, standby, BFD]),
        [
            row(Failure::Stopped, 100, "make-before-break handover, if another vipcast node is healthy"),
            row(Failure::Killed, 100, &format!("its sessions close immediately; {turn}")),
            row(Failure::Frozen, 250, detected),
            row(Failure::CutOff, 250, detected),
            row(Failure::NoCarrier, 250, detected),
            row(Failure::UplinkSilent, 250, detected),
            row(Failure::ApiLost, 100, &format!("it withdraws 4 s after its last renewal; {turn}")),
            row(
                Failure::ServerDead,
                5_500,
                "a check gets no answer for 3.8 s, then the lease is handed to a healthy node"
            ),
        ]
    );
    // Without BFD, the lease and the leader's hold timer expire before the router's.
    let without = worst(&[LEASE, standby, ("bgpHoldTimer", "9")]);
    let millis: Vec<_> = without.into_iter().filter_map(|(_, worst)| worst).collect();
    assert_eq!(millis, [100, 100, 5_300, 5_300, 600, 10_600, 100, 5_500]);
}

#[test]
fn a_hung_server_is_detected_at_the_failure_threshold() {
    let of = |flags: &[(&str, &str)]| rows(flags).pop();
    let url = ("controlPlaneHealthCheckAddress", "https://127.0.0.1:6443/readyz");
    let how = "3 checks fail, one every 5 s for 3 s each, then the lease is handed to a healthy node".to_owned();
    assert_eq!(of(&[LEASE, url]), Some((Failure::ServerDead, Some(20_100), how)));
    let off = "undetected (the health check is off)".to_owned();
    assert_eq!(of(&[LEASE, (url.0, "off")]), Some((Failure::ServerDead, None, off)));
}

#[test]
fn in_arp_mode_the_kernel_answers_until_shortly_before_takeover() {
    let lan = [("bgp", "false"), ("bgppeers", ""), ("arp", "true"), ("interface", "eth0"), ("address", "192.168.0.75")];
    assert_eq!(
        worst(&lan),
        [
            (Failure::Stopped, Some(100)),
            (Failure::Killed, Some(2_300)),
            (Failure::Frozen, Some(2_300)),
            (Failure::CutOff, Some(5_300)),
            (Failure::NoCarrier, Some(600)),
            (Failure::UplinkSilent, None),
            (Failure::ApiLost, Some(1_050)),
            (Failure::ServerDead, Some(5_500)),
        ]
    );
}

#[test]
fn a_table_route_outlives_a_dead_process() {
    let table = [("bgp", "false"), ("bgppeers", ""), ("table", "true")];
    assert_eq!(worst(&table), [(Failure::Killed, None), (Failure::Frozen, None), (Failure::ServerDead, Some(5_000))]);
}
