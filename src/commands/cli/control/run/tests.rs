use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::time::Duration;

use serde_json::{Value, json};

use super::*;
use crate::commands::cli::processes::tests::Dir;
use crate::daemon::control::protocol::Response;
use crate::daemon::status::document::VERSION;

const DRAIN: Operation = Operation::Drain { persistent: false, timeout: Duration::from_secs(5) };
const JSON: Operation = Operation::Status { json: true, ready: false };
const READY: Operation = Operation::Status { json: false, ready: true };

fn status(state: &str) -> NodeStatus {
    let mut status = NodeStatus { version: VERSION, node: "n1".to_owned(), ..NodeStatus::default() };
    status.health.state = state.to_owned();
    status
}

/// A process in this health state, which drains at once. It answers one request.
fn process(dir: &Dir, name: &str, state: &str) -> PathBuf {
    process_with(dir, name, status(state))
}

fn process_with(dir: &Dir, name: &str, mut status: NodeStatus) -> PathBuf {
    let socket = dir.0.join(name);
    let listener = UnixListener::bind(&socket).unwrap();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let line = BufReader::new(&stream).lines().next().unwrap().unwrap();
        if serde_json::from_str::<Request>(&line).unwrap().command == Command::Drain {
            status.drain.done = true;
        }
        stream.write_all(&serde_json::to_vec(&Response::Status(Box::new(status))).unwrap()).unwrap();
    });
    socket
}

#[test]
fn a_drain_reaches_every_process_and_names_a_stale_socket() {
    let dir = Dir::new("drain");
    let own = process(&dir, "a.sock", "fit");
    let other = process(&dir, "b.sock", "services-only");
    // Connecting to a file without a listener is refused.
    let stale = dir.0.join("c.sock");
    std::fs::write(&stale, "").unwrap();

    let line = |socket: &Path| format!("{}: n1 is drained: nothing is announced or bound here\n", socket.display());
    let notes = vec![format!("skipped {}: its process is not running", stale.display())];
    let expected = Outcome { text: line(&own) + &line(&other), notes, errors: Vec::new() };
    assert_eq!(send_to_all(&DRAIN, own, vec![other, stale]).unwrap(), expected);
}

#[test]
fn a_node_is_not_reported_as_idle_until_every_process_has_drained() {
    for other in [Ok(status("services-only")), Err(Error::Disabled)] {
        let mut idle = status("fit");
        idle.drain.done = true;
        let replies = vec![Reply { socket: "a".into(), result: Ok(idle) }, Reply { socket: "b".into(), result: other }];
        let mut outcome = Outcome::default();
        combine_replies(&DRAIN, replies, &mut outcome).unwrap();
        let expected = "a: n1 is drained: this process has stopped serving, but another may still serve";
        assert_eq!(outcome.text.lines().next(), Some(expected));
    }
}

#[test]
fn draining_one_process_names_those_that_still_serve() {
    let dir = Dir::new("drain-one");
    let own = process(&dir, "services.sock", "services-only");
    let others = [process(&dir, "vipcast.sock", "fit")];

    let other = others[0].display();
    let text = format!(
        "n1 is drained: only the selected process has stopped serving\nthe vipcast process at {other} is not drained; \
         run `vipcast drain --controlSocket {other}`, or drain all processes by setting neither --controlSocket nor \
         control_socket\n"
    );
    assert_eq!(drain_selected_process(&DRAIN, &own, &others).unwrap(), Outcome { text, ..Outcome::default() });
}

#[test]
fn draining_the_last_serving_process_reports_an_idle_node() {
    let dir = Dir::new("drain-last");
    let own = process(&dir, "a.sock", "fit");
    let mut idle = status("services-only");
    idle.drain.done = true;
    let stale = dir.0.join("c.sock");
    std::fs::write(&stale, "").unwrap();
    let others = [process_with(&dir, "b.sock", idle), stale];

    let text = "n1 is drained: nothing is announced or bound here\n".to_owned();
    assert_eq!(drain_selected_process(&DRAIN, &own, &others).unwrap(), Outcome { text, ..Outcome::default() });
}

#[test]
fn the_only_process_prints_as_if_it_had_been_named() {
    let dir = Dir::new("worker");
    let services = process(&dir, "services.sock", "services-only");
    let expected = Outcome { text: format_json(&status("services-only")).unwrap(), ..Outcome::default() };
    assert_eq!(send_to_all(&JSON, dir.0.join("vipcast.sock"), vec![services]).unwrap(), expected);
}

#[test]
fn the_json_of_several_processes_extends_that_of_the_first() {
    let dir = Dir::new("json");
    let other = process(&dir, "b.sock", "services-only");
    let mut second = json!(status("services-only"));
    second["control_socket"] = json!(other);
    let mut expected = json!(status("fit"));
    expected["other_processes"] = json!([second]);

    let outcome = send_to_all(&JSON, process(&dir, "a.sock", "fit"), vec![other]).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&outcome.text).unwrap(), expected);
}

#[test]
fn readiness_needs_the_own_process_and_all_others() {
    let dir = Dir::new("ready");
    let unhealthy = process(&dir, "b.sock", "unfit");
    let expected = format!("{}: n1 is not ready (state: unhealthy)", unhealthy.display());
    assert_eq!(send_to_all(&READY, process(&dir, "a.sock", "fit"), vec![unhealthy]).unwrap().errors, [expected]);

    let result = send_to_all(&READY, dir.0.join("absent.sock"), vec![process(&dir, "c.sock", "services-only")]);
    assert!(matches!(result, Err(Error::OnlyOtherProcess { .. })), "{result:?}");
}

#[test]
fn a_named_socket_and_a_probe_concern_one_process() {
    let request = |socket: Option<&str>, what| ControlRequest { socket: socket.map(Into::into), what };
    let host = Caller::default();
    let image = Caller { is_in_image: true, ..Caller::default() };
    let variable = Caller { socket_variable: Some("/s".to_owned()), ..Caller::default() };
    let scopes = |request| [&host, &image, &variable].map(|caller| concerns_whole_node(&request, caller));

    assert_eq!(scopes(request(None, DRAIN)), [true, true, false]);
    assert_eq!(scopes(request(None, READY)), [true, false, false]);
    assert_eq!(scopes(request(Some("/s"), DRAIN)), [false, false, false]);
}
