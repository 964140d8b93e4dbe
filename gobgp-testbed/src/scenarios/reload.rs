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

/// All of them.
pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "52-reload-attributes",
        description: "a reload changes communities, MED and description without resetting sessions",
        run: Run::Site(attributes),
    },
    Scenario {
        name: "52-reload-peers",
        description: "adding, changing and removing a peer (Cease 6/3) does not affect another peer's BGP or BFD session",
        run: Run::Site(peers),
    },
    Scenario {
        name: "52-reload-invalid",
        description: "an invalid mounted file and changes that need a restart are reported and not applied; SIGHUP reloads",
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
        run: Run::Cluster(in_the_lan),
    },
    Scenario {
        name: "52-reload-often",
        description: "300 reloads by SIGHUP leak no file descriptors or threads",
        run: Run::Site(repeated_reloads),
    },
];

/// The node that everything is about.
const NODE: u8 = 1;
/// [`FAST`] in the file.
const BFD: &str = ", bfd: {receiveMilliseconds: 50, transmitMilliseconds: 50}";
const VIP: &str = "10.88.0.40";
const VIP2: &str = "10.88.0.41";
const PREFIX2: &str = "10.88.0.41/32";

/// A configuration file as a kubelet mounts a `ConfigMap`: a link to a link to a directory, of which the middle one is
/// swapped.
struct ConfigMap {
    dir: PathBuf,
    generation: Cell<u32>,
}

impl ConfigMap {
    fn mount(host: &Host, content: &str) -> Result<Self> {
        let map = Self { dir: host.file("config"), generation: Cell::new(0) };
        // An earlier scenario's.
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
        let generation = format!("..{}", self.generation.replace(self.generation.get() + 1));
        std::fs::create_dir(self.dir.join(&generation))?;
        std::fs::write(self.dir.join(&generation).join("vipcast.yaml"), content)?;
        symlink(generation, self.dir.join("..data_tmp"))?;
        Ok(std::fs::rename(self.dir.join("..data_tmp"), self.dir.join("..data"))?)
    }
}

/// The file: these VIPs, these peers, each with the lines that follow its AS.
fn file(vips: &[&str], peers: &[(Kind, &str)]) -> String {
    let peer =
        |(kind, more): &(Kind, &str)| format!("    - {{address: {}, as: {}{more}}}\n", kind.address(), kind.asn());
    let peers: String = peers.iter().map(peer).collect();
    format!("apiVersion: vipcast.io/v1alpha1\nkind: Config\nvips: [{}]\nbgp:\n  peers:\n{peers}", vips.join(", "))
}

/// The node under test.
struct Node {
    map: ConfigMap,
    vipcast: Rc<Process>,
    control: Control,
    began: Duration,
}

impl Node {
    /// One whose flags say all but VIPs and peers.
    fn start(site: &mut Site, content: &str) -> Result<Self> {
        let map = ConfigMap::mount(site.node(NODE)?, content)?;
        let spec = site.spec(NODE, &[]).without("address").flag("config-file", map.file().display());
        let began = clock::now();
        let vipcast = site.vipcast(NODE, &spec)?;
        Ok(Self { map, vipcast, control: Control::of(site.node(NODE)?), began })
    }

    fn sighup(&self) -> Result<()> {
        self.vipcast.signal(Signal::HUP)
    }

    /// A part of `vipcast status`.
    fn part(&self, pointer: &str) -> Result<Value> {
        let document = self.control.status(self.began)?;
        document.pointer(pointer).cloned().with_context(|| format!("no {pointer} in {document:#}"))
    }

    fn wait_part(&self, pointer: &str, expected: &Value) -> Result<()> {
        self.control.wait(self.began, pointer, expected).map(drop)
    }

    fn watch(&self, kind: Kind) -> Watch<'_> {
        Watch::new(&self.vipcast, kind.address())
    }
}

/// The node's route with these communities.
fn with(communities: &[&str], med: Option<u32>) -> Path {
    let communities = communities.iter().map(|text| (*text).to_owned()).collect();
    Path { communities, ..external(node_address(NODE), med) }
}

