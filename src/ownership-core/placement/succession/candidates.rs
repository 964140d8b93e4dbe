//! Ranks the members that an owner could name as its successors: the nodes that receive its heartbeats, and may take
//! over before its Lease expires.

use std::cmp::Reverse;

use super::super::plan::Node;
use super::super::report::{Impairment, MemberState, Penalty, Profile, Report};
use super::super::roster::Member;
use crate::liveness::Contact;

/// Orders the candidates for successors; lower is better. The fields are compared in the order of their declaration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether its Lease may be that of a process which has long stopped.
    may_have_stopped: bool,
    /// How many of the owner's addresses the candidate can serve.
    servable: Reverse<usize>,
    penalty: Penalty,
    /// Whether the candidate's name sorts before the owner's. Preferring the names after it spreads the heartbeats over
    /// the cluster.
    precedes_owner: bool,
}

/// A kind of member that can be a successor.
#[derive(Clone, Copy)]
pub(crate) enum Tier {
    Available,
    /// It lacks only a BGP session.
    StandIn,
}

/// The `members` in `tier` that can succeed `node`, best first. In ARP mode they must be able to probe its host.
///
/// `count_servable` tells how many of the node's addresses a member with this name and profile could serve.
pub(crate) fn rank_candidates<'a>(
    node: &str,
    profile: &Profile,
    tier: Tier,
    members: impl Iterator<Item = (&'a Node, &'a Member)>,
    count_servable: impl Fn(&str, &Profile) -> usize,
) -> Vec<Contact> {
    let mut ranked = Vec::new();
    for (name, member) in members {
        let report = &member.report;
        let Some(contact) = &report.contact else { continue };
        let is_in_tier = match tier {
            Tier::Available => report.profile.is_available(),
            Tier::StandIn => lacks_only_session(report),
        };
        if **name == *node || !is_in_tier || report.state == MemberState::Revoked || !is_on_link(profile, contact) {
            continue;
        }

        let rank = Rank {
            may_have_stopped: !member.was_running,
            servable: Reverse(count_servable(name, &report.profile)),
            penalty: report.profile.penalty(),
            precedes_owner: **name < *node,
        };
        ranked.push((rank, contact));
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, contact)| contact.clone()).collect()
}

/// Whether a member that is not available uses both ARP and BGP, and would still attract the LAN's traffic.
fn lacks_only_session(report: &Report) -> bool {
    let profile = &report.profile;
    let uses_both = profile.uses_arp() && profile.asn.is_some();
    let has_link = !report.has_lost_path() && profile.default_links().iter().any(|link| link.has_carrier);
    let is_staying = !profile.is_leaving() && !profile.impairments.contains(&Impairment::Drained);
    uses_both && has_link && is_staying
}

/// Whether `contact` is on a link on which the node with `profile` announces.
fn is_on_link(profile: &Profile, contact: &Contact) -> bool {
    // Without ARP, no successor has to probe the owner's host.
    if !profile.uses_arp() {
        return true;
    }
    profile.default_links().iter().any(|link| link.contains(contact.address.ip()))
}
