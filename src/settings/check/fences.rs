//! Validates the route fences and standby routes, which shorten a failover with BGP.
//!
//! A failed leader cannot withdraw its route, so each leader advertises a better route than its predecessor. This is
//! called fencing. `--bgpFence` chooses the attributes, and `--bgpASPathFence` adds a shorter AS path. With
//! `--bgpStandby`, followers advertise routes that are worse than any leader's, so that routers can switch before the
//! next election.

use super::reader::{Invalid, Reader, Validated};
use crate::options::{AS_PATH_FENCE, FENCE, LEADER_ELECTION, MAX_FENCE_STEP, ORIGIN, STANDBY};
use crate::outages::router_detection;
use crate::scalar::{OFF, decimal};
use crate::{Attributes, Config, Election, FenceMode, OriginSetting, PeerSettings};
use vipcast_wire::bgp::Origin;

/// The AS-path fence's step. `None` if the option is `off` or unset.
pub(super) fn parse_as_path_step(reader: &mut Reader<'_>) -> Validated<Option<u8>> {
    let text = match reader.text(&AS_PATH_FENCE) {
        None | Some(OFF) => return Ok(None),
        Some(text) => text,
    };
    if let Some(step @ 1..=MAX_FENCE_STEP) = decimal(text) {
        return u8::try_from(step).map(Some).map_err(|_| Invalid);
    }

    let expected = format!("expected off, or the number of prepends removed at each takeover, 1 to {MAX_FENCE_STEP}");
    reader.reject(&AS_PATH_FENCE, (format!("{text:?} is not a valid AS-path fence step"), expected))
}

pub(super) fn parse_mode(reader: &mut Reader<'_>) -> Validated<FenceMode> {
    let text = reader.required_text(&FENCE)?;
    match text.to_ascii_lowercase().as_str() {
        "med" => Ok(FenceMode::Med),
        "origin" => Ok(FenceMode::Origin),
        "none" => Ok(FenceMode::None),
        _ => reader.reject(&FENCE, (format!("{text:?} is not a route fence"), "expected med, origin or none")),
    }
}

/// Routers display these names in upper case, so any case is valid.
pub(super) fn parse_origin(reader: &mut Reader<'_>) -> Validated<OriginSetting> {
    let Some(text) = reader.text(&ORIGIN) else { return Ok(OriginSetting::Unset) };
    match text.to_ascii_lowercase().as_str() {
        "auto" => Ok(OriginSetting::Auto),
        "igp" => Ok(OriginSetting::Pinned(Origin::Igp)),
        "egp" => Ok(OriginSetting::Pinned(Origin::Egp)),
        "incomplete" => Ok(OriginSetting::Pinned(Origin::Incomplete)),
        _ => reader.reject(&ORIGIN, (format!("{text:?} is not an ORIGIN"), "expected auto, igp, egp or incomplete")),
    }
}

/// Rejects the options that ask for the opposite of `--bgpFence`.
pub(super) fn reject_contradictions(reader: &mut Reader<'_>, config: &Config) {
    let mut conflicts = Vec::new();
    let value = match config.bgp_fence {
        FenceMode::Med => return,
        FenceMode::Origin => {
            if matches!(config.bgp_origin, OriginSetting::Pinned(_)) {
                conflicts.push((&ORIGIN, "pins the ORIGIN"));
            }
            "origin"
        }
        FenceMode::None => {
            if config.bgp.standby {
                conflicts.push((&STANDBY, "needs a leader whose route is preferred"));
            }
            if config.bgp.as_path_fence.is_some() {
                conflicts.push((&AS_PATH_FENCE, "fences by the AS path"));
            }
            if config.bgp_origin == OriginSetting::Auto {
                conflicts.push((&ORIGIN, "fences by the ORIGIN if it is auto"));
            }
            "none"
        }
    };
    for (other, effect) in conflicts {
        let cause = format!("{value:?} contradicts {}, which {effect}", reader.name(other));
        reader.error(&FENCE, (cause, "remove one of them"));
    }
}

/// Warns if fencing or standby routes would be partly or wholly ineffective.
pub(super) fn warn_if_ineffective(reader: &mut Reader<'_>, config: &Config) {
    if config.election.is_none() {
        let text = format!("has no effect without {}: all nodes advertise equal routes", reader.name(&LEADER_ELECTION));
        if config.bgp.standby {
            reader.warn(&STANDBY, text.as_str());
        }
        if config.bgp.as_path_fence.is_some() {
            reader.warn(&AS_PATH_FENCE, text.as_str());
        }
        let elects_services = config.services.as_ref().is_some_and(|services| services.election != Election::None);
        if config.bgp_fence == FenceMode::Origin && !elects_services {
            reader.warn(&FENCE, text.as_str());
        }
        return;
    }

    if config.bgp.as_path_fence.is_some() {
        warn_of_ibgp_peers(reader, config);
    }
    if config.bgp.standby {
        for peer in config.bgp.peers.iter().filter(|peer| peer.bfd.is_none()) {
            warn_of_missing_bfd(reader, config, peer);
        }
        for peer in config.bgp.peers.iter().filter(|peer| standby_ties(config, peer)) {
            warn_of_tie(reader, peer);
        }
    }
}

fn warn_of_ibgp_peers(reader: &mut Reader<'_>, config: &Config) {
    let ibgp_peers = config.bgp.peers.iter().filter(|peer| config.bgp.is_ibgp(peer));
    let ibgp_peers: Vec<String> = ibgp_peers.map(PeerSettings::name).collect();
    if !ibgp_peers.is_empty() {
        let cause = format!("{}: in the local AS, where paths are not prepended", ibgp_peers.join(", "));
        reader.warn(&AS_PATH_FENCE, (cause, "LOCAL_PREF selects the newest leader's route instead"));
    }
}

/// Whether fixed attributes make a standby's route tie with the leader's at this peer.
fn standby_ties(config: &Config, peer: &PeerSettings) -> bool {
    // eBGP peers can still tell the routes apart by their AS paths.
    config.bgp.is_ibgp(peer)
        && is_fixed(config, peer, |attributes| attributes.med)
        && is_fixed(config, peer, |attributes| attributes.local_pref)
}

/// Whether the route of any VIP to this peer has a configured value for `attribute`.
fn is_fixed(config: &Config, peer: &PeerSettings, attribute: fn(&Attributes) -> Option<u32>) -> bool {
    let by_peer = attribute(&peer.attributes);
    config.vips.iter().any(|vip| {
        let by_vip = config.vip_attributes.get(vip).and_then(attribute);
        by_vip.or(by_peer).is_some()
    })
}

fn warn_of_tie(reader: &mut Reader<'_>, peer: &PeerSettings) {
    let cause = format!(
        "{}: both med and local-pref are fixed and iBGP paths are not prepended, so this router cannot tell a \
         standby route from the leader's",
        peer.name()
    );
    reader.warn(&STANDBY, (cause, "set at most one of them"));
}

fn warn_of_missing_bfd(reader: &mut Reader<'_>, config: &Config, peer: &PeerSettings) {
    let detection = router_detection(peer, config.bgp.hold_time);
    let cause = format!(
        "{}: without BFD, this router switches to a standby route only after {}, as set by {}",
        peer.name(),
        detection.time,
        detection.mechanism
    );
    reader.warn(&STANDBY, (cause, "enable bfd for this peer"));
}
