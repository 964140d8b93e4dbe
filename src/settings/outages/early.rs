//! Adjusts the outage estimates for early takeover and holdover.

use super::{Failure, Outage, OutageEstimate, TAKE_OVER, TURN, has_control_plane, is_fenced, lease};
use super::{outage_table, outages, seconds};
use crate::settings::{Config, Features};

/// The number of heartbeat intervals after which successors take over.
const INTERVALS: u32 = 5;

/// The outage table of `vipcast check`.
pub(crate) fn describe_outages(config: &Config, features: &Features) -> String {
    let (mut rows, has_routers) = (outages(config), !config.bgp.peers.is_empty());
    if lease(config).is_none() || rows.is_empty() {
        return outage_table(&rows, has_routers);
    }
    let holds_over = if has_control_plane(config) { features.preserves_vip } else { features.services_holdover };
    for row in &mut rows {
        if row.failure == Failure::ApiLost && holds_over && !config.has_routes() {
            let how = "it keeps the VIP until its successor announces it".to_owned();
            *row = OutageEstimate { worst: Outage::AtMost(TURN), how, ..*row };
        }
        let Some(interval) = features.heartbeat_interval.filter(|_| is_early(config, row.failure)) else { continue };
        let worst = Outage::AtMost(interval * INTERVALS + TAKE_OVER);
        if worst < row.worst {
            let how = format!(
                "a successor takes over after {INTERVALS} x {}; {} without heartbeats",
                seconds(interval),
                row.worst
            );
            *row = OutageEstimate { worst, how, ..*row };
        }
    }
    let heartbeats = match features.heartbeat_interval {
        Some(_) => format!(
            "Early takeover needs a writable lease store and UDP port {} open between the nodes; `vipcast status`\n\
             shows whether it is active.",
            features.heartbeat_port
        ),
        None => "Heartbeats are off, so failover waits for the lease timer.".to_owned(),
    };
    let unfenced = config.bgp.peers.iter().find(|peer| !is_fenced(config, peer));
    let unfenced =
        unfenced.map(|peer| format!(" It does not shorten an outage at {}, which has a fixed MED.", peer.name()));
    let table = outage_table(&rows, has_routers);
    format!("{table}{heartbeats}{}\n{}\n", unfenced.unwrap_or_default(), store_outage(config, features))
}

/// Whether successors take over early after this failure, and traffic follows them.
fn is_early(config: &Config, failure: Failure) -> bool {
    let is_followed = config.bgp.peers.iter().all(|peer| is_fenced(config, peer));
    match failure {
        // In ARP mode the kernel keeps answering.
        Failure::Killed => config.arp.is_none(),
        Failure::Frozen => config.arp.is_none() && is_followed,
        Failure::CutOff | Failure::UplinkSilent => is_followed,
        Failure::Stopped | Failure::NoCarrier | Failure::ApiLost | Failure::ServerDead => false,
    }
}

/// What happens while no node can reach the lease store.
fn store_outage(config: &Config, features: &Features) -> String {
    let fate = |stays| if stays { "kept (holdover)" } else { "withdrawn" };
    let control_plane = config.election.as_ref().filter(|_| has_control_plane(config));
    let control_plane = control_plane.map(|_| format!("the control-plane VIP is {}", fate(features.preserves_vip)));
    let is_confirmable = features.heartbeat_interval.is_some() && config.places_services();
    let stay = features.services_holdover && (!config.has_routes() || is_confirmable);
    let services = config.services.as_ref().filter(|it| it.election != crate::settings::Election::None);
    let services = services.map(|_| format!("elected Services are {}", fate(stay)));
    let all: Vec<String> = control_plane.into_iter().chain(services).collect();
    format!("If the lease store is down for all nodes, {}.", all.join(", and "))
}
