//! Runs an operation on each of the node's processes, and combines the results.
//!
//! A node can run one process for the control plane and one for Services, each with a control socket. Here `own` is the
//! socket that the flag, the variable or the default selects, and `others` are the sockets beside it. A command acts on
//! all of them unless it names one.

pub(super) mod reading;

use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use serde::Serialize;

use super::{ConnectionWait, ControlRequest, Operation};
use crate::commands::cli::processes::{SOCKET_OFF, other_sockets};
use crate::daemon::control::client::{self, Connections};
use crate::daemon::control::protocol::{Command, Request};
use crate::daemon::status::document::{DrainCheck, NodeStatus};
use crate::daemon::status::table;
use vipcast_base::findings::summarize;
use vipcast_base::text::{escape, escape_json};
use vipcast_controller::findings::LAST_NODE_DRAINED;
use vipcast_settings::options::CONTROL_SOCKET;

/// The result of a drain that leaves no process of the node serving.
const NODE_IS_IDLE: &str = "nothing is announced or bound here";

/// Why a command has no result.
#[derive(Debug, thiserror::Error)]
pub(in crate::commands::cli) enum Error {
    #[error("the control socket is disabled (control_socket is off)")]
    Disabled,
    #[error(transparent)]
    Client(#[from] client::Error),
    #[error("{0}")]
    NotReady(String),
    #[error(
        "no process listens on {}; if this node runs only the one at {}, select it with --controlSocket",
        .own.display(),
        .other.display()
    )]
    OnlyOtherProcess { own: PathBuf, other: PathBuf },
    #[error(
        "not drained, because an address would be lost: {}; correct the setting, or repeat with --force",
        summarize(.0)
    )]
    WouldLoseAddress(Vec<String>),
    #[error(
        "found no vipcast on this node: {} has no control socket; with SELinux, run the command in the pod, with \
         `kubectl -n kube-system exec POD -- /vipcast`; from a workstation, use `vipcast status --cluster`",
        .0.display()
    )]
    NoProcess(PathBuf),
    #[error("failed to encode the status: {0}")]
    Encode(#[from] serde_json::Error),
}

/// Where the command runs.
#[derive(Debug, Default)]
pub(in crate::commands::cli) struct Caller {
    /// The value of `control_socket`. Like `--controlSocket`, it selects one process.
    pub(crate) socket_variable: Option<String>,
    /// Whether it runs in vipcast's container rather than on the host.
    pub(crate) is_in_image: bool,
}

/// What the command prints.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::commands::cli) struct Outcome {
    /// The output for stdout.
    pub(crate) text: String,
    /// The sockets that were skipped, for stderr.
    pub(crate) notes: Vec<String>,
    /// The failures of single processes. Any of them fails the command.
    pub(crate) errors: Vec<String>,
}

/// The response of one process.
struct Reply {
    socket: PathBuf,
    result: Result<NodeStatus, Error>,
}

impl Reply {
    fn request(operation: &Operation, socket: PathBuf) -> Self {
        let result = execute(operation, &socket);
        Self { socket, result }
    }

    /// A socket without a listener is worth a note, because its process has crashed and may come back.
    fn skip_note(&self) -> Option<String> {
        if !self.is_stale_socket() {
            return None;
        }
        Some(format!("skipped {}: its process is not running", self.socket.display()))
    }

    /// A process that does not respond counts as serving, because nothing shows that it has stopped.
    fn may_serve(&self) -> bool {
        match &self.result {
            Ok(status) => !status.drain.done,
            Err(_) => self.has_process(),
        }
    }

    /// Whether a process listens on the socket, even if the request failed.
    const fn has_process(&self) -> bool {
        let is_missing_socket = matches!(self.result, Err(Error::Client(client::Error::NotFound(_))));
        !is_missing_socket && !self.is_stale_socket()
    }