/// What each router says of the session with the node that would be another in another session.
fn marks(routers: &[Rc<Router>]) -> Result<Vec<String>> {
    routers.iter().map(|router| router.session_marker(node_address(NODE))).collect()
}

fn attributes(site: &mut Site) -> Result<()> {
    const KINDS: [Kind; 3] = [Kind::Frr, Kind::Bird, Kind::Gobgpd];
    let routers = KINDS.map(|kind| site.router(kind, Conf::new(kind)));
    let routers: Vec<Rc<Router>> = routers.into_iter().collect::<Result<_>>()?;
    let all = |more: &str| file(&[VIP], &KINDS.map(|kind| (kind, more)));
    let node = Node::start(site, &all(", communities: [\"65000:1\"]"))?;
    let have =
        |path: &Path| routers.iter().try_for_each(|router| wait_paths(router, PREFIX, std::slice::from_ref(path)));
    have(&with(&["65000:1"], None))?;
    let (before, watches) = (marks(&routers)?, KINDS.map(|kind| node.watch(kind)));
    let second = all(", communities: [\"65000:2\", \"65000:3\"], med: 7, description: leaf");
    timed(
        "file change to updated route on three routers",
        || node.map.write(&second),
        || have(&with(&["65000:2", "65000:3"], Some(7))),
    )?;
    node.wait_part("/peers/0/description", &json!("leaf"))?;
    let third = all("");
    timed(
        "SIGHUP to updated route on three routers",
        || node.map.write(&third).and_then(|()| node.sighup()),
        || have(&with(&[], None)),
    )?;
    ensure!(marks(&routers)? == before, "{:?} instead of {before:?}", marks(&routers)?);
    watches.iter().try_for_each(Watch::expect_unchanged)?;
    for number in 0..KINDS.len() {
        ensure!(node.part(&format!("/peers/{number}/times_up"))? == json!(1), "another session");
    }
    Ok(())
}

fn peers(site: &mut Site) -> Result<()> {
    let address: IpAddr = node_address(NODE);
    let neighbors = vec![Neighbor { bfd: Some(FAST), ..Neighbor::new(address) }];
    let stays = site.router(Kind::Frr, Conf { neighbors, ..Conf::new(Kind::Frr) })?;
    let comes = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let node = Node::start(site, &file(&[VIP], &[(Kind::Frr, BFD)]))?;
    stays.wait_best(PREFIX, address, TIMEOUT)?;
    let frr = format!("{}:179", Kind::Frr.address());
    let of = |peer: &str| -> Result<Value> {
        let all = node.part("/peers")?;
        let found = all.as_array().into_iter().flatten().find(|value| value.get("peer") == Some(&json!(peer))).cloned();
        found.with_context(|| format!("no {peer} in {all:#}"))
    };
    wait::until("BFD with FRR to be Up", TIMEOUT, || {
        ensure!(of(&frr)?.pointer("/bfd/state") == Some(&json!("Up")), "not yet");
        Ok(())
    })?;
    let (before, bfd_before, watch) = (marks(std::slice::from_ref(&stays))?, of(&frr)?, node.watch(Kind::Frr));

    let added = file(&[VIP], &[(Kind::Frr, BFD), (Kind::Bird, "")]);
    timed("peer added to route", || node.map.write(&added), || comes.wait_best(PREFIX, address, TIMEOUT).map(drop))?;
    let new = node.watch(Kind::Bird);
    let changed = file(&[VIP], &[(Kind::Frr, BFD), (Kind::Bird, ", families: [ipv4]")]);
    timed(
        "a changed peer to its new session",
        || node.map.write(&changed).and_then(|()| node.sighup()),
        || {
            new.wait_change(&["Other Configuration Change"])?;
            new.wait_change(&["to=Established"])?;
            comes.wait_best(PREFIX, address, TIMEOUT).map(drop)
        },
    )?;
    let start = clock::now();
    node.map.write(&file(&[VIP], &[(Kind::Frr, BFD)]))?;
    comes.wait_gone(PREFIX, None, TIMEOUT)?;
    print_timing("peer removed to withdrawal", clock::since(start));
    let reason = "Peer de-configured";
    wait::until("BIRD to receive the reason", TIMEOUT, || {
        let output = comes.session(address)?.last_error;
        ensure!(output.contains(reason), "{output:?}");
        Ok(())
    })?;
    wait::until("the removed peer to be off the status", TIMEOUT, || {
        let peers = node.part("/peers")?;
        ensure!(peers.as_array().map(Vec::len) == Some(1), "{peers:#}");
        Ok(())
    })?;
    ensure!(of(&frr)? == bfd_before, "{:#} instead of {bfd_before:#}", of(&frr)?);
    ensure!(marks(std::slice::from_ref(&stays))? == before, "FRR has another session");
    watch.expect_unchanged()
}

