//! The member election. It answers a process's requests with the shipped replica, proposals and startup, as
//! `paxos::Member` and its lease store do.
//!
//! Founders give a preferred leader no head start. A watch reads the registers that it knows to exist, and lists no
//! names.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt as _;

use super::survey::Surveyor;
use super::{Caller, Context, Identity, Input, Output, Process, Program};
use crate::api::{ApiError, Content, Lease, LeaseName, Purpose, Request, Selector, WatchEvent};
use crate::defect::Defect;
use crate::host::Host;
use vipcast_base::time::Instant;
use vipcast_base::vip::Vip;
use vipcast_ownership::election::store::members::call_error;
use vipcast_ownership_core::election::record::Version;
use vipcast_ownership_core::paxos::message::{MemberRequest, MemberResponse, REQUEST_TIMEOUT};
use vipcast_ownership_core::paxos::proposal::{Action, HostInputs, Proposal, ProposalResult, next_version};
use vipcast_ownership_core::paxos::replica::{Effect, Replica};
use vipcast_ownership_core::paxos::startup::{Startup, Verdict};
use vipcast_ownership_core::paxos::voting::Greeting;
use vipcast_ownership_core::paxos::{Operation, Versioned};

/// A `u64` identifies the broadcast.
#[derive(Clone)]
pub(crate) enum Message {
    Request(u64, MemberRequest<Lease>),
    /// `None` if the connection is refused.
    Response(u64, Option<MemberResponse<Lease>>),
}

/// What a proposal or the startup waits for.
#[derive(Clone, Copy)]
enum Wait {
    Timer(Instant),
    Responses { broadcast: u64, missing: usize, timeout: Instant },
}

impl Wait {
    const fn deadline(self) -> Instant {
        match self {
            Self::Timer(at) | Self::Responses { timeout: at, .. } => at,
        }
    }

    /// Counts a response if it is awaited, and returns whether it is. The last one makes the deadline due.
    fn count_response(&mut self, now: Instant, id: u64) -> bool {
        let Self::Responses { broadcast, missing, timeout } = self else { return false };
        if *broadcast != id {
            return false;
        }
        *missing -= 1;
        if *missing == 0 {
            *timeout = now;
        }
        true
    }
}

/// What a proposal is for.
#[derive(Clone, Copy)]
enum Client {
    Caller(Caller),
    /// The read with which a watch begins.
    Watch(LeaseName),
    Completion,
}

#[derive(Clone)]
struct RunningProposal {
    client: Client,
    proposal: Proposal<Lease>,
    wait: Wait,
}

#[derive(Clone)]
struct RunningStartup {
    startup: Startup,
    /// This member's greeting when the round began.
    own: Greeting,
    greetings: Vec<Greeting>,
    wait: Wait,
}

/// A process together with its part of the lease store.
#[derive(Clone)]
pub(super) struct Member {
    process: Process,
    /// The responses and watch events for the process.
    inputs: Vec<Input>,
    replica: Replica<Lease>,
    /// `None` once it votes.
    startup: Option<RunningStartup>,
    /// `None` in a cluster without a preferred leader, where the survey decides nothing.
    surveyor: Option<Surveyor>,
    proposals: Vec<RunningProposal>,
    /// The Leases of which the watch has delivered a chosen value.
    watched: BTreeSet<LeaseName>,
}

impl Member {
    pub(super) fn new(now: Instant, identity: Identity, process: Process, host: &Host) -> Self {
        let settings = process.settings.clone();
        let members = settings.topology.nodes;
        let is_hasty = settings.topology.defect == Some(Defect::HastyMember);
        let lease_duration = if is_hasty { Duration::ZERO } else { settings.lease(Purpose::ControlPlane).duration };
        let preferred_leaders = settings.topology.preferred_leaders;
        let is_preferred_leader = identity.node < preferred_leaders;
        let replica = Replica::new(members, identity.id, is_preferred_leader, host.addresses.is_empty());
        let startup = RunningStartup {
            startup: Startup::new(now, members, lease_duration),
            own: replica.greeting().clone(),
            greetings: Vec::new(),
            wait: Wait::Timer(now),
        };
        let mut member = Self {
            process,
            inputs: vec![Input::Watch(Selector::Candidates(Purpose::ControlPlane), empty_list())],
            replica,
            startup: Some(startup),
            surveyor: if preferred_leaders > 0 { Some(Surveyor::new(now, members)) } else { None },
            proposals: Vec::new(),
            watched: BTreeSet::new(),
        };
        let candidates = (0..members).map(|node| LeaseName::Candidate(Purpose::ControlPlane, node));
        for name in candidates.chain([LeaseName::Election(Purpose::ControlPlane)]) {
            member.propose(now, Client::Watch(name), name, Operation::Read);
        }
        member
    }

