//! Counts routes by deadline, so that a question about their expiry visits each deadline once, and no route.

use std::collections::BTreeMap;

use crate::base::time::Instant;
use crate::base::vip::{Deadline, Deadlines};

/// The number of routes that have each deadline.
#[derive(Clone, Debug, Default)]
pub(super) struct DeadlineCounts(BTreeMap<Deadline, usize>);

impl DeadlineCounts {
    pub(super) fn add(&mut self, deadline: &Deadline) {
        *self.0.entry(deadline.clone()).or_default() += 1;
    }

    pub(super) fn remove(&mut self, deadline: &Deadline) {
        match self.0.get_mut(deadline) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => {
                self.0.remove(deadline);
            }
        }
    }

    /// Gives a counted route another deadline.
    pub(super) fn replace(&mut self, current: &mut Deadline, next: Deadline) {
        self.remove(current);
        self.add(&next);
        *current = next;
    }

    /// The deadlines that at least one route has.
    pub(super) fn in_use(&self) -> impl Iterator<Item = &Deadline> {
        self.0.keys()
    }

    /// When the first route expires.
    pub(super) fn earliest(&self, deadlines: &Deadlines) -> Option<Instant> {
        self.in_use().filter_map(|deadline| deadlines.resolve(deadline).end()).min()
    }
}
