//! Requests, responses and watches between the API and the candidates, including kube-vip.

use std::time::Duration;

use vipcast::election::elector::{Attempt, Input, WriteError};
use vipcast::election::record::{INSTANCE, OFFER, Record, Version};
use vipcast::time::Instant;

use crate::Defect;
use crate::api::{Request, Response};
use crate::client_go::NAME;
use crate::clock::{Clock, Ms};
use crate::plan::NODES;
use crate::world::{Caller, Event, World};

/// Rewrites an old offer as if the holder had made it in this record.
#[must_use]
pub fn as_if_offered(mut record: Record) -> Record {
    let Some(offer) = record.annotations.get(OFFER) else { return record };
    let to = offer.rsplit(' ').next().unwrap_or_default();
    let Some(term) = record.term() else { return record };
    let Some(renewed) = record.spec.renew_time else { return record };
    let Some(holder) = record.spec.holder() else { return record };
    let offer = format!("{term} {} {to}", renewed.0);

    // An offer counts only in a record that vipcast wrote.
    if !record.is_of_vipcast() {
        let instance = format!("{holder}/stale");
        record.annotations.insert(INSTANCE.to_owned(), instance);
    }
    record.annotations.insert(OFFER.to_owned(), offer);
    record
}

impl World {
    /// Sends a request, and hedges it if no response arrives, as `kube::Route` does.
    pub(crate) fn send_request(&mut self, from: Caller, request: Request) {
        let limit = self.scenario.renew_deadline();
        self.after(limit, Event::Timeout { from, get: matches!(request, Request::Get) });
        if self.scenario.members {
            return self.send_to_members(from, request);
        }
        if from.node < NODES {
            let hedge_delay = if self.nodes[from.node].random.chance(50) { limit / 9 } else { limit / 3 };
            self.after(hedge_delay, Event::Hedge { from, request: Box::new(request.clone()) });
        }
        self.send(from, request);
    }

    pub(crate) fn hedge(&mut self, from: Caller, request: Request) {
        let host = &mut self.nodes[from.node];
        if host.incarnation == from.incarnation && host.awaits == Some(from.attempt) {
            host.doubled = host.awaits;
            self.send(from, request);
        }
    }

    /// Sends a request over the network. It may be lost or delayed, and may arrive after its caller has given up.
    fn send(&mut self, from: Caller, request: Request) {
        let limit = self.scenario.renew_deadline();
        let now = self.now;
        let (random, api) = match self.nodes.get_mut(from.node) {
            Some(node) => (&mut node.random, node.api),
            None => (&mut self.kube_vip.random, self.kube_vip.api),
        };

        let is_degraded = now < api.degraded_until;
        let cut = now < api.cut_until;
        if (cut && !api.requests_arrive) || (is_degraded && random.chance(api.lost)) {
            return;
        }
        let is_request_late = is_degraded && random.chance(api.late);
        let request_delay = random.below(if is_request_late { limit * 3 } else { 20 });

        let is_response_lost = cut || (is_degraded && random.chance(api.lost));
        let is_response_late = is_degraded && random.chance(api.late);
        let response_delay = random.below(if is_response_late { limit } else { 20 });
        let response_delay = if is_response_lost { None } else { Some(response_delay) };
        self.after(request_delay, Event::Arrive { from, request: Box::new(request), response_delay });
    }

    pub(crate) fn arrive(&mut self, from: Caller, request: Request, response_delay: Option<Ms>) {
        let before = self.api.revision();
        let old = self.api.object.clone();
        let response = self.api.perform(request);
        if self.api.revision() != before {
            self.written(from, old.as_ref());
            self.notify_watches();
        }
        if let Some(response_delay) = response_delay {
            self.after(response_delay, Event::Response { from, response: Box::new(response) });
        }
    }

    /// Sends the current Lease to every watch, in order and with each node's lag.
    pub(crate) fn notify_watches(&mut self) {
        self.update_newest();
        for node in 0..NODES {
            if self.now < self.nodes[node].stalled_until {
                continue;
            }
            let host = &mut self.nodes[node];
            let lag = if self.now < host.lag_until { host.random.below(host.lag) } else { host.random.below(10) };
            let version = self.api.version();
            let record = self.api.object.clone();
            self.send_watch_event(node, lag, version, record);
        }
    }

