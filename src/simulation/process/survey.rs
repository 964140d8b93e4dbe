//! Runs the rounds of the shipped survey, as `paxos::Member` does.

use rand::RngExt as _;

use super::member::Message;
use super::settings::node_name;
use super::{Context, Output};
use crate::api::Lease;
use vipcast_base::time::Instant;
use vipcast_ownership_core::paxos::message::{MemberRequest, MemberResponse, REQUEST_TIMEOUT};
use vipcast_ownership_core::paxos::survey::{Outcome, Round, Survey};
use vipcast_ownership_core::paxos::voting::Greeting;

/// A round whose responses are being collected.
#[derive(Clone)]
struct RunningRound {
    broadcast: u64,
    started_at: Instant,
    own: Greeting,
    /// The outcome for each other node, once it is known.
    outcomes: Vec<(usize, Option<Outcome>)>,
}

#[derive(Clone)]
pub(super) struct Surveyor {
    pub(super) survey: Survey,
    members: usize,
    round: Option<RunningRound>,
    /// When the running round ends, or the next one starts.
    pub(super) deadline: Option<Instant>,
}

impl Surveyor {
    pub(super) fn new(now: Instant, members: usize) -> Self {
        Self { survey: Survey::default(), members, round: None, deadline: Some(now) }
    }

    /// Ignores the responses to other requests.
    pub(super) fn handle_response(
        &mut self,
        now: Instant,
        from: usize,
        id: u64,
        response: Option<&MemberResponse<Lease>>,
    ) {
        let Some(round) = self.round.as_mut().filter(|round| round.broadcast == id) else { return };
        let (_, outcome) = round.outcomes.iter_mut().find(|(node, _)| *node == from).unwrap();
        *outcome = Some(match response {
            Some(MemberResponse::Greeting(greeting, _)) => Outcome::Greeted(greeting.clone()),
            Some(_) => unreachable!("a member always responds to a greeting with its own"),
            None => Outcome::Refused,
        });
        if round.outcomes.iter().all(|(_, outcome)| outcome.is_some()) {
            self.deadline = Some(now);
        }
    }

    /// `own` is this member's greeting.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, own: &Greeting) {
        if !context.is_due(self.deadline) {
            return;
        }
        match self.round.take() {
            Some(round) => self.end_round(context, round),
            None => self.start_round(context, own.clone()),
        }
    }

    fn start_round(&mut self, context: &mut Context<'_>, own: Greeting) {
        let broadcast = context.random.random();
        let mut outcomes = Vec::new();
        for node in (0..self.members).filter(|node| *node != context.node) {
            context.outputs.push(Output::Member(node, Message::Request(broadcast, MemberRequest::Greet)));
            outcomes.push((node, None));
        }
        self.round = Some(RunningRound { broadcast, started_at: context.now, own, outcomes });
        self.deadline = Some(context.now + REQUEST_TIMEOUT);
    }

    fn end_round(&mut self, context: &mut Context<'_>, round: RunningRound) {
        let RunningRound { started_at, own, outcomes, .. } = round;
        let timeout = || Outcome::Failed("timed out".to_owned());
        let outcomes = outcomes.into_iter().map(|(node, outcome)| (node_name(node), outcome.unwrap_or_else(timeout)));
        self.survey.record_round(context.now, Round { started_at, own, outcomes: outcomes.collect() });
        self.deadline = self.survey.next_round(context.now, context.random.random());
    }
}
