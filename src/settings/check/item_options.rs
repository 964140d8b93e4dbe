//! Applies per-peer and per-VIP options.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::effects::{self, Group};
use super::next_hops::{NextHopError, check_usable};
use super::passwords::password_in;
use super::peers;
use super::provided::{self, ProviderState};
use super::reader::Reader;
use crate::base::vip::Vip;
use crate::settings::file::FilePeer;
use crate::settings::items::{self, Item, Scope};
use crate::settings::option_keys::{Setting, bracketed};
use crate::settings::options::{BGP_PEER_OPTIONS, Spec, VIP_OPTIONS};
use crate::settings::peer::parse_address;
use crate::settings::scalar::is_interface_name;
use crate::settings::{Attributes, BfdSettings, Hops, PeerHost, PeerSettings, Place};
use crate::wire::bgp::Communities;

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

/// The target of an item. Later variants are more specific and take precedence, key by key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Selector<T> {
    All,
    Host(T),
    /// Distinguishes peers that share an address.
    Port(T, u16),
}

/// The items of an option, by selector.
type Selected<'a, T> = BTreeMap<Selector<T>, Item<'a>>;

/// Applies the per-peer options. `None` on error.
pub(super) fn apply_peer_options(
    reader: &mut Reader<'_>,
    peers: Option<Vec<PeerSettings>>,
    local_as: Option<u32>,
    vips: &[Vip],
) -> Option<Vec<PeerSettings>> {
    let items = parse_items(reader, &BGP_PEER_OPTIONS, Scope::Peers, peer_selector);
    let mut peers = peers?;
    let items = items?;
    let items = match provided::state(reader) {
        ProviderState::Pending => return Some(peers),
        ProviderState::Available(_) => retain_current_peers(reader, items, &peers),
        ProviderState::Unused => {
            let error = format!("is not a configured peer; the peers are {}", peer_names(&peers));
            require_matches(reader, &BGP_PEER_OPTIONS, items, &error, |selector| {
                peers.iter().any(|peer| selects(selector, peer))
            })?
        }
    };

    let mut is_valid = true;
    let from_file = peers::file_peers(reader).map(|(_, peers)| peers.as_slice()).unwrap_or_default();
    for peer in &mut peers {
        for (setting, place) in peer_settings(peer, from_file, &items) {
            if !apply_or_report(reader, peer, setting, place, vips) {
                is_valid = false;
            }
        }
    }

    let has_distinct_bfd = check_bfd_addresses(reader, &peers);
    if !is_valid || !has_distinct_bfd {
        return None;
    }

    report_peer_effects(reader, &peers, from_file, &items, local_as);
    Some(peers)
}

/// Groups the settings as they were specified and checks their effect on the peers that they select.
fn report_peer_effects(
    reader: &mut Reader<'_>,
    peers: &[PeerSettings],
    from_file: &[FilePeer],
    items: &Selected<'_, PeerHost>,
    local_as: Option<u32>,
) {
    let mut groups = Vec::new();
    for file_peer in from_file {
        let mut group = Group::from_file(&file_peer.place, &file_peer.settings);
        group.peers = peers.iter().filter(|peer| peer.key() == file_peer.peer.key()).collect();
        groups.push(group);
    }

    let subject = reader.name(&BGP_PEER_OPTIONS);
    for (selector, item) in items {
        let mut group = Group::from_item(&subject, item);
        group.peers = peers.iter().filter(|peer| selects(selector, peer)).collect();
        groups.push(group);
    }

    effects::check_peer_settings(reader, &groups, peers, local_as);
}