    pub(crate) fn see(&mut self, node: usize, incarnation: u32, version: Version, record: Option<Record>) {
        let record = record.map(|record| self.presented(record));
        if self.nodes[node].incarnation == incarnation {
            self.note_record_seen(node, record.as_ref());
        }
        self.with(node, incarnation, |elector, at| elector.handle(at, Input::Seen { version, record }));
    }

    /// The record that an elector receives. With the defect, any offer in it is current.
    fn presented(&self, record: Record) -> Record {
        if self.defect == Some(Defect::StaleOffer) { as_if_offered(record) } else { record }
    }

    /// Delivers the list with which a watch begins. It has the object's own version.
    pub(crate) fn list(&mut self, node: usize) {
        if self.scenario.members {
            return self.list_of_members(node);
        }
        let record = self.api.object.clone();
        let version = record.as_ref().map_or_else(|| self.api.version(), |record| record.version.clone());
        let lag = self.nodes[node].random.below(50);
        self.send_watch_event(node, lag, version, record);
    }

    fn send_watch_event(&mut self, node: usize, lag: Ms, version: Version, record: Option<Record>) {
        let host = &mut self.nodes[node];
        if host.elector.is_some() {
            host.watch_until = host.watch_until.max(self.now + lag);
            let at = host.watch_until;
            let incarnation = host.incarnation;
            self.at(at, Event::Watch { node, incarnation, version, record: record.map(Box::new) });
        }
    }

    pub(crate) fn deliver_response(&mut self, from: Caller, response: Response) {
        if from.node == NODES {
            return self.handle_kube_vip_response(from, &response);
        }

        let attempt = Attempt(from.attempt);
        let input = match response {
            Response::Got(record) => {
                let record = record.map(|record| self.presented(record));
                if self.nodes[from.node].incarnation == from.incarnation {
                    self.note_record_seen(from.node, record.as_ref());
                }
                Input::Got { attempt, result: Ok(record) }
            }
            Response::Wrote(result) => {
                self.nodes[from.node].last_write_time = self.now - from.sent;
                let is_doubled = self.nodes[from.node].doubled == Some(from.attempt);
                let result = result.map_err(|error| match error {
                    WriteError::Conflict | WriteError::AlreadyExists if is_doubled => WriteError::Doubled,
                    error => error,
                });
                Input::Wrote { attempt, result }
            }
        };
        self.complete_request(from, input);
    }

    pub(crate) fn time_out(&mut self, from: Caller, get: bool) {
        let attempt = Attempt(from.attempt);
        let text = "no answer".to_owned();
        if from.node < NODES {
            let input = if get {
                Input::Got { attempt, result: Err(text) }
            } else {
                Input::Wrote { attempt, result: Err(WriteError::Failed(text)) }
            };
            self.complete_request(from, input);
        }
    }

    fn complete_request(&mut self, from: Caller, input: Input) {
        let host = &mut self.nodes[from.node];
        if host.incarnation == from.incarnation && host.awaits == Some(from.attempt) {
            host.awaits = None;
            self.with(from.node, from.incarnation, |elector, at| elector.handle(at, input));
        }
    }

    /// Sends kube-vip's periodic read of the Lease.
    pub(crate) fn poll(&mut self) {
        self.kube_vip.attempt += 1;
        let from = Caller {
            node: NODES,
            incarnation: 0,
            attempt: self.kube_vip.attempt,
            sent: self.now,
            sent_local: Instant::from_boot(Duration::ZERO),
        };
        self.send_request(from, Request::Get);
        self.after(self.scenario.retry_period(), Event::Poll);
    }

    fn handle_kube_vip_response(&mut self, from: Caller, response: &Response) {
        if from.attempt != self.kube_vip.attempt {
            return;
        }

        let duration = self.scenario.duration();
        let deadline = self.scenario.renew_deadline();
        let wall = Clock::new(0, 0, self.kube_vip.wall).wall(self.now);
        match response {
            Response::Got(object) => {
                if let Some(request) = self.kube_vip.candidate.got(self.now, wall, object.as_ref(), duration) {
                    self.send_request(from, request);
                }
            }
            Response::Wrote(result) => {
                self.kube_vip.candidate.wrote(self.now, response, deadline);
                if result.as_ref().is_ok_and(|record| record.spec.holder() == Some(NAME)) {
                    self.at(self.kube_vip.candidate.leads_until, Event::KubeVip);
                }
            }
        }
        self.update_kube_vip_routes();
    }
}
