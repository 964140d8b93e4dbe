//! Carries API requests, responses and watch events. It stands in for the Kubernetes client.

use std::time::Duration;

use rand::RngExt as _;

use super::{Event, World};
use crate::api::{ApiError, Content, Lease, LeaseName, Purpose, Request, Response, Selector};
use crate::checker::LeaseRecord;
use crate::fault::FaultKind;
use crate::network::ApiState;
use crate::process::{Caller, Identity, Input, Message};
use crate::scenario::{ApiModel, LeaseStore};
use crate::trace::Level;
use vipcast_base::time::Instant;

/// The delays in milliseconds after which TCP or a watch tries again.
const RETRY_DELAYS: std::ops::Range<u64> = 125..250;
/// The fractions of the mean round-trip time that one direction can take.
const ONE_WAY_SHARES: std::ops::Range<f64> = 0.45..0.55;

/// The time that an event spends in a server's watch cache. The writer has its response first, so its next write wins
/// against one that the event causes.
const WATCH_CACHE_TIME: Duration = Duration::from_millis(1);

/// An API request, from when it is sent until its caller has a response.
#[derive(Clone)]
pub(super) struct Call {
    id: u64,
    sender: Identity,
    sent: Instant,
    caller: Caller,
    request: Request,
    /// Whether the request has reached the server, which then executes it even if the caller has given up.
    has_arrived: bool,
}

/// How far one of a node's watches has got.
#[derive(Clone)]
pub(super) struct Watch {
    /// The last revision that was delivered. `None` until the list.
    revision: Option<usize>,
    /// Whether an event is scheduled that delivers everything that is outstanding.
    is_catching_up: bool,
}

impl World {
    /// The time for one direction of a request.
    pub(super) fn api_delay(&mut self, node: usize) -> Duration {
        if self.network.has(FaultKind::ErraticApi(node)) && self.random.random_ratio(1, 3) {
            let delay = Duration::from_millis(self.random.random_range(0..4000));
            return self.topology.timers.stretch(delay);
        }
        self.network.api_latency().mul_f64(self.random.random_range(ONE_WAY_SHARES))
    }

    pub(super) fn retry_delay(&mut self) -> Duration {
        Duration::from_millis(self.random.random_range(RETRY_DELAYS))
    }

    /// Members share the network and the faults of the API's clients.
    pub(super) fn send_to_member(&mut self, from: usize, to: usize, message: Message) {
        let has_firewall = [from, to].into_iter().any(|node| self.network.has(FaultKind::MemberPortRejected(node)));
        let is_rejected = has_firewall && from != to && matches!(message, Message::Request(..));
        let listener = if is_rejected { None } else { self.process_id(to) };
        let Some(process) = listener else {
            // The kernel refuses the connection.
            if let Message::Request(id, _) = message
                && !self.network.has(FaultKind::PowerLoss(to))
            {
                self.send_to_member(to, from, Message::Response(id, None));
            }
            return;
        };
        let input = Input::Member(from, message);
        if from == to {
            return self.deliver(to, process, input);
        }
        let is_cut = [from, to].into_iter().any(|node| self.network.api_state(self.now, node) == ApiState::Unreachable);
        if !is_cut {
            let arrival = self.now + self.api_delay(from);
            self.schedule(arrival, Event::Deliver { node: to, process, input });
        }
    }

    /// Schedules both the arrival of a request and its timeout. The caller gets whichever response comes first.
    pub(super) fn send_request(&mut self, sender: Identity, caller: Caller, request: Request) {
        let call = Call { id: self.new_id(), sender, sent: self.now, caller, request, has_arrived: false };
        self.open_calls.insert(call.id);

        let timeout = self.now + self.settings.request_timeout();
        self.schedule(timeout, Event::Response(call.clone(), Err(ApiError::Unavailable)));
        let arrival = self.now + self.api_delay(sender.node);
        self.schedule(arrival, Event::Request(call));
    }

    /// Lets the API answer a request, or delays it while the API is unreachable or stalled.
    pub(super) fn receive_request(&mut self, mut call: Call) {
        let is_awaited =
            self.open_calls.contains(&call.id) && self.process_id(call.sender.node) == Some(call.sender.id);
        let response = match self.network.api_state(self.now, call.sender.node) {
            ApiState::Available => self.execute(&call),
            ApiState::Refusing | ApiState::Starting { is_denial_exposed: false } => Err(ApiError::Unavailable),
            ApiState::Starting { is_denial_exposed: true } => Err(ApiError::Forbidden),
            // Nobody retransmits the request any more.
            ApiState::Unreachable if !is_awaited && !call.has_arrived => return,
            state @ (ApiState::Unreachable | ApiState::Stalled) => {
                call.has_arrived |= state == ApiState::Stalled;
                let retry_at = self.now + self.retry_delay();
                return self.schedule(retry_at, Event::Request(call));
            }
        };
        let arrival = self.now + self.api_delay(call.sender.node);
        self.schedule(arrival, Event::Response(call, response));
    }

    fn execute(&mut self, call: &Call) -> Response {
        if matches!(call.caller, Caller::Candidacy(_)) && self.network.has(FaultKind::CandidatesDenied) {
            return Err(ApiError::Forbidden);
        }
        let is_election_write = matches!(call.request, Request::Put { name: LeaseName::Election(_), .. });
        if is_election_write && self.network.has(FaultKind::ElectionWritesRejected) {
            return Err(ApiError::Rejected);
        }
        self.apply(call.sender.node, call.sent, &call.request)
    }

