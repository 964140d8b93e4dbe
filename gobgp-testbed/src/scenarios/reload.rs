//! Scenarios 52: configuration reload on file changes, volume updates and SIGHUP.

mod leaks;
mod node;

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use self::node::{NO_OPTIONS, NODE, Node, config_file, mount_config};
use super::bfd::FAST;
use super::expect::{LO, NetworkChange, SessionWatch, external, print_timing, timed, wait_paths};
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{Net, node_address};
use crate::parts::path::BgpPath;
use crate::parts::probe::Probe;
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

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
        run: Run::Site(leaks::repeated_reloads),
    },
];

/// [`FAST`] in the syntax of the configuration file.
const WITH_BFD: &str = ", bfd: {receiveMilliseconds: 50, transmitMilliseconds: 50}";

const FIRST_VIP: &str = "10.88.0.40";
const SECOND_VIP: &str = "10.88.0.41";
const SECOND_PREFIX: &str = "10.88.0.41/32";

/// The node's route with these communities.
fn path_with(communities: &[&str], med: Option<u32>) -> BgpPath {
    let communities = communities.iter().map(|text| (*text).to_owned()).collect();
    BgpPath { communities, ..external(node_address(NODE), med) }
}

/// Returns a value from each router that changes when its session with the node is re-established.
fn session_markers(routers: &[Rc<Router>]) -> Result<Vec<String>> {
    routers.iter().map(|router| router.session_marker(node_address(NODE))).collect()
}

/// New route attributes reach three routers over their existing sessions, after a file change and after SIGHUP.
fn attributes(site: &mut Site) -> Result<()> {
    const KINDS: [RouterKind; 3] = [RouterKind::Frr, RouterKind::Bird, RouterKind::Gobgpd];
    let routers = KINDS.map(|kind| site.router(kind, RouterConfig::new(kind)));
    let routers: Vec<Rc<Router>> = routers.into_iter().collect::<Result<_>>()?;
    let config_with = |extra: &str| config_file(&[FIRST_VIP], &KINDS.map(|kind| (kind, extra)));
    let node = Node::start(site, &config_with(", communities: [\"65000:1\"]"))?;
    wait_route(&routers, path_with(&["65000:1"], None))?;

    let before = session_markers(&routers)?;
    let watches = KINDS.map(|kind| node.watch(kind));
    let with_attributes = config_with(", communities: [\"65000:2\", \"65000:3\"], med: 7, description: leaf");
    timed(
        "file change to updated route on three routers",
        || node.config.write(&with_attributes),
        || wait_route(&routers, path_with(&["65000:2", "65000:3"], Some(7))),
    )?;
    node.wait_status_field("/peers/0/description", &json!("leaf"))?;

    let without_attributes = config_with(NO_OPTIONS);
    timed(
        "SIGHUP to updated route on three routers",
        || node.write_and_sighup(&without_attributes),
        || wait_route(&routers, path_with(&[], None)),
    )?;

    ensure!(session_markers(&routers)? == before, "{:?} instead of {before:?}", session_markers(&routers)?);
    watches.iter().try_for_each(SessionWatch::expect_unchanged)?;
    for number in 0..KINDS.len() {
        ensure!(node.status_field(&format!("/peers/{number}/times_up"))? == json!(1), "the session was re-established");
    }
    Ok(())
}

/// Waits until `path` is every router's only path to the VIP.
fn wait_route(routers: &[Rc<Router>], path: BgpPath) -> Result<()> {
    let expected = [path];
    routers.iter().try_for_each(|router| wait_paths(router, PREFIX, &expected))
}

