//! Timers that contradict each other.

use super::*;

const LEASE: (&str, &str) = ("leaderElection", "true");

#[test]
fn a_keepalive_interval_beyond_a_third_of_the_hold_time_does_nothing() {
    let text = "--bgpKeepAliveInterval (bgp_keepalive_interval): 5 s is more than a third of the 9 s of --bgpHoldTimer \
                (bgp_hold_time): a KEEPALIVE is sent every 3 s";
    assert_eq!(warnings(&[("bgpHoldTimer", "9"), ("bgpKeepAliveInterval", "5")], &[]), [text]);
    assert_eq!(warnings(&[("bgpHoldTimer", "9"), ("bgpKeepAliveInterval", "3")], &[]), Vec::<String>::new());
}

#[test]
fn bfd_slower_than_the_hold_time_is_named_with_the_worst_case() {
    let text = "10.0.0.1:179: the BFD detection time of 20 s (20 x 1 s) is not shorter than the 9 s of --bgpHoldTimer \
         (bgp_hold_time), so this router may keep a failed leader's route for 18 s; reduce the interval or the \
         multiplier";
    let slow = ("bgpPeerOptions", "*;bfd;bfd-tx=1000;bfd-rx=1000;bfd-multiplier=20");
    let of = |name: &str| vec![format!("{name}: {text}")];
    assert_eq!(warnings(&[("bgpHoldTimer", "9"), slow], &[]), of("--bgpPeerOptions (bgp_peer_options)"));
    let listed = ("bgppeers", "10.0.0.1:65001:::179::true;1000;1000;20");
    let text = warnings(&[("bgpHoldTimer", "9"), listed], &[]);
    assert_eq!(text.first().map(|text| text.starts_with("--bgppeers (bgp_peers): 10.0.0.1:179: the BFD")), Some(true));
    assert_eq!(warnings(&[("bgpHoldTimer", "21"), slow], &[]), Vec::<String>::new());
    // Hold time 0 is slower than any BFD timer.
    assert_eq!(warnings(&[("bgpHoldTimer", "0"), slow], &[]), Vec::<String>::new());
}

#[test]
fn a_hold_time_far_beyond_the_lease_is_named_with_the_worst_case() {
    let text = |hold: &str, worst: &str, better: &str, lease: &str| {
        vec![format!(
            "--bgpHoldTimer (bgp_hold_time): 10.0.0.1:179: a silent uplink failure is detected after {hold}, by the \
             hold time of {hold}, which exceeds the lease of {lease} and, without heartbeats, causes an outage of up \
             to {worst}; enable BFD for this peer, or use a hold time of {better} or less"
        )]
    };
    assert_eq!(warnings(&[LEASE, ("bgpHoldTimer", "11")], &[]), text("11 s", "12.6 s", "10 s", "5 s"));
    let configured = [LEASE, ("leaseDuration", "6"), ("bgpHoldTimer", "30")];
    assert_eq!(warnings(&configured, &[]), text("30 s", "31.6 s", "12 s", "6 s"));
    let quiet: [&[(&str, &str)]; 7] = [
        &[LEASE],
        &[LEASE, ("leaseDuration", "5")],
        &[LEASE, ("leaseDuration", "6")],
        &[LEASE, ("bgpHoldTimer", "10")],
        &[LEASE, ("leaseDuration", "15")],
        &[("bgpHoldTimer", "90")],
        &[LEASE, ("bgpHoldTimer", "90"), ("bgpPeerOptions", "*;bfd")],
    ];
    for flags in quiet {
        assert_eq!(warnings(flags, &[]), Vec::<String>::new(), "{flags:?}");
    }
}

#[test]
fn slow_health_checks_are_reported_with_the_worst_case() {
    let failures = |number| warnings(&[("controlPlaneHealthCheckFailureThreshold", number)], &[]);
    let text = "--controlPlaneHealthCheckPeriodSeconds (control_plane_health_check_period_seconds): detecting a hung API \
         server takes up to 31.8 s (28 checks, period 1 s, timeout 1 s), during which the VIP points to it; reduce \
         the period or the failure threshold";
    assert_eq!(failures("28"), [text]);
    assert_eq!(failures("26"), Vec::<String>::new());
}

#[test]
fn the_default_heartbeat_interval_grows_with_the_lease() {
    let millis = |duration, more: &[(&'static str, &'static str)]| {
        let options = [&[("leaderElection", "true"), ("leaseDuration", duration)], more].concat();
        config(&options, &[]).heartbeat_interval.map(|interval| interval.as_millis())
    };
    assert_eq!(["4", "5", "15", "600"].map(|duration| millis(duration, &[])), [100, 100, 300, 10_000].map(Some));
    assert_eq!(millis("15", &[("heartbeatInterval", "100")]), Some(100));
    assert_eq!(millis("15", &[("heartbeatInterval", "0")]), None);
}
