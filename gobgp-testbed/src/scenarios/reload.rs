//! Scenarios 52: configuration reload on file changes, volume updates and SIGHUP.

use std::cell::Cell;
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::bfd::FAST;
use super::control::Control;
use super::expect::{Undo, Watch, external, print_timing, timed, wait_paths};
use super::{Run, Scenario, TIMEOUT};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::{Net, node_address};
use crate::parts::path::Path;
use crate::parts::probe::Probe;
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::wait;

/// Scenarios for configuration reload.
pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "52-reload-attributes",
        description: "a reload changes communities, MED and description without resetting sessions",
        run: Run::Site(attributes),
    },
    Scenario {
        name: "52-reload-peers",
        description: "adding, changing and removing a peer (Cease 6/3) does not affect another peer's BGP or BFD \
             session",
        run: Run::Site(peers),
    },
    Scenario {
        name: "52-reload-invalid",
        description: "an invalid mounted file and changes that need a restart are reported and not applied; SIGHUP \
             reloads",
        run: Run::Site(invalid),
    },
    Scenario {
        name: "52-reload-vips",
        description: "replacing a VIP withdraws it before unbinding it and resets no session",
        run: Run::Site(vips),
    },
    Scenario {
        name: "52-reload-lan",
        description: "replacing a VIP in ARP mode causes no packet loss on another VIP",
        run: Run::Cluster(arp_mode),
    },
    Scenario {
        name: "52-reload-often",
        description: "300 reloads by SIGHUP leak no file descriptors or threads",
        run: Run::Site(repeated_reloads),
    },
];

/// The number of the node under test.
const NODE: u8 = 1;
/// [`FAST`] in the syntax of the configuration file.
const BFD: &str = ", bfd: {receiveMilliseconds: 50, transmitMilliseconds: 50}";
const VIP: &str = "10.88.0.40";
const VIP2: &str = "10.88.0.41";
const PREFIX2: &str = "10.88.0.41/32";

/// A configuration file mounted as the kubelet mounts a `ConfigMap`: updates atomically swap the `..data` symlink.
struct ConfigMap {
    dir: PathBuf,
    generation: Cell<u32>,
}

impl ConfigMap {
    fn mount(host: &Host, content: &str) -> Result<Self> {
        let map = Self { dir: host.file("config"), generation: Cell::new(0) };

        // Remove what an earlier scenario left.
        let _ = std::fs::remove_dir_all(&map.dir);
        std::fs::create_dir(&map.dir)?;
        map.write(content)?;
        symlink("..data/vipcast.yaml", map.file())?;
        Ok(map)
    }

    fn file(&self) -> PathBuf {
        self.dir.join("vipcast.yaml")
    }

    fn write(&self, content: &str) -> Result<()> {
        let number = self.generation.get();
        self.generation.set(number + 1);
        let generation = format!("..{number}");
        std::fs::create_dir(self.dir.join(&generation))?;
        std::fs::write(self.dir.join(&generation).join("vipcast.yaml"), content)?;

        let link = self.dir.join("..data_tmp");
        symlink(generation, &link)?;
        std::fs::rename(link, self.dir.join("..data"))?;
        Ok(())
    }
}

/// Renders a configuration file. Each peer comes with extra YAML fields to append after its AS.
fn file(vips: &[&str], peers: &[(Kind, &str)]) -> String {
    let peer =
        |(kind, extra): &(Kind, &str)| format!("    - {{address: {}, as: {}{extra}}}\n", kind.address(), kind.asn());
    let peers: String = peers.iter().map(peer).collect();
    format!("apiVersion: vipcast.io/v1alpha1\nkind: Config\nvips: [{}]\nbgp:\n  peers:\n{peers}", vips.join(", "))
}

/// The node under test.
struct Node {
    map: ConfigMap,
    vipcast: Rc<Process>,
    control: Control,
    started: Duration,
}

impl Node {
    /// Starts vipcast with VIPs and peers from the file and everything else from flags.
    fn start(site: &mut Site, content: &str) -> Result<Self> {
        let map = ConfigMap::mount(site.node(NODE)?, content)?;
        let spec = site.spec(NODE, &[]).without("address").flag("config-file", map.file().display());
        let started = clock::now();
        let vipcast = site.vipcast(NODE, &spec)?;
        Ok(Self { map, vipcast, control: Control::of(site.node(NODE)?), started })
    }

