//! The subcommands that use the control socket: `status`, `drain`, `undrain` and `log`.
//!
//! This file defines them and parses their arguments into a [`ControlRequest`]. [`run`] sends it.

mod run;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command as Clap};

pub(super) use self::run::reading::{Reading, read_node};
pub(super) use self::run::{Caller, Outcome, check_drain, probe, send, wait_for_connections};
use super::inspect::{CONFIG, REPORT, ROUTES};
use vipcast_settings::options::{CONTROL_SOCKET, LOG, SLOG_ERROR};

/// The names of all subcommands that use the control socket.
pub(super) const NAMES: [&str; 7] = ["status", "drain", "undrain", "log", ROUTES, CONFIG, REPORT];
/// The argument of `log`.
const LEVEL: &str = "level";
/// The flags of `status`.
const JSON: &str = "json";
const OUTPUT: &str = "output";
pub(super) const READY: &str = "ready";
/// The flags of `drain`.
const PERSISTENT: &str = "persistent";
const TIMEOUT: &str = "timeout";
const WAIT: &str = "wait";
const FORCE: &str = "force";
/// The footer of each help text.
pub(super) const EXIT_STATUS_HELP: &str =
    "Exit status: 0 on success, 1 if the daemon is unreachable or the request fails.";

/// A request to the running daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ControlRequest {
    /// The socket path from the command line, if set.
    pub(crate) socket: Option<PathBuf>,
    /// The operation.
    pub(crate) what: Operation,
}

/// An operation on the running daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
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

/// The subcommands.
pub(super) fn commands() -> [Clap; 4] {
    let undrain = Clap::new("undrain").about("Allow this node to serve VIPs again").arg(socket_arg());
    [status_command(), drain_command(), undrain, log_command()].map(|command| command.after_help(EXIT_STATUS_HELP))
}

/// The flags that [`wants_json`] reads.
pub(super) fn format_args(json_help: &'static str) -> [Arg; 2] {
    let json = Arg::new(JSON).long(JSON).action(ArgAction::SetTrue).help(json_help);
    let output = Arg::new(OUTPUT)
        .short('o')
        .long(OUTPUT)
        .value_name("FORM")
        .value_parser(["table", "json"])
        .default_value("table")
        .help("output format");
    [json, output]
}

pub(super) fn status_command() -> Clap {
    let [json, output] = format_args("print the full status as JSON");
    let ready = Arg::new(READY)
        .long(READY)
        .action(ArgAction::SetTrue)
        .help("exit with status 1 unless this node is healthy or drained; with --cluster, unless every VIP is up");
    Clap::new("status")
        .about("Show this node's VIPs, leases, health and BGP sessions, or with --cluster those of all nodes")
        .args([socket_arg(), json, output, ready])
        .args(super::cluster::args())
}

fn drain_command() -> Clap {
    let persistent = Arg::new(PERSISTENT)
        .long(PERSISTENT)
        .action(ArgAction::SetTrue)
        .help("stay drained across restarts until `undrain`; stored in a file next to the socket");
    let timeout = Arg::new(TIMEOUT)
        .long(TIMEOUT)
        .value_name("SECONDS")
        .default_value("60")
        .value_parser(clap::value_parser!(u32))
        .help("how long to wait for completion; 0 returns immediately");
    let wait = Arg::new(WAIT).long(WAIT).action(ArgAction::SetTrue).help(
        "then wait until the open connections of Services have ended; an explicit --timeout limits this wait too",
    );
    let force = Arg::new(FORCE)
        .long(FORCE)
        .action(ArgAction::SetTrue)
        .help("drain although the settings of another node differ so that an address would be lost");
    Clap::new("drain").about("Move all VIPs off this node and wait for completion").args([
        socket_arg(),
        persistent,
        timeout,
        wait,
        force,
    ])
}

fn log_command() -> Clap {
    let level = Arg::new(LEVEL).value_parser(["debug", "info", "warn", "error"]).required(true);
    Clap::new("log").about("Change the log level of the running daemon").args([socket_arg(), level])
}

pub(super) fn socket_arg() -> Arg {
    Arg::new(CONTROL_SOCKET.flag)
        .long(CONTROL_SOCKET.flag)
        .value_name("PATH")
        .help("act only on the process with this control socket, instead of all processes of the node")
}

/// `None` for any other subcommand.
pub(super) fn request(global: &ArgMatches) -> Option<ControlRequest> {
    let (name, matches) = global.subcommand()?;
    let operation = match name {
        "status" => Operation::Status { json: wants_json(matches), ready: matches.get_flag(READY) },
        "drain" => {
            let timeout = matches.get_one::<u32>(TIMEOUT).copied().unwrap_or_default();
            Operation::Drain { persistent: matches.get_flag(PERSISTENT), timeout: Duration::from_secs(timeout.into()) }
        }
        "undrain" => Operation::Undrain,
        "log" => Operation::Log(matches.get_one::<String>(LEVEL).cloned().unwrap_or_default()),
        _ => return None,
    };
    Some(ControlRequest { socket: socket(global, matches), what: operation })
}

/// The value of `--controlSocket`. As for the daemon, the flag may also precede the subcommand.
pub(super) fn socket(global: &ArgMatches, matches: &ArgMatches) -> Option<PathBuf> {
    let socket = [matches, global].into_iter().find_map(|level| level.get_one::<String>(CONTROL_SOCKET.flag));
    socket.map(PathBuf::from)
}

/// Whether this is `vipcast --log=8 status`, which prints only errors.
///
/// Earlier releases accept and ignore that flag. They would reject a new one, so a pod whose image is rolled back would
/// fail its liveness probe.
pub(super) fn is_probe(global: &ArgMatches) -> bool {
    let prints_table = global.subcommand_matches("status").is_some_and(|matches| !wants_json(matches));
    let level = global.get_many::<String>(LOG.flag).and_then(|mut levels| levels.next_back());
    prints_table && level.is_some_and(|level| level.parse() == Ok(SLOG_ERROR))
}

/// The flags of `drain` that are no part of its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DrainFlags {
    pub(super) wait: Option<ConnectionWait>,
    pub(super) is_forced: bool,
}

pub(super) fn drain_flags(global: &ArgMatches) -> DrainFlags {
    let is_forced = global.subcommand_matches("drain").is_some_and(|matches| matches.get_flag(FORCE));
    DrainFlags { wait: connection_wait(global), is_forced }
}

/// The wait that `drain --wait` adds to its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionWait {
    timeout: Option<Duration>,
}

fn connection_wait(global: &ArgMatches) -> Option<ConnectionWait> {
    let matches = global.subcommand_matches("drain").filter(|matches| matches.get_flag(WAIT))?;
    let is_explicit = matches.value_source(TIMEOUT) == Some(clap::parser::ValueSource::CommandLine);
    let seconds = matches.get_one::<u32>(TIMEOUT).filter(|_| is_explicit);
    Some(ConnectionWait { timeout: seconds.map(|seconds| Duration::from_secs((*seconds).into())) })
}

/// Whether the command is to print JSON.
pub(super) fn wants_json(matches: &ArgMatches) -> bool {
    matches.get_flag(JSON) || matches.get_one::<String>(OUTPUT).is_some_and(|form| form == "json")
}
