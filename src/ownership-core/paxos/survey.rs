//! What a member finds out about the others before its first quorum, from rounds of greetings. Pure.
//!
//! The survey takes no part in the consensus. It is the evidence for the
//! [initial holdover](crate::ownership::election::initial_holdover).

use std::time::Duration;

use super::voting::{Greeting, VotingState};
use vipcast_base::time::Instant;

/// The shortest pause between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// The pause is up to this much longer, so that members that start together do not stay in step.
const JITTER_MILLIS: u64 = 100;
/// A round says nothing about the other members after this time.
const ROUND_VALIDITY: Duration = Duration::from_secs(1);

/// The result of greeting one other member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Greeted(Greeting),
    /// Its host has refused the connection.
    Refused,
    /// Any other error, such as a timeout. The member may be running.
    Failed(String),
}

/// One greeting of every other member.
pub struct Round {
    pub started_at: Instant,
    /// This member's greeting at that time.
    pub own: Greeting,
    /// The outcomes, each with the member's name.
    pub outcomes: Vec<(String, Outcome)>,
}

/// A period in which all other members' hosts have refused every connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Refusals {
    /// When its first round ended.
    since: Instant,
    /// When its last round started.
    until: Instant,
}

/// Whether another member may be in the initial holdover, and should therefore create the Lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Incumbent {
    /// No round has ended.
    #[default]
    Unknown,
    Absent,
    /// A preferred leader was voting before this member.
    Present,
}

/// The evidence from all rounds so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The outcomes of the last round.
    pub outcomes: Vec<(String, Outcome)>,
    /// `None` unless all hosts have refused the last round.
    refusals: Option<Refusals>,
    incumbent: Incumbent,
    pub has_had_quorum: bool,
}

impl Survey {
    /// Applies a round that has ended at `now`.
    pub fn record_round(&mut self, now: Instant, round: Round) {
        if has_incumbent(&round) {
            self.incumbent = Incumbent::Present;
        } else if self.incumbent == Incumbent::Unknown {
            self.incumbent = Incumbent::Absent;
        }

        let is_refused = round.outcomes.iter().all(|(_, outcome)| *outcome == Outcome::Refused);
        // A member may have run while this process was frozen.
        let since = self.current_refusals(now).map_or(now, |refusals| refusals.since);
        self.refusals = if is_refused { Some(Refusals { since, until: round.started_at }) } else { None };
        self.outcomes = round.outcomes;
    }

    /// Records that a quorum has chosen a value. That ends the survey.
    pub const fn record_quorum(&mut self) {
        self.has_had_quorum = true;
    }

    pub const fn has_had_quorum(&self) -> bool {
        self.has_had_quorum
    }

    /// When to start the next round, if the last one has ended at `now`. `None` once the survey has ended.
    pub fn next_round(&self, now: Instant, random: u64) -> Option<Instant> {
        let jitter = Duration::from_millis(random % JITTER_MILLIS);
        if self.has_had_quorum { None } else { Some(now + ROUND_INTERVAL + jitter) }
    }

    /// For how long all other members' hosts have been refusing connections without interruption.
    pub(crate) fn refused_for(&self, now: Instant) -> Duration {
        self.current_refusals(now).map_or(Duration::ZERO, |refusals| refusals.until.saturating_since(refusals.since))
    }

    fn current_refusals(&self, now: Instant) -> Option<Refusals> {
        self.refusals.filter(|refusals| now < refusals.until + ROUND_VALIDITY)
    }

    /// Whether another member may be serving in the initial holdover.
    pub(crate) fn may_have_incumbent(&self) -> bool {
        self.incumbent != Incumbent::Absent
    }

    /// The outcomes of the last round, each with the member's name.
    pub fn outcomes(&self) -> &[(String, Outcome)] {
        &self.outcomes
    }
}

