//! The definition of the `install` subcommand.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Arg, ArgAction, ArgMatches, Command as Clap};

use crate::commands::cli::args::Flags;
use crate::commands::cli::manifest::{self, ManifestKind, ManifestRequest};

pub(in crate::commands::cli) const NAME: &str = "install";
/// The old pod may take 30 s to stop, and a router a minute to accept the node again.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);

const YES: &str = "yes";
const DRY_RUN: &str = "dry-run";
const ROLLBACK: &str = "rollback";
const FORCE: &str = "force";
const TIMEOUT: &str = "timeout";
const MANIFEST: &str = "manifest";
const DETAILED_EXIT_CODE: &str = "detailed-exitcode";
const HEADING: &str = "Installation";

const FOOTER: &str = "\
    Run it as root, on one node at a time. Options that are not given stay; --flag= removes one.\n\
    Passwords go to files in /etc/kubernetes/vipcast, and x stands for the stored one.\n\
    Exit status: 0 on success, 1 on failure; with --detailed-exitcode, 2 for a change.";

/// The command line of `install`.
pub(crate) struct InstallRequest {
    /// The options of the daemon.
    pub(super) flags: Flags,
    /// The options that only `manifest pod` has.
    pub(super) pod: ManifestRequest,
    pub(super) manifest: Option<PathBuf>,
    /// How long to wait for the pod. Zero skips the wait.
    pub(super) timeout: Duration,
    pub(super) is_confirmed: bool,
    pub(super) is_dry_run: bool,
    pub(super) is_rollback: bool,
    pub(super) is_forced: bool,
    pub(super) has_detailed_exit_code: bool,
}

pub(in crate::commands::cli) fn command() -> Clap {
    let arg = |name: &'static str, help: &'static str| Arg::new(name).long(name).help_heading(HEADING).help(help);
    let switch = |name, help| arg(name, help).action(ArgAction::SetTrue);
    let image_help = "container image, for an upgrade or to replace kube-vip [default: the installed one]";
    manifest::pod_command(NAME, "Install, change or roll back this node's static pod")
        .mut_arg(manifest::IMAGE, |image| image.help(image_help).value_parser(NonEmptyStringValueParser::new()))
        .mut_arg(manifest::IN_CLUSTER, |in_cluster| in_cluster.hide(true))
        .args([
            switch(YES, "do not ask before changing a running node").short('y'),
            switch(DRY_RUN, "check the options and show the change, but write nothing"),
            switch(ROLLBACK, "restore the manifest and passwords from before the last change"),
            switch(FORCE, "go on although a preflight check fails"),
            switch(DETAILED_EXIT_CODE, "exit with status 2 instead of 0 for a change"),
            arg(TIMEOUT, "how long the new pod may take to be ready; 0 does not wait [default: 120]")
                .value_name("SECONDS")
                .value_parser(clap::value_parser!(u32)),
            arg(MANIFEST, "the pod's file [default: the one in /etc/kubernetes/manifests]")
                .value_name("PATH")
                .value_parser(clap::value_parser!(PathBuf))
                .conflicts_with(ROLLBACK),
        ])
        .after_help(FOOTER)
}

pub(in crate::commands::cli) fn request(matches: &ArgMatches, flags: Flags) -> InstallRequest {
    let seconds = matches.get_one::<u32>(TIMEOUT);
    InstallRequest {
        flags,
        pod: manifest::request_for(ManifestKind::Pod, matches),
        manifest: matches.get_one::<PathBuf>(MANIFEST).cloned(),
        timeout: seconds.map_or(DEFAULT_TIMEOUT, |&seconds| Duration::from_secs(seconds.into())),
        is_confirmed: matches.get_flag(YES),
        is_dry_run: matches.get_flag(DRY_RUN),
        is_rollback: matches.get_flag(ROLLBACK),
        is_forced: matches.get_flag(FORCE),
        has_detailed_exit_code: matches.get_flag(DETAILED_EXIT_CODE),
    }
}
