//! Validates which modes and features are enabled, and reports unsupported or unused options.
//!
//! A mode is a way to announce addresses: BGP, ARP or the routing table. A feature is a source of addresses: the
//! control plane or Services. A configuration needs at least one of each.

use super::reader::{Invalid, Reader, Validated};
use super::{Command, balancers, enabled, metal};
use crate::options::{
    ARP, BGP, CONTROL_PLANE, FWMARK_MASK, Group, Kind, LOAD_BALANCER, LOAD_BALANCERS, Mode, OPTIONS, RETURN_PATH,
    SERVICES, Spec, Support, TABLE,
};
use crate::scalar::go_bool;

/// Records the errors in the modes. Fails only if the sole enabled mode is unsupported, which makes further validation
/// pointless.
pub(super) fn check_modes(reader: &mut Reader<'_>, command: Command) -> Validated<()> {
    let mut unsupported_modes = Vec::new();
    for &spec in OPTIONS {
        if let Some(mode) = reject_unsupported(reader, spec) {
            unsupported_modes.push(mode);
        }
    }

    // An invalid `--bgp` has its own error, so it does not also count as a missing mode.
    let may_have_bgp = reader.switch(&BGP) != Ok(false);
    let has_eip = metal::is_eip(reader);
    // WireGuard replaces the other modes, whereas zebra is only an addition to BGP.
    let has_unsupported_mode = unsupported_modes.contains(&Mode::WireGuard);
    // MetalLB's objects choose the mode of Services only.
    let needs_no_mode = enabled::has_metallb(reader) && !enabled::has_control_plane(reader, command);
    let has_mode = needs_no_mode || may_have_bgp || has_eip || enabled::has_arp(reader) || enabled::has_table(reader);
    if !has_mode && !has_unsupported_mode {
        reader.error(&BGP, "no mode is enabled; add --bgp, --arp or --table");
    }

    let has_feature = command == Command::Start || reader.raw.implies_control_plane() || enabled::has_services(reader);
    if reader.switch(&CONTROL_PLANE) == Ok(false) && !has_feature {
        reader.error(&CONTROL_PLANE, "no features are enabled; add --controlplane or --services");
    }

    for &spec in OPTIONS {
        report_if_unused(reader, spec, &unsupported_modes);
    }
    if has_unsupported_mode && !has_mode { Err(Invalid) } else { Ok(()) }
}

/// Rejects and returns the unsupported mode that `spec` enables, if any.
fn reject_unsupported(reader: &mut Reader<'_>, spec: &'static Spec) -> Option<Mode> {
    let Support::EnablesUnsupported(mode) = spec.support else { return None };
    let is_on = match spec.kind {
        Kind::Switch => reader.switch(spec) == Ok(true),
        // An option with a value enables its mode by differing from the default.
        Kind::Value | Kind::List | Kind::Secret | Kind::SecretList => {
            reader.text(spec).is_some_and(|text| text != spec.default)
        }
    };
    if !is_on {
        return None;
    }
    let remedy = if spec.kind == Kind::Switch { "turn it off" } else { "remove it" };
    reader.error(spec, (format!("{}: not supported", mode.title()), remedy));
    Some(mode)
}

/// The flag that enables the feature that `spec` belongs to. `None` for an option that enables the feature itself.
fn feature_switch(spec: &'static Spec) -> Option<&'static Spec> {
    let switch: &'static Spec = match spec.group {
        Group::Bgp => &BGP,
        Group::Arp => &ARP,
        Group::Table => &TABLE,
        Group::Services => &SERVICES,
        Group::Balancer => &LOAD_BALANCER,
        // These groups are always in use, or their validators report unused options themselves.
        Group::Vip
        | Group::Hooks
        | Group::Election
        | Group::Health
        | Group::Node
        | Group::Metal
        | Group::Log
        | Group::KubeVip => {
            return None;
        }
    };
    // Listing a load balancer enables it, and the return path and its marks work in every mode.
    if spec.is_one_of(&[switch, &LOAD_BALANCERS, &RETURN_PATH, &FWMARK_MASK]) { None } else { Some(switch) }
}

/// Reports an option that is set but has no effect.
fn report_if_unused(reader: &mut Reader<'_>, spec: &'static Spec, unsupported_modes: &[Mode]) {
    if reader.is_default(spec) {
        return;
    }

    let Some(text) = reader.text(spec) else { return };
    let is_off = spec.kind == Kind::Switch && go_bool(text) == Some(false);
    match spec.support {
        Support::Supported => note_if_feature_is_off(reader, spec),
        // `reject_unsupported` reports these.
        Support::EnablesUnsupported(_) => {}
        Support::ConfiguresUnsupported(mode) if !unsupported_modes.contains(&mode) => {
            reader.note(spec, format!("has no effect without {}", mode.title()))
        }
        // The mode is enabled, and its error covers this option.
        Support::ConfiguresUnsupported(_) => {}
        Support::BuiltIn(explanation) => reader.note(spec, format!("has no effect: {explanation}")),
        // A switch that is off asks for nothing that vipcast lacks, so it needs no warning.
        Support::Ignored(reason) if is_off => reader.note(spec, format!("has no effect: {reason}")),
        Support::Ignored(reason) => reader.warn(spec, format!("is ignored: {reason}")),
    }
}

fn note_if_feature_is_off(reader: &mut Reader<'_>, spec: &'static Spec) {
    let Some(switch) = feature_switch(spec) else { return };
    // Other options can enable these features without the switch.
    let is_implied = (spec.group == Group::Balancer && balancers::are_configured(reader))
        || (matches!(spec.group, Group::Services | Group::Bgp | Group::Arp) && enabled::has_metallb(reader));
    if !is_implied && !enabled::is_on(reader, switch) {
        reader.note(spec, format!("has no effect without {}", switch.name()));
    }
}