/// Keeps the items that select a current peer. A provider's peers can change, so a missing one is only a warning.
fn retain_current_peers<'a>(
    reader: &mut Reader<'_>,
    mut items: Selected<'a, PeerHost>,
    peers: &[PeerSettings],
) -> Selected<'a, PeerHost> {
    items.retain(|selector, Item { label, .. }| {
        let is_peer = peers.iter().any(|peer| selects(selector, peer));
        if !is_peer {
            reader.warn(
                &BGP_PEER_OPTIONS,
                format!("{label} is not currently a peer; the peers are {}", peer_names(peers)),
            );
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
    from_file: &'a [FilePeer],
    items: &Selected<'_, PeerHost>,
) -> Vec<(Setting, Option<&'a Place>)> {
    let mut settings = BTreeMap::new();
    if let Some(file_peer) = from_file.iter().find(|file_peer| file_peer.peer.key() == peer.key()) {
        for (place, key, setting) in &file_peer.settings {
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
    if settings.get("bfd").is_some_and(|(setting, _)| *setting == Setting::Bfd(false)) {
        settings.retain(|key, _| !key.starts_with("bfd-"));
    }
    // Key order puts `bfd` before the `bfd-*` settings, which can be applied only once BFD is on.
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
    match apply(reader, &subject, &label, peer, setting, vips) {
        Ok(is_applied) => is_applied,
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
            let one = duplicate.port;
            let other = peer.port;
            let error = format!("{host}:{one} and {host}:{other} share an address and both use BFD");
            reader.error(&BGP_PEER_OPTIONS, format!("{error}; enable it for only one of them"));
            is_valid = false;
        }
    }
    is_valid
}

/// The per-VIP options.
pub(super) struct VipOptions {
    /// The route attributes of the VIPs that set any.
    pub attributes: BTreeMap<Vip, Attributes>,
    /// The names of per-VIP leases.
    pub leases: BTreeMap<Vip, String>,
    /// The settings as they were specified, for warnings.
    pub groups: Vec<Group<'static>>,
}

/// Resolves the per-VIP options. `None` on error.
pub(super) fn vip_options(reader: &mut Reader<'_>, vips: Option<&[Vip]>) -> Option<VipOptions> {
    let items = parse_items(reader, &VIP_OPTIONS, Scope::Vips, vip_selector);
    let vips = vips?;
    let items = items?;
    let items = require_configured_vips(reader, items, vips)?;

    // Use a set, because there may be thousands of VIPs.
    let configured: BTreeSet<Vip> = vips.iter().copied().collect();
    let from_file = reader.raw.file().map(|file| file.vips.as_slice()).unwrap_or_default();
    let file_vips = from_file.iter().filter(|file_vip| configured.contains(&file_vip.vip));

    let mut file_settings: BTreeMap<Vip, Vec<&Setting>> = BTreeMap::new();
    for file_vip in file_vips.clone() {
        let settings = file_vip.settings.iter().map(|(_, _, setting)| setting);
        file_settings.entry(file_vip.vip).or_default().extend(settings);
    }

    let mut attributes = BTreeMap::new();
    let mut leases = BTreeMap::new();
    for vip in vips {
        // Later settings take precedence: the file's, then those for all VIPs, then those for this VIP.
        let from_file = file_settings.remove(vip).unwrap_or_default();
        let selectors = [Selector::All, Selector::Host(*vip)];
        let selected = selectors.iter().filter_map(|selector| items.get(selector));
        let from_items = selected.flat_map(|item| item.settings.values());

        let mut vip_attributes = Attributes::default();
        for setting in from_file.into_iter().chain(from_items) {
            match setting {
                Setting::Lease(name) => {
                    leases.insert(*vip, name.clone());
                }
                setting => {
                    setting.apply_attribute(&mut vip_attributes);
                }
            }
        }
        if vip_attributes != Attributes::default() {
            attributes.insert(*vip, vip_attributes);
        }
    }

    let mut groups: Vec<Group<'_>> =
        file_vips.map(|file_vip| Group::from_file(&file_vip.place, &file_vip.settings)).collect();
    let subject = reader.name(&VIP_OPTIONS);
    groups.extend(items.values().map(|item| Group::from_item(&subject, item)));
    Some(VipOptions { attributes, leases, groups })
}

/// Returns the items if each one selects a configured VIP.
fn require_configured_vips<'a>(
    reader: &mut Reader<'a>,
    items: Selected<'a, Vip>,
    vips: &[Vip],
) -> Option<Selected<'a, Vip>> {
    let names: Vec<String> = vips.iter().map(|vip| vip.address().to_string()).collect();
    let error = format!("is not a configured VIP; the VIPs are {}", names.join(", "));
    require_matches(reader, &VIP_OPTIONS, items, &error, |selector| match selector {
        Selector::All => true,
        Selector::Host(vip) => vips.contains(vip),
        Selector::Port(..) => false,
    })
}

/// Rejects peer and VIP communities that fit in an UPDATE separately but not together.
pub(super) fn check_community_size(
    reader: &mut Reader<'_>,
    peers: &[PeerSettings],
    vips: &BTreeMap<Vip, Attributes>,
) -> Option<()> {
    for peer in peers {
        for (vip, attributes) in vips {
            let len = peer.attributes.communities.union(&attributes.communities).encoded_len();
            if len > Communities::MAX_LEN {
                let peer = peer.name();
                let limit = Communities::MAX_LEN;
                let vip = vip.address();
                let text = format!("{vip}: its communities and those of {peer} take {len} bytes; {limit} is the limit");
                return reader.reject(&VIP_OPTIONS, text);
            }
        }
    }
    Some(())
}

/// Parses an option's items and reports all errors.
fn parse_items<'a, T: Ord>(
    reader: &mut Reader<'a>,
    spec: &'static Spec,
    scope: Scope,
    parse_selector: fn(&str) -> Option<Selector<T>>,
) -> Option<Selected<'a, T>> {
    let (items, errors) = items::parse(reader.text(spec).unwrap_or_default(), scope);
    let mut is_valid = errors.is_empty();
    for error in errors {
        reader.error(spec, error);
    }

    let mut selected = Selected::new();
    for item in items {
        let label = item.label.clone();
        let Some(selector) = parse_selector(item.selector) else {
            let error = if scope == Scope::Peers {
                "is not a peer; expected its address, its interface, or * for all"
            } else {
                "is not a virtual IP; expected its address, or * for all"
            };
            reader.error(spec, format!("{label} {error}"));
            is_valid = false;
            continue;
        };

        let earlier = selected.insert(selector, item);
        if earlier.is_some() {
            reader.error(spec, format!("{label} appears twice; put all of its settings in one item"));
            is_valid = false;
        }
    }
    is_valid.then_some(selected)
}

