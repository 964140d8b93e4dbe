//! A model of kube-vip. It polls the Lease as client-go does, preserves annotations, and advertises without MED.
//!
//! Its deadline counts from the request. client-go counts from the response, which is unsafe with a slow API.

use std::rc::Rc;

use super::election::election_record;
use super::settings::{Settings, node_name};
use super::{Caller, Context, Input, Output, Program};
use crate::api::{Content, LeaseName, Purpose, Request, Response};
use crate::host::Route;
use crate::scenario::CONTROL_PLANE;
use crate::world::earliest;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Preference, Vip};
use vipcast_ownership_core::election::record::{MicroTime, Record, Spec};
use vipcast_settings::LeaseConfig;

const LEASE: LeaseName = LeaseName::Election(Purpose::ControlPlane);
const CALLER: Caller = Caller::Elector(Purpose::ControlPlane);
/// kube-vip has no terms.
const TERM: u64 = 0;

#[derive(Clone, Copy)]
enum State {
    Idle { poll_at: Instant },
    Reading,
    Writing { sent: Instant },
}

#[derive(Clone)]
pub(super) struct KubeVip {
    lease: LeaseConfig,
    state: State,
    /// The last spec that it has read, in whole seconds, and when it first read it.
    observed: (Spec, Instant),
    leads_until: Option<Instant>,
}

impl KubeVip {
    pub(super) fn new(now: Instant, settings: &Settings) -> Self {
        let lease = settings.lease(Purpose::ControlPlane).clone();
        Self { lease, state: State::Idle { poll_at: now }, observed: (Spec::default(), now), leads_until: None }
    }

    fn handle_response(&mut self, context: &mut Context<'_>, response: Response) {
        let idle = State::Idle { poll_at: context.now + self.lease.retry_period };
        match (std::mem::replace(&mut self.state, idle), response) {
            (State::Reading, Ok(lease)) => self.claim(context, lease.as_ref().map(election_record).unwrap_or_default()),
            (State::Writing { sent }, Ok(_)) => {
                self.leads_until = Some(sent + self.lease.retry_period + self.lease.renew_deadline);
            }
            // The next poll tries again.
            (State::Idle { .. }, _) | (_, Err(_)) => {}
        }
    }

    /// Writes the Lease, unless another node holds it.
    fn claim(&mut self, context: &mut Context<'_>, mut record: Record) {
        let renew_time = record.spec.renew_time.map(|time| MicroTime(time.0 / MicroTime::PER_SECOND));
        let spec = Spec { renew_time, ..record.spec.clone() };
        if self.observed.0 != spec {
            self.observed = (spec, context.now);
        }

        let name = node_name(context.node);
        let wall = context.moment().wall;
        if record.spec.holder() != Some(&name) {
            let expiry = self.observed.1 + record.spec.duration().unwrap_or_default();
            if record.spec.holder().is_some() && context.now < expiry {
                return;
            }
            record.spec.holder = Some(name);
            record.spec.acquire_time = Some(wall);
            record.spec.transitions = Some(record.spec.transitions.map_or(0, |count| count + 1));
        }
        record.spec.renew_time = Some(wall);
        record.spec.duration_seconds = self.lease.duration.as_secs().try_into().ok();

        let version = if record.is_new() { None } else { Some(record.version.clone()) };
        let request = Request::Put { name: LEASE, version, content: Rc::new(Content::Election(record)) };
        context.outputs.push(Output::Request(CALLER, request));
        self.state = State::Writing { sent: context.now };
    }
}

impl Program for KubeVip {
    fn step(&mut self, context: &mut Context<'_>, inputs: Vec<Input>) {
        for input in inputs {
            match input {
                Input::Response(_, response) => self.handle_response(context, response),
                Input::Terminate => return context.outputs.push(Output::Exit),
                _ => {}
            }
        }
        if matches!(self.state, State::Idle { poll_at } if context.now >= poll_at) {
            context.outputs.push(Output::Request(CALLER, Request::Get(LEASE)));
            self.state = State::Reading;
        }

        let vip = Settings::vip(CONTROL_PLANE);
        self.leads_until.take_if(|until| context.now >= *until);
        if self.leads_until.is_some() {
            context.host.bind(context.now, vip, None);
            context.host.session.sent.insert(vip, Route { preference: Preference::default(), term: Some(TERM) });
        } else {
            context.host.addresses.clear();
            context.host.session.sent.clear();
        }
        context.outputs.push(Output::Reconciled);
    }

    fn deadline(&self) -> Option<Instant> {
        let State::Idle { poll_at } = self.state else { return self.leads_until };
        earliest(Some(poll_at), self.leads_until)
    }

    fn leased_term(&self, _now: Instant, _vip: Vip) -> Option<u64> {
        self.leads_until.and(Some(TERM))
    }
}
