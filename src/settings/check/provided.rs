//! Validates a provider's data and merges it over the configured options.
//!
//! A provider supplies this node's BGP settings at run time, either from the annotations of its Node or from the API of
//! Equinix Metal. The configuration is validated first without that data, and again each time that it changes.

use std::net::{IpAddr, Ipv4Addr};

use super::peers::LabeledPeer;
use super::reader::{Invalid, Reader, Validated};
use super::sources::{EXPECTED_LOCAL_ADDRESS, unusable_source_kind};
use super::{enabled, metal};
use crate::mpbgp::MpBgp;
use crate::options::{ANNOTATIONS, BGP_PEERS, LOCAL_AS, METAL, PEER_ADDRESS, ROUTER_ID, SOURCE_IF, SOURCE_IP, Spec};
use crate::peer::BGP_PORT;
use crate::scalar::is_dns_subdomain;
use crate::{Hops, PeerHost, PeerSettings, Provided, ProvidedPeer, ProviderConfig};
use vipcast_base::vip::Vip;

/// The availability of provider data.
#[derive(Clone, Copy)]
pub(super) enum ProviderState<'a> {
    /// No provider is configured, so the peers come from the options.
    Unused,
    /// There are no peers for now: the provider's data or the Node's labels have not arrived, or BGP is off.
    Pending,
    /// The data is available.
    Available(&'a Provided),
}

/// The option that turns the provider on, if there is a provider.
pub(super) fn provider_option(reader: &Reader<'_>) -> Option<&'static Spec> {
    if metal::is_on(reader) {
        Some(&METAL)
    } else if reader.text(&ANNOTATIONS).is_some() {
        Some(&ANNOTATIONS)
    } else {
        None
    }
}

/// Where the peers of this validation pass come from, if they are known yet.
pub(super) fn state<'a>(reader: &Reader<'a>) -> ProviderState<'a> {
    // Without BGP no peers are needed.
    if !enabled::has_bgp(reader) {
        return ProviderState::Pending;
    }
    if provider_option(reader).is_some() {
        return reader.facts.provided.as_ref().map_or(ProviderState::Pending, ProviderState::Available);
    }
    // An override that selects labels may still supply the peers.
    let awaits_labels = reader.raw.file().is_some_and(|file| file.awaits_labels);
    if awaits_labels { ProviderState::Pending } else { ProviderState::Unused }
}

/// The Node annotation provider. `None` if it is off.
pub(super) fn parse_annotations(reader: &mut Reader<'_>) -> Validated<Option<ProviderConfig>> {
    let Some(prefix) = reader.text(&ANNOTATIONS) else { return Ok(None) };
    if metal::is_on(reader) {
        let metal = reader.name(&METAL);
        return reader.reject(&ANNOTATIONS, (format!("{prefix:?} conflicts with {metal}"), "set only one of them"));
    }
    // Kubernetes lowercases annotation keys before validating them.
    if is_dns_subdomain(&prefix.to_ascii_lowercase()) {
        return Ok(Some(ProviderConfig::Annotations { prefix: prefix.to_owned() }));
    }
    let expected = "expected the part of the annotation keys before the slash, such as metal.equinix.com";
    reader.reject(&ANNOTATIONS, (format!("{prefix:?} is not an annotation prefix"), expected))
}

/// The local AS. The provider overrides the configured value.
pub(super) fn override_local_as(reader: &mut Reader<'_>, configured: u32) -> u32 {
    let ProviderState::Available(Provided { local_as: Some(asn), source: provider, .. }) = state(reader) else {
        return configured;
    };
    if configured != *asn && !reader.is_default(&LOCAL_AS) {
        reader.warn(&LOCAL_AS, format!("{configured} is overridden by {asn} from {provider}"));
    }
    *asn
}

/// The router ID. The provider overrides the configured value.
pub(super) fn override_router_id(reader: &mut Reader<'_>, configured: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
    let ProviderState::Available(Provided { router_id: Some(id), source: provider, .. }) = state(reader) else {
        return configured;
    };
    if let Some(configured) = configured
        && configured != *id
    {
        reader.warn(&ROUTER_ID, format!("{configured} is overridden by {id} from {provider}"));
    }
    Some(*id)
}

