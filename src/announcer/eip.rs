//! Decides when to assign or release an Elastic IP, which a provider routes to a single device. Performs no I/O.
//!
//! The API has no atomic move: one assignment is deleted and another created. Deletion is by ID, so it never removes a
//! newer assignment. Assigning an address that is already assigned fails.

use super::backend::Directive;
use crate::base::time::{Instant, Until};
use crate::base::vip::Deadlines;

/// The assignment of an address, as reported by the provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Assignee {
    /// No device.
    Nobody,
    /// This node's device.
    Here {
        /// The assignment.
        id: String,
    },
    /// Another device.
    Elsewhere {
        /// The assignment.
        id: String,
        /// The device.
        device: String,
    },
}

/// The desired assignment of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DesiredAssignment {
    /// Assign it to this node, which holds the lease.
    Have {
        /// The holder's term.
        term: u64,
        /// When ownership expires unless the lease is renewed.
        until: Instant,
    },
    /// Release it.
    GiveUp,
    /// Leave it unchanged: it is not bound yet, the leader is unknown, or another process on this node leads.
    HandsOff,
}

impl DesiredAssignment {
    /// Derives the desired assignment from a directive. `maybe_assigned` is set if this process may have assigned the
    /// address.
    pub(crate) fn of(directive: Option<&Directive>, deadlines: &Deadlines, now: Instant, maybe_assigned: bool) -> Self {
        match directive {
            Some(Directive::Announce(announcement)) => match (announcement.term, announcement.until(deadlines)) {
                (Some(term), Until::At(until)) if now < until => Self::Have { term, until },
                // Leader election is disabled.
                (_, Until::Forever) => Self::HandsOff,
                // The ownership has expired, or this node is not the leader.
                (_, Until::At(_)) => Self::GiveUp,
            },
            Some(Directive::HandsOff) => Self::HandsOff,
            Some(Directive::KeepLeftover) if !maybe_assigned => Self::HandsOff,
            Some(Directive::KeepLeftover) | None => Self::GiveUp,
        }
    }

    /// The holder's term.
    #[must_use]
    pub const fn term(self) -> Option<u64> {
        match self {
            Self::Have { term, .. } => Some(term),
            Self::GiveUp | Self::HandsOff => None,
        }
    }

    /// When ownership expires unless the lease is renewed.
    #[must_use]
    pub const fn end(self) -> Option<Instant> {
        match self {
            Self::Have { until, .. } => Some(until),
            Self::GiveUp | Self::HandsOff => None,
        }
    }

    /// Whether this differs from `before` by more than a renewal.
    #[must_use]
    pub(crate) fn differs_from(self, before: Option<&Self>) -> bool {
        match (self, before) {
            (Self::Have { term, .. }, Some(Self::Have { term: before, .. })) => term != *before,
            (Self::GiveUp, Some(Self::GiveUp)) | (Self::HandsOff, Some(Self::HandsOff)) => false,
            (Self::Have { .. } | Self::GiveUp | Self::HandsOff, _) => true,
        }
    }
}

/// The next action for one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssignmentStep {
    /// The assignment is correct.
    Nothing,
    /// Check again after the next lease renewal.
    Wait,
    /// Remove this assignment.
    Detach {
        /// Its ID.
        id: String,
    },
    /// Assign the address to this node's device.
    Attach,
}

/// The assignment history of one address.
#[derive(Clone, Debug, Default)]
pub struct AssignmentHistory {
    /// The last term in which the address was assigned to this device.
    assigned_in: Option<u64>,
    /// The ownership expiry at the time the assignment was found missing.
    expiry_when_lost: Option<Instant>,
}

impl AssignmentHistory {
    /// Records that the address was assigned to this device.
    pub(crate) const fn record_assigned(&mut self, desired: DesiredAssignment) {
        if let DesiredAssignment::Have { term, .. } = desired {
            self.assigned_in = Some(term);
            self.expiry_when_lost = None;
        }
    }

    /// The next step towards `desired`. A new leader takes the address from any device. A leader that loses it mid-term
    /// takes it back only after another renewal, which proves that no successor holds the lease.
    pub fn next(&mut self, desired: DesiredAssignment, assignee: &Assignee) -> AssignmentStep {
        match (desired, assignee) {
            (DesiredAssignment::Have { .. }, Assignee::Here { .. }) => {
                self.record_assigned(desired);
                AssignmentStep::Nothing
            }
            (DesiredAssignment::Have { term, until }, Assignee::Nobody) => {
                self.step_to_acquire(term, until, AssignmentStep::Attach)
            }
            (DesiredAssignment::Have { term, until }, Assignee::Elsewhere { id, .. }) => {
                self.step_to_acquire(term, until, AssignmentStep::Detach { id: id.clone() })
            }
            (DesiredAssignment::GiveUp, Assignee::Here { id }) => AssignmentStep::Detach { id: id.clone() },
            (DesiredAssignment::GiveUp, Assignee::Nobody | Assignee::Elsewhere { .. })
            | (DesiredAssignment::HandsOff, _) => AssignmentStep::Nothing,
        }
    }

