//! `testbed handover`: repeats each kind of handover with each router and writes a report.

use anyhow::Result;

use super::baseline;
use super::causes::Cause;
use super::document::{self, Sample};
use super::moves::HandoverFixture;
use super::traffic::{Impact, is_unreachable};
use crate::cluster::Cluster;
use crate::parts::router::Kind;
use crate::parts::tcp_traffic::TrafficPattern;
use crate::site::{Site, check_tools};

/// From so many on the figures are fit for the document.
const MIN_RUNS: u32 = 20;
/// What the routers' own part is called, which has no cause in vipcast.
const ROUTER_ALONE: &str = "router alone";

/// Measures handovers for each cause and router. With 20 or more runs, writes `target/bench/handover.*`.
///
/// # Errors
/// When one does not come off, or the cluster does not come up.
pub fn handovers(times: u32) -> Result<()> {
    check_tools()?;
    let description = crate::bench::description()?;
    println!("{description}");
    let mut cluster = Cluster::start(Site::build()?)?;
    let mut samples = Vec::new();
    for kind in [Kind::Bird, Kind::Frr] {
        cluster.reset()?;
        let impacts = baseline::replace(&mut cluster.site, kind, times, true)?;
        // Of each change one toll a family.
        for (change, both) in (1..).zip(impacts.chunks(2)) {
            samples.extend(both.iter().map(|impact| sample(ROUTER_ALONE, kind, change, impact)));
        }
        cluster.reset()?;
        let mut fixture = HandoverFixture::build(&mut cluster, kind)?;
        fixture.set_realtime()?;
        // Cause after cause, again and again: what a machine does meanwhile is spread over all of them.
        for run in 1..=times {
            for cause in Cause::ALL {
                let impacts = cause.run(&mut fixture)?;
                samples.extend(impacts.iter().map(|impact| sample(&cause.to_string(), kind, run, impact)));
            }
            if times >= MIN_RUNS {
                document::write(&description, &samples)?;
            }
        }
    }
    println!("\n{}", document::tables(&samples));
    Ok(())
}

fn sample(cause: &str, router: Kind, run: u32, impact: &Impact) -> Sample {
    let reconnect =
        |pattern| impact.reconnects.iter().find(|(of, ..)| *of == pattern).map(|(_, out, back)| (*out, *back));
    Sample {
        cause: cause.to_owned(),
        router: router.to_string(),
        family: impact.family.to_owned(),
        run,
        lost: impact.lost,
        outage: impact.outage,
        attempted: impact.attempted,
        failed: impact.failed.len(),
        unreachable: impact.failed.iter().filter(|attempt| is_unreachable(attempt)).count(),
        reset: impact.cut.len(),
        busy: reconnect(TrafficPattern::Streaming),
        idle: reconnect(TrafficPattern::Idle),
    }
}
