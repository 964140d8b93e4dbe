//! `--symmetricReturnPath` on a node whose VIPs are on a second network with strict `rp_filter`.
//!
//! ```text
//! remote ── wan0 ── gateway ── lan1 ── n1 ── data0 ── the default router
//!                                      └──── pod0 ─── pod
//! ```

mod network;

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use self::network::{Fixture, LAN, OTHER_POD_NET, POD_NET, REMOTE_NET, VIP_NET, addresses};
use super::expect::{NetworkChange, print_timing};
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::Net;
use crate::parts::api::Api;
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::tcp_traffic;
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::{clock, wait};

pub(super) const RETURN_PATH: Scenario = Scenario {
    name: "80-services-return-path",
    description: "--symmetricReturnPath: routed clients on a second network reach host listeners and kube-proxy's \
         backends under strict rp_filter; removed state returns at once, and none remains after an exit or a crash",
    run: Run::Cluster(return_path),
};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The routing protocol number with which vipcast marks its rules and routes.
const PROTOCOL: u8 = 118;
/// A `--fwmarkMask` other than the default.
const OTHER_MASK: &str = "0x7e";
/// How `ip rule` prints the first interface's mark with the default mask.
const DEFAULT_MARK: &str = "fwmark 0x1002/0x100e";

/// A VIP of each family, and the name of the server that must answer there.
#[derive(Clone, Copy)]
struct Target {
    vips: [IpAddr; 2],
    server: &'static str,
}

