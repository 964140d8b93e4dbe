//! The command-line interface: turns arguments and the environment into a configuration and runs the subcommand.
//!
//! The only place that reads arguments and environment.

pub(crate) mod args;
mod cluster;
mod completion;
pub(crate) mod control;
mod facts;
mod file;
mod inspect;
mod install;
mod invocation;
mod man;
pub(crate) mod manifest;
mod processes;

use std::io::{IsTerminal as _, Write as _, stderr, stdout};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::commands::preflight::{Layout, PreflightReport};
use crate::daemon::reload::ConfigLoader;
use crate::daemon::status::document::BUILD;
use crate::daemon::{app, telemetry};
use vipcast_base::text::escape;
use vipcast_runtime::sandbox;
use vipcast_settings::options::{METAL_KEY_FILE, PROVIDER_CONFIG};
use vipcast_settings::{Checked, Config, ConfigErrors, Diagnostic, RuntimeInputs, describe_outages, schema};

use args::{Action, CheckFlags, DaemonArgs, Flags};
use control::{Caller, ControlRequest, DrainFlags, Outcome};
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
        Action::Install(request) => install::run(&request),
        Action::Manifest(request, flags) => print_manifest(request, flags),
        Action::Cluster(request) => cluster::run(request),
        Action::Control(request, flags) => run_control(&request, flags),
        Action::Probe(request) => run_probe(&request),
        Action::Inspect(request) => inspect::run(request),
        Action::ManPages(directory) => match man::write_pages(args::command(), &directory) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => fail(format_args!("failed to write into {}: {error}", directory.display())),
        },
    }
}

fn caller() -> Caller {
    Caller { socket_variable: socket_variable(), is_in_image: is_in_image() }
}

fn run_probe(request: &ControlRequest) -> ExitCode {
    match control::probe(request, &caller()) {
        Ok(outcome) if outcome.errors.is_empty() => ExitCode::SUCCESS,
        Ok(outcome) => fail(outcome.errors.join("; ")),
        Err(error) => fail(error),
    }
}

fn run_control(request: &ControlRequest, DrainFlags { wait, is_forced }: DrainFlags) -> ExitCode {
    let caller = caller();
    if !is_forced && let Err(error) = control::check_drain(request, &caller) {
        return fail(error);
    }
    let Outcome { text, notes, errors } = match control::send(request, &caller) {
        Ok(outcome) => outcome,
        Err(error) => return fail(error),
    };
    let code = print(&text);
    for message in notes.iter().chain(&errors) {
        report(message);
    }
    if !errors.is_empty() {
        return ExitCode::FAILURE;
    }
    match wait.map(|wait| control::wait_for_connections(request, &caller, wait, |note| report(note))) {
        Some(Ok(line)) => print(line),
        Some(Err(error)) => fail(error),
        None => code,
    }
}

/// Whether this process runs in vipcast's container rather than on the host.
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

/// The version output, in kube-vip's format, followed by the date of the commit.
fn version() -> String {
    let version = env!("CARGO_PKG_VERSION");
    let date = option_env!("VIPCAST_COMMIT_DATE").filter(|date| !date.is_empty()).unwrap_or("unknown");
    format!("vipcast Release Information\nVersion:  {version}\nBuild:    {BUILD}\nDate:     {date}\n")
}

/// Generates a manifest. Only YAML goes to stdout; messages go to stderr.
fn print_manifest(request: ManifestRequest, flags: Flags) -> ExitCode {
    match generate_manifest(request, flags) {
        Ok(manifest) => {
            let _ = stderr().write_all(manifest.comments().as_bytes());
            let code = print(&manifest.yaml);
            if manifest.can_start() { code } else { ExitCode::FAILURE }
        }
        Err(ConfigErrors(errors)) => {
            for error in errors {
                report(error);
            }
            ExitCode::FAILURE
        }
    }
}

fn generate_manifest(request: ManifestRequest, flags: Flags) -> Result<Manifest, ConfigErrors> {
    #[expect(clippy::disallowed_methods, reason = "this is where the environment is read, once")]
    let password_variable = std::env::var_os(manifest::PASSWORD_VARIABLE).unwrap_or_default();
    let request = request.with_password_variable(&password_variable.to_string_lossy())?;
    manifest::generate(&request, flags, environment()?, &file::read)
}

