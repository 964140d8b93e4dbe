//! Warnings for per-peer and per-VIP settings that have no effect or weaken failover.

use super::enabled;
use super::item_options::VipOptions;
use super::reader::Reader;
use crate::settings::file::PlacedSetting;
use crate::settings::items::{Item, Settings};
use crate::settings::option_keys::Setting;
use crate::settings::options::{BGP_PEER_OPTIONS, HOLD_TIME};
use crate::settings::scalar::decimal;
use crate::settings::{GRACE_PERIOD, PeerSettings, Place, ROUTER_SLACK, SHUTDOWN_ALLOWANCE};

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
    pub(super) fn from_item(subject: &str, item: &Item<'_>) -> Self {
        let prefix = format!("{:?}: ", item.selector);
        Self { subject: subject.to_owned(), prefix, settings: item.settings.clone(), peers: Vec::new() }
    }

    /// A group from the configuration file.
    pub(super) fn from_file(place: &Place, settings: &[PlacedSetting]) -> Self {
        let settings = settings.iter().map(|(_, key, setting)| (*key, setting.clone())).collect();
        Self { subject: place.to_string(), prefix: String::new(), settings, peers: Vec::new() }
    }
}

/// Warns about per-peer settings.
pub(super) fn check_peer_settings(
    reader: &mut Reader<'_>,
    groups: &[Group<'_>],
    peers: &[PeerSettings],
    local_as: Option<u32>,
) {
    for group in groups {
        warn_if_unused(reader, group, &group.peers, local_as);
    }
    for group in groups {
        warn_if_unfenced(reader, group, &group.peers, local_as);
    }
    warn_if_shutdown_is_slow(reader, peers);
}

/// Warns about per-VIP settings.
pub(super) fn check_vip_settings(
    reader: &mut Reader<'_>,
    options: &VipOptions,
    peers: &[PeerSettings],
    local_as: Option<u32>,
) {
    let all: Vec<&PeerSettings> = peers.iter().collect();
    for group in &options.groups {
        warn_if_unused(reader, group, &all, local_as);
        warn_if_unfenced(reader, group, &all, local_as);
        if let Some(Setting::Peers(chosen)) = group.settings.get("peers")
            && !peers.iter().any(|peer| chosen.contains(&peer.host))
        {
            let text = format!(
                "{}peers matches none of this node's peers, so the VIP is not advertised; list a configured peer",
                group.prefix
            );
            reader.warn_at(group.subject.clone(), text);
        }
    }
}

fn is_ibgp(peer: &PeerSettings, local_as: Option<u32>) -> bool {
    peer.asn.is_some() && peer.asn == local_as
}

/// Warns about settings that apply to none of the selected peers.
fn warn_if_unused(reader: &mut Reader<'_>, group: &Group<'_>, peers: &[&PeerSettings], local_as: Option<u32>) {
    let Group { subject, prefix, settings, .. } = group;
    let has_ibgp = peers.iter().any(|peer| is_ibgp(peer, local_as));
    let has_ebgp = peers.iter().any(|peer| !is_ibgp(peer, local_as));
    // An unnumbered peer has no address, and uses IPv6.
    let has_ipv6 = peers.iter().any(|peer| peer.host.address().is_none_or(|address| address.is_ipv6()));

    for (key, target, has_target) in [
        ("local-pref", "an iBGP peer", has_ibgp),
        ("prepend", "an eBGP peer", has_ebgp),
        ("extended-next-hop", "an IPv6 session", has_ipv6),
    ] {
        if !has_target && settings.contains_key(key) {
            reader.warn_at(subject.clone(), format!("{prefix}{key} applies only to {target}"));
        }
    }
}

/// Warns about fixed attributes that disable fencing.
fn warn_if_unfenced(reader: &mut Reader<'_>, group: &Group<'_>, peers: &[&PeerSettings], local_as: Option<u32>) {
    let Group { subject, prefix, settings, .. } = group;
    if !enabled::is_elected(reader) {
        return;
    }

    let stale_seconds = decimal(reader.raw.get(&HOLD_TIME).text).unwrap_or_default() * u64::from(ROUTER_SLACK);
    let duration = if stale_seconds == 0 { "indefinitely".to_owned() } else { format!("up to {stale_seconds} s") };

    // LOCAL_PREF is sent to iBGP peers only.
    let has_ibgp = peers.iter().any(|peer| is_ibgp(peer, local_as));
    let fencing_keys: &[&str] = if has_ibgp { &["med", "local-pref"] } else { &["med"] };
    for key in fencing_keys.iter().filter(|key| settings.contains_key(**key)) {
        let text = format!(
            "{prefix}{key} is fixed, so routers cannot prefer a new leader's route and may keep using the failed \
             leader's {duration}; remove it"
        );
        reader.warn_at(subject.clone(), text);
    }
}

/// Warns once if graceful shutdown exceeds the pod's default grace period.
fn warn_if_shutdown_is_slow(reader: &mut Reader<'_>, peers: &[PeerSettings]) {
    let longest = peers.iter().filter_map(|peer| peer.graceful_shutdown).max().unwrap_or_default();
    if longest + SHUTDOWN_ALLOWANCE > GRACE_PERIOD {
        let millis = longest.as_millis();
        let needed = (longest + SHUTDOWN_ALLOWANCE).as_millis().div_ceil(1000);
        let text = format!(
            "graceful-shutdown={millis}: set the pod's terminationGracePeriodSeconds ({} by default) to {needed} or \
             more, or the kubelet kills vipcast during shutdown",
            GRACE_PERIOD.as_secs()
        );
        reader.warn(&BGP_PEER_OPTIONS, text);
    }
}
