//! The subcommands that show more than `status`: `routes`, `config` and `report`. They change nothing.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Arg, ArgMatches, Command as Clap};
use serde::Serialize;

use super::control::{self, Reading, read_node};
use super::{caller, cluster, facts, fail, is_in_image, print, report, version};
use crate::commands::cluster::Query;
use crate::commands::report::BugReport;
use crate::commands::routes::Routes;
use crate::daemon::control::client;
use crate::daemon::control::protocol::{Command, Request};
use crate::daemon::status::document::NodeStatus;
use crate::daemon::status::settings::RunningSettings;
use crate::daemon::status::timestamps::Utc;
use vipcast_base::text::{escape, escape_json};
use vipcast_runtime::clock::wall;

pub(super) const ROUTES: &str = "routes";
pub(super) const CONFIG: &str = "config";
pub(super) const REPORT: &str = "report";
/// The flag of `report`, and its value for the standard output.
const OUTPUT: &str = "output";
const STDOUT: &str = "-";

const REPORT_HELP: &str = "\
    The report has the status, the routes, the settings and the recent log of each process. With --cluster it has the \
    pods, Leases, Services, pools and Events too. Passwords, tokens and keys are hidden; addresses and names are not.\n\
    Exit status: 0 if the file was written, even with parts missing; otherwise 1.";

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum InspectRequest {
    Routes { target: Target, json: bool },
    Config { socket: Option<PathBuf>, json: bool },
    Report { target: Target, file: Option<PathBuf> },
}

/// Which processes are read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The one with this control socket, or else all on this node.
    Node(Option<PathBuf>),
    Cluster(Query),
}

pub(super) fn commands() -> [Clap; 3] {
    let routes = Clap::new(ROUTES)
        .about("Show the routes that each BGP peer was sent, with their attributes")
        .args(control::format_args("print the routes as JSON"))
        .args(cluster::source_args("show the routes of all nodes"))
        .after_help(control::EXIT_STATUS_HELP);
    let config = Clap::new(CONFIG)
        .about("Show the settings that this node runs with, without secrets")
        .args(control::format_args("print the settings as JSON"))
        .after_help(control::EXIT_STATUS_HELP);
    let output =
        Arg::new(OUTPUT).short('o').long(OUTPUT).value_name("FILE").value_parser(clap::value_parser!(PathBuf)).help(
            "new file to write, or - for the standard output [default: vipcast-report-NAME-TIME.txt; - in a pod]",
        );
    let report = Clap::new(REPORT)
        .about("Write a file without secrets, to attach to a bug report")
        .arg(output)
        .args(cluster::source_args("report on all nodes, and on the objects in the Kubernetes API"))
        .after_help(REPORT_HELP);
    [routes, config, report].map(|command| command.arg(control::socket_arg()))
}

/// `None` for any other subcommand.
pub(super) fn request(global: &ArgMatches) -> Option<InspectRequest> {
    let (name, matches) = global.subcommand()?;
    match name {
        ROUTES => Some(InspectRequest::Routes { target: target(global, matches), json: control::wants_json(matches) }),
        CONFIG => {
            let socket = control::socket(global, matches);
            Some(InspectRequest::Config { socket, json: control::wants_json(matches) })
        }
        REPORT => {
            Some(InspectRequest::Report { target: target(global, matches), file: matches.get_one(OUTPUT).cloned() })
        }
        _ => None,
    }
}

fn target(global: &ArgMatches, matches: &ArgMatches) -> Target {
    match cluster::query(global, matches) {
        Some(query) => Target::Cluster(query),
        None => Target::Node(control::socket(global, matches)),
    }
}

pub(super) fn run(request: InspectRequest) -> ExitCode {
    match request {
        InspectRequest::Routes { target: Target::Node(socket), json } => {
            read_node(socket, &caller(), read_status).map_or_else(fail, |reading| print_node_routes(reading, json))
        }
        InspectRequest::Routes { target: Target::Cluster(query), json } => {
            cluster::with_reader(query, async |reader| {
                let statuses = reader.read_statuses().await?;
                if statuses.reachable.is_empty() {
                    return Ok(fail(format_args!("no node is reachable: {}", statuses.warnings.join("; "))));
                }
                Ok(print_routes(&Routes::new(&statuses.reachable, &statuses.warnings), json))
            })
        }
        InspectRequest::Config { socket, json } => {
            read_node(socket, &caller(), client::settings).map_or_else(fail, |reading| print_settings(reading, json))
        }
        InspectRequest::Report { target: Target::Node(socket), file } => {
            read_node(socket, &caller(), read_status).map_or_else(fail, |reading| save_node_report(reading, file))
        }
        InspectRequest::Report { target: Target::Cluster(query), file } => {
            cluster::with_reader(query, async |reader| Ok(save_report(&reader.report().await?, "cluster", file)))
        }
    }
}

