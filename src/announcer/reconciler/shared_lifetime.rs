//! Decides which VIPs share one kernel lifetime, and when that ends. Performs no I/O.
//!
//! In ARP mode the kernel expires a VIP with its lease. Renewing each address takes quadratic time, so a node with many
//! Service addresses installs them as local routes that depend on one expiring address, the *anchor*. Such a VIP is a
//! *member* of the shared lifetime. See "Shared lifetime" in docs/design/addresses.md.
//!
//! No member may outlive its lease, so the anchor expires by the earliest deadline of all members. A member whose lease
//! is not renewed would thus take the others with it. It becomes *overdue* shortly before, and is unbound alone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use vipcast_base::time::{Instant, LATE, Until, lifetime};
use vipcast_base::vip::{Deadline, Deadlines, DesiredVip, GrantKey, Vip};

/// With up to this many Service addresses, each has its own lifetime and `ip address` shows it.
const MAX_SEPARATE: usize = 64;
/// A member whose deadline is at most this much earlier than the latest one is not overdue, and may shorten the
/// lifetime of the others.
const TOLERANCE: Duration = Duration::from_millis(200);
/// Lifetimes are whole seconds and end [`LATE`] before the deadline. From this long before its deadline, a member
/// therefore cannot be renewed.
const LAST_SECOND: Duration = LATE.saturating_add(Duration::from_millis(999));

/// A range of addresses.
pub(super) type VipRange = (Bound<Vip>, Bound<Vip>);

/// What determines a member's deadline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DeadlineSource {
    /// The VIP is wanted, and has the deadline of its grant.
    Grant(Deadline),
    /// The VIP is claimed but not wanted. It keeps its last deadline, because another node may take it over then.
    Frozen(Instant),
    /// Nothing claims the VIP. It has no next owner, so it does not hold up the others.
    Unclaimed,
}

/// The members with one [`DeadlineSource`]. A renewal changes their deadline in one step.
#[derive(Clone, Debug)]
struct Cohort {
    deadline: Instant,
    vips: BTreeSet<Vip>,
}

/// The VIPs that share one lifetime. It ends by the earliest of their deadlines.
#[derive(Clone, Debug, Default)]
pub(super) struct Sharing {
    /// The VIPs that may have the shared lifetime in the kernel.
    members: BTreeMap<Vip, DeadlineSource>,
    /// The members, grouped by what determines their deadline.
    cohorts: BTreeMap<DeadlineSource, Cohort>,
    /// The cohorts, ordered by their deadline.
    by_deadline: BTreeMap<Instant, BTreeSet<DeadlineSource>>,
    /// The wanted Service addresses that expire.
    eligible: BTreeSet<Vip>,
    /// Bound VIPs that the kernel could not give the shared lifetime.
    unshareable: BTreeSet<Vip>,
}

impl Sharing {
    /// Records whether a VIP may have the shared lifetime. `service` is `None` unless it is a wanted Service address.
    pub(super) fn set_eligible(&mut self, vip: Vip, service: Option<&DesiredVip>) {
        if service.is_some_and(|desired| desired.is_bound() && expires(desired)) {
            self.eligible.insert(vip);
        } else {
            self.eligible.remove(&vip);
        }
    }

    pub(super) const fn eligible(&self) -> &BTreeSet<Vip> {
        &self.eligible
    }

    /// Whether there are too many Service addresses to renew each one.
    pub(super) fn is_above_threshold(&self) -> bool {
        self.eligible.len() > MAX_SEPARATE
    }

    /// Whether the VIP should have the shared lifetime.
    pub(super) fn should_share(&self, vip: &Vip) -> bool {
        self.is_above_threshold() && self.eligible.contains(vip) && !self.unshareable.contains(vip)
    }

    pub(super) fn contains(&self, vip: &Vip) -> bool {
        self.members.contains_key(vip)
    }

