//! Parses the command line into an [`Action`]. [`definition`] declares what clap accepts, and [`usage_error`] explains
//! what it rejects.

mod definition;
mod usage_error;

use std::ffi::OsString;

use clap::ArgMatches;
use clap::error::ErrorKind;

use super::cluster::{self, ClusterRequest};
use super::completion;
use super::control::{self, ControlRequest};
use super::manifest::{self, ManifestRequest, crds, viewer};
use crate::settings::options::{ARP_TAKE, OPTIONS, SINGLE_NODE, Spec};
use crate::settings::{Command, Finding, compatibility, reference};
pub(super) use definition::global_options;
use definition::{FIX_HINTS, JSON, OFFLINE, PAGE, POSITIONAL, SHELL, command};
use usage_error::UsageError;

/// The flags of `check`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckFlags {
    /// Print only JSON.
    pub json: bool,
    /// Also print commands that fix the problems.
    pub fix_hints: bool,
    /// Validate only the configuration, skipping the host, router and API checks.
    pub offline: bool,
}

/// Daemon options with their values, in command-line order.
pub(crate) type Flags = Vec<(&'static Spec, String)>;

/// What the command line requests.
pub(crate) enum Action {
    /// Print this text.
    Print(String),
    Version,
    /// Print the JSON schema of configuration files.
    Schema,
    /// Run the daemon.
    Run(DaemonArgs),
    /// Validate the configuration and run the preflight checks.
    Check(DaemonArgs, CheckFlags),
    /// Send a request to the running daemon.
    Control(ControlRequest, Option<control::ConnectionWait>),
    /// Query all nodes.
    Cluster(ClusterRequest),
    Manifest(ManifestRequest, Flags),
}

/// The command line of the daemon, which `check` also accepts.
pub(crate) struct DaemonArgs {
    pub(crate) command: Command,
    pub(crate) flags: Flags,
    /// Set if positional arguments were ignored.
    pub(crate) warning: Option<Finding>,
}

/// Parses a command line that starts with the program name. A second program path is skipped, because old kube-vip
/// manifests pass `/kube-vip` twice.
pub(crate) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Action, UsageError> {
    let mut args: Vec<OsString> = args.into_iter().collect();
    if args.get(1).is_some_and(|arg| arg == "/kube-vip" || arg == "/vipcast") {
        args.remove(1);
    }
    cluster::adapt_plugin(&mut args);

    let matches = match command().try_get_matches_from(&args) {
        Ok(matches) => matches,
        Err(error) if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
            return Ok(Action::Print(error.to_string()));
        }
        Err(error) => {
            // The error does not name the subcommand, so parse again as far as possible.
            let partial = command().ignore_errors(true).try_get_matches_from(&args).unwrap_or_default();
            return Err(UsageError::new(error, partial.subcommand_name()));
        }
    };
    if matches.subcommand().is_none() && daemon_flags(&matches).next().is_some() {
        return Err(UsageError::NoCommand);
    }
    // `--flag false` enables the flag and leaves a positional argument. That is usually worth only a warning.
    if positional_warning(&matches).is_some()
        && let Some(flag) = find_unsafe_switch(&matches)
    {
        return Err(UsageError::DetachedValue { flag });
    }
    Ok(select_action(&matches))
}

/// An enabled switch that can give an address two owners, and so must not be enabled by a mistaken `--flag false`.
fn find_unsafe_switch(matches: &ArgMatches) -> Option<&'static str> {
    let (_, sub_matches) = matches.subcommand()?;
    let enabled = daemon_flags(sub_matches).filter(|(_, value)| value == "true");
    enabled.map(|(spec, _)| spec.flag).find(|flag| [SINGLE_NODE.flag, ARP_TAKE.flag].contains(flag))
}

