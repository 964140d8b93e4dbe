use std::cell::RefCell;

use super::*;
use crate::daemon::status::document::tests::example;
use crate::daemon::status::document::{Drain, Vip};
use crate::daemon::status::service_features::ServiceFeatures;
use crate::daemon::testing::{Dir, respond, serve, serve_statuses, status};

const LONG: Duration = Duration::from_secs(60);
/// Has passed when the first response arrives.
const SHORT: Duration = Duration::from_nanos(1);

fn draining(done: bool) -> NodeStatus {
    NodeStatus { drain: Drain { drained: true, done, ..Drain::default() }, ..status("drained") }
}

fn with_features(features: ServiceFeatures) -> NodeStatus {
    NodeStatus { service_features: Some(features), ..draining(true) }
}

#[test]
fn a_drain_returns_once_it_is_done_and_its_consequences_are_known() {
    let dir = Dir::new("client-drain");
    let unchecked = NodeStatus { drain_check: Some(DrainCheck::Pending), ..draining(true) };
    let uncounted = with_features(ServiceFeatures { has_uncounted_connections: true, ..ServiceFeatures::default() });
    let socket = serve_statuses(&dir, "s", vec![draining(false), unchecked, uncounted, draining(true)]);
    assert_eq!(drain(&socket, false, LONG).unwrap(), draining(true));
}

#[test]
fn an_unfinished_drain_fails_at_its_timeout_unless_that_is_zero() {
    let dir = Dir::new("client-timeout");
    let socket = serve_statuses(&dir, "s", vec![draining(false)]);
    assert!(matches!(drain(&socket, false, SHORT), Err(Error::NotDrained(SHORT, _))));
    assert_eq!(drain(&socket, false, Duration::ZERO).unwrap(), draining(false));
}

#[test]
fn a_drain_is_persistent_only_on_request() {
    let dir = Dir::new("client-persistent");
    let socket = serve(&dir, "s", 2, |request, stream| {
        let mut status = draining(true);
        status.drain.persistent = request.unwrap().persistent;
        respond(stream, &Response::Status(Box::new(status)));
    });
    for persistent in [false, true] {
        assert_eq!(drain(&socket, persistent, LONG).unwrap().drain.persistent, persistent);
    }
}

#[test]
fn a_timeout_names_the_first_thing_that_the_drain_waits_for() {
    let mut status = example();
    status.vips.truncate(1);
    let mut blockers = Vec::new();
    let steps: [fn(&mut NodeStatus); 5] = [
        |status| status.leadership.as_mut().unwrap().fit_others.clear(),
        |status| status.leadership = None,
        |status| status.vips[0].wanted = false,
        |status| status.vips[0].announced_to.clear(),
        |status| status.vips[0] = Vip::default(),
    ];
    for step in steps {
        step(&mut status);
        blockers.push(drain_blocker(&status));
    }
    let expected = [
        "this node holds the lease and no other node is healthy, so it keeps 10.88.0.40",
        "no other node has taken over 10.88.0.40, so this node still serves that",
        "10.88.0.40 is still announced to 10.77.0.1:179",
        "10.88.0.40 is still bound",
        "the drain was cancelled",
    ];
    assert_eq!(blockers, expected);
}

#[test]
fn the_wait_for_connections_succeeds_only_on_a_drained_node_without_any() {
    thread_local!(static NOTES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) });
    let kept = ServiceFeatures {
        keeps_connections: true,
        kept_connections: [([192, 0, 2, 1].into(), 3)].into(),
        kept_until: [("a/web".to_owned(), "12:00".to_owned())].into(),
        ..ServiceFeatures::default()
    };
    let bypassed = ServiceFeatures { bypasses_conntrack: true, ..ServiceFeatures::default() };
    let timed_out = |count| {
        format!("drain timed out after 0 s: open connections remain: {count}; the drain continues, see vipcast status")
    };
    let cases = [
        (draining(true), Ok(Connections::Ended)),
        (with_features(bypassed), Ok(Connections::NotKept)),
        (with_features(kept), Err(timed_out(3))),
        (draining(false), Err(timed_out(0))),
        (status("fit"), Err("failed to wait for open connections: the drain was cancelled".to_owned())),
    ];
    for (status, expected) in cases {
        let dir = Dir::new("client-connections");
        let socket = serve_statuses(&dir, "s", vec![status]);
        let result =
            wait_for_connections(&socket, Some(SHORT), |note| NOTES.with_borrow_mut(|all| all.push(note.into())));
        assert_eq!(result.map_err(|error| error.to_string()), expected);
    }
    assert_eq!(NOTES.take(), ["waiting for the open connections of Service a/web, until 12:00 at the latest"]);
}

#[test]
fn the_responses_of_another_release_are_explained() {
    let dir = Dir::new("client-release");
    let newer = serve_statuses(&dir, "newer", vec![NodeStatus { version: VERSION + 1, ..status("fit") }]);
    assert!(matches!(send(&newer, &Request::new(Command::Status)), Err(Error::InvalidResponse(..))));
    // A probe must not pass on a response that it does not understand.
    assert!(matches!(unready_reason(&newer), Err(Error::InvalidResponse(..))));

    let rejection = Response::Error("read the request: unknown variant `settings`".to_owned());
    let older = serve(&dir, "older", 1, move |_, stream| respond(stream, &rejection));
    assert!(matches!(settings(&older), Err(Error::Unsupported(_, "settings"))));
}

#[test]
fn a_hung_or_forbidden_daemon_is_not_taken_for_a_missing_one() {
    let classify = |kind: ErrorKind| classify_io_error(Path::new("s"), kind.into());
    assert!(matches!(classify(ErrorKind::PermissionDenied), Error::Forbidden(_)));
    assert!(matches!(classify(ErrorKind::WouldBlock), Error::Timeout(_)));
    assert!(matches!(classify(ErrorKind::BrokenPipe), Error::Io(..)));
}
