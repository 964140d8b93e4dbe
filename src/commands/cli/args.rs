//! Parses the command line into an [`Action`], and explains what it rejects.
//!
//! The clap definition generates the flags of the daemon from the option table. [`UsageError`] replaces clap's own
//! messages, because they quote the offending argument, which may be part of a password.

mod examples;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command as Clap};

use super::cluster::{self, ClusterRequest};
use super::completion::{self, Shell};
use super::control::{self, ControlRequest};
use super::inspect::{self, InspectRequest};
use super::install::{self, InstallRequest};
use super::man;
use super::manifest::{self, ManifestRequest, crds, viewer};
use crate::daemon::checks::catalog;
use vipcast_base::text::escape;
use vipcast_settings::options::{ARP_TAKE, Group, Kind, OPTIONS, SINGLE_NODE, Spec};
use vipcast_settings::{Command, Diagnostic, compatibility, describe_invisible, distance, reference};

/// The argument of `reference`.
const PAGE: &str = "page";
/// The argument of `completion`.
const SHELL: &str = "shell";
/// The flags of `check`.
const JSON: &str = "json";
const OFFLINE: &str = "offline";
const FIX_HINTS: &str = "fix-hints";
/// Collects the positional arguments of the daemon, which kube-vip ignores.
const POSITIONAL: &str = "positional";

/// The options that `-h` lists, each with a one-line summary.
const COMMON_OPTIONS: &[(&str, &str)] = &[
    ("address", "control-plane VIPs: IP addresses or DNS names"),
    ("interface", "interface to bind the VIPs to"),
    ("bgp", "advertise the VIPs over BGP"),
    ("localAS", "local AS number"),
    ("bgppeers", "BGP peers as host:AS, separated by commas"),
    ("arp", "announce the VIPs with gratuitous ARP and NDP"),
    ("services", "serve LoadBalancer Services"),
    ("servicesPool", "ConfigMap with their address pools"),
    ("metallbNamespace", "use MetalLB's pools in this namespace"),
    ("leaderElection", "announce only from the node that holds the lease"),
    ("config-file", "configuration file (YAML or JSON)"),
];

const PRECEDENCE_HELP: &str = "\
    As in kube-vip, an environment variable takes precedence over a flag; a conflict is logged as a warning.\n\
    Set a boolean flag with \"=\", for example --bgp=false.\n\
    All other kube-vip flags are accepted too; `vipcast reference compatibility` lists their effects.";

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
    /// Install, change or roll back the static pod.
    Install(InstallRequest),
    /// Send a request to the running daemon.
    Control(ControlRequest, control::DrainFlags),
    /// Run `status` for its exit code and its errors alone.
    Probe(ControlRequest),
    /// Query all nodes.
    Cluster(ClusterRequest),
    /// Show the routes or the settings, or write a report.
    Inspect(InspectRequest),
    /// Write the manual pages into this directory.
    ManPages(PathBuf),
    Manifest(ManifestRequest, Flags),
}

/// The command line of the daemon, which `check` also accepts.
pub(crate) struct DaemonArgs {
    pub(crate) command: Command,
    pub(crate) flags: Flags,
    /// Set if positional arguments were ignored.
    pub(crate) warning: Option<Diagnostic>,
}

/// The flags of `check`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CheckFlags {
    /// Print only JSON.
    pub(crate) json: bool,
    /// Also print commands that fix the problems.
    pub(crate) fix_hints: bool,
    /// Validate only the configuration, skipping the host, router and API checks.
    pub(crate) offline: bool,
}

