//! Decides from rounds of greetings when a member starts to vote. Pure.
//!
//! If all members are new, they are the cluster's *founders* and vote at once. Otherwise the member waits one lease
//! duration. [`super::voting`] explains why.

use std::time::Duration;

use super::voting::{Greeting, founders};
use vipcast_base::time::Instant;

/// How often a starting member checks whether all members are new.
const GREETING_INTERVAL: Duration = Duration::from_millis(50);

/// The result of one round of greetings.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Vote as one of these founders.
    Found(Vec<u64>),
    /// Vote, because no lease can depend on this member's lost state any more.
    Join,
    /// Abstain, and start the next round at this time.
    GreetAt(Instant),
}

/// A member that does not vote yet.
#[derive(Clone)]
pub struct Startup {
    members: usize,
    leases_expire_at: Instant,
    previous_founders: Option<Vec<u64>>,
}

impl Startup {
    /// `lease_duration` is that of the longest lease.
    pub fn new(now: Instant, members: usize, lease_duration: Duration) -> Self {
        Self { members, leases_expire_at: now + lease_duration, previous_founders: None }
    }

    /// Evaluates a round. `own` is this member's greeting at its start, and `responses` are those of all members that
    /// have responded.
    pub fn evaluate(&mut self, now: Instant, own: &Greeting, responses: &[Greeting]) -> Verdict {
        // A broadcast also reaches this member.
        let others: Vec<Greeting> = responses.iter().filter(|other| other.process != own.process).cloned().collect();
        let mut current_founders = founders(own, &others, self.members);
        // Greetings arrive in any order, and the rounds are compared.
        if let Some(founders) = &mut current_founders {
            founders.sort_unstable();
        }

        // Require the same result twice, because a member may restart during one round.
        if let Some(founders) = &current_founders
            && current_founders == self.previous_founders
        {
            return Verdict::Found(founders.clone());
        }
        if now >= self.leases_expire_at {
            return Verdict::Join;
        }

        self.previous_founders = current_founders;
        Verdict::GreetAt(now + GREETING_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::voting::VotingState;

    fn at(millis: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(millis))
    }

    /// A round of process 1, to which these new processes respond.
    fn round(startup: &mut Startup, millis: u64, processes: &[u64]) -> Verdict {
        let new = |process: &u64| Greeting { process: *process, state: VotingState::New, leads: false };
        let responses: Vec<Greeting> = processes.iter().map(new).collect();
        startup.evaluate(at(millis), &new(&1), &responses)
    }

    #[test]
    fn founders_vote_after_two_rounds_with_the_same_processes() {
        let startup = &mut Startup::new(at(0), 3, Duration::from_secs(2));
        assert_eq!(round(startup, 0, &[1, 2, 3]), Verdict::GreetAt(at(50)));
        // The third member has restarted.
        assert_eq!(round(startup, 50, &[1, 2, 4]), Verdict::GreetAt(at(100)));
        assert_eq!(round(startup, 100, &[4, 1, 2]), Verdict::Found(vec![1, 2, 4]));
    }

    #[test]
    fn a_member_that_misses_a_greeting_waits_one_lease_duration() {
        let startup = &mut Startup::new(at(0), 3, Duration::from_secs(2));
        assert_eq!(round(startup, 0, &[1, 2]), Verdict::GreetAt(at(50)));
        assert_eq!(round(startup, 1999, &[1, 2]), Verdict::GreetAt(at(2049)));
        assert_eq!(round(startup, 2000, &[1, 2]), Verdict::Join);
    }
}