    /// Whether the socket file exists, but refuses connections.
    const fn is_stale_socket(&self) -> bool {
        matches!(self.result, Err(Error::Client(client::Error::ConnectionRefused(_))))
    }
}

/// Sends the request to the processes that it concerns.
pub(in crate::commands::cli) fn send(request: &ControlRequest, caller: &Caller) -> Result<Outcome, Error> {
    let own = selected_socket(request, caller);
    if own.as_os_str() == SOCKET_OFF {
        return Err(Error::Disabled);
    }

    let operation = &request.what;
    if concerns_whole_node(request, caller) {
        let others = other_sockets(&own);
        return match send_to_all(operation, own, others) {
            // Nothing shows which of the sockets this node is meant to have.
            Err(Error::Client(client::Error::NotFound(own))) => {
                Err(Error::NoProcess(own.parent().unwrap_or(&own).to_owned()))
            }
            result => result,
        };
    }
    // The result of a drain must state whether the node is idle, which also depends on the other processes.
    if matches!(operation, Operation::Drain { .. }) {
        return drain_selected_process(operation, &own, &other_sockets(&own));
    }
    let prints_table = matches!(operation, Operation::Status { json: false, .. });
    match send_to_all(operation, own, Vec::new()) {
        // Older manifests run this as their probe. Nothing limits how many invalid Services a tenant creates.
        Err(Error::Client(error)) if prints_table && error.is_too_large() => {
            Ok(Outcome { notes: vec![error.to_string()], ..probe(request, caller)? })
        }
        result => result,
    }
}

/// Like [`send`] for `status`, but without the table. A single process is asked only for its readiness.
pub(in crate::commands::cli) fn probe(request: &ControlRequest, caller: &Caller) -> Result<Outcome, Error> {
    let own = selected_socket(request, caller);
    if own.as_os_str() == SOCKET_OFF || concerns_whole_node(request, caller) {
        return Ok(Outcome { text: String::new(), ..send(request, caller)? });
    }
    let must_be_ready = matches!(request.what, Operation::Status { ready: true, .. });
    match client::unready_reason(&own)? {
        Some(reason) if must_be_ready => Err(Error::NotReady(reason)),
        Some(_) | None => Ok(Outcome::default()),
    }
}

/// Fails if `request` is a drain that would lose an address. It precedes the drain, so that none of the node's processes
/// starts one. The daemon itself never refuses, so neither a cordon nor a shutdown is affected.
pub(in crate::commands::cli) fn check_drain(request: &ControlRequest, caller: &Caller) -> Result<(), Error> {
    if !matches!(request.what, Operation::Drain { .. }) {
        return Ok(());
    }
    // The drain itself reports a process that does not respond.
    let statuses = query_processes(request, caller).into_iter().filter_map(|reply| reply.result.ok());
    let undrained = statuses.filter(|status| !status.drain.drained);
    let losses: Vec<String> = undrained.flat_map(|status| status.drain_losses).collect();
    if losses.is_empty() { Ok(()) } else { Err(Error::WouldLoseAddress(losses)) }
}

/// The status of each process that the request concerns.
fn query_processes(request: &ControlRequest, caller: &Caller) -> Vec<Reply> {
    let own = selected_socket(request, caller);
    let others = if concerns_whole_node(request, caller) { other_sockets(&own) } else { Vec::new() };
    let query = Operation::Status { json: false, ready: false };
    let replies = others.into_iter().chain([own]).map(|socket| Reply::request(&query, socket));
    replies.filter(Reply::has_process).collect()
}

/// Unlike in the daemon, the flag overrides the variable, because it was given for this one command.
fn selected_socket(request: &ControlRequest, caller: &Caller) -> PathBuf {
    let default = caller.socket_variable.as_deref().unwrap_or(CONTROL_SOCKET.default);
    request.socket.clone().unwrap_or_else(|| default.into())
}

