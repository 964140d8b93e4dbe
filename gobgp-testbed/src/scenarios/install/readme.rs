//! Runs the manifests and router configurations printed in the documentation.

pub(super) mod operations;
pub(super) mod samples;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::expect::{LO, VIP_ADDRESS, wait_current_leader_route};
use crate::host::{Host, capture};
use crate::http_status::{CONFLICT, CREATED};
use crate::parts::api::Api;
use crate::parts::readme::install_pages;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::paths;
use crate::support::manifests::{collection, documents, make_account, run};
use crate::support::markdown::leading_arguments;

/// Validates every `vipcast manifest` command of the install pages, and runs the README's static pod for BGP on three nodes.
pub(super) fn static_pod(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;

    // No controller manager runs here to create the default service account, which the API server requires.
    make_account(&api, "default")?;
    let bgp_pods = validate_readme_manifests(&api, &cluster.site.lab.ops)?;
    let k3s_yaml = k3s_manifest(&cluster.site.lab.ops)?;
    dry_run(&api, &k3s_yaml).context("docs/examples/k3s.sh")?;
    super::k3s::timers::expect_user_timers_to_win(&cluster.site.lab.ops)?;
    let pod = bgp_pods.first().context("README.md has no command that prints a static pod for BGP")?;

    // The README's router has the address and the AS of the lab's GoBGP. Each kind takes that place in turn.
    let host = cluster.site.router_host(RouterKind::Gobgpd)?;
    let _pods = samples::start_and_compare(cluster, pod)?;
    for kind in [RouterKind::Gobgpd, RouterKind::Bird, RouterKind::Frr] {
        let conf = RouterConfig { asn: RouterKind::Gobgpd.asn(), ..RouterConfig::new(kind) };
        let router = cluster.site.router_on(&host, kind, conf)?;

        // A leader hands over if its session returns later than a follower's. That happens when the previous router's
        // BFD session expires and resets the new BGP session.
        let leader = wait_current_leader_route(cluster, &router)?;
        cluster.site.node(leader)?.expect_bound(LO, VIP_ADDRESS)?;
        router.stop()?;
    }
    Ok(())
}

/// Runs each `vipcast manifest` command of the install pages and validates its output. Returns the static pods for BGP.
fn validate_readme_manifests(api: &Api, host: &Host) -> Result<Vec<Value>> {
    let mut bgp_pods = Vec::new();
    for args in readme_manifest_commands()? {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let (yaml, stderr) = run(host, &args)?;

        // The only expected message is the note about where the pods run.
        let is_expected = stderr.lines().all(|line| line.starts_with("# vipcast: note: with BGP these pods run only"));
        ensure!(is_expected, "got {stderr}");
        let objects = dry_run(api, &yaml).with_context(|| format!("the documented {args:?}"))?;
        if args.contains(&"pod") && args.contains(&"--bgp") {
            bgp_pods.extend(objects);
        }
    }
    Ok(bgp_pods)
}

/// Validates a manifest with a server-side dry run and returns its documents.
fn dry_run(api: &Api, yaml: &str) -> Result<Vec<Value>> {
    let documents = documents(yaml)?;
    for document in &documents {
        let (code, response) = api.request("POST", &format!("{}?dryRun=All", collection(document)?), Some(document))?;

        // A conflict is no error, because kube-vip's role already exists.
        ensure!(matches!(code, CREATED | CONFLICT), "the API server answered {code}: {response}");
    }

    Ok(documents)
}

/// Runs docs/examples/k3s.sh with the variables from docs/install/other-platforms.md and returns its output.
fn k3s_manifest(host: &Host) -> Result<String> {
    let program = paths::vipcast()?;
    let directory = program.parent().context("the program has no parent directory")?.display();
    let mut command = host.command("/bin/sh");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples/k3s.sh")).env_clear();
    command.env("PATH", format!("{directory}:{}", paths::SYSTEM_PATH));
    capture(command.env("vipAddress", "192.168.0.75").env("vipInterface", "ens192"))
}

/// Returns the arguments of each `vipcast manifest` command in the README and the BGP guide. `install` counts as
/// `manifest pod`, whose pod it writes.
fn readme_manifest_commands() -> Result<Vec<Vec<String>>> {
    let text = install_pages()?.replace("\nsudo vipcast install ", "\nvipcast manifest pod ").replace("\n```", "|");
    let invocations = text.split("\nvipcast ").skip(1);
    Ok(invocations.filter(|rest| rest.starts_with("manifest ")).map(leading_arguments).collect())
}
