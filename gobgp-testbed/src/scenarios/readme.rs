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
use crate::lab::{NODE_AS, Net, VIP, VIP6, node_address, node_address6};
use crate::parts::api::Api;
use crate::parts::readme::repository_file;
use crate::parts::router::{Conf, Kind, Neighbor};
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
        description: "docs/routers.md: vipcast peers with a router that already has a session with the node's BIRD, as with \
             Calico",
        run: Run::Cluster(beside),
    },
    Scenario {
        name: "14-readme",
        description: "the API server accepts the README and k3s manifests, and the BGP example works",
        run: Run::Cluster(static_pod),
    },
];

fn static_pod(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    // A controller manager makes this one; none runs here, and the API server wants to see it.
    make_account(&api, "default")?;
    let mut pods = Vec::new();
    for args in commands()? {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let (yaml, output) = run(&cluster.site.lab.ops, &args)?;
        // Of a DaemonSet it says what that would replace.
        let is_fine = output.lines().all(|line| line.starts_with("vipcast: note: if a DaemonSet already serves"));
        ensure!(is_fine, "got {output}");
        let taken = accepted(&api, &yaml).with_context(|| format!("README's {args:?}"))?;
        if args.contains(&"pod") && args.contains(&"--bgp") {
            pods.extend(taken);
        }
    }
    accepted(&api, &for_k3s(&cluster.site.lab.ops)?).context("docs/examples/k3s.sh")?;
    let pod = pods.first().context("README.md has no command that prints a static pod for BGP")?;

    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let _pods = (1..=3).map(|number| kubelet(cluster, number)?.start(pod)).collect::<Result<Vec<_>>>()?;
    let leader = cluster.wait_leader(TIMEOUT)?;
    gobgpd.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    cluster.site.node(leader)?.expect_address("lo", IpAddr::V4(VIP), true)
}

/// The documents of a manifest, which the API server would take.
fn accepted(api: &Api, yaml: &str) -> Result<Vec<Value>> {
    let documents = documents(yaml)?;
    for document in &documents {
        let (code, answer) = api.request("POST", &format!("{}?dryRun=All", collection(document)?), Some(document))?;
        // kube-vip's role is there already.
        ensure!(matches!(code, 201 | 409), "the API server answered {code}: {answer}");
    }
    Ok(documents)
}

/// What docs/examples/k3s.sh prints with the words of docs/getting-started.md.
fn for_k3s(host: &Host) -> Result<String> {
    let program = paths::vipcast()?;
    let directory = program.parent().context("a program is in a directory")?.display();
    let mut command = host.command("/bin/sh");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples/k3s.sh")).env_clear();
    command.env("PATH", format!("{directory}:/usr/sbin:/usr/bin:/sbin:/bin"));
    capture(command.env("vipAddress", "192.168.0.75").env("vipInterface", "ens192"))
}

/// Those that docs/routers.md calls tried, by the beginnings of their titles.
const ROUTERS: [(&str, Kind); 4] =
    [("FRR", Kind::Frr), ("BIRD 2", Kind::Bird), ("OpenBGPD", Kind::Openbgpd), ("GoBGP", Kind::Gobgpd)];
/// The AS that all of them have there.
const ROUTERS_AS: u32 = 65001;
/// Addresses that they are to refuse, and as routes.
const ELSEWHERE: [(&str, &str); 2] = [("10.99.0.1", "10.99.0.1/32"), ("fd99::1", "fd99::1/128")];

