//! `vipcast routes` and `vipcast config`, compared with FRR's table.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, from_value, json};

use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{NODE_AS, VIP, VIP6, management_address, node_address};
use crate::parts::communities::normalize_standard;
use crate::parts::router::{BgpPath, Neighbor, Origin, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::{self, VipcastSpec};
use crate::parts::{frr, release};
use crate::paths;
use crate::site::Site;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

const PASSWORD: &str = "s3cret-md5";
const FRR: RouterKind = RouterKind::Frr;
/// What FRR shows for a route that has no LOCAL_PREF, in some versions.
const DEFAULT_LOCAL_PREF: u32 = 100;

/// n1 has a file and a password, n2 runs the latest release, and n3 is an iBGP peer.
pub(super) fn run(site: &mut Site) -> Result<()> {
    let neighbors = vec![
        Neighbor { password: Some(PASSWORD.to_owned()), ..Neighbor::new(node_address(1)) },
        Neighbor::new(node_address(2)),
        Neighbor { asn: FRR.asn(), ..Neighbor::new(node_address(3)) },
    ];
    let router = site.router(FRR, RouterConfig { neighbors, ..RouterConfig::new(FRR) })?;
    let node = site.node(1)?.clone();
    let file = node.file("routes.yaml");
    write_config(&file, "65000:1", 2000)?;
    site.vipcast(1, &VipcastSpec::manager().flag("config-file", file.display()))?;

    let both = format!("{VIP},{VIP6}");
    let external = site.spec(2, &[&router]).flag("address", &both).flag("bgpPeerOptions", "*;community=65000:2;med=2");
    site.vipcast(2, &external.program(release::program()?))?;
    let internal = site.spec(3, &[&router]).flag("address", &both).flag("localAS", FRR.asn());
    site.vipcast(3, &internal.flag("vipOptions", format!("{VIP6};local-pref=70")))?;

    wait_equal(&node, &router, 7, "65000:1")?;
    expect_tables(&node)?;

    // A reload applies the community, but the rate needs a restart.
    write_config(&file, "65000:9", 500)?;
    wait_equal(&node, &router, 7, "65000:9")?;
    expect_running_settings(&node)?;

    let released = Control::of(site.node(2)?).run(&["config"])?;
    ensure!(released.code == 1 && released.err.contains("is an earlier build"), "{released:?}");
    expect_both_processes(&node, site.node(3)?)?;

    Control::of(site.node(3)?).drain()?;
    wait_equal(&node, &router, 5, "65000:9")
}

fn write_config(file: &Path, community: &str, burst_rate: u32) -> Result<()> {
    let peer = json!({"address": FRR.address(), "as": FRR.asn(), "password": PASSWORD, "communities": [community]});
    let config = json!({
        "apiVersion": "vipcast.io/v1alpha1",
        "kind": "Config",
        "node": {"name": "n1"},
        "interface": "lo",
        "vips": [
            {"address": VIP, "communities": ["no-export", "65000:1:2", "rt:65000:3"], "prepend": 2},
            {"address": VIP6, "med": 6},
            "10.88.0.41",
        ],
        "bgp": {"localAS": NODE_AS, "peers": [peer]},
        "arp": {"enabled": false, "burstRate": burst_rate},
        "health": {"enabled": false},
    });
    Ok(std::fs::write(file, format!("{config:#}"))?)
}

/// Waits until the routes of the three nodes are exactly FRR's `count` paths, of which one has `community`.
fn wait_equal(client: &Host, router: &Router, count: usize, community: &str) -> Result<()> {
    let nodes = [1, 2, 3].map(|number| management_address(number).to_string()).join(",");
    wait::until("the routes to equal FRR's table", TIMEOUT, || {
        let output = client.exec(paths::vipcast()?, &["routes", "--cluster", "--json", "--node", &nodes])?;
        let document: Value = serde_json::from_str(&output)?;
        let routes = document.items_at("/sessions").iter().flat_map(|session| session.items_at("/routes"));
        let sent = comparable(routes.map(parse_route).collect::<Result<_>>()?);

        let mut received = Vec::new();
        for prefix in frr::prefixes(router.host())? {
            received.extend(router.paths(&prefix)?);
        }
        let received = comparable(received);
        let is_current = received.len() == count && received.iter().any(|path| path.communities.contains(community));
        ensure!(sent == received && is_current, "vipcast lists {sent:#?}, and FRR has {received:#?}");
        Ok(())
    })
}

fn parse_route(route: &Value) -> Result<BgpPath> {
    let communities = route.items_at("/communities").iter().filter_map(Value::as_str);
    Ok(BgpPath {
        prefix: route.text_at("/prefix").to_owned(),
        next_hop: route.text_at("/next_hop").parse()?,
        as_path: from_value(route.get("as_path").context("no AS path")?.clone())?,
        origin: Origin::from_name(route.text_at("/origin"))?,
        med: route.u32_at("/med"),
        local_pref: route.u32_at("/local_pref"),
        communities: communities.map(normalize_standard).collect(),
        best: false,
    })
}

/// Sorts the paths, and removes what the router has added.
fn comparable(mut paths: Vec<BgpPath>) -> Vec<BgpPath> {
    for path in &mut paths {
        path.best = false;
        path.local_pref.get_or_insert(DEFAULT_LOCAL_PREF);
    }
    paths.sort_by_key(|path| (path.prefix.clone(), path.next_hop));
    paths
}

/// The lines of a command's output, each with single spaces between its words.
fn lines(node: &Host, args: &[&str]) -> Result<BTreeSet<String>> {
    let output = Control::of(node).run(args)?;
    println!("{}", output.out);
    ensure!(output.code == 0 && !output.out.contains(PASSWORD), "vipcast {args:?}: {output:?}");
    Ok(output.out.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect())
}

fn expect_tables(node: &Host) -> Result<()> {
    let peer = format!("{}:179", FRR.address());
    let row = format!("n1 {peer} {VIP}/32 {} - - {NODE_AS} x 3 igp", node_address(1));
    let routes = lines(node, &["routes"])?;
    ensure!(routes.contains(&format!("{row} 65000:1 no-export rt:65000:3 65000:1:2")), "no row {row}");
    ensure!(routes.contains("3 routes sent; 1 of 1 sessions established"), "no summary");

    let is_peer_row = |line: &String| line.starts_with(&peer) && line.ends_with(&format!(" 3 {}", FRR.asn()));
    ensure!(lines(node, &["status"])?.iter().any(is_peer_row), "the table of peers lacks the AS");
    Ok(())
}

/// `config` has what a reload and `vipcast log` have changed, but not what waits for a restart.
fn expect_running_settings(node: &Host) -> Result<()> {
    Control::of(node).run_ok(&["log", "debug"])?;
    let config = lines(node, &["config"])?;
    let peer = format!("{}:179: community=65000:9; password=(hidden)", FRR.address());
    for expected in [&peer, "log debug", "note a restart is needed to apply --arpBurstRate (vip_arp_burst_rate)"] {
        ensure!(config.contains(expected), "no line {expected:?}");
    }
    let has_old_rate = config.iter().any(|line| line.starts_with("--arpBurstRate") && line.ends_with(" 2000"));
    ensure!(has_old_rate, "the running rate is missing");
    Ok(())
}

/// Without `--controlSocket`, each command covers both of a node's processes. The nodes share a file system, so the
/// command gets a /run of its own, in which another node's process stands in for the second one.
fn expect_both_processes(node: &Host, other: &Host) -> Result<()> {
    const SCRIPT: &str = r#"mount -t tmpfs tmpfs /run; mkdir /run/vipcast
        ln -s "$0" /run/vipcast/vipcast.sock; ln -s "$1" /run/vipcast/services.sock; shift; exec "$@""#;
    let [first, second] = [node, other].map(|host| vipcast::socket("vipcast", host).display().to_string());
    let program = paths::vipcast()?.display().to_string();
    for (command, expected) in [
        ("routes", ["5 routes sent", "2 of 2 sessions"]),
        ("config", ["/run/vipcast/vipcast.sock:\nnode    n1", "/run/vipcast/services.sock:\nnode    n3"]),
        ("report -o -", ["log of n1 at /run/vipcast/vipcast.sock", "settings of n3 at /run/vipcast/services.sock"]),
    ] {
        let mut args = vec!["--mount", "sh", "-ec", SCRIPT, &first, &second, &program];
        args.extend(command.split(' '));
        let output = node.exec("unshare", &args)?;
        ensure!(expected.iter().all(|part| output.contains(part)), "{command} prints {output}");
    }
    Ok(())
}