fn invalid(site: &mut Site) -> Result<()> {
    let address = node_address(NODE);
    let router = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let good = file(&[VIP], &[(Kind::Bird, "")]);
    let node = Node::start(site, &good)?;
    router.wait_best(PREFIX, address, TIMEOUT)?;
    let (watch, mark) = (node.watch(Kind::Bird), node.vipcast.log().mark());
    let fine = json!({"since": "*", "refused": null, "needs_restart": []});
    node.wait_part("/configuration", &fine)?;

    // Two mistakes: both are said, with their places, and nothing is changed.
    let wrong = file(&["10.88.0.300"], &[(Kind::Bird, ", med: many")]);
    node.map.write(&wrong)?;
    node.vipcast.wait_log_since(mark, &event("reload_failed").field_has("count", ""), TIMEOUT)?;
    let refused = node.part("/configuration/refused/mistakes")?;
    let refused = refused.as_array().context("no list")?.clone();
    ensure!(!refused.is_empty(), "no error is reported");
    for mistake in &refused {
        let text = mistake.as_str().unwrap_or_default();
        println!("    reported: {text}");
        ensure!(text.contains("vipcast.yaml"), "{text:?} does not name the file");
    }
    let again = node.vipcast.log().mark();
    node.sighup()?;
    node.vipcast.wait_log_since(again, &event("reload_still_invalid"), TIMEOUT)?;
    let output = node.control.run(&["status"])?;
    ensure!(output.out.contains("reload failed") && output.out.contains("keeping the configuration"), "{}", output.out);

    node.map.write(&good)?;
    node.wait_part("/configuration", &fine)?;
    let again = node.vipcast.log().mark();
    node.sighup()?;
    node.vipcast.wait_log_since(again, &event("reload_unchanged"), TIMEOUT)?;

    // The rest of it counts at once.
    let more = format!("{}interface: dummy7\n", file(&[VIP], &[(Kind::Bird, ", communities: [\"65000:9\"]")]));
    node.map.write(&more)?;
    wait_paths(&router, PREFIX, &[with(&["65000:9"], None)])?;
    node.wait_part("/configuration/needs_restart", &json!([]))?;
    let more = format!("{}apiPort: 7443\n", file(&[VIP], &[(Kind::Bird, "")]));
    node.map.write(&more)?;
    wait_paths(&router, PREFIX, &[with(&[], None)])?;
    node.wait_part("/configuration/needs_restart", &json!(["--port (port)"]))?;

    // What is wrong on the host is mended there: no file changes.
    let own = format!("{VIP2}/24 dev lo");
    let own = Undo::ip(site.node(NODE)?, &format!("address add {own}"), &format!("address del {own}"))?;
    let mark = node.vipcast.log().mark();
    node.map.write(&file(&[VIP, VIP2], &[(Kind::Bird, "")]))?;
    node.vipcast.wait_log_since(mark, &event("reload_invalid").field_has("mistake", VIP2), TIMEOUT)?;
    drop(own);
    router.wait_best(PREFIX2, address, TIMEOUT)?;
    node.wait_part("/configuration", &fine)?;

    // Nobody follows the node's labels here.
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
    routers.iter().try_for_each(|router| router.wait_best(PREFIX, address, TIMEOUT).map(drop))?;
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
    ensure!(
        event("route_withdrawn").position(&text)? < event("address_unbound").position(&text)?,
        "unbound before it was withdrawn: {text}"
    );
    routers.iter().try_for_each(|router| router.wait_best(PREFIX2, address, TIMEOUT).map(drop))?;
    // The node's own address is no VIP: refused as a whole.
    let own = address.to_string();
    node.map.write(&file(&[VIP2, &own], &peers))?;
    wait::until("the node's own address to be refused", TIMEOUT, || {
        let refused = node.part("/configuration/refused")?;
        ensure!(refused.to_string().contains(&own), "{refused}");
        Ok(())
    })?;
    watches.iter().try_for_each(Watch::expect_unchanged)
}

