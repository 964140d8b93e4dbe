//! Decides when a restarted member may vote, given that it has lost its promises and accepted values.
//!
//! The member waits one lease duration. By then any lease granted with its earlier vote has expired or was renewed by
//! other votes. If all members are new, no lease exists and none waits. A member that knows a value is not new: it may
//! hold a lease granted before a rolling restart of the others.
//!
//! Members that find each other all new *bootstrap* the cluster together, and are its *founders*.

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

/// Returns the founders if `own` is among them and may vote immediately. `others` are the greetings
/// received, and `members` is the cluster size.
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
    let greetings = others.iter().chain([own]);
    let are_all_new = greetings.clone().all(|member| member.state == VotingState::New);
    if !are_all_new {
        return None;
    }
    Some(greetings.map(|member| member.process).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: usize = 3;

    // The process IDs of the members.
    const OWN: u64 = 1;
    const SECOND: u64 = 2;
    const THIRD: u64 = 3;
    const OWN_BEFORE_RESTART: u64 = 9;

    fn greeting(process: u64, state: VotingState) -> Greeting {
        Greeting { process, state, leads: false }
    }

    fn new(process: u64) -> Greeting {
        greeting(process, VotingState::New)
    }

    fn waiting(process: u64) -> Greeting {
        greeting(process, VotingState::Waiting)
    }

    fn voting(process: u64, founders: &[u64]) -> Greeting {
        greeting(process, VotingState::Open(founders.to_vec()))
    }

    #[test]
    fn members_that_are_all_new_vote_at_once() {
        assert_eq!(founders(&new(OWN), &[new(SECOND), new(THIRD)], MEMBERS), Some(vec![SECOND, THIRD, OWN]));
        let single_member = 1;
        assert_eq!(founders(&new(OWN), &[], single_member), Some(vec![OWN]));
        assert_eq!(founders(&waiting(OWN), &[], single_member), None);
    }

    #[test]
    fn a_member_waits_if_any_member_may_have_voted() {
        // The third member does not respond.
        assert_eq!(founders(&new(OWN), &[new(SECOND)], MEMBERS), None);
        assert_eq!(founders(&new(OWN), &[new(SECOND), waiting(THIRD)], MEMBERS), None);
        assert_eq!(founders(&new(OWN), &[new(SECOND), voting(THIRD, &[])], MEMBERS), None);
        assert_eq!(founders(&waiting(OWN), &[new(SECOND), new(THIRD)], MEMBERS), None);
    }

    #[test]
    fn a_founder_votes_even_if_the_others_have_bootstrapped_first() {
        let all_founders = vec![THIRD, OWN, SECOND];
        for own in [new(OWN), waiting(OWN)] {
            assert_eq!(founders(&own, &[voting(SECOND, &all_founders)], MEMBERS), Some(all_founders.clone()));
        }
    }

    #[test]
    fn a_restarted_founder_waits() {
        let all_founders = [THIRD, OWN_BEFORE_RESTART, SECOND];
        let others = [voting(SECOND, &all_founders), voting(THIRD, &all_founders)];
        assert_eq!(founders(&new(OWN), &others, MEMBERS), None);
    }
}