    fn broadcast(&self, context: &mut Context<'_>, request: &MemberRequest<Lease>) -> Wait {
        let broadcast = context.random.random();
        let members = self.replica.members();
        context.outputs.extend((0..members).map(|to| Output::Member(to, Message::Request(broadcast, request.clone()))));
        Wait::Responses { broadcast, missing: members, timeout: context.now + REQUEST_TIMEOUT }
    }

    fn run_startup(&mut self, context: &mut Context<'_>) {
        let Some(mut running) = self.startup.take_if(|running| context.now >= running.wait.deadline()) else { return };
        running.wait = match running.wait {
            Wait::Timer(_) => {
                running.own = self.replica.greeting().clone();
                running.greetings.clear();
                self.broadcast(context, &MemberRequest::Greet)
            }
            Wait::Responses { .. } => match running.startup.evaluate(context.now, &running.own, &running.greetings) {
                Verdict::Found(founders) => return self.replica.start_voting(founders),
                Verdict::Join => return self.replica.start_voting(Vec::new()),
                Verdict::GreetAt(next_round) => Wait::Timer(next_round),
            },
        };
        self.startup = Some(running);
    }

    fn run_survey(&mut self, context: &mut Context<'_>) {
        let Some(surveyor) = &mut self.surveyor else { return };
        surveyor.poll(context, self.replica.greeting());
        self.process.election(Purpose::ControlPlane).set_survey(context.now, &surveyor.survey);
    }

    fn handle_request(&mut self, context: &mut Context<'_>, from: usize, id: u64, request: MemberRequest<Lease>) {
        let (response, effect) = self.replica.handle(wall_micros(context), request);
        context.outputs.push(Output::Member(from, Message::Response(id, Some(response))));
        match effect {
            Some(Effect::Publish(chosen)) => {
                if let Some(surveyor) = &mut self.surveyor {
                    surveyor.survey.record_quorum();
                }
                let lease = chosen.value.value;
                self.watched.insert(lease.name);
                self.inputs.push(Input::Watch(lease.name.selector(), WatchEvent::Changed(lease)));
            }
            Some(Effect::Complete(accepted)) => {
                self.add(Client::Completion, Proposal::completion(context.now, self.replica.members(), accepted));
            }
            None => {}
        }
    }

    fn handle_response(
        &mut self,
        context: &mut Context<'_>,
        from: usize,
        id: u64,
        response: Option<MemberResponse<Lease>>,
    ) {
        let now = context.now;
        if let Some(surveyor) = &mut self.surveyor {
            surveyor.handle_response(now, from, id, response.as_ref());
        }
        if let Some(running) = &mut self.startup
            && running.wait.count_response(now, id)
        {
            if let Some(MemberResponse::Greeting(greeting, _)) = response {
                running.greetings.push(greeting);
            }
            return;
        }

        let index = self.proposals.iter_mut().position(|running| running.wait.count_response(now, id));
        let (Some(index), Some(response)) = (index, response) else { return };
        let action = self.proposals[index].proposal.handle_response(&mut self.replica, host_inputs(context), response);
        if let Some(action) = action {
            let running = self.proposals.remove(index);
            self.execute(context, running, action);
        }
    }

    fn handle_call(&mut self, context: &Context<'_>, caller: Caller, request: Request) {
        let (name, operation) = match request {
            Request::Get(name) => (name, Operation::Read),
            Request::Put { name, version, content } => {
                let expected: Option<u64> = version.map(|version| version.0.parse().unwrap());
                let number = next_version(expected, wall_micros(context));
                let uid = match &*content {
                    Content::Election(record) if expected.is_some() => record.uid.parse().unwrap(),
                    _ => number.try_into().unwrap(),
                };
                let value = Lease { name, version: Version(number.to_string()), uid, content };
                (name, Operation::Replace(expected, Versioned { number, value }))
            }
        };
        self.propose(context.now, Client::Caller(caller), name, operation);
    }