    /// Executes a request that `node` has sent at `sent`, and reports a write to the watches and the checker.
    pub(super) fn apply(&mut self, node: usize, sent: Instant, request: &Request) -> Response {
        let response = self.store.execute(request.clone());
        if let (Request::Put { name, content, .. }, Ok(_)) = (request, &response) {
            self.trace.write(Level::Details, self.now, format_args!("api: n{node} wrote {name:?}: {content}"));
            self.notify_watches(name.selector());
            if *name == LeaseName::Plan {
                self.checker.note_plan_write(node, self.now.since_boot());
            }
            if let (LeaseName::Election(Purpose::ControlPlane), Content::Election(record)) = (name, &**content) {
                let record = LeaseRecord {
                    writer: node,
                    stored_at: self.now.since_boot(),
                    is_held: record.spec.holder().is_some(),
                    renew_time: record.spec.renew_time.map(|time| time.0),
                    offer: record.annotations.get("vipcast.io/offer").cloned(),
                    failover: record.annotations.get("vipcast.io/failover").cloned(),
                };
                self.checker.note_write(sent.since_boot(), record);
            }
        }
        response
    }

    /// Delivers the first response to a call. One from the API waits while the path is broken.
    pub(super) fn receive_response(&mut self, call: Call, response: Response) {
        if !self.open_calls.contains(&call.id) {
            return;
        }
        let node = call.sender.node;
        let is_timeout = matches!(response, Err(ApiError::Unavailable));
        if !is_timeout && self.network.api_state(self.now, node) == ApiState::Unreachable {
            let retry_at = self.now + self.retry_delay();
            return self.schedule(retry_at, Event::Response(call, response));
        }

        if let Err(error) = &response {
            self.trace.write(Level::Details, self.now, format_args!("n{node} {:?}: {error:?}", call.caller));
        }
        if let Ok(Some(lease)) = &response
            && self.process_id(node) == Some(call.sender.id)
        {
            self.note_sighting(node, lease);
        }
        self.open_calls.remove(&call.id);
        self.deliver(node, call.sender.id, Input::Response(call.caller, response));
    }

    /// Tells the checker when a process gets a version of the control-plane Lease that differs from its last one.
    fn note_sighting(&mut self, index: usize, lease: &Lease) {
        let node = &mut self.nodes[index];
        if lease.name == LeaseName::Election(Purpose::ControlPlane) && node.seen.as_ref() != Some(lease) {
            node.seen = Some(lease.clone());
            self.checker.note_sighting(index, self.now.since_boot());
        }
    }

    pub(super) fn delete(&mut self, name: LeaseName) {
        self.store.delete(name);
        self.notify_watches(name.selector());
    }

    pub(super) fn notify_watches(&mut self, selector: Selector) {
        for node in 0..self.nodes.len() {
            let mut arrival = self.now + self.api_delay(node);
            if self.topology.api_model == ApiModel::PerServer && !self.topology.is_watch_first {
                arrival = arrival + WATCH_CACHE_TIME;
            }
            self.schedule(arrival, Event::Watch { node, selector, revision: Some(self.store.revision()) });
        }
    }

    /// Replaces a watch by a new one, which starts with a list.
    pub(super) fn restart_watch(&mut self, node: usize, selector: Selector) {
        self.nodes[node].watches.insert(selector, Watch { revision: None, is_catching_up: true });
        let arrival = self.now + self.network.api_latency();
        self.schedule(arrival, Event::Watch { node, selector, revision: None });
    }

    pub(super) fn restart_all_watches(&mut self) {
        for node in 0..self.nodes.len() {
            self.restart_watches(node);
        }
    }

    pub(super) fn restart_watches(&mut self, node: usize) {
        if self.nodes[node].process.is_none() || self.topology.store == LeaseStore::Members {
            return;
        }
        for selector in Selector::ALL {
            let is_for_control_plane = matches!(
                selector,
                Selector::Election(Purpose::ControlPlane) | Selector::Candidates(Purpose::ControlPlane)
            );
            if is_for_control_plane || self.topology.has_services {
                self.restart_watch(node, selector);
            }
        }
    }

    pub(super) fn can_watch(&self, node: usize) -> bool {
        self.network.api_state(self.now, node) == ApiState::Available && !self.network.has(FaultKind::WatchStall(node))
    }

    /// Delivers a watch's events up to `revision`, or up to the latest if that is `None`. It retries while the API is
    /// down.
    pub(super) fn advance_watch(&mut self, index: usize, selector: Selector, revision: Option<usize>) {
        let is_available = self.can_watch(index);
        let node = &mut self.nodes[index];
        let Some(watch) = node.watches.get_mut(&selector) else { return };
        if watch.is_catching_up && revision.is_some() {
            return;
        }

        watch.is_catching_up = !is_available;
        if !is_available {
            let retry_at = self.now + self.retry_delay();
            return self.schedule(retry_at, Event::Watch { node: index, selector, revision: None });
        }

        let to = revision.unwrap_or(self.store.revision());
        let events = match watch.revision {
            Some(from) => self.store.changes(selector, from, to),
            None => vec![self.store.list(selector)],
        };
        let is_list = watch.revision.is_none();
        watch.revision = watch.revision.max(Some(to));
        if is_list && selector == Selector::Placement && self.topology.has_churn {
            self.list_services(index);
        }
        for event in events {
            for lease in event.leases() {
                self.note_sighting(index, lease);
            }
            self.nodes[index].push(self.now, Input::Watch(selector, event));
        }
    }
}
