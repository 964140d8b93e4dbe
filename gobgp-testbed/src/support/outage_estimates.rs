//! Reads the outages that `vipcast check` predicts, and compares a measured one with them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::pair::{Pair, Takeover};
use super::preflight::EXIT_ERRORS;
use crate::clock;
use crate::host::Host;
use crate::outcome::timing;
use crate::parts::outages::{self, Outages};
use crate::parts::vipcast::VipcastSpec;
use crate::wait::{self, TIMEOUT};

/// Added to a predicted outage, for a loaded machine.
const LOAD_MARGIN: Duration = Duration::from_millis(700);
/// The measurement continues this long after the successor's first reply, so that later losses count too.
const MEASUREMENT_TAIL: Duration = Duration::from_millis(500);

/// Returns all outage predictions of `vipcast check` for `spec`.
pub(crate) fn read_predictions(node: &Host, spec: &VipcastSpec) -> Result<Outages> {
    let process = spec.clone().check().switch("offline").start_as("check", node)?;
    let status = process.wait_exit(TIMEOUT)?;
    let output = process.output();
    ensure!(status.code() != Some(EXIT_ERRORS), "vipcast check ended with {status}:\n{output}");
    outages::parse(&output)
}

/// Returns the predicted outage for one kind of failure.
pub(crate) fn predicted_outage(outages: &Outages, failure: &str) -> Result<Duration> {
    let prediction = outages.get(failure).with_context(|| format!("no {failure:?} in {outages:?}"))?;
    prediction.with_context(|| format!("{failure:?} is unbounded"))
}

/// Checks the outage since `from` against the prediction.
pub(crate) fn expect_outage_within(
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
