//! Decides which VIPs share one kernel lifetime, and when that ends. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::time::{Instant, LATE, Until, lifetime};
use crate::base::vip::{Claim, DesiredVip, Vip, VipSet};

/// With up to this many Service addresses, each has its own lifetime and `ip address` shows it.
const MAX_SEPARATE: usize = 64;
/// A member may shorten the lifetime of the others by this much.
const TOLERANCE: Duration = Duration::from_millis(200);
/// How long before its deadline a member no longer has room for a lifetime of one second.
const LAST_SECOND: Duration = LATE.saturating_add(Duration::from_millis(999));

/// The VIPs that share one lifetime. It ends by the earliest of their deadlines.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    /// The VIPs that may have the shared lifetime in the kernel, each with its last known deadline.
    members: BTreeMap<Vip, Instant>,
    /// Bound VIPs that the kernel could not give the shared lifetime.
    refused: BTreeSet<Vip>,
    /// Whether there are too many Service addresses to renew each one.
    is_above_threshold: bool,
}

impl Sharing {
    /// Follows the wanted VIPs and their deadlines. An unwanted member keeps its last deadline, because another node may
    /// take it over then. One that nothing claims any more has no next owner, so it does not hold up the others.
    pub(super) fn follow(&mut self, wanted: &VipSet, control_plane: &BTreeSet<Vip>, claims: &[Claim]) {
        let mut services = wanted.iter().filter(|(vip, desired)| can_share(vip, desired, control_plane));
        self.is_above_threshold = services.nth(MAX_SEPARATE).is_some();

        let mut unclaimed = BTreeMap::new();
        let mut latest = None;
        for (vip, deadline) in &mut self.members {
            if let Some(end) = wanted.get(vip).and_then(|desired| desired.until().end()) {
                *deadline = end;
                latest = latest.max(Some(end));
            } else {
                unclaimed.insert(*vip, deadline);
            }
        }
        for claim in claims {
            unclaimed.remove(&claim.vip);
        }

        if let Some(latest) = latest {
            for deadline in unclaimed.into_values() {
                *deadline = latest;
            }
        }
    }

    /// Whether the VIP should have the shared lifetime.
    pub(super) fn is_for(&self, vip: &Vip, desired: &DesiredVip, control_plane: &BTreeSet<Vip>) -> bool {
        self.is_above_threshold && can_share(vip, desired, control_plane) && !self.refused.contains(vip)
    }

    pub(super) fn contains(&self, vip: &Vip) -> bool {
        self.members.contains_key(vip)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Records that the VIP is being given the shared lifetime.
    pub(super) fn join(&mut self, vip: Vip, until: Until) {
        if let Some(deadline) = until.end() {
            self.members.insert(vip, deadline);
        }
    }

    /// Records that the VIP does not have the shared lifetime. A refused VIP is not offered it again while it is bound.
    pub(super) fn leave(&mut self, vip: Vip, is_refused: bool) {
        self.members.remove(&vip);
        if is_refused {
            self.refused.insert(vip);
        }
    }

    /// Forgets the refusal of a VIP that was unbound.
    pub(super) fn forget(&mut self, vip: &Vip) {
        self.refused.remove(vip);
    }

    /// When the shared lifetime must end.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.members.values().copied().min()
    }

    /// The members that must be unbound now: those that would keep the others from being renewed, and those whose
    /// lifetime has ended.
    pub(super) fn overdue(&self, now: Instant) -> Vec<Vip> {
        let Some(latest) = self.members.values().copied().max() else { return Vec::new() };
        let is_overdue = |deadline: Instant| {
            let blocks_renewal = deadline + TOLERANCE < latest && lifetime(Until::At(deadline), now).is_none();
            blocks_renewal || deadline <= now + LATE
        };
        self.members.iter().filter(|(_, deadline)| is_overdue(**deadline)).map(|(vip, _)| *vip).collect()
    }

    /// When a member may next become overdue.
    pub(super) fn next(&self, now: Instant) -> Option<Instant> {
        let times = |deadline: &Instant| [LAST_SECOND, LATE].map(|lead| deadline.saturating_sub(lead));
        self.members.values().flat_map(times).filter(|at| now < *at).min()
    }
}

fn can_share(vip: &Vip, desired: &DesiredVip, control_plane: &BTreeSet<Vip>) -> bool {
    desired.is_bound() && desired.until() != Until::Forever && !control_plane.contains(vip)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::vip::{Announcement, Nodes};

    fn at(millis: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(millis))
    }

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    fn desired_until(millis: u64) -> DesiredVip {
        DesiredVip::Announce(Announcement::new(Until::At(at(millis))))
    }

    #[test]
    fn only_service_addresses_share_and_only_above_the_threshold() {
        let mut sharing = Sharing::default();
        let control_plane = BTreeSet::from([vip(0)]);
        sharing.leave(vip(1), true);
        let mut shares = |services| {
            let wanted: VipSet = (0..=services).map(|last| (vip(last), desired_until(5000))).collect();
            sharing.follow(&wanted, &control_plane, &[]);
            [0, 1, 2].map(|last| sharing.is_for(&vip(last), &desired_until(5000), &control_plane))
        };
        assert_eq!([64, 65, 64].map(&mut shares), [[false; 3], [false, false, true], [false; 3]]);
    }

    #[test]
    fn an_unrenewed_member_is_unbound_before_it_expires_the_others() {
        let mut sharing = Sharing::default();
        for last in [1, 2, 3, 4] {
            sharing.join(vip(last), Until::At(at(5000)));
        }
        // The first is not renewed, the second is left in place for another process, and the fourth was deleted.
        let claims = [1, 2, 3].map(|last| Claim::new(vip(last), Nodes::Fit));
        sharing.follow(
            &[(vip(1), desired_until(5000)), (vip(3), desired_until(8000))].into(),
            &BTreeSet::new(),
            &claims,
        );
        assert_eq!((sharing.deadline(), sharing.next(at(0))), (Some(at(5000)), Some(at(3601))));
        assert_eq!([3600, 3601].map(|now| sharing.overdue(at(now))), [vec![], vec![vip(1), vip(2)]]);
        for last in [1, 2] {
            sharing.leave(vip(last), false);
        }
        assert_eq!(sharing.deadline(), Some(at(8000)));
    }

    #[test]
    fn members_with_about_the_same_deadline_stay_until_the_lifetime_ends() {
        let mut sharing = Sharing::default();
        sharing.join(vip(1), Until::At(at(5000)));
        sharing.join(vip(2), Until::At(at(5100)));
        assert_eq!(sharing.next(at(4000)), Some(at(4600)));
        assert_eq!([4599, 4600].map(|now| sharing.overdue(at(now))), [vec![], vec![vip(1)]]);
    }
}
