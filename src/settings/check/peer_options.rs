//! Applies per-peer settings, such as communities or BFD timers, to the BGP peers.
//!
//! They come from the peer's entry in the configuration file and from the items of `--bgpPeerOptions` that select it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::effects::{self, SettingGroup};
use super::next_hops::{NextHopError, check_usable};
use super::passwords::parse_password_file;
use super::peers;
use super::provided::{self, ProviderState};
use super::reader::{Invalid, Reader, Validated};
use super::selectors::{ItemsBySelector, Selector, parse_items, require_matches};
use crate::file::{FilePeer, PlacedSetting};
use crate::items::{Item, Scope, WILDCARD};
use crate::option_keys::{BFD, BFD_MULTIPLIER, BFD_RX, BFD_STRICT, BFD_TX, Setting, parse_ip};
use crate::options::BGP_PEER_OPTIONS;
use crate::peer::{UNNUMBERED_PREFIX, parse_address};
use crate::scalar::is_interface_name;
use crate::{BfdSettings, Hops, PeerHost, PeerSettings, Place};
use vipcast_base::vip::Vip;

/// Why a setting cannot be applied to a peer.
#[derive(Debug, thiserror::Error)]
enum ApplyError {
    #[error(
        "ttl-security and multihop are mutually exclusive; remove multihop and set the maximum distance with \
         ttl-security=N"
    )]
    TtlSecurityWithMultihop,
    #[error("next-hop {0}")]
    NextHop(#[from] NextHopError),
    #[error("password-file: this peer has a password already; set only one of them")]
    SecondPassword,
    #[error("{0} has no effect because BFD is disabled for this peer; add bfd")]
    BfdDisabled(&'static str),
}

/// Applies the per-peer options.
pub(super) fn apply_peer_options(
    reader: &mut Reader<'_>,
    peers: Validated<Vec<PeerSettings>>,
    local_as: Option<u32>,
    vips: &[Vip],
) -> Validated<Vec<PeerSettings>> {
    let items = parse_items(reader, &BGP_PEER_OPTIONS, Scope::Peers, parse_peer_selector);
    let mut peers = peers?;
    let items = items?;
    let items = match provided::state(reader) {
        // There are no peers yet to match the selectors against.
        ProviderState::Pending => return Ok(peers),
        ProviderState::Available(_) => retain_current_peers(reader, items, &peers),
        ProviderState::Unused => {
            let error = format!("is not a configured peer; the peers are {}", peer_names(&peers));
            require_matches(reader, &BGP_PEER_OPTIONS, items, &error, |selector| {
                peers.iter().any(|peer| selects(selector, peer))
            })?
        }
    };

    let mut is_valid = true;
    let file_peers = peers::file_peers(reader).map(|(_, peers)| peers.as_slice()).unwrap_or_default();
    for peer in &mut peers {
        for (setting, place) in peer_settings(peer, file_peers, &items) {
            let is_applied = apply_or_report(reader, peer, setting, place, vips);
            if !is_applied {
                is_valid = false;
            }
        }
    }

    let has_distinct_bfd = check_bfd_addresses(reader, &peers);
    if !is_valid || !has_distinct_bfd {
        return Err(Invalid);
    }

    report_peer_effects(reader, &peers, file_peers, &items, local_as);
    Ok(peers)
}

/// Groups the settings as they were specified and checks their effect on the peers that they select.
fn report_peer_effects(
    reader: &mut Reader<'_>,
    peers: &[PeerSettings],
    file_peers: &[FilePeer],
    items: &ItemsBySelector<'_, PeerHost>,
    local_as: Option<u32>,
) {
    let mut groups = Vec::new();
    for file_peer in file_peers {
        let mut group = SettingGroup::from_file(&file_peer.place, &file_peer.settings);
        group.peers = peers.iter().filter(|peer| peer.key() == file_peer.peer.key()).collect();
        groups.push(group);
    }

    let subject = reader.name(&BGP_PEER_OPTIONS);
    for (selector, item) in items {
        let mut group = SettingGroup::from_item(&subject, item);
        group.peers = peers.iter().filter(|peer| selects(selector, peer)).collect();
        groups.push(group);
    }

    effects::check_peer_settings(reader, &groups, peers, local_as);
}

/// Keeps the items that select a current peer. A provider's peers can change, so a missing one is only a warning.
fn retain_current_peers<'a>(
    reader: &mut Reader<'_>,
    mut items: ItemsBySelector<'a, PeerHost>,
    peers: &[PeerSettings],
) -> ItemsBySelector<'a, PeerHost> {
    items.retain(|selector, Item { label, .. }| {
        let is_peer = peers.iter().any(|peer| selects(selector, peer));
        if !is_peer {
            let remedy = format!("the peers are {}", peer_names(peers));
            reader.warn(&BGP_PEER_OPTIONS, (format!("{label} is not currently a peer"), remedy));
        }
        is_peer
    });
    items
}

