//! Decides when to assign or release an Elastic IP, which a provider routes to a single device. Performs no I/O.
//!
//! The API has no atomic move: one assignment is deleted and another created. Deletion is by ID, so it never removes a
//! newer assignment. Assigning an address that is already assigned fails.

use crate::backend::Directive;
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::Deadlines;

/// The device to which the provider has assigned an address. `id` identifies the assignment, not the device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Assignee {
    Unassigned,
    /// This node's device.
    ThisDevice {
        id: String,
    },
    OtherDevice {
        id: String,
        device: String,
    },
}

/// The desired assignment of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DesiredAssignment {
    /// Assign it to this node, which holds the lease.
    Assign {
        /// The holder's term.
        term: u64,
        /// When ownership expires unless the lease is renewed.
        until: Instant,
    },
    /// Unassign it if it is assigned to this node.
    Release,
    /// Leave it unchanged: it is not bound yet, the leader is unknown, or another process on this node leads.
    Unchanged,
}

impl DesiredAssignment {
    /// Derives the desired assignment from a directive. `maybe_assigned` is set if this process may have assigned the
    /// address.
    pub(crate) fn from_directive(
        directive: Option<&Directive>,
        deadlines: &Deadlines,
        now: Instant,
        maybe_assigned: bool,
    ) -> Self {
        match directive {
            Some(Directive::Announce(announcement)) => match (announcement.term, announcement.until(deadlines)) {
                (Some(term), Until::At(until)) if now < until => Self::Assign { term, until },
                // Leader election is disabled.
                (_, Until::Forever) => Self::Unchanged,
                // The ownership has expired, or this node is not the leader.
                (_, Until::At(_)) => Self::Release,
            },
            Some(Directive::HandsOff) => Self::Unchanged,
            // No other owner is known, so an assignment from a previous run stays. One of this process does not.
            Some(Directive::KeepLeftover) if !maybe_assigned => Self::Unchanged,
            Some(Directive::KeepLeftover) | None => Self::Release,
        }
    }

    /// The holder's term.
    pub(crate) const fn term(self) -> Option<u64> {
        match self {
            Self::Assign { term, .. } => Some(term),
            Self::Release | Self::Unchanged => None,
        }
    }

    /// When ownership expires unless the lease is renewed.
    pub(crate) const fn expiry(self) -> Option<Instant> {
        match self {
            Self::Assign { until, .. } => Some(until),
            Self::Release | Self::Unchanged => None,
        }
    }

    /// Whether this differs from `previous` by more than a renewal.
    pub(crate) fn differs_from(self, previous: Option<&Self>) -> bool {
        match (self, previous) {
            (Self::Assign { term, .. }, Some(Self::Assign { term: previous_term, .. })) => term != *previous_term,
            (Self::Release, Some(Self::Release)) | (Self::Unchanged, Some(Self::Unchanged)) => false,
            (Self::Assign { .. } | Self::Release | Self::Unchanged, _) => true,
        }
    }
}

/// The next action for one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AssignmentStep {
    /// The assignment is correct.
    Done,
    /// Check again after the next lease renewal.
    AwaitRenewal,
    /// Delete the assignment with this ID.
    Unassign { id: String },
    /// Assign the address to this node's device.
    Assign,
}

/// Remembers whether one address was assigned to this device in the current term, and has been lost since.
#[derive(Clone, Debug, Default)]
pub(crate) struct AssignmentHistory {
    /// The last term in which the address was assigned to this device.
    assigned_in: Option<u64>,
    /// The ownership expiry at the time the assignment was found missing.
    expiry_when_lost: Option<Instant>,
}

impl AssignmentHistory {
    /// Records that the address was assigned to this device.
    pub(crate) const fn record_assigned(&mut self, desired: DesiredAssignment) {
        if let DesiredAssignment::Assign { term, .. } = desired {
            self.assigned_in = Some(term);
            self.expiry_when_lost = None;
        }
    }

    /// The next step towards `desired`. A new leader takes the address from any device. A leader that loses it mid-term
    /// takes it back only after another renewal, which proves that no successor holds the lease.
    pub(crate) fn next_step(&mut self, desired: DesiredAssignment, assignee: &Assignee) -> AssignmentStep {
        match (desired, assignee) {
            (DesiredAssignment::Assign { .. }, Assignee::ThisDevice { .. }) => {
                self.record_assigned(desired);
                AssignmentStep::Done
            }
            (DesiredAssignment::Assign { term, until }, Assignee::Unassigned) => {
                self.step_to_acquire(term, until, AssignmentStep::Assign)
            }
            (DesiredAssignment::Assign { term, until }, Assignee::OtherDevice { id, .. }) => {
                self.step_to_acquire(term, until, AssignmentStep::Unassign { id: id.clone() })
            }
            (DesiredAssignment::Release, Assignee::ThisDevice { id }) => AssignmentStep::Unassign { id: id.clone() },
            (DesiredAssignment::Release, Assignee::Unassigned | Assignee::OtherDevice { .. })
            | (DesiredAssignment::Unchanged, _) => AssignmentStep::Done,
        }
    }