    fn sighup(&self) -> Result<()> {
        self.vipcast.signal(Signal::HUP)
    }

    fn write_and_sighup(&self, content: &str) -> Result<()> {
        self.map.write(content)?;
        self.sighup()
    }

    /// Returns a field of `vipcast status --json`.
    fn status_field(&self, pointer: &str) -> Result<Value> {
        let document = self.control.status(self.started)?;
        document.pointer(pointer).cloned().with_context(|| format!("no {pointer} in {document:#}"))
    }

    /// Returns the status of the peer with this address and port.
    fn peer_status(&self, peer: &str) -> Result<Value> {
        let all = self.status_field("/peers")?;
        let mut peers = all.as_array().into_iter().flatten();
        let found = peers.find(|value| value.get("peer") == Some(&json!(peer)));
        found.cloned().with_context(|| format!("no {peer} in {all:#}"))
    }

    /// Replaces the file, sends SIGHUP, and waits until the new configuration is applied.
    fn reload(&self, content: &str) -> Result<()> {
        let mark = self.vipcast.log().mark();
        self.write_and_sighup(content)?;
        self.vipcast.wait_log_since(mark, &event("reload_applied"), TIMEOUT).map(drop)
    }

    fn wait_status_field(&self, pointer: &str, expected: &Value) -> Result<()> {
        self.control.wait(self.started, pointer, expected).map(drop)
    }

    fn watch(&self, kind: Kind) -> Watch<'_> {
        Watch::new(&self.vipcast, kind.address())
    }
}

/// The node's route with these communities.
fn path_with(communities: &[&str], med: Option<u32>) -> Path {
    let communities = communities.iter().map(|text| (*text).to_owned()).collect();
    Path { communities, ..external(node_address(NODE), med) }
}

/// Returns a value from each router that changes when its session with the node is re-established.
fn session_markers(routers: &[Rc<Router>]) -> Result<Vec<String>> {
    routers.iter().map(|router| router.session_marker(node_address(NODE))).collect()
}

fn attributes(site: &mut Site) -> Result<()> {
    const KINDS: [Kind; 3] = [Kind::Frr, Kind::Bird, Kind::Gobgpd];
    let routers = KINDS.map(|kind| site.router(kind, Conf::new(kind)));
    let routers: Vec<Rc<Router>> = routers.into_iter().collect::<Result<_>>()?;
    let all = |extra: &str| file(&[VIP], &KINDS.map(|kind| (kind, extra)));
    let node = Node::start(site, &all(", communities: [\"65000:1\"]"))?;
    wait_route(&routers, path_with(&["65000:1"], None))?;

    let before = session_markers(&routers)?;
    let watches = KINDS.map(|kind| node.watch(kind));
    let second = all(", communities: [\"65000:2\", \"65000:3\"], med: 7, description: leaf");
    timed(
        "file change to updated route on three routers",
        || node.map.write(&second),
        || wait_route(&routers, path_with(&["65000:2", "65000:3"], Some(7))),
    )?;
    node.wait_status_field("/peers/0/description", &json!("leaf"))?;

    let third = all("");
    timed(
        "SIGHUP to updated route on three routers",
        || node.write_and_sighup(&third),
        || wait_route(&routers, path_with(&[], None)),
    )?;

    ensure!(session_markers(&routers)? == before, "{:?} instead of {before:?}", session_markers(&routers)?);
    watches.iter().try_for_each(Watch::expect_unchanged)?;
    for number in 0..KINDS.len() {
        ensure!(node.status_field(&format!("/peers/{number}/times_up"))? == json!(1), "the session was re-established");
    }
    Ok(())
}

/// Waits until `path` is every router's only path to the VIP.
fn wait_route(routers: &[Rc<Router>], path: Path) -> Result<()> {
    let expected = [path];
    routers.iter().try_for_each(|router| wait_paths(router, PREFIX, &expected))
}

