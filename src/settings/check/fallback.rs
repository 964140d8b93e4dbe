//! Decides which invalid settings are ignored with a warning instead of stopping the daemon.
//!
//! A setting is ignored if the enabled features do not use it, or if kube-vip starts with that value and the default is
//! a safe substitute.

use super::reader::Reader;
use super::{balancers, enabled, health, metal, provided, vips};
use crate::health::TCP_SCHEME;
use crate::options::{self, Group, Mode, OPTIONS, Spec, Support};
use crate::scalar::split_host_port;
use crate::{Diagnostic, RawConfig};

// What a warning appends to the text of the error that it replaces.
const UNUSED: &str = "ignored, because this configuration does not use it";
const DEFAULTED: &str = "using the default instead";

/// Returns the raw options without the invalid ones that are tolerated, each of which gets a warning instead. Returns
/// `None` if none of `errors` is tolerated.
pub(super) fn without_tolerated(reader: &Reader<'_>, errors: &[Diagnostic]) -> Option<RawConfig> {
    let mut raw = reader.raw.clone();
    let mut has_changed = false;
    if enabled::is_bgp_off(reader) {
        // Errors in the peers of a kube-vip file belong to no option, so the loop below would miss them.
        has_changed = raw.tolerate_file_section("bgpConfig", UNUSED);
    }

    // The list of errors also carries these warnings, which are no reason to drop a value.
    let warnings = reader.raw.conflicts();
    for &spec in OPTIONS.iter().filter(|spec| !reader.is_default(spec)) {
        let subject = reader.name(spec);
        let Some(error) = errors.iter().find(|error| error.subject == subject && !warnings.contains(error)) else {
            continue;
        };
        let outcome = if is_unused(reader, spec) {
            UNUSED
        } else if has_safe_default(reader, spec) {
            DEFAULTED
        } else {
            continue;
        };
        raw.remove(spec);
        raw.warn(Diagnostic::tolerated(subject, error.text.clone(), outcome));
        has_changed = true;
    }
    if has_changed { Some(raw) } else { None }
}

/// Whether no enabled feature uses the option.
fn is_unused(reader: &Reader<'_>, spec: &'static Spec) -> bool {
    use options::{ARP, BGP, LOAD_BALANCER, METAL, SERVICES, TABLE};

    // An unreadable feature switch leaves the intent unknown.
    if spec.is_one_of(&[&BGP, &ARP, &TABLE, &SERVICES, &LOAD_BALANCER, &METAL]) {
        return false;
    }
    // vipcast reads none of the options that it only accepts for compatibility.
    if matches!(spec.support, Support::ConfiguresUnsupported(_) | Support::BuiltIn(_) | Support::Ignored(_)) {
        return true;
    }
    // zebra receives the routes of BGP, so its switch has no effect without it either.
    let needs_bgp = spec.group == Group::Bgp || spec.support == Support::EnablesUnsupported(Mode::Zebra);
    if needs_bgp && enabled::is_bgp_off(reader) {
        return true;
    }

    // Egress shares the mask with the return path, whatever the announcement mode.
    if spec.is_one_of(&[&options::FWMARK_MASK]) {
        return !enabled::has_services(reader) && !enabled::is_on(reader, &options::RETURN_PATH);
    }
    match spec.group {
        Group::Arp => !enabled::has_arp(reader),
        Group::Table => !enabled::has_table(reader),
        Group::Services => !enabled::has_services(reader),
        Group::Balancer => !balancers::are_configured(reader),
        Group::Metal => !metal::is_on(reader),
        Group::Bgp => is_superseded(reader, spec),
        // No single switch turns these groups off.
        Group::Vip | Group::Hooks | Group::Election | Group::Health | Group::Node | Group::Log | Group::KubeVip => {
            false
        }
    }
}

/// Whether a provider or another option leaves this BGP option without effect.
fn is_superseded(reader: &Reader<'_>, spec: &'static Spec) -> bool {
    use options::{
        BGP_PEERS, LOCAL_AS, MPBGP_IPV4, MPBGP_IPV6, MPBGP_NEXTHOP, MULTIHOP, PEER_ADDRESS, PEER_AS, PEER_PASS,
        PEER_PASS_FILE, ROUTER_ID, ROUTER_INTERFACE,
    };

    let has_provider = provided::provider_option(reader).is_some();
    // A provider replaces the peers and overrides the local AS.
    if spec.is_one_of(&[&BGP_PEERS, &PEER_ADDRESS, &LOCAL_AS]) {
        return has_provider;
    }
    // These describe only the peer of `--peerAddress`.
    if spec.is_one_of(&[&PEER_AS, &PEER_PASS, &PEER_PASS_FILE, &MULTIHOP]) {
        return has_provider || reader.text(&PEER_ADDRESS).is_none();
    }
    // The interface only supplies the default router ID.
    if spec.is_one_of(&[&ROUTER_INTERFACE]) {
        return reader.text(&ROUTER_ID).is_some();
    }
    if spec.is_one_of(&[&MPBGP_IPV4, &MPBGP_IPV6]) {
        // Only the `fixed` mode uses these addresses.
        return reader.text(&MPBGP_NEXTHOP).is_none_or(|mode| mode.starts_with("auto_"));
    }
    false
}

/// Whether kube-vip starts with this invalid value, and vipcast can use its default instead.
fn has_safe_default(reader: &Reader<'_>, spec: &'static Spec) -> bool {
    let text = reader.raw.get(spec).text;
    if spec.is_one_of(&[&options::HEALTH_ADDRESS]) {
        return can_default_health_url(reader, text);
    }
    spec.rules().tolerated.includes(text)
}

/// Whether the default health check can replace an invalid URL. The option table cannot declare this, because it
/// depends on the mode and the VIPs.
fn can_default_health_url(reader: &Reader<'_>, url: &str) -> bool {
    // kube-vip has no TCP check, so the operator relies on ours, and running without any check is no substitute.
    if url.starts_with(TCP_SCHEME) && !health::has_default_check(reader) {
        return false;
    }
    // kube-vip sends no probes in ARP mode.
    if !enabled::has_bgp(reader) && !enabled::has_table(reader) {
        return true;
    }
    // In the other modes it binds the VIP first, so a URL with the VIP probes its own node, as our default does.
    // The URL is `SCHEME://AUTHORITY/PATH`.
    let authority = url.split('/').nth(2);
    let Some((host, _port)) = authority.and_then(split_host_port) else { return false };
    host.parse().is_ok_and(|host| vips::is_configured(reader, host))
}
