//! Validates the optional [`Features`].

use std::net::SocketAddr;
use std::time::Duration;

use super::reader::Reader;
use crate::settings::options::{
    ARP_BURST_RATE, AS_PATH_FENCE, EXCLUDE_LABEL, GRACEFUL_RESTART, HEARTBEAT_INTERVAL, HEARTBEAT_PORT,
    KUBE_PROXY_HEALTH, MAX_HEARTBEAT_MILLIS, PRESERVE, RETURN_PATH, SERVICES_HOLDOVER, SERVICES_INTERFACE, SHARE_VIP,
};
use crate::settings::{Config, Election, Features};

/// With a shorter interval in milliseconds, scheduling delays alone would cause failovers.
const MIN_HEARTBEAT_INTERVAL: u64 = 20;
/// The default interval for the default lease, and for shorter ones.
const BASE_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// The default number of heartbeats per lease duration.
const HEARTBEATS_PER_LEASE: u32 = 50;

pub(super) fn features(reader: &mut Reader<'_>, config: &Config) -> Option<Features> {
    let arp_burst_rate = reader.number(&ARP_BURST_RATE);
    let graceful_restart = graceful_restart(reader, config);
    let kube_proxy_health = kube_proxy_health(reader);
    let symmetric_return_path = reader.switch(&RETURN_PATH);
    let honors_exclude_label = reader.switch(&EXCLUDE_LABEL);
    let shares_control_plane_vip = reader.switch(&SHARE_VIP);
    let heartbeat_interval = heartbeat_interval(reader, config);
    let heartbeat_port = reader.number(&HEARTBEAT_PORT);
    let preserves_vip = preserves_vip(reader, config);
    let services_holdover = reader.switch(&SERVICES_HOLDOVER);
    let priority = super::priority::priority(reader, config);
    let hooks = super::hooks::hooks(reader, config);
    let egress = super::egress::egress(reader);

    Some(Features {
        egress: egress?,
        priority: priority?,
        hooks: hooks?,
        heartbeat_interval: heartbeat_interval?,
        heartbeat_port: heartbeat_port?,
        preserves_vip: preserves_vip?,
        services_holdover: services_holdover?,
        arp_burst_rate: arp_burst_rate?,
        graceful_restart: graceful_restart?,
        detects_path_fence: reader.text(&AS_PATH_FENCE).is_none(),
        symmetric_return_path: symmetric_return_path?,
        selects_interface: reader.text(&SERVICES_INTERFACE) == Some("auto"),
        honors_exclude_label: honors_exclude_label?,
        shares_control_plane_vip: shares_control_plane_vip?,
        kube_proxy_health: kube_proxy_health?,
        services_lease: None,
    })
}

/// Operators lengthen the lease to ride out pauses, so the detection time grows with it.
fn default_heartbeat_interval(config: &Config) -> Duration {
    let services_lease = config.services.as_ref().and_then(|services| services.lease.as_ref());
    let lease = config.election.as_ref().or(services_lease);
    let duration = lease.map_or(Duration::ZERO, |lease| lease.duration);
    let interval = duration / HEARTBEATS_PER_LEASE;
    interval.clamp(BASE_HEARTBEAT_INTERVAL, Duration::from_millis(MAX_HEARTBEAT_MILLIS))
}

fn heartbeat_interval(reader: &mut Reader<'_>, config: &Config) -> Option<Option<Duration>> {
    if reader.text(&HEARTBEAT_INTERVAL).is_none() {
        return Some(Some(default_heartbeat_interval(config)));
    }
    match reader.number::<u64>(&HEARTBEAT_INTERVAL)? {
        0 => Some(None),
        millis @ 1..MIN_HEARTBEAT_INTERVAL => {
            let remedy = format!("use at least {MIN_HEARTBEAT_INTERVAL}, or 0 to turn heartbeats off");
            reader.reject(&HEARTBEAT_INTERVAL, format!("{millis} ms would cause false failovers; {remedy}"))
        }
        millis => Some(Some(Duration::from_millis(millis))),
    }
}

fn preserves_vip(reader: &mut Reader<'_>, config: &Config) -> Option<bool> {
    let is_set = reader.switch(&PRESERVE)?;
    let is_arp_only = config.arp.is_some() && !config.has_routes();
    if is_set && !is_arp_only {
        reader.warn(&PRESERVE, "applies only to --arp without routes: a route is always withdrawn with its lease");
    }
    Some(is_set && is_arp_only)
}

/// The capability covers a whole session, so no route on it may depend on a lease or a health check.
fn graceful_restart(reader: &mut Reader<'_>, config: &Config) -> Option<Option<Duration>> {
    let seconds: u64 = reader.number(&GRACEFUL_RESTART)?;
    if seconds == 0 {
        return Some(None);
    }

    let conflict = match &config.services {
        _ if !config.bgp.is_on => "requires --bgp",
        None => "requires --services",
        _ if !config.vips.is_empty() || config.names.is_some() => {
            "would keep the control-plane VIP's route after a failure; serve that VIP from a separate process"
        }
        Some(services) if services.election != Election::None || services.leases_on_demand => {
            "would keep the routes of elected Services after a failure; remove --arp, --servicesElection and \
             --perServiceElectionOnDemand"
        }
        Some(_) => return Some(Some(Duration::from_secs(seconds))),
    };
    reader.reject(&GRACEFUL_RESTART, format!("a restart time of {seconds} s {conflict}, or set it to 0"))
}

fn kube_proxy_health(reader: &mut Reader<'_>) -> Option<Option<SocketAddr>> {
    let text = reader.text(&KUBE_PROXY_HEALTH)?;
    if text == "off" {
        return Some(None);
    }
    if let Ok(address) = text.parse() {
        return Some(Some(address));
    }

    let expected = "expected a value such as 127.0.0.1:10256, or off";
    reader.reject(&KUBE_PROXY_HEALTH, format!("{text:?} is not an IP address with a port; {expected}"))
}
