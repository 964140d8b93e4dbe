//! The enabled announcement modes, and whether they require leader election.

use super::reader::Reader;
use super::{members, metal};
use crate::config::Command;
use crate::config::options::{ARP, BGP, CONTROL_PLANE, LEADER_ELECTION, SERVICES, SINGLE_NODE, Spec, TABLE};
use crate::config::scalar::go_bool;

/// Whether a switch is on.
pub(super) fn is_on(r: &Reader<'_>, spec: &'static Spec) -> bool {
    go_bool(r.raw.get(spec).text) == Some(true)
}

/// Whether each of them is on or off: what else was given nobody could judge.
pub(super) fn are_known(r: &mut Reader<'_>) -> bool {
    [&ARP, &TABLE, &SERVICES, &SINGLE_NODE].map(|spec| r.switch(spec)).iter().all(Option::is_some)
}

/// Whether the control plane has virtual IPs; what is else not meant for anything is looked at as if it were for that.
pub(super) fn has_control_plane(r: &Reader<'_>, command: Command) -> bool {
    command == Command::Start || is_on(r, &CONTROL_PLANE) || !has_services(r)
}

/// Whether Services have.
pub(super) fn has_services(r: &Reader<'_>) -> bool {
    is_on(r, &SERVICES)
}

/// Whether there are BGP sessions.
pub(super) fn has_bgp(r: &Reader<'_>) -> bool {
    is_on(r, &BGP)
}

/// Whether neighbours are told; nobody hears them where a cloud routes each address to one device.
pub(super) fn has_arp(r: &Reader<'_>) -> bool {
    (is_on(r, &ARP) || members::are_alone(r)) && !metal::is_eip(r)
}

/// Whether a table of the kernel has routes.
pub(super) fn has_table(r: &Reader<'_>) -> bool {
    is_on(r, &TABLE)
}

/// Whether one node alone announces: in a LAN it must, and a routing table by itself is for every node, whatever the words
/// say. Both are so in kube-vip.
pub(super) fn is_elected(r: &Reader<'_>) -> bool {
    let is_table_alone = has_table(r) && !has_bgp(r) && !metal::is_eip(r);
    let is_asked = is_on(r, &LEADER_ELECTION) || members::are_chosen(r);
    !is_single(r) && (has_arp(r) || (is_asked && !is_table_alone))
}

/// Whether there is no other node, as kube-vip's first releases were told: nobody is asked.
pub(super) fn is_single(r: &Reader<'_>) -> bool {
    is_on(r, &SINGLE_NODE) && !is_on(r, &LEADER_ELECTION)
}
