//! Scenario 48: compares the predictions of `vipcast check` with measured outages.

use anyhow::{Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::lab::{Cut, Net, VIP};
use crate::parts::router::RouterKind;
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;
use crate::support::outage_estimates::{expect_outage_within, predicted_outage, read_predictions};
use crate::support::pair::{self, Pair};
use crate::support::preflight::{EXIT_ERRORS, EXIT_PASSED, EXIT_WARNINGS};
use crate::wait::TIMEOUT;

/// The BGP hold time in seconds.
const HOLD_TIME: u16 = 12;

/// A command line and the expected result of `vipcast check`.
struct Case {
    spec: VipcastSpec,
    exit_code: i32,
    /// Must appear in the output.
    fragment: &'static str,
}

/// A valid configuration, an invalid one, and four whose timers work but prolong an outage or risk a session.
fn cases() -> Vec<Case> {
    vec![
        Case { spec: valid_spec(), exit_code: EXIT_PASSED, fragment: "errors 0, warnings 0" },
        Case {
            spec: valid_spec().flag("leaseDuration", 5).flag("leaseRenewDuration", 5),
            exit_code: EXIT_ERRORS,
            fragment: "5 s is not shorter than the 5 s of --leaseDuration",
        },
        Case {
            spec: valid_spec().lease_timer_only().flag("bgpHoldTimer", 90),
            exit_code: EXIT_WARNINGS,
            fragment: "10.77.0.1:179: a silent uplink failure is detected after 90 s, by the hold time of 90 s, which \
                 exceeds the lease of 5 s and, without heartbeats, causes an outage of up to 91.6 s",
        },
        Case {
            spec: valid_spec().flag("bgpHoldTimer", 9).flag("bgpPeerOptions", "*;bfd;bfd-tx=1000;bfd-multiplier=100"),
            exit_code: EXIT_WARNINGS,
            fragment: "10.77.0.1:179: the BFD detection time of 100 s (100 x 1 s) is not shorter than the 9 s",
        },
        Case {
            spec: valid_spec().flag("bgpHoldTimer", 9).flag("bgpKeepAliveInterval", 6),
            exit_code: EXIT_WARNINGS,
            fragment: "6 s is more than a third of the 9 s",
        },
        Case {
            spec: valid_spec().lease_timer_only().switch("bgpStandby"),
            exit_code: EXIT_WARNINGS,
            fragment: "without BFD, this router switches to a standby route only after",
        },
    ]
}

/// Checks the exit code and output of `vipcast check` for each command line.
pub(super) fn check(site: &mut Site) -> Result<()> {
    let node = site.node(1)?.clone();
    let before = node.addresses("lo")?;
    for Case { spec, exit_code, fragment } in cases() {
        let process = spec.start_as("check", &node)?;
        let status = process.wait_exit(TIMEOUT)?;
        let output = process.output();
        ensure!(status.code() == Some(exit_code), "{:?} ended with {status}:\n{output}", spec.args());
        ensure!(output.contains(fragment), "{:?} printed\n{output}\nwithout {fragment:?}", spec.args());

        // A configuration with errors gets no table of outages.
        let has_table = output.contains("max outage");
        ensure!(has_table == (exit_code != EXIT_ERRORS), "{:?} printed\n{output}", spec.args());
    }

    ensure!(node.addresses("lo")? == before, "an address was bound");
    Ok(())
}

/// An offline check of a valid configuration.
fn valid_spec() -> VipcastSpec {
    VipcastSpec::manager()
        .switch("bgp")
        .switch("controlplane")
        .switch("leaderElection")
        .check()
        .switch("offline")
        .flag("address", VIP)
        .flag("interface", "lo")
        .flag("nodeName", "n1")
        .flag("bgppeers", "10.77.0.1:65001")
}

/// Partitions a leader from the API, then kills the leader of a fresh pair. Neither outage may exceed its prediction.
pub(super) fn estimates_hold(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start(cluster, &[RouterKind::Bird], HOLD_TIME)?;
    let node = cluster.site.node(1)?.clone();
    let spec = pair::node_spec(cluster, 1, &pair.routers, HOLD_TIME)?;
    let outages = read_predictions(&node, &spec)?;

    // The leader loses the API.
    let cut_at = clock::now();
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let takeover = pair.wait_takeover(cluster)?;
    let prediction = predicted_outage(&outages, "API unreachable from the leader")?;
    expect_outage_within("API lost", &pair, cut_at, &takeover, prediction)?;

    // The leader is killed.
    drop(pair);
    cluster.reset()?;
    let pair = Pair::start(cluster, &[RouterKind::Bird], HOLD_TIME)?;
    let killed_at = clock::now();
    pair.n1.kill();
    let takeover = pair.wait_takeover(cluster)?;
    let prediction = predicted_outage(&outages, "vipcast killed")?;
    expect_outage_within("killed", &pair, killed_at, &takeover, prediction)?;
    pair.expect_no_failback(&takeover)
}