/// The provider's source address, if any. Warns about the options that it overrides.
pub(super) fn source_ip(reader: &mut Reader<'_>) -> Option<IpAddr> {
    let ProviderState::Available(Provided { source_ip: Some(ip), source: provider, .. }) = state(reader) else {
        return None;
    };
    for spec in [&SOURCE_IP, &SOURCE_IF] {
        if let Some(configured) = reader.text(spec)
            && configured.parse() != Ok(*ip)
        {
            reader.warn(spec, format!("{configured:?} is overridden by {ip} from {provider}"));
        }
    }
    Some(*ip)
}

/// Warns about configured peers that the provider replaces.
pub(super) fn warn_of_replaced_peers(reader: &mut Reader<'_>) {
    let Some(spec) = provider_option(reader) else { return };
    let provider = reader.name(spec);
    for peer_option in [&BGP_PEERS, &PEER_ADDRESS] {
        if reader.text(peer_option).is_some() {
            let text = if metal::is_eip(reader) {
                format!("has no effect: with {provider} and without --bgp there are no sessions")
            } else {
                format!("is ignored: the peers come from {provider}")
            };
            reader.warn(peer_option, text);
        }
    }
    if let Some((place, _)) = reader.raw.file().and_then(|file| file.peers.as_ref()) {
        reader.warn_at(place.to_string(), format!("is ignored: the peers come from {provider}"));
    }
}

/// The provider's option, if the provider supplies the source address.
pub(super) fn source_option(reader: &Reader<'_>) -> Option<&'static Spec> {
    match state(reader) {
        ProviderState::Available(Provided { source_ip: Some(_), .. }) => provider_option(reader),
        ProviderState::Available(_) | ProviderState::Unused | ProviderState::Pending => None,
    }
}

/// Converts the provider's peers, and validates the source addresses that it gives to single ones.
pub(super) fn label_peers(reader: &mut Reader<'_>, provided: &Provided, vips: &[Vip]) -> Validated<Vec<LabeledPeer>> {
    let spec = provider_option(reader).ok_or(Invalid)?;
    let mut is_valid = true;
    let mut peers = Vec::new();
    for ProvidedPeer { address, asn, password, multihop, source_ip, label } in &provided.peers {
        if let Some(ip) = source_ip {
            let is_usable = check_source(reader, *ip, Some(label.as_str()), vips);
            if !is_usable {
                is_valid = false;
            }
            if ip.is_ipv4() != address.is_ipv4() {
                reader.error(spec, format!("{label}: the source {ip} is not in the peer's address family"));
                is_valid = false;
            }
        }

        let peer = PeerSettings {
            password: password.clone(),
            hops: Hops::multihop(*multihop),
            ..PeerSettings::new(PeerHost::Address(*address), BGP_PORT, Some(*asn))
        };
        let subject = reader.name(spec);
        let label = label.clone();
        peers.push(LabeledPeer { subject, label, peer, mpbgp: MpBgp::default(), own_source: *source_ip });
    }
    if is_valid { Ok(peers) } else { Err(Invalid) }
}

/// Reports a source address from the provider if it is unusable, and returns whether it is usable. `peer_label` is
/// `None` for the source that all peers share.
pub(super) fn check_source(reader: &mut Reader<'_>, ip: IpAddr, peer_label: Option<&str>, vips: &[Vip]) -> bool {
    let Some(kind) = unusable_source_kind(ip, vips) else { return true };
    let Some(spec) = provider_option(reader) else { return true };
    let prefix = peer_label.map(|label| format!("{label}: ")).unwrap_or_default();
    reader.error(spec, (format!("{prefix}the source {ip} is {kind}"), EXPECTED_LOCAL_ADDRESS));
    false
}

/// A warning prefix that names the source address, if it comes from the provider.
pub(super) fn source_prefix(reader: &Reader<'_>) -> String {
    match state(reader) {
        ProviderState::Available(Provided { source_ip: Some(ip), .. }) => format!("the source {ip} "),
        ProviderState::Available(_) | ProviderState::Unused | ProviderState::Pending => String::new(),
    }
}
