//! Runs the manifests and router configurations printed in the documentation.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::expect::PREFIX6;
use super::manifests::{collection, documents, kubelet, make_account, run};
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::{Host, capture};
use crate::lab::{NODE_AS, Net, VIP, VIP6, node_address, node_address6, node_ipv4};
use crate::parts::api::Api;
use crate::parts::readme::repository_file;
use crate::parts::router::{Neighbor, RouterConfig, RouterKind};
use crate::paths;
use crate::site::{PREFIX, Site};

pub(super) const DOCUMENTED: &[Scenario] = &[
    Scenario {
        name: "10-documented",
        description: "the configurations in docs/routers.md accept both VIPs and reject other prefixes",
        run: Run::Site(routers),
    },
    Scenario {
        name: "10-beside-calico",
        description: "docs/routers.md: vipcast peers with a router that already has a session with the node's BIRD, as \
             with Calico",
        run: Run::Cluster(beside_calico),
    },
    Scenario {
        name: "14-readme",
        description: "the API server accepts the README and k3s manifests, and the BGP example works",
        run: Run::Cluster(static_pod),
    },
];

/// Validates every `vipcast manifest` command of the README, and runs its static pod for BGP on three nodes.
fn static_pod(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;

    // No controller manager runs here to create the default service account, which the API server requires.
    make_account(&api, "default")?;
    let mut pods = Vec::new();
    for args in readme_manifest_commands()? {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let (yaml, output) = run(&cluster.site.lab.ops, &args)?;

        // The only expected output is the note about what a DaemonSet would replace.
        let is_expected = output.lines().all(|line| line.starts_with("vipcast: note: if a DaemonSet already serves"));
        ensure!(is_expected, "got {output}");
        let objects = dry_run(&api, &yaml).with_context(|| format!("README's {args:?}"))?;
        if args.contains(&"pod") && args.contains(&"--bgp") {
            pods.extend(objects);
        }
    }

    dry_run(&api, &k3s_manifest(&cluster.site.lab.ops)?).context("docs/examples/k3s.sh")?;
    let pod = pods.first().context("README.md has no command that prints a static pod for BGP")?;

    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let _pods = (1..=3).map(|number| kubelet(cluster, number)?.start(pod)).collect::<Result<Vec<_>>>()?;
    let leader = cluster.wait_leader(TIMEOUT)?;
    gobgpd.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    cluster.site.node(leader)?.expect_bound("lo", IpAddr::V4(VIP))
}

/// Validates a manifest with a server-side dry run and returns its documents.
fn dry_run(api: &Api, yaml: &str) -> Result<Vec<Value>> {
    let documents = documents(yaml)?;
    for document in &documents {
        let (code, response) = api.request("POST", &format!("{}?dryRun=All", collection(document)?), Some(document))?;

        // kube-vip's role already exists.
        ensure!(matches!(code, 201 | 409), "the API server answered {code}: {response}");
    }

    Ok(documents)
}

/// Runs docs/examples/k3s.sh with the variables from docs/getting-started.md and returns its output.
fn k3s_manifest(host: &Host) -> Result<String> {
    let program = paths::vipcast()?;
    let directory = program.parent().context("the program has no parent directory")?.display();
    let mut command = host.command("/bin/sh");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples/k3s.sh")).env_clear();
    command.env("PATH", format!("{directory}:/usr/sbin:/usr/bin:/sbin:/bin"));
    capture(command.env("vipAddress", "192.168.0.75").env("vipInterface", "ens192"))
}

/// The routers that docs/routers.md lists as tested, by the prefix of their section titles.
const ROUTERS: [(&str, RouterKind); 4] = [
    ("FRR", RouterKind::Frr),
    ("BIRD 2", RouterKind::Bird),
    ("OpenBGPD", RouterKind::Openbgpd),
    ("GoBGP", RouterKind::Gobgpd),
];
/// The AS of every router in docs/routers.md.
const ROUTERS_AS: u32 = 65001;
/// Addresses that the documented filters must reject, each with its prefix.
const FOREIGN_VIPS: [(&str, &str); 2] = [("10.99.0.1", "10.99.0.1/32"), ("fd99::1", "fd99::1/128")];

