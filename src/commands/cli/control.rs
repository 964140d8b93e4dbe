//! The subcommands that use the control socket: `status`, `drain`, `undrain` and `log`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command as Clap};

use crate::base::text::escape_json;
use crate::daemon::control::client;
use crate::daemon::control::protocol::{Command, Request};
use crate::daemon::status::document::NodeStatus;
use crate::daemon::status::table;
use crate::settings::options::CONTROL_SOCKET;

/// The argument of `log`.
const LEVEL: &str = "level";
/// The footer of each help text.
const EXIT_STATUS_HELP: &str = "Exit status: 0 on success, 1 if the daemon is unreachable or the request fails.";
/// The value that disables the control socket.
const OFF: &str = "off";

/// A request to the running daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlRequest {
    /// The socket path from the command line, if set.
    pub socket: Option<PathBuf>,
    /// The operation.
    pub what: Operation,
}

/// An operation on the running daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Print the status.
    Status {
        /// Print JSON instead of a table.
        json: bool,
        /// Fail unless the node is ready.
        ready: bool,
    },
    /// Drain the node.
    Drain {
        /// Stay drained across restarts.
        persistent: bool,
        /// How long to wait for completion. Zero skips the wait.
        timeout: Duration,
    },
    /// Cancel the drain.
    Undrain,
    /// Set the log level.
    Log(String),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("the control socket is disabled (control_socket is off)")]
    Disabled,
    #[error(transparent)]
    Client(#[from] client::Error),
    #[error("{}", .0.unready_message())]
    NotReady(Box<NodeStatus>),
    #[error("failed to encode the status: {0}")]
    Encode(#[from] serde_json::Error),
}

/// The subcommands.
pub(super) fn commands() -> [Clap; 4] {
    let socket = || {
        let arg = Arg::new(CONTROL_SOCKET.flag).long(CONTROL_SOCKET.flag).value_name("PATH");
        arg.help("path of the daemon's control socket; defaults to $control_socket, then to the daemon's default")
    };
    let json = Arg::new("json").long("json").action(ArgAction::SetTrue).help("print the full status as JSON");
    let ready = Arg::new("ready").long("ready").action(ArgAction::SetTrue);
    let output = Arg::new("output").short('o').long("output").value_name("FORM").value_parser(["table", "json"]);
    let persistent = Arg::new("persistent").long("persistent").action(ArgAction::SetTrue);
    let timeout = Arg::new("timeout").long("timeout").value_name("SECONDS").default_value("60");
    [
        Clap::new("status")
            .about("Show this node's VIPs, leases, health and BGP sessions, or with --cluster those of all nodes")
            .args([socket(), json, output.help("output format").default_value("table")])
            .arg(ready.help(
                "exit with status 1 unless this node is healthy or drained; with --cluster, unless every VIP is up",
            ))
            .args(super::cluster::args()),
        Clap::new("drain").about("Move all VIPs off this node and wait for completion").args([
            socket(),
            persistent.help("stay drained across restarts until `undrain`; stored in a file next to the socket"),
            timeout
                .value_parser(clap::value_parser!(u32))
                .help("how long to wait for completion; 0 returns immediately"),
        ]),
        Clap::new("undrain").about("Allow this node to serve VIPs again").arg(socket()),
        Clap::new("log")
            .about("Change the log level of the running daemon")
            .args([socket(), Arg::new(LEVEL).value_parser(["debug", "info", "warn", "error"]).required(true)]),
    ]
    .map(|command| command.after_help(EXIT_STATUS_HELP))
}

/// Builds the request for the subcommand `name`.
pub(super) fn request(name: &str, matches: &ArgMatches) -> ControlRequest {
    let what = match name {
        "status" => Operation::Status { json: wants_json(matches), ready: matches.get_flag("ready") },
        "drain" => {
            let timeout = matches.get_one::<u32>("timeout").copied().unwrap_or_default();
            Operation::Drain {
                persistent: matches.get_flag("persistent"),
                timeout: Duration::from_secs(timeout.into()),
            }
        }
        "undrain" => Operation::Undrain,
        _ => Operation::Log(matches.get_one::<String>(LEVEL).cloned().unwrap_or_default()),
    };
    ControlRequest { socket: matches.get_one::<String>(CONTROL_SOCKET.flag).map(PathBuf::from), what }
}

/// Whether `status` is to print JSON.
pub(super) fn wants_json(matches: &ArgMatches) -> bool {
    matches.get_flag("json") || matches.get_one::<String>("output").is_some_and(|form| form == "json")
}

/// Sends the request and returns the output. `variable` is the value of `control_socket`.
pub(super) fn send(request: &ControlRequest, variable: Option<&str>) -> Result<String, Error> {
    let path = socket(request, variable)?;
    match &request.what {
        Operation::Status { json, ready } => {
            let status = client::send(&path, &Request::new(Command::Status))?;
            if *ready && !status.is_ready() {
                return Err(Error::NotReady(Box::new(status)));
            }
            if *json {
                return Ok(escape_json(&serde_json::to_string_pretty(&status)?) + "\n");
            }
            Ok(table::render(&status))
        }
        Operation::Drain { persistent, timeout } => {
            let status = client::drain(&path, *persistent, *timeout)?;
            Ok(drained(&status))
        }
        Operation::Undrain => {
            let status = client::send(&path, &Request::new(Command::Undrain))?;
            Ok(undrained(&status))
        }
        Operation::Log(level) => {
            let status = client::send(&path, &Request { level: Some(level.clone()), ..Request::new(Command::Log) })?;
            Ok(format!("{}: log level set to {level}\n", status.node))
        }
    }
}

/// The socket path. Unlike in the daemon, the flag overrides the variable, because it was given for this one command.
fn socket(request: &ControlRequest, variable: Option<&str>) -> Result<PathBuf, Error> {
    let path = request.socket.clone().unwrap_or_else(|| variable.unwrap_or(CONTROL_SOCKET.default).into());
    if path.as_os_str() == OFF {
        return Err(Error::Disabled);
    }
    Ok(path)
}

fn drained(status: &NodeStatus) -> String {
    let persistently = if status.drain.persistent { ", persistently" } else { "" };
    if status.drain.done {
        return format!("{} is drained{persistently}: nothing is announced or bound here\n", status.node);
    }
    format!("{} is draining{persistently}; see vipcast status for progress\n", status.node)
}

fn undrained(status: &NodeStatus) -> String {
    if status.drain.drained {
        return format!("{} stays drained, because the node is cordoned\n", status.node);
    }
    format!("{} is not drained\n", status.node)
}
