//! Validates the BGP speaker's settings and timers.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::peer_options::apply_peer_options;
use super::provided::{self, ProviderState};
use super::reader::{Reader, Validated};
use super::vip_options::{VipOptions, check_community_size};
use super::{effects, enabled, fences, peers};
use crate::options::{ARP, HOLD_TIME, KEEPALIVE, LISTEN_PORT, LOCAL_AS, ROUTER_ID, ROUTER_INTERFACE, STANDBY, Spec};
use crate::scalar::decimal;
use crate::{BgpConfig, PeerSettings, before_colon, peer};
use vipcast_base::peer::{DEFAULT_HOLD_TIME, DEFAULT_KEEPALIVE, KEEPALIVES_PER_HOLD_TIME, MIN_HOLD_SECONDS};
use vipcast_base::vip::Vip;

/// The longest hold time (RFC 4271 §4.2).
const MAX_HOLD_SECONDS: u64 = 65_535;
/// kube-vip's timers. Each applies if only the other one is set.
const KUBE_VIP_HOLD_SECONDS: u64 = 30;
const KUBE_VIP_KEEPALIVE_SECONDS: u64 = 10;

/// The BGP configuration.
pub(super) fn parse_bgp(
    reader: &mut Reader<'_>,
    vips: &[Vip],
    vip_options: Option<&VipOptions>,
) -> Validated<BgpConfig> {
    let local_as = parse_asn(reader, &LOCAL_AS);
    let local_as = local_as.map(|configured| provided::override_local_as(reader, configured));
    let router_id = parse_router_id(reader).map(|configured| provided::override_router_id(reader, configured));
    let router_interface = reader.interface(&ROUTER_INTERFACE);
    let timers = parse_timers(reader);
    let peers = configured_peers(reader, vips, vip_options, local_as.ok());
    let listen_port = reader.number(&LISTEN_PORT);
    let standby = reader.switch(&STANDBY);
    let as_path_fence = fences::parse_as_path_step(reader);
    let has_arp = enabled::has_arp(reader);

    if standby == Ok(true) && has_arp {
        reader.warn(
            &STANDBY,
            format!("has no effect with {}: only one node in a LAN can own the address", reader.name(&ARP)),
        );
    }

    let Timers { hold_time, keepalive, patience } = timers?;
    let listen_port = listen_port?;
    Ok(BgpConfig {
        is_on: enabled::has_bgp(reader),
        local_as: local_as?,
        router_id: router_id?,
        router_interface: router_interface?,
        hold_time,
        keepalive,
        patience,
        listen_port,
        // Standby routes need BGP, and with ARP only the leader may have the address.
        standby: standby? && enabled::has_bgp(reader) && !has_arp,
        as_path_fence: as_path_fence?,
        peers: peers?,
    })
}

/// The peers with their options applied, checked against the options of the VIPs.
fn configured_peers(
    reader: &mut Reader<'_>,
    vips: &[Vip],
    vip_options: Option<&VipOptions>,
    local_as: Option<u32>,
) -> Validated<Vec<PeerSettings>> {
    let peers = peers::parse_peers(reader, vips);
    let peers = apply_peer_options(reader, peers, local_as, vips)?;
    let Some(options) = vip_options else { return Ok(peers) };

    check_community_size(reader, &peers, &options.attributes)?;
    // While the peers are pending, every VIP option would seem to have no effect.
    if !matches!(provided::state(reader), ProviderState::Pending) {
        effects::check_vip_settings(reader, options, &peers, local_as);
    }
    Ok(peers)
}

/// The AS number of an option.
pub(super) fn parse_asn(reader: &mut Reader<'_>, spec: &'static Spec) -> Validated<u32> {
    let text = reader.raw.get(spec).text;
    match peer::asn(text) {
        Ok(asn) => Ok(asn),
        Err(reason) => reader.reject(spec, peer::as_number_error(&before_colon(text), reason)),
    }
}

/// The router ID. If it is not set, it is derived at startup.
fn parse_router_id(reader: &mut Reader<'_>) -> Validated<Option<Ipv4Addr>> {
    let Some(text) = reader.text(&ROUTER_ID) else { return Ok(None) };
    match text.parse::<Ipv4Addr>() {
        // RFC 6286 §2.1: any 4-octet number but zero.
        Ok(id) if !id.is_unspecified() => Ok(Some(id)),
        Ok(_) | Err(_) => reader.reject(
            &ROUTER_ID,
            (format!("{text:?} is not a BGP Identifier"), "expected an IPv4 address other than 0.0.0.0"),
        ),
    }
}

/// Hold time and keepalive interval (RFC 4271 §4.2 and §4.4).
struct Timers {
    hold_time: Duration,
    keepalive: Duration,
    patience: Option<Duration>,
}

fn parse_timers(reader: &mut Reader<'_>) -> Validated<Timers> {
    let has_hold_time = !reader.is_default(&HOLD_TIME);
    let has_keepalive = !reader.is_default(&KEEPALIVE);
    if !has_hold_time && !has_keepalive {
        let patience = Some(Duration::from_secs(KUBE_VIP_HOLD_SECONDS));
        return Ok(Timers { hold_time: DEFAULT_HOLD_TIME, keepalive: DEFAULT_KEEPALIVE, patience });
    }

    let hold = if has_hold_time { parse_hold_time(reader) } else { Ok(KUBE_VIP_HOLD_SECONDS) };
    let keepalive = if has_keepalive { reader.number(&KEEPALIVE) } else { Ok(KUBE_VIP_KEEPALIVE_SECONDS) };
    let hold = hold?;
    let keepalive = keepalive?;

    // Without a hold timer, no interval is too long.
    let keepalive = if hold == 0 { keepalive } else { fit_keepalive_to_hold_time(reader, keepalive, hold)? };
    Ok(Timers { hold_time: Duration::from_secs(hold), keepalive: Duration::from_secs(keepalive), patience: None })
}

/// The keepalive interval for a hold time other than zero. All values are in seconds.
fn fit_keepalive_to_hold_time(reader: &mut Reader<'_>, keepalive: u64, hold: u64) -> Validated<u64> {
    // The default must not conflict with a short hold time.
    if reader.is_default(&KEEPALIVE) {
        return Ok(keepalive.min(hold / u64::from(KEEPALIVES_PER_HOLD_TIME)));
    }

    if keepalive == 0 {
        let text = format!("0 disables keepalives, so the peer's hold time of {hold} s would end every session");
        return reader.reject(&KEEPALIVE, text);
    }
    if keepalive >= hold {
        let cause = format!("{keepalive} s is not shorter than the {hold} s of {}", reader.name(&HOLD_TIME));
        return reader.reject(&KEEPALIVE, (cause, "a third of it is usual"));
    }
    Ok(keepalive)
}

fn parse_hold_time(reader: &mut Reader<'_>) -> Validated<u64> {
    let text = reader.raw.get(&HOLD_TIME).text;
    let Some(hold) = decimal(text).filter(|seconds| matches!(*seconds, 0 | MIN_HOLD_SECONDS..=MAX_HOLD_SECONDS)) else {
        let expected = "expected 0, or 3 to 65535 s (RFC 4271 §4.2)";
        return reader.reject(&HOLD_TIME, (format!("{text:?} is not a valid hold time"), expected));
    };
    if hold == 0 && enabled::has_bgp(reader) && enabled::uses_election(reader) {
        let cause = "0 disables the hold timer, so routers keep a failed leader's route indefinitely";
        reader.warn(&HOLD_TIME, (cause, "use 3 or more"));
    }
    Ok(hold)
}