fn peers(site: &mut Site) -> Result<()> {
    let address: IpAddr = node_address(NODE);
    let neighbors = vec![Neighbor { bfd: Some(FAST), ..Neighbor::new(address) }];
    let stable = site.router(Kind::Frr, Conf { neighbors, ..Conf::new(Kind::Frr) })?;
    let bird = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let node = Node::start(site, &file(&[VIP], &[(Kind::Frr, BFD)]))?;
    stable.wait_best(PREFIX, address, TIMEOUT)?;

    let frr = format!("{}:179", Kind::Frr.address());
    wait::until("BFD with FRR to be Up", TIMEOUT, || {
        ensure!(node.peer_status(&frr)?.pointer("/bfd/state") == Some(&json!("Up")), "BFD is not Up");
        Ok(())
    })?;

    let before = session_markers(std::slice::from_ref(&stable))?;
    let bfd_before = node.peer_status(&frr)?;
    let watch = node.watch(Kind::Frr);

    let added = file(&[VIP], &[(Kind::Frr, BFD), (Kind::Bird, "")]);
    timed("peer added to route", || node.map.write(&added), || bird.wait_best(PREFIX, address, TIMEOUT).map(drop))?;

    let bird_watch = node.watch(Kind::Bird);
    let changed = file(&[VIP], &[(Kind::Frr, BFD), (Kind::Bird, ", families: [ipv4]")]);
    timed(
        "a changed peer to its new session",
        || node.write_and_sighup(&changed),
        || {
            bird_watch.wait_change(&["Other Configuration Change"])?;
            bird_watch.wait_change(&["to=Established"])?;
            bird.wait_best(PREFIX, address, TIMEOUT).map(drop)
        },
    )?;

    let start = clock::now();
    node.map.write(&file(&[VIP], &[(Kind::Frr, BFD)]))?;
    bird.wait_gone(PREFIX, None, TIMEOUT)?;
    print_timing("peer removed to withdrawal", clock::since(start));
    let reason = "Peer de-configured";
    wait::until("BIRD to receive the reason", TIMEOUT, || {
        let output = bird.session(address)?.last_error;
        ensure!(output.contains(reason), "{output:?}");
        Ok(())
    })?;
    wait::until("the removed peer to disappear from the status", TIMEOUT, || {
        let peers = node.status_field("/peers")?;
        ensure!(peers.as_array().map(Vec::len) == Some(1), "{peers:#}");
        Ok(())
    })?;

    ensure!(node.peer_status(&frr)? == bfd_before, "{:#} instead of {bfd_before:#}", node.peer_status(&frr)?);
    ensure!(session_markers(std::slice::from_ref(&stable))? == before, "FRR's session was re-established");
    watch.expect_unchanged()
}

fn invalid(site: &mut Site) -> Result<()> {
    let address = node_address(NODE);
    let router = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let good = file(&[VIP], &[(Kind::Bird, "")]);
    let node = Node::start(site, &good)?;
    router.wait_best(PREFIX, address, TIMEOUT)?;
    let watch = node.watch(Kind::Bird);
    let mark = node.vipcast.log().mark();
    let applied = json!({"since": "*", "refused": null, "needs_restart": []});
    node.wait_status_field("/configuration", &applied)?;

    // Both errors are reported with their locations, and nothing is applied.
    let wrong = file(&["10.88.0.300"], &[(Kind::Bird, ", med: many")]);
    node.map.write(&wrong)?;
    node.vipcast.wait_log_since(mark, &event("reload_failed").field_has("count", ""), TIMEOUT)?;
    let refused = node.status_field("/configuration/refused/mistakes")?;
    let refused = refused.as_array().context("no list")?.clone();
    ensure!(!refused.is_empty(), "no error is reported");
    for error in &refused {
        let text = error.as_str().unwrap_or_default();
        println!("    reported: {text}");
        ensure!(text.contains("vipcast.yaml"), "{text:?} does not name the file");
    }

    let sighup_mark = node.vipcast.log().mark();
    node.sighup()?;
    node.vipcast.wait_log_since(sighup_mark, &event("reload_still_invalid"), TIMEOUT)?;
    let output = node.control.run(&["status"])?;
    ensure!(output.out.contains("reload failed") && output.out.contains("keeping the configuration"), "{}", output.out);

    node.map.write(&good)?;
    node.wait_status_field("/configuration", &applied)?;
    let sighup_mark = node.vipcast.log().mark();
    node.sighup()?;
    node.vipcast.wait_log_since(sighup_mark, &event("reload_unchanged"), TIMEOUT)?;

    // Reloadable settings apply immediately, whether or not another change in the file needs a restart.
    let content = format!("{}interface: dummy7\n", file(&[VIP], &[(Kind::Bird, ", communities: [\"65000:9\"]")]));
    node.map.write(&content)?;
    wait_paths(&router, PREFIX, &[path_with(&["65000:9"], None)])?;
    node.wait_status_field("/configuration/needs_restart", &json!([]))?;
    let content = format!("{}apiPort: 7443\n", file(&[VIP], &[(Kind::Bird, "")]));
    node.map.write(&content)?;
    wait_paths(&router, PREFIX, &[path_with(&[], None)])?;
    node.wait_status_field("/configuration/needs_restart", &json!(["--port (port)"]))?;

    // A conflict with a host address is resolved on the host, and the reload succeeds without another file change.
    let host_address = format!("{VIP2}/24 dev lo");
    let conflict =
        Undo::ip(site.node(NODE)?, &format!("address add {host_address}"), &format!("address del {host_address}"))?;
    let mark = node.vipcast.log().mark();
    node.map.write(&file(&[VIP, VIP2], &[(Kind::Bird, "")]))?;
    node.vipcast.wait_log_since(mark, &event("reload_invalid").field_has("mistake", VIP2), TIMEOUT)?;
    drop(conflict);
    router.wait_best(PREFIX2, address, TIMEOUT)?;
    node.wait_status_field("/configuration", &applied)?;

    // This process does not watch its Node's labels, so adding a selector needs a restart.
    let by_label = "overrides: [{nodeSelector: {rack: a}, bgp: {localAS: 65001}}]\n";
    node.map.write(&format!("{good}{by_label}"))?;
    node.vipcast.wait_log_since(mark, &event("reload_invalid").mentions("overrides").mentions("restart"), TIMEOUT)?;
    watch.expect_unchanged()
}

