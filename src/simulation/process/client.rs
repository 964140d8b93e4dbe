//! Runs the shipped request policy, as `kube::Route` and `kube::Servers` do. The name of a server is its node's.

use std::collections::BTreeMap;
use std::time::Duration;

use super::settings::{Settings, node_index, node_name};
use super::{Caller, Context, Output, Stream};
use crate::api::{Answer, ApiError, Query, Request, Response};
use crate::world::earliest;
use vipcast_base::call::Fault;
use vipcast_base::time::Instant;
use vipcast_integrations::kube::policy::{
    self, Call, Class, Effect, Operation, PROBE_TIMEOUT, Readiness, SILENCE_CHECK_INTERVAL, Step, Table,
};

#[derive(Clone)]
struct RunningCall {
    call: Call,
    request: Request,
    /// The server of each request in flight, by its ID.
    attempts: BTreeMap<u64, String>,
    /// The ID of the read that precedes the copy of a write.
    read: Option<u64>,
}

#[derive(Clone)]
struct Route {
    caller: policy::Caller,
    running: Option<RunningCall>,
}

#[derive(Clone)]
struct Probe {
    server: String,
    check_at: Instant,
    timeout_at: Instant,
}

/// The API client of one process.
#[derive(Clone)]
pub(super) struct Client {
    table: Table,
    timeout: Duration,
    routes: BTreeMap<Caller, Route>,
    probes: BTreeMap<u64, Probe>,
    last_id: u64,
    /// The results of the calls that have ended since the last poll.
    results: Vec<(Caller, Response)>,
    pub(super) deadline: Option<Instant>,
}

impl Client {
    pub(super) fn new(node: usize, settings: &Settings) -> Self {
        let others = (0..settings.topology.nodes).filter(|other| *other != node);
        let names: Vec<String> = [node].into_iter().chain(others).map(node_name).collect();
        let mut table = Table::default();
        table.set_servers(names.iter().map(String::as_str));
        Self {
            table,
            timeout: settings.request_timeout(),
            routes: BTreeMap::new(),
            probes: BTreeMap::new(),
            last_id: 0,
            results: Vec::new(),
            deadline: None,
        }
    }

    /// Takes the requests out of the process's outputs, and starts a call for each.
    pub(super) fn take_requests(&mut self, context: &mut Context<'_>) {
        for output in std::mem::take(&mut context.outputs) {
            match output {
                Output::Request(caller, request) => self.start_call(context.now, caller, request),
                other => context.outputs.push(other),
            }
        }
    }

    fn start_call(&mut self, now: Instant, caller: Caller, request: Request) {
        let initial = match caller {
            Caller::Elector(_) | Caller::Member => policy::Caller::renewing(),
            Caller::Candidacy(_) | Caller::Coordinator => policy::Caller::new(Class::Lease),
        };
        let route = self.routes.entry(caller).or_insert(Route { caller: initial, running: None });
        let mut call = Call::new(now, &self.table, &route.caller, Operation::Object, self.timeout);
        if let Request::Put { .. } = request {
            call = call.for_write();
        }
        route.running = Some(RunningCall { call, request, attempts: BTreeMap::new(), read: None });
        self.deadline = Some(now);
    }

    pub(super) fn handle_answer(&mut self, now: Instant, caller: Caller, id: u64, answer: Answer) {
        let route = self.routes.get_mut(&caller).unwrap();
        let Some(RunningCall { call, attempts, read, .. }) = &mut route.running else { return };
        self.deadline = Some(now);
        let result = match answer {
            Answer::Lease(response) => Ok(response),
            Answer::Refused => Err(Fault::Unreachable),
            Answer::Reset | Answer::Ready | Answer::Unready => Err(Fault::Other),
        };
        if *read == Some(id) {
            return call.record_read(now, &mut self.table, &mut route.caller, result.map(drop));
        }

        let Some(server) = attempts.remove(&id) else { return };
        let mut response = match result {
            Ok(response) => response,
            Err(fault) => return call.record_failure(now, &mut self.table, &mut route.caller, &server, fault),
        };
        call.record_answer(now, &mut self.table, &mut route.caller, &server);
        if response == Err(ApiError::Conflict) && call.is_duplicated() {
            response = Err(ApiError::UncertainConflict);
        }
        route.running = None;
        self.results.push((caller, response));
    }

    pub(super) fn handle_probe_answer(&mut self, now: Instant, id: u64, answer: &Answer) {
        let Some(probe) = self.probes.remove(&id) else { return };
        let readiness = match answer {
            Answer::Ready => Readiness::Ready,
            Answer::Unready | Answer::Lease(_) => Readiness::Unready,
            Answer::Refused | Answer::Reset => Readiness::Unreachable,
        };
        self.table.record_probe(now, &probe.server, readiness);
        self.deadline = Some(now);
    }

    /// Sends what is due, and returns the results of the calls that have ended.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Vec<(Caller, Response)> {
        self.deadline = None;
        self.check_probes(context.now);
        for caller in Vec::from_iter(self.routes.keys().copied()) {
            self.advance_call(context, caller);
        }
        for effect in self.table.take_effects() {
            if let Effect::Probe(server) = effect {
                self.start_probe(context, server);
            }
        }
        self.deadline = earliest(self.deadline, self.probes.values().map(|probe| probe.check_at).min());
        std::mem::take(&mut self.results)
    }

    fn advance_call(&mut self, context: &mut Context<'_>, caller: Caller) {
        let route = self.routes.get_mut(&caller).unwrap();
        while let Some(running) = &mut route.running {
            let server = match running.call.poll(context.now, &mut self.table, &mut route.caller) {
                Step::Send(server, _) => server,
                Step::Move(server) => {
                    running.attempts.clear();
                    server
                }
                Step::Read(server, _) => {
                    let (Request::Get(name) | Request::Put { name, .. }) = running.request;
                    self.last_id += 1;
                    running.read = Some(self.last_id);
                    context.query(
                        Stream::Call(caller, self.last_id),
                        node_index(&server),
                        Query::Lease(Request::Get(name)),
                    );
                    continue;
                }
                Step::Wait(at) => {
                    self.deadline = earliest(self.deadline, Some(at));
                    return;
                }
                Step::TimedOut(..) | Step::GiveUp => {
                    route.running = None;
                    return self.results.push((caller, Err(ApiError::Unavailable)));
                }
            };
            self.last_id += 1;
            let query = Query::Lease(running.request.clone());
            context.query(Stream::Call(caller, self.last_id), node_index(&server), query);
            running.attempts.insert(self.last_id, server);
        }
    }

    fn start_probe(&mut self, context: &mut Context<'_>, server: String) {
        self.last_id += 1;
        context.query(Stream::Probe(self.last_id), node_index(&server), Query::Readyz);
        let check_at = context.now + SILENCE_CHECK_INTERVAL;
        self.probes.insert(self.last_id, Probe { server, check_at, timeout_at: context.now + PROBE_TIMEOUT });
    }

    fn check_probes(&mut self, now: Instant) {
        for (_, probe) in self.probes.extract_if(.., |_, probe| now >= probe.timeout_at) {
            self.table.record_probe(now, &probe.server, Readiness::Silent);
        }
        for probe in self.probes.values_mut().filter(|probe| now >= probe.check_at) {
            self.table.check_silence(now, &probe.server);
            probe.check_at = now + SILENCE_CHECK_INTERVAL;
        }
    }
}
