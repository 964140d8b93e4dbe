//! Adjusts the outage estimates for early takeover and holdover.

use super::{Failure, Outage, OutageEstimate, ROUTER_SWITCH, TAKEOVER, has_control_plane, is_fenced, lease};
use super::{outage_table, outages, seconds};
use crate::settings::{Config, Election, Features};

/// The number of heartbeat intervals after which successors take over.
const INTERVALS: u32 = 5;

/// The outage table of `vipcast check`.
pub(crate) fn describe_outages(config: &Config, features: &Features) -> String {
    let mut rows = outages(config);
    let has_routers = !config.bgp.peers.is_empty();
    if lease(config).is_none() || rows.is_empty() {
        return outage_table(&rows, has_routers);
    }

    let holds_over = if has_control_plane(config) { features.preserves_vip } else { features.services_holdover };
    for row in &mut rows {
        if row.failure == Failure::ApiLost && holds_over && !config.has_routes() {
            let how = "it keeps the VIP until its successor announces it".to_owned();
            *row = OutageEstimate { worst: Outage::AtMost(ROUTER_SWITCH), how, ..*row };
        }

        let Some(interval) = features.heartbeat_interval else { continue };
        if !has_early_takeover(config, row.failure) {
            continue;
        }
        let worst = Outage::AtMost(interval * INTERVALS + TAKEOVER);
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
fn has_early_takeover(config: &Config, failure: Failure) -> bool {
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
    let outcome = |is_kept| if is_kept { "kept (holdover)" } else { "withdrawn" };
    let mut outcomes = Vec::new();
    if config.election.is_some() && has_control_plane(config) {
        outcomes.push(format!("the control-plane VIP is {}", outcome(features.preserves_vip)));
    }

    if config.services.as_ref().is_some_and(|services| services.election != Election::None) {
        // Nodes cannot see each other's routes, so only heartbeats can confirm that nobody else has taken over.
        let is_confirmable = features.heartbeat_interval.is_some() && config.places_services();
        let are_kept = features.services_holdover && (!config.has_routes() || is_confirmable);
        outcomes.push(format!("elected Services are {}", outcome(are_kept)));
    }
    format!("If the lease store is down for all nodes, {}.", outcomes.join(", and "))
}
