//! The command-line interface: turns arguments and the environment into a configuration and runs the subcommand.
//!
//! The only place that reads arguments and environment.

pub(crate) mod args;
mod cluster;
mod completion;
pub(crate) mod control;
mod facts;
mod file;
pub(crate) mod manifest;

use std::ffi::OsString;
use std::io::{Write as _, stderr, stdout};
use std::path::Path;
use std::process::ExitCode;

use crate::base::text::escape;
use crate::commands::preflight::PreflightReport;
use crate::daemon::reload::{ConfigLoader, LoadedConfig};
use crate::daemon::status::document::BUILD;
use crate::daemon::{app, telemetry};
use crate::settings::options::{KUBERNETES_ADDRESS, OPTIONS, Spec, named};
use crate::settings::{
    Checked, Command, ConfigErrors, Features, Finding, HostFacts, RawConfig, RuntimeInputs, check, describe_outages,
    intended_variable, schema,
};

use args::{Action, CheckFlags, DaemonArgs, Flags};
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
        Action::Check(args, flags) => run_preflight(args, flags),
        Action::Manifest(request, flags) => print_manifest(&request, flags),
        Action::Cluster(request) => cluster::run(request),
        Action::Control(request) => match control::send(&request, socket_variable().as_deref()) {
            Ok(text) => print(&text),
            Err(error) => fail(error),
        },
    }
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
    match stdout().write_all(text.as_bytes()).and_then(|()| stdout().flush()) {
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
    let (checked, raw) = invocation.read(&RuntimeInputs::default())?;
    let Checked { config, warnings, notes } = checked;
    let features = Features::read(&raw, &config);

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
    let loader = ConfigLoader::from_source(features, move |learned| {
        let (checked, options) = invocation.read(learned)?;
        Ok(LoadedConfig { checked, options: Some(options) })
    });
    let code = app::run(config, loader.with_file(file));
    telemetry::flush();
    Ok(code)
}

/// The flags and variables that the process started with.
struct Invocation {
    command: Command,
    raw: RawConfig,
}

impl Invocation {
    /// Combines the flags with the environment.
    fn new(DaemonArgs { command, flags, warning }: DaemonArgs) -> Result<Self, ConfigErrors> {
        let mut raw = RawConfig::new(flags, environment()?);
        if let Some(warning) = warning {
            raw.warn(warning);
        }
        if command == Command::Start {
            raw = raw.with_file_first();
        }
        Ok(Self { command, raw })
    }

    /// Builds the configuration from the current file and host state, with the options that it came from.
    fn read(&self, learned: &RuntimeInputs) -> Result<(Checked, RawConfig), ConfigErrors> {
        let raw = file::merge(&self.raw, learned)?;
        let facts = facts::read(&raw, learned);
        let checked = self.check(&raw, &facts)?;
        Ok((checked, raw))
    }

    /// Builds the configuration for `check`, with the options that it came from. If `offline`, it is for another host,
    /// and only the configuration file must exist locally.
    fn read_for_check(&self, offline: bool) -> Result<(Checked, RawConfig), ConfigErrors> {
        let learned = RuntimeInputs::default();
        let raw = file::merge(&self.raw, &learned)?;
        let facts = if offline { HostFacts::elsewhere(&raw) } else { facts::read(&raw, &learned) };
        let checked = self.check(&raw, &facts)?;
        Ok((checked, raw))
    }

    fn check(&self, raw: &RawConfig, facts: &HostFacts) -> Result<Checked, ConfigErrors> {
        check(raw, self.command, facts).map(|checked| apply_kubernetes_addr(raw, checked))
    }
}

/// Passes `kubernetes_addr` to the Kubernetes client, and adds a warning if it cannot take effect.
fn apply_kubernetes_addr(raw: &RawConfig, mut checked: Checked) -> Checked {
    if let Err(error) = crate::integrations::kube::local::set_kubernetes_addr(raw.get(&KUBERNETES_ADDRESS).text) {
        checked.warnings.push(Finding { subject: raw.name(&KUBERNETES_ADDRESS), text: error.to_string() });
    }
    checked
}

/// Runs `check`: prints the findings and, for a valid configuration, the outage estimates.
fn run_preflight(args: DaemonArgs, flags: CheckFlags) -> ExitCode {
    let checked = Invocation::new(args).and_then(|invocation| invocation.read_for_check(flags.offline));
    let (report, outages) = match checked {
        Ok((Checked { config, warnings, notes }, raw)) => {
            let features = Features::read(&raw, &config);
            let mut report = PreflightReport::from_findings(&warnings, &notes).with_features(&features, flags.offline);
            if !flags.offline {
                report = report.run_checks(&config);
            }
            (report, format!("\n{}", describe_outages(&config, &features)))
        }
        Err(errors) if flags.json => (PreflightReport::from_errors(&errors), String::new()),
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

fn environment() -> Result<Vec<(String, String)>, ConfigErrors> {
    #[expect(clippy::disallowed_methods, reason = "this is where the environment is read, once")]
    let all = std::env::vars_os();
    variables(all)
}

/// Selects the known variables and likely misspellings of them.
fn variables(all: impl Iterator<Item = (OsString, OsString)>) -> Result<Vec<(String, String)>, ConfigErrors> {
    let mut variables = Vec::new();
    let mut errors = Vec::new();
    for (name, value) in all {
        let Some(name) = name.to_str() else { continue };
        if !OPTIONS.iter().any(|spec| spec.variables.contains(&name)) && intended_variable(name).is_none() {
            continue;
        }
        match value.into_string() {
            Ok(value) => variables.push((name.to_owned(), value)),
            Err(value) if !named(name).is_some_and(Spec::is_shown) => {
                variables.push((name.to_owned(), value.to_string_lossy().into_owned()));
            }
            Err(_) => errors.push(Finding { subject: name.to_owned(), text: "the value is not UTF-8".to_owned() }),
        }
    }
    if errors.is_empty() { Ok(variables) } else { Err(ConfigErrors(errors)) }
}

fn error_report(ConfigErrors(errors): &ConfigErrors) -> String {
    let mut text: String = errors.iter().map(|error| format!("vipcast: {error}\n")).collect();
    let count = if errors.len() == 1 { "1 error".to_owned() } else { format!("{} errors", errors.len()) };
    text.push_str(&format!("vipcast: {count} in the configuration, nothing was changed; see vipcast help manager\n"));
    text
}

#[cfg(test)]
mod tests;
