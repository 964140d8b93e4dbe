//! Decides when, and to which endpoint, the next copy of a slow or failed request is sent.

use std::fmt::Display;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::{Sleep, sleep};

use super::Failover;
use crate::integrations::hedge::{self, Next, Policy};
use crate::integrations::kube::CallError;

/// An endpoint and its position in the list.
#[derive(Clone)]
pub(super) struct Target<E> {
    pub(super) index: usize,
    pub(super) endpoint: E,
}

/// The hedging policy of one call: copies go to the endpoints in order, starting with the current one.
pub(super) struct InOrder<'a, E> {
    failover: &'a mut Failover<E>,
    /// The index of the endpoint for the next copy.
    next: usize,
    /// The number of copies so far, including the first.
    sent: usize,
    /// Expires when the next copy is due.
    timer: Pin<Box<Sleep>>,
    /// The delay between the later copies.
    interval: Duration,
}

impl<'a, E: Clone + Display + Send + Sync + 'static> InOrder<'a, E> {
    pub(super) fn new(failover: &'a mut Failover<E>, timeout: Duration) -> Self {
        let timer = Box::pin(sleep(hedge::first_delay(timeout)));
        Self { next: failover.current, failover, sent: 0, timer, interval: hedge::later_delay(timeout) }
    }

    /// Takes the endpoint for the next copy. Returns `None` if the list is empty.
    pub(super) fn take_target(&mut self) -> Option<Target<E>> {
        let index = self.next;
        let endpoint = self.failover.endpoints.get(index)?.clone();
        self.next = self.failover.index_after(index);
        self.sent += 1;
        Some(Target { index, endpoint })
    }
}

impl<E: Clone + Display + Send + Sync + 'static> Policy<Target<E>> for InOrder<'_, E> {
    fn poll_next_server(&mut self, cx: &mut Context<'_>) -> Poll<Target<E>> {
        if !self.failover.is_hedging_enabled {
            return Poll::Pending;
        }
        ready!(self.timer.poll_unpin(cx));
        self.timer.set(sleep(self.interval));
        self.take_target().map_or(Poll::Pending, Poll::Ready)
    }

    fn on_failure(&mut self, target: &Target<E>, error: &CallError, has_pending: bool) -> Next<Target<E>> {
        self.failover.mark_failed(target.index, &error.to_string());
        // Once every endpoint has had a copy only the timer sends more, so that refused connections cause no busy loop.
        let has_untried = self.sent < self.failover.endpoints.len();
        let next = if has_untried { self.take_target() } else { None };
        if let Some(next) = next {
            return Next::Send(next);
        }
        // An earlier copy may still succeed.
        if has_pending { Next::Wait } else { Next::GiveUp }
    }
}