fn in_the_lan(cluster: &mut Cluster) -> Result<()> {
    let [stays, goes, comes] = [75, 76, 77].map(|number| IpAddr::V4(Net::Data.v4(number)));
    let file = |other| format!("apiVersion: vipcast.io/v1alpha1\nkind: Config\nvips: [{stays}, {other}]\n");
    let (node, device) = (cluster.site.node(NODE)?.clone(), Net::Data.device());
    let map = ConfigMap::mount(&node, &file(goes))?;
    let spec = cluster.lan_spec(NODE, device)?.without("address");
    let vipcast = cluster.site.vipcast(NODE, &spec.flag("config-file", map.file().display()))?;
    let mut start_probe =
        |name, number, vip| Probe::start(&cluster.site.host(name, number)?, vip, Duration::from_millis(2));
    let (kept, old, new) = (start_probe("a", 70, stays)?, start_probe("b", 71, goes)?, start_probe("c", 72, comes)?);
    [&kept, &old].into_iter().try_for_each(|probe| probe.wait_reply(NODE, Duration::ZERO, TIMEOUT).map(drop))?;
    let from = clock::now();
    map.write(&file(comes))?;
    vipcast.signal(Signal::HUP)?;
    let answered = new.wait_reply(NODE, from, TIMEOUT)?;
    print_timing("VIP added to first reply", answered - from);
    wait::until("the old VIP to be unbound", TIMEOUT, || node.expect_address(device, goes, false))?;
    // Longer than an address lives that is not renewed.
    wait::holds("both to be there", Duration::from_secs(6), || {
        [stays, comes].into_iter().try_for_each(|vip| node.expect_address(device, vip, true))
    })?;
    let lost = [kept.lost(from)?, new.lost(answered)?];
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
    let settled = || routers.iter().try_for_each(|router| router.wait_best(PREFIX, address, TIMEOUT).map(drop));
    let round = || {
        steps.iter().try_for_each(|content| {
            let mark = node.vipcast.log().mark();
            node.map.write(content)?;
            node.sighup()?;
            node.vipcast.wait_log_since(mark, &event("reload_applied"), TIMEOUT).map(drop)
        })
    };
    let is_up = || {
        settled()?;
        node.wait_part("/peers/1/bfd/state", &json!("Up"))
    };
    is_up()?;
    let before = open(&node.vipcast)?;
    let start = clock::now();
    (0..ROUNDS).try_for_each(|_| round())?;
    print_timing("time per reload, over 300", clock::since(start) / (4 * ROUNDS));
    is_up()?;
    wait::until("descriptors and threads to be as before", TIMEOUT, || {
        let after = open(&node.vipcast)?;
        ensure!(after == before, "{after:?} instead of {before:?}");
        Ok(())
    })?;
    println!("    {} descriptors, threads {:?}: as before {} changes", before.0, before.1, 4 * ROUNDS);
    Ok(())
}

/// How many descriptors a process has, and its threads by name, but for the runtime's: it has as many as it needs.
fn open(process: &Process) -> Result<(usize, Vec<String>)> {
    let proc = PathBuf::from(format!("/proc/{}", process.pid()));
    let descriptors = std::fs::read_dir(proc.join("fd"))?.count();
    let mut threads = Vec::new();
    for task in std::fs::read_dir(proc.join("task"))? {
        let name = std::fs::read_to_string(task?.path().join("comm")).unwrap_or_default();
        threads.extend(Some(name.trim().to_owned()).filter(|name| !name.starts_with("tokio")));
    }
    threads.sort();
    Ok((descriptors, threads))
}
