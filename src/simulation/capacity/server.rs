//! An API server whose priority level has one seat and one queue.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use vipcast_base::call::Fault;
use vipcast_base::time::Instant;

const QUEUE_LENGTH: usize = 50;
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How long `/readyz` waits for etcd.
const ETCD_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// A result, and when it reaches the client.
type Reply = Cell<Option<(Instant, Result<(), Fault>)>>;

/// A request in flight. Dropping it cancels the request, unless that has the seat already.
#[derive(Default)]
pub(super) struct Stream(Rc<Reply>);

impl Stream {
    pub(super) fn result(&self, now: Instant) -> Option<Result<(), Fault>> {
        let (arrives_at, result) = self.0.get()?;
        (now >= arrives_at).then_some(result)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Serving,
    /// etcd does not answer.
    Stalled,
    /// Requests are lost without an error.
    Off,
}

pub(super) struct Server {
    pub(super) state: State,
    /// The network's round-trip time.
    pub(super) latency: Duration,
    pub(super) received: usize,
    service_time: Duration,
    queue: VecDeque<Weak<Reply>>,
    /// The request that is being executed, and when it ends.
    seat: Option<(Instant, Weak<Reply>)>,
}

impl Server {
    pub(super) const fn new(service_time: Duration) -> Self {
        Self {
            state: State::Serving,
            latency: Duration::ZERO,
            received: 0,
            service_time,
            queue: VecDeque::new(),
            seat: None,
        }
    }

    pub(super) fn request(&mut self, now: Instant) -> Stream {
        self.received += 1;
        let stream = Stream::default();
        if self.queue.len() < QUEUE_LENGTH {
            self.queue.push_back(Rc::downgrade(&stream.0));
        } else {
            stream.0.set(Some((now + self.latency, Err(Fault::Throttled(RETRY_AFTER)))));
        }
        stream
    }

    /// `/readyz` needs no seat, so it passes while the queue is full.
    pub(super) fn readyz(&mut self, now: Instant) -> Stream {
        self.received += 1;
        let reply = match self.state {
            State::Serving => Some((now + self.latency + self.service_time, Ok(()))),
            State::Stalled => Some((now + self.latency + ETCD_CHECK_TIMEOUT, Err(Fault::Other))),
            State::Off => None,
        };
        Stream(Rc::new(Cell::new(reply)))
    }

    pub(super) fn advance(&mut self, now: Instant) {
        self.queue.retain(|reply| reply.strong_count() > 0);
        match self.state {
            State::Serving => self.execute(now),
            State::Stalled => {}
            State::Off => {
                self.queue.clear();
                self.seat = None;
            }
        }
    }

    fn execute(&mut self, now: Instant) {
        if let Some((_, reply)) = self.seat.take_if(|(ends_at, _)| now >= *ends_at)
            && let Some(reply) = reply.upgrade()
        {
            reply.set(Some((now + self.latency, Ok(()))));
        }
        if self.seat.is_none() {
            self.seat = self.queue.pop_front().map(|reply| (now + self.service_time, reply));
        }
    }
}
