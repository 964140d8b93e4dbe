//! Decides whether a backend that does not answer its probes is dead, or as slow as the others.
//!
//! Only a dead backend loses its connections. Closing one helps a client only if another backend would serve it.

use std::time::Duration;

use super::servers::ProbeProtocol;
use vipcast_base::time::{Instant, LONE_SILENCE_LIMIT};
use vipcast_integrations::kube::BackendProber;
use vipcast_ownership_core::health::timeout::{ANSWER_MARGIN, COMPARE_AFTER, SHARED_SILENCE_LIMIT};
use vipcast_runtime::clock::{now, sleep_until, timeout_at};
use vipcast_runtime::publish;

/// The round trips of a request on a new connection: TCP, TLS and HTTP.
const COLD_ROUND_TRIPS: u32 = 3;

/// Whether a backend answers its probes, even if with errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Responsiveness {
    Answering,
    /// The oldest unanswered probe was sent at this time.
    PendingSince(Instant),
    Unresponsive,
}

/// A probe that a backend has answered.
#[derive(Clone, Copy, Debug)]
struct Answer {
    sent_at: Instant,
    latency: Duration,
}

/// The most recently sent probe that any backend of a load balancer has answered.
#[derive(Clone, Default)]
pub(super) struct Answers(publish::Sender<Option<Answer>>);

impl Answers {
    pub(super) fn record(&self, sent_at: Instant) {
        let answer = Answer { sent_at, latency: now() - sent_at };
        self.0.update_if(|latest| {
            let is_later = latest.is_none_or(|latest| latest.sent_at < sent_at);
            if is_later {
                *latest = Some(answer);
            }
            is_later
        });
    }

    /// Waits for the answer to a probe that was sent after `since`, and returns its latency. An equally slow backend
    /// cannot overtake a probe from that time.
    pub(super) async fn overtaking(&self, since: Instant) -> Duration {
        let mut answers = self.0.subscribe();
        loop {
            if let Some(answer) = *answers.get_and_update()
                && answer.sent_at > since
            {
                return answer.latency;
            }
            // `self` keeps the channel open.
            let _ = answers.changed().await;
        }
    }
}

/// Marks one backend as unresponsive.
pub(super) struct SilenceWatch {
    pub(super) state: publish::Sender<Responsiveness>,
    pub(super) answers: Answers,
    pub(super) protocol: ProbeProtocol,
    /// `None` if the backend's address is invalid.
    pub(super) prober: Option<BackendProber>,
}

impl SilenceWatch {
    pub(super) async fn run(self) {
        let mut changes = self.state.subscribe();
        loop {
            let state = *changes.get_and_update();
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = self.until_dead(state) => self.state.send(Responsiveness::Unresponsive),
            }
        }
    }

    async fn until_dead(&self, state: Responsiveness) {
        let Responsiveness::PendingSince(since) = state else { return std::future::pending().await };
        if self.protocol == ProbeProtocol::Http {
            // An error serves a web server's client better than an endless wait. API clients would all list again.
            timeout_at(since + SHARED_SILENCE_LIMIT, self.until_silent_alone(since)).await;
        } else {
            self.until_silent_alone(since).await;
        }
    }

    async fn until_silent_alone(&self, mut since: Instant) {
        loop {
            tokio::time::sleep(COMPARE_AFTER).await;
            let latency = self.answers.overtaking(since).await;
            let deadline = (since + LONE_SILENCE_LIMIT).max(now() + latency * COLD_ROUND_TRIPS + ANSWER_MARGIN);
            if timeout_at(deadline, self.answers_version()).await != Some(true) {
                return sleep_until(deadline).await;
            }
            since = now();
        }
    }

    /// An API server that waits for etcd still answers `/version`, and so keeps its connections.
    async fn answers_version(&self) -> bool {
        let Some(prober) = &self.prober else { return false };
        self.protocol != ProbeProtocol::Http && prober.status("/version").await.is_ok()
    }
}
