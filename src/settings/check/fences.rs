//! Validates AS-path fencing and standby routes.

use super::reader::Reader;
use crate::settings::options::{AS_PATH_FENCE, LEADER_ELECTION, MAX_FENCE_STEP, STANDBY};
use crate::settings::outages::by_router;
use crate::settings::scalar::decimal;
use crate::settings::{Attributes, Config, PeerSettings};

/// The AS-path fence's step. `Some(None)` if the option is `off` or unset.
pub(super) fn as_path(r: &mut Reader<'_>) -> Option<Option<u8>> {
    let text = match r.text(&AS_PATH_FENCE) {
        None | Some("off") => return Some(None),
        Some(text) => text,
    };
    if let Some(step @ 1..=MAX_FENCE_STEP) = decimal(text) {
        return u8::try_from(step).ok().map(Some);
    }

    let expected = format!("expected off, or the number of prepends removed at each takeover, 1 to {MAX_FENCE_STEP}");
    r.refuse(&AS_PATH_FENCE, format!("{text:?} is not a valid AS-path fence step; {expected}"))
}

/// Warns if fencing or standby routes would be partly or wholly ineffective.
pub(super) fn fences(r: &mut Reader<'_>, config: &Config) {
    if config.election.is_none() {
        let on = [(&STANDBY, config.bgp.standby), (&AS_PATH_FENCE, config.bgp.as_path_fence.is_some())];
        for (spec, _) in on.into_iter().filter(|(_, on)| *on) {
            let election = r.name(&LEADER_ELECTION);
            r.warn(spec, format!("has no effect without {election}: all nodes advertise equal routes"));
        }
        return;
    }
    if config.bgp.as_path_fence.is_some() {
        inside_the_as(r, config);
    }
    if config.bgp.standby {
        config.bgp.peers.iter().filter(|peer| peer.bfd.is_none()).for_each(|peer| without_bfd(r, config, peer));
        config.bgp.peers.iter().filter(|peer| is_level(config, peer)).for_each(|peer| level(r, peer));
    }
}

fn inside_the_as(r: &mut Reader<'_>, config: &Config) {
    let inside = config.bgp.peers.iter().filter(|peer| peer.asn == Some(config.bgp.local_as));
    let inside: Vec<String> = inside.map(PeerSettings::name).collect();
    if !inside.is_empty() {
        let text =
            "in the local AS, where paths are not prepended; LOCAL_PREF selects the newest leader's route instead";
        r.warn(&AS_PATH_FENCE, format!("{}: {text}", inside.join(", ")));
    }
}

/// Whether fixed attributes make a standby's route tie with the leader's at this peer.
fn is_level(config: &Config, peer: &PeerSettings) -> bool {
    let of_vips = config.vips.iter().map(|vip| config.vip_attributes.get(vip));
    let is_given = |of: fn(&Attributes) -> Option<u32>| {
        let mut of_vips = of_vips.clone().map(|attributes| attributes.and_then(of));
        of_vips.any(|given| given.or_else(|| of(&peer.attributes)).is_some())
    };
    let inside = peer.asn == Some(config.bgp.local_as);
    inside && is_given(|attributes| attributes.med) && is_given(|attributes| attributes.local_pref)
}

fn level(r: &mut Reader<'_>, peer: &PeerSettings) {
    let text = format!(
        "{}: both med and local-pref are fixed and iBGP paths are not prepended, so this router cannot tell a \
         standby route from the leader's; set at most one of them",
        peer.name()
    );
    r.warn(&STANDBY, text);
}

fn without_bfd(r: &mut Reader<'_>, config: &Config, peer: &PeerSettings) {
    let notice = by_router(peer, config.bgp.hold_time);
    let text = format!(
        "{}: without BFD, this router switches to a standby route only after {}, as set by {}; enable bfd for this \
         peer",
        peer.name(),
        notice.after,
        notice.by
    );
    r.warn(&STANDBY, text);
}
