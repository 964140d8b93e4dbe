//! The clap definition of the command line. The flags of the daemon are generated from the option table.

use clap::{Arg, ArgAction, Command as Clap};

use crate::commands::cli::completion::Shell;
use crate::commands::cli::{control, manifest};
use crate::settings::options::{Kind, OPTIONS, Spec};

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

const EXAMPLES: &str = "\
Examples:
  vipcast manager --bgp --leaderElection --interface lo --address 10.88.0.40 \\
      --localAS 65000 --bgppeers 10.77.0.1:65001
  vipcast manager --arp --leaderElection --interface ens192 --address 192.168.0.75
  vipcast manifest services --addressRange 192.168.0.200-192.168.0.220";

/// The argument of `reference`.
pub(super) const PAGE: &str = "page";
/// The argument of `completion`.
pub(super) const SHELL: &str = "shell";
/// The flags of `check`.
pub(super) const JSON: &str = "json";
pub(super) const OFFLINE: &str = "offline";
pub(super) const FIX_HINTS: &str = "fix-hints";
/// Collects the positional arguments of the daemon, which kube-vip ignores.
pub(super) const POSITIONAL: &str = "positional";
const PRECEDENCE_HELP: &str = "\
    As in kube-vip, an environment variable takes precedence over a flag; a conflict is logged as a warning.\n\
    Set a boolean flag with \"=\", for example --bgp=false.\n\
    All other kube-vip flags are accepted too; `vipcast reference compatibility` lists their effects.";

/// A subcommand that takes the options of the daemon.
fn daemon_command(name: &'static str, about: &'static str) -> Clap {
    let positional = Arg::new(POSITIONAL).action(ArgAction::Append).hide(true);
    Clap::new(name)
        .about(about)
        .args(options_of(name))
        .arg(positional)
        .after_help(EXAMPLES)
        .after_long_help(format!("{EXAMPLES}\n\n{PRECEDENCE_HELP}"))
}

/// The whole program. As in kube-vip, the flags of the daemon may also precede the subcommand.
pub(super) fn command() -> Clap {
    let page = Arg::new(PAGE).value_parser(["configuration", "compatibility"]).default_value("configuration");
    let shell = Arg::new(SHELL).value_parser(clap::value_parser!(Shell)).required(true);
    Clap::new("vipcast")
        .about("Virtual IPs for bare-metal Kubernetes, using BGP or ARP")
        .version(env!("CARGO_PKG_VERSION"))
        .args(hidden_options())
        .subcommand(daemon_command("manager", "Run the daemon"))
        .subcommand(daemon_command("start", "Run the daemon (legacy name; implies --controlplane)"))
        .subcommand(daemon_command("service", "Run the daemon (legacy name)"))
        .subcommand(with_check_flags(daemon_command("check", "Validate the configuration and run preflight checks")))
        .subcommands(control::commands())
        .subcommands(manifest::commands())
        .subcommand(Clap::new("version").about("Print version and commit").args(hidden_options()))
        .subcommand(Clap::new("schema").about("Print the JSON schema of the configuration file"))
        .subcommand(Clap::new("completion").about("Generate a shell completion script").arg(shell))
        .subcommand(Clap::new("reference").about("Print a reference page").hide(true).arg(page))
}

/// The flags of the daemon that are not specific to a subcommand.
pub(in crate::commands::cli) fn global_options() -> Vec<Arg> {
    OPTIONS.iter().filter(|spec| spec.is_flag).map(|spec| option_arg(spec)).collect()
}

/// The flags of the daemon, for a place where they are accepted but not documented.
fn hidden_options() -> impl Iterator<Item = Arg> {
    global_options().into_iter().map(|arg| arg.hide(true))
}

/// The global flags, and those that only the subcommand `command` accepts.
fn options_of(command: &str) -> Vec<Arg> {
    let accepted = OPTIONS.iter().filter(|spec| {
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