/// Whether a preferred leader votes while this member still abstains.
///
/// A member in the initial holdover has run alone for a lease duration, so it votes before any other, and is no founder.
/// Of two preferred leaders, only the later one finds an incumbent.
fn has_incumbent(round: &Round) -> bool {
    if matches!(round.own.state, VotingState::Open(_)) {
        return false;
    }
    round.outcomes.iter().any(|(_, outcome)| match outcome {
        Outcome::Greeted(other) => other.leads && other.state == VotingState::Open(Vec::new()),
        Outcome::Refused | Outcome::Failed(_) => false,
    })
}

#[cfg(any(test, feature = "testing"))]
impl Survey {
    /// Applies an instantaneous round of a member that votes. The other members are named n2, n3 and so on.
    pub fn record_outcomes(&mut self, now: Instant, outcomes: &[Outcome]) {
        let own = Greeting { process: 1, state: VotingState::Open(Vec::new()), leads: true };
        let outcomes = (2..).map(|number| format!("n{number}")).zip(outcomes.iter().cloned()).collect();
        self.record_round(now, Round { started_at: now, own, outcomes });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSED: [Outcome; 2] = [Outcome::Refused, Outcome::Refused];

    fn at(millis: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(millis))
    }

    fn greeting(state: VotingState, leads: bool) -> Greeting {
        Greeting { process: 2, state, leads }
    }

    /// Applies a round, and returns the milliseconds for which the hosts have refused.
    fn round(survey: &mut Survey, millis: u64, outcomes: &[Outcome]) -> u128 {
        survey.record_outcomes(at(millis), outcomes);
        survey.refused_for(at(millis)).as_millis()
    }

    #[test]
    fn any_other_outcome_interrupts_the_refusals() {
        for outcome in [Outcome::Failed("timed out".to_owned()), Outcome::Greeted(greeting(VotingState::New, false))] {
            let survey = &mut Survey::default();
            assert_eq!([0, 300].map(|millis| round(survey, millis, &REFUSED)), [0, 300]);
            assert_eq!(round(survey, 600, &[Outcome::Refused, outcome]), 0);
            assert_eq!([900, 1200].map(|millis| round(survey, millis, &REFUSED)), [0, 300]);
        }
    }

    #[test]
    fn refusals_do_not_count_across_a_gap() {
        let survey = &mut Survey::default();
        assert_eq!([0, 900].map(|millis| round(survey, millis, &REFUSED)), [0, 900]);
        assert_eq!(survey.refused_for(at(1900)), Duration::ZERO);
        assert_eq!([1900, 2100].map(|millis| round(survey, millis, &REFUSED)), [0, 200]);
    }

    #[test]
    fn an_incumbent_is_a_preferred_leader_that_has_waited_for_its_vote_and_got_it_first() {
        let finds_incumbent = |own, other| {
            let mut survey = Survey::default();
            let outcomes = vec![("n2".to_owned(), Outcome::Greeted(other))];
            survey.record_round(at(0), Round { started_at: at(0), own: greeting(own, true), outcomes });
            // A later round changes nothing.
            survey.record_outcomes(at(200), &REFUSED);
            survey.may_have_incumbent()
        };
        let voting = || VotingState::Open(Vec::new());
        assert!(Survey::default().may_have_incumbent());
        assert!(finds_incumbent(VotingState::New, greeting(voting(), true)));
        assert!(finds_incumbent(VotingState::Waiting, greeting(voting(), true)));
        assert!(!finds_incumbent(voting(), greeting(voting(), true)));
        assert!(!finds_incumbent(VotingState::New, greeting(voting(), false)));
        assert!(!finds_incumbent(VotingState::New, greeting(VotingState::New, true)));
        assert!(!finds_incumbent(VotingState::New, greeting(VotingState::Open(vec![1, 2]), true)));
    }

    #[test]
    fn the_first_quorum_ends_the_rounds() {
        let mut survey = Survey::default();
        assert_eq!(survey.next_round(at(0), 1042), Some(at(242)));
        survey.record_quorum();
        assert_eq!(survey.next_round(at(0), 1042), None);
    }
}
