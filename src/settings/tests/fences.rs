//! The route fences and hot standby.

use super::*;
use crate::{FenceMode, OriginSetting};

const LEASE: (&str, &str) = ("leaderElection", "true");
const HOLD: (&str, &str) = ("bgpHoldTimer", "9");
const FENCE: &str = "--bgpASPathFence (bgp_as_path_fence)";
const STANDBY: &str = "--bgpStandby (bgp_standby)";

#[test]
fn the_fence_is_off_or_has_a_step() {
    let step = |text| config(&[LEASE, HOLD, ("bgpASPathFence", text)], &[]).bgp.as_path_fence;
    assert_eq!(["off", "1", "3", "10"].map(step), [None, Some(1), Some(3), Some(10)]);
    for text in ["0", "11", "-1", "on", "3.0", "256"] {
        let expected = format!(
            "{FENCE}: {text:?} is not a valid AS-path fence step; expected off, or the number of prepends removed \
             at each takeover, 1 to 10"
        );
        assert_eq!(errors(&[LEASE, HOLD, ("bgpASPathFence", text)], &[]), [expected]);
    }
}

#[test]
fn the_origin_is_automatic_or_pinned() {
    use vipcast_wire::bgp::Origin::{Egp, Igp, Incomplete};
    let origin = |text| config(&[("bgpOrigin", text)], &[]).bgp_origin;
    assert_eq!([config(&[], &[]).bgp_origin, origin("auto")], [OriginSetting::Unset, OriginSetting::Auto]);
    assert_eq!(["igp", "EGP", "Incomplete"].map(origin), [Igp, Egp, Incomplete].map(OriginSetting::Pinned));
    for text in ["0", "?", "off", "igp,egp"] {
        let expected =
            format!("--bgpOrigin (bgp_origin): {text:?} is not an ORIGIN; expected auto, igp, egp or incomplete");
        assert_eq!(errors(&[("bgpOrigin", text)], &[]), [expected]);
    }
}

#[test]
fn the_fence_mode_is_med_unless_it_is_set() {
    let mode = |text| config(&[LEASE], &[("bgp_fence", text)]).bgp_fence;
    assert_eq!(
        ["", "MED", "origin", "none"].map(mode),
        [FenceMode::Med, FenceMode::Med, FenceMode::Origin, FenceMode::None]
    );
    for text in ["off", "true", "med,origin", "as-path"] {
        let expected = format!("--bgpFence (bgp_fence): {text:?} is not a route fence; expected med, origin or none");
        assert_eq!(errors(&[("bgpFence", text)], &[]), [expected]);
    }
}

#[test]
fn only_options_that_contradict_the_fence_mode_are_rejected() {
    let origin = "--bgpOrigin (bgp_origin)";
    for (mode, other, reason) in [
        ("origin", ("bgpOrigin", "igp"), format!("{origin}, which pins the ORIGIN")),
        ("none", ("bgpOrigin", "auto"), format!("{origin}, which fences by the ORIGIN if it is auto")),
        ("none", ("bgpASPathFence", "3"), format!("{FENCE}, which fences by the AS path")),
        ("none", ("bgpStandby", "true"), format!("{STANDBY}, which needs a leader whose route is preferred")),
    ] {
        let expected = format!("--bgpFence (bgp_fence): {mode:?} contradicts {reason}; remove one of them");
        assert_eq!(errors(&[LEASE, ("bgpFence", mode), other], &[]), [expected]);
    }
    for flags in [
        [("bgpFence", "none"), ("bgpOrigin", "egp")],
        [("bgpFence", "none"), ("bgpASPathFence", "off")],
        [("bgpFence", "none"), ("vipOptions", "*;med=5")],
        [("bgpFence", "med"), ("bgpOrigin", "auto")],
        [("bgpFence", "origin"), ("bgpASPathFence", "3")],
        [("bgpOrigin", "igp"), ("bgpASPathFence", "3")],
    ] {
        assert_eq!(warnings(&[&[LEASE, HOLD], &flags[..]].concat(), &[]), [""; 0], "{flags:?}");
    }
}

#[test]
fn fence_and_standby_need_an_election() {
    let expected = [STANDBY, FENCE].map(|option| {
        format!(
            "{option}: has no effect without --leaderElection (vip_leaderelection): all nodes advertise equal routes"
        )
    });
    assert_eq!(warnings(&[("bgpStandby", "true"), ("bgpASPathFence", "3")], &[]), expected);
}

#[test]
fn the_fence_does_not_apply_to_ibgp_peers() {
    let peers = ("bgppeers", "10.0.0.1:65001,10.0.0.2:65000,10.0.0.3:65000");
    let expected = format!(
        "{FENCE}: 10.0.0.2:179, 10.0.0.3:179: in the local AS, where paths are not prepended; LOCAL_PREF selects the \
         newest leader's route instead"
    );
    assert_eq!(warnings(&[LEASE, HOLD, peers, ("bgpASPathFence", "3")], &[]), [expected]);
}

#[test]
fn a_standby_without_bfd_waits_for_the_hold_time() {
    let peers = ("bgppeers", "10.0.0.1:65001,10.0.0.2:65002");
    let bfd = ("bgpPeerOptions", "10.0.0.1;bfd;bfd-rx=50;bfd-tx=50");
    let expected = format!(
        "{STANDBY}: 10.0.0.2:179: without BFD, this router switches to a standby route only after 18 s, as set by \
         twice the hold time of 9 s; enable bfd for this peer"
    );
    assert!(config(&[LEASE, HOLD], &[("bgp_standby", "1")]).bgp.standby);
    assert_eq!(warnings(&[LEASE, HOLD, peers, bfd, ("bgpStandby", "true")], &[]), [expected]);
    assert_eq!(warnings(&[LEASE, HOLD, ("bgpPeerOptions", "*;bfd"), ("bgpStandby", "true")], &[]), [""; 0]);
}

#[test]
fn a_standby_route_that_ties_with_the_leader_causes_a_warning() {
    let standby = ("bgpStandby", "true");
    let peers = ("bgppeers", "10.0.0.1:65001,10.0.0.2:65000");
    let output = |options: &str, of_vips: &[(&str, &str)]| {
        let options = format!("*;bfd,{options}");
        let flags = [&[LEASE, HOLD, standby, peers, ("bgpPeerOptions", &options)], of_vips].concat();
        warnings(&flags, &[]).into_iter().filter(|text| text.starts_with(STANDBY)).collect::<Vec<_>>()
    };
    let expected = format!(
        "{STANDBY}: 10.0.0.2:179: both med and local-pref are fixed and iBGP paths are not prepended, so this router \
         cannot tell a standby route from the leader's; set at most one of them"
    );
    assert_eq!(output("10.0.0.2;med=5;local-pref=7", &[]), [expected.as_str()]);
    assert_eq!(output("10.0.0.2;med=5", &[("vipOptions", "*;local-pref=7")]), [expected.as_str()]);
    for one in ["10.0.0.2;med=5", "10.0.0.2;local-pref=7", "10.0.0.1;med=5;prepend=3"] {
        assert_eq!(output(one, &[]), [""; 0], "{one}");
    }
}
