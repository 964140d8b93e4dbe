//! One call, from the choice of its server to an answer or the timeout. Pure.
//!
//! A request to a server that has just lost power gets no error. A late call therefore has the servers probed. A lease
//! request is then copied, once. Any other request stays where it is until the table abandons that server.
//!
//! While etcd elects a leader, it drops writes without an answer, and `/readyz` can still pass. A consistent read waits
//! for the election. The copy of a write therefore follows the answer to such a read.

use std::time::Duration;

use super::table::{Server, Tier};
use super::{Caller, Class, Table};
use vipcast_base::call::Fault;
use vipcast_base::time::Instant;

/// A lease request is late after this fraction of its timeout, unless its server has been slow before.
const LATE_DIVISOR: u32 = 9;
/// A write that starts during a stall gets a read only if the API usually answers within this fraction of the timeout.
const STALL_READ_DIVISOR: u32 = 30;
/// A request is not late before this many times its server's usual latency.
const LATENCY_FACTOR: u32 = 2;
/// A lease request that takes this fraction of its timeout limits the background requests.
const STRAIN_DIVISOR: u32 = 3;
/// The longest that `/readyz` takes to pass. Each of its two checks of etcd fails after 2 s.
const MAX_READYZ_TIME: Duration = Duration::from_secs(4);
/// How often a late call renews its suspicion. The table limits the rate of probes.
const SUSPICION_INTERVAL: Duration = Duration::from_millis(500);
/// How often a lease request may take a new connection to the only server, and how often a list may.
const LEASE_RECONNECT_INTERVAL: Duration = Duration::from_secs(2);
const LIST_RECONNECT_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout of a list: just above kube-apiserver's default `--request-timeout`.
const LIST_TIMEOUT: Duration = Duration::from_secs(65);

/// What a call requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A read or write of an object.
    Object,
    /// A list, or the start of a watch. It takes no slot and is never copied. It may exceed the timeout while its
    /// server is alive, because starting again would add to the load.
    Collection,
    /// The same for one named object. For a Lease the timeout applies, because an election waits for it.
    NamedCollection,
}

/// Which connection a request uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connection {
    Open,
    /// A new one, which replaces the open one if it gets an answer. A load balancer may give it another backend.
    New,
}

/// What the driver does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send the request to this server.
    Send(String, Connection),
    /// Cancel what is in flight, and send the request to this server.
    Move(String),
    /// Read the written object from this server, and pass the result to [`Call::record_read`].
    Read(String, Connection),
    /// Poll again at this time, or after a response or a change of the table.
    Wait(Instant),
    /// Cancel what is in flight. This server has not answered within this time.
    TimedOut(String, Duration),
    /// Return the last failure.
    GiveUp,
}

#[derive(Clone, Debug)]
struct Attempt {
    server: String,
    sent_at: Instant,
    late_at: Instant,
}

/// The consistent read that precedes the copy of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// The request is no write.
    Needless,
    Unsent,
    InFlight(String),
    /// This server has an etcd with a leader.
    Answered(String),
    /// The copy has left, or the read has failed in its place.
    Spent,
}

/// The state of one call.
#[derive(Clone, Debug)]
pub struct Call {
    operation: Operation,
    /// Whether it is a renewal, a claim or the like.
    is_urgent: bool,
    started_at: Instant,
    timeout: Duration,
    /// The table's current server at the start.
    initial_server: Option<String>,
    in_flight: Vec<Attempt>,
    /// The servers that have had an attempt, in order.
    tried: Vec<String>,
    /// How many servers may have received the request.
    deliveries: usize,
    last_fault: Option<Fault>,
    read: Read,
    /// A slower API gets no read. When a stall ends, one more turn in its queue would cost the lease.
    max_read_latency: Duration,
}

impl Call {
    pub fn new(now: Instant, table: &Table, caller: &Caller, operation: Operation, timeout: Duration) -> Self {
        Self {
            operation,
            is_urgent: caller.class() == Class::Lease && operation == Operation::Object,
            started_at: now,
            timeout,
            initial_server: table.current().map(str::to_owned),
            in_flight: Vec::new(),
            tried: Vec::new(),
            deliveries: 0,
            last_fault: None,
            read: Read::Needless,
            max_read_latency: timeout / if table.is_strained(now) { STALL_READ_DIVISOR } else { LATE_DIVISOR },
        }
    }

    /// Marks the request as a write. Its driver must then execute [`Step::Read`].
    pub fn for_write(self) -> Self {
        Self { read: Read::Unsent, ..self }
    }

    /// Whether several servers may have received the request, so that a write can conflict with itself.
    pub const fn is_duplicated(&self) -> bool {
        self.deliveries > 1
    }

