//! Builds the list of BGP peers.
//!
//! Peers come from `--bgppeers` or the configuration file, and from `--peerAddress`. A [`provided`] list replaces all
//! of them. Each peer is parsed into a [`LabeledPeer`], checked against the others, and given its source address and
//! its next hops.

use std::net::IpAddr;

use super::addresses::special_purpose;
use super::bgp::parse_asn;
use super::passwords::parse_single_peer_password;
use super::provided::{self, ProviderState};
use super::reader::{Invalid, Reader, Validated};
use super::{enabled, next_hops, sources};
use crate::file::FilePeer;
use crate::mpbgp::MpBgp;
use crate::options::{BGP_PEERS, MULTIHOP, PEER_ADDRESS, PEER_AS, PEER_PASS, PEER_PASS_FILE};
use crate::peer::{ANY_AS_NUMBER, ANY_AS_WARNING, ParsedPeer, parse_address, parse_list};
use crate::{Hops, HostFacts, LocalEnd, Origin, PeerHost, PeerSettings, Place};
use vipcast_base::message::Message;
use vipcast_base::vip::Vip;

/// The warning for an option that needs `--peerAddress`.
const NO_SINGLE_PEER: &str = "has no effect: it applies to the --peerAddress peer, which is not set";

/// A parsed peer, with what messages call it and the options that have yet to be applied to it.
pub(super) struct LabeledPeer {
    /// The option or file location that defines the peer.
    pub(crate) subject: String,
    /// Which peer of that option it is, such as `peer 2 (10.0.0.1)`.
    pub(crate) label: String,
    pub(crate) peer: PeerSettings,
    /// Its own MP-BGP options.
    pub(crate) mpbgp: MpBgp,
    /// The source address, if it overrides the global one.
    pub(crate) own_source: Option<IpAddr>,
}

/// The peers. Empty only if BGP is off or run-time data is pending.
pub(super) fn parse_peers(reader: &mut Reader<'_>, vips: &[Vip]) -> Validated<Vec<PeerSettings>> {
    let source = sources::resolve_global_source(reader, vips);
    let listed_entries = parse_listed_peers(reader);
    let single_entry = parse_single_peer(reader);
    let is_parsed = listed_entries.is_ok() && single_entry.is_ok();
    // The valid peers are checked further even if others are invalid, so that all errors are reported together.
    let mut configured_entries = listed_entries.unwrap_or_default();
    configured_entries.extend(single_entry.unwrap_or_default());

    let entries: Vec<LabeledPeer> = match provided::state(reader) {
        ProviderState::Unused => configured_entries,
        ProviderState::Pending => Vec::new(),
        ProviderState::Available(provider_data) => provided::label_peers(reader, provider_data, vips)?,
    };
    provided::warn_of_replaced_peers(reader);

    if matches!(provided::state(reader), ProviderState::Pending) {
        // The options are validated now, although the peers arrive later.
        next_hops::parse_global_options(reader)?;
        source?;
        return if is_parsed { Ok(Vec::new()) } else { Err(Invalid) };
    }

    // With MetalLB's objects, all peers may come from BGPPeers.
    if entries.is_empty() && is_parsed && !enabled::has_metallb(reader) {
        report_no_peers(reader);
        return Err(Invalid);
    }

    let are_usable = check_peers(reader, &entries, vips, source.as_ref().ok());
    let mpbgp = next_hops::parse_global_options(reader);
    if !is_parsed || !are_usable {
        return Err(Invalid);
    }

    let entries = sources::assign_sources(reader, entries, &source?)?;
    assign_next_hops(reader, entries, mpbgp?, vips)
}

fn report_no_peers(reader: &mut Reader<'_>) {
    match provided::provider_option(reader) {
        Some(spec) => reader.error(spec, "no peer is configured"),
        None => reader.error(&BGP_PEERS, "no peer is configured; set host:AS here, or use --peerAddress"),
    }
}

/// Reports missing interfaces and unusable peers. Returns whether all peers are usable.
fn check_peers(reader: &mut Reader<'_>, entries: &[LabeledPeer], vips: &[Vip], source: Option<&LocalEnd>) -> bool {
    let mut is_valid = true;
    for (index, entry) in entries.iter().enumerate() {
        if let Some(text) = missing_interface_warning(reader.facts, &entry.peer.host) {
            reader.warn_at(entry.subject.clone(), text.prefixed(format!("{}: ", entry.label)));
        }

        let earlier = entries.get(..index).unwrap_or_default();
        if let Some(error) = unusable_reason(entry, earlier, vips, source) {
            reader.error_at(entry.subject.clone(), format!("{}: {error}", entry.label));
            is_valid = false;
        }
    }
    is_valid
}

