//! Which modes and features the options enable. Validators use these predicates before a [`crate::Config`]
//! exists, so they read the raw options. An invalid switch counts as off.

use super::reader::{Invalid, Reader, Validated};
use super::{members, metal};
use crate::Command;
use crate::options::{ARP, BGP, CONTROL_PLANE, LEADER_ELECTION, METALLB_NAMESPACE, SERVICES, SINGLE_NODE, Spec, TABLE};
use crate::scalar::go_bool;

/// Whether a switch is on.
pub(super) fn is_on(reader: &Reader<'_>, spec: &'static Spec) -> bool {
    go_bool(reader.raw.get(spec).text) == Some(true)
}

/// Checks that the mode flags are valid booleans. Other options cannot be validated without them.
pub(super) fn check_mode_switches(reader: &mut Reader<'_>) -> Validated<()> {
    // Every flag is read before the result is judged, so that all errors are reported together.
    let switches = [&ARP, &TABLE, &SERVICES, &SINGLE_NODE].map(|spec| reader.switch(spec));
    if switches.contains(&Err(Invalid)) { Err(Invalid) } else { Ok(()) }
}

/// Whether the control plane has VIPs. Assumed if no feature is enabled, so that its options are still validated.
pub(super) fn has_control_plane(reader: &Reader<'_>, command: Command) -> bool {
    command == Command::Start || is_on(reader, &CONTROL_PLANE) || !has_services(reader)
}

/// Whether Services are enabled.
pub(super) fn has_services(reader: &Reader<'_>) -> bool {
    is_on(reader, &SERVICES) || has_metallb(reader)
}

/// Whether Services are served from MetalLB's objects.
pub(super) fn has_metallb(reader: &Reader<'_>) -> bool {
    reader.text(&METALLB_NAMESPACE).is_some()
}

/// Whether BGP is enabled.
pub(super) fn has_bgp(reader: &Reader<'_>) -> bool {
    is_on(reader, &BGP)
}

/// Whether `--bgp` is off. An invalid value does not count, so that all BGP errors are reported together with it.
pub(super) fn is_bgp_off(reader: &Reader<'_>) -> bool {
    go_bool(reader.raw.get(&BGP).text) == Some(false)
}

/// Whether ARP mode is enabled. A legacy list of members implies it. It is off with Elastic IPs, which the provider
/// routes to one device.
pub(super) fn has_arp(reader: &Reader<'_>) -> bool {
    (is_on(reader, &ARP) || members::is_implied(reader)) && !metal::is_eip(reader)
}

/// Whether routing-table mode is enabled.
pub(super) fn has_table(reader: &Reader<'_>) -> bool {
    is_on(reader, &TABLE)
}

/// Whether leader election is used. As in kube-vip, ARP mode implies it and routing-table mode alone disables it,
/// regardless of `--leaderElection`.
pub(super) fn uses_election(reader: &Reader<'_>) -> bool {
    if is_single_node(reader) {
        return false;
    }
    // An Elastic IP needs a leader, even if routing-table mode is on too.
    let is_table_alone = has_table(reader) && !has_bgp(reader) && !metal::is_eip(reader);
    let is_requested = is_on(reader, &LEADER_ELECTION) || members::is_selected(reader);
    // `--arp` sends nothing for Elastic IPs, but implies the election all the same.
    has_arp(reader) || is_on(reader, &ARP) || (is_requested && !is_table_alone)
}

/// Whether kube-vip's legacy single-node mode applies, which has no election.
pub(super) fn is_single_node(reader: &Reader<'_>) -> bool {
    is_on(reader, &SINGLE_NODE) && !is_on(reader, &LEADER_ELECTION)
}
