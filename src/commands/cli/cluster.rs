//! `status --cluster`, the flags by which other commands select a cluster, and the kubectl plugin `kubectl vipcast`.

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal as _, stdout};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches};

use super::control::{READY, status_command, wants_json};
use super::inspect::{REPORT, ROUTES};
use super::{fail, is_in_image, print, processes, report};
use crate::commands::cluster::{self, Account, Address, ClusterReader, Overview, Query, Source};
use vipcast_base::text::escape_json;
use vipcast_integrations::kube::workstation::Selection;
use vipcast_settings::is_dns_subdomain;
use vipcast_settings::options::{CONTROL_SOCKET, NAMESPACE};

/// The flags that this module adds to `status`.
const CLUSTER: &str = "cluster";
const WATCH: &str = "watch";
const KUBECONFIG: &str = "kubeconfig";
const CONTEXT: &str = "context";
const SERVER: &str = "server";
const NODE: &str = "node";
const TIMEOUT: &str = "timeout";

/// The program name under which kubectl finds the plugin.
const PLUGIN: &str = "kubectl-vipcast";
/// The commands for which the plugin implies `--cluster`.
const PLUGIN_COMMANDS: [&str; 3] = ["status", ROUTES, REPORT];
const DEFAULT_TIMEOUT_SECONDS: u64 = 5;
const MAX_TIMEOUT_SECONDS: u64 = 3600;
/// The pause between the reads of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// A `status --cluster` command line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClusterRequest {
    query: Query,
    json: bool,
    mode: Mode,
}

/// How often the cluster is read, and what decides the exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Once,
    /// Like `Once`, but fails unless every VIP is up.
    Ready,
    Watch,
}

/// The additional flags of `status`.
pub(super) fn args() -> impl Iterator<Item = Arg> {
    let watch = Arg::new(WATCH).long(WATCH).short('w').action(ArgAction::SetTrue).requires(CLUSTER);
    let watch = watch.conflicts_with(READY).help("print the status again every 2 s, until interrupted");
    source_args("show every VIP, node and address pool of the cluster").chain([watch.help_heading("Cluster")])
}

/// `--cluster` with this help, and the other flags that [`query`] reads.
pub(super) fn source_args(help: &'static str) -> impl Iterator<Item = Arg> {
    let cluster = Arg::new(CLUSTER).long(CLUSTER).action(ArgAction::SetTrue).overrides_with(CLUSTER);
    let args = [
        cluster.conflicts_with(CONTROL_SOCKET.flag).help(help),
        value_arg(KUBECONFIG, "PATH", "kubeconfig to use [default: $KUBECONFIG, then ~/.kube/config]"),
        value_arg(CONTEXT, "NAME", "kubeconfig context to use"),
        value_arg(SERVER, "URL", "API server to use instead of the kubeconfig's, for example if the VIP is down")
            .short('s'),
        value_arg(NAMESPACE.flag, "NAME", "namespace of vipcast's pods and Leases [default: kube-system]")
            .short('n')
            .value_parser(parse_namespace),
        value_arg(
            NODE,
            "HOST[:PORT]",
            "query these nodes and the candidates that they know, without the Kubernetes API",
        )
        .value_parser(Address::parse)
        .value_delimiter(',')
        .action(ArgAction::Append)
        .conflicts_with_all([KUBECONFIG, CONTEXT, SERVER, NAMESPACE.flag]),
        value_arg(TIMEOUT, "SECONDS", "timeout of each request [default: 5]")
            .value_parser(clap::value_parser!(u64).range(1..=MAX_TIMEOUT_SECONDS)),
    ];
    args.into_iter().map(|arg| arg.help_heading("Cluster"))
}

/// A flag that takes a value and applies only with `--cluster`.
fn value_arg(name: &'static str, value_name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value_name).help(help).requires(CLUSTER)
}

fn parse_namespace(text: &str) -> Result<String, &'static str> {
    if !is_dns_subdomain(text) {
        return Err("expected a name such as kube-system");
    }
    Ok(text.to_owned())
}

/// As a kubectl plugin, the default command is `status`, and `--cluster` is implied.
pub(super) fn adapt_plugin(args: &mut Vec<OsString>) {
    let program = args.first().and_then(|path| Path::new(path).file_name());
    if program.is_none_or(|name| name != PLUGIN) {
        return;
    }

    let command_index = find_plugin_command(args);
    let reads_cluster = command_index == Some(1) || args.get(1).is_none_or(|arg| is_status_flag(arg));
    if !reads_cluster {
        return;
    }

    // Flags may precede the command, as in `kubectl vipcast -n NAME status`, so it moves to the front.
    let command = command_index.map_or_else(|| "status".into(), |index| args.remove(index));
    args.splice(1..1, [command, format!("--{CLUSTER}").into()]);
}

