//! `status --cluster`, and the same command as the kubectl plugin `kubectl vipcast`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches};

use super::{fail, print};
use crate::base::text::escape_json;
use crate::commands::cluster::{self, Address, Query, Source};
use crate::integrations::kube::workstation::Selection;
use crate::settings::is_dns_subdomain;
use crate::settings::options::{CONTROL_SOCKET, NAMESPACE};

const CLUSTER: &str = "cluster";
/// The program name under which kubectl finds the plugin.
const PLUGIN: &str = "kubectl-vipcast";
const DEFAULT_TIMEOUT: u64 = 5;

/// A `status --cluster` command line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClusterRequest {
    query: Query,
    json: bool,
    ready: bool,
}

/// The additional flags of `status`.
pub(super) fn args() -> impl Iterator<Item = Arg> {
    let value = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(value).help(help).requires(CLUSTER)
    };
    let cluster = Arg::new(CLUSTER).long(CLUSTER).action(ArgAction::SetTrue).overrides_with(CLUSTER);
    let name =
        |text: &str| is_dns_subdomain(text).then(|| text.to_owned()).ok_or("expected a name such as kube-system");
    let all = [
        cluster.conflicts_with(CONTROL_SOCKET.flag).help("show every VIP, node and address pool of the cluster"),
        value("kubeconfig", "PATH", "kubeconfig to use [default: $KUBECONFIG, then ~/.kube/config]"),
        value("context", "NAME", "kubeconfig context to use"),
        value("server", "URL", "API server to use instead of the kubeconfig's, for example if the VIP is down")
            .short('s'),
        value(NAMESPACE.flag, "NAME", "namespace of vipcast's pods and Leases [default: kube-system]")
            .short('n')
            .value_parser(name),
        value("node", "HOST[:PORT]", "query these nodes and the candidates that they know, without the Kubernetes API")
            .value_parser(Address::parse)
            .value_delimiter(',')
            .action(ArgAction::Append)
            .conflicts_with_all(["kubeconfig", "context", "server", NAMESPACE.flag]),
        value("timeout", "SECONDS", "timeout of each request [default: 5]")
            .value_parser(clap::value_parser!(u64).range(1..=3600)),
    ];
    all.into_iter().map(|arg| arg.help_heading("Cluster"))
}

/// As a kubectl plugin, the default command is `status`, and it implies `--cluster`.
pub(super) fn adapt_plugin(args: &mut Vec<OsString>) {
    if args.first().and_then(|program| Path::new(program).file_name()).is_none_or(|name| name != PLUGIN) {
        return;
    }
    let status = args.iter().position(|arg| arg == "status");
    let is_flag = |arg: &OsString| arg.as_encoded_bytes().starts_with(b"-") && arg != "--version" && arg != "-V";
    if status == Some(1) || args.get(1).is_none_or(is_flag) {
        if let Some(index) = status {
            args.remove(index);
        }
        args.splice(1..1, ["status".into(), format!("--{CLUSTER}").into()]);
    }
}

/// `None` for any other command line.
pub(super) fn request(all: &ArgMatches) -> Option<ClusterRequest> {
    let own = all.subcommand_matches("status").filter(|own| own.get_flag(CLUSTER))?;
    let text = |name| own.get_one::<String>(name).cloned();
    let source = match own.get_many::<Address>("node") {
        Some(nodes) => Source::Nodes(nodes.cloned().collect()),
        None => {
            let files = text("kubeconfig").map(PathBuf::from).into_iter().collect();
            let namespace = text(NAMESPACE.flag).or_else(|| all.get_one::<String>(NAMESPACE.flag).cloned());
            let selection = Selection { files, context: text("context"), server: text("server") };
            Source::Api { selection, namespace: namespace.unwrap_or_else(|| NAMESPACE.default.to_owned()) }
        }
    };
    let timeout = Duration::from_secs(own.get_one("timeout").copied().unwrap_or(DEFAULT_TIMEOUT));
    Some(ClusterRequest {
        query: Query { source, timeout },
        json: super::control::wants_json(own),
        ready: own.get_flag("ready"),
    })
}

pub(super) fn run(ClusterRequest { mut query, json, ready }: ClusterRequest) -> ExitCode {
    if let Source::Api { selection: Selection { files, .. }, .. } = &mut query.source
        && files.is_empty()
    {
        #[expect(clippy::disallowed_methods, reason = "this is where the environment is read, once")]
        let variable = std::env::var_os("KUBECONFIG").unwrap_or_default();
        files.extend(std::env::split_paths(&variable).filter(|path| !path.as_os_str().is_empty()));
    }
    let overview = match cluster::gather(&query) {
        Ok(overview) => overview,
        Err(error) => return fail(error),
    };
    let text = if json {
        match serde_json::to_string_pretty(&overview) {
            Ok(text) => escape_json(&text) + "\n",
            Err(error) => return fail(error),
        }
    } else {
        cluster::render(&overview)
    };

    // The overview is printed even if `--ready` fails, because it shows the cause.
    let code = print(&text);
    if ready && let Some(reason) = overview.unready() {
        return fail(reason);
    }
    code
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::cli::args::{Action, parse};

    fn parsed(line: &str) -> Result<Option<ClusterRequest>, String> {
        match parse(line.split(' ').map(OsString::from)) {
            Ok(Action::Cluster(request)) => Ok(Some(request)),
            Ok(_) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn the_plugin_is_status_for_the_cluster() {
        let selection = Selection { context: Some("lab".to_owned()), ..Selection::default() };
        let query =
            Query { source: Source::Api { selection, namespace: "lb".to_owned() }, timeout: Duration::from_secs(5) };
        let expected = Ok(Some(ClusterRequest { query, json: true, ready: false }));
        for line in [
            "vipcast status --cluster --context lab -n lb --json",
            "vipcast -n lb status --cluster --context lab --json",
            "/bin/kubectl-vipcast status --cluster --context lab -n lb -o json",
            "kubectl-vipcast --context lab status -n lb -o json",
            "kubectl-vipcast --context lab -n lb -o json",
        ] {
            assert_eq!(parsed(line), expected, "{line}");
        }
        assert!(matches!(parsed("kubectl-vipcast"), Ok(Some(_))));
        assert_eq!(["vipcast status", "kubectl-vipcast version"].map(parsed), [Ok(None), Ok(None)]);
    }

    #[test]
    fn flags_that_would_be_ignored_are_errors() {
        for (line, expected) in [
            ("vipcast status --context lab", "--cluster"),
            ("vipcast status --cluster --node n1 --context lab", "cannot be used with"),
            ("vipcast status --cluster --controlSocket /s", "cannot be used with"),
            ("vipcast status --cluster --node n1:http", "expected a value such as"),
            ("vipcast status --cluster -n a/b", "expected a name such as kube-system"),
        ] {
            assert!(parsed(line).unwrap_err().contains(expected), "{line}");
        }
    }
}
