//! The network between the candidates and the API: it delays, loses and duplicates requests and responses.

use vipcast::election::elector::{Attempt, Input, WriteError};

use crate::api::{Request, Response};
use crate::clock::Ms;
use crate::event::{Caller, Event};
use crate::scenario::KUBE_VIP;
use crate::world::World;

/// The longest time that a message takes while the link to the API works.
pub(crate) const MAX_API_LATENCY: Ms = 20;
/// The daemon hedges after this fraction of the timeout if another server is ready.
const EARLY_HEDGE_DIVISOR: Ms = 9;
/// Otherwise it hedges after this fraction.
const LATE_HEDGE_DIVISOR: Ms = 3;
/// A delayed request may arrive this many timeouts after it was sent.
const MAX_LATE_TIMEOUTS: Ms = 3;

impl World {
    /// Sends a request with a timeout, and hedges it if no response arrives, as the daemon's client does.
    pub(crate) fn send_request(&mut self, from: Caller, request: Request) {
        let timeout = self.scenario.renew_deadline();
        self.schedule_in(timeout, Event::Timeout { from, is_read: matches!(request, Request::Get) });
        if self.scenario.uses_members {
            self.send_to_members(from, request);
            return;
        }
        // kube-vip does not hedge. For vipcast, another server is ready for half of the requests.
        if from.node != KUBE_VIP {
            let is_early = self.nodes[from.node].random.chance(50);
            let hedge_delay = if is_early { timeout / EARLY_HEDGE_DIVISOR } else { timeout / LATE_HEDGE_DIVISOR };
            self.schedule_in(hedge_delay, Event::Hedge { from, request: Box::new(request.clone()) });
        }
        self.transmit(from, request);
    }

    /// Sends a second copy of a request that still has no response.
    pub(crate) fn hedge(&mut self, from: Caller, request: Request) {
        let host = &mut self.nodes[from.node];
        if host.awaits_response(from) {
            host.hedged_request = host.in_flight;
            self.transmit(from, request);
        }
    }

    /// Sends a request over the network. It may be lost or delayed, and may arrive after its caller has given up.
    fn transmit(&mut self, from: Caller, request: Request) {
        let timeout = self.scenario.renew_deadline();
        let now = self.now;
        // kube-vip's index lies beyond the nodes.
        let (random, api) = match self.nodes.get_mut(from.node) {
            Some(node) => (&mut node.random, node.api),
            None => (&mut self.kube_vip.random, self.kube_vip.api),
        };

        let is_degraded = now < api.degraded_until;
        let is_cut = now < api.cut_until;
        let is_request_lost = (is_cut && !api.requests_arrive) || (is_degraded && random.chance(api.loss_percent));
        if is_request_lost {
            return;
        }
        let is_request_late = is_degraded && random.chance(api.delay_percent);
        let request_delay = random.below(if is_request_late { timeout * MAX_LATE_TIMEOUTS } else { MAX_API_LATENCY });

        let is_response_lost = is_cut || (is_degraded && random.chance(api.loss_percent));
        let is_response_late = is_degraded && random.chance(api.delay_percent);
        let response_delay = random.below(if is_response_late { timeout } else { MAX_API_LATENCY });
        let response_delay = if is_response_lost { None } else { Some(response_delay) };
        self.schedule_in(request_delay, Event::RequestArrives { from, request: Box::new(request), response_delay });
    }

    /// Executes a request in the API, and sends the response unless it is lost.
    pub(crate) fn execute_request(&mut self, from: Caller, request: Request, response_delay: Option<Ms>) {
        let revision = self.api.revision();
        let before = self.api.object.clone();
        let response = self.api.execute(request);
        let was_stored = self.api.revision() != revision;
        if was_stored {
            self.check_write(from, before.as_ref());
            self.notify_watches();
        }
        if let Some(response_delay) = response_delay {
            self.schedule_in(response_delay, Event::Response { from, response: Box::new(response) });
        }
    }

    /// Passes a response to its caller. The released API calls a read's response `Got`, and a write's `Wrote`.
    pub(crate) fn deliver_response(&mut self, from: Caller, response: Response) {
        if from.node == KUBE_VIP {
            self.handle_kube_vip_response(from, &response);
            return;
        }

        let attempt = Attempt(from.attempt);
        let input = match response {
            Response::Read(record) => {
                let record = record.map(|record| self.apply_offer_defect(record));
                // A response to an earlier process never reaches the current one, so it entitles to nothing.
                if self.nodes[from.node].incarnation == from.incarnation {
                    self.entitle_standby(from.node, record.as_ref());
                }
                Input::Got { attempt, result: Ok(record) }
            }
            Response::Written(result) => {
                self.nodes[from.node].last_write_time = self.now - from.sent;
                // The other copy of a hedged write may have caused the conflict.
                let was_hedged = self.nodes[from.node].hedged_request == Some(from.attempt);
                let result = result.map_err(|error| match error {
                    WriteError::Conflict | WriteError::AlreadyExists if was_hedged => WriteError::Doubled,
                    error => error,
                });
                Input::Wrote { attempt, result }
            }
        };
        self.complete_request(from, input);
    }

    /// Fails a request that has no response yet. kube-vip needs no timeout, because it polls again anyway.
    pub(crate) fn fail_request(&mut self, from: Caller, is_read: bool) {
        if from.node == KUBE_VIP {
            return;
        }
        let attempt = Attempt(from.attempt);
        let reason = "no answer".to_owned();
        let input = if is_read {
            Input::Got { attempt, result: Err(reason) }
        } else {
            Input::Wrote { attempt, result: Err(WriteError::Failed(reason)) }
        };
        self.complete_request(from, input);
    }

    /// Passes the outcome of a request to the elector, unless it already has one.
    fn complete_request(&mut self, from: Caller, input: Input) {
        let host = &mut self.nodes[from.node];
        if host.awaits_response(from) {
            host.in_flight = None;
            self.call_elector(from.node, from.incarnation, |elector, at| elector.handle(at, input));
        }
    }
}