fn read_status(socket: &Path) -> Result<NodeStatus, client::Error> {
    client::send(socket, &Request::new(Command::Status))
}

fn print_json(document: &impl Serialize) -> ExitCode {
    serde_json::to_string_pretty(document).map_or_else(fail, |text| print(&(escape_json(&text) + "\n")))
}

fn print_routes(routes: &Routes<'_>, json: bool) -> ExitCode {
    if json { print_json(routes) } else { print(&routes.render()) }
}

/// As with `status`, a running process that fails to respond fails the command.
fn print_node_routes(Reading { responses, notes, errors }: Reading<NodeStatus>, json: bool) -> ExitCode {
    let warnings = [notes.as_slice(), &errors].concat();
    let code = print_routes(&Routes::new(responses.iter().map(|(_, status)| status), &warnings), json);
    if errors.is_empty() { code } else { fail(errors.join("; ")) }
}

/// The JSON output of `config`, which has the same form for any number of processes.
#[derive(Serialize)]
struct SettingsDocument<'a> {
    processes: Vec<ProcessSettings<'a>>,
}

#[derive(Serialize)]
struct ProcessSettings<'a> {
    control_socket: String,
    #[serde(flatten)]
    settings: &'a RunningSettings,
}

fn print_settings(Reading { responses, notes, errors }: Reading<RunningSettings>, json: bool) -> ExitCode {
    let processes = responses
        .iter()
        .map(|(socket, settings)| ProcessSettings { control_socket: socket.display().to_string(), settings });
    let code = match responses.as_slice() {
        _ if json => print_json(&SettingsDocument { processes: processes.collect() }),
        [(_, settings)] => print(&settings.render()),
        _ => {
            let sections =
                processes.map(|process| format!("{}:\n{}", escape(&process.control_socket), process.settings.render()));
            print(&sections.collect::<Vec<_>>().join("\n"))
        }
    };
    for note in notes {
        report(note);
    }
    if errors.is_empty() { code } else { fail(errors.join("; ")) }
}

fn save_node_report(Reading { responses, notes, errors }: Reading<NodeStatus>, file: Option<PathBuf>) -> ExitCode {
    let mut content = BugReport::default();
    for reason in notes.iter().chain(&errors) {
        content.omit(reason);
    }
    content.add_text("host", &facts::describe_host());
    for (socket, status) in &responses {
        let process = format!("{} at {}", status.node, socket.display());
        match client::settings(socket) {
            Ok(settings) => {
                content.add_text(&format!("settings of {process}"), &settings.render());
                content.add_objects(&format!("settings of {process} as JSON"), [settings]);
            }
            Err(error) => content.omit(format_args!("no settings: {error}")),
        }
        match client::recent_log(socket) {
            Ok(lines) => content.add_log(&format!("log of {process}"), lines.iter().map(String::as_str)),
            Err(error) => content.omit(format_args!("no log: {error}")),
        }
        content.add_status(&process, status);
    }
    let node = responses.first().map(|(_, status)| status.node.as_str());
    save_report(&content, node.unwrap_or_default(), file)
}

/// Writes the report on `subject`, which is a node's name or `cluster`.
fn save_report(content: &BugReport, subject: &str, file: Option<PathBuf>) -> ExitCode {
    let time = Utc(wall()).to_string();
    let text = content.render(&format!("Report on {} at {time}, written by:\n{}", escape(subject), version()));
    for reason in content.omissions() {
        report(format_args!("not in the report: {reason}"));
    }

    let path = match file {
        Some(path) if path.as_os_str() == STDOUT => return print(&text),
        Some(path) => path,
        // The image has no program that could copy a file out of the pod.
        None if is_in_image() => return print(&text),
        None => default_file(subject, &time),
    };
    let name = escape(&path.to_string_lossy());
    match create_file(&path, &text) {
        Ok(()) => print(&format!("wrote {name}; it has no secrets, but it has addresses and names\n")),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            fail(format_args!("{name} exists; remove it, or name another file with --{OUTPUT}"))
        }
        Err(error) => fail(format_args!("failed to write {name}: {error}; name another file with --{OUTPUT}")),
    }
}