/// Waits until the processes that `request` has drained have no open connections, and returns the line to print.
pub(in crate::commands::cli) fn wait_for_connections(
    request: &ControlRequest,
    caller: &Caller,
    wait: ConnectionWait,
    report: fn(&str),
) -> Result<&'static str, Error> {
    let mut worst = Connections::Ended;
    for Reply { socket, .. } in query_processes(request, caller) {
        let outcome = client::wait_for_connections(&socket, wait.timeout, report)?;
        worst = worst.max(outcome);
    }
    Ok(match worst {
        Connections::Ended => "no open connections remain; a move resets those that no flag or annotation keeps\n",
        Connections::NotKept => "open connections cannot be kept, because Cilium replaces kube-proxy; they are reset\n",
    })
}

/// Whether the request goes to all processes of the node instead of the selected one.
fn concerns_whole_node(request: &ControlRequest, caller: &Caller) -> bool {
    let names_socket = request.socket.is_some() || caller.socket_variable.is_some();
    // A pod's probes run `status`. They must neither pass nor fail because of another pod.
    let may_be_probe = caller.is_in_image && matches!(request.what, Operation::Status { .. });
    !names_socket && !may_be_probe
}

/// Drains the process at `own`, and names those of `others` that still serve. They are only queried.
fn drain_selected_process(drain: &Operation, own: &Path, others: &[PathBuf]) -> Result<Outcome, Error> {
    let status = execute(drain, own)?;

    let query = Operation::Status { json: false, ready: false };
    let replies = others.iter().map(|socket| Reply::request(&query, socket.clone()));
    let serving: Vec<Reply> = replies.filter(Reply::may_serve).collect();
    if serving.is_empty() {
        return Ok(Outcome { text: drain_message(&status, NODE_IS_IDLE), ..Outcome::default() });
    }

    // An operator who reads that the node is idle may reboot it.
    let mut text = drain_message(&status, "only the selected process has stopped serving");
    for Reply { socket, .. } in serving {
        let socket = escape(&socket.to_string_lossy());
        text.push_str(&format!(
            "the vipcast process at {socket} is not drained; run `vipcast drain --controlSocket {socket}`, or drain \
             all processes by setting neither --controlSocket nor control_socket\n"
        ));
    }
    Ok(Outcome { text, ..Outcome::default() })
}

/// Runs `operation` on the process at `own` and on those at `others`. Sockets without a process are skipped.
///
/// If only one process runs, its error fails the call. The errors of several are listed in the outcome.
fn send_to_all(operation: &Operation, own: PathBuf, others: Vec<PathBuf>) -> Result<Outcome, Error> {
    // The requests run concurrently, so that all processes start to drain at once and share one timeout.
    let threads: Vec<_> = others.into_iter().map(|socket| spawn_request(operation.clone(), socket)).collect();
    let own = Reply::request(operation, own);
    let others: Vec<Reply> = threads.into_iter().map(join).collect();

    // Upgrade scripts wait for `--ready` while the control-plane process restarts, so another one cannot stand in.
    if matches!(operation, Operation::Status { ready: true, .. })
        && !own.has_process()
        && let Some(other) = others.iter().find(|other| other.has_process())
    {
        return Err(Error::OnlyOtherProcess { own: own.socket, other: other.socket.clone() });
    }

    // With no other process, a missing one at `own` is an error instead of being skipped.
    if !others.iter().any(Reply::has_process) {
        let notes = others.iter().filter_map(Reply::skip_note).collect();
        // A worker has never had the socket at `own`. The one that a crashed process has left says more.
        if !own.has_process()
            && !own.is_stale_socket()
            && let Some(stale) = others.into_iter().find(Reply::is_stale_socket)
        {
            return Err(client::Error::ConnectionRefused(stale.socket).into());
        }
        let status = own.result?;
        return Ok(Outcome { text: format_result(operation, &status)?, notes, errors: Vec::new() });
    }

    let mut replies: Vec<Reply> = [own].into_iter().chain(others).collect();
    let mut outcome = Outcome { notes: replies.iter().filter_map(Reply::skip_note).collect(), ..Outcome::default() };
    replies.retain(Reply::has_process);
    // The output of a single process is not labelled with its socket.
    match <[Reply; 1]>::try_from(replies) {
        Ok([only]) => outcome.text = format_result(operation, &only.result?)?,
        Err(several) => combine_replies(operation, several, &mut outcome)?,
    }
    Ok(outcome)
}

