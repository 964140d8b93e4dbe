//! Decides whether the routes of placed addresses can have the ORIGIN fence, and whether an automatic one is needed.
//!
//! A new owner's route must beat the stale route of a failed one. A lower MED does that only if routers compare the two
//! nodes' MEDs.

use super::report::{MemberState, OriginSource, Profile};
use super::roster::{Member, Roster};
use crate::session::STALE_ROUTE_LIFETIME;
use vipcast_base::time::Instant;
use vipcast_base::vip::Peering;

/// Whether all members send the ORIGIN in the plan. One that sends IGP regardless would beat its successor's EGP.
pub(super) fn do_all_follow_origin(now: Instant, roster: &Roster) -> bool {
    advertisers(now, roster).all(|profile| profile.origin == Some(OriginSource::Plan))
}

/// The members that use BGP and may be running.
fn advertisers(now: Instant, roster: &Roster) -> impl Iterator<Item = &Profile> {
    let running = roster.iter().map(|(_, member)| member).filter(move |member| may_be_running(now, member));
    running.map(|member| &member.report.profile).filter(|profile| profile.asn.is_some())
}

/// Liveness would not tell, because all members expire in an API outage.
fn may_be_running(now: Instant, member: &Member) -> bool {
    member.was_running && member.report.state != MemberState::Revoked && now < member.changed_at + STALE_ROUTE_LIFETIME
}

/// Whether routers cannot compare the MEDs of some two members. Failed members count, because they may return.
pub(super) fn is_origin_needed(roster: &Roster) -> bool {
    let mut distinct_peerings: Vec<Peering> = Vec::new();
    for peering in roster.iter().filter_map(|(_, member)| peering_of(&member.report.profile)) {
        if distinct_peerings.iter().any(|other| peering.needs_origin_fence(other)) {
            return true;
        }
        if !distinct_peerings.contains(&peering) {
            distinct_peerings.push(peering);
        }
    }
    false
}

/// The ASes of a member's BGP sessions. A report without them still has the local AS.
fn peering_of(profile: &Profile) -> Option<Peering> {
    if let Some(peering) = &profile.peering {
        return Some(peering.clone());
    }
    Some(Peering { local_as: profile.asn?, ..Peering::default() })
}
