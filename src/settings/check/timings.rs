//! Warnings for timer combinations that slow down failover.

use std::time::Duration;

use super::reader::Reader;
use crate::options::{
    BGP_PEER_OPTIONS, BGP_PEERS, HEALTH_PERIOD, HEALTH_TIMEOUT, HOLD_TIME, KEEPALIVE, LEASE_DURATION, Spec,
};
use crate::outages::{Detection, Outage, health_detection_time, node_detection, router_detection, seconds};
use crate::{BgpConfig, Config, Failure, HealthConfig, LeaseConfig, PeerSettings, outages};
use vipcast_base::peer::{KEEPALIVES_PER_HOLD_TIME, MIN_HOLD_SECONDS};

/// Warns about timers that have no effect or prolong an outage.
pub(super) fn warn_of_slow_timers(reader: &mut Reader<'_>, config: &Config) {
    warn_of_capped_keepalive(reader, &config.bgp);
    for peer in &config.bgp.peers {
        warn_of_slow_bfd(reader, peer, config.bgp.hold_time);
    }

    // All leases share their timers, so checking one is enough.
    let services_lease = config.services.as_ref().and_then(|services| services.lease.as_ref());
    if let Some(lease) = config.election.as_ref().or(services_lease) {
        warn_of_long_lease(reader, lease);
    }
    if let Some(lease) = &config.election {
        warn_of_slow_detection(reader, config, lease);
    }
    if let Some(health) = &config.health {
        warn_of_slow_health_checks(reader, health);
    }
}

/// Warns about a duration that was probably meant as milliseconds.
fn warn_of_long_lease(reader: &mut Reader<'_>, lease: &LeaseConfig) {
    const WARN_ABOVE: Duration = Duration::from_secs(300);
    if lease.duration > WARN_ABOVE {
        let cause = format!("is {}, so failover takes that long", seconds(lease.duration));
        reader.warn(&LEASE_DURATION, (cause, "the unit is seconds, for example 5"));
    }
}

/// Warns about very slow health checks.
fn warn_of_slow_health_checks(reader: &mut Reader<'_>, health: &HealthConfig) {
    const WARN_ABOVE: Duration = Duration::from_secs(30);
    let detection_time = health_detection_time(health);
    if detection_time > WARN_ABOVE {
        let HealthConfig { period, timeout, fall, .. } = health;
        let is_paced_by_timeout = timeout > period && health.lone_silence.is_none();
        let (spec, timer) = if is_paced_by_timeout { (&HEALTH_TIMEOUT, "timeout") } else { (&HEALTH_PERIOD, "period") };
        let cause = format!(
            "detecting a hung API server takes up to {} ({fall} checks, period {}, timeout {}), during which the VIP \
             points to it",
            seconds(detection_time),
            seconds(*period),
            seconds(*timeout)
        );
        reader.warn(spec, (cause, format!("reduce the {timer} or the failure threshold")));
    }
}

/// Warns if the keepalive interval is capped at a third of the hold time.
fn warn_of_capped_keepalive(reader: &mut Reader<'_>, bgp: &BgpConfig) {
    let max_keepalive = bgp.hold_time / KEEPALIVES_PER_HOLD_TIME;
    // A hold time of 0 turns the hold timer off, and with it the cap.
    if bgp.hold_time.is_zero() || bgp.keepalive <= max_keepalive {
        return;
    }

    let text = format!(
        "{} is more than a third of the {} of {}: a KEEPALIVE is sent every {}",
        seconds(bgp.keepalive),
        seconds(bgp.hold_time),
        reader.name(&HOLD_TIME),
        seconds(max_keepalive),
    );
    reader.warn(&KEEPALIVE, text);
}

/// Warns if BFD is slower than the hold timer.
fn warn_of_slow_bfd(reader: &mut Reader<'_>, peer: &PeerSettings, hold: Duration) {
    let Some(bfd) = peer.bfd else { return };
    // Without a hold timer, any BFD timers are an improvement.
    if hold.is_zero() {
        return;
    }

    let multiplier = u32::from(bfd.multiplier);
    let interval = bfd.tx.max(bfd.rx);
    let detection = interval * multiplier;
    let name = peer.name();
    if detection >= hold {
        let hold_name = reader.name(&HOLD_TIME);
        let cause = format!(
            "{name}: the BFD detection time of {} ({multiplier} x {}) is not shorter than the {} of {hold_name}, so \
             this router may keep a failed leader's route for {}",
            seconds(detection),
            seconds(interval),
            seconds(hold),
            router_detection(peer, hold).time
        );
        reader.warn(bfd_option(reader), (cause, "reduce the interval or the multiplier"));
    }
}

/// The option that most likely configured BFD.
fn bfd_option(reader: &Reader<'_>) -> &'static Spec {
    if reader.is_default(&BGP_PEER_OPTIONS) { &BGP_PEERS } else { &BGP_PEER_OPTIONS }
}

/// Warns if BFD or the hold timer takes much longer than the lease duration to detect a silent uplink failure.
fn warn_of_slow_detection(reader: &mut Reader<'_>, config: &Config, lease: &LeaseConfig) {
    /// Detection times up to this many lease durations cause no warning.
    const MAX_LEASE_DURATIONS: u32 = 2;
    // The operator has chosen no hold time, so there is nothing to correct.
    if reader.is_default(&HOLD_TIME) {
        return;
    }

    let detections = config.bgp.peers.iter().map(|peer| (peer.name(), node_detection(peer, &config.bgp)));
    let slowest = detections.max_by_key(|(_, detection)| detection.time);
    let Some((name, Detection { time, mechanism })) = slowest else { return };
    // Detection is unbounded only with a hold time of 0, which has its own warning.
    if time == Outage::Unbounded || time <= Outage::AtMost(lease.duration * MAX_LEASE_DURATIONS) {
        return;
    }

    let estimate = outages(config).into_iter().find(|estimate| estimate.failure == Failure::UplinkSilent);
    let outage = estimate.map_or(time, |estimate| estimate.worst);
    let duration = lease.duration.as_secs();
    let suggested_hold = (duration * u64::from(MAX_LEASE_DURATIONS)).max(MIN_HOLD_SECONDS);
    let cause = format!(
        "{name}: a silent uplink failure is detected after {time}, by {mechanism}, which exceeds the lease of \
         {duration} s and, without heartbeats, causes an outage of up to {outage}"
    );
    let remedy = format!("enable BFD for this peer, or use a hold time of {suggested_hold} s or less");
    reader.warn(&HOLD_TIME, (cause, remedy));
}