/// The index of one of [`PLUGIN_COMMANDS`]. A flag's value may be the same word, as in `-n status`.
fn find_plugin_command(args: &[OsString]) -> Option<usize> {
    let mut is_value = false;
    for (index, arg) in args.iter().enumerate() {
        if PLUGIN_COMMANDS.iter().any(|command| arg == command) && !is_value {
            return Some(index);
        }
        is_value = takes_next_argument(&arg.to_string_lossy());
    }
    None
}

/// Whether `arg` is a flag of `status` whose value is the next argument.
fn takes_next_argument(arg: &str) -> bool {
    let status = status_command();
    let mut value_flags = status.get_arguments().filter(|flag| flag.get_action().takes_values());
    if let Some(name) = arg.strip_prefix("--") {
        return value_flags.any(|flag| flag.get_long() == Some(name));
    }

    // In a group of shorthands such as `-wn`, the first one with a value takes the rest of the group, if there is any.
    let Some(group) = arg.strip_prefix('-') else { return false };
    let shorthands: Vec<char> = value_flags.filter_map(Arg::get_short).collect();
    group.split_once(shorthands.as_slice()).is_some_and(|(_, rest)| rest.is_empty())
}

/// Every flag of the plugin belongs to `status`, except those that print the version.
fn is_status_flag(arg: &OsStr) -> bool {
    arg.as_encoded_bytes().starts_with(b"-") && arg != "--version" && arg != "-V"
}

/// Interprets a `status --cluster` command line. `None` for any other.
pub(super) fn request(global: &ArgMatches) -> Option<ClusterRequest> {
    let matches = global.subcommand_matches("status")?;
    let query = query(global, matches)?;
    let mode = if matches.get_flag(WATCH) {
        Mode::Watch
    } else if matches.get_flag(READY) {
        Mode::Ready
    } else {
        Mode::Once
    };
    Some(ClusterRequest { query, json: wants_json(matches), mode })
}

/// The cluster that a subcommand's flags select. `None` without `--cluster`.
pub(super) fn query(global: &ArgMatches, matches: &ArgMatches) -> Option<Query> {
    if !matches.get_flag(CLUSTER) {
        return None;
    }
    let source = match matches.get_many::<Address>(NODE) {
        Some(nodes) => Source::Nodes(nodes.cloned().collect()),
        None => api_source(global, matches),
    };
    let timeout = Duration::from_secs(matches.get_one(TIMEOUT).copied().unwrap_or(DEFAULT_TIMEOUT_SECONDS));
    Some(Query { source, timeout })
}

/// The cluster and the namespace that the flags select.
fn api_source(global: &ArgMatches, matches: &ArgMatches) -> Source {
    let kubeconfig = matches.get_one::<String>(KUBECONFIG).map(PathBuf::from);
    let selection = Selection {
        files: Vec::from_iter(kubeconfig),
        context: matches.get_one::<String>(CONTEXT).cloned(),
        server: matches.get_one::<String>(SERVER).cloned(),
    };
    // As for the daemon, the flag may also precede the subcommand.
    let namespace = matches.get_one::<String>(NAMESPACE.flag).or_else(|| global.get_one(NAMESPACE.flag));
    Source::Api { selection, namespace: namespace.map_or(NAMESPACE.default, String::as_str).to_owned() }
}

pub(super) fn run(ClusterRequest { query, json, mode }: ClusterRequest) -> ExitCode {
    with_reader(query, async |reader| show(reader, json, mode).await)
}

/// Connects to the cluster, and runs a command that reads it.
pub(super) fn with_reader(
    mut query: Query,
    command: impl AsyncFnOnce(ClusterReader) -> Result<ExitCode, cluster::Error>,
) -> ExitCode {
    // As in kubectl, the variable applies only without the flag.
    if let Source::Api { selection: Selection { files, .. }, .. } = &mut query.source
        && files.is_empty()
    {
        #[expect(clippy::disallowed_methods, reason = "this is where the environment is read, once")]
        let variable = std::env::var_os("KUBECONFIG").unwrap_or_default();
        files.extend(std::env::split_paths(&variable).filter(|path| !path.as_os_str().is_empty()));
    }

    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(format_args!("failed to start: {error}")),
    };
    let account = account(&query.source);
    let result = runtime.block_on(async { command(ClusterReader::connect(query, account).await?).await });
    // A hung DNS query must not block exit.
    runtime.shutdown_background();
    result.unwrap_or_else(fail)
}

