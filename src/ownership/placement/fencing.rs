//! Decides which fences the routes of placed addresses get.
//!
//! A new owner's route must beat the stale route of a failed one. A lower MED does that only if routers compare the two
//! nodes' MEDs. Otherwise the plan gives each new owner a better ORIGIN.

use super::report::{MemberState, OriginSource, Profile};
use super::roster::{Member, Roster};
use crate::base::time::Instant;
use crate::base::vip::Peering;
use crate::ownership::session::{Fences, STALE_ROUTE_LIFETIME};

/// The fences of one planning round. `step` is that of the AS-path fence, if the operator has set one.
pub(super) fn choose_fences(now: Instant, step: Option<u8>, roster: &Roster) -> Fences {
    // A member that sends IGP whatever the plan says would beat its successor's EGP.
    let mut running = roster.iter().map(|(_, member)| member).filter(|member| may_be_running(now, member));
    let do_all_follow = running.all(|member| member.report.profile.origin == Some(OriginSource::Plan));
    Fences { step, uses_origin: do_all_follow && is_origin_needed(roster) }
}

/// Whether an older release may be advertising. Such a release prepends even if no step is configured.
pub(super) fn has_older_advertiser(now: Instant, roster: &Roster) -> bool {
    roster.iter().any(|(_, member)| member.report.profile.origin.is_none() && may_be_running(now, member))
}

/// Liveness would not tell, because all members expire in an API outage.
fn may_be_running(now: Instant, member: &Member) -> bool {
    member.was_running && member.report.state != MemberState::Revoked && now < member.changed_at + STALE_ROUTE_LIFETIME
}

/// Whether routers cannot compare the MEDs of some two members. Failed members count, because they may return.
fn is_origin_needed(roster: &Roster) -> bool {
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

/// The ASes of a member's BGP sessions. Older releases publish only their local AS.
fn peering_of(profile: &Profile) -> Option<Peering> {
    if let Some(peering) = &profile.peering {
        return Some(peering.clone());
    }
    Some(Peering { local_as: profile.asn?, ..Peering::default() })
}
