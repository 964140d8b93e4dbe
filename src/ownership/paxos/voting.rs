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
    pub state: VotingState,
    /// Whether it is the preferred initial leader.
    pub leads: bool,
}

/// Whether a member votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum VotingState {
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
    for other in others {
        if let VotingState::Open(founders) = &other.state
            && founders.contains(&own.process)
        {
            return Some(founders.clone());
        }
    }

    // A member that has not responded may have voted for a lease.
    if others.len() + 1 != members {
        return None;
    }
    let all = others.iter().chain([own]);
    let are_new = all.clone().all(|member| member.state == VotingState::New);
    if !are_new {
        return None;
    }
    Some(all.map(|member| member.process).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_was_new_with_all_others_votes_at_once() {
        let greeting = |process, state| Greeting { process, state, leads: false };
        let own = greeting(1, VotingState::New);
        let open = |founders: &[u64]| VotingState::Open(founders.to_vec());
        let cases = [
            (vec![greeting(2, VotingState::New), greeting(3, VotingState::New)], Some(vec![2, 3, 1])),
            // A member that does not respond may have voted.
            (vec![greeting(2, VotingState::New)], None),
            (vec![greeting(2, VotingState::New), greeting(3, VotingState::Waiting)], None),
            (vec![greeting(2, VotingState::New), greeting(3, open(&[]))], None),
            // The others bootstrapped before this member received all greetings.
            (vec![greeting(2, open(&[3, 1, 2]))], Some(vec![3, 1, 2])),
            // This member has restarted since the bootstrap.
            (vec![greeting(2, open(&[3, 9, 2])), greeting(3, open(&[3, 9, 2]))], None),
        ];
        for (others, expected) in cases {
            assert_eq!(founders(&own, &others, 3), expected, "{others:?}");
        }
        assert_eq!(founders(&own, &[], 1), Some(vec![1]));
        let waiting = greeting(1, VotingState::Waiting);
        assert_eq!(founders(&waiting, &[], 1), None);
        assert_eq!(founders(&waiting, &[greeting(2, VotingState::New), greeting(3, VotingState::New)], 3), None);
        assert_eq!(founders(&waiting, &[greeting(2, open(&[3, 1, 2]))], 3), Some(vec![3, 1, 2]));
    }
}
