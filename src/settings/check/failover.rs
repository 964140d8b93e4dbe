//! Validates the options that determine when a VIP moves or stays after a failure.
//!
//! - Heartbeats let a successor take over before the lease expires.
//! - Holdover (`--preserveVipOnLeadershipLoss`) keeps the VIP on a leader that cannot renew its lease.
//! - BGP Graceful Restart (RFC 4724) makes routers keep a node's routes while vipcast restarts.

use std::time::Duration;

use super::reader::{Reader, Validated};
use crate::options::{GRACEFUL_RESTART, HEARTBEAT_INTERVAL, MAX_HEARTBEAT_MILLIS, PRESERVE_VIP};
use crate::{Config, Election, LeaseConfig, ServicesConfig};

/// With a shorter interval, scheduling delays alone would cause failovers.
const MIN_HEARTBEAT_MILLIS: u64 = 20;
/// The default interval for the default lease, and for shorter ones.
const BASE_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// The default number of heartbeats per lease duration.
const HEARTBEATS_PER_LEASE: u32 = 50;

/// The heartbeat interval, or `None` if heartbeats are off. `election` is the control-plane lease.
pub(super) fn parse_heartbeat_interval(
    reader: &mut Reader<'_>,
    election: Option<&LeaseConfig>,
    services: Option<&ServicesConfig>,
) -> Validated<Option<Duration>> {
    if reader.text(&HEARTBEAT_INTERVAL).is_none() {
        let services_lease = services.and_then(|services| services.lease.as_ref());
        return Ok(Some(default_heartbeat_interval(election.or(services_lease))));
    }
    match reader.number::<u64>(&HEARTBEAT_INTERVAL)? {
        0 => Ok(None),
        millis @ 1..MIN_HEARTBEAT_MILLIS => {
            let remedy = format!("use at least {MIN_HEARTBEAT_MILLIS}, or 0 to turn heartbeats off");
            reader.reject(&HEARTBEAT_INTERVAL, format!("{millis} ms would cause false failovers; {remedy}"))
        }
        millis => Ok(Some(Duration::from_millis(millis))),
    }
}

/// Operators lengthen the lease to ride out pauses, so the detection time grows with it.
fn default_heartbeat_interval(lease: Option<&LeaseConfig>) -> Duration {
    let duration = lease.map_or(Duration::ZERO, |lease| lease.duration);
    let interval = duration / HEARTBEATS_PER_LEASE;
    interval.clamp(BASE_HEARTBEAT_INTERVAL, Duration::from_millis(MAX_HEARTBEAT_MILLIS))
}

/// Turns the control-plane holdover off, with a warning, in the modes that cannot have it.
pub(super) fn restrict_holdover(reader: &mut Reader<'_>, config: &mut Config) {
    let is_arp_only = config.arp.is_some() && !config.has_routes();
    if config.preserves_vip && !is_arp_only {
        reader.warn(&PRESERVE_VIP, "applies only to --arp without routes: a route is always withdrawn with its lease");
        config.preserves_vip = false;
    }
}

/// The restart time. `None` if Graceful Restart is off.
pub(super) fn parse_graceful_restart(reader: &mut Reader<'_>) -> Validated<Option<Duration>> {
    match reader.number(&GRACEFUL_RESTART)? {
        0 => Ok(None),
        seconds => Ok(Some(Duration::from_secs(seconds))),
    }
}

/// Rejects Graceful Restart if a route depends on a lease or a health check. The capability covers a whole session, so
/// routers would keep such a route after a failure.
pub(super) fn check_graceful_restart(reader: &mut Reader<'_>, config: &Config) {
    let Some(time) = config.graceful_restart else { return };
    if let Some(conflict) = graceful_restart_conflict(config) {
        reader.error(&GRACEFUL_RESTART, format!("a restart time of {} s {conflict}, or set it to 0", time.as_secs()));
    }
}

/// Why the configuration cannot use Graceful Restart, if it cannot.
fn graceful_restart_conflict(config: &Config) -> Option<&'static str> {
    if !config.bgp.is_on {
        return Some("requires --bgp");
    }
    let Some(services) = &config.services else { return Some("requires --services") };

    if config.has_control_plane() {
        return Some(
            "would keep the control-plane VIP's route after a failure; serve that VIP from a separate process",
        );
    }
    if services.election != Election::None || services.leases_on_demand {
        return Some(
            "would keep the routes of elected Services after a failure; remove --arp, --servicesElection and \
             --perServiceElectionOnDemand",
        );
    }
    None
}
