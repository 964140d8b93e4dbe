//! The command-line interface: turns arguments and the environment into a configuration and runs the subcommand.
//!
//! The only place that reads arguments and environment.

mod args;
mod cluster;
mod completion;
mod control;
mod facts;
mod file;
mod manifest;

use std::ffi::OsString;
use std::io::{Write as _, stderr, stdout};
use std::path::Path;
use std::process::ExitCode;

use crate::base::text::escape;
use crate::commands::preflight::PreflightReport;
use crate::daemon::reload::ConfigLoader;
use crate::daemon::status::document::BUILD;
use crate::settings::options::{KUBERNETES_ADDRESS, OPTIONS, Spec, named};
use crate::settings::{
    Checked, Command, Facts, Features, Finding, Learned, Mistakes, RawConfig, check, describe_outages, meant_by, schema,
};

pub use args::{CheckFlags, Request, parse};
pub use control::{ControlRequest, Operation};
pub use manifest::Wanted;

/// The program's entry point. Exits with 1 for invalid options and with 0 for help.
pub fn main() -> ExitCode {
    let (request, warning) = match args::parse_all(std::env::args_os()) {
        Ok(args::Parsed::Cluster(wanted)) => return cluster::run(wanted),
        Ok(args::Parsed::Request(request, warning)) => (Ok(request), warning),
        Err(text) => (Err(text), None),
    };
    match request {
        Ok(Request::Print(text)) => print(&text),
        Ok(Request::Version) => print(&version()),
        Ok(Request::Schema) => print(&schema()),
        Ok(Request::Run(command, flags)) => run(words(command, flags, warning)),
        Ok(Request::Manifest(wanted, flags)) => manifest(&wanted, flags),
        Ok(Request::Check(flags, form)) => inspect(words(Command::Manager, flags, warning), form),
        Ok(Request::ControlRequest(send)) => match control::send(&send, socket_variable().as_deref()) {
            Ok(text) => print(&text),
            Err(text) => {
                report(text);
                ExitCode::FAILURE
            }
        },
        Err(text) => {
            let _ = stderr().write_all(text.as_bytes());
            ExitCode::FAILURE
        }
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
fn manifest(wanted: &Wanted, flags: Vec<(&'static Spec, String)>) -> ExitCode {
    #[expect(clippy::disallowed_methods, reason = "this is where the environment is read, once")]
    let environment = std::env::vars_os();
    match variables(environment).and_then(|variables| manifest::generate(wanted, flags, variables, &file::read)) {
        Ok(manifest::Printed { yaml, notes }) => {
            for note in notes {
                let _ = writeln!(stderr(), "vipcast: {note}");
            }
            print(&yaml)
        }
        Err(Mistakes(errors)) => {
            for error in errors {
                report(error);
            }
            ExitCode::FAILURE
        }
    }
}

fn run(words: Result<Invocation, Mistakes>) -> ExitCode {
    let read = words.and_then(|words| {
        let (checked, raw) = words.read(&Learned::default())?;
        let features = Features::read(&raw, &checked.config);
        Ok((words, checked, features))
    });
    match read {
        Ok((words, Checked { config, warnings, notes }, features)) => {
            crate::daemon::telemetry::init(config.log);
            if let Err(error) = crate::daemon::telemetry::write_in_background() {
                report(format_args!("failed to start the log writer: {error}"));
                return ExitCode::FAILURE;
            }
            for Finding { subject, text } in warnings {
                tracing::warn!(option = subject, event = "config_warning", "{text}");
            }
            for Finding { subject, text } in notes {
                tracing::debug!(option = subject, event = "config_note", "{text}");
            }
            let file = words.raw.file_path().map(Path::to_path_buf);
            let remake = ConfigLoader::with_features(features, move |learned| words.read(learned)).with_file(file);
            let code = crate::daemon::app::run(config, remake);
            crate::daemon::telemetry::flush();
            code
        }
        Err(errors) => report_errors(&errors),
    }
}

/// The flags and variables that the process started with.
struct Invocation {
    command: Command,
    raw: RawConfig,
}

/// Combines the flags with the environment.
fn words(
    command: Command,
    flags: Vec<(&'static Spec, String)>,
    warning: Option<Finding>,
) -> Result<Invocation, Mistakes> {
    #[expect(clippy::disallowed_methods, reason = "this is where the environment is read, once")]
    let environment = std::env::vars_os();
    let mut raw = RawConfig::new(flags, variables(environment)?);
    if let Some(warning) = warning {
        raw.warn(warning);
    }
    Ok(Invocation { command, raw: if command == Command::Start { raw.with_file_first() } else { raw } })
}

impl Invocation {
    /// Builds the configuration from the current file and host state, with the options that it came from.
    fn read(&self, learned: &Learned) -> Result<(Checked, RawConfig), Mistakes> {
        let raw = file::merge(&self.raw, learned)?;
        Ok((self.check(&raw, &facts::read(&raw, learned))?, raw))
    }

    /// Builds the configuration for `check`, with the options that it came from. If `offline`, it is for another host,
    /// and only the configuration file must exist locally.
    fn read_for_check(&self, offline: bool) -> Result<(Checked, RawConfig), Mistakes> {
        let learned = Learned::default();
        let raw = file::merge(&self.raw, &learned)?;
        let facts = if offline { Facts::elsewhere(&raw) } else { facts::read(&raw, &learned) };
        Ok((self.check(&raw, &facts)?, raw))
    }

    fn check(&self, raw: &RawConfig, facts: &Facts) -> Result<Checked, Mistakes> {
        check(raw, self.command, facts).map(|checked| apply_kubernetes_addr(raw, checked))
    }
}

/// Passes `kubernetes_addr` to the Kubernetes client, and adds a warning if it cannot take effect.
fn apply_kubernetes_addr(raw: &RawConfig, mut checked: Checked) -> Checked {
    if let Err(text) = crate::integrations::kube::local::set_kubernetes_addr(raw.get(&KUBERNETES_ADDRESS).text) {
        checked.warnings.push(Finding { subject: raw.name(&KUBERNETES_ADDRESS), text });
    }
    checked
}

/// Runs `check`: prints the findings and, for a valid configuration, the outage estimates.
fn inspect(words: Result<Invocation, Mistakes>, form: CheckFlags) -> ExitCode {
    let checked = words.and_then(|words| words.read_for_check(form.offline));
    let (inspection, more) = match checked {
        Ok((Checked { config, warnings, notes }, raw)) => {
            let features = Features::read(&raw, &config);
            let words = PreflightReport::from_findings(&warnings, &notes).with_features(&features, form.offline);
            let inspection = if form.offline { words } else { words.look(&config) };
            (inspection, format!("\n{}", describe_outages(&config, &features)))
        }
        Err(errors) if !form.json => return report_errors(&errors),
        Err(errors) => (PreflightReport::from_errors(&errors), String::new()),
    };
    let text = match form {
        CheckFlags { json: true, .. } => inspection.json(),
        CheckFlags { fix_hints: true, .. } => inspection.table() + &more + &inspection.hints(),
        CheckFlags { .. } => inspection.table() + &more,
    };
    if print(&text) == ExitCode::SUCCESS { ExitCode::from(inspection.code()) } else { ExitCode::FAILURE }
}

fn report_errors(errors: &Mistakes) -> ExitCode {
    let _ = stderr().write_all(error_report(errors).as_bytes());
    ExitCode::FAILURE
}

/// Selects the known variables and likely misspellings of them.
fn variables(all: impl Iterator<Item = (OsString, OsString)>) -> Result<Vec<(String, String)>, Mistakes> {
    let (mut variables, mut errors) = (Vec::new(), Vec::new());
    for (name, value) in all {
        let Some(name) = name.to_str() else { continue };
        if !OPTIONS.iter().any(|spec| spec.variables.contains(&name)) && meant_by(name).is_none() {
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
    if errors.is_empty() { Ok(variables) } else { Err(Mistakes(errors)) }
}

fn error_report(Mistakes(errors): &Mistakes) -> String {
    let mut text: String = errors.iter().map(|error| format!("vipcast: {error}\n")).collect();
    let count = if errors.len() == 1 { "1 error".to_owned() } else { format!("{} errors", errors.len()) };
    text.push_str(&format!("vipcast: {count} in the configuration, nothing was changed; see vipcast help manager\n"));
    text
}

#[cfg(test)]
mod tests;