/// Daemon options with their values, in command-line order.
pub(crate) type Flags = Vec<(&'static Spec, String)>;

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
            if let Some(cause) = find_invisible(&error) {
                return Err(UsageError::Invisible { cause });
            }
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
fn positional_warning(matches: &ArgMatches) -> Option<Diagnostic> {
    let (_, sub_matches) = matches.subcommand()?;
    // Only the subcommands of the daemon define this argument.
    let Ok(Some(positionals)) = sub_matches.try_get_many::<String>(POSITIONAL) else { return None };
    let count = positionals.count();
    let cause = format!("{count} ignored (not shown, in case of a password)");
    let remedy =
        "write booleans as --flag=false, because \"--flag false\" enables the flag, and write lists without spaces";
    Some(Diagnostic { subject: "positional arguments".to_owned(), text: (cause, remedy).into() })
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
    if let Some(request) = inspect::request(matches) {
        return Action::Inspect(request);
    }
    if let Some(request) = control::request(matches) {
        if control::is_probe(matches) {
            return Action::Probe(request);
        }
        return Action::Control(request, control::drain_flags(matches));
    }

    match matches.subcommand() {
        Some(("manager", sub_matches)) => Action::Run(daemon_args(Command::Manager, matches, sub_matches)),
        Some(("start", sub_matches)) => Action::Run(daemon_args(Command::Start, matches, sub_matches)),
        Some(("service", sub_matches)) => Action::Run(daemon_args(Command::Service, matches, sub_matches)),
        Some(("check", sub_matches)) => {
            Action::Check(daemon_args(Command::Manager, matches, sub_matches), check_flags(sub_matches))
        }
        Some((install::NAME, sub_matches)) => {
            let flags = daemon_flags(matches).chain(daemon_flags(sub_matches)).collect();
            Action::Install(install::request(sub_matches, flags))
        }
        Some((name @ ("manifest" | "kubeadm" | "sample"), sub_matches)) => manifest_action(name, matches, sub_matches),
        Some(("version", _)) => Action::Version,
        Some(("schema", _)) => Action::Schema,
        Some((man::NAME, sub_matches)) => Action::ManPages(man::directory(sub_matches)),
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
        Some("troubleshooting") => catalog::troubleshooting(),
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

/// A subcommand that takes the options of the daemon.
fn daemon_command(name: &'static str, about: &'static str) -> Clap {
    let positional = Arg::new(POSITIONAL).action(ArgAction::Append).hide(true);
    Clap::new(name).about(about).args(options_of(name)).arg(positional).after_long_help(PRECEDENCE_HELP)
}

/// The whole program. As in kube-vip, the flags of the daemon may also precede the subcommand.
pub(super) fn command() -> Clap {
    let page = Arg::new(PAGE)
        .value_parser(["configuration", "compatibility", "troubleshooting"])
        .default_value("configuration");
    let shell = Arg::new(SHELL).value_parser(clap::value_parser!(Shell)).required(true);
    let program = Clap::new("vipcast")
        .about("Virtual IPs for bare-metal Kubernetes, using BGP or ARP")
        .version(env!("CARGO_PKG_VERSION"))
        .args(hidden_options())
        .subcommand(install::command())
        .subcommand(daemon_command("manager", "Run the daemon"))
        .subcommand(with_check_flags(daemon_command("check", "Validate the configuration and run preflight checks")))
        .subcommands(control::commands())
        .subcommands(inspect::commands())
        .subcommands(manifest::commands())
        .subcommand(Clap::new("version").about("Print version and commit").args(hidden_options()))
        .subcommand(Clap::new("schema").about("Print the JSON schema of the configuration file"))
        .subcommand(Clap::new("completion").about("Generate a shell completion script").arg(shell))
        .subcommand(daemon_command("start", "Run the daemon (legacy name; implies --controlplane)"))
        .subcommand(daemon_command("service", "Run the daemon (legacy name)"))
        .subcommand(man::command())
        .subcommand(Clap::new("reference").about("Print a reference page").hide(true).arg(page));
    examples::add(program)
}

/// The flags of the daemon that are not specific to a subcommand.
pub(super) fn global_options() -> Vec<Arg> {
    options_by_group().filter(|spec| spec.is_flag).map(option_arg).collect()
}

/// The options in the order of the reference. The help lists its headings in the order in which they first occur.
fn options_by_group() -> impl Iterator<Item = &'static Spec> {
    Group::ALL.into_iter().flat_map(|group| OPTIONS.iter().copied().filter(move |spec| spec.group == group))
}

/// The flags of the daemon, for a place where they are accepted but not documented.
fn hidden_options() -> impl Iterator<Item = Arg> {
    global_options().into_iter().map(|arg| arg.hide(true))
}

/// The global flags, and those that only the subcommand `command` accepts.
fn options_of(command: &str) -> Vec<Arg> {
    let accepted = options_by_group().filter(|spec| {
        let is_command_flag = spec.local.iter().any(|(owner, _)| *owner == command);
        spec.is_flag || is_command_flag
    });
    accepted.map(|spec| arg_of_command(spec, command)).collect()
}

/// The flag with the additional spellings that kube-vip accepts only in `command`.
fn arg_of_command(spec: &Spec, command: &str) -> Arg {
    let mut arg = option_arg(spec);
    for &(owner, spelling) in spec.local {
        if owner != command {
            continue;
        }
        if let &[letter] = spelling.as_bytes() {
            arg = arg.short(char::from(letter));
        } else if spelling != spec.flag {
            // An entry with the flag's own name only makes `command` accept the flag.
            arg = arg.alias(spelling);
        }
    }
    arg
}

fn switch_arg(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn with_check_flags(command: Clap) -> Clap {
    command
        .arg(switch_arg(JSON, "print the results as JSON"))
        .arg(switch_arg(OFFLINE, "validate the configuration only; skip the host, router and API checks"))
        .arg(switch_arg(FIX_HINTS, "also print commands that fix the problems found"))
        .after_long_help(None)
        .after_help(
            "Takes the same options as `manager`. Exit status: 0 passed, 1 failed, 2 passed with warnings or skipped \
             checks.",
        )
}

/// The flag of a daemon option.
fn option_arg(spec: &Spec) -> Arg {
    let summary = COMMON_OPTIONS.iter().find(|(flag, _)| *flag == spec.flag).map(|(_, summary)| *summary);
    let arg = Arg::new(spec.flag)
        .long(spec.flag)
        .aliases(spec.aliases)
        .value_name(spec.value)
        .action(ArgAction::Append)
        .help(summary.unwrap_or(spec.help))
        .long_help(long_help(spec))
        .hide_short_help(summary.is_none())
        .help_heading(spec.group.title())
        .hide(!spec.is_shown());
    // As in Go, a switch takes a value only after "=", and other flags take the next argument even if it has a dash.
    let arg = match spec.kind {
        Kind::Switch => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
        Kind::Value | Kind::List | Kind::Secret | Kind::SecretList => arg.num_args(1).allow_hyphen_values(true),
    };
    match spec.short {
        Some(letter) => arg.short(letter),
        None => arg,
    }
}

fn long_help(spec: &Spec) -> String {
    let default = if spec.default.is_empty() { String::new() } else { format!(" [default: {}]", spec.default) };
    let variables = if spec.variables.is_empty() { "none".to_owned() } else { spec.variables.join(", ") };
    format!("{}{default} [variable: {variables}]", spec.help)
}

/// An invalid command line. The text ends with a newline and omits option values, which may be passwords.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UsageError {
    #[error("error: flags without a command; did you mean `vipcast manager` with them?\n")]
    NoCommand,
    #[error(
        "error: unexpected argument (not shown, in case it is part of a password)\n\n  tip: \"--{flag} false\" would \
         enable the flag; write --{flag}=false or --{flag}=true\n"
    )]
    DetachedValue { flag: &'static str },
    #[error(
        "error: unexpected argument (not shown, in case it is part of a password)\n\n  tip: set booleans with \"=\": \
         --leaderElection=false\n  tip: write lists without spaces after the commas\n  tip: if a shell variable is \
         empty, the flag before it consumes the next argument\n"
    )]
    UnexpectedArgument,
    #[error(
        "error: unexpected argument '{argument}'; `vipcast {command}` takes no node name and acts on the node where it \
         runs\n\n  tip: run it on that node, or: kubectl -n kube-system exec POD -- /vipcast {command}\n  tip: \
         `vipcast status --cluster` shows all nodes\n"
    )]
    NodeName { command: String, argument: String },
    #[error("{error}\n  tip: a similar argument exists: '--{flag}'\n")]
    Misspelled { error: clap::Error, flag: &'static str },
    #[error("error: an argument {cause}\n")]
    Invisible { cause: String },
    #[error(transparent)]
    Other(clap::Error),
}