/// The peers as a list for messages.
fn peer_names(peers: &[PeerSettings]) -> String {
    peers.iter().map(PeerSettings::name).collect::<Vec<_>>().join(", ")
}

/// A peer's settings and their file locations. `--bgpPeerOptions` takes precedence over the file.
fn peer_settings<'a>(
    peer: &PeerSettings,
    file_peers: &'a [FilePeer],
    items: &ItemsBySelector<'_, PeerHost>,
) -> Vec<(Setting, Option<&'a Place>)> {
    let mut settings = BTreeMap::new();
    if let Some(file_peer) = file_peers.iter().find(|file_peer| file_peer.peer.key() == peer.key()) {
        for PlacedSetting { place, key, setting } in &file_peer.settings {
            settings.insert(*key, (setting.clone(), Some(place)));
        }
    }

    // The items are ordered by specificity, so a more specific selector overwrites the others.
    for (_, item) in items.iter().filter(|(selector, _)| selects(selector, peer)) {
        for (key, setting) in &item.settings {
            settings.insert(*key, (setting.clone(), None));
        }
    }

    // A peer can turn BFD off although it inherits BFD timers, which would otherwise be an error.
    if settings.get(BFD).is_some_and(|(setting, _)| *setting == Setting::Bfd(false)) {
        settings.retain(|key, _| ![BFD_RX, BFD_TX, BFD_MULTIPLIER, BFD_STRICT].contains(key));
    }
    // Key order puts `bfd` before the `bfd-*` settings, which can be applied only once BFD is on.
    // It also puts `multihop` before `ttl-security`, which reports a conflict between them.
    settings.into_values().collect()
}

/// Applies a setting to a peer and reports any error. Returns whether it succeeded.
fn apply_or_report(
    reader: &mut Reader<'_>,
    peer: &mut PeerSettings,
    setting: Setting,
    place: Option<&Place>,
    vips: &[Vip],
) -> bool {
    let subject = place.map_or_else(|| reader.name(&BGP_PEER_OPTIONS), Place::to_string);
    // A location in the file already identifies the peer.
    let label = if place.is_some() { String::new() } else { format!("{}: ", peer.name()) };
    let result = match setting {
        Setting::PasswordFile(_) if peer.password.is_some() => Err(ApplyError::SecondPassword),
        Setting::PasswordFile(path) => {
            let Ok(password) = parse_password_file(reader, &subject, &format!("{label}password-file "), &path) else {
                return false;
            };
            peer.password = password.secret;
            peer.password_file = password.file;
            Ok(())
        }
        setting => apply_setting(peer, setting, vips),
    };
    match result {
        Ok(()) => true,
        Err(reason) => {
            reader.error_at(subject, format!("{label}{reason}"));
            false
        }
    }
}

/// Checks that at most one peer per address uses BFD, which cannot distinguish BGP ports.
fn check_bfd_addresses(reader: &mut Reader<'_>, peers: &[PeerSettings]) -> bool {
    let mut is_valid = true;
    for (index, peer) in peers.iter().enumerate().filter(|(_, peer)| peer.bfd.is_some()) {
        let mut earlier = peers.iter().take(index);
        if let Some(duplicate) = earlier.find(|other| other.bfd.is_some() && other.host == peer.host) {
            let host = &peer.host;
            let error = format!("{host}:{} and {host}:{} share an address and both use BFD", duplicate.port, peer.port);
            reader.error(&BGP_PEER_OPTIONS, format!("{error}; enable it for only one of them"));
            is_valid = false;
        }
    }
    is_valid
}

