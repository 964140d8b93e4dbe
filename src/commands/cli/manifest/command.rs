//! Definitions of the `manifest`, `kubeadm` and `sample` subcommands.

use clap::{Arg, ArgAction, ArgMatches, Command as Clap};

use super::super::args;
use super::image::DEFAULT_IMAGE;
use super::{ManifestKind, ManifestRequest};
use vipcast_settings::go_bool;

pub(in super::super) const IN_CLUSTER: &str = "inCluster";
pub(in super::super) const IMAGE: &str = "image";
const TAINT: &str = "taint";
const ADDRESS_RANGE: &str = "addressRange";
const ROLE: &str = "role";
const ROLE_BINDING: &str = "rolebinding";
const FLOW_SCHEMA: &str = "flowSchema";
/// The versions of the FlowSchema API since Kubernetes 1.21.
const FLOW_SCHEMA_VERSIONS: [&str; 4] = ["v1", "v1beta3", "v1beta2", "v1beta1"];
const CONFIG: &str = "config";
const PASSWORD: &str = "passwordInManifest";
/// The subcommand that has [`CONFIG`].
const JOIN: &str = "join";
/// The manifest flags. They replace daemon options with the same name.
const MANIFEST_FLAGS: [&str; 7] = [IN_CLUSTER, IMAGE, TAINT, ROLE, ROLE_BINDING, CONFIG, PASSWORD];

/// The footer of each help text.
const OUTPUT_HELP: &str = "\
    YAML is written to stdout and messages to stderr. The exit status is 1 on an error, or if the pod cannot start.\n\
    As in kube-vip, environment variables take precedence over flags.";

/// `manifest`, `kubeadm`, `sample`.
pub(in super::super) fn commands() -> [Clap; 3] {
    let config = value_arg(CONFIG, "PATH", "kubeconfig path; accepted for compatibility and ignored");
    [
        parent_command("manifest", "Generate a Kubernetes manifest").subcommands([
            pod_command("pod", "Generate a static pod for /etc/kubernetes/manifests"),
            pod_command("daemonset", "Generate a DaemonSet").arg(taint_arg()),
            leaf_command("services", "Generate a DaemonSet for Services, with its RBAC rules and address pool").args([
                address_range_arg(),
                image_arg(),
                password_arg(),
                taint_arg(),
                flow_schema_arg(),
                in_cluster_arg().default_value("true").hide(true),
            ]),
            leaf_command("rbac", "Generate the service account and its RBAC rules").args([
                in_cluster_arg(),
                image_arg(),
                switch_arg(ROLE, "generate Roles and RoleBindings instead of a ClusterRole"),
                switch_arg(ROLE_BINDING, "bind the ClusterRole only in the namespaces that need it"),
                flow_schema_arg(),
            ]),
            super::viewer::command(),
            super::crds::command(),
        ]),
        parent_command("kubeadm", "Generate the static pod for a kubeadm control plane").subcommands([
            pod_command("init", "Generate the static pod for the first node"),
            pod_command(JOIN, "Generate the static pod for a joining node").arg(config),
        ]),
        parent_command("sample", "Generate sample files in the format of kube-vip 0.1").subcommands([
            leaf_command("config", "Generate a configuration file for `start -c`").arg(image_arg()),
            leaf_command("manifest", "Generate a pod that reads that file").arg(image_arg()),
        ]),
    ]
}

/// A command that generates a Pod or a DaemonSet.
pub(in super::super) fn pod_command(name: &'static str, about: &'static str) -> Clap {
    leaf_command(name, about).args([in_cluster_arg(), image_arg(), password_arg()])
}

/// A parent command, which also accepts flags before its subcommand.
fn parent_command(name: &'static str, about: &'static str) -> Clap {
    Clap::new(name)
        .about(about)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .args(daemon_options().map(|arg| arg.hide(true)))
}

/// A command that generates a manifest from the options of the daemon.
fn leaf_command(name: &'static str, about: &'static str) -> Clap {
    // `kubeadm join` defines its own `--config`, so omit the daemon option with that alias.
    let options = daemon_options().filter(|arg| {
        let aliases = arg.get_all_aliases().unwrap_or_default();
        name != JOIN || !aliases.contains(&CONFIG)
    });
    Clap::new(name).about(about).args(options).after_help(OUTPUT_HELP)
}

fn daemon_options() -> impl Iterator<Item = Arg> {
    args::global_options().into_iter().filter(|arg| !MANIFEST_FLAGS.contains(&arg.get_id().as_str()))
}

