//! kube-vip, on a node of its own: it polls the Lease as client-go does, and advertises a route without MED while it
//! leads.

use std::time::Duration;

use vipcast::time::Instant;

use crate::api::{Request, Response};
use crate::client_go::{GoCandidate, NAME};
use crate::clock::{Ms, wall_time};
use crate::event::{Caller, Event};
use crate::node::{ApiLink, random_wall_offset};
use crate::random::{Random, Stream};
use crate::router::{DEFAULT_LOCAL_PREF, Route};
use crate::scenario::{KUBE_VIP, NODES_AS};
use crate::world::World;

/// How long an update takes to reach a router.
const UPDATE_LATENCY: Ms = 3;

/// kube-vip's state. It never crashes, and its only fault is a loss of the API.
pub(crate) struct KubeVip {
    pub candidate: GoCandidate,
    /// The number of the current poll. Responses to earlier ones are ignored.
    attempt: u64,
    wall_offset_micros: i64,
    /// Whether it advertises its route.
    pub is_advertising: bool,
    pub api: ApiLink,
    pub random: Random,
}

impl KubeVip {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed, Stream::Node(KUBE_VIP));
        Self {
            candidate: GoCandidate::default(),
            attempt: 0,
            wall_offset_micros: random_wall_offset(&mut random),
            is_advertising: false,
            api: ApiLink::default(),
            random,
        }
    }
}

impl World {
    /// Sends kube-vip's periodic read of the Lease.
    pub(crate) fn poll_as_kube_vip(&mut self) {
        self.kube_vip.attempt += 1;
        // The incarnation and the local send time matter only for vipcast's processes.
        let from = Caller {
            node: KUBE_VIP,
            incarnation: 0,
            attempt: self.kube_vip.attempt,
            sent: self.now,
            sent_local: Instant::from_boot(Duration::ZERO),
        };
        self.send_request(from, Request::Get);
        self.schedule_in(self.scenario.retry_period(), Event::KubeVipPoll);
    }

    pub(crate) fn handle_kube_vip_response(&mut self, from: Caller, response: &Response) {
        if from.attempt != self.kube_vip.attempt {
            return;
        }

        let candidate = &mut self.kube_vip.candidate;
        match response {
            Response::Read(object) => {
                let wall = wall_time(self.now, self.kube_vip.wall_offset_micros);
                let write = candidate.handle_read(self.now, wall, object.as_ref(), self.scenario.lease_duration());
                if let Some(write) = write {
                    self.send_request(from, write);
                }
            }
            Response::Written(Ok(record)) => {
                candidate.handle_write(self.now, record, self.scenario.retry_period(), self.scenario.renew_deadline());
                // Without another renewal, it withdraws at its deadline.
                if record.spec.holder() == Some(NAME) {
                    self.schedule_at(self.kube_vip.candidate.leads_until, Event::KubeVipDeadline);
                }
            }
            // The next poll tries again.
            Response::Written(Err(_)) => {}
        }
        self.update_kube_vip_routes();
    }

    /// Advertises or withdraws the route if the leadership has changed.
    pub(crate) fn update_kube_vip_routes(&mut self) {
        let is_leader = self.kube_vip.candidate.is_leader(self.now);
        if is_leader == self.kube_vip.is_advertising {
            return;
        }
        self.kube_vip.is_advertising = is_leader;
        self.trace(|| format!("{NAME} {}", if is_leader { "announces" } else { "withdraws" }));

        for router in 0..self.routers.len() {
            if self.scenario.fabric.has_session(KUBE_VIP, router) {
                let event = if is_leader {
                    Event::KubeVipAdvertisement { router }
                } else {
                    Event::KubeVipWithdrawal { router }
                };
                self.schedule_in(UPDATE_LATENCY, event);
            }
        }
    }

    /// Delivers kube-vip's route to a router, or a withdrawal if it has stopped leading since.
    pub(crate) fn receive_kube_vip_route(&mut self, router: usize) {
        if !self.kube_vip.is_advertising {
            self.receive_route(router, KUBE_VIP, None);
            return;
        }

        let is_ibgp = self.routers[router].asn == NODES_AS;
        let route = Route {
            node: KUBE_VIP,
            term: 0,
            standby: false,
            med: None,
            local_pref: DEFAULT_LOCAL_PREF,
            // On iBGP the path is empty.
            path_length: if is_ibgp { 0 } else { 1 },
            neighbor_as: NODES_AS,
            routers_in_path: 0,
            is_ibgp,
        };
        self.receive_route(router, KUBE_VIP, Some(route));
    }
}
