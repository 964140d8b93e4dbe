//! Tells a real 401 or 403 from that of an API server that has just started.
//!
//! kube-apiserver accepts connections before it has loaded the RBAC rules and service accounts, and rejects valid
//! requests until then. Such a rejection is part of the outage, so the client reports it as a server failure.

use std::time::Duration;

use http::{Method, Request, StatusCode};
use kube::core::Status;

use vipcast_base::time::Instant;

/// The path that shows whether a server has started.
pub(super) const READYZ: &str = "/readyz";
/// The `reason` of the Status that replaces a rejection by a starting server.
pub(super) const NOT_READY_REASON: &str = "ServerNotReady";

/// Rejections count after this long even if `/readyz` is rejected too, because the account may have no access to it.
const GRACE: Duration = Duration::from_secs(15);
/// The same for a server that was down and has accepted no request since. An overloaded host starts slowly.
pub(super) const RESTART_GRACE: Duration = Duration::from_secs(120);
/// A longer pause ends a streak of rejections. It exceeds the retry interval of a denied watch.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The prefixes of the `/readyz` checks that fail until the server has loaded its caches.
const STARTUP_CHECKS: [&str; 2] = ["informer-sync", "poststarthook/"];

/// What a response to `/readyz` shows about a server's startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// One of the [`STARTUP_CHECKS`] fails.
    Starting,
    /// The server may still be unready for another reason, such as etcd.
    Started,
    /// `/readyz` was rejected, as it is early in the startup.
    Unknown,
}

impl Phase {
    pub(super) fn from_readyz(status: StatusCode, body: &str) -> Self {
        if status.is_success() {
            return Self::Started;
        }
        let failed: Vec<&str> = failed_checks(body).collect();
        // A body without checks is a rejection of the request itself, or comes from a proxy.
        if failed.is_empty() {
            return Self::Unknown;
        }
        if failed.into_iter().any(is_startup_check) { Self::Starting } else { Self::Started }
    }
}

/// The failed checks in a `/readyz` or `/livez` response. kube-apiserver prints one line for each check, and starts
/// those that have failed with `[-]`.
pub(super) fn failed_checks(body: &str) -> impl Iterator<Item = &str> {
    body.lines().filter_map(|line| line.strip_prefix("[-]"))
}

fn is_startup_check(check: &str) -> bool {
    STARTUP_CHECKS.iter().any(|prefix| check.starts_with(prefix))
}

/// What RBAC sees of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Operation {
    method: Method,
    path: String,
    is_watch: bool,
}

impl Operation {
    pub(super) fn of<B>(request: &Request<B>) -> Self {
        let uri = request.uri();
        let is_watch = uri.query().is_some_and(|query| query.contains("watch=true"));
        Self { method: request.method().clone(), path: uri.path().to_owned(), is_watch }
    }

    pub(super) const fn is_watch(&self) -> bool {
        self.is_watch
    }
}

/// Decides whether one server's rejections are real. While its phase is [`Phase::Unknown`], they count only once they
/// have persisted for a grace period.
#[derive(Debug, Default)]
pub(super) struct Rejections {
    /// `None` unless the last rejection was in [`Phase::Unknown`].
    streak: Option<RejectionStreak>,
    /// Whether a connection has failed since the last accepted request.
    was_down: bool,
}

/// Consecutive rejections.
#[derive(Clone, Debug)]
struct RejectionStreak {
    /// The request that was rejected first.
    request: Operation,
    first_at: Instant,
    last_at: Instant,
}

impl Rejections {
    /// Records a rejection by a server in this phase, and returns whether the server's decisions can be trusted.
    pub(super) fn record(&mut self, now: Instant, request: Operation, phase: Phase) -> bool {
        // A known phase ends the streak. So does a long pause, in which the server may have restarted unnoticed.
        let last_streak = self.streak.take();
        let ongoing_streak = last_streak.filter(|streak| now <= streak.last_at + MAX_PAUSE);
        match phase {
            Phase::Started => true,
            Phase::Starting => false,
            Phase::Unknown => {
                let streak = ongoing_streak.unwrap_or(RejectionStreak { request, first_at: now, last_at: now });
                let first_at = streak.first_at;
                self.streak = Some(RejectionStreak { last_at: now, ..streak });
                let grace = if self.was_down { RESTART_GRACE } else { GRACE };
                now >= first_at + grace
            }
        }
    }