/// Gives each peer its next hops.
fn assign_next_hops(
    reader: &mut Reader<'_>,
    entries: Vec<LabeledPeer>,
    global: MpBgp,
    vips: &[Vip],
) -> Validated<Vec<PeerSettings>> {
    next_hops::warn_if_unused(reader, global, &entries);

    let mut peers = Vec::new();
    let mut is_valid = true;
    for LabeledPeer { subject, label, mut peer, mpbgp, .. } in entries {
        if let Err(error) = next_hops::apply_to_peer(reader, &mut peer, mpbgp.or(global), vips) {
            reader.error_at(subject, format!("{label}: {error}"));
            is_valid = false;
        }
        peers.push(peer);
    }
    if is_valid { Ok(peers) } else { Err(Invalid) }
}

/// Why a parsed peer is unusable, if it is.
fn unusable_reason(
    entry: &LabeledPeer,
    earlier: &[LabeledPeer],
    vips: &[Vip],
    source: Option<&LocalEnd>,
) -> Option<String> {
    let PeerSettings { host, port, .. } = &entry.peer;
    if earlier.iter().any(|other| other.peer.host == *host && other.peer.port == *port) {
        return Some("duplicates another peer's address and port".to_owned());
    }

    let address = host.address()?;
    if vips.iter().any(|vip| vip.address() == address) {
        return Some("is a VIP; expected the router's address".to_owned());
    }

    // Of the special-purpose addresses, only link-local and loopback ones can be peers.
    let kind = special_purpose(address)?;
    match address {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => match source {
            // `None` is an invalid source, which has been reported already.
            Some(LocalEnd::Interface(_)) | None => None,
            Some(LocalEnd::Address(_) | LocalEnd::Any) => {
                Some("is a link-local address; set its interface with --sourceIF".to_owned())
            }
        },
        // Unlike an IPv6 one, it is reachable without naming an interface.
        IpAddr::V4(ip) if ip.is_link_local() => None,
        // A routing daemon on this host.
        IpAddr::V4(_) | IpAddr::V6(_) if address.is_loopback() => None,
        IpAddr::V4(_) | IpAddr::V6(_) => Some(format!("is {kind}; expected the router's own address")),
    }
}

/// The warning for an unnumbered peer's missing interface. An interface such as a bond may appear later.
fn missing_interface_warning(facts: &HostFacts, host: &PeerHost) -> Option<Message> {
    let PeerHost::Interface(name) = host else { return None };
    let available = facts.interfaces.as_ref()?;
    if available.contains(name) {
        return None;
    }
    let remedy = format!("available: {}", available.join(", "));
    Some(Message::new("the interface does not exist yet, so the session waits for it", remedy))
}

/// The file's peers, unless a variable, flag or provider overrides them.
pub(super) fn file_peers<'a>(reader: &Reader<'a>) -> Option<&'a (Place, Vec<FilePeer>)> {
    let file_has_precedence = matches!(reader.raw.get(&BGP_PEERS).origin, Origin::File(_) | Origin::Default)
        || reader.raw.is_outranked_by_file(&BGP_PEERS);
    if !file_has_precedence || provided::provider_option(reader).is_some() {
        return None;
    }
    reader.raw.file()?.peers.as_ref()
}

fn labeled_file_peer(FilePeer { place, peer, mpbgp, .. }: &FilePeer) -> LabeledPeer {
    let label = match &peer.host {
        PeerHost::Address(address) => format!("peer {address}"),
        PeerHost::Interface(name) => format!("peer unnumbered on {name}"),
    };
    LabeledPeer { subject: place.to_string(), label, peer: peer.clone(), mpbgp: *mpbgp, own_source: None }
}

/// The peers from `--bgppeers` and the file.
fn parse_listed_peers(reader: &mut Reader<'_>) -> Validated<Vec<LabeledPeer>> {
    warn_if_file_is_overridden(reader);
    let mut entries = Vec::new();
    let mut text = reader.text(&BGP_PEERS).unwrap_or_default();

    if let Some((place, peers)) = file_peers(reader) {
        entries.extend(peers.iter().map(labeled_file_peer));
        if reader.raw.is_outranked_by_file(&BGP_PEERS) {
            reader.warn(
                &BGP_PEERS,
                format!("is ignored: with `start`, the file takes precedence over flags and lists peers at {place}"),
            );
            text = "";
        }
    }

    entries.extend(parse_peer_list(reader, text)?);
    Ok(entries)
}