fn spawn_request(operation: Operation, socket: PathBuf) -> JoinHandle<Reply> {
    thread::spawn(move || Reply::request(&operation, socket))
}

fn join(thread: JoinHandle<Reply>) -> Reply {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs `operation` on the process at `socket`, and returns that process's status afterwards.
fn execute(operation: &Operation, socket: &Path) -> Result<NodeStatus, Error> {
    match operation {
        Operation::Status { ready, .. } => {
            let status = client::send(socket, &Request::new(Command::Status))?;
            if *ready && !status.is_ready() {
                return Err(Error::NotReady(status.unready_message()));
            }
            Ok(status)
        }
        Operation::Drain { persistent, timeout } => Ok(client::drain(socket, *persistent, *timeout)?),
        Operation::Undrain => Ok(client::send(socket, &Request::new(Command::Undrain))?),
        Operation::Log(level) => {
            let request = Request { level: Some(level.clone()), ..Request::new(Command::Log) };
            Ok(client::send(socket, &request)?)
        }
    }
}

/// The JSON output for several processes. Scripts that read the fields of the first one keep working.
#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    first: &'a NodeStatus,
    other_processes: &'a [Process],
}

/// The status of one process, with the socket that identifies it.
#[derive(Serialize)]
struct Process {
    control_socket: String,
    #[serde(flatten)]
    status: NodeStatus,
}

/// Adds the results of several processes, each under the path of its socket.
fn combine_replies(operation: &Operation, replies: Vec<Reply>, outcome: &mut Outcome) -> Result<(), Error> {
    let mut processes = Vec::new();
    for Reply { socket, result } in replies {
        let control_socket = socket.display().to_string();
        match result {
            Ok(status) => processes.push(Process { control_socket, status }),
            Err(error) => outcome.errors.push(format!("{control_socket}: {error}")),
        }
    }

    if matches!(operation, Operation::Status { json: true, .. }) {
        if let Some((first, other_processes)) = processes.split_first() {
            outcome.text = format_json(&Document { first: &first.status, other_processes })?;
        }
        return Ok(());
    }

    // One process for Services is enough.
    if processes.iter().any(|process| !process.status.ignores_services) {
        for process in &mut processes {
            process.status.ignores_services = false;
        }
    }
    let is_table = matches!(operation, Operation::Status { .. });
    // A process that failed to drain may still serve, so it takes success everywhere to call the node idle.
    let is_node_idle = outcome.errors.is_empty() && processes.iter().all(|process| process.status.drain.done);
    for Process { control_socket, status } in &processes {
        let socket = escape(control_socket);
        let text = if matches!(operation, Operation::Drain { .. }) && !is_node_idle {
            drain_message(status, "this process has stopped serving, but another may still serve")
        } else {
            format_result(operation, status)?
        };
        let section = if is_table { format!("{socket}:\n{text}\n") } else { format!("{socket}: {text}") };
        outcome.text.push_str(&section);
    }
    Ok(())
}

/// The output for one process.
fn format_result(operation: &Operation, status: &NodeStatus) -> Result<String, Error> {
    Ok(match operation {
        Operation::Status { json: true, .. } => format_json(status)?,
        Operation::Status { json: false, .. } => table::render(status),
        Operation::Drain { .. } => drain_message(status, NODE_IS_IDLE),
        Operation::Undrain => undrain_message(status),
        Operation::Log(level) => format!("{}: log level set to {level}\n", status.node),
    })
}

