//! `testbed handover`: repeats each kind of handover with each router and writes a report.

use anyhow::Result;

use super::baseline::{self, Scheduling};
use super::causes::Cause;
use super::document::{self, Sample};
use super::fixture::HandoverFixture;
use super::traffic::{Impact, IpFamily, Reconnect, is_unreachable};
use crate::bench;
use crate::cluster::Cluster;
use crate::parts::router::RouterKind;
use crate::parts::tcp_traffic::TrafficPattern;
use crate::site::{Site, check_tools};

/// The number of runs required before the report is written.
const MIN_RUNS: u32 = 20;
/// The label of the baseline measurements, which do not involve vipcast.
const ROUTER_ALONE: &str = "router alone";

/// Measures handovers for each cause and router. With 20 or more runs, writes `target/bench/handover.*`.
///
/// # Errors
/// Fails if a handover fails or the cluster does not start.
pub fn handovers(times: u32) -> Result<()> {
    check_tools()?;
    let description = bench::description()?;
    println!("{description}");

    let mut cluster = Cluster::start(Site::build()?)?;
    let mut samples = Vec::new();
    for kind in [RouterKind::Bird, RouterKind::Frr] {
        cluster.reset()?;
        let impacts = baseline::move_routes(&mut cluster.site, kind, times, Scheduling::Realtime)?;

        // Each change yields one impact per address family.
        for (change, families) in (1..).zip(impacts.chunks(IpFamily::ALL.len())) {
            samples.extend(families.iter().map(|impact| to_sample(ROUTER_ALONE, kind, change, impact)));
        }

        cluster.reset()?;
        let mut fixture = HandoverFixture::build(&mut cluster, kind)?;
        fixture.set_realtime()?;

        // Interleave the causes, so that background load affects them equally.
        for run in 1..=times {
            for cause in Cause::ALL {
                let impacts = cause.run(&mut fixture)?;
                samples.extend(impacts.iter().map(|impact| to_sample(&cause.to_string(), kind, run, impact)));
            }
            // Write after every run, so that a later failure does not lose the samples.
            if times >= MIN_RUNS {
                document::write(&description, &samples)?;
            }
        }
    }

    println!("\n{}", document::tables(&samples));
    Ok(())
}

fn to_sample(cause: &str, router: RouterKind, run: u32, impact: &Impact) -> Sample {
    Sample {
        cause: cause.to_owned(),
        router: router.to_string(),
        family: impact.family.to_string(),
        run,
        lost_pings: impact.lost_pings,
        outage: impact.outage,
        attempts: impact.attempt_count,
        failures: impact.failures.len(),
        no_route_failures: impact.failures.iter().filter(|attempt| is_unreachable(attempt)).count(),
        resets: impact.resets.len(),
        busy_reconnect: reconnect_of(impact, TrafficPattern::Streaming),
        idle_reconnect: reconnect_of(impact, TrafficPattern::Idle),
    }
}

/// How long the client with this traffic pattern took to reconnect.
fn reconnect_of(impact: &Impact, traffic_pattern: TrafficPattern) -> Option<Reconnect> {
    let (_, reconnect) = impact.reconnects.iter().find(|(pattern, _)| *pattern == traffic_pattern)?;
    Some(*reconnect)
}