/// Builds the network, calls [`run`], and restores the sysctls even if that fails.
fn return_path(cluster: &mut Cluster) -> Result<()> {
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
    let vips = addresses(VIP_NET, 40);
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
    for (address, family) in addresses(VIP_NET, 1).into_iter().zip(["IPv4", "IPv6"]) {
        vipcast.wait_log(&event("return_path_no_gateway").field("interface", LAN).field("family", family), TIMEOUT)?;
        node.ip(&format!("route add default via {address} dev {LAN} metric 2000"))?;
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
    let other_marks = spec.clone().env("vip_fwmark_mask", OTHER_MASK).start(node)?;
    wait_servers(remote, &[target])?;
    other_marks.kill();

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
    for destination in addresses(REMOTE_NET, 2) {
        for mark in ["0x20", "0x40", "0xca6c", "0x1e00"] {
            let route = node.ip(&format!("route get {destination} mark {mark}"))?;
            ensure!(!route.contains(LAN), "the mark {mark} selects {route}");
        }
    }
    Ok(())
}

/// The server can send first on a connection that has the mark of a release without `--fwmarkMask`.
fn expect_legacy_connection_adopted(fixture: &Fixture, vip: IpAddr) -> Result<()> {
    let Fixture { node, remote, .. } = fixture;
    let listener = node.in_namespace(|| Ok(TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?))?;
    let port = listener.local_addr()?.port();

    // The handshake's last packet overwrites the mark.
    let rule = format!("tcp dport {port} tcp flags ack ct mark set 0x40");
    let legacy = NetworkChange::table(node, &format!("chain input {{ type filter hook input priority 0; {rule}; }}"))?;
    let mut client = remote.in_namespace(|| Ok(TcpStream::connect_timeout(&SocketAddr::new(vip, port), TIMEOUT)?))?;
    let (mut server, _) = listener.accept()?;
    drop(legacy);

    server.write_all(b"x")?;
    client.set_read_timeout(Some(TIMEOUT))?;
    client.read_exact(&mut [0]).context("the server's data did not arrive")
}

/// Removes the rules and routes as systemd-networkd does. They return long before the periodic check.
fn expect_removed_state_restored(node: &Host) -> Result<()> {
    let expected = kernel_state(node)?;
    let removals = [
        format!("-4 rule flush protocol {PROTOCOL}"),
        format!("-6 rule flush protocol {PROTOCOL}"),
        // The table with the route through the gateway.
        "-4 route flush table 1180".to_owned(),
    ];
    for removal in &removals {
        let removed_at = clock::now();
        node.ip(removal)?;
        wait_state(node, &expected)?;
        print_timing(&format!("restored after ip {removal}"), clock::since(removed_at));
    }
    Ok(())
}

/// A program that removes a rule whenever it appears gets it back only once a second, after a burst.
fn expect_restoration_rate_limited(node: &Host, vipcast: &Process) -> Result<()> {
    /// How often vipcast restores its state without delay.
    const BURST: u64 = 8;
    /// Deletes one of vipcast's policy rules, and fails if it has not been restored.
    const DELETE_RULE: &str = "-4 rule delete priority 1182";

    let expected = kernel_state(node)?;
    let started = clock::now();
    let mut removals = 0;

    // In both phases, each poll plays the other program and deletes the rule.
    wait::until("vipcast to report the contest", TIMEOUT, || {
        if node.ip(DELETE_RULE).is_ok() {
            removals += 1;
        }
        vipcast.wait_log(&event("kernel_state_contested"), Duration::ZERO)
    })?;
    wait::holds("the restorations to be rate limited", Duration::from_secs(2), || {
        if node.ip(DELETE_RULE).is_ok() {
            removals += 1;
        }
        // The first removal needs no restoration.
        let limit = 1 + BURST + clock::since(started).as_secs();
        ensure!(removals <= limit, "the rule was removed {removals} times");
        Ok(())
    })?;
    wait_state(node, &expected)
}

/// Waits briefly until [`kernel_state`] is `expected` again.
fn wait_state(node: &Host, expected: &str) -> Result<()> {
    wait::promptly("the kernel state to return", Duration::from_secs(2), || {
        let actual = kernel_state(node)?;
        ensure!(actual == expected, "expected\n{expected}\nfound\n{actual}");
        Ok(())
    })
}

/// Derives the flags of the Services' process from those of the control plane's.
fn services_spec(control_plane: &VipcastSpec) -> VipcastSpec {
    let spec = control_plane.clone().without("address").without("controlplane").switch("services");
    spec.flag("prometheusHTTPServer", "127.0.0.1:2113")
}

/// Creates one Service for each kind of destination of kube-proxy's DNAT.
fn create_services(cluster: &Cluster) -> Result<Vec<Target>> {
    let api = cluster.api(1)?;
    let behind_default = [Net::Client.v4(2).into(), Net::Client.v6(2).into()];
    Ok(vec![
        // A pod on n1, without and with masquerading.
        create_service(&api, 41, "pod", "Local", addresses(POD_NET, 2))?,
        create_service(&api, 42, "pod", "Cluster", addresses(POD_NET, 2))?,
        // A host-network listener on n1.
        create_service(&api, 43, "host", "Local", addresses(VIP_NET, 2))?,
        // Another node's pod, behind the gateway through which the request came.
        create_service(&api, 44, "hairpin", "Cluster", addresses(OTHER_POD_NET, 1))?,
        // A backend behind the default router.
        create_service(&api, 45, "default", "Cluster", behind_default)?,
    ])
}

/// Creates a dual-stack Service at this host number of the second network, with this `externalTrafficPolicy`.
fn create_service(api: &Api, number: u8, server: &'static str, policy: &str, backends: [IpAddr; 2]) -> Result<Target> {
    let vips = addresses(VIP_NET, number);
    let [ipv4, ipv6] = vips;
    let spec = json!({
        "ipFamilyPolicy": "RequireDualStack",
        "ipFamilies": ["IPv4", "IPv6"],
        "externalTrafficPolicy": policy,
        "ports": [{"name": "http", "protocol": "TCP", "port": tcp_traffic::PORT}],
    });

    let name = format!("{server}-{number}");
    let service = Service::create(api, &name, &[(ADDRESSES, &format!("{ipv4},{ipv6}"))], &spec)?;
    for (slice, backend) in ["four", "six"].into_iter().zip(backends) {
        service.set_backends(slice, tcp_traffic::PORT, |_| backend.to_string(), &[ready_on("n1")])?;
    }
    Ok(Target { vips, server })
}

/// The name of the server that answers at `vip`.
fn responding_server(client: &Host, vip: IpAddr) -> Result<String> {
    client.in_namespace(|| {
        let mut stream = TcpStream::connect_timeout(&SocketAddr::new(vip, tcp_traffic::PORT), CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;

        // This byte tells the server to send its name and close.
        stream.write_all(b"o")?;
        let mut name = String::new();
        stream.read_to_string(&mut name)?;
        Ok(name.trim().to_owned())
    })
}

fn wait_servers(client: &Host, targets: &[Target]) -> Result<()> {
    for &Target { vips, server } in targets {
        for vip in vips {
            wait::until(&format!("{} to reach {server} at {vip}", client.name()), TIMEOUT, || {
                let name = responding_server(client, vip)?;
                ensure!(name == server, "{name} answered");
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Everything that the option may change: vipcast's nftables tables, the policy rules, its default routes and one
/// sysctl.
fn kernel_state(node: &Host) -> Result<String> {
    let tables = node.exec("nft", &["list", "tables"])?;
    let mut state: Vec<String> = tables.lines().filter(|line| line.contains("vipcast")).map(str::to_owned).collect();
    for version in ["-4", "-6"] {
        state.push(node.ip(&format!("{version} rule show"))?);
        state.push(node.ip(&format!("{version} route show table all proto {PROTOCOL} default"))?);
    }

    state.push(node.exec("sysctl", &["-n", &format!("net.ipv4.conf.{LAN}.src_valid_mark")])?);
    Ok(state.concat())
}
