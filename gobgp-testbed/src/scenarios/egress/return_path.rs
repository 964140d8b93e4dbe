//! `--symmetricReturnPath` on a node whose VIPs are on a second network with strict `rp_filter`.
//!
//! The option marks the connections that arrive on that network, and routes their replies back through its gateway.
//!
//! ```text
//! remote ── wan0 ── gateway ── lan1 ── n1 ── data0 ── the default router
//!                                      └──── pod0 ─── pod
//! ```

mod kernel;
mod network;
mod targets;

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};

use anyhow::{Context, Result, ensure};

use self::kernel::{expect_removed_state_restored, expect_restoration_rate_limited, kernel_state};
use self::network::{END_HOST, Fixture, LAN, REMOTE_NET, ROUTER_HOST, VIP_NET, addresses};
use self::targets::{Target, create_services, responding_server, wait_servers};
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::NetworkChange;
use crate::host::Host;
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::wait::{self, TIMEOUT};

/// A `--fwmarkMask` other than the default.
const OTHER_MASK: &str = "0x7e";
/// How `ip rule` prints the first interface's mark with the default mask.
const DEFAULT_MARK: &str = "fwmark 0x1002/0x100e";
/// The mark of a release without `--fwmarkMask`.
const LEGACY_MARK: &str = "0x40";
/// The host number of the control-plane VIPs on the second network.
const CONTROL_PLANE_HOST: u8 = 40;
/// The metric of the default routes through the gateway. It is high, so that n1's own default routes stay preferred.
const GATEWAY_METRIC: u32 = 2000;

/// Builds the network, calls [`run`], and restores the sysctls even if that fails.
pub(super) fn return_path(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    node.sysctl(&["net.ipv6.conf.all.forwarding=1"])?;
    let result = Fixture::new(cluster).and_then(|fixture| run(cluster, &fixture));
    node.sysctl(&["net.ipv4.ip_forward=0", "net.ipv6.conf.all.forwarding=0"])?;
    result
}

/// Follows the remote client through starts, stops and crashes of vipcast.
///
/// It reaches the VIPs only if n1 replies through the gateway, although its default route leads elsewhere.
fn run(cluster: &Cluster, fixture: &Fixture) -> Result<()> {
    let Fixture { node, gateway, remote, .. } = fixture;
    let vips = addresses(VIP_NET, CONTROL_PLANE_HOST);
    let [ipv4, ipv6] = vips;
    let control_plane_vips = Target { vips, server: "host" };
    let services = create_services(cluster)?;
    let control_plane = cluster.lan_spec(1, LAN)?.flag("address", format!("{ipv4},{ipv6}"));
    let initial_state = kernel_state(node)?;

    expect_unreachable_without_option(fixture, &control_plane, control_plane_vips, &initial_state)?;

    // The control plane and the Services have a process each, as with a static pod and a DaemonSet.
    let control_plane = control_plane.switch("symmetricReturnPath");
    let vipcast = control_plane.start(node)?;
    let services_process = services_spec(&control_plane).start_as("services", node)?;

    // vipcast warns about the missing gateway on the second network until it has a default route.
    for (address, family) in addresses(VIP_NET, ROUTER_HOST).into_iter().zip(["IPv4", "IPv6"]) {
        vipcast.wait_log(&event("return_path_no_gateway").field("interface", LAN).field("family", family), TIMEOUT)?;
        node.ip(&format!("route add default via {address} dev {LAN} metric {GATEWAY_METRIC}"))?;
    }

    wait_servers(remote, &[control_plane_vips])?;
    wait_servers(remote, &services)?;
    wait_servers(gateway, &[control_plane_vips])?;

    // One process exits without removing what the other needs. The other is killed, and leaves its rules.
    vipcast.terminate(TIMEOUT)?;
    wait_servers(remote, &services)?;
    services_process.never_logged(&event("return_path_failed"))?;
    services_process.kill();
    ensure!(kernel_state(node)? != initial_state, "the killed process left no rules to clean up");

    let vipcast = restart_over_other_marks(fixture, &control_plane, control_plane_vips)?;
    expect_foreign_marks_ignored(node)?;
    expect_legacy_connection_adopted(fixture, ipv4)?;
    expect_removed_state_restored(node)?;
    expect_restoration_rate_limited(node, &vipcast)?;
    wait_servers(remote, &[control_plane_vips])?;

    // The last process removes everything.
    vipcast.terminate(TIMEOUT)?;
    vipcast.never_logged(&event("return_path_failed"))?;
    let final_state = kernel_state(node)?;
    ensure!(final_state == initial_state, "the kernel state was\n{initial_state}\nand is\n{final_state}");
    Ok(())
}