    /// Returns `step`, unless the address was lost in this `term` and the lease has not been renewed since. The first
    /// call after a loss records the expiry `until`.
    fn step_to_acquire(&mut self, term: u64, until: Instant, step: AssignmentStep) -> AssignmentStep {
        if self.assigned_in != Some(term) {
            return step;
        }
        // A successor may have taken the address. Only a later expiry proves a renewal since the loss.
        let expiry_when_lost = *self.expiry_when_lost.get_or_insert(until);
        if until <= expiry_when_lost { AssignmentStep::Wait } else { step }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::vip::Announcement;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn have(term: u64, until: u64) -> DesiredAssignment {
        DesiredAssignment::Have { term, until: at(until) }
    }

    fn here() -> Assignee {
        Assignee::Here { id: "a".to_owned() }
    }

    fn elsewhere() -> Assignee {
        Assignee::Elsewhere { id: "b".to_owned(), device: "d".to_owned() }
    }

    fn detach(id: &str) -> AssignmentStep {
        AssignmentStep::Detach { id: id.to_owned() }
    }

    #[test]
    fn a_new_leader_takes_the_address_from_any_device() {
        let mut history = AssignmentHistory::default();
        assert_eq!(history.next(have(7, 10), &elsewhere()), detach("b"));
        assert_eq!(history.next(have(7, 10), &Assignee::Nobody), AssignmentStep::Attach);
        assert_eq!(history.next(have(7, 11), &here()), AssignmentStep::Nothing);
    }

    #[test]
    fn a_lost_address_is_reassigned_only_after_a_renewal() {
        let mut history = AssignmentHistory::default();
        assert_eq!(history.next(have(7, 10), &here()), AssignmentStep::Nothing);
        for assignee in [elsewhere(), Assignee::Nobody, elsewhere()] {
            assert_eq!(history.next(have(7, 10), &assignee), AssignmentStep::Wait);
        }
        assert_eq!(history.next(have(7, 11), &elsewhere()), detach("b"));
        assert_eq!(history.next(have(7, 11), &Assignee::Nobody), AssignmentStep::Attach);
        assert_eq!(history.next(have(7, 11), &here()), AssignmentStep::Nothing);
        // Each loss needs its own renewal, but a new term needs none.
        assert_eq!(history.next(have(7, 11), &Assignee::Nobody), AssignmentStep::Wait);
        assert_eq!(history.next(have(8, 11), &elsewhere()), detach("b"));
    }

    #[test]
    fn a_release_removes_only_this_devices_assignment() {
        let mut history = AssignmentHistory::default();
        let steps =
            [here(), elsewhere(), Assignee::Nobody].map(|assignee| history.next(DesiredAssignment::GiveUp, &assignee));
        assert_eq!(steps, [detach("a"), AssignmentStep::Nothing, AssignmentStep::Nothing]);
        let steps = [here(), elsewhere(), Assignee::Nobody]
            .map(|assignee| history.next(DesiredAssignment::HandsOff, &assignee));
        assert_eq!(steps, [AssignmentStep::Nothing, AssignmentStep::Nothing, AssignmentStep::Nothing]);
    }

    #[test]
    fn only_an_unexpired_leader_wants_the_address() {
        let announce =
            |term, until| Some(Directive::Announce(Announcement { term, ..Announcement::new(until) }.into()));
        let desired = |directive: &Option<Directive>, maybe_assigned| {
            DesiredAssignment::of(directive.as_ref(), &Deadlines::default(), at(9), maybe_assigned)
        };
        let both =
            |directive: Option<Directive>| [false, true].map(|maybe_assigned| desired(&directive, maybe_assigned));
        assert_eq!(both(announce(Some(7), Until::At(at(10)))), [have(7, 10); 2]);
        assert_eq!(both(announce(Some(7), Until::At(at(9)))), [DesiredAssignment::GiveUp; 2]);
        assert_eq!(both(announce(None, Until::At(at(10)))), [DesiredAssignment::GiveUp; 2]);
        assert_eq!(both(announce(None, Until::Forever)), [DesiredAssignment::HandsOff; 2]);
        assert_eq!(both(Some(Directive::KeepLeftover)), [DesiredAssignment::HandsOff, DesiredAssignment::GiveUp]);
        assert_eq!(both(Some(Directive::HandsOff)), [DesiredAssignment::HandsOff; 2]);
        assert_eq!(both(None), [DesiredAssignment::GiveUp; 2]);
    }

    #[test]
    fn a_renewal_does_not_change_the_desired_assignment() {
        assert!(!have(7, 10).differs_from(Some(&have(7, 11))));
        assert!(have(7, 10).differs_from(Some(&have(8, 10))));
        assert!(have(7, 10).differs_from(Some(&DesiredAssignment::GiveUp)));
        assert!(!DesiredAssignment::GiveUp.differs_from(Some(&DesiredAssignment::GiveUp)));
        assert!(DesiredAssignment::GiveUp.differs_from(None));
    }
}
