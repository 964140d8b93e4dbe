//! Validates the next hops of kube-vip's MP-BGP modes.

use std::net::IpAddr;

use super::reader::Reader;
use super::vips::class;
use crate::base::vip::Vip;
use crate::settings::mpbgp::{Mode, MpBgp, Wrong};
use crate::settings::options::{MPBGP_IPV4, MPBGP_IPV6, MPBGP_NEXTHOP, SOURCE_IF, SOURCE_IP, Spec};
use crate::settings::{LocalEnd, PeerHost, PeerSettings};

/// The global MP-BGP options, or `None` on error.
pub(super) fn given(r: &mut Reader<'_>) -> Option<MpBgp> {
    let specs: [(&'static Spec, &str); 3] =
        [(&MPBGP_NEXTHOP, "mpbgp_nexthop"), (&MPBGP_IPV4, "mpbgp_ipv4"), (&MPBGP_IPV6, "mpbgp_ipv6")];
    let mut given = MpBgp::default();
    let mut good = true;
    for (spec, key) in specs {
        let Some(text) = r.text(spec) else { continue };
        match given.set(key, text) {
            Ok(()) | Err(Wrong::Key) => {}
            Err(Wrong::Value(why)) => {
                r.mistake(spec, format!("{text:?} {why}"));
                good = false;
            }
        }
    }
    good.then_some(given)
}

/// Warns about next hops that no peer uses. `peers` has each peer's option name, label and own settings.
pub(super) fn unused(r: &mut Reader<'_>, all: MpBgp, peers: &[(&str, &str, MpBgp)]) {
    let is_fixed = |own: &MpBgp| own.over(all).mode == Some(Mode::Fixed);
    let takes = |is_own: fn(&MpBgp) -> bool| peers.iter().any(|(_, _, own)| is_fixed(own) && !is_own(own));
    let given = [
        (&MPBGP_IPV4, all.ipv4.is_some() && !takes(|own| own.ipv4.is_some())),
        (&MPBGP_IPV6, all.ipv6.is_some() && !takes(|own| own.ipv6.is_some())),
    ];
    for (spec, _) in given.into_iter().filter(|(_, is_unused)| *is_unused) {
        let mode = r.name(&MPBGP_NEXTHOP);
        r.warn(spec, format!("has no effect: no peer uses the fixed mode, through {mode} or its own settings"));
    }
    for (subject, label, own) in peers.iter().filter(|(_, _, own)| !is_fixed(own)) {
        for (key, _) in [("mpbgp_ipv4", own.ipv4.is_some()), ("mpbgp_ipv6", own.ipv6.is_some())].iter().filter(|k| k.1)
        {
            r.warn_at((*subject).to_owned(), format!("{label}: {key} applies only with mpbgp_nexthop=fixed"));
        }
    }
}

/// Sets the next hops of a peer whose source is already set.
///
/// In `fixed` mode, kube-vip also binds the session to the next hop of the peer's family, and routers may expect that
/// source. The other two modes match the default: the session's local address, and its interface's address of the other
/// family.
pub(super) fn set(r: &Reader<'_>, peer: &mut PeerSettings, given: MpBgp, vips: &[Vip]) -> Result<(), String> {
    match (given.mode, &peer.source) {
        (Some(Mode::Fixed), _) if given.ipv4.is_none() && given.ipv6.is_none() => {
            return Err("mpbgp_nexthop=fixed needs an address; set mpbgp_ipv4, mpbgp_ipv6 or both".to_owned());
        }
        (Some(Mode::SourceIp), LocalEnd::Any | LocalEnd::Interface(_)) if r.text(&SOURCE_IP).is_none() => {
            return Err("mpbgp_nexthop=auto_sourceip needs --sourceIP (bgp_sourceip)".to_owned());
        }
        (Some(Mode::SourceIf), LocalEnd::Any | LocalEnd::Address(_)) if r.text(&SOURCE_IF).is_none() => {
            return Err("mpbgp_nexthop=auto_sourceif needs --sourceIF (bgp_sourceif)".to_owned());
        }
        (None | Some(Mode::SourceIp | Mode::SourceIf), _) => return Ok(()),
        (Some(Mode::Fixed), _) => {}
    }
    for address in [given.ipv4.map(IpAddr::from), given.ipv6.map(IpAddr::from)].into_iter().flatten() {
        usable(address, &peer.host, vips).map_err(|why| format!("the next hop {address} {why}"))?;
    }
    (peer.next_hop_v4, peer.next_hop_v6) = (given.ipv4, given.ipv6);
    let own = peer.host.address().and_then(|host| match host {
        IpAddr::V4(_) => given.ipv4.map(IpAddr::from),
        IpAddr::V6(_) => given.ipv6.map(IpAddr::from),
    });
    if let (LocalEnd::Any, Some(own)) = (&peer.source, own) {
        peer.source = LocalEnd::Address(own);
    }
    Ok(())
}

/// Validates a next hop for the peer at `host`. The error text follows the address.
pub(super) fn usable(address: IpAddr, host: &PeerHost, vips: &[Vip]) -> Result<(), String> {
    if vips.iter().any(|vip| vip.address() == address) {
        return Err("is a VIP; expected an address of this node".to_owned());
    }
    let is_local_daemon = host.is_loopback();
    match class(address) {
        Some(_) if is_local_daemon && address.is_loopback() => Ok(()),
        Some(class) => Err(format!("is {class}; expected a routable address")),
        None => Ok(()),
    }
}