/// Starts each router with its documented configuration. It must accept both VIPs and filter out other addresses.
fn routers(site: &mut Site) -> Result<()> {
    let text = repository_file("docs/routers.md")?;
    let mut routers = Vec::new();
    let [(foreign4, _), (foreign6, _)] = FOREIGN_VIPS;
    let mut spec = site.spec(1, &[]).flag("address", format!("{VIP},{VIP6},{foreign4},{foreign6}"));
    for (title, kind) in ROUTERS {
        let block =
            first_block(&text, title).with_context(|| format!("docs/routers.md has no configuration for {title}"))?;
        routers.push(site.router(kind, RouterConfig { text: Some(block.to_owned()), ..RouterConfig::new(kind) })?);
        spec = spec.plain_peer(kind.address(), ROUTERS_AS);
    }

    let vipcast = site.vipcast(1, &spec)?;
    for router in &routers {
        router.wait_best(PREFIX, node_address(1), TIMEOUT)?;
        router.wait_best(PREFIX6, node_address6(1), TIMEOUT)?;
        for (_, route) in FOREIGN_VIPS {
            let peer = format!("{}:179", router.kind().address());
            vipcast.wait_log(&event("route_advertised").field("peer", peer).field("prefix", route), TIMEOUT)?;
            let paths = router.paths(route)?;
            ensure!(paths.is_empty(), "{} accepted {paths:?}", router.kind());
        }
    }
    Ok(())
}

/// Returns the first code block of the section whose title starts with `title`.
fn first_block<'a>(page: &'a str, title: &str) -> Option<&'a str> {
    let section = page.split("\n## ").find(|section| section.starts_with(title))?;
    let block = section.split("```").nth(1)?;
    let (_language, code) = block.split_once('\n')?;
    Some(code)
}

/// The secondary address that vipcast peers from in the Calico example.
const SOURCE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 111);

/// Follows the guide for a node whose own address already has a session: vipcast peers from a second address.
fn beside_calico(cluster: &mut Cluster) -> Result<()> {
    let shell_blocks = blocks("docs/routers.md", "Calico, Cilium", "sh")?;
    let documented = shell_blocks.first().context("the section has no commands")?;
    let commands = documented.replace("ens192", Net::Data.device());
    let (add_address, manifest) = commands.split_once("\nvipcast ").context("the section has no vipcast command")?;
    let node = cluster.site.node(1)?.clone();

    // The lab runs as root, so a shell function stands in for `sudo`.
    node.exec("sh", &["-euc", &format!("sudo() {{ \"$@\"; }}; {add_address}")])?;

    let mut conf = RouterConfig::new(RouterKind::Gobgpd);
    conf.neighbors.push(Neighbor::new(SOURCE_ADDRESS.into()));
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, conf)?;

    // BIRD on the node stands in for Calico.
    let router = Neighbor { asn: RouterKind::Gobgpd.asn(), dial: true, ..Neighbor::new(RouterKind::Gobgpd.address()) };
    let conf = RouterConfig {
        asn: NODE_AS,
        router_id: node_ipv4(1),
        neighbors: vec![router],
        no_kernel_routes: true,
        ..RouterConfig::new(RouterKind::Bird)
    };
    let calico = cluster.site.router_on(&node, RouterKind::Bird, conf)?;
    gobgpd.wait_established(node_address(1), TIMEOUT)?;

    // The documented pod advertises from the second address, and BIRD's session stays up.
    let args = leading_arguments(manifest);
    let (yaml, _) = run(&node, &args.iter().map(String::as_str).collect::<Vec<_>>())?;
    let pod = documents(&yaml)?.into_iter().next().context("no manifest is printed")?;
    let _pod = kubelet(cluster, 1)?.start(&pod)?;
    gobgpd.wait_best(PREFIX, SOURCE_ADDRESS.into(), TIMEOUT)?;
    ensure!(calico.session(RouterKind::Gobgpd.address())?.established, "the other program has lost its session");
    node.ip(&format!("address del {SOURCE_ADDRESS}/24 dev {}", Net::Data.device())).map(drop)
}

/// Returns the code blocks in `language` from one section of a page.
pub(super) fn blocks(page: &str, section: &str, language: &str) -> Result<Vec<String>> {
    let text = repository_file(page)?;
    let opening = format!("```{language}\n");
    let section = text.split("\n## ").find(|text| text.starts_with(section)).context("no such section")?;
    let blocks = section.split(&opening).skip(1).filter_map(|rest| rest.split("```").next());
    Ok(blocks.map(str::to_owned).collect())
}

/// Returns the arguments of each `vipcast manifest` command in the README.
fn readme_manifest_commands() -> Result<Vec<Vec<String>>> {
    let text = repository_file("README.md")?;
    let invocations = text.split("\nvipcast ").skip(1);
    Ok(invocations.filter(|rest| rest.starts_with("manifest ")).map(leading_arguments).collect())
}

/// Splits the command at the start of `text` into arguments, stopping at a pipe or redirection.
fn leading_arguments(text: &str) -> Vec<String> {
    let command = text.split(['|', '>']).next().unwrap_or_default().replace("\\\n", " ");
    command.split_whitespace().map(str::to_owned).collect()
}
