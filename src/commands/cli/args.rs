//! Command-line parsing: the clap definition, generated from the option table.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command as Clap};

use super::control::{self, ControlRequest};
use super::manifest::{self, ManifestRequest, viewer};
use super::{cluster, completion};
use crate::settings::options::{ARP_TAKE, Kind, OPTIONS, SINGLE_NODE, Spec};
use crate::settings::{Command, Finding, compatibility, distance, reference};

/// The options that `-h` lists, each with a one-line summary.
const COMMON: &[(&str, &str)] = &[
    ("address", "control-plane VIPs: IP addresses or DNS names"),
    ("interface", "interface to bind the VIPs to"),
    ("bgp", "advertise the VIPs over BGP"),
    ("localAS", "local AS number"),
    ("bgppeers", "BGP peers as host:AS, separated by commas"),
    ("arp", "announce the VIPs with gratuitous ARP and NDP"),
    ("services", "serve LoadBalancer Services"),
    ("leaderElection", "announce only from the node that holds the lease"),
    ("config-file", "configuration file (YAML or JSON)"),
];

const EXAMPLES: &str = "\
Examples:
  vipcast manager --bgp --leaderElection --interface lo --address 10.88.0.40 \\
      --localAS 65000 --bgppeers 10.77.0.1:65001
  vipcast manager --arp --leaderElection --interface ens192 --address 192.168.0.75";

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

