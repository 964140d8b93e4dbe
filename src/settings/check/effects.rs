//! Warnings for per-peer and per-VIP settings that have no effect.
//!
//! A setting is judged against all peers that it was written for, so `*;local-pref=200` is fine if any peer uses iBGP.

use super::reader::Reader;
use super::vip_options::VipOptions;
use crate::file::PlacedSetting;
use crate::items::{Item, Settings};
use crate::option_keys::{EXTENDED_NEXT_HOP, LOCAL_PREF, PEERS, PREPEND, Setting};
use crate::options::BGP_PEER_OPTIONS;
use crate::{PeerSettings, Place, shutdown};
use vipcast_base::message::Message;

/// The settings of one item of an option, or of one peer or VIP in the configuration file.
pub(super) struct SettingGroup<'a> {
    /// The option name or file location.
    subject: String,
    /// The message prefix: the item's selector, a colon and a space.
    prefix: String,
    settings: Settings,
    /// The selected peers. Empty for VIP settings.
    pub(crate) peers: Vec<&'a PeerSettings>,
}

impl SettingGroup<'_> {
    /// A group from an item of the option named `subject`.
    pub(super) fn from_item(subject: &str, item: &Item<'_>) -> Self {
        let prefix = format!("{:?}: ", item.selector);
        Self { subject: subject.to_owned(), prefix, settings: item.settings.clone(), peers: Vec::new() }
    }

    /// A group from the configuration file.
    pub(super) fn from_file(place: &Place, settings: &[PlacedSetting]) -> Self {
        let settings = settings.iter().map(|placed| (placed.key, placed.setting.clone())).collect();
        Self { subject: place.to_string(), prefix: String::new(), settings, peers: Vec::new() }
    }

    /// Warns with `text` if the group sets `key`. The message starts with the key.
    fn warn_if_set(&self, reader: &mut Reader<'_>, key: &str, text: impl Into<Message>) {
        if self.settings.contains_key(key) {
            reader.warn_at(self.subject.clone(), text.into().prefixed(format!("{}{key} ", self.prefix)));
        }
    }
}

/// Warns about per-peer settings.
pub(super) fn check_peer_settings(
    reader: &mut Reader<'_>,
    groups: &[SettingGroup<'_>],
    peers: &[PeerSettings],
    local_as: Option<u32>,
) {
    for group in groups {
        warn_if_unused(reader, group, &group.peers, local_as);
    }
    if let Some(warning) = shutdown::grace_period_warning(peers) {
        reader.warn(&BGP_PEER_OPTIONS, warning);
    }
}

/// Warns about per-VIP settings.
pub(super) fn check_vip_settings(
    reader: &mut Reader<'_>,
    options: &VipOptions,
    peers: &[PeerSettings],
    local_as: Option<u32>,
) {
    let all_peers: Vec<&PeerSettings> = peers.iter().collect();
    for group in &options.groups {
        warn_if_unused(reader, group, &all_peers, local_as);
        if let Some(Setting::Peers(selected_hosts)) = group.settings.get(PEERS)
            && !peers.iter().any(|peer| selected_hosts.contains(&peer.host))
        {
            let text = ("matches none of this node's peers, so the VIP is not advertised", "list a configured peer");
            group.warn_if_set(reader, PEERS, text);
        }
    }
}

/// `local_as` is `None` if it is invalid, and `peer.asn` if the peer may be in any external AS.
fn is_ibgp(peer: &PeerSettings, local_as: Option<u32>) -> bool {
    peer.asn.is_some() && peer.asn == local_as
}

/// Warns about settings that apply to none of the selected peers.
fn warn_if_unused(reader: &mut Reader<'_>, group: &SettingGroup<'_>, peers: &[&PeerSettings], local_as: Option<u32>) {
    let has_ibgp = peers.iter().any(|peer| is_ibgp(peer, local_as));
    let has_ebgp = peers.iter().any(|peer| !is_ibgp(peer, local_as));
    // An unnumbered peer has no address, and uses IPv6.
    let has_ipv6 = peers.iter().any(|peer| peer.host.address().is_none_or(|address| address.is_ipv6()));

    if !has_ibgp {
        group.warn_if_set(reader, LOCAL_PREF, "applies only to an iBGP peer");
    }
    if !has_ebgp {
        group.warn_if_set(reader, PREPEND, "applies only to an eBGP peer");
    }
    if !has_ipv6 {
        group.warn_if_set(reader, EXTENDED_NEXT_HOP, "applies only to an IPv6 session");
    }
}