    /// The members in a range, in ascending order.
    pub(super) fn members(&self, range: VipRange) -> impl Iterator<Item = Vip> {
        self.members.range(range).map(|(vip, _)| *vip)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Follows a change of one VIP. It must precede [`Self::renew`], so that a VIP that is no longer wanted does not
    /// gain from the renewal of its former grant.
    pub(super) fn follow(&mut self, vip: Vip, desired: Option<&DesiredVip>, is_claimed: bool, deadlines: &Deadlines) {
        let Some(cohort) = self.members.get(&vip).and_then(|source| self.cohorts.get(source)) else { return };
        let last_deadline = cohort.deadline;
        match desired {
            Some(desired) if desired.until(deadlines) != Until::Forever => self.join(vip, desired, deadlines),
            // A VIP that no longer expires cannot share a lifetime, so it is treated like an unwanted one.
            Some(_) | None if is_claimed => self.insert(vip, DeadlineSource::Frozen(last_deadline), last_deadline),
            Some(_) | None => self.insert_unclaimed(vip, last_deadline),
        }
    }

    /// All unclaimed members have one deadline, which is the earliest of theirs until [`Self::renew`] moves it.
    fn insert_unclaimed(&mut self, vip: Vip, last_deadline: Instant) {
        let others = self.cohorts.get(&DeadlineSource::Unclaimed);
        let deadline = others.map_or(last_deadline, |others| others.deadline.min(last_deadline));
        self.insert(vip, DeadlineSource::Unclaimed, deadline);
        self.set_deadline(&DeadlineSource::Unclaimed, deadline);
    }

    /// Follows the new deadlines of these grants.
    pub(super) fn renew(&mut self, grants: Vec<GrantKey>, deadlines: &Deadlines) {
        for deadline in grants.into_iter().map(Deadline::Shared) {
            if let Some(end) = deadlines.resolve(&deadline).end() {
                self.set_deadline(&DeadlineSource::Grant(deadline), end);
            }
        }

        // Unclaimed members have no next owner, so they follow the latest wanted deadline and hold up no renewal.
        if let Some(latest) = self.latest_granted_deadline() {
            self.set_deadline(&DeadlineSource::Unclaimed, latest);
        }
    }

    /// The latest deadline of the members that follow a grant.
    fn latest_granted_deadline(&self) -> Option<Instant> {
        for (deadline, sources) in self.by_deadline.iter().rev() {
            if sources.iter().any(|source| matches!(source, DeadlineSource::Grant(_))) {
                return Some(*deadline);
            }
        }
        None
    }

    /// Records that the VIP is being given the shared lifetime.
    pub(super) fn join(&mut self, vip: Vip, desired: &DesiredVip, deadlines: &Deadlines) {
        if let Some(end) = desired.until(deadlines).end() {
            self.insert(vip, DeadlineSource::Grant(deadline_of(desired)), end);
        }
    }

    /// Records that the VIP does not have the shared lifetime.
    pub(super) fn leave(&mut self, vip: &Vip) {
        let Some(source) = self.members.remove(vip) else { return };
        let Some(cohort) = self.cohorts.get_mut(&source) else { return };
        cohort.vips.remove(vip);
        if cohort.vips.is_empty() {
            let deadline = cohort.deadline;
            self.cohorts.remove(&source);
            self.remove_from_index(deadline, &source);
        }
    }

    /// Records that the kernel could not give the VIP the shared lifetime. It is not offered again while it is bound.
    pub(super) fn refuse(&mut self, vip: Vip) {
        self.unshareable.insert(vip);
    }

    /// Forgets the refusal of a VIP that was unbound.
    pub(super) fn forget_refusal(&mut self, vip: &Vip) {
        self.unshareable.remove(vip);
    }

    /// When the shared lifetime must end.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.by_deadline.keys().next().copied()
    }

    /// The members that must be unbound now: those that would keep the others from being renewed, and those whose
    /// lifetime has ended.
    pub(super) fn overdue(&self, now: Instant) -> BTreeSet<Vip> {
        let Some((&latest, _)) = self.by_deadline.last_key_value() else { return BTreeSet::new() };
        let mut overdue = BTreeSet::new();
        for (&deadline, sources) in &self.by_deadline {
            let blocks_renewal = deadline + TOLERANCE < latest && lifetime(Until::At(deadline), now).is_none();
            let has_ended = deadline <= now + LATE;
            // Deadlines ascend, so no later one is overdue either.
            if !blocks_renewal && !has_ended {
                break;
            }
            for cohort in sources.iter().filter_map(|source| self.cohorts.get(source)) {
                overdue.extend(&cohort.vips);
            }
        }
        overdue
    }

    /// When a member may next become overdue.
    pub(super) fn next_overdue(&self, now: Instant) -> Option<Instant> {
        // One lead for each of the two conditions in `overdue`.
        [LAST_SECOND, LATE].into_iter().filter_map(|lead| self.before_next_deadline(now, lead)).min()
    }

    /// The first time after `now` that precedes a deadline by `lead`.
    fn before_next_deadline(&self, now: Instant, lead: Duration) -> Option<Instant> {
        let later = (Bound::Excluded(now + lead), Bound::Unbounded);
        let (deadline, _) = self.by_deadline.range(later).next()?;
        Some(deadline.saturating_sub(lead))
    }

    /// Moves a VIP to the cohort of `source`. `deadline` applies only if that cohort is new.
    fn insert(&mut self, vip: Vip, source: DeadlineSource, deadline: Instant) {
        if self.members.get(&vip) == Some(&source) {
            return;
        }
        self.leave(&vip);
        let cohort = self.cohorts.entry(source.clone()).or_insert(Cohort { deadline, vips: BTreeSet::new() });
        cohort.vips.insert(vip);
        self.by_deadline.entry(cohort.deadline).or_default().insert(source.clone());
        self.members.insert(vip, source);
    }