    /// The next step. Early and repeated calls are harmless.
    pub fn poll(&mut self, now: Instant, table: &mut Table, caller: &mut Caller) -> Step {
        let Some(oldest) = self.in_flight.first().cloned() else { return self.start_attempt(now, table, caller) };

        let strain_at = self.started_at + self.timeout / STRAIN_DIVISOR;
        if self.is_urgent && now >= strain_at {
            table.record_strain(now);
        }
        let timeout = self.timeout_at_server(table, caller, &oldest.server);
        let deadline = self.started_at + timeout;
        if now >= deadline {
            table.suspect(now);
            // A lease request has had its copy, and stays with the connection that is open.
            if !self.is_urgent {
                caller.avoid(now, &oldest.server);
            }
            return Step::TimedOut(oldest.server, timeout);
        }

        let next_at = if now < strain_at { strain_at } else { deadline };
        if now < oldest.late_at && !table.is_abandoned(&oldest.server) {
            return Step::Wait(next_at.min(oldest.late_at));
        }
        table.suspect(now);
        // The write may be late because another server has just failed with etcd's leader. During a stall, further
        // probes would add to the load.
        if self.may_copy() && self.may_read(table) && !table.is_strained(now) {
            table.reconfirm_others(now, &oldest.server);
        }
        if let Some(server) = self.proven_server(table, &oldest) {
            return Step::Send(self.add_attempt(now, server), Connection::Open);
        }
        if now >= strain_at
            && self.may_start_copy()
            && let Some(server) = self.reconnect(now, table)
        {
            return self.start_copy(now, table, &server, Connection::New);
        }
        // The first probes have started when the request became late.
        let probes_end_at = oldest.late_at + MAX_READYZ_TIME;
        let mut poll_at = next_at.min(now + SUSPICION_INTERVAL);
        if now < probes_end_at && self.may_read(table) {
            poll_at = poll_at.min(probes_end_at);
        }
        self.rescue(now, table, caller, probes_end_at).unwrap_or(Step::Wait(poll_at))
    }

    /// Records the result or rejection that ends the call.
    pub fn record_answer(&self, now: Instant, table: &mut Table, caller: &mut Caller, server: &str) {
        caller.record_answer(now, server);
        if !self.is_urgent {
            return table.record_answer(server);
        }
        if let Some(attempt) = self.in_flight.iter().find(|attempt| attempt.server == server) {
            table.record_lease_answer(now, server, now - attempt.sent_at);
        }
        // A late answer must not undo a newer choice.
        if table.current() == self.initial_server.as_deref() {
            table.fail_over(now, server);
        }
        table.probe_standby(now, server);
    }

    pub fn record_failure(&mut self, now: Instant, table: &mut Table, caller: &mut Caller, server: &str, fault: Fault) {
        if let Some(position) = self.in_flight.iter().rposition(|attempt| attempt.server == server) {
            self.in_flight.remove(position);
        }
        self.last_fault = Some(fault);
        if fault == Fault::Unreachable {
            self.deliveries = self.deliveries.saturating_sub(1);
        }
        self.report_failure(now, table, caller, server, fault);
    }

    /// Records the result of [`Step::Read`]. A rejection, such as "not found", counts as an answer.
    pub fn record_read(&mut self, now: Instant, table: &mut Table, caller: &mut Caller, result: Result<(), Fault>) {
        let Read::InFlight(server) = self.read.clone() else { return };
        let Err(fault) = result else {
            self.read = Read::Answered(server);
            return;
        };
        self.read = if fault == Fault::Unreachable { Read::Unsent } else { Read::Spent };
        self.report_failure(now, table, caller, &server, fault);
    }

    fn report_failure(&self, now: Instant, table: &mut Table, caller: &mut Caller, server: &str, fault: Fault) {
        if self.is_urgent && matches!(fault, Fault::Throttled(_)) {
            table.record_strain(now);
        }
        caller.record_failure(now, server, fault, self.timeout);
        table.record_failure(now, server, fault);
    }

    /// Sends the request for the first time, or after a failure.
    fn start_attempt(&mut self, now: Instant, table: &mut Table, caller: &Caller) -> Step {
        table.probe_for_failback(now);
        let worst_tier = match self.last_fault {
            None => Tier::Down,
            Some(_) if now >= self.started_at + self.timeout => return Step::GiveUp,
            // No server has received the request, so this is no copy.
            Some(Fault::Unreachable) if self.deliveries == 0 => Tier::Impaired,
            Some(Fault::Account) => return Step::GiveUp,
            Some(_) if self.may_copy() => Tier::Usable,
            Some(_) => return Step::GiveUp,
        };
        if self.last_fault == Some(Fault::Other)
            && let Some(server) = self.reconnect(now, table)
        {
            return Step::Send(self.add_attempt(now, &server), Connection::New);
        }
        let Some(server) = self.best_untried(now, table, caller, |server| server.tier() <= worst_tier) else {
            return Step::GiveUp;
        };
        let server = self.add_attempt(now, server);

        // A watcher that has to return to the server that it has left avoids at least the connection.
        let is_returning = self.operation != Operation::Object && caller.failed_at(now, &server).is_some();
        if is_returning && table.try_reconnect(now, &server, LIST_RECONNECT_INTERVAL) {
            return Step::Send(server, Connection::New);
        }
        Step::Send(server, Connection::Open)
    }