/// Returns the items if every selector matches. Reports `error` for each one that does not.
fn require_matches<'a, T: Ord>(
    reader: &mut Reader<'a>,
    spec: &'static Spec,
    items: Selected<'a, T>,
    error: &str,
    matches: impl Fn(&Selector<T>) -> bool,
) -> Option<Selected<'a, T>> {
    let mut is_valid = true;
    for (selector, Item { label, .. }) in &items {
        if !matches(selector) {
            reader.error(spec, format!("{label} {error}"));
            is_valid = false;
        }
    }
    is_valid.then_some(items)
}

fn peer_selector(text: &str) -> Option<Selector<PeerHost>> {
    if text == "*" {
        return Some(Selector::All);
    }
    if let Some(address) = bracketed(text) {
        return Some(Selector::Host(PeerHost::Address(address)));
    }
    if let Some((address, port)) = parse_address(text) {
        return Some(Selector::Port(PeerHost::Address(address), port));
    }
    let name = text.strip_prefix("unnumbered:").unwrap_or(text);
    is_interface_name(name).then(|| Selector::Host(PeerHost::Interface(name.to_owned())))
}

fn vip_selector(text: &str) -> Option<Selector<Vip>> {
    if text == "*" {
        return Some(Selector::All);
    }
    let bare = text.strip_suffix("/32").or(text.strip_suffix("/128")).unwrap_or(text);
    let address: IpAddr = bare.parse().ok()?;
    Some(Selector::Host(Vip::new(address)))
}

fn selects(selector: &Selector<PeerHost>, peer: &PeerSettings) -> bool {
    match selector {
        Selector::All => true,
        Selector::Host(host) => *host == peer.host,
        Selector::Port(host, port) => *host == peer.host && *port == peer.port,
    }
}

/// Applies a setting to a peer. `Ok(false)` means that an error has already been reported.
fn apply(
    reader: &mut Reader<'_>,
    subject: &str,
    label: &str,
    peer: &mut PeerSettings,
    setting: Setting,
    vips: &[Vip],
) -> Result<bool, ApplyError> {
    if setting.apply_attribute(&mut peer.attributes) {
        return Ok(true);
    }

    match setting {
        // Handled above, or not a peer setting.
        Setting::Communities(_)
        | Setting::Med(_)
        | Setting::LocalPref(_)
        | Setting::Prepend(_)
        | Setting::Peers(_)
        | Setting::Lease(_) => {}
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
        Setting::Families(families) => peer.families = families,
        Setting::RequireFamilies(on) => peer.require_families = on,
        Setting::ExtendedNextHop(on) => peer.extended_next_hop = on,
        Setting::Connect(connect) => peer.connect = connect,
        Setting::Description(text) => peer.description = Some(text),
        Setting::ShutdownText(text) => peer.shutdown_text = Some(text),
        Setting::GracefulShutdown(time) => peer.graceful_shutdown = if time.is_zero() { None } else { Some(time) },
        Setting::PasswordFile(_) if peer.password.is_some() => {
            return Err(ApplyError::SecondPassword);
        }
        Setting::PasswordFile(path) => {
            let Some(password) = password_in(reader, subject, &format!("{label}password-file "), &path) else {
                return Ok(false);
            };
            peer.password = password.secret;
            peer.password_file = password.file;
        }
        Setting::Bfd(true) => peer.bfd = Some(peer.bfd.unwrap_or_default()),
        Setting::Bfd(false) => peer.bfd = None,
        Setting::BfdRx(time) => bfd_mut(peer, "bfd-rx")?.rx = time,
        Setting::BfdTx(time) => bfd_mut(peer, "bfd-tx")?.tx = time,
        Setting::BfdMultiplier(times) => bfd_mut(peer, "bfd-multiplier")?.multiplier = times,
        Setting::BfdStrict(on) => bfd_mut(peer, "bfd-strict")?.strict = on,
    }
    Ok(true)
}

fn bfd_mut<'a>(peer: &'a mut PeerSettings, key: &'static str) -> Result<&'a mut BfdSettings, ApplyError> {
    peer.bfd.as_mut().ok_or(ApplyError::BfdDisabled(key))
}