fn vips(site: &mut Site) -> Result<()> {
    let address = node_address(NODE);
    let routers = [site.router(Kind::Frr, Conf::new(Kind::Frr))?, site.router(Kind::Bird, Conf::new(Kind::Bird))?];
    let peers = [(Kind::Frr, ""), (Kind::Bird, "")];
    let node = Node::start(site, &file(&[VIP], &peers))?;
    for router in &routers {
        router.wait_best(PREFIX, address, TIMEOUT)?;
    }

    let watches = [Kind::Frr, Kind::Bird].map(|kind| node.watch(kind));

    timed(
        "VIP added to route",
        || node.map.write(&file(&[VIP, VIP2], &peers)),
        || routers.iter().try_for_each(|router| router.wait_best(PREFIX2, address, TIMEOUT).map(drop)),
    )?;

    let mark = node.vipcast.log().mark();
    timed(
        "VIP removed to withdrawal",
        || node.map.write(&file(&[VIP2], &peers)),
        || routers.iter().try_for_each(|router| router.wait_gone(PREFIX, None, TIMEOUT)),
    )?;
    node.vipcast.wait_log_since(mark, &event("address_unbound").vip(VIP), TIMEOUT)?;
    let host = site.node(NODE)?;
    let bound: Vec<IpAddr> = host.addresses("lo")?.into_iter().filter(|address| !address.is_loopback()).collect();
    ensure!(bound == [VIP2.parse::<IpAddr>()?], "{bound:?} are bound");

    let text = node.vipcast.log().since(mark);
    let withdrawn_at = event("route_withdrawn").position(&text)?;
    let unbound_at = event("address_unbound").position(&text)?;
    ensure!(withdrawn_at < unbound_at, "unbound before it was withdrawn: {text}");
    for router in &routers {
        router.wait_best(PREFIX2, address, TIMEOUT)?;
    }

    // The node's own address cannot be a VIP, so the whole file is refused.
    let node_ip = address.to_string();
    node.map.write(&file(&[VIP2, &node_ip], &peers))?;
    wait::until("the node's own address to be refused", TIMEOUT, || {
        let refused = node.status_field("/configuration/refused")?;
        ensure!(refused.to_string().contains(&node_ip), "{refused}");
        Ok(())
    })?;
    watches.iter().try_for_each(Watch::expect_unchanged)
}

