//! An API server on each node, and the etcd behind them. See `ApiModel::PerServer`.
//!
//! While etcd elects a leader, reads wait, and writes are dropped without an answer. A request that its client has
//! cancelled is still executed.

use std::time::Duration;

use super::{Event, LAN_LATENCY, World};
use crate::api::{Answer, Query, Request};
use crate::network::ServerState;
use crate::process::{Identity, Input, Stream};
use crate::trace::Level;
use vipcast_base::time::Instant;

/// `/readyz` runs the checks `etcd` and `etcd-readiness`, one after the other.
const ETCD_CHECKS: usize = 2;
/// Each check asks etcd once in this time, and otherwise repeats its last result.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The period of the readiness probe in kubeadm's manifest.
const KUBELET_PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Default)]
struct EtcdCheck {
    asked_at: Option<Instant>,
    has_failed: bool,
}

/// What an API server remembers between requests.
#[derive(Clone, Default)]
pub(super) struct Server {
    checks: [EtcdCheck; ETCD_CHECKS],
}

/// A request to one server.
#[derive(Clone, Copy)]
pub(super) struct Exchange {
    server: usize,
    /// `None` for the kubelet.
    client: Option<(Identity, Stream)>,
    sent: Instant,
}

/// What happens next to a request.
#[derive(Clone)]
pub(super) enum Stage {
    Arrive(Query),
    ReachEtcd(Request),
    /// etcd answers a check of `/readyz`, or that check times out.
    EndCheck {
        index: usize,
        has_failed: bool,
        is_ready_so_far: bool,
    },
    Reply(Answer),
}

impl World {
    pub(super) fn send_query(&mut self, sender: Identity, stream: Stream, server: usize, query: Query) {
        self.trace.write(Level::Details, self.now, format_args!("n{} to server {server}: {query}", sender.node));
        let exchange = Exchange { server, client: Some((sender, stream)), sent: self.now };
        let delay = LAN_LATENCY + self.network.server_delay(server);
        self.continue_after(delay, exchange, Stage::Arrive(query));
    }

    pub(super) fn run_kubelet_probe(&mut self, server: usize) {
        self.schedule(self.now + KUBELET_PERIOD, Event::KubeletProbe(server));
        self.advance_exchange(Exchange { server, client: None, sent: self.now }, Stage::Arrive(Query::Readyz));
    }

    pub(super) fn advance_exchange(&mut self, exchange: Exchange, stage: Stage) {
        match (stage, self.network.server_state(exchange.server)) {
            // etcd has the request, whatever has become of the server.
            (Stage::ReachEtcd(request), _) => self.run_in_etcd(exchange, request),
            (_, ServerState::Silent) => {}
            (Stage::Arrive(_), ServerState::Stopped) => self.reply(exchange, Answer::Refused),
            (Stage::EndCheck { .. } | Stage::Reply(_), ServerState::Stopped) => self.reply(exchange, Answer::Reset),
            (Stage::Arrive(Query::Lease(request)), ServerState::Running) => {
                self.continue_after(self.network.api_latency() / 2, exchange, Stage::ReachEtcd(request));
            }
            (Stage::Arrive(Query::Readyz), ServerState::Running) => self.run_checks(exchange, 0, true),
            (Stage::EndCheck { index, has_failed, is_ready_so_far }, ServerState::Running) => {
                self.nodes[exchange.server].server.checks[index].has_failed = has_failed;
                self.run_checks(exchange, index + 1, is_ready_so_far && !has_failed);
            }
            (Stage::Reply(answer), ServerState::Running) => self.reply(exchange, answer),
        }
    }

    fn run_in_etcd(&mut self, exchange: Exchange, request: Request) {
        let election_time = self.network.etcd_election_left(self.now);
        if election_time.is_zero() {
            let (sender, _) = exchange.client.unwrap();
            let response = self.apply(sender.node, exchange.sent, &request);
            self.continue_after(self.network.api_latency() / 2, exchange, Stage::Reply(Answer::Lease(response)));
        } else if let Request::Get(_) = request {
            self.continue_after(election_time, exchange, Stage::ReachEtcd(request));
        }
    }

    /// Continues `/readyz` with the check at index `first`.
    fn run_checks(&mut self, exchange: Exchange, first: usize, mut is_ready_so_far: bool) {
        for index in first..ETCD_CHECKS {
            let check = &mut self.nodes[exchange.server].server.checks[index];
            if check.asked_at.is_some_and(|at| self.now < at + CHECK_INTERVAL) {
                is_ready_so_far &= !check.has_failed;
                continue;
            }
            check.asked_at = Some(self.now);
            let read_time = self.network.etcd_election_left(self.now) + self.network.api_latency();
            let end = Stage::EndCheck { index, has_failed: read_time > CHECK_TIMEOUT, is_ready_so_far };
            return self.continue_after(read_time.min(CHECK_TIMEOUT), exchange, end);
        }
        self.reply(exchange, if is_ready_so_far { Answer::Ready } else { Answer::Unready });
    }

    fn continue_after(&mut self, delay: Duration, exchange: Exchange, stage: Stage) {
        self.schedule(self.now + delay, Event::Exchange(exchange, stage));
    }

    fn reply(&mut self, exchange: Exchange, answer: Answer) {
        let Some((Identity { node, id, .. }, stream)) = exchange.client else { return };
        let arrival = self.now + LAN_LATENCY + self.network.server_delay(exchange.server);
        self.schedule(arrival, Event::Deliver { node, process: id, input: Input::Answer(stream, answer) });
    }
}
