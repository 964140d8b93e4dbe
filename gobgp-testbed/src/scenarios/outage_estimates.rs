//! Scenario 48: compares the predictions of `vipcast check` with measured outages.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::pair::{self, Pair, Takeover};
use super::preflight::{EXIT_ERRORS, EXIT_PASSED, EXIT_WARNINGS};
use super::{Area, Run, Scenario, TIMEOUT, Tags};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{Cut, Net, VIP};
use crate::outcome::timing;
use crate::parts::outages::{self, Outages};
use crate::parts::router::RouterKind;
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;
use crate::{clock, wait};

pub(super) const OUTAGE_ESTIMATES: &[Scenario] = &[
    Scenario {
        name: "48-check",
        description: "`vipcast check` exits with 1 on errors, reports conflicting timers and starts nothing",
        tags: Tags::full(Area::Status),
        run: Run::Site(check),
    },
    Scenario {
        name: "48-outages",
        description: "outages predicted by `check` for a killed process and an API partition match what the client \
             measures",
        tags: Tags::full(Area::Status),
        run: Run::Cluster(estimates_hold),
    },
];

/// The BGP hold time in seconds.
const HOLD_TIME: u16 = 12;
/// Added to a predicted outage, for a loaded machine.
const LOAD_MARGIN: Duration = Duration::from_millis(700);
/// The measurement continues this long after the successor's first reply, so that later losses count too.
const MEASUREMENT_TAIL: Duration = Duration::from_millis(500);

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
fn check(site: &mut Site) -> Result<()> {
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
fn estimates_hold(cluster: &mut Cluster) -> Result<()> {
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

/// Returns all outage predictions of `vipcast check` for `spec`.
pub(super) fn read_predictions(node: &Host, spec: &VipcastSpec) -> Result<Outages> {
    let process = spec.clone().check().switch("offline").start_as("check", node)?;
    let status = process.wait_exit(TIMEOUT)?;
    let output = process.output();
    ensure!(status.code() != Some(EXIT_ERRORS), "vipcast check ended with {status}:\n{output}");
    outages::parse(&output)
}

/// Returns the predicted outage for one kind of failure.
pub(super) fn predicted_outage(outages: &Outages, failure: &str) -> Result<Duration> {
    let prediction = outages.get(failure).with_context(|| format!("no {failure:?} in {outages:?}"))?;
    prediction.with_context(|| format!("{failure:?} is unbounded"))
}

/// Checks the outage since `from` against the prediction.
pub(super) fn expect_outage_within(
    failure: &str,
    pair: &Pair,
    from: Duration,
    takeover: &Takeover,
    prediction: Duration,
) -> Result<()> {
    wait::until("answers after the move", TIMEOUT, || {
        let last_reply = pair.probe.replies()?.last().map(|reply| reply.received);
        let measure_until = takeover.first_reply + MEASUREMENT_TAIL;
        ensure!(last_reply.is_some_and(|at| at > measure_until), "the last reply was at {last_reply:?}");
        Ok(())
    })?;
    let outage = pair.probe.longest_gap(from, clock::now())?;
    println!("    figure: {failure}: outage {} ms, predicted {} ms", outage.as_millis(), prediction.as_millis());
    timing!(outage <= prediction + LOAD_MARGIN, "{failure}: outage {outage:?}, predicted {prediction:?}");
    Ok(())
}
