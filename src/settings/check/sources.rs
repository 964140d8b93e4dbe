//! Validates the source address or interface of the BGP sessions, and assigns it to the peers.
//!
//! One source is set for all peers, by `--sourceIP`, `--sourceIF` or a provider. Only a provider can give a peer a
//! source of its own.

use std::net::IpAddr;

use super::addresses::special_purpose;
use super::peers::LabeledPeer;
use super::provided;
use super::reader::{Invalid, Reader, Validated};
use crate::options::{SOURCE_IF, SOURCE_IP};
use crate::{LocalEnd, PeerHost};
use vipcast_base::vip::Vip;

/// The global session source, before it is matched to address families. The provider's value takes precedence.
pub(super) fn resolve_global_source(reader: &mut Reader<'_>, vips: &[Vip]) -> Validated<LocalEnd> {
    let configured = parse_configured_source(reader, vips)?;
    let Some(ip) = provided::source_ip(reader) else { return Ok(configured) };
    let is_valid = provided::check_source(reader, ip, None, vips);
    if is_valid { Ok(LocalEnd::Address(ip)) } else { Err(Invalid) }
}

/// Ends the error about an invalid source address.
pub(super) const EXPECTED_LOCAL_ADDRESS: &str = "expected one of this node's own addresses";

/// The kind of address that `ip` is, as a noun phrase, if it cannot be a source. A loopback address can, because it
/// reaches a routing daemon on this host.
pub(super) fn unusable_source_kind(ip: IpAddr, vips: &[Vip]) -> Option<&'static str> {
    let is_vip = vips.iter().any(|vip| vip.address() == ip);
    if is_vip {
        return Some("a virtual IP");
    }
    if ip.is_loopback() { None } else { special_purpose(ip) }
}

/// The source from `--sourceIP` or `--sourceIF`.
fn parse_configured_source(reader: &mut Reader<'_>, vips: &[Vip]) -> Validated<LocalEnd> {
    let interface = reader.interface(&SOURCE_IF);
    let Some(text) = reader.text(&SOURCE_IP) else {
        return match interface? {
            Some(name) => Ok(LocalEnd::Interface(name)),
            None => Ok(LocalEnd::Any),
        };
    };
    if reader.text(&SOURCE_IF).is_some() {
        let other = reader.name(&SOURCE_IF);
        return reader.reject(&SOURCE_IP, (format!("{text:?} conflicts with {other}"), "set only one of them"));
    }

    let Ok(ip) = text.parse::<IpAddr>() else {
        return reader
            .reject(&SOURCE_IP, (format!("{text:?} is not an IP address"), "expected one of this node's addresses"));
    };
    match unusable_source_kind(ip, vips) {
        Some(kind) => reader.reject(&SOURCE_IP, (format!("{text:?} is {kind}"), EXPECTED_LOCAL_ADDRESS)),
        None => Ok(LocalEnd::Address(ip)),
    }
}

/// Assigns each peer's source. An address applies only to peers of its family; unnumbered peers use their own
/// interface.
pub(super) fn assign_sources(
    reader: &mut Reader<'_>,
    mut peers: Vec<LabeledPeer>,
    source: &LocalEnd,
) -> Validated<Vec<LabeledPeer>> {
    // Errors and warnings name the option that supplied the source.
    let spec = match source {
        LocalEnd::Interface(_) => &SOURCE_IF,
        LocalEnd::Address(_) | LocalEnd::Any => provided::source_option(reader).unwrap_or(&SOURCE_IP),
    };

    // A source of its own takes precedence. The other peers start without one, and keep that if `source` does not fit.
    for LabeledPeer { peer, own_source, .. } in &mut peers {
        peer.source = own_source.map_or(LocalEnd::Any, LocalEnd::Address);
    }

    // A source address that no peer can use is an error. If only some cannot, they get a warning below.
    if let LocalEnd::Address(ip) = source
        && is_unusable(source, &peers)
    {
        return reader.reject(spec, family_mismatch_error(*ip, &peers));
    }

    for LabeledPeer { label, peer, .. } in peers.iter_mut().filter(|entry| entry.own_source.is_none()) {
        if applies_to(source, &peer.host) {
            peer.source = source.clone();
            continue;
        }
        let text = match &peer.host {
            PeerHost::Address(_) => {
                let prefix = provided::source_prefix(reader);
                format!("{prefix}is not used for {label}, which has a different address family")
            }
            PeerHost::Interface(name) => format!("is not used for {label}: its sessions run over {name}"),
        };
        reader.warn(spec, text);
    }
    Ok(peers)
}

/// Whether there are numbered peers, but no peer can use `source` or has a source of its own.
fn is_unusable(source: &LocalEnd, peers: &[LabeledPeer]) -> bool {
    let has_own_source = peers.iter().any(|entry| entry.own_source.is_some());
    let has_numbered_peer = peers.iter().any(|entry| entry.peer.host.address().is_some());
    let is_used = peers.iter().any(|entry| applies_to(source, &entry.peer.host));
    has_numbered_peer && !has_own_source && !is_used
}

/// The error for a source address whose family no peer has.
fn family_mismatch_error(ip: IpAddr, peers: &[LabeledPeer]) -> String {
    let source_family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
    let peer_family = if ip.is_ipv4() { "IPv6" } else { "IPv4" };
    let labels: Vec<&str> = peers.iter().map(|entry| entry.label.as_str()).collect();
    let list = labels.join(", ");
    format!("\"{ip}\" is {source_family}, but every peer is {peer_family}: {list}; give an {peer_family} address")
}

/// Whether a session with `host` can use `source`.
fn applies_to(source: &LocalEnd, host: &PeerHost) -> bool {
    match (source, host) {
        (LocalEnd::Any, _) | (LocalEnd::Interface(_), PeerHost::Address(_)) => true,
        (LocalEnd::Address(ip), PeerHost::Address(address)) => ip.is_ipv4() == address.is_ipv4(),
        (LocalEnd::Address(_), PeerHost::Interface(_)) => false,
        (LocalEnd::Interface(source), PeerHost::Interface(name)) => source == name,
    }
}
