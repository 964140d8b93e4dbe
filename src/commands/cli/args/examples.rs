//! Starts each help text with examples, followed by the options that they use.

use clap::{Arg, Command as Clap};

const TEMPLATE: &str = "{about-with-newline}\n{before-help}{usage-heading} {usage}\n\n{all-args}{after-help}";

const ARP: &str = "--arp --leaderElection --interface ens192 --address 192.168.0.75";
const BGP: &str = "--bgp --leaderElection --interface lo --address 10.88.0.40 \\\n      \
                   --localAS 65000 --bgppeers 10.77.0.1:65001";

/// The examples of a command, each as the arguments that follow `path`, which is the command without the program.
fn arguments(path: &str) -> &'static [&'static str] {
    match path {
        "" => &[
            "manifest services --addressRange 192.168.0.200-192.168.0.220",
            "install --arp --leaderElection --address 192.168.0.75",
            "status --cluster",
        ],
        "manager" | "start" | "service" | "check" | "manifest pod" | "kubeadm init" | "kubeadm join" => &[ARP, BGP],
        "install" => &[ARP, BGP, "--image vipcast:NEW", "--rollback"],
        "manifest" => &[
            "services --addressRange 192.168.0.200-192.168.0.220",
            "pod --arp --leaderElection --address 192.168.0.75",
        ],
        "manifest daemonset" => &["--inCluster --taint --arp --leaderElection --address 192.168.0.75"],
        "manifest services" => &[
            "--addressRange 192.168.0.200-192.168.0.220",
            "--addressRange 10.88.0.200-10.88.0.220 \\\n      --bgp --localAS 65000 --bgppeers 10.77.0.1:65001",
        ],
        "manifest rbac" => &["--services --servicesPool kubevip"],
        "manifest viewer" => &["--group operators"],
        "kubeadm" => &["init --arp --leaderElection --address 192.168.0.75"],
        "sample" => &["config", "manifest"],
        "sample config" => &["--interface ens192 --vip 192.168.0.75"],
        "status" | "routes" | "report" => &["", "--cluster"],
        "man-pages" => &["/usr/share/man/man8"],
        "drain" => &["", "--persistent"],
        "log" => &["debug"],
        "completion" => &["bash"],
        // The other commands need no arguments.
        _ => &[""],
    }
}

/// Adds the examples to the program and all its subcommands.
pub(super) fn add(program: Clap) -> Clap {
    add_at(program, "")
}

fn add_at(command: Clap, path: &str) -> Clap {
    let examples = arguments(path);
    let mut text = if examples.len() == 1 { "Example:" } else { "Examples:" }.to_owned();
    for arguments in examples {
        text.push_str("\n  vipcast ");
        text.push_str(format!("{path} {arguments}").trim());
    }

    let words = examples.iter().flat_map(|arguments| arguments.split_whitespace());
    let flags: Vec<&str> = words.filter_map(|word| word.strip_prefix("--")).collect();
    command.help_template(TEMPLATE).before_help(text).mut_args(|arg| lift(arg, &flags)).mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        add_at(subcommand, path.trim_start())
    })
}

/// Lists an option in the first section if it is one of `flags`, in their order.
fn lift(arg: Arg, flags: &[&str]) -> Arg {
    match flags.iter().position(|flag| arg.get_long() == Some(flag)) {
        Some(position) => arg.help_heading(None).hide_short_help(false).display_order(position),
        None => arg,
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::commands::cli::args::{self, Action};
    use crate::commands::cli::file::ReadError;
    use crate::commands::cli::manifest;
    use vipcast_settings::{HostFacts, RawConfig, check};

    fn parse(line: &str) -> Action {
        let words = line.split_whitespace().filter(|word| *word != "\\").map(OsString::from);
        args::parse(words).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn paths(command: &Clap, path: &str) -> Vec<String> {
        let below = command.get_subcommands().flat_map(|sub| paths(sub, format!("{path} {}", sub.get_name()).trim()));
        below.chain([path.to_owned()]).collect()
    }

    #[test]
    fn every_example_is_valid_and_opens_its_help() {
        for path in paths(&args::command(), "") {
            let Action::Print(help) = parse(&format!("vipcast {path} --help")) else { panic!("no help for {path}") };
            assert!(help.lines().take(4).any(|line| line.starts_with("Example")), "{help}");

            for arguments in arguments(&path) {
                let line = format!("vipcast {path} {arguments}");
                match parse(&line) {
                    Action::Manifest(request, flags) => {
                        let result = manifest::generate(&request, flags, Vec::new(), &|_| Err(ReadError::NotFound));
                        assert!(result.is_ok(), "{line}: {result:?}");
                    }
                    Action::Run(args) | Action::Check(args, _) => {
                        let raw = RawConfig::new(args.flags, []);
                        let checked = check(&raw, args.command, &HostFacts::elsewhere(&raw)).unwrap();
                        assert_eq!((checked.warnings, checked.notes), (vec![], vec![]), "{line}");
                    }
                    Action::Print(_)
                    | Action::Install(_)
                    | Action::Version
                    | Action::Schema
                    | Action::Control(..)
                    | Action::Probe(_)
                    | Action::Inspect(_)
                    | Action::ManPages(_)
                    | Action::Cluster(_) => {}
                }
            }
        }
    }

    #[test]
    fn the_options_of_the_examples_come_first() {
        for (path, expected) in
            [("manifest services", "--addressRange <"), ("manifest daemonset", "--inCluster"), ("manager", "--arp")]
        {
            let Action::Print(help) = parse(&format!("vipcast {path} --help")) else { panic!("no help for {path}") };
            let (_, options) = help.split_once("\nOptions:\n").unwrap();
            assert!(options.trim_start().starts_with(expected), "{options}");
        }
    }
}
