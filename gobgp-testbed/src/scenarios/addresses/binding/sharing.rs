//! VIPs next to other leases, other vipcast processes and other programs on the same node.

use std::fs::Permissions;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{DEVICE, NODE, NODE_NAME, SUCCESSOR, SUCCESSOR_NAME, create_device, delete_device};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::print_timing;
use crate::lab::{VIP, node_address};
use crate::outcome::skip;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::vipcast;
use crate::paths;
use crate::site::{PREFIX, Site};
use crate::support::preflight::{Verdict, inspect_unprivileged};
use crate::wait::{self, TIMEOUT};

/// The VIP of a second lease or a second vipcast.
const OTHER_VIP: &str = "10.88.0.41";
/// The VIP with which the second vipcast restarts.
const REPLACEMENT_VIP: &str = "10.88.0.42";
/// The longest time for vipcast to notice that its VIP was removed, and to bind it again.
const REBIND_BOUND: Duration = Duration::from_secs(1);

/// n1 leads the default lease and n2 the lease of a second VIP. When n1 hands over, the second VIP must not notice.
pub(crate) fn two_leases(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let other_prefix = format!("{OTHER_VIP}/32");
    let n1 = cluster.site.vipcast(NODE, &cluster.spec(NODE, &[&bird])?)?;
    bird.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;

    // Only n2 has the second VIP, so it leads that lease.
    let spec = cluster.spec(SUCCESSOR, &[&bird])?.flag("address", format!("{VIP},{OTHER_VIP}"));
    let n2 = cluster.site.vipcast(SUCCESSOR, &spec.flag("vipOptions", format!("{OTHER_VIP};lease=other")))?;
    let route = bird.wait_best(&other_prefix, node_address(SUCCESSOR), TIMEOUT)?;
    cluster.wait_holder(NODE_NAME, TIMEOUT)?;
    cluster.site.node(SUCCESSOR)?.expect_unbound("lo", IpAddr::V4(VIP))?;

    // A handover needs each node to know the other as a healthy candidate.
    n2.wait_log(&event("candidates_changed").field_has("nodes", NODE_NAME), TIMEOUT)?;
    n1.wait_log(&event("candidates_changed").field_has("nodes", SUCCESSOR_NAME), TIMEOUT)?;
    n1.term()?;
    bird.wait_best(PREFIX, node_address(SUCCESSOR), TIMEOUT)?;
    n1.wait_exit(TIMEOUT)?;
    cluster.wait_holder(SUCCESSOR_NAME, TIMEOUT)?;

    ensure!(bird.best(&other_prefix)?.as_ref() == Some(&route), "the other lease's route changed");
    n2.never_logged(&event("route_withdrawn").field("prefix", &other_prefix))?;

    // Both VIPs are withdrawn when their leader stops.
    n2.term()?;
    n2.wait_exit(TIMEOUT)?;
    bird.wait_gone(PREFIX, None, TIMEOUT)?;
    bird.wait_gone(&other_prefix, None, TIMEOUT)
}

/// Another program removes the VIP. vipcast binds it again without withdrawing the route.
pub(crate) fn flushed(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let vipcast = site.vipcast(NODE, &site.spec(NODE, &[&gobgpd]))?;
    gobgpd.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;

    let node = site.node(NODE)?;

    // Delete the address once. `ip address flush` repeats until nothing is left, and would remove the rebound VIP too.
    let start = clock::now();
    node.ip(&format!("address del {VIP}/32 dev lo"))?;
    wait::promptly("the VIP to be bound again", REBIND_BOUND, || node.expect_bound("lo", IpAddr::V4(VIP)))?;
    print_timing("the VIP was removed; bound again after", clock::since(start));
    vipcast.never_logged(&event("route_withdrawn"))
}