fn routers(site: &mut Site) -> Result<()> {
    let (text, mut routers) = (repository_file("docs/routers.md")?, Vec::new());
    let [(four, _), (six, _)] = ELSEWHERE;
    let mut spec = site.spec(1, &[]).flag("address", format!("{VIP},{VIP6},{four},{six}"));
    for (title, kind) in ROUTERS {
        let section = text.split("\n## ").find(|section| section.starts_with(title));
        let block = section.and_then(|section| section.split("```").nth(1)).and_then(|block| block.split_once('\n'));
        let (_, block) = block.with_context(|| format!("docs/routers.md has no configuration for {title}"))?;
        routers.push(site.router(kind, Conf { text: Some(block.to_owned()), ..Conf::new(kind) })?);
        spec = spec.peer(kind.address(), ROUTERS_AS, "", false);
    }
    let vipcast = site.vipcast(1, &spec)?;
    for router in &routers {
        router.wait_best(PREFIX, node_address(1), TIMEOUT)?;
        router.wait_best(PREFIX6, node_address6(1), TIMEOUT)?;
        for (_, route) in ELSEWHERE {
            let peer = format!("{}:179", router.kind().address());
            vipcast.wait_log(&event("route_advertised").field("peer", peer).field("prefix", route), TIMEOUT)?;
            let taken = router.paths(route)?;
            ensure!(taken.is_empty(), "{} took {taken:?}", router.kind());
        }
    }
    Ok(())
}

/// Where vipcast is there.
const OWN: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 111);

fn beside(cluster: &mut Cluster) -> Result<()> {
    let commands =
        blocks("docs/routers.md", "Calico, Cilium", "sh")?.into_iter().next().context("it has no commands")?;
    let commands = commands.replace("ens192", Net::Data.device());
    let (address, manifest) = commands.split_once("\nvipcast ").context("it has other commands")?;
    let node = cluster.site.node(1)?.clone();
    node.exec("sh", &["-euc", &format!("sudo() {{ \"$@\"; }}; {address}")])?;

    let mut conf = Conf::new(Kind::Gobgpd);
    conf.neighbors.push(Neighbor::new(OWN.into()));
    let gobgpd = cluster.site.router(Kind::Gobgpd, conf)?;
    let router = Neighbor { asn: Kind::Gobgpd.asn(), dial: true, ..Neighbor::new(Kind::Gobgpd.address()) };
    let (asn, router_id) = (NODE_AS, Net::Data.v4(11));
    let conf = Conf { asn, router_id, neighbors: vec![router], no_kernel_routes: true, ..Conf::new(Kind::Bird) };
    let other = cluster.site.router_on(&node, Kind::Bird, conf)?;
    gobgpd.wait_established(node_address(1), TIMEOUT)?;

    let args = leading_arguments(manifest);
    let (yaml, _) = run(&node, &args.iter().map(String::as_str).collect::<Vec<_>>())?;
    let pod = documents(&yaml)?.into_iter().next().context("no manifest is printed")?;
    let _pod = kubelet(cluster, 1)?.start(&pod)?;
    gobgpd.wait_best(PREFIX, OWN.into(), TIMEOUT)?;
    ensure!(other.session(Kind::Gobgpd.address())?.established, "the other program has lost its session");
    node.ip(&format!("address del {OWN}/24 dev {}", Net::Data.device())).map(drop)
}

/// What a section of a page has in this language.
pub(super) fn blocks(page: &str, section: &str, language: &str) -> Result<Vec<String>> {
    let (text, opening) = (repository_file(page)?, format!("```{language}\n"));
    let section = text.split("\n## ").find(|text| text.starts_with(section)).context("no such section")?;
    let blocks = section.split(&opening).skip(1).filter_map(|rest| rest.split("```").next());
    Ok(blocks.map(str::to_owned).collect())
}

/// The words of README's commands, without the program's name, up to where their output goes.
fn commands() -> Result<Vec<Vec<String>>> {
    let text = repository_file("README.md")?;
    Ok(text.split("\nvipcast ").skip(1).filter(|rest| rest.starts_with("manifest ")).map(leading_arguments).collect())
}

/// The words with which a text begins.
fn leading_arguments(text: &str) -> Vec<String> {
    let command = text.split(['|', '>']).next().unwrap_or_default().replace("\\\n", " ");
    command.split_whitespace().map(str::to_owned).collect()
}