/// Warns if a variable or flag overrides the file's peers.
fn warn_if_file_is_overridden(reader: &mut Reader<'_>) {
    if let Some((place, _)) = reader.raw.file().and_then(|file| file.peers.as_ref())
        && file_peers(reader).is_none()
        && provided::provider_option(reader).is_none()
    {
        reader.warn(
            &BGP_PEERS,
            format!("the peers of {place} are ignored: variables and flags take precedence over the file"),
        );
    }
}

/// Parses the value of `--bgppeers` and reports all errors.
fn parse_peer_list(reader: &mut Reader<'_>, text: &str) -> Validated<Vec<LabeledPeer>> {
    let subject = reader.name(&BGP_PEERS);
    let mut entries = Vec::new();
    let mut is_valid = true;

    for (number, parsed) in (1..).zip(parse_list(text)) {
        let ParsedPeer { peer, mpbgp, warnings } = match parsed {
            Ok(peer) => peer,
            Err(errors) => {
                for error in errors {
                    reader.error(&BGP_PEERS, error.prefixed(format!("peer {number}: ")));
                }
                is_valid = false;
                continue;
            }
        };

        let label = match &peer.host {
            PeerHost::Address(address) => format!("peer {number} ({address})"),
            PeerHost::Interface(name) => format!("peer {number} (unnumbered on {name})"),
        };
        for warning in warnings {
            reader.warn(&BGP_PEERS, warning.prefixed(format!("{label}: ")));
        }
        entries.push(LabeledPeer { subject: subject.clone(), label, peer, mpbgp, own_source: None });
    }
    if is_valid { Ok(entries) } else { Err(Invalid) }
}

/// The `--peerAddress` peer. Empty if the option is not set.
fn parse_single_peer(reader: &mut Reader<'_>) -> Validated<Vec<LabeledPeer>> {
    let multihop = reader.switch(&MULTIHOP);
    // As in kube-vip, AS 0 accepts any peer.
    let accepts_any_as = reader.text(&PEER_AS) == Some(ANY_AS_NUMBER);
    let asn = if accepts_any_as { Ok(None) } else { parse_asn(reader, &PEER_AS).map(Some) };
    let password = parse_single_peer_password(reader);
    let Some(text) = reader.text(&PEER_ADDRESS) else {
        warn_of_unused_password(reader);
        if multihop == Ok(true) {
            reader.warn(&MULTIHOP, (NO_SINGLE_PEER, "for other peers, set --bgpPeerOptions '*;multihop'"));
        }
        return Ok(Vec::new());
    };

    let Some((address, port)) = parse_address(text) else {
        return reader.reject(&PEER_ADDRESS, invalid_address_error(text));
    };
    if accepts_any_as {
        reader.warn(&PEER_AS, ANY_AS_WARNING);
    }

    let password = password?;
    let peer = PeerSettings {
        password: password.secret,
        password_file: password.file,
        hops: Hops::multihop(multihop?),
        ..PeerSettings::new(PeerHost::Address(address), port, asn?)
    };
    let subject = reader.name(&PEER_ADDRESS);
    let label = format!("{text:?}");
    Ok(vec![LabeledPeer { subject, label, peer, mpbgp: MpBgp::default(), own_source: None }])
}

fn warn_of_unused_password(reader: &mut Reader<'_>) {
    for spec in [&PEER_PASS, &PEER_PASS_FILE] {
        if reader.text(spec).is_some() {
            reader.warn(spec, (NO_SINGLE_PEER, "for other peers, set --bgpPeerOptions '*;password-file=PATH'"));
        }
    }
}

/// The error for a `--peerAddress` value that cannot be parsed.
fn invalid_address_error(text: &str) -> Message {
    let expected = if text.contains([',', ';']) || text.split_whitespace().count() > 1 {
        "it takes one peer, so list several in --bgppeers (bgp_peers), as 10.0.0.1:65001,10.0.0.2:65001"
    } else {
        "expected an IP address, or one with a port as 10.0.0.1:179 or [2001:db8::1]:179"
    };
    let host = quotable_host(text);
    let omission = if host == text { "" } else { " and more" };
    Message::new(format!("{host:?}{omission} is not a valid peer address"), expected)
}

/// The host part, which is safe to quote. In `--bgppeers` syntax a password may follow it.
fn quotable_host(text: &str) -> &str {
    // The colons of a bracketed IPv6 address do not end the host.
    if let Some(end) = text.find("]:")
        && let Some(bracketed) = text.get(..=end)
        && parse_address(bracketed).is_some()
    {
        return bracketed;
    }
    text.split([':', ',']).next().unwrap_or_default()
}