    /// Ends the streak, because the server may be restarting.
    pub(super) fn record_connection_failure(&mut self) {
        self.streak = None;
        self.was_down = true;
    }

    /// Ends a streak that a startup has caused, so that it cannot count towards the next one. Any other success ends
    /// nothing, because the account may lack only some permissions.
    pub(super) fn record_success(&mut self, request: &Operation) {
        if self.was_down || self.streak.as_ref().is_some_and(|streak| streak.request == *request) {
            self.streak = None;
        }
        self.was_down = false;
    }
}

/// The error that replaces a starting server's response. `symptom` describes that response.
pub(super) fn not_ready(symptom: &str) -> kube::Error {
    let message = format!("the API server is not ready and may be starting ({symptom})");
    let status = Status::failure(&message, NOT_READY_REASON).with_code(StatusCode::SERVICE_UNAVAILABLE.as_u16());
    kube::Error::Api(status.boxed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_startup_checks_mark_a_server_as_starting() {
        for (code, body, expected) in [
            (200, "ok", Phase::Started),
            (500, "[+]informer-sync ok\n[-]etcd failed: reason withheld\nreadyz check failed", Phase::Started),
            (500, "[+]etcd ok\n[-]informer-sync failed: reason withheld", Phase::Starting),
            (500, "[-]etcd failed\n[-]poststarthook/rbac/bootstrap-roles failed: reason withheld", Phase::Starting),
            (403, r#"{"kind":"Status"}"#, Phase::Unknown),
            (502, "Bad Gateway", Phase::Unknown),
        ] {
            assert_eq!(Phase::from_readyz(StatusCode::from_u16(code).unwrap(), body), expected, "{body}");
        }
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn get(uri: &str) -> Operation {
        Operation::of(&Request::get(uri).body(()).unwrap())
    }

    #[test]
    fn a_startup_does_not_count_towards_the_next() {
        // The cases are whether the first restart was noticed, and what succeeded after it.
        for (was_down, accepted, is_trusted) in [
            (true, "/leases", false),
            (true, "/nodes", false),
            (false, "/leases?limit=500", false),
            (false, "/nodes", true),
            (false, "/leases?watch=true", true),
        ] {
            let mut rejections = Rejections::default();
            if was_down {
                rejections.record_connection_failure();
            }
            assert!(!rejections.record(at(0), get("/leases"), Phase::Unknown));
            rejections.record_success(&get(accepted));
            assert_eq!(rejections.record(at(20), get("/leases"), Phase::Unknown), is_trusted, "{was_down} {accepted}");
        }
    }

    #[test]
    fn without_readyz_only_an_unbroken_run_of_rejections_counts() {
        let mut rejections = Rejections::default();
        for (seconds, phase, expected) in [
            (0, Phase::Unknown, false),
            (14, Phase::Unknown, false),
            (15, Phase::Unknown, true),
            (31, Phase::Unknown, true),
            // The server may have restarted during the pause.
            (62, Phase::Unknown, false),
            (80, Phase::Starting, false),
            (81, Phase::Unknown, false),
            (82, Phase::Started, true),
            (100, Phase::Unknown, false),
        ] {
            assert_eq!(rejections.record(at(seconds), get("/leases"), phase), expected, "at {seconds} s");
        }

        // After an outage, the streak has to last for `RESTART_GRACE`.
        rejections.record_connection_failure();
        let trusted = [120, 150, 180, 210, 239, 240]
            .map(|seconds| rejections.record(at(seconds), get("/leases"), Phase::Unknown));
        assert_eq!(trusted, [false, false, false, false, false, true]);

        // An accepted request restores the shorter `GRACE`.
        rejections.record_connection_failure();
        rejections.record_success(&get("/nodes"));
        assert_eq!(
            [250, 265].map(|seconds| rejections.record(at(seconds), get("/leases"), Phase::Unknown)),
            [false, true]
        );
    }
}