    /// Returns `step`, unless the address was lost in this `term` and the lease has not been renewed since. The first
    /// call after a loss records the expiry `until`.
    fn step_to_acquire(&mut self, term: u64, until: Instant, step: AssignmentStep) -> AssignmentStep {
        let was_lost_in_this_term = self.assigned_in == Some(term);
        if !was_lost_in_this_term {
            return step;
        }
        // A successor may have taken the address. Only a later expiry proves a renewal since the loss.
        let expiry_when_lost = *self.expiry_when_lost.get_or_insert(until);
        if until <= expiry_when_lost { AssignmentStep::AwaitRenewal } else { step }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use vipcast_base::vip::Announcement;

    const TERM: u64 = 7;
    const NOW: Instant = Instant::from_boot(Duration::from_secs(9));
    /// The expiry of the ownership, before and after a renewal.
    const EXPIRY: Instant = Instant::from_boot(Duration::from_secs(10));
    const RENEWED_EXPIRY: Instant = Instant::from_boot(Duration::from_secs(11));

    const LEADER: DesiredAssignment = DesiredAssignment::Assign { term: TERM, until: EXPIRY };
    const RENEWED_LEADER: DesiredAssignment = DesiredAssignment::Assign { term: TERM, until: RENEWED_EXPIRY };

    const OWN_ASSIGNMENT: &str = "a";
    const OTHER_ASSIGNMENT: &str = "b";

    fn this_device() -> Assignee {
        Assignee::ThisDevice { id: OWN_ASSIGNMENT.to_owned() }
    }

    fn other_device() -> Assignee {
        Assignee::OtherDevice { id: OTHER_ASSIGNMENT.to_owned(), device: "d".to_owned() }
    }

    fn unassign(id: &str) -> AssignmentStep {
        AssignmentStep::Unassign { id: id.to_owned() }
    }

    fn announce(term: Option<u64>, until: Until) -> Option<Directive> {
        Some(Directive::Announce(Announcement { term, ..Announcement::new(until) }.into()))
    }

    /// The desired assignment if this process has not assigned the address, and if it may have.
    fn desired_for(directive: Option<Directive>) -> [DesiredAssignment; 2] {
        [false, true].map(|maybe_assigned| {
            DesiredAssignment::from_directive(directive.as_ref(), &Deadlines::default(), NOW, maybe_assigned)
        })
    }

    #[test]
    fn a_new_leader_takes_the_address_from_any_device() {
        let mut history = AssignmentHistory::default();
        assert_eq!(history.next_step(LEADER, &other_device()), unassign(OTHER_ASSIGNMENT));
        assert_eq!(history.next_step(LEADER, &Assignee::Unassigned), AssignmentStep::Assign);
        assert_eq!(history.next_step(RENEWED_LEADER, &this_device()), AssignmentStep::Done);
    }

    #[test]
    fn a_lost_address_is_reassigned_only_after_a_renewal() {
        let mut history = AssignmentHistory::default();
        assert_eq!(history.next_step(LEADER, &this_device()), AssignmentStep::Done);
        for assignee in [other_device(), Assignee::Unassigned, other_device()] {
            assert_eq!(history.next_step(LEADER, &assignee), AssignmentStep::AwaitRenewal);
        }
        assert_eq!(history.next_step(RENEWED_LEADER, &other_device()), unassign(OTHER_ASSIGNMENT));
        assert_eq!(history.next_step(RENEWED_LEADER, &Assignee::Unassigned), AssignmentStep::Assign);
        assert_eq!(history.next_step(RENEWED_LEADER, &this_device()), AssignmentStep::Done);

        // Each loss needs its own renewal, but a new term needs none.
        assert_eq!(history.next_step(RENEWED_LEADER, &Assignee::Unassigned), AssignmentStep::AwaitRenewal);
        let next_term = DesiredAssignment::Assign { term: TERM + 1, until: RENEWED_EXPIRY };
        assert_eq!(history.next_step(next_term, &other_device()), unassign(OTHER_ASSIGNMENT));
    }

    #[test]
    fn a_release_removes_only_this_devices_assignment() {
        let mut history = AssignmentHistory::default();
        assert_eq!(history.next_step(DesiredAssignment::Release, &this_device()), unassign(OWN_ASSIGNMENT));
        for assignee in [other_device(), Assignee::Unassigned] {
            assert_eq!(history.next_step(DesiredAssignment::Release, &assignee), AssignmentStep::Done);
        }
        for assignee in [this_device(), other_device(), Assignee::Unassigned] {
            assert_eq!(history.next_step(DesiredAssignment::Unchanged, &assignee), AssignmentStep::Done);
        }
    }

    #[test]
    fn only_an_unexpired_leader_wants_the_address() {
        use DesiredAssignment::{Release, Unchanged};

        assert_eq!(desired_for(announce(Some(TERM), Until::At(EXPIRY))), [LEADER; 2]);
        assert_eq!(desired_for(announce(Some(TERM), Until::At(NOW))), [Release; 2]);
        assert_eq!(desired_for(announce(None, Until::At(EXPIRY))), [Release; 2]);
        assert_eq!(desired_for(announce(None, Until::Forever)), [Unchanged; 2]);
        assert_eq!(desired_for(Some(Directive::KeepLeftover)), [Unchanged, Release]);
        assert_eq!(desired_for(Some(Directive::HandsOff)), [Unchanged; 2]);
        assert_eq!(desired_for(None), [Release; 2]);
    }

    #[test]
    fn a_renewal_does_not_change_the_desired_assignment() {
        let next_term = DesiredAssignment::Assign { term: TERM + 1, until: EXPIRY };
        assert!(!LEADER.differs_from(Some(&RENEWED_LEADER)));
        assert!(LEADER.differs_from(Some(&next_term)));
        assert!(LEADER.differs_from(Some(&DesiredAssignment::Release)));
        assert!(!DesiredAssignment::Release.differs_from(Some(&DesiredAssignment::Release)));
        assert!(DesiredAssignment::Release.differs_from(None));
    }
}