    fn set_deadline(&mut self, source: &DeadlineSource, deadline: Instant) {
        let Some(cohort) = self.cohorts.get_mut(source) else { return };
        let previous = std::mem::replace(&mut cohort.deadline, deadline);
        self.remove_from_index(previous, source);
        self.by_deadline.entry(deadline).or_default().insert(source.clone());
    }

    fn remove_from_index(&mut self, deadline: Instant, source: &DeadlineSource) {
        let Some(sources) = self.by_deadline.get_mut(&deadline) else { return };
        sources.remove(source);
        if sources.is_empty() {
            self.by_deadline.remove(&deadline);
        }
    }
}

fn expires(desired: &DesiredVip) -> bool {
    deadline_of(desired) != Deadline::Fixed(Until::Forever)
}

fn deadline_of(desired: &DesiredVip) -> Deadline {
    match desired {
        DesiredVip::Bind { until } => Deadline::Fixed(Until::At(*until)),
        DesiredVip::Announce(announcement) => announcement.deadline.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::vip::Announcement;

    fn at(millis: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(millis))
    }

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    fn desired_until(millis: u64) -> DesiredVip {
        DesiredVip::Announce(Announcement::new(Until::At(at(millis))).into())
    }

    #[test]
    fn only_service_addresses_share_and_only_above_the_threshold() {
        let [control_plane, refused_service, service] = [0, 1, 2].map(vip);
        let mut sharing = Sharing::default();
        let desired = desired_until(5000);
        sharing.refuse(refused_service);
        let mut sharing_vips = |service_count: usize| {
            for last in 0..=100 {
                let is_service = (1..=service_count).contains(&usize::from(last));
                sharing.set_eligible(vip(last), is_service.then_some(&desired));
            }
            let mut vips = vec![control_plane, refused_service, service];
            vips.retain(|vip| sharing.should_share(vip));
            vips
        };
        assert_eq!(sharing_vips(64), []);
        assert_eq!(sharing_vips(65), [service]);
        assert_eq!(sharing_vips(64), []);
    }

    #[test]
    fn an_unrenewed_member_is_unbound_before_it_expires_the_others() {
        let mut sharing = Sharing::default();
        let deadlines = Deadlines::default();
        let members @ [unrenewed, given_up, renewed, deleted] = [1, 2, 3, 4].map(vip);
        for member in members {
            sharing.join(member, &desired_until(5000), &deadlines);
        }
        let is_claimed = |vip| vip != deleted;
        for (vip, desired) in [(given_up, None), (renewed, Some(desired_until(8000))), (deleted, None)] {
            sharing.follow(vip, desired.as_ref(), is_claimed(vip), &deadlines);
        }
        sharing.renew(Vec::new(), &deadlines);

        // From 3601 ms, `LAST_SECOND` before their deadline, two members keep the others from being renewed.
        assert_eq!(sharing.deadline(), Some(at(5000)));
        assert_eq!(sharing.next_overdue(at(0)), Some(at(3601)));
        assert_eq!(sharing.overdue(at(3600)), [].into());
        assert_eq!(sharing.overdue(at(3601)), [unrenewed, given_up].into());

        sharing.leave(&unrenewed);
        sharing.leave(&given_up);
        assert_eq!(sharing.deadline(), Some(at(8000)));
    }

    #[test]
    fn members_with_about_the_same_deadline_stay_until_the_lifetime_ends() {
        let mut sharing = Sharing::default();
        sharing.join(vip(1), &desired_until(5000), &Deadlines::default());
        sharing.join(vip(2), &desired_until(5100), &Deadlines::default());
        // The lifetime ends `LATE` before the first deadline.
        assert_eq!(sharing.next_overdue(at(4000)), Some(at(4600)));
        assert_eq!([4599, 4600].map(|now| sharing.overdue(at(now))), [[].into(), [vip(1)].into()]);
    }

    #[test]
    fn a_member_that_is_given_up_does_not_gain_from_the_renewal_of_its_grant() {
        let mut sharing = Sharing::default();
        let deadlines = |millis| Deadlines::from_iter([(GrantKey::All, Until::At(at(millis)))]);
        let deadline = Deadline::Shared(GrantKey::All);
        let desired = DesiredVip::Announce(Announcement { deadline, ..Announcement::new(Until::Forever) }.into());
        for last in [1, 2] {
            sharing.join(vip(last), &desired, &deadlines(5000));
        }
        sharing.follow(vip(1), Some(&desired), true, &deadlines(6000));
        sharing.follow(vip(2), None, true, &deadlines(6000));
        sharing.renew(vec![GrantKey::All], &deadlines(6000));
        assert_eq!(sharing.deadline(), Some(at(5000)));
        sharing.leave(&vip(2));
        assert_eq!(sharing.deadline(), Some(at(6000)));
    }
}