    fn propose(&mut self, now: Instant, client: Client, name: LeaseName, operation: Operation<Lease>) {
        let time_limit = self.process.settings.request_timeout();
        self.add(client, Proposal::new(now, self.replica.members(), format!("{name:?}"), operation, time_limit));
    }

    fn add(&mut self, client: Client, (proposal, first_action): (Proposal<Lease>, Action<Lease>)) {
        let Action::AttemptAt(start) = first_action else { panic!("a proposal begins with {first_action:?}") };
        self.proposals.push(RunningProposal { client, proposal, wait: Wait::Timer(start) });
    }

    /// Ends the proposals whose time is up, and continues those whose wait is over.
    fn run_proposals(&mut self, context: &mut Context<'_>) {
        for mut running in std::mem::take(&mut self.proposals) {
            if context.now >= running.proposal.deadline() {
                self.finish(context.now, running.client, Err(running.proposal.timeout_error()));
            } else if context.now >= running.wait.deadline() {
                let host = host_inputs(context);
                let action = match running.wait {
                    Wait::Timer(_) => running.proposal.start_attempt(&mut self.replica, host),
                    Wait::Responses { .. } => running.proposal.handle_end_of_responses(&self.replica, host),
                };
                self.execute(context, running, action);
            } else {
                self.proposals.push(running);
            }
        }
    }

    fn execute(&mut self, context: &mut Context<'_>, running: RunningProposal, action: Action<Lease>) {
        let wait = match action {
            Action::Broadcast(request) => self.broadcast(context, &request),
            Action::AttemptAt(start) => Wait::Timer(start),
            Action::Expire => Wait::Timer(running.proposal.deadline()),
            Action::Finish { announcements, result } => {
                for announcement in &announcements {
                    self.broadcast(context, announcement);
                }
                return self.finish(context.now, running.client, result);
            }
        };
        self.proposals.push(RunningProposal { wait, ..running });
    }

    fn finish(&mut self, now: Instant, client: Client, result: ProposalResult<Lease>) {
        let result = result.map(|stored| stored.map(|stored| stored.value));
        match (client, result) {
            (Client::Caller(caller), result) => {
                let response = result.map_err(|error| ApiError::of(&call_error(error)));
                self.inputs.push(Input::Response(caller, response));
            }
            (Client::Watch(name), _) if self.watched.contains(&name) => {}
            (Client::Watch(name), Err(_)) => self.propose(now, client, name, Operation::Read),
            (Client::Watch(LeaseName::Candidate(..)), Ok(None)) | (Client::Completion, _) => {}
            (Client::Watch(name), Ok(lease)) => {
                self.inputs.push(Input::Watch(name.selector(), lease.map_or_else(empty_list, WatchEvent::Changed)));
            }
        }
    }
}

impl Program for Member {
    fn step(&mut self, context: &mut Context<'_>, inputs: Vec<Input>) {
        // A process that was frozen finds the responses first, as the runtime polls a future before its timeout.
        for input in inputs {
            match input {
                Input::Member(from, Message::Request(id, request)) => self.handle_request(context, from, id, request),
                Input::Member(from, Message::Response(id, response)) => {
                    self.handle_response(context, from, id, response)
                }
                other => self.inputs.push(other),
            }
        }
        self.run_proposals(context);
        self.run_startup(context);
        self.run_survey(context);

        self.process.step(context, std::mem::take(&mut self.inputs));
        for output in std::mem::take(&mut context.outputs) {
            match output {
                Output::Request(caller, request) => self.handle_call(context, caller, request),
                other => context.outputs.push(other),
            }
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let proposals = self.proposals.iter().map(|running| running.wait.deadline().min(running.proposal.deadline()));
        let startup = self.startup.as_ref().map(|running| running.wait.deadline());
        let survey = self.surveyor.as_ref().and_then(|surveyor| surveyor.deadline);
        proposals.chain(startup).chain(survey).chain(self.process.deadline()).min()
    }

    fn leased_term(&self, now: Instant, vip: Vip) -> Option<u64> {
        self.process.leased_term(now, vip)
    }
}

fn wall_micros(context: &Context<'_>) -> u64 {
    context.moment().wall.0.try_into().unwrap()
}

fn host_inputs(context: &mut Context<'_>) -> HostInputs {
    HostInputs { now: context.now, wall_micros: wall_micros(context), random: context.random.random() }
}

fn empty_list() -> WatchEvent {
    WatchEvent::List { version: Version("0".to_owned()), leases: Vec::new() }
}