fn arp_mode(cluster: &mut Cluster) -> Result<()> {
    let kept_vip = IpAddr::V4(Net::Data.v4(75));
    let old_vip = IpAddr::V4(Net::Data.v4(76));
    let new_vip = IpAddr::V4(Net::Data.v4(77));
    let file = |other| format!("apiVersion: vipcast.io/v1alpha1\nkind: Config\nvips: [{kept_vip}, {other}]\n");
    let node = cluster.site.node(NODE)?.clone();
    let device = Net::Data.device();
    let map = ConfigMap::mount(&node, &file(old_vip))?;
    let spec = cluster.lan_spec(NODE, device)?.without("address");
    let vipcast = cluster.site.vipcast(NODE, &spec.flag("config-file", map.file().display()))?;

    let interval = Duration::from_millis(2);
    let kept = Probe::start(&cluster.site.host("a", 70)?, kept_vip, interval)?;
    let old = Probe::start(&cluster.site.host("b", 71)?, old_vip, interval)?;
    let new = Probe::start(&cluster.site.host("c", 72)?, new_vip, interval)?;
    for probe in [&kept, &old] {
        probe.wait_reply(NODE, Duration::ZERO, TIMEOUT)?;
    }

    let from = clock::now();
    map.write(&file(new_vip))?;
    vipcast.signal(Signal::HUP)?;
    let first_reply = new.wait_reply(NODE, from, TIMEOUT)?;
    print_timing("VIP added to first reply", first_reply - from);
    wait::until("the old VIP to be unbound", TIMEOUT, || node.expect_unbound(device, old_vip))?;

    // Observe for longer than the lifetime of an address that is not renewed.
    wait::holds("both VIPs to stay bound", Duration::from_secs(6), || {
        [kept_vip, new_vip].into_iter().try_for_each(|vip| node.expect_bound(device, vip))
    })?;
    let lost = [kept.lost(from)?, new.lost(first_reply)?];
    ensure!(lost == [0, 0], "{lost:?} pings were lost");
    Ok(())
}

fn repeated_reloads(site: &mut Site) -> Result<()> {
    const ROUNDS: u32 = 75;
    let address = node_address(NODE);
    let neighbors = vec![Neighbor { bfd: Some(FAST), ..Neighbor::new(address) }];
    let frr = site.router(Kind::Frr, Conf { neighbors, ..Conf::new(Kind::Frr) })?;
    let routers = [frr, site.router(Kind::Bird, Conf::new(Kind::Bird))?];
    let both = file(&[VIP], &[(Kind::Frr, BFD), (Kind::Bird, "")]);
    let steps = [
        file(&[VIP], &[(Kind::Frr, BFD)]),
        file(&[VIP, VIP2], &[(Kind::Frr, BFD), (Kind::Bird, ", connect: passive")]),
        file(&[VIP], &[(Kind::Frr, ", med: 5"), (Kind::Bird, ", bfd: {}")]),
        both.clone(),
    ];
    let node = Node::start(site, &both)?;
    wait_routes_and_bfd(&routers, &node)?;

    let before = resources(&node.vipcast)?;
    let start = clock::now();
    for _ in 0..ROUNDS {
        for content in &steps {
            node.reload(content)?;
        }
    }

    let reloads = ROUNDS * u32::try_from(steps.len())?;
    print_timing("time per reload, over 300", clock::since(start) / reloads);
    wait_routes_and_bfd(&routers, &node)?;
    wait::until("descriptors and threads to be as before", TIMEOUT, || {
        let after = resources(&node.vipcast)?;
        ensure!(after == before, "{after:?} instead of {before:?}");
        Ok(())
    })?;
    println!("    {} descriptors, threads {:?}: unchanged after {reloads} reloads", before.descriptors, before.threads);
    Ok(())
}

fn wait_routes_and_bfd(routers: &[Rc<Router>], node: &Node) -> Result<()> {
    for router in routers {
        router.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    }
    node.wait_status_field("/peers/1/bfd/state", &json!("Up"))
}

/// The resources that a reload could leak.
#[derive(Debug, PartialEq, Eq)]
struct Resources {
    descriptors: usize,
    /// Thread names, without the runtime's threads, whose number varies with the load.
    threads: Vec<String>,
}

fn resources(process: &Process) -> Result<Resources> {
    let proc = PathBuf::from(format!("/proc/{}", process.pid()));
    let descriptors = std::fs::read_dir(proc.join("fd"))?.count();
    let mut threads = Vec::new();
    for task in std::fs::read_dir(proc.join("task"))? {
        let name = std::fs::read_to_string(task?.path().join("comm")).unwrap_or_default();
        let name = name.trim();
        if !name.starts_with("tokio") {
            threads.push(name.to_owned());
        }
    }

    threads.sort();
    Ok(Resources { descriptors, threads })
}
