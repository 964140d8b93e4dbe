//! Decides when to assign or release an Elastic IP, which a provider routes to a single device.
//!
//! Preserves the released `vipcast::announce::eip`, whose names cannot change. [`Assigned`] converts to the daemon's
//! `Assignee`, [`Stand`] to `DesiredAssignment`, and [`Step`] to `AssignmentStep`. [`Keeper`] wraps its
//! `AssignmentHistory`.

use super::Order;
use crate::announcer::elastic_ip::assignment::{Assignee, AssignmentHistory, AssignmentStep, DesiredAssignment};
use crate::base::time::Instant;
use crate::base::vip::Deadlines;
use crate::compat::convert::Released;

#[doc(hidden)]
#[allow(deprecated, reason = "re-exports deprecated items")]
pub use super::deprecated::due;

/// The assignment of an address, as reported by the provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Assigned {
    /// No device.
    Nobody,
    /// This node's device.
    Here {
        /// The ID of the assignment.
        id: String,
    },
    /// Another device.
    Elsewhere {
        /// The ID of the assignment.
        id: String,
        /// The ID of the device.
        device: String,
    },
}

impl Assigned {
    pub(super) fn into_internal(self) -> Assignee {
        match self {
            Self::Nobody => Assignee::Unassigned,
            Self::Here { id } => Assignee::ThisDevice { id },
            Self::Elsewhere { id, device } => Assignee::OtherDevice { id, device },
        }
    }
}

/// The desired assignment of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stand {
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

impl Stand {
    /// Derives the desired assignment from an order. `touched` is set if this process may have assigned the address.
    #[must_use]
    pub fn new(order: Option<&Order>, now: Instant, touched: bool) -> Self {
        let directive = order.map(Order::to_internal);
        // An order carries its own deadline, so no shared ones are needed.
        match DesiredAssignment::from_directive(directive.as_ref(), &Deadlines::default(), now, touched) {
            DesiredAssignment::Assign { term, until } => Self::Have { term, until },
            DesiredAssignment::Release => Self::GiveUp,
            DesiredAssignment::Unchanged => Self::HandsOff,
        }
    }

    /// The holder's term.
    #[must_use]
    pub const fn term(self) -> Option<u64> {
        self.into_internal().term()
    }

    /// When ownership expires unless the lease is renewed.
    #[must_use]
    pub const fn end(self) -> Option<Instant> {
        self.into_internal().expiry()
    }

    /// Whether this differs from `before` by more than a renewal.
    #[must_use]
    pub fn is_other(self, before: Option<&Self>) -> bool {
        let previous = before.copied().map(Self::into_internal);
        self.into_internal().differs_from(previous.as_ref())
    }

    const fn into_internal(self) -> DesiredAssignment {
        match self {
            Self::Have { term, until } => DesiredAssignment::Assign { term, until },
            Self::GiveUp => DesiredAssignment::Release,
            Self::HandsOff => DesiredAssignment::Unchanged,
        }
    }
}

/// The next action for one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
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
pub struct Keeper(AssignmentHistory);

impl Keeper {
    /// Records that the address was assigned to this device.
    pub const fn attached(&mut self, stand: Stand) {
        self.0.record_assigned(stand.into_internal());
    }

    /// The next step towards `desired`. A new leader takes the address from any device. A leader that loses it mid-term
    /// takes it back only after another renewal, which proves that no successor holds the lease.
    pub fn next(&mut self, desired: Stand, assignee: &Assigned) -> Step {
        match self.0.next_step(desired.into_internal(), &assignee.clone().into_internal()) {
            AssignmentStep::Done => Step::Nothing,
            AssignmentStep::AwaitRenewal => Step::Wait,
            AssignmentStep::Unassign { id } => Step::Detach { id },
            AssignmentStep::Assign => Step::Attach,
        }
    }
}