fn format_json(document: &impl Serialize) -> Result<String, serde_json::Error> {
    Ok(escape_json(&serde_json::to_string_pretty(document)?) + "\n")
}

/// `result` describes what a completed drain has achieved.
fn drain_message(status: &NodeStatus, result: &str) -> String {
    let persistently = if status.drain.persistent { ", persistently" } else { "" };
    if status.drain.done {
        let count: usize = status.service_features.iter().flat_map(|all| all.kept_connections.values()).sum();
        let connections = match count {
            0 => String::new(),
            _ => format!("; open connections still pass through it ({count}), and --wait waits for them"),
        };
        return format!("{} is drained{persistently}: {result}{connections}\n{}", status.node, drain_warnings(status));
    }
    format!("{} is draining{persistently}; see vipcast status for progress\n", status.node)
}

/// One line for each Service that no node serves because of the drain, or for which that is unknown.
fn drain_warnings(status: &NodeStatus) -> String {
    let mut text = String::new();
    for finding in status.advice.iter().chain(&status.findings).filter(|finding| finding.code == LAST_NODE_DRAINED) {
        let line = if finding.is_advice() {
            format!("note: {finding}")
        } else {
            format!("warning: {} is DOWN: {}", finding.object, finding.message())
        };
        text.push_str(&escape(&line));
        text.push('\n');
    }
    if matches!(status.drain_check, Some(DrainCheck::Pending | DrainCheck::Failed)) {
        text.push_str(
            "warning: the API has not shown whether other nodes serve this node's Services; run \
             `vipcast status --cluster`\n",
        );
    }
    text
}

