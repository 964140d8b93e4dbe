//! Decides when a restarted member may vote, given that it has lost its promises and accepted values.
//!
//! The member waits one lease duration. By then any lease granted with its earlier vote has expired or was renewed by
//! other votes. If all members are new, no lease exists and none waits. A member that knows a value is not new: it may
//! hold a lease granted before a rolling restart of the others.

use serde::{Deserialize, Serialize};

/// A member's self-description.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Greeting {
    /// A random ID of its process.
    pub process: u64,
    /// Whether it votes.
    pub state: State,
    /// Whether it is the preferred initial leader.
    pub leads: bool,
}

/// Whether a member votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum State {
    /// Not voting. The node has no leftover VIP and the member has seen no value.
    New,
    /// Not voting. The node may have a leftover VIP, or the member has seen a value.
    Waiting,
    /// Voting. Lists the processes that bootstrapped together, or none if the member waited.
    Open(Vec<u64>),
}

/// Returns the processes that bootstrap together if `own` is among them and may vote immediately. `others` are the
/// greetings received, and `members` is the cluster size.
#[must_use]
pub fn founders(own: &Greeting, others: &[Greeting], members: usize) -> Option<Vec<u64>> {
    // This member may receive the founders' first value before their greetings.
    let known = others.iter().find_map(|other| match &other.state {
        State::Open(founders) if founders.contains(&own.process) => Some(founders.clone()),
        _ => None,
    });
    let are_new = others.len() + 1 == members && [own].into_iter().chain(others).all(|one| one.state == State::New);
    let all = || others.iter().map(|other| other.process).chain([own.process]).collect();
    known.or_else(|| are_new.then(all))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_new_with_all_others_votes_at_once_and_nobody_else() {
        let one = |process, state| Greeting { process, state, leads: false };
        let (own, open) = (one(1, State::New), |founders: &[u64]| State::Open(founders.to_vec()));
        let cases = [
            (vec![one(2, State::New), one(3, State::New)], Some(vec![2, 3, 1])),
            // A member that does not respond may have voted.
            (vec![one(2, State::New)], None),
            (vec![one(2, State::New), one(3, State::Waiting)], None),
            (vec![one(2, State::New), one(3, open(&[]))], None),
            // The others bootstrapped before this member received all greetings.
            (vec![one(2, open(&[3, 1, 2]))], Some(vec![3, 1, 2])),
            // This member has restarted since the bootstrap.
            (vec![one(2, open(&[3, 9, 2])), one(3, open(&[3, 9, 2]))], None),
        ];
        for (others, expected) in cases {
            assert_eq!(founders(&own, &others, 3), expected, "{others:?}");
        }
        assert_eq!(founders(&own, &[], 1), Some(vec![1]));
        let waiting = one(1, State::Waiting);
        assert_eq!(founders(&waiting, &[], 1), None);
        assert_eq!(founders(&waiting, &[one(2, State::New), one(3, State::New)], 3), None);
        assert_eq!(founders(&waiting, &[one(2, open(&[3, 1, 2]))], 3), Some(vec![3, 1, 2]));
    }
}
