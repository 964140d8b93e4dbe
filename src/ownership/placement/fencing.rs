//! Decides whether the routes of placed addresses need the AS path fence.
//!
//! A new owner's route must beat the stale route of a failed one. A lower MED does that only if routers compare the two
//! nodes' MEDs. Otherwise owners prepend their AS, and each new owner prepends it one step less often.

use super::report::Profile;
use super::roster::Roster;
use crate::base::vip::Peering;
use crate::ownership::session::FenceStep;

/// The fence of one planning round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fence {
    /// By how much each new owner shortens the AS path.
    pub(crate) step: FenceStep,
    /// The prepend count while routers have no stale route. Zero if the fence is off.
    pub(crate) full_prepend: u8,
}

impl Fence {
    /// `configured` is the step that the operator has set; zero turns the fence off.
    pub(crate) fn new(configured: Option<u8>, roster: &Roster) -> Self {
        // The step applies even if the fence is not needed now, because the failed owner may have been the reason for
        // it.
        let step = FenceStep::new(configured);
        let is_on = configured.is_some() || is_needed(roster);
        Self { step, full_prepend: if is_on { step.full_prepend() } else { 0 } }
    }
}

/// Whether routers cannot compare the MEDs of some two members. Failed members count, because they may return.
fn is_needed(roster: &Roster) -> bool {
    let mut distinct_peerings: Vec<Peering> = Vec::new();
    for peering in roster.iter().filter_map(|(_, member)| peering_of(&member.report.profile)) {
        if distinct_peerings.iter().any(|other| peering.needs_path_fence(other)) {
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