/// Without the option, only the gateway, which is on the same network, reaches the VIPs.
fn expect_unreachable_without_option(
    fixture: &Fixture,
    spec: &VipcastSpec,
    target: Target,
    initial_state: &str,
) -> Result<()> {
    let Fixture { node, gateway, remote, .. } = fixture;
    let vipcast = spec.start(node)?;
    wait_servers(gateway, &[target])?;
    for vip in target.vips {
        ensure!(responding_server(remote, vip).is_err(), "{vip} is reachable without the option");
    }

    ensure!(kernel_state(node)? == initial_state, "the kernel state changed without the option");
    vipcast.terminate(TIMEOUT)
}

/// Kills a process that uses [`OTHER_MASK`], and returns its successor. That finds rules with its own priorities but
/// other marks, as after an upgrade, and must replace them.
fn restart_over_other_marks(fixture: &Fixture, spec: &VipcastSpec, target: Target) -> Result<Process> {
    let Fixture { node, remote, .. } = fixture;
    let predecessor = spec.clone().env("vip_fwmark_mask", OTHER_MASK).start(node)?;
    wait_servers(remote, &[target])?;
    predecessor.kill();

    let vipcast = spec.start(node)?;
    wait::until("the rules with the other marks to be replaced", TIMEOUT, || {
        let state = kernel_state(node)?;
        let has_other_mask = state.contains(&format!("/{OTHER_MASK}"));
        let has_rule_per_family = state.matches(DEFAULT_MARK).count() == 2;
        ensure!(!has_other_mask && has_rule_per_family, "the kernel state is {state}");
        Ok(())
    })?;
    wait_servers(remote, &[target])?;
    Ok(vipcast)
}

/// The marks of KubeSpan, wg-quick and Cilium's IPsec do not select a route of vipcast.
fn expect_foreign_marks_ignored(node: &Host) -> Result<()> {
    for destination in addresses(REMOTE_NET, END_HOST) {
        for mark in ["0x20", "0x40", "0xca6c", "0x1e00"] {
            let route = node.ip(&format!("route get {destination} mark {mark}"))?;
            ensure!(!route.contains(LAN), "the mark {mark} selects {route}");
        }
    }
    Ok(())
}

/// The server can send first on a connection that still has [`LEGACY_MARK`], as after an upgrade.
fn expect_legacy_connection_adopted(fixture: &Fixture, vip: IpAddr) -> Result<()> {
    let Fixture { node, remote, .. } = fixture;
    let listener = node.in_namespace(|| Ok(TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?))?;
    let port = listener.local_addr()?.port();

    // The handshake's last packet overwrites the mark.
    let rule = format!("tcp dport {port} tcp flags ack ct mark set {LEGACY_MARK}");
    let marking_rule = NetworkChange::input_filter(node, &rule)?;
    let mut client = remote.in_namespace(|| Ok(TcpStream::connect_timeout(&SocketAddr::new(vip, port), TIMEOUT)?))?;
    let (mut server, _) = listener.accept()?;
    drop(marking_rule);

    server.write_all(b"x")?;
    client.set_read_timeout(Some(TIMEOUT))?;
    client.read_exact(&mut [0]).context("the server's data did not arrive")
}

/// Derives the flags of the Services' process from those of the control plane's.
fn services_spec(control_plane: &VipcastSpec) -> VipcastSpec {
    let spec = control_plane.clone().without("address").without("controlplane").switch("services");
    // The control plane's process has the default port.
    spec.flag("prometheusHTTPServer", "127.0.0.1:2113")
}