    /// The last server, if there is no other and the copy may take a new connection to it.
    fn reconnect(&self, now: Instant, table: &mut Table) -> Option<Server> {
        let server = table.server(self.tried.last()?)?.clone();
        table.try_reconnect(now, &server.name, LEASE_RECONNECT_INTERVAL).then_some(server)
    }

    /// The server that gets the copy of a write, because an answer has shown that its etcd has a leader.
    fn proven_server<'a>(&mut self, table: &'a Table, write: &Attempt) -> Option<&'a Server> {
        if !self.may_copy() {
            return None;
        }
        let server = match &self.read {
            Read::Answered(name) => table.server(name)?,
            // Only one call at a time gets a new connection to the only server, and with it a read.
            Read::Unsent if self.may_read(table) => table.reconnected_server(&write.server, write.sent_at)?,
            Read::Needless | Read::Unsent | Read::InFlight(_) | Read::Spent => return None,
        };
        self.read = Read::Spent;
        Some(server)
    }

    /// Copies the request to `target`, or first reads from it.
    fn start_copy(&mut self, now: Instant, table: &Table, target: &Server, connection: Connection) -> Step {
        // Such a probe has waited for the election already, or its server is slow.
        let has_passed_slowly = target.is_confirmed() && target.probe_time > self.timeout / LATE_DIVISOR;
        if self.may_read(table) && !has_passed_slowly {
            self.read = Read::InFlight(target.name.clone());
            return Step::Read(target.name.clone(), connection);
        }
        Step::Send(self.add_attempt(now, target), connection)
    }

    /// Finds another server for a late request. A probe that has not passed by `probes_end_at` is not waited for.
    fn rescue(&mut self, now: Instant, table: &Table, caller: &Caller, probes_end_at: Instant) -> Option<Step> {
        let mut target = self.best_untried(now, table, caller, Server::is_confirmed);
        if self.may_start_copy() {
            // A server can fail `/readyz` and still serve Leases.
            let is_last_chance = now >= self.started_at + self.timeout / 2;
            if target.is_none() && is_last_chance {
                target = self.best_untried(now, table, caller, |server| server.tier() == Tier::Impaired);
            }
            // All servers fail it during a long election of etcd, whose end the read must not miss.
            if target.is_none() && self.may_read(table) && now >= probes_end_at {
                target = self.only_unready_server(now, table, caller);
            }
            return Some(self.start_copy(now, table, target?, Connection::Open));
        }

        let target = target?;
        if !self.in_flight.iter().all(|attempt| table.is_abandoned(&attempt.server)) {
            return None;
        }
        if let Read::InFlight(server) = &self.read {
            if !table.is_abandoned(server) {
                return None;
            }
            self.read = Read::Spent;
        }
        self.in_flight.clear();
        Some(Step::Move(self.add_attempt(now, target)))
    }

    /// The untried server that fails `/readyz`, unless there is a choice that a later probe may decide.
    fn only_unready_server<'a>(&self, now: Instant, table: &'a Table, caller: &Caller) -> Option<&'a Server> {
        let server = self.best_untried(now, table, caller, Server::is_unready)?;
        let is_alternative = |other: &Server| other.name != server.name && other.tier() == Tier::Impaired;
        self.best_untried(now, table, caller, is_alternative).is_none().then_some(server)
    }

    fn may_read(&self, table: &Table) -> bool {
        self.read == Read::Unsent && table.latency() <= self.max_read_latency
    }

    const fn may_copy(&self) -> bool {
        self.is_urgent && !self.is_duplicated()
    }

    const fn may_start_copy(&self) -> bool {
        self.may_copy() && matches!(self.read, Read::Needless | Read::Unsent)
    }

    fn best_untried<'a>(
        &self,
        now: Instant,
        table: &'a Table,
        caller: &Caller,
        is_eligible: impl Fn(&Server) -> bool,
    ) -> Option<&'a Server> {
        table.best(now, caller, |server| !self.tried.contains(&server.name) && is_eligible(server))
    }

    fn add_attempt(&mut self, now: Instant, server: &Server) -> String {
        // A slow server can die too, so the last third of the timeout is left for finding another.
        let patience = (server.latency() * LATENCY_FACTOR).clamp(self.timeout / LATE_DIVISOR, self.timeout * 2 / 3);
        self.in_flight.push(Attempt { server: server.name.clone(), sent_at: now, late_at: now + patience });
        self.tried.push(server.name.clone());
        self.deliveries += 1;
        server.name.clone()
    }

    fn timeout_at_server(&self, table: &Table, caller: &Caller, name: &str) -> Duration {
        let is_down = table.server(name).is_none_or(|server| server.tier() == Tier::Down);
        let may_be_slow = match self.operation {
            Operation::Object => false,
            Operation::Collection => true,
            Operation::NamedCollection => caller.class() != Class::Lease,
        };
        if may_be_slow && !is_down { self.timeout.max(LIST_TIMEOUT) } else { self.timeout }
    }
}