/// Validates the configuration, starts logging, and runs the daemon until it shuts down.
fn run_daemon(args: DaemonArgs) -> Result<ExitCode, ConfigErrors> {
    let invocation = Invocation::new(args)?;
    let Checked { config, warnings, notes } = invocation.read(&RuntimeInputs::default())?;

    telemetry::init(config.log);
    if let Err(error) = telemetry::write_in_background() {
        return Ok(fail(format_args!("failed to start the log writer: {error}")));
    }
    for Diagnostic { subject, text } in warnings {
        tracing::warn!(option = subject, event = "config_warning", "{text}");
    }
    for Diagnostic { subject, text } in notes {
        tracing::debug!(option = subject, event = "config_note", "{text}");
    }

    // Each reload builds the configuration again from the same flags and variables.
    let file = invocation.raw.file_path().map(Path::to_path_buf);
    let token_files = [&METAL_KEY_FILE, &PROVIDER_CONFIG].map(|spec| PathBuf::from(invocation.raw.get(spec).text));
    let loader = ConfigLoader::new(move |inputs| invocation.read(inputs));
    let code = app::run(config, loader.with_file(file).with_token_files(token_files.into()), own_command());
    telemetry::flush();
    Ok(code)
}

/// This process's command line. With `/proc/self/exe` as the program, `ps` and `pkill` would know it as `exe`.
fn own_command() -> Command {
    let mut arguments = std::env::args_os();
    let mut command = Command::new(std::env::current_exe().unwrap_or_default());
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    command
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

/// Runs `check`: prints the outage estimates of a setup that works, the findings and the verdict.
fn run_preflight(args: DaemonArgs, flags: CheckFlags) -> ExitCode {
    if !flags.offline && sandbox::is_outside_installed_unit() {
        report(
            "this ignores the settings and the sandbox of vipcast.service; to check those, run `sudo vipcast-check`",
        );
    }
    let checked = Invocation::new(args).and_then(|invocation| invocation.read_for_check(flags.offline));
    let (results, outages) = match checked {
        Ok(checked) => (preflight_results(&checked, flags), outage_section(&checked.config)),
        // A script that reads JSON gets a document even for an invalid configuration.
        Err(errors) if flags.json => (PreflightReport::from_errors(&errors), String::new()),
        Err(errors) => return report_errors(&errors),
    };

    let layout = if stdout().is_terminal() { Layout::Wrapped } else { Layout::Lines };
    let text = if flags.json { results.json() } else { results.text(layout, &outages, flags.fix_hints) };
    if print(&text) != ExitCode::SUCCESS {
        return ExitCode::FAILURE;
    }
    ExitCode::from(results.exit_code())
}

/// The findings of the validation and, unless `--offline` is set, those of the host, router and API checks.
fn preflight_results(Checked { config, warnings, notes }: &Checked, flags: CheckFlags) -> PreflightReport {
    let results = PreflightReport::from_findings(warnings, notes).with_priority_and_hooks(config, flags.offline);
    if flags.offline { results } else { results.run_checks(config) }
}

/// The outage estimates. They follow from the mode flags, so there are none if MetalLB's objects define every address.
fn outage_section(config: &Config) -> String {
    if config.metallb_namespace.is_some() && config.vips.is_empty() {
        return String::new();
    }
    describe_outages(config)
}

fn report_errors(errors: &ConfigErrors) -> ExitCode {
    let _ = stderr().write_all(error_report(errors).as_bytes());
    ExitCode::FAILURE
}

/// One line per configuration error, and a summary.
fn error_report(ConfigErrors(errors): &ConfigErrors) -> String {
    let mut text: String = errors.iter().map(|error| format!("vipcast: {error}\n")).collect();
    let count = if errors.len() == 1 { "1 error".to_owned() } else { format!("{} errors", errors.len()) };
    text.push_str(&format!("vipcast: {count} in the configuration, nothing was changed; see vipcast help manager\n"));
    text
}

#[cfg(test)]
mod tests;