/// `time` is in RFC 3339. Colons are omitted, because scp and tar would take the text before one for a host.
fn default_file(subject: &str, time: &str) -> PathBuf {
    let subject = subject.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    format!("vipcast-report-{subject}-{}.txt", time.replace(['-', ':'], "")).into()
}

/// Never replaces a file, and leaves no partial one.
fn create_file(path: &Path, text: &str) -> io::Result<()> {
    let result = File::create_new(path)?.write_all(text.as_bytes());
    if result.is_err() {
        let _ = std::fs::remove_file(path);
    }
    result
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::commands::cli::args::{Action, parse};
    use crate::daemon::control::protocol::Response;
    use crate::daemon::testing::{Dir, respond, serve, status};

    fn parsed(line: &str) -> Result<InspectRequest, String> {
        match parse(line.split(' ').map(OsString::from)) {
            Ok(Action::Inspect(request)) => Ok(request),
            Ok(_) => panic!("{line} is another command"),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn the_flags_select_the_processes_and_the_output() {
        let routes = InspectRequest::Routes { target: Target::Node(None), json: true };
        assert_eq!(parsed("vipcast routes -o json"), Ok(routes));
        let config = InspectRequest::Config { socket: Some("/s".into()), json: false };
        assert_eq!(parsed("vipcast --controlSocket /s config"), Ok(config));
        let report = InspectRequest::Report { target: Target::Node(Some("/s".into())), file: Some("-".into()) };
        assert_eq!(parsed("vipcast report -o - --controlSocket /s"), Ok(report));

        for (line, expected) in [
            ("vipcast routes --context lab", "--cluster"),
            ("vipcast report --cluster --controlSocket /s", "cannot be used with"),
            ("vipcast config n1", "takes no node name"),
        ] {
            assert!(parsed(line).unwrap_err().contains(expected), "{line}");
        }
    }

    #[test]
    fn the_plugin_implies_the_cluster() {
        for (plugin, command) in [
            ("routes --json", "routes --cluster --json"),
            ("-n routes report -o status", "report --cluster -n routes -o status"),
        ] {
            let expected = parsed(&format!("vipcast {command}")).unwrap();
            assert_eq!(parsed(&format!("kubectl-vipcast {plugin}")), Ok(expected), "{plugin}");
        }
    }

    #[test]
    fn a_report_stays_in_its_directory_and_replaces_no_file() {
        let name = default_file("../n1", "2027-01-05T21:14:47.123Z");
        assert_eq!(name, Path::new("vipcast-report-..-n1-20270105T211447.123Z.txt"));

        let dir = Dir::new("report");
        let path = dir.0.join(name);
        create_file(&path, "first").unwrap();
        assert_eq!(create_file(&path, "second").unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "first");
    }

    #[test]
    fn the_report_of_a_node_omits_foreign_log_lines_and_names_what_it_lacks() {
        let dir = Dir::new("node-report");
        let socket = serve(&dir, "a.sock", 2, |request, stream| {
            let log = Response::RecentLog(vec!["vipcast: own line".to_owned(), "password=Sesame".to_owned()]);
            let wants_log = request.unwrap().command == Command::RecentLog;
            respond(stream, &if wants_log { log } else { Response::Error("read".to_owned()) });
        });
        let file = dir.0.join("report.txt");
        let reading = Reading {
            responses: vec![(socket, status("fit"))],
            notes: Vec::new(),
            errors: vec!["b is hung".to_owned()],
        };
        assert_eq!(save_node_report(reading, Some(file.clone())), ExitCode::SUCCESS);

        let text = std::fs::read_to_string(&file).unwrap();
        let parts = ["b is hung\nno settings: failed to read\n", "vipcast: own line", "status of n1", "Sesame"];
        assert_eq!(parts.map(|part| text.contains(part)), [true, true, true, false], "{text}");
        assert_eq!(save_report(&BugReport::default(), "n1", Some(file)), ExitCode::FAILURE);
    }
}
