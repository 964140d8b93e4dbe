//! Validates provider data and merges it over the configured options.

use std::net::{IpAddr, Ipv4Addr};

use super::enabled;
use super::metal;
use super::peers::{Candidate, OWN, unfit};
use super::reader::Reader;
use crate::base::vip::Vip;
use crate::settings::mpbgp::MpBgp;
use crate::settings::options::{
    ANNOTATIONS, BGP_PEERS, LOCAL_AS, METAL, PEER_ADDRESS, ROUTER_ID, SOURCE_IF, SOURCE_IP, Spec,
};
use crate::settings::peer::BGP_PORT;
use crate::settings::scalar::is_dns_subdomain;
use crate::settings::{Hops, PeerHost, PeerSettings, Provided, ProvidedPeer, ProviderConfig};

/// The availability of provider data.
#[derive(Clone, Copy)]
pub(super) enum State<'a> {
    /// No provider is configured, so the options apply.
    None,
    /// The data is not complete yet, so there are no peers.
    Awaited,
    /// The data is available.
    Available(&'a Provided),
}

/// The option that turns the provider on; `None`: there is no provider.
pub(super) fn spec(r: &Reader<'_>) -> Option<&'static Spec> {
    if metal::is_on(r) { Some(&METAL) } else { r.text(&ANNOTATIONS).map(|_| &ANNOTATIONS) }
}

pub(super) fn state<'a>(r: &Reader<'a>) -> State<'a> {
    match (spec(r), &r.facts.provided) {
        // Without BGP no peers are needed.
        _ if !enabled::has_bgp(r) => State::Awaited,
        (None, _) if r.raw.file().is_some_and(|file| file.awaits_labels) => State::Awaited,
        (None, _) => State::None,
        (Some(_), None) => State::Awaited,
        (Some(_), Some(provided)) => State::Here(provided),
    }
}

/// The Node annotation provider. `Some(None)` if it is off, `None` on error.
pub(super) fn annotations(r: &mut Reader<'_>) -> Option<Option<ProviderConfig>> {
    let Some(prefix) = r.text(&ANNOTATIONS) else { return Some(None) };
    if metal::is_on(r) {
        let metal = r.name(&METAL);
        return r.refuse(&ANNOTATIONS, format!("{prefix:?} conflicts with {metal}; set only one of them"));
    }
    // Kubernetes lowercases annotation keys before validating them.
    if is_dns_subdomain(&prefix.to_ascii_lowercase()) {
        return Some(Some(ProviderConfig::Annotations { prefix: prefix.to_owned() }));
    }
    let expected = "expected the part of the annotation keys before the slash, such as metal.equinix.com";
    r.refuse(&ANNOTATIONS, format!("{prefix:?} is not an annotation prefix; {expected}"))
}

/// The local AS. The provider overrides the configured value, `given`.
pub(super) fn local_as(r: &mut Reader<'_>, given: Option<u32>) -> Option<u32> {
    let given = given?;
    let State::Here(Provided { local_as: Some(asn), source, .. }) = state(r) else { return Some(given) };
    if given != *asn && !r.is_default(&LOCAL_AS) {
        r.warn(&LOCAL_AS, format!("{given} is overridden by {asn} from {source}"));
    }
    Some(*asn)
}

/// The router ID. The provider overrides the configured value, `given`.
pub(super) fn router_id(r: &mut Reader<'_>, given: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
    let State::Here(Provided { router_id: Some(id), source, .. }) = state(r) else { return given };
    if let Some(given) = given.filter(|given| given != id) {
        r.warn(&ROUTER_ID, format!("{given} is overridden by {id} from {source}"));
    }
    Some(*id)
}

/// The provider's source address, if any. Warns about the options that it overrides.
pub(super) fn source_ip(r: &mut Reader<'_>) -> Option<IpAddr> {
    let State::Here(Provided { source_ip: Some(ip), source, .. }) = state(r) else { return None };
    for spec in [&SOURCE_IP, &SOURCE_IF] {
        if let Some(given) = r.text(spec).filter(|given| given.parse() != Ok(*ip)) {
            r.warn(spec, format!("{given:?} is overridden by {ip} from {source}"));
        }
    }
    Some(*ip)
}

/// Warns about configured peers that the provider replaces.
pub(super) fn instead_of_peers(r: &mut Reader<'_>) {
    let Some(spec) = spec(r) else { return };
    let provider = r.name(spec);
    for given in [&BGP_PEERS, &PEER_ADDRESS] {
        if r.text(given).is_some() {
            let text = if metal::is_eip(r) {
                format!("has no effect: with {provider} and without --bgp there are no sessions")
            } else {
                format!("is ignored: the peers come from {provider}")
            };
            r.warn(given, text);
        }
    }
    if let Some((place, _)) = r.raw.file().and_then(|file| file.peers.as_ref()) {
        r.warn_at(place.to_string(), format!("is ignored: the peers come from {provider}"));
    }
}

/// The provider's option, if the provider supplies the source address.
pub(super) fn spec_of_source(r: &Reader<'_>) -> Option<&'static Spec> {
    match state(r) {
        State::Here(Provided { source_ip: Some(_), .. }) => spec(r),
        State::Here(_) | State::None | State::Awaited => None,
    }
}

/// The provider's peers.
pub(super) fn candidates(r: &mut Reader<'_>, given: &Provided, vips: &[Vip]) -> Option<Vec<Candidate>> {
    let spec = spec(r)?;
    let mut good = true;
    let mut candidates = Vec::new();
    for ProvidedPeer { address, asn, password, multihop, source_ip, label } in &given.peers {
        if let Some(ip) = source_ip {
            good &= is_own(r, *ip, &format!("{label}: "), vips);
            if ip.is_ipv4() != address.is_ipv4() {
                r.mistake(spec, format!("{label}: the source {ip} is not in the peer's address family"));
                good = false;
            }
        }
        let peer = PeerSettings {
            password: password.clone(),
            hops: Hops::multihop(*multihop),
            ..PeerSettings::new(PeerHost::Address(*address), BGP_PORT, Some(*asn))
        };
        let subject = r.name(spec);
        let label = label.clone();
        candidates.push(Candidate { subject, label, peer, mpbgp: MpBgp::default(), own_source: *source_ip });
    }
    good.then_some(candidates)
}

/// Validates a source address from the provider. `label` is "PEER: " or empty.
pub(super) fn is_own(r: &mut Reader<'_>, ip: IpAddr, label: &str, vips: &[Vip]) -> bool {
    let (Some(class), Some(spec)) = (unfit(ip, vips), spec(r)) else { return true };
    r.mistake(spec, format!("{label}the source {ip} is {class}{OWN}"));
    false
}

/// A warning prefix that names the source address, if it comes from the provider.
pub(super) fn source_text(r: &Reader<'_>) -> String {
    match state(r) {
        State::Here(Provided { source_ip: Some(ip), .. }) => format!("the source {ip} "),
        State::Here(_) | State::None | State::Awaited => String::new(),
    }
}
