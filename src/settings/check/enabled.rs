//! The enabled announcement modes, and whether they require leader election.

use super::reader::Reader;
use super::{members, metal};
use crate::settings::Command;
use crate::settings::options::{ARP, BGP, CONTROL_PLANE, LEADER_ELECTION, SERVICES, SINGLE_NODE, Spec, TABLE};
use crate::settings::scalar::go_bool;

/// Whether a switch is on.
pub(super) fn is_on(r: &Reader<'_>, spec: &'static Spec) -> bool {
    go_bool(r.raw.get(spec).text) == Some(true)
}

/// Whether the mode flags are valid booleans. Other options cannot be validated without them.
pub(super) fn are_known(r: &mut Reader<'_>) -> bool {
    [&ARP, &TABLE, &SERVICES, &SINGLE_NODE].map(|spec| r.switch(spec)).iter().all(Option::is_some)
}

/// Whether the control plane has VIPs. Assumed if no feature is enabled, so that its options are still validated.
pub(super) fn has_control_plane(r: &Reader<'_>, command: Command) -> bool {
    command == Command::Start || is_on(r, &CONTROL_PLANE) || !has_services(r)
}

/// Whether Services are enabled.
pub(super) fn has_services(r: &Reader<'_>) -> bool {
    is_on(r, &SERVICES)
}

/// Whether BGP is enabled.
pub(super) fn has_bgp(r: &Reader<'_>) -> bool {
    is_on(r, &BGP)
}

/// Whether ARP mode is enabled. It is off with Elastic IPs, which the provider routes to one device.
pub(super) fn has_arp(r: &Reader<'_>) -> bool {
    (is_on(r, &ARP) || members::are_alone(r)) && !metal::is_eip(r)
}

/// Whether routing-table mode is enabled.
pub(super) fn has_table(r: &Reader<'_>) -> bool {
    is_on(r, &TABLE)
}

/// Whether leader election is used. As in kube-vip, ARP mode implies it and routing-table mode alone disables it,
/// regardless of `--leaderElection`.
pub(super) fn is_elected(r: &Reader<'_>) -> bool {
    let is_table_alone = has_table(r) && !has_bgp(r) && !metal::is_eip(r);
    let is_asked = is_on(r, &LEADER_ELECTION) || members::are_chosen(r);
    !is_single(r) && (has_arp(r) || (is_asked && !is_table_alone))
}

/// Whether kube-vip's legacy single-node mode applies, which has no election.
pub(super) fn is_single(r: &Reader<'_>) -> bool {
    is_on(r, &SINGLE_NODE) && !is_on(r, &LEADER_ELECTION)
}
