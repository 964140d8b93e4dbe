//! The command-line interface: turns arguments and the environment into a configuration and runs the subcommand.
//!
//! The only place that reads arguments and environment.

pub(crate) mod args;
mod cluster;
mod completion;
pub(crate) mod control;
mod facts;
mod file;
mod invocation;
pub(crate) mod manifest;
mod processes;

use std::io::{Write as _, stderr, stdout};
use std::path::Path;
use std::process::ExitCode;

use crate::base::text::escape;
use crate::commands::preflight::PreflightReport;
use crate::daemon::reload::ConfigLoader;
use crate::daemon::status::document::BUILD;
use crate::daemon::{app, telemetry};
use crate::settings::{Checked, ConfigErrors, Finding, RuntimeInputs, describe_outages, schema};

use args::{Action, CheckFlags, DaemonArgs, Flags};
use control::{Caller, ControlRequest, Outcome};
use invocation::{Invocation, environment};
use manifest::{Manifest, ManifestRequest};

/// The program's entry point. Exits with 1 for invalid options and with 0 for help.
pub fn main() -> ExitCode {
    let action = match args::parse(std::env::args_os()) {
        Ok(action) => action,
        Err(error) => {
            let _ = stderr().write_all(error.to_string().as_bytes());
            return ExitCode::FAILURE;
        }
    };
    match action {
        Action::Print(text) => print(&text),
        Action::Version => print(&version()),
        Action::Schema => print(&schema()),
        Action::Run(args) => run_daemon(args).unwrap_or_else(|errors| report_errors(&errors)),
        Action::Check(args, flags) => run_preflight(args_to_check(args), flags),
        Action::Manifest(request, flags) => print_manifest(&request, flags),
        Action::Cluster(request) => cluster::run(request),
        Action::Control(request) => run_control(&request),
    }
}

fn run_control(request: &ControlRequest) -> ExitCode {
    let caller = Caller { variable: socket_variable(), is_in_image: is_in_image() };
    let Outcome { text, notes, errors } = match control::send(request, &caller) {
        Ok(outcome) => outcome,
        Err(error) => return fail(error),
    };
    let code = print(&text);
    for message in notes.iter().chain(&errors) {
        report(message);
    }
    if errors.is_empty() { code } else { ExitCode::FAILURE }
}

fn is_in_image() -> bool {
    std::env::args_os().next().is_some_and(|program| processes::is_in_image(&program))
}

/// The daemon's control socket path, if the pod's environment sets it.
fn socket_variable() -> Option<String> {
    #[expect(clippy::disallowed_methods, reason = "this is where the environment is read, once")]
    let socket = std::env::var("control_socket");
    socket.ok().filter(|path| !path.is_empty())
}

/// Prints one line on stderr.
fn report(message: impl std::fmt::Display) {
    let _ = writeln!(stderr(), "vipcast: {}", escape(&message.to_string()));
}

fn fail(error: impl std::fmt::Display) -> ExitCode {
    report(error);
    ExitCode::FAILURE
}

fn print(text: &str) -> ExitCode {
    let mut stdout = stdout();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// The version output, in kube-vip's format.
fn version() -> String {
    format!("vipcast Release Information\nVersion:  {}\nBuild:    {BUILD}\n", env!("CARGO_PKG_VERSION"))
}

/// Generates a manifest. Only YAML goes to stdout; messages go to stderr.
fn print_manifest(request: &ManifestRequest, flags: Flags) -> ExitCode {
    match environment().and_then(|variables| manifest::generate(request, flags, variables, &file::read)) {
        Ok(Manifest { yaml, notes }) => {
            for note in notes {
                let _ = writeln!(stderr(), "vipcast: {note}");
            }
            print(&yaml)
        }
        Err(ConfigErrors(errors)) => {
            for error in errors {
                report(error);
            }
            ExitCode::FAILURE
        }
    }
}

fn run_daemon(args: DaemonArgs) -> Result<ExitCode, ConfigErrors> {
    let invocation = Invocation::new(args)?;
    let Checked { config, warnings, notes } = invocation.read(&RuntimeInputs::default())?;

    telemetry::init(config.log);
    if let Err(error) = telemetry::write_in_background() {
        return Ok(fail(format_args!("failed to start the log writer: {error}")));
    }
    for Finding { subject, text } in warnings {
        tracing::warn!(option = subject, event = "config_warning", "{text}");
    }
    for Finding { subject, text } in notes {
        tracing::debug!(option = subject, event = "config_note", "{text}");
    }

    let file = invocation.raw.file_path().map(Path::to_path_buf);
    let loader = ConfigLoader::new(move |inputs| invocation.read(inputs));
    let code = app::run(config, loader.with_file(file));
    telemetry::flush();
    Ok(code)
}

/// Inside a daemon's container, `check` without options checks that daemon. `kubectl exec` passes on the daemon's
/// environment, but not its arguments.
fn args_to_check(args: DaemonArgs) -> DaemonArgs {
    if !args.flags.is_empty() || !is_in_image() {
        return args;
    }
    let Some(daemon_args) = processes::daemon_in_container(Path::new("/proc")) else { return args };
    report("checking the arguments of the daemon in this container");
    daemon_args
}

/// Runs `check`: prints the findings and, for a valid configuration, the outage estimates.
fn run_preflight(args: DaemonArgs, flags: CheckFlags) -> ExitCode {
    let checked = Invocation::new(args).and_then(|invocation| invocation.read_for_check(flags.offline));
    let mut outages = String::new();
    let report = match checked {
        Ok(Checked { config, warnings, notes }) => {
            let mut report =
                PreflightReport::from_findings(&warnings, &notes).with_priority_and_hooks(&config, flags.offline);
            if !flags.offline {
                report = report.run_checks(&config);
            }
            // The estimates follow from the mode flags, which say nothing about MetalLB's objects.
            if config.metallb_namespace.is_none() || !config.vips.is_empty() {
                outages = format!("\n{}", describe_outages(&config));
            }
            report
        }
        Err(errors) if flags.json => PreflightReport::from_errors(&errors),
        Err(errors) => return report_errors(&errors),
    };

    let text = if flags.json {
        report.json()
    } else if flags.fix_hints {
        report.table() + &outages + &report.hints()
    } else {
        report.table() + &outages
    };
    if print(&text) == ExitCode::SUCCESS { ExitCode::from(report.exit_code()) } else { ExitCode::FAILURE }
}

fn report_errors(errors: &ConfigErrors) -> ExitCode {
    let _ = stderr().write_all(error_report(errors).as_bytes());
    ExitCode::FAILURE
}

fn error_report(ConfigErrors(errors): &ConfigErrors) -> String {
    let mut text: String = errors.iter().map(|error| format!("vipcast: {error}\n")).collect();
    let count = if errors.len() == 1 { "1 error".to_owned() } else { format!("{} errors", errors.len()) };
    text.push_str(&format!("vipcast: {count} in the configuration, nothing was changed; see vipcast help manager\n"));
    text
}

#[cfg(test)]
mod tests;