/// What the command line asks for.
#[derive(Clone)]
pub enum Request {
    /// Print this text.
    Print(String),
    /// Print the version.
    Version,
    /// Print the JSON schema of configuration files.
    Schema,
    /// Run the daemon with these flags, in their order.
    Run(Command, Vec<(&'static Spec, String)>),
    /// Validate these flags and run the preflight checks.
    Check(Vec<(&'static Spec, String)>, CheckFlags),
    /// Send a request to the running daemon.
    ControlRequest(ControlRequest),
    /// Generate a manifest from these flags.
    Manifest(ManifestRequest, Vec<(&'static Spec, String)>),
}

/// A [`Request`], or one that the public type has no variant for.
pub(super) enum Parsed {
    /// With a warning if positional arguments were ignored.
    Request(Request, Option<Finding>),
    Cluster(cluster::ManifestRequest),
}

/// The argument of `reference`.
const PAGE: &str = "page";
/// The argument of `completion`.
const SHELL: &str = "shell";
/// Collects the positional arguments of the daemon, which kube-vip ignores.
const POSITIONAL: &str = "positional";
const PRECEDENCE: &str = "As in kube-vip, an environment variable takes precedence over a flag; a conflict is logged as a warning.\nSet a \
     boolean flag with \"=\", for example --bgp=false.\nAll other kube-vip flags are accepted too; `vipcast \
     reference compatibility` lists their effects.";

/// Parses a command line that starts with the program name. A second program path is skipped, because old kube-vip
/// manifests pass `/kube-vip` twice.
///
/// # Errors
/// The usage error to print. It omits option values.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Request, String> {
    match parse_all(args)? {
        Parsed::Request(request, _) => Ok(request),
        Parsed::Cluster(_) => Err("error: `status --cluster` is available only in the vipcast program\n".to_owned()),
    }
}

/// Like [`parse`], for every command line.
pub(super) fn parse_all(args: impl IntoIterator<Item = OsString>) -> Result<Parsed, String> {
    let mut args: Vec<OsString> = args.into_iter().collect();
    if args.get(1).is_some_and(|arg| [OsStr::new("/kube-vip"), OsStr::new("/vipcast")].contains(&arg.as_os_str())) {
        args.remove(1);
    }
    cluster::adapt_plugin(&mut args);
    match command().try_get_matches_from(args) {
        Ok(matches) if matches.subcommand().is_none() && flags(&matches).next().is_some() => {
            Err("error: flags without a command; did you mean `vipcast manager` with them?\n".to_owned())
        }
        Ok(matches) => {
            match (positional_warning(&matches), unsafe_switch(&matches)) {
                (Some(_), Some(flag)) => Err(format!(
                    "error: unexpected argument (not shown, in case it is part of a password)\n\n  tip: \"--{flag} false\" \
                 would enable the flag; write --{flag}=false or --{flag}=true\n"
                )),
                (warning, _) => Ok(cluster::wanted(&matches)
                    .map_or_else(|| Parsed::Request(request(&matches), warning), Parsed::Cluster)),
            }
        }
        Err(error) if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
            Ok(Parsed::Request(Request::Print(error.to_string()), None))
        }
        Err(error) => Err(stray_argument_error(&error)
            .unwrap_or_else(|| error.to_string() + &suggest_flag(&error).unwrap_or_default())),
    }
}

/// An enabled switch that can give an address two owners, and so must not be enabled by a mistaken `--flag false`.
fn unsafe_switch(matches: &ArgMatches) -> Option<&'static str> {
    let enabled = flags(matches.subcommand()?.1).filter(|(_, value)| value == "true");
    enabled.map(|(spec, _)| spec.flag).find(|flag| [SINGLE_NODE.flag, ARP_TAKE.flag].contains(flag))
}

fn positional_warning(matches: &ArgMatches) -> Option<Finding> {
    let count = matches.subcommand()?.1.try_get_many::<String>(POSITIONAL).ok()??.count();
    let text = format!(
        "{count} ignored (not shown, in case of a password); write booleans as --flag=false, because \"--flag false\" \
         enables the flag, and write lists without spaces"
    );
    Some(Finding { subject: "positional arguments".to_owned(), text })
}

/// The error for an unexpected argument. The argument is omitted because it may be part of a password.
fn stray_argument_error(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(arg)) = error.get(ContextKind::InvalidArg) else { return None };
    (error.kind() == ErrorKind::UnknownArgument && !arg.starts_with('-')).then(|| {
        "error: unexpected argument (not shown, in case it is part of a password)\n\n  tip: set booleans with \"=\": \
         --leaderElection=false\n  tip: write lists without spaces after the commas\n  tip: if a shell variable is \
         empty, the flag before it consumes the next argument\n"
            .to_owned()
    })
}

/// Suggests a flag if clap does not, for example for transposed letters.
fn suggest_flag(error: &clap::Error) -> Option<String> {
    const NEAR: usize = 2;
    let Some(ContextValue::String(arg)) = error.get(ContextKind::InvalidArg) else { return None };
    let has_suggestion = error.get(ContextKind::SuggestedArg).is_some();
    let name = arg.strip_prefix("--").filter(|_| error.kind() == ErrorKind::UnknownArgument && !has_suggestion)?;
    let name = name.split('=').next().unwrap_or_default();
    let flags = OPTIONS
        .iter()
        .filter(|spec| spec.is_flag)
        .flat_map(|spec| [spec.flag].into_iter().chain(spec.aliases.iter().copied()));
    let (far, flag) = flags.map(|flag| (distance(name, flag), flag)).min()?;
    (far <= NEAR.min(name.len() / 2 + 1)).then(|| format!("\n  tip: a similar argument exists: '--{flag}'\n"))
}

fn request(matches: &ArgMatches) -> Request {
    // As in kube-vip, flags may also precede the subcommand.
    let run = |command, own: &ArgMatches| Request::Run(command, flags(matches).chain(flags(own)).collect());
    if let Some(("manifest", group)) = matches.subcommand()
        && let Some((viewer::NAME, own)) = group.subcommand()
    {
        return Request::Print(viewer::generate(own));
    }
    match matches.subcommand() {
        Some(("manager", own)) => run(Command::Manager, own),
        Some(("start", own)) => run(Command::Start, own),
        Some(("service", own)) => run(Command::Service, own),
        Some(("check", own)) => {
            let flag = |name| own.get_flag(name);
            let form = CheckFlags { json: flag("json"), fix_hints: flag("fix-hints"), offline: flag("offline") };
            Request::Check(flags(matches).chain(flags(own)).collect(), form)
        }
        Some((name @ ("status" | "drain" | "undrain" | "log"), own)) => {
            Request::ControlRequest(control::wanted(name, own))
        }
        Some((name @ ("manifest" | "kubeadm" | "sample"), own)) => match manifest::wanted(name, own) {
            Some((wanted, args)) => {
                let all = [matches].into_iter().chain(args);
                Request::Manifest(wanted, all.flat_map(flags).collect())
            }
            None => Request::Print(command().render_help().to_string()),
        },
        Some(("version", _)) => Request::Version,
        Some(("schema", _)) => Request::Schema,
        Some(("reference", own)) => Request::Print(match own.get_one::<String>(PAGE).map(String::as_str) {
            Some("compatibility") => compatibility(),
            _ => reference(),
        }),
        Some(("completion", own)) => {
            Request::Print(completion::script(own.get_one::<String>(SHELL).map_or("", String::as_str), &command()))
        }
        _ => Request::Print(command().render_help().to_string()),
    }
}

fn flags(matches: &ArgMatches) -> impl Iterator<Item = (&'static Spec, String)> {
    OPTIONS.iter().flat_map(|&spec| {
        // Not every subcommand defines every flag.
        let values = matches.try_get_many::<String>(spec.flag).ok().flatten().into_iter().flatten();
        values.map(move |value| (spec, value.clone()))
    })
}

fn command() -> Clap {
    let run = |name: &'static str, about: &'static str| {
        let positional = Arg::new(POSITIONAL).action(ArgAction::Append).hide(true);
        Clap::new(name)
            .about(about)
            .args(options(name))
            .arg(positional)
            .after_help(EXAMPLES)
            .after_long_help(format!("{EXAMPLES}\n\n{PRECEDENCE}"))
    };
    let page = Arg::new(PAGE).value_parser(["configuration", "compatibility"]).default_value("configuration");
    let shell = Arg::new(SHELL).value_parser(completion::SHELLS).required(true);
    Clap::new("vipcast")
        .about("Virtual IPs for bare-metal Kubernetes, using BGP or ARP")
        .version(env!("CARGO_PKG_VERSION"))
        .args(options("").into_iter().map(|arg| arg.hide(true)))
        .subcommand(run("manager", "Run the daemon"))
        .subcommand(run("start", "Run the daemon (legacy name; implies --controlplane)"))
        .subcommand(run("service", "Run the daemon (legacy name)"))
        .subcommand(check(run("check", "Validate the configuration and run preflight checks")))
        .subcommands(control::commands())
        .subcommands(manifest::commands())
        .subcommand(
            Clap::new("version")
                .about("Print version and commit")
                .args(options("").into_iter().map(|arg| arg.hide(true))),
        )
        .subcommand(Clap::new("schema").about("Print the JSON schema of the configuration file"))
        .subcommand(Clap::new("completion").about("Generate a shell completion script").arg(shell))
        .subcommand(Clap::new("reference").about("Print a reference page").hide(true).arg(page))
}

/// The flags of a subcommand, or the global flags if `command` is empty.
pub(super) fn options(command: &str) -> Vec<Arg> {
    let local = |spec: &Spec| spec.local.iter().filter(|(of, _)| *of == command).map(|(_, spelling)| *spelling);
    let arg = |spec: &Spec| {
        local(spec).fold(arg(spec), |arg, spelling| match (spelling.len(), spelling.chars().next()) {
            (1, Some(letter)) => arg.short(letter),
            _ if spelling == spec.flag => arg,
            _ => arg.alias(spelling),
        })
    };
    OPTIONS.iter().filter(|spec| spec.is_flag || local(spec).next().is_some()).map(|spec| arg(spec)).collect()
}

fn check(command: Clap) -> Clap {
    let switch =
        |name: &'static str, help: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    command
        .arg(switch("json", "print the results as JSON"))
        .arg(switch("offline", "validate the configuration only; skip the host, router and API checks"))
        .arg(switch("fix-hints", "also print commands that fix the problems found"))
        .after_long_help(None)
        .after_help(
            "Takes the same options as `manager`. Exit status: 0 passed, 1 failed, 2 passed with warnings or skipped \
             checks.",
        )
}

fn arg(spec: &Spec) -> Arg {
    let summary = COMMON.iter().find_map(|(flag, summary)| (*flag == spec.flag).then_some(*summary));
    let arg = Arg::new(spec.flag)
        .long(spec.flag)
        .aliases(spec.aliases)
        .value_name(spec.value)
        .action(ArgAction::Append)
        .help(summary.unwrap_or(spec.help))
        .long_help(help(spec))
        .hide_short_help(summary.is_none())
        .help_heading(spec.group.title())
        .hide(!spec.is_shown());
    let arg = match spec.kind {
        Kind::Switch => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
        Kind::Value | Kind::List | Kind::Secret | Kind::SecretList => arg.num_args(1).allow_hyphen_values(true),
    };
    match spec.short {
        Some(letter) => arg.short(letter),
        None => arg,
    }
}

fn help(spec: &Spec) -> String {
    let default = if spec.default.is_empty() { String::new() } else { format!(" [default: {}]", spec.default) };
    let variables = if spec.variables.is_empty() { "none".to_owned() } else { spec.variables.join(", ") };
    format!("{}{default} [variable: {variables}]", spec.help)
}