/// Two processes serve different VIPs on the same interface of one node.
pub(crate) fn two_vipcasts(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = site.node(NODE)?.clone();
    let other_vip = OTHER_VIP.parse()?;
    let first_spec = site.spec(NODE, &[&gobgpd]);
    let second_spec = site.spec(NODE, &[&bird]).flag("address", OTHER_VIP);

    let _first = first_spec.start(&node)?;
    gobgpd.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;

    let second = second_spec.start_as("second", &node)?;
    bird.wait_best(&format!("{OTHER_VIP}/32"), node_address(NODE), TIMEOUT)?;
    node.expect_bound("lo", VIP.into())?;

    // A killed process leaves its VIP bound.
    second.kill();
    node.expect_bound("lo", other_vip)?;

    // Its replacement removes that stale VIP, but not the VIP of the process that is still running.
    let _restarted = second_spec.flag("address", REPLACEMENT_VIP).start_as("second", &node)?;
    bird.wait_best(&format!("{REPLACEMENT_VIP}/32"), node_address(NODE), TIMEOUT)?;
    wait::until("the stale VIP to be removed", TIMEOUT, || node.expect_unbound("lo", other_vip))?;
    node.expect_bound("lo", VIP.into())
}

/// A process starts that may not reach the sockets of the others, as a pod under SELinux. Landlock stands in for that.
pub(crate) fn confined(site: &mut Site) -> Result<()> {
    let node = site.node(NODE)?.clone();
    let wrapper = node.file("confined.py");
    std::fs::write(&wrapper, include_str!("confined.py"))?;
    std::fs::set_permissions(&wrapper, Permissions::from_mode(0o755))?;
    if node.exec(&wrapper, &[])?.contains("no Landlock scopes") {
        return skip("the kernel's Landlock cannot restrict abstract Unix sockets");
    }

    let spec = site.spec(NODE, &[]).plain_peer(RouterKind::Bird.address(), RouterKind::Bird.asn());
    let _running = site.vipcast(NODE, &spec)?;
    wait::until("the VIP to be bound", TIMEOUT, || node.expect_bound("lo", VIP.into()))?;
    let stale_vip = OTHER_VIP.parse()?;
    let killed = spec.clone().flag("address", OTHER_VIP).start_as("killed", &node)?;
    wait::until("the second VIP to be bound", TIMEOUT, || node.expect_bound("lo", stale_vip))?;
    killed.kill();

    let confined_spec = spec.clone().flag("address", REPLACEMENT_VIP).program(wrapper);
    let confined = confined_spec.env("CONFINED_PROGRAM", paths::vipcast()?.display()).start_as("confined", &node)?;
    confined.wait_log(&event("address_unbound").vip(stale_vip), TIMEOUT)?;
    node.expect_unbound("lo", stale_vip)?;
    confined.terminate(TIMEOUT)?;
    confined.never_logged(&event("address_unbound").vip(VIP))?;
    node.expect_bound("lo", VIP.into())?;

    // File permissions keep another user from the control socket.
    let socket = vipcast::socket("vipcast", &node);
    let findings = inspect_unprivileged(&node, &spec.flag("controlSocket", socket.display()))?;
    let finding = findings.checks.get("control socket").context("the control socket was not checked")?;
    ensure!(finding.verdict == Verdict::Unknown, "{finding:?}");
    Ok(())
}

/// vipcast resets the connections to a VIP that it unbinds, but not while another interface still has that address.
pub(crate) fn other_copy(site: &mut Site) -> Result<()> {
    const PORT: u16 = 7000;
    const MESSAGE: &[u8] = b"still here";
    let gobgpd = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let node = site.node(NODE)?.clone();
    let vipcast = site.vipcast(NODE, &site.spec(NODE, &[&gobgpd]))?;
    gobgpd.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;

    // Another program binds the same address to its own device, and opens a connection to it.
    create_device(&node)?;
    node.ip(&format!("address add {VIP}/32 dev {DEVICE}"))?;
    let (mut client, mut server) = node.in_namespace(|| {
        let listener = TcpListener::bind((VIP, PORT))?;
        let client = TcpStream::connect((VIP, PORT))?;
        let (server, _) = listener.accept()?;
        Ok((client, server))
    })?;

    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    node.expect_unbound("lo", IpAddr::V4(VIP))?;

    // The connection has survived the unbinding.
    client.write_all(MESSAGE)?;
    let mut received = [0; MESSAGE.len()];
    server.read_exact(&mut received).context("the connection was reset")?;
    ensure!(received == MESSAGE, "received {received:?}");
    delete_device(&node)
}
