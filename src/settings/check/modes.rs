//! Validates which modes and features are enabled, and reports unsupported or unused options.

use super::Command;
use super::reader::Reader;
use super::{balancers, enabled, metal};
use crate::settings::options::{
    ARP, BGP, CONTROL_PLANE, Class, Group, Kind, LOAD_BALANCER, LOAD_BALANCERS, Mode, OPTIONS, SERVICES, Spec, TABLE,
};
use crate::settings::scalar::go_bool;

/// Validates the modes. Returns `false` if only an unsupported mode is enabled, which makes further validation
/// pointless.
pub(super) fn modes(r: &mut Reader<'_>, command: Command) -> bool {
    let unsupported: Vec<Mode> = OPTIONS.iter().filter_map(|&spec| reject_unsupported(r, spec)).collect();
    let bgp = r.switch(&BGP);
    let eip = metal::is_eip(r);
    let has_unsupported_mode = unsupported.contains(&Mode::WireGuard);
    let is_on = bgp != Some(false) || eip || enabled::has_arp(r) || enabled::has_table(r);
    if !is_on && !has_unsupported_mode {
        r.mistake(&BGP, "no mode is enabled; add --bgp, --arp or --table");
    }
    let has_feature = command == Command::Start || r.raw.implies_control_plane() || enabled::has_services(r);
    if r.switch(&CONTROL_PLANE) == Some(false) && !has_feature {
        r.mistake(&CONTROL_PLANE, "no features are enabled; add --controlplane or --services");
    }
    for &spec in OPTIONS {
        report_if_unused(r, spec, &unsupported);
    }
    is_on || !has_unsupported_mode
}

/// Rejects and returns the unsupported mode that `spec` enables, if any.
fn reject_unsupported(r: &mut Reader<'_>, spec: &'static Spec) -> Option<Mode> {
    let Class::Turns(mode) = spec.class else { return None };
    let is_on = match spec.kind {
        Kind::Switch => r.switch(spec) == Some(true),
        _ => r.text(spec).is_some_and(|text| text != spec.default),
    };
    if !is_on {
        return None;
    }
    let remedy = if spec.kind == Kind::Switch { "turn it off" } else { "remove it" };
    r.mistake(spec, format!("{}: not supported; {remedy}", mode.title()));
    Some(mode)
}

/// The flag that enables the feature that `spec` belongs to.
fn switch_of(spec: &'static Spec) -> Option<&'static Spec> {
    let switch: &'static Spec = match spec.group {
        Group::Bgp => &BGP,
        Group::Arp => &ARP,
        Group::Table => &TABLE,
        Group::Services => &SERVICES,
        Group::Balancer if spec.flag != LOAD_BALANCERS.flag => &LOAD_BALANCER,
        _ => return None,
    };
    (spec.flag != switch.flag).then_some(switch)
}

/// Reports an option that is set but has no effect.
fn report_if_unused(r: &mut Reader<'_>, spec: &'static Spec, unsupported: &[Mode]) {
    if r.is_default(spec) {
        return;
    }
    let Some(text) = r.text(spec) else { return };
    let is_off = spec.kind == Kind::Switch && go_bool(text) == Some(false);
    match spec.class {
        Class::Works => {
            let is_used = spec.group == Group::Balancer && balancers::are_there(r);
            if let Some(switch) = switch_of(spec)
                && !is_used
                && !enabled::is_on(r, switch)
            {
                let switch = switch.name();
                r.note(spec, format!("has no effect without {switch}"));
            }
        }
        Class::Turns(_) => {}
        Class::Of(mode) if !unsupported.contains(&mode) => {
            r.note(spec, format!("has no effect without {}", mode.title()))
        }
        Class::Of(_) => {}
        Class::Anyway(how) => r.note(spec, format!("has no effect: {how}")),
        Class::Ignored(why) if is_off => r.note(spec, format!("has no effect: {why}")),
        Class::Ignored(why) => r.warn(spec, format!("is ignored: {why}")),
    }
}