/// The warning about positional arguments of the daemon, if there are any.
fn positional_warning(matches: &ArgMatches) -> Option<Finding> {
    let (_, sub_matches) = matches.subcommand()?;
    // Only the subcommands of the daemon define this argument.
    let Ok(Some(positionals)) = sub_matches.try_get_many::<String>(POSITIONAL) else { return None };
    let count = positionals.count();
    let text = format!(
        "{count} ignored (not shown, in case of a password); write booleans as --flag=false, because \"--flag false\" \
         enables the flag, and write lists without spaces"
    );
    Some(Finding { subject: "positional arguments".to_owned(), text })
}

fn daemon_args(command: Command, global: &ArgMatches, sub_matches: &ArgMatches) -> DaemonArgs {
    // As in kube-vip, flags may also precede the subcommand.
    let flags = daemon_flags(global).chain(daemon_flags(sub_matches)).collect();
    DaemonArgs { command, flags, warning: positional_warning(global) }
}

fn select_action(matches: &ArgMatches) -> Action {
    if let Some(request) = cluster::request(matches) {
        return Action::Cluster(request);
    }
    if let Some(request) = control::request(matches) {
        return Action::Control(request, control::connection_wait(matches));
    }

    match matches.subcommand() {
        Some(("manager", sub_matches)) => Action::Run(daemon_args(Command::Manager, matches, sub_matches)),
        Some(("start", sub_matches)) => Action::Run(daemon_args(Command::Start, matches, sub_matches)),
        Some(("service", sub_matches)) => Action::Run(daemon_args(Command::Service, matches, sub_matches)),
        Some(("check", sub_matches)) => {
            Action::Check(daemon_args(Command::Manager, matches, sub_matches), check_flags(sub_matches))
        }
        Some((name @ ("manifest" | "kubeadm" | "sample"), sub_matches)) => manifest_action(name, matches, sub_matches),
        Some(("version", _)) => Action::Version,
        Some(("schema", _)) => Action::Schema,
        Some(("reference", sub_matches)) => Action::Print(reference_page(sub_matches)),
        Some(("completion", sub_matches)) => match sub_matches.get_one(SHELL) {
            Some(&shell) => Action::Print(completion::script(shell, &command())),
            None => help_action(),
        },
        // clap has rejected unknown subcommands, so there is none.
        Some(_) | None => help_action(),
    }
}

fn check_flags(sub_matches: &ArgMatches) -> CheckFlags {
    CheckFlags {
        json: sub_matches.get_flag(JSON),
        fix_hints: sub_matches.get_flag(FIX_HINTS),
        offline: sub_matches.get_flag(OFFLINE),
    }
}

fn manifest_action(name: &str, global: &ArgMatches, sub_matches: &ArgMatches) -> Action {
    if let Some((viewer::NAME, viewer_matches)) = sub_matches.subcommand() {
        return Action::Print(viewer::generate(viewer_matches));
    }
    if sub_matches.subcommand_name() == Some(crds::NAME) {
        return Action::Print(crds::generate());
    }

    let Some((request, levels)) = manifest::request(name, sub_matches) else {
        return help_action();
    };
    let levels = [global].into_iter().chain(levels);
    Action::Manifest(request, levels.flat_map(daemon_flags).collect())
}

fn reference_page(sub_matches: &ArgMatches) -> String {
    match sub_matches.get_one::<String>(PAGE).map(String::as_str) {
        Some("compatibility") => compatibility(),
        Some(_) | None => reference(),
    }
}

fn help_action() -> Action {
    Action::Print(command().render_help().to_string())
}

/// The daemon options at one level of the command line.
fn daemon_flags(matches: &ArgMatches) -> impl Iterator<Item = (&'static Spec, String)> {
    OPTIONS.iter().flat_map(|&spec| {
        // Not every subcommand defines every flag.
        let values = matches.try_get_many::<String>(spec.flag).unwrap_or_default();
        values.into_iter().flatten().map(move |value| (spec, value.clone()))
    })
}