/// A boolean flag in Go's syntax: `--flag` or `--flag=BOOL`.
fn switch_arg(name: &'static str, help: &'static str) -> Arg {
    let arg = Arg::new(name).long(name).value_name("BOOL").action(ArgAction::Set).num_args(0..=1).require_equals(true);
    arg.default_missing_value("true").value_parser(parse_bool).help_heading("Manifest").help(help)
}

/// Parses a Go boolean.
fn parse_bool(text: &str) -> Result<bool, &'static str> {
    go_bool(text).ok_or("expected true or false")
}

fn value_arg(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help_heading("Manifest").help(help)
}

fn in_cluster_arg() -> Arg {
    switch_arg(IN_CLUSTER, "use the service account kube-vip instead of a kubeconfig")
}

fn taint_arg() -> Arg {
    switch_arg(TAINT, "run only on control-plane nodes, and tolerate their taints")
}

fn address_range_arg() -> Arg {
    let help = "addresses for Services: FIRST-LAST or CIDRs, separated by commas";
    value_arg(ADDRESS_RANGE, "RANGE", help).action(ArgAction::Append)
}

fn image_arg() -> Arg {
    let help = format!("container image; the tag defaults to this version [default: {DEFAULT_IMAGE}]");
    value_arg(IMAGE, "IMAGE", "").help(help)
}

/// It has no default, because no version is served by all supported releases of Kubernetes.
fn flow_schema_arg() -> Arg {
    let help = "add a FlowSchema of this API version, which prioritizes Lease renewals; v1 needs Kubernetes 1.29";
    value_arg(FLOW_SCHEMA, "VERSION", help).value_parser(FLOW_SCHEMA_VERSIONS)
}

fn password_arg() -> Arg {
    let help = "include passwords and tokens in the manifest instead of referring to files or a Secret \
                [env: password_in_manifest]";
    switch_arg(PASSWORD, help)
}

/// Interprets the command `name`, whose arguments are in `group`. Also returns the matches of both command levels, in
/// command-line order, because each may contain daemon options.
pub(in super::super) fn request<'a>(
    name: &str,
    group: &'a ArgMatches,
) -> Option<(ManifestRequest, [&'a ArgMatches; 2])> {
    let (leaf, leaf_matches) = group.subcommand()?;
    let what = match (name, leaf) {
        ("manifest", "daemonset") => ManifestKind::DaemonSet,
        ("manifest", "services") => ManifestKind::Services {
            ranges: leaf_matches.get_many(ADDRESS_RANGE).into_iter().flatten().cloned().collect(),
            flow_schema: value_of(leaf_matches, FLOW_SCHEMA),
        },
        ("manifest", "rbac") => ManifestKind::Rbac {
            role: is_set(leaf_matches, ROLE),
            rolebinding: is_set(leaf_matches, ROLE_BINDING),
            flow_schema: value_of(leaf_matches, FLOW_SCHEMA),
        },
        ("sample", "config") => ManifestKind::SampleConfig,
        ("sample", "manifest") => ManifestKind::SampleManifest,
        ("manifest", "pod") | ("kubeadm", "init" | JOIN) => ManifestKind::Pod,
        // `viewer` and `crds` take none of the daemon's options, and have their own generators.
        _ => return None,
    };
    Some((request_for(what, leaf_matches), [group, leaf_matches]))
}

/// The manifest-specific options of a command.
pub(in super::super) fn request_for(what: ManifestKind, matches: &ArgMatches) -> ManifestRequest {
    ManifestRequest {
        what,
        in_cluster: is_set(matches, IN_CLUSTER),
        taint: is_set(matches, TAINT),
        password_in_manifest: switch_of(matches, PASSWORD),
        image: value_of(matches, IMAGE),
        config: value_of(matches, CONFIG).is_some(),
    }
}

/// Whether a switch is on. `false` if the subcommand does not have it.
fn is_set(matches: &ArgMatches, flag: &str) -> bool {
    switch_of(matches, flag) == Some(true)
}

/// The value of a switch. `None` if it is unset or the subcommand does not have it.
fn switch_of(matches: &ArgMatches, flag: &str) -> Option<bool> {
    matches.try_get_one::<bool>(flag).ok()?.copied()
}

/// The value of a flag. `None` if it is unset or the subcommand does not have it.
fn value_of(matches: &ArgMatches, flag: &str) -> Option<String> {
    matches.try_get_one::<String>(flag).ok()?.cloned()
}