/// BIRD is added, changed and removed as a peer. The BGP and BFD sessions with FRR must not notice.
fn peers(site: &mut Site) -> Result<()> {
    let address: IpAddr = node_address(NODE);
    let neighbors = vec![Neighbor { bfd: Some(FAST), ..Neighbor::new(address) }];
    let frr = site.router(RouterKind::Frr, RouterConfig { neighbors, ..RouterConfig::new(RouterKind::Frr) })?;
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = Node::start(site, &config_file(&[FIRST_VIP], &[(RouterKind::Frr, WITH_BFD)]))?;
    frr.wait_best(PREFIX, address, TIMEOUT)?;

    let frr_peer = format!("{}:179", RouterKind::Frr.address());
    wait::until("BFD with FRR to be Up", TIMEOUT, || {
        ensure!(node.peer_status(&frr_peer)?.pointer("/bfd/state") == Some(&json!("Up")), "BFD is not Up");
        Ok(())
    })?;

    let markers_before = session_markers(std::slice::from_ref(&frr))?;
    let bfd_before = node.peer_status(&frr_peer)?;
    let watch = node.watch(RouterKind::Frr);

    // Add BIRD.
    let with_bird = config_file(&[FIRST_VIP], &[(RouterKind::Frr, WITH_BFD), (RouterKind::Bird, NO_OPTIONS)]);
    timed(
        "peer added to route",
        || node.config.write(&with_bird),
        || bird.wait_best(PREFIX, address, TIMEOUT).map(drop),
    )?;

    // Its families are negotiated in the OPEN, so changing them needs a new session.
    let bird_watch = node.watch(RouterKind::Bird);
    let with_ipv4_only_bird =
        config_file(&[FIRST_VIP], &[(RouterKind::Frr, WITH_BFD), (RouterKind::Bird, ", families: [ipv4]")]);
    timed(
        "a changed peer to its new session",
        || node.write_and_sighup(&with_ipv4_only_bird),
        || {
            bird_watch.wait_change(&["Other Configuration Change"])?;
            bird_watch.wait_change(&["to=Established"])?;
            bird.wait_best(PREFIX, address, TIMEOUT).map(drop)
        },
    )?;

    // Remove it.
    let start = clock::now();
    node.config.write(config_file(&[FIRST_VIP], &[(RouterKind::Frr, WITH_BFD)]))?;
    bird.wait_gone(PREFIX, None, TIMEOUT)?;
    print_timing("peer removed to withdrawal", clock::since(start));
    let reason = "Peer de-configured";
    wait::until("BIRD to receive the reason", TIMEOUT, || {
        let last_error = bird.session(address)?.last_error;
        ensure!(last_error.contains(reason), "BIRD's last error is {last_error:?}");
        Ok(())
    })?;
    wait::until("the removed peer to disappear from the status", TIMEOUT, || {
        let peers = node.status_field("/peers")?;
        ensure!(peers.as_array().map(Vec::len) == Some(1), "the peers are {peers:#}");
        Ok(())
    })?;

    ensure!(node.peer_status(&frr_peer)? == bfd_before, "{:#} instead of {bfd_before:#}", node.peer_status(&frr_peer)?);
    ensure!(session_markers(std::slice::from_ref(&frr))? == markers_before, "FRR's session was re-established");
    watch.expect_unchanged()
}

/// Files that cannot be applied leave the running configuration and the session alone.
fn invalid(site: &mut Site) -> Result<()> {
    let address = node_address(NODE);
    let router = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let valid_config = config_file(&[FIRST_VIP], &[(RouterKind::Bird, NO_OPTIONS)]);
    let node = Node::start(site, &valid_config)?;
    router.wait_best(PREFIX, address, TIMEOUT)?;
    let watch = node.watch(RouterKind::Bird);
    let mark = node.vipcast.log().mark();
    let applied_status = json!({"since": "*", "refused": null, "needs_restart": []});
    node.wait_status_field("/configuration", &applied_status)?;

    // Both errors are reported with their locations, and nothing is applied.
    let invalid_config = config_file(&["10.88.0.300"], &[(RouterKind::Bird, ", med: many")]);
    node.config.write(&invalid_config)?;
    node.vipcast.wait_log_since(mark, &event("reload_failed").field_has("count", ""), TIMEOUT)?;
    let errors_field = node.status_field("/configuration/refused/mistakes")?;
    let errors = errors_field.as_array().context("no list")?;
    ensure!(!errors.is_empty(), "no error is reported");
    for error in errors {
        let text = error.as_str().unwrap_or_default();
        println!("    reported: {text}");
        ensure!(text.contains("vipcast.yaml"), "{text:?} does not name the file");
    }

    // SIGHUP reads the same file again, and the status shows the failure.
    let sighup_mark = node.vipcast.log().mark();
    node.sighup()?;
    node.vipcast.wait_log_since(sighup_mark, &event("reload_still_invalid"), TIMEOUT)?;
    let output = node.control.run(&["status"])?;
    ensure!(
        output.out.contains("reload failed") && output.out.contains("keeping the configuration"),
        "the status is {}",
        output.out
    );

    // Restoring the file clears the report. SIGHUP then has nothing to do.
    node.config.write(&valid_config)?;
    node.wait_status_field("/configuration", &applied_status)?;
    let sighup_mark = node.vipcast.log().mark();
    node.sighup()?;
    node.vipcast.wait_log_since(sighup_mark, &event("reload_unchanged"), TIMEOUT)?;

    // Reloadable settings apply immediately, whether or not another change in the file needs a restart.
    let content = format!(
        "{}interface: dummy7\n",
        config_file(&[FIRST_VIP], &[(RouterKind::Bird, ", communities: [\"65000:9\"]")])
    );
    node.config.write(&content)?;
    wait_paths(&router, PREFIX, &[path_with(&["65000:9"], None)])?;
    node.wait_status_field("/configuration/needs_restart", &json!([]))?;
    let content = format!("{}apiPort: 7443\n", config_file(&[FIRST_VIP], &[(RouterKind::Bird, NO_OPTIONS)]));
    node.config.write(&content)?;
    wait_paths(&router, PREFIX, &[path_with(&[], None)])?;
    node.wait_status_field("/configuration/needs_restart", &json!(["--port (port)"]))?;

    // A conflict with a host address is resolved on the host, and the reload succeeds without another file change.
    let conflict = NetworkChange::address(site.node(NODE)?, &format!("{SECOND_VIP}/24"), LO)?;
    let mark = node.vipcast.log().mark();
    node.config.write(config_file(&[FIRST_VIP, SECOND_VIP], &[(RouterKind::Bird, NO_OPTIONS)]))?;
    node.vipcast.wait_log_since(mark, &event("reload_invalid").field_has("mistake", SECOND_VIP), TIMEOUT)?;
    drop(conflict);
    router.wait_best(SECOND_PREFIX, address, TIMEOUT)?;
    node.wait_status_field("/configuration", &applied_status)?;

    // This process does not watch its Node's labels, so adding a selector needs a restart.
    let label_override = "overrides: [{nodeSelector: {rack: a}, bgp: {localAS: 65001}}]\n";
    node.config.write(format!("{valid_config}{label_override}"))?;
    node.vipcast.wait_log_since(mark, &event("reload_invalid").mentions("overrides").mentions("restart"), TIMEOUT)?;
    watch.expect_unchanged()
}