impl UsageError {
    /// Explains an error in the arguments of `subcommand`.
    fn new(error: clap::Error, subcommand: Option<&str>) -> Self {
        let argument = match error.get(ContextKind::InvalidArg) {
            Some(ContextValue::String(argument)) if error.kind() == ErrorKind::UnknownArgument => argument.clone(),
            Some(_) | None => return Self::Other(error),
        };
        let may_name_node = !argument.starts_with('-') || ["--node", "--nodeName"].contains(&argument.as_str());
        match subcommand {
            Some(command) if control::NAMES.contains(&command) && may_name_node => {
                Self::NodeName { command: command.to_owned(), argument: escape(&argument).to_string() }
            }
            // These take none of the daemon's options, and so no password.
            Some(command) if control::NAMES.contains(&command) => Self::Other(error),
            Some("schema" | "completion" | "reference") => Self::Other(error),
            Some(_) | None => Self::among_daemon_options(error, &argument),
        }
    }

    /// Explains an unknown `argument` in a command line that may contain passwords.
    fn among_daemon_options(error: clap::Error, argument: &str) -> Self {
        // clap would quote the argument, which may be the rest of a password that contains a space.
        if !argument.starts_with('-') {
            return Self::UnexpectedArgument;
        }
        if error.get(ContextKind::SuggestedArg).is_some() {
            return Self::Other(error);
        }
        match similar_flag(argument) {
            Some(flag) => Self::Misspelled { error, flag },
            None => Self::Other(error),
        }
    }
}

/// Describes an invisible character in the rejected argument. The shell does not split words at one.
fn find_invisible(error: &clap::Error) -> Option<String> {
    error.to_string().chars().find_map(describe_invisible).map(|message| message.to_string())
}

/// Finds the intended flag if clap does not, for example for transposed letters.
fn similar_flag(argument: &str) -> Option<&'static str> {
    const MAX_DISTANCE: usize = 2;
    let name = argument.strip_prefix("--")?.split('=').next().unwrap_or_default();
    let specs = OPTIONS.iter().filter(|spec| spec.is_flag);
    let flags = specs.flat_map(|spec| spec.aliases.iter().copied().chain([spec.flag]));
    let (edits, flag) = flags.map(|flag| (distance(name, flag), flag)).min()?;
    // Two edits can turn a very short name into an unrelated flag.
    let max_edits = MAX_DISTANCE.min(name.len() / 2 + 1);
    if edits <= max_edits { Some(flag) } else { None }
}