/// Parses `*`, an address with an optional port, or an interface name.
fn parse_peer_selector(text: &str) -> Option<Selector<PeerHost>> {
    if text == WILDCARD {
        return Some(Selector::All);
    }
    if let Some(address) = parse_ip(text) {
        return Some(Selector::Host(PeerHost::Address(address)));
    }
    if let Some((address, port)) = parse_address(text) {
        return Some(Selector::Port(PeerHost::Address(address), port));
    }
    let name = text.strip_prefix(UNNUMBERED_PREFIX).unwrap_or(text);
    if is_interface_name(name) { Some(Selector::Host(PeerHost::Interface(name.to_owned()))) } else { None }
}

fn selects(selector: &Selector<PeerHost>, peer: &PeerSettings) -> bool {
    match selector {
        Selector::All => true,
        Selector::Host(host) => *host == peer.host,
        Selector::Port(host, port) => *host == peer.host && *port == peer.port,
    }
}

/// Applies a setting that does not depend on a file.
fn apply_setting(peer: &mut PeerSettings, setting: Setting, vips: &[Vip]) -> Result<(), ApplyError> {
    let is_attribute = setting.apply_attribute(&mut peer.attributes);
    if is_attribute {
        return Ok(());
    }

    match setting {
        // Handled above or by the caller, or not a peer setting.
        Setting::Communities(_)
        | Setting::Med(_)
        | Setting::LocalPref(_)
        | Setting::Prepend(_)
        | Setting::Peers(_)
        | Setting::PasswordFile(_)
        | Setting::Lease(_) => {}
        Setting::Multihop(is_on) => peer.hops = Hops::multihop(is_on),
        Setting::TtlSecurity(_) if peer.hops == Hops::Multihop => {
            return Err(ApplyError::TtlSecurityWithMultihop);
        }
        Setting::TtlSecurity(hops) => peer.hops = Hops::Security(hops),
        Setting::NextHop { v4, v6 } => {
            for address in [v4.map(IpAddr::from), v6.map(IpAddr::from)].into_iter().flatten() {
                check_usable(address, &peer.host, vips)?;
            }
            peer.next_hop_v4 = v4;
            peer.next_hop_v6 = v6;
        }
        Setting::Families(families) => {
            peer.families = families;
            peer.has_default_families = false;
        }
        Setting::RequireFamilies(is_on) => peer.require_families = is_on,
        Setting::ExtendedNextHop(is_on) => peer.extended_next_hop = is_on,
        Setting::Connect(connect) => peer.connect = connect,
        Setting::Description(text) => peer.description = Some(text),
        Setting::ShutdownText(text) => peer.shutdown_text = Some(text),
        // Zero turns it off, so that one peer can opt out of a setting for all.
        Setting::GracefulShutdown(time) => peer.graceful_shutdown = if time.is_zero() { None } else { Some(time) },
        // This keeps any timers from the BFD field of `--bgppeers`.
        Setting::Bfd(true) => peer.bfd = Some(peer.bfd.unwrap_or_default()),
        Setting::Bfd(false) => peer.bfd = None,
        Setting::BfdRx(time) => bfd_mut(peer, BFD_RX)?.rx = time,
        Setting::BfdTx(time) => bfd_mut(peer, BFD_TX)?.tx = time,
        Setting::BfdMultiplier(multiplier) => bfd_mut(peer, BFD_MULTIPLIER)?.multiplier = multiplier,
        Setting::BfdStrict(is_on) => bfd_mut(peer, BFD_STRICT)?.strict = is_on,
    }
    Ok(())
}

fn bfd_mut<'a>(peer: &'a mut PeerSettings, key: &'static str) -> Result<&'a mut BfdSettings, ApplyError> {
    peer.bfd.as_mut().ok_or(ApplyError::BfdDisabled(key))
}