/// `undrain` cancels only a drain that was requested. One that a cordon causes remains.
fn undrain_message(status: &NodeStatus) -> String {
    if status.drain.drained {
        return format!("{} stays drained, because the node is cordoned\n", status.node);
    }
    format!("{} is not drained\n", status.node)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;
    use crate::daemon::control::protocol::Response;
    use crate::daemon::testing::{Dir, respond, serve, serve_statuses, status};
    use vipcast_base::findings::{Code, Finding, Kind, Severity};

    const DRAIN: Operation = Operation::Drain { persistent: false, timeout: Duration::from_secs(5) };
    const JSON: Operation = Operation::Status { json: true, ready: false };
    const READY: Operation = Operation::Status { json: false, ready: true };

    /// A process in this health state, which drains at once. It answers one request.
    fn process(dir: &Dir, name: &str, state: &str) -> PathBuf {
        process_with(dir, name, status(state))
    }

    fn process_with(dir: &Dir, name: &str, mut status: NodeStatus) -> PathBuf {
        serve(dir, name, 1, move |request, stream| {
            if request.unwrap().command == Command::Drain {
                status.drain.done = true;
            }
            respond(stream, &Response::Status(Box::new(status.clone())));
        })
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
    fn a_drain_names_the_services_that_are_down_or_says_that_it_cannot_tell() {
        let mut status = status("drained");
        status.drain.done = true;
        let finding = |code| Finding::error(code, Kind::Service.named("a/web"), "no other node", "move it");
        status.findings = vec![finding(Code::new("no_endpoints")), finding(LAST_NODE_DRAINED)];
        let expected = "n1 is drained: idle\nwarning: Service a/web is DOWN: no other node; move it\n";
        assert_eq!(drain_message(&status, "idle"), expected);

        status.findings.clear();
        status.advice = vec![Finding { severity: Severity::Advice, ..finding(LAST_NODE_DRAINED) }];
        let expected = "n1 is drained: idle\nnote: Service a/web: no other node; move it\n";
        assert_eq!(drain_message(&status, "idle"), expected);

        status.drain_check = Some(DrainCheck::Failed);
        assert!(drain_message(&status, "idle").ends_with("run `vipcast status --cluster`\n"));
    }

    #[test]
    fn a_node_is_not_reported_as_idle_until_every_process_has_drained() {
        for other in [Ok(status("services-only")), Err(Error::Disabled)] {
            let mut idle = status("fit");
            idle.drain.done = true;
            let replies =
                vec![Reply { socket: "a".into(), result: Ok(idle) }, Reply { socket: "b".into(), result: other }];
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
    fn a_worker_whose_process_has_crashed_names_that_socket() {
        let dir = Dir::new("crashed");
        let stale = dir.0.join("services.sock");
        std::fs::write(&stale, "").unwrap();
        let error = send_to_all(&JSON, dir.0.join("vipcast.sock"), vec![stale.clone()]).unwrap_err();
        assert!(matches!(&error, Error::Client(client::Error::ConnectionRefused(path)) if *path == stale), "{error}");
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

    #[test]
    fn a_status_that_is_too_large_to_read_does_not_fail_the_liveness_probe() {
        let dir = Dir::new("too-large");
        let socket = serve(&dir, "a.sock", 5, |request, stream| {
            if request.unwrap().command == Command::Status {
                // This ends when the client closes the connection.
                std::io::copy(&mut std::io::repeat(b' '), stream).unwrap_err();
            } else {
                respond(stream, &Response::Readiness { unready_reason: Some("unhealthy".to_owned()) });
            }
        });
        let run = |json, ready| {
            let request = ControlRequest { socket: Some(socket.clone()), what: Operation::Status { json, ready } };
            send(&request, &Caller::default()).map_err(|error| error.to_string())
        };
        let too_large = run(true, false).unwrap_err();
        assert!(too_large.contains("exceeds 64 MiB"), "{too_large}");
        assert_eq!(run(false, false), Ok(Outcome { notes: vec![too_large], ..Outcome::default() }));
        assert_eq!(run(false, true), Err("unhealthy".to_owned()));
    }

    #[test]
    fn only_a_new_drain_that_would_lose_an_address_is_refused() {
        let undrained = NodeStatus { drain_losses: vec!["10.88.0.40".to_owned()], ..status("fit") };
        let mut drained = undrained.clone();
        drained.drain.drained = true;
        for (status, what, is_refused) in [
            (undrained.clone(), DRAIN, true),
            (undrained, Operation::Undrain, false),
            (drained, DRAIN, false),
            (status("fit"), DRAIN, false),
        ] {
            let dir = Dir::new("drain-losses");
            let request = ControlRequest { socket: Some(serve_statuses(&dir, "a.sock", vec![status])), what };
            assert_eq!(check_drain(&request, &Caller::default()).is_err(), is_refused, "{request:?}");
        }
    }

    #[test]
    fn each_operation_sends_its_own_request() {
        let persistent = Operation::Drain { persistent: true, timeout: Duration::ZERO };
        let log = Request { level: Some("debug".to_owned()), ..Request::new(Command::Log) };
        for (what, expected, text) in [
            (Operation::Undrain, Request::new(Command::Undrain), "n1 is not drained\n"),
            (Operation::Log("debug".to_owned()), log, "n1: log level set to debug\n"),
            (
                persistent,
                Request { persistent: true, ..Request::new(Command::Drain) },
                "n1 is draining; see vipcast status for progress\n",
            ),
        ] {
            let dir = Dir::new("operations");
            let socket = serve(&dir, "a.sock", 1, move |request, stream| {
                assert_eq!(request.unwrap(), expected);
                respond(stream, &Response::Status(Box::new(status("fit"))));
            });
            // The flag takes precedence over the variable.
            let caller = Caller { socket_variable: Some(SOCKET_OFF.to_owned()), ..Caller::default() };
            assert_eq!(send(&ControlRequest { socket: Some(socket), what }, &caller).unwrap().text, text);
        }
    }

    #[test]
    fn an_undrain_does_not_hide_a_cordon() {
        let mut status = status("drained");
        status.drain.drained = true;
        assert_eq!(undrain_message(&status), "n1 stays drained, because the node is cordoned\n");
    }
}