/// A VIP is added and another removed, without a session reset.
fn vips(site: &mut Site) -> Result<()> {
    let address = node_address(NODE);
    let routers = [
        site.router(RouterKind::Frr, RouterConfig::new(RouterKind::Frr))?,
        site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?,
    ];
    let peers = [(RouterKind::Frr, NO_OPTIONS), (RouterKind::Bird, NO_OPTIONS)];
    let node = Node::start(site, &config_file(&[FIRST_VIP], &peers))?;
    for router in &routers {
        router.wait_best(PREFIX, address, TIMEOUT)?;
    }

    let watches = [RouterKind::Frr, RouterKind::Bird].map(|kind| node.watch(kind));

    timed(
        "VIP added to route",
        || node.config.write(config_file(&[FIRST_VIP, SECOND_VIP], &peers)),
        || routers.iter().try_for_each(|router| router.wait_best(SECOND_PREFIX, address, TIMEOUT).map(drop)),
    )?;

    let mark = node.vipcast.log().mark();
    timed(
        "VIP removed to withdrawal",
        || node.config.write(config_file(&[SECOND_VIP], &peers)),
        || routers.iter().try_for_each(|router| router.wait_gone(PREFIX, None, TIMEOUT)),
    )?;
    node.vipcast.wait_log_since(mark, &event("address_unbound").vip(FIRST_VIP), TIMEOUT)?;
    let host = site.node(NODE)?;
    let bound: Vec<IpAddr> = host.addresses(LO)?.into_iter().filter(|address| !address.is_loopback()).collect();
    ensure!(bound == [SECOND_VIP.parse::<IpAddr>()?], "{bound:?} are bound");

    // The route must be withdrawn before the address is unbound.
    let text = node.vipcast.log().since(mark);
    let withdrawn_at = event("route_withdrawn").position(&text)?;
    let unbound_at = event("address_unbound").position(&text)?;
    ensure!(withdrawn_at < unbound_at, "unbound before it was withdrawn: {text}");
    for router in &routers {
        router.wait_best(SECOND_PREFIX, address, TIMEOUT)?;
    }

    // The node's own address cannot be a VIP, so the whole file is refused.
    let node_ip = address.to_string();
    node.config.write(config_file(&[SECOND_VIP, &node_ip], &peers))?;
    wait::until("the node's own address to be refused", TIMEOUT, || {
        let refused = node.status_field("/configuration/refused")?;
        ensure!(refused.to_string().contains(&node_ip), "the status refuses {refused}");
        Ok(())
    })?;
    watches.iter().try_for_each(SessionWatch::expect_unchanged)
}

/// One of two VIPs is replaced in ARP mode. The other loses no ping.
fn arp_mode(cluster: &mut Cluster) -> Result<()> {
    let kept_vip = IpAddr::V4(Net::Data.v4(75));
    let old_vip = IpAddr::V4(Net::Data.v4(76));
    let new_vip = IpAddr::V4(Net::Data.v4(77));
    let config_with = |other| format!("apiVersion: vipcast.io/v1alpha1\nkind: Config\nvips: [{kept_vip}, {other}]\n");
    let node = cluster.site.node(NODE)?.clone();
    let device = Net::Data.device();
    let config = mount_config(&node, &config_with(old_vip))?;
    let spec = cluster.lan_spec(NODE, device)?.without("address");
    let vipcast = cluster.site.vipcast(NODE, &spec.flag("config-file", config.path().display()))?;

    let interval = Duration::from_millis(2);
    let kept = Probe::start(&cluster.site.host("a", 70)?, kept_vip, interval)?;
    let old = Probe::start(&cluster.site.host("b", 71)?, old_vip, interval)?;
    let new = Probe::start(&cluster.site.host("c", 72)?, new_vip, interval)?;
    for probe in [&kept, &old] {
        probe.wait_reply(NODE, Duration::ZERO, TIMEOUT)?;
    }

    let from = clock::now();
    config.write(config_with(new_vip))?;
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
