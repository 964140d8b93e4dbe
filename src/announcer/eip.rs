//! Decides when to assign or release an Elastic IP, which a provider routes to a single device. Performs no I/O.
//!
//! The API has no atomic move: one assignment is deleted and another created. Deletion is by ID, so it never removes a
//! newer assignment. Assigning an address that is already assigned fails.

use super::medium::Order;
use crate::base::time::{Instant, Until};

/// The assignment of an address, as reported by the provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Assigned {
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
        match order {
            Some(Order::Announce(announcement)) => match (announcement.term, announcement.until) {
                (Some(term), Until::At(until)) if now < until => Self::Have { term, until },
                // Leader election is disabled.
                (_, Until::Forever) => Self::HandsOff,
                (_, Until::At(_)) => Self::GiveUp,
            },
            Some(Order::HandsOff) => Self::HandsOff,
            Some(Order::KeepLeftover) if !touched => Self::HandsOff,
            Some(Order::KeepLeftover) | None => Self::GiveUp,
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
    pub fn is_other(self, before: Option<&Self>) -> bool {
        match (self, before) {
            (Self::Have { term, .. }, Some(Self::Have { term: before, .. })) => term != *before,
            (Self::GiveUp, Some(Self::GiveUp)) | (Self::HandsOff, Some(Self::HandsOff)) => false,
            _ => true,
        }
    }
}

/// What to do next about one address.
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
pub struct Keeper {
    /// The last term in which the address was assigned to this device.
    had_in: Option<u64>,
    /// The ownership expiry at the time the assignment was found missing.
    lost: Option<Instant>,
}

impl Keeper {
    /// Records that the address was assigned to this device.
    pub const fn attached(&mut self, stand: Stand) {
        if let Stand::Have { term, .. } = stand {
            (self.had_in, self.lost) = (Some(term), None);
        }
    }

    /// The next step towards `stand`. A new leader takes the address from any device. A leader that loses it mid-term
    /// takes it back only after another renewal, which proves that no successor holds the lease.
    pub fn next(&mut self, stand: Stand, seen: &Assigned) -> Step {
        match (stand, seen) {
            (Stand::Have { term, .. }, Assigned::Here { .. }) => {
                (self.had_in, self.lost) = (Some(term), None);
                Step::Nothing
            }
            (Stand::Have { term, until }, Assigned::Nobody | Assigned::Elsewhere { .. }) => {
                if self.had_in == Some(term) && until <= *self.lost.get_or_insert(until) {
                    return Step::Wait;
                }
                match seen {
                    Assigned::Elsewhere { id, .. } => Step::Detach { id: id.clone() },
                    Assigned::Nobody | Assigned::Here { .. } => Step::Attach,
                }
            }
            (Stand::GiveUp, Assigned::Here { id }) => Step::Detach { id: id.clone() },
            (Stand::GiveUp, Assigned::Nobody | Assigned::Elsewhere { .. }) | (Stand::HandsOff, _) => Step::Nothing,
        }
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

    fn have(term: u64, until: u64) -> Stand {
        Stand::Have { term, until: at(until) }
    }

    fn here() -> Assigned {
        Assigned::Here { id: "a".to_owned() }
    }

    fn elsewhere() -> Assigned {
        Assigned::Elsewhere { id: "b".to_owned(), device: "d".to_owned() }
    }

    fn detach(id: &str) -> Step {
        Step::Detach { id: id.to_owned() }
    }

    #[test]
    fn a_new_holder_takes_it_from_whoever_has_it() {
        let mut keeper = Keeper::default();
        assert_eq!(keeper.next(have(7, 10), &elsewhere()), detach("b"));
        assert_eq!(keeper.next(have(7, 10), &Assigned::Nobody), Step::Attach);
        assert_eq!(keeper.next(have(7, 11), &here()), Step::Nothing);
    }

    #[test]
    fn who_had_it_takes_it_back_only_after_a_renewal() {
        let mut keeper = Keeper::default();
        assert_eq!(keeper.next(have(7, 10), &here()), Step::Nothing);
        for seen in [elsewhere(), Assigned::Nobody, elsewhere()] {
            assert_eq!(keeper.next(have(7, 10), &seen), Step::Wait);
        }
        assert_eq!(keeper.next(have(7, 11), &elsewhere()), detach("b"));
        assert_eq!(keeper.next(have(7, 11), &Assigned::Nobody), Step::Attach);
        assert_eq!(keeper.next(have(7, 11), &here()), Step::Nothing);
        // The next loss counts anew, and another term is another holder.
        assert_eq!(keeper.next(have(7, 11), &Assigned::Nobody), Step::Wait);
        assert_eq!(keeper.next(have(8, 11), &elsewhere()), detach("b"));
    }

    #[test]
    fn a_leaver_removes_its_own_assignment_and_no_other() {
        let mut keeper = Keeper::default();
        let steps = [here(), elsewhere(), Assigned::Nobody].map(|seen| keeper.next(Stand::GiveUp, &seen));
        assert_eq!(steps, [detach("a"), Step::Nothing, Step::Nothing]);
        let steps = [here(), elsewhere(), Assigned::Nobody].map(|seen| keeper.next(Stand::HandsOff, &seen));
        assert_eq!(steps, [Step::Nothing, Step::Nothing, Step::Nothing]);
    }

    #[test]
    fn only_a_holder_in_its_time_has_it() {
        let announce = |term, until| Some(Order::Announce(Announcement { term, ..Announcement::new(until) }));
        let stand = |order: &Option<Order>, touched| Stand::new(order.as_ref(), at(9), touched);
        let both = |order: Option<Order>| [false, true].map(|touched| stand(&order, touched));
        assert_eq!(both(announce(Some(7), Until::At(at(10)))), [have(7, 10); 2]);
        assert_eq!(both(announce(Some(7), Until::At(at(9)))), [Stand::GiveUp; 2]);
        assert_eq!(both(announce(None, Until::At(at(10)))), [Stand::GiveUp; 2]);
        assert_eq!(both(announce(None, Until::Forever)), [Stand::HandsOff; 2]);
        assert_eq!(both(Some(Order::KeepLeftover)), [Stand::HandsOff, Stand::GiveUp]);
        assert_eq!(both(Some(Order::HandsOff)), [Stand::HandsOff; 2]);
        assert_eq!(both(None), [Stand::GiveUp; 2]);
    }

    #[test]
    fn a_renewal_is_no_other_stand() {
        assert!(!have(7, 10).is_other(Some(&have(7, 11))));
        assert!(have(7, 10).is_other(Some(&have(8, 10))));
        assert!(have(7, 10).is_other(Some(&Stand::GiveUp)));
        assert!(!Stand::GiveUp.is_other(Some(&Stand::GiveUp)));
        assert!(Stand::GiveUp.is_other(None));
    }
}
