//! One process: its table of servers, its probes and its tasks. It stands in for the drivers of the policy.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::Xoshiro256PlusPlus;

use super::server::{Server, Stream};
use super::{SERVERS, Tally};
use vipcast_base::time::Instant;
use vipcast_integrations::kube::policy::{
    Call, Caller, Class, Effect, Operation, PROBE_TIMEOUT, Readiness, Retry, SLOTS, Step, Table,
};

pub(super) const RENEW_DEADLINE: Duration = Duration::from_secs(3);
/// The period of renewals and of health checks.
const PERIOD: Duration = Duration::from_secs(1);
const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(2);
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(5);
const BACKGROUND_PERIOD: Duration = Duration::from_secs(10);

/// The name of a server is its index.
fn named<'a>(servers: &'a mut [Server], name: &str) -> &'a mut Server {
    &mut servers[name.parse::<usize>().unwrap()]
}

struct Attempt {
    server: String,
    sent_at: Instant,
    stream: Stream,
}

struct RunningCall {
    call: Call,
    slots: u32,
    attempts: Vec<Attempt>,
    read: Option<Stream>,
}

impl RunningCall {
    /// Returns whether the call has succeeded, once it has ended.
    fn advance(
        &mut self,
        now: Instant,
        table: &mut Table,
        caller: &mut Caller,
        servers: &mut [Server],
    ) -> Option<bool> {
        for attempt in std::mem::take(&mut self.attempts) {
            match attempt.stream.result(now) {
                Some(Ok(())) => {
                    self.call.record_answer(now, table, caller, &attempt.server);
                    return Some(true);
                }
                Some(Err(fault)) => self.call.record_failure(now, table, caller, &attempt.server, fault),
                None => self.attempts.push(attempt),
            }
        }
        if let Some(result) = self.read.as_ref().and_then(|read| read.result(now)) {
            self.read = None;
            self.call.record_read(now, table, caller, result);
        }
        let server = match self.call.poll(now, table, caller) {
            Step::Send(server, _) => server,
            Step::Move(server) => {
                self.attempts.clear();
                self.read = None;
                server
            }
            Step::Read(server, _) => {
                self.read = Some(named(servers, &server).request(now));
                return None;
            }
            Step::Wait(_) => return None,
            Step::TimedOut(..) | Step::GiveUp => return Some(false),
        };
        self.attempts.push(Attempt { stream: named(servers, &server).request(now), server, sent_at: now });
        None
    }
}

/// Makes one call at a time, and at most one per period.
struct Task {
    caller: Caller,
    period: Duration,
    retry: Retry,
    due_at: Instant,
    running: Option<RunningCall>,
}

impl Task {
    fn new(now: Instant, caller: Caller, period: Duration, random: &mut Xoshiro256PlusPlus) -> Self {
        let due_at = now + period.mul_f64(random.random());
        Self { caller, period, retry: Retry::new(random.random()), due_at, running: None }
    }

    fn advance(&mut self, now: Instant, table: &mut Table, servers: &mut [Server], tally: &mut Tally) {
        let Some(running) = &mut self.running else { return };
        let Some(has_succeeded) = running.advance(now, table, &mut self.caller, servers) else { return };
        let duration = now - self.due_at;
        self.running = None;
        self.due_at = now.max(self.due_at + self.period);
        match self.caller.class() {
            Class::Lease => {
                tally.failed_renewals += usize::from(!has_succeeded);
                tally.slowest_renewal = tally.slowest_renewal.max(duration);
            }
            // After a timeout, the allocator goes on to the next Service.
            Class::Allocation => tally.allocations += usize::from(has_succeeded),
            Class::Background if has_succeeded => tally.background_writes += 1,
            Class::Background => self.due_at = self.retry.after_failure(now),
        }
    }
}

pub(super) struct Node {
    own_server: usize,
    health_check_at: Instant,
    table: Table,
    probes: Vec<Attempt>,
    tasks: Vec<Task>,
}

impl Node {
    pub(super) fn new(now: Instant, own_server: usize, random: &mut Xoshiro256PlusPlus) -> Self {
        let others = (0..SERVERS).filter(|server| *server != own_server);
        let names: Vec<String> = [own_server].into_iter().chain(others).map(|server| server.to_string()).collect();
        let mut table = Table::default();
        table.set_servers(names.iter().map(String::as_str));
        let renewals = Task::new(now, Caller::renewing(), PERIOD, random);
        let writes = Task::new(now, Caller::new(Class::Background), BACKGROUND_PERIOD, random);
        Self { own_server, health_check_at: now, table, probes: Vec::new(), tasks: vec![renewals, writes] }
    }

    /// Adds tasks that write without a pause, as after a burst of new Services.
    pub(super) fn add_busy_writers(&mut self, now: Instant, count: usize, random: &mut Xoshiro256PlusPlus) {
        self.tasks.extend((0..count).map(|_| Task::new(now, Caller::new(Class::Background), Duration::ZERO, random)));
    }

    /// Adds an allocator that never runs out of Services.
    pub(super) fn add_busy_allocator(&mut self, now: Instant, random: &mut Xoshiro256PlusPlus) {
        self.tasks.push(Task::new(now, Caller::new(Class::Allocation), Duration::ZERO, random));
    }

    pub(super) fn advance(&mut self, now: Instant, servers: &mut [Server], tally: &mut Tally) {
        if now >= self.health_check_at {
            servers[self.own_server].readyz(now);
            self.health_check_at = now + PERIOD;
        }
        self.advance_probes(now);
        self.start_calls(now);
        for task in &mut self.tasks {
            task.advance(now, &mut self.table, servers, tally);
        }
        for effect in self.table.take_effects() {
            if let Effect::Probe(server) = effect {
                self.probes.push(Attempt { stream: named(servers, &server).readyz(now), server, sent_at: now });
            }
        }
    }

    fn start_calls(&mut self, now: Instant) {
        let running = self.tasks.iter().filter_map(|task| task.running.as_ref());
        let mut free_slots = SLOTS - running.map(|call| call.slots).sum::<u32>();
        self.tasks.sort_by_key(|task| task.due_at);
        for task in self.tasks.iter_mut().filter(|task| task.running.is_none() && now >= task.due_at) {
            let (slots, timeout) = match task.caller.class() {
                Class::Lease => (0, RENEW_DEADLINE),
                Class::Allocation => (0, ALLOCATION_TIMEOUT),
                Class::Background => (self.table.slots_per_request(now), BACKGROUND_TIMEOUT),
            };
            if slots <= free_slots {
                free_slots -= slots;
                let call = Call::new(now, &self.table, &task.caller, Operation::Object, timeout).for_write();
                task.running = Some(RunningCall { call, slots, attempts: Vec::new(), read: None });
            }
        }
    }

    fn advance_probes(&mut self, now: Instant) {
        for probe in std::mem::take(&mut self.probes) {
            let readiness = match probe.stream.result(now) {
                Some(Ok(())) => Readiness::Ready,
                Some(Err(_)) => Readiness::Unready,
                None if now >= probe.sent_at + PROBE_TIMEOUT => Readiness::Silent,
                None => {
                    self.table.check_silence(now, &probe.server);
                    self.probes.push(probe);
                    continue;
                }
            };
            self.table.record_probe(now, &probe.server, readiness);
        }
    }
}
