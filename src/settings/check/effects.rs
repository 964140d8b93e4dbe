//! Warnings for per-peer and per-VIP settings that have no effect or weaken failover.

use super::enabled;
use super::reader::Reader;
use super::tuning::VipOptions;
use crate::settings::file::PlacedSetting;
use crate::settings::items::{Item, Settings};
use crate::settings::options::{BGP_PEER_OPTIONS, HOLD_TIME};
use crate::settings::scalar::decimal;
use crate::settings::settings::Setting;
use crate::settings::{GRACE_PERIOD, LEAVING, PeerSettings, Place, ROUTER_SLACK};

/// Settings that were specified together, and their targets.
pub(super) struct Group<'a> {
    /// The option name or file location.
    subject: String,
    /// The message prefix: the item's selector, a colon and a space.
    prefix: String,
    settings: Settings,
    /// The selected peers. Empty for VIP settings.
    pub peers: Vec<&'a PeerSettings>,
}

impl Group<'_> {
    /// A group from an item of the option named `subject`.
    pub(super) fn of(subject: &str, item: &Item<'_>) -> Self {
        let prefix = format!("{:?}: ", item.selector);
        Self { subject: subject.to_owned(), prefix, settings: item.settings.clone(), peers: Vec::new() }
    }

    /// A group from the configuration file.
    pub(super) fn filed(place: &Place, settings: &[PlacedSetting]) -> Self {
        let settings = settings.iter().map(|(_, key, setting)| (*key, setting.clone())).collect();
        Self { subject: place.to_string(), prefix: String::new(), settings, peers: Vec::new() }
    }
}

/// Warns about per-peer settings.
pub(super) fn of_peers(r: &mut Reader<'_>, groups: &[Group<'_>], peers: &[PeerSettings], local_as: Option<u32>) {
    groups.iter().for_each(|group| idle(r, group, &group.peers, local_as));
    groups.iter().for_each(|group| fence(r, group, &group.peers, local_as));
    draining(r, peers);
}

/// Warns about per-VIP settings.
pub(super) fn of_vips(r: &mut Reader<'_>, options: &VipOptions, peers: &[PeerSettings], local_as: Option<u32>) {
    let all: Vec<&PeerSettings> = peers.iter().collect();
    for group in &options.groups {
        idle(r, group, &all, local_as);
        fence(r, group, &all, local_as);
        if let Some(Setting::Peers(chosen)) = group.settings.get("peers")
            && !peers.iter().any(|peer| chosen.contains(&peer.host))
        {
            let text = format!(
                "{}peers matches none of this node's peers, so the VIP is not advertised; list a configured peer",
                group.prefix
            );
            r.warn_at(group.subject.clone(), text);
        }
    }
}

fn is_ibgp(peer: &PeerSettings, local_as: Option<u32>) -> bool {
    peer.asn.is_some() && peer.asn == local_as
}

/// Warns about settings that apply to none of the selected peers.
fn idle(r: &mut Reader<'_>, group: &Group<'_>, peers: &[&PeerSettings], local_as: Option<u32>) {
    let Group { subject, prefix, settings, .. } = group;
    let is_v6 = |peer: &&PeerSettings| peer.host.address().is_none_or(|address| address.is_ipv6());
    let idle = [
        ("local-pref", peers.iter().any(|peer| is_ibgp(peer, local_as)), "an iBGP peer"),
        ("prepend", !peers.iter().all(|peer| is_ibgp(peer, local_as)), "an eBGP peer"),
        ("extended-next-hop", peers.iter().any(is_v6), "an IPv6 session"),
    ];
    for (key, _, whom) in idle.into_iter().filter(|(key, works, _)| settings.contains_key(key) && !works) {
        r.warn_at(subject.clone(), format!("{prefix}{key} applies only to {whom}"));
    }
}

/// Warns about fixed attributes that disable fencing.
fn fence(r: &mut Reader<'_>, group: &Group<'_>, peers: &[&PeerSettings], local_as: Option<u32>) {
    let Group { subject, prefix, settings, .. } = group;
    if !enabled::is_elected(r) {
        return;
    }
    let twice = decimal(r.raw.get(&HOLD_TIME).text).unwrap_or_default() * u64::from(ROUTER_SLACK);
    let ended = if twice == 0 { "indefinitely".to_owned() } else { format!("up to {twice} s") };
    let works = [("med", true), ("local-pref", peers.iter().any(|peer| is_ibgp(peer, local_as)))];
    for (key, _) in works.into_iter().filter(|(key, works)| *works && settings.contains_key(key)) {
        let text = format!(
            "{prefix}{key} is fixed, so routers cannot prefer a new leader's route and may keep using the failed \
             leader's {ended}; remove it"
        );
        r.warn_at(subject.clone(), text);
    }
}

/// Warns once if graceful shutdown exceeds the pod's default grace period.
fn draining(r: &mut Reader<'_>, peers: &[PeerSettings]) {
    let longest = peers.iter().filter_map(|peer| peer.graceful_shutdown).max().unwrap_or_default();
    if longest + LEAVING > GRACE_PERIOD {
        let (millis, least) = (longest.as_millis(), (longest + LEAVING).as_millis().div_ceil(1000));
        let text = format!(
            "graceful-shutdown={millis}: set the pod's terminationGracePeriodSeconds ({} by default) to {least} or \
             more, or the kubelet kills vipcast during shutdown",
            GRACE_PERIOD.as_secs()
        );
        r.warn(&BGP_PEER_OPTIONS, text);
    }
}
