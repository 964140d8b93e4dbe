//! Validates and applies kube-vip's MP-BGP options, which choose the next hops of IPv4 and IPv6 routes.
//!
//! They can be set globally (`--mpbgpNexthop`, `--mpbgpIPv4`, `--mpbgpIPv6`) and per peer, which takes precedence.

use std::net::IpAddr;

use super::addresses::special_purpose;
use super::peers::LabeledPeer;
use super::reader::{Invalid, Reader, Validated};
use crate::mpbgp::{Key, Mode, MpBgp};
use crate::options::{MPBGP_IPV4, MPBGP_IPV6, MPBGP_NEXTHOP, SOURCE_IF, SOURCE_IP};
use crate::{LocalEnd, PeerHost, PeerSettings};
use vipcast_base::vip::Vip;

/// Why an MP-BGP mode cannot be applied to a peer.
#[derive(Debug, thiserror::Error)]
pub(super) enum ModeError {
    #[error("mpbgp_nexthop=fixed needs an address; set mpbgp_ipv4, mpbgp_ipv6 or both")]
    MissingAddress,
    #[error("mpbgp_nexthop=auto_sourceip needs --sourceIP (bgp_sourceip)")]
    MissingSourceIp,
    #[error("mpbgp_nexthop=auto_sourceif needs --sourceIF (bgp_sourceif)")]
    MissingSourceInterface,
    #[error("the next hop {0}")]
    Unusable(#[from] NextHopError),
}

/// Why an address cannot be a next hop.
#[derive(Debug, thiserror::Error)]
pub(super) enum NextHopError {
    #[error("{0} is a VIP; expected an address of this node")]
    Vip(IpAddr),
    #[error("{0} is {1}; expected a routable address")]
    NotRoutable(IpAddr, &'static str),
}

/// The global MP-BGP options.
pub(super) fn parse_global_options(reader: &mut Reader<'_>) -> Validated<MpBgp> {
    let mut options = MpBgp::default();
    let mut is_valid = true;
    for (spec, key) in [(&MPBGP_NEXTHOP, Key::NextHop), (&MPBGP_IPV4, Key::Ipv4), (&MPBGP_IPV6, Key::Ipv6)] {
        let Some(text) = reader.text(spec) else { continue };
        if let Err(reason) = options.set(key, text) {
            reader.error(spec, reason.prefixed(format!("{text:?} ")));
            is_valid = false;
        }
    }
    if is_valid { Ok(options) } else { Err(Invalid) }
}

/// Warns about next hops that no peer uses.
pub(super) fn warn_if_unused(reader: &mut Reader<'_>, global: MpBgp, peers: &[LabeledPeer]) {
    let (fixed_peers, automatic_peers): (Vec<&LabeledPeer>, Vec<&LabeledPeer>) =
        peers.iter().partition(|peer| peer.mpbgp.or(global).mode == Some(Mode::Fixed));

    // A global address is used only by a peer in fixed mode that has none of its own.
    let mode = reader.name(&MPBGP_NEXTHOP);
    let text = format!("has no effect: no peer uses the fixed mode, through {mode} or its own settings");
    if global.ipv4.is_some() && fixed_peers.iter().all(|peer| peer.mpbgp.ipv4.is_some()) {
        reader.warn(&MPBGP_IPV4, text.as_str());
    }
    if global.ipv6.is_some() && fixed_peers.iter().all(|peer| peer.mpbgp.ipv6.is_some()) {
        reader.warn(&MPBGP_IPV6, text.as_str());
    }

    for LabeledPeer { subject, label, mpbgp, .. } in automatic_peers {
        if mpbgp.ipv4.is_some() {
            reader.warn_at(subject.clone(), format!("{label}: mpbgp_ipv4 applies only with mpbgp_nexthop=fixed"));
        }
        if mpbgp.ipv6.is_some() {
            reader.warn_at(subject.clone(), format!("{label}: mpbgp_ipv6 applies only with mpbgp_nexthop=fixed"));
        }
    }
}

/// Sets the next hops of a peer whose source is already set.
///
/// In `fixed` mode, kube-vip also binds the session to the next hop of the peer's family, and routers may expect that
/// source. The other two modes match the default: the session's local address, and its interface's address of the other
/// family.
pub(super) fn apply_to_peer(
    reader: &Reader<'_>,
    peer: &mut PeerSettings,
    options: MpBgp,
    vips: &[Vip],
) -> Result<(), ModeError> {
    let has_source_ip = matches!(peer.source, LocalEnd::Address(_)) || reader.text(&SOURCE_IP).is_some();
    let has_source_interface = matches!(peer.source, LocalEnd::Interface(_)) || reader.text(&SOURCE_IF).is_some();
    match options.mode {
        Some(Mode::Fixed) if options.ipv4.is_none() && options.ipv6.is_none() => return Err(ModeError::MissingAddress),
        Some(Mode::SourceIp) if !has_source_ip => return Err(ModeError::MissingSourceIp),
        Some(Mode::SourceIf) if !has_source_interface => return Err(ModeError::MissingSourceInterface),
        None | Some(Mode::SourceIp | Mode::SourceIf) => return Ok(()),
        Some(Mode::Fixed) => {}
    }

    for address in [options.ipv4.map(IpAddr::from), options.ipv6.map(IpAddr::from)].into_iter().flatten() {
        check_usable(address, &peer.host, vips)?;
    }
    peer.next_hop_v4 = options.ipv4;
    peer.next_hop_v6 = options.ipv6;

    let same_family_next_hop = match peer.host.address() {
        Some(IpAddr::V4(_)) => options.ipv4.map(IpAddr::from),
        Some(IpAddr::V6(_)) => options.ipv6.map(IpAddr::from),
        None => None,
    };
    if matches!(peer.source, LocalEnd::Any)
        && let Some(next_hop) = same_family_next_hop
    {
        peer.source = LocalEnd::Address(next_hop);
    }
    Ok(())
}

/// Validates a next hop for the peer at `host`.
pub(super) fn check_usable(address: IpAddr, host: &PeerHost, vips: &[Vip]) -> Result<(), NextHopError> {
    if vips.iter().any(|vip| vip.address() == address) {
        return Err(NextHopError::Vip(address));
    }
    // A routing daemon on this host can use a loopback next hop.
    let is_local_daemon = host.is_loopback();
    match special_purpose(address) {
        Some(_) if is_local_daemon && address.is_loopback() => Ok(()),
        Some(kind) => Err(NextHopError::NotRoutable(address, kind)),
        None => Ok(()),
    }
}