/// In a daemon's container, the default credentials are that daemon's.
fn account(source: &Source) -> Account {
    let is_default = matches!(source, Source::Api { selection, .. } if selection.files.is_empty());
    if is_default && is_in_image() && processes::daemon_in_container(Path::new("/proc")).is_some() {
        Account::Daemon
    } else {
        Account::User
    }
}

async fn show(reader: ClusterReader, json: bool, mode: Mode) -> Result<ExitCode, cluster::Error> {
    let overview = reader.read().await?;
    if mode == Mode::Watch {
        return Ok(watch(&reader, overview, json).await);
    }

    // The overview is printed even if `--ready` fails, because it shows the cause.
    let code = print_overview(&overview, json);
    if mode == Mode::Ready
        && let Some(reason) = overview.unready_reason()
    {
        return Ok(fail(reason));
    }
    Ok(code)
}

/// Prints overviews until the output closes. A failed read does not end it, because the API may be failing over.
async fn watch(reader: &ClusterReader, first: Overview, json: bool) -> ExitCode {
    let separator = if json {
        ""
    } else if stdout().is_terminal() {
        CLEAR_SCREEN
    } else {
        "\n"
    };
    let mut result = Ok(first);
    loop {
        match result {
            Ok(overview) => {
                let mut code = print(separator);
                if code == ExitCode::SUCCESS {
                    code = print_overview(&overview, json);
                }
                if code != ExitCode::SUCCESS {
                    return ExitCode::FAILURE;
                }
            }
            Err(error) => report(error),
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
        result = reader.read().await;
    }
}

fn print_overview(overview: &Overview, json: bool) -> ExitCode {
    if !json {
        return print(&cluster::render(overview));
    }
    match serde_json::to_string_pretty(overview) {
        Ok(text) => print(&(escape_json(&text) + "\n")),
        Err(error) => fail(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::cli::args::{Action, parse};

    fn parsed(line: &str) -> Result<Option<ClusterRequest>, String> {
        match parse(line.split(' ').map(OsString::from)) {
            Ok(Action::Cluster(request)) => Ok(Some(request)),
            Ok(_) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn the_plugin_is_status_for_the_cluster() {
        let selection = Selection { context: Some("lab".to_owned()), ..Selection::default() };
        let query =
            Query { source: Source::Api { selection, namespace: "lb".to_owned() }, timeout: Duration::from_secs(5) };
        let expected = Ok(Some(ClusterRequest { query, json: true, mode: Mode::Once }));
        for line in [
            "vipcast status --cluster --context lab -n lb --json",
            "vipcast -n lb status --cluster --context lab --json",
            "/bin/kubectl-vipcast status --cluster --context lab -n lb -o json",
            "kubectl-vipcast --context lab status -n lb -o json",
            "kubectl-vipcast --context lab -n lb -o json",
        ] {
            assert_eq!(parsed(line), expected, "{line}");
        }
        assert!(matches!(parsed("kubectl-vipcast"), Ok(Some(_))));
        assert_eq!(["vipcast status", "kubectl-vipcast version"].map(parsed), [Ok(None), Ok(None)]);
    }

    #[test]
    fn a_flag_value_is_not_the_subcommand() {
        for (plugin, flags) in [
            ("-n status", "-n status"),
            ("-wn status", "-w -n status"),
            ("--context status", "--context status"),
            ("--context status status -n status", "--context status -n status"),
            ("--namespace=lb status", "-n lb"),
            ("-ns status", "-n s"),
            ("--json status", "--json"),
        ] {
            let expected = parsed(&format!("vipcast status --cluster {flags}")).unwrap();
            assert_eq!(parsed(&format!("kubectl-vipcast {plugin}")), Ok(expected), "{plugin}");
        }
    }

    #[test]
    fn the_mode_follows_the_flags() {
        let mode = |line| parsed(line).unwrap().unwrap().mode;
        let lines =
            ["kubectl-vipcast", "kubectl-vipcast --ready", "kubectl-vipcast -w", "vipcast status --cluster --watch"];
        assert_eq!(lines.map(mode), [Mode::Once, Mode::Ready, Mode::Watch, Mode::Watch]);
    }

    #[test]
    fn flags_that_would_be_ignored_are_errors() {
        for (line, expected) in [
            ("vipcast status --context lab", "--cluster"),
            ("vipcast status --cluster --node n1 --context lab", "cannot be used with"),
            ("vipcast status --cluster --controlSocket /s", "cannot be used with"),
            ("vipcast status --cluster --node n1:http", "expected a value such as"),
            ("vipcast status --watch", "--cluster"),
            ("vipcast status --cluster --watch --ready", "cannot be used with"),
            ("vipcast status --cluster -n a/b", "expected a name such as kube-system"),
        ] {
            assert!(parsed(line).unwrap_err().contains(expected), "{line}");
        }
    }
}
