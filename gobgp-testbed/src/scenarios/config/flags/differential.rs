//! Differential test: kube-vip and vipcast get the same unusual settings, and both must serve the VIP.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::NetworkChange;
use crate::host::Host;
use crate::lab::{Net, VIP, node_address};
use crate::parts::kubevip::{self, Environment};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::vipcast::socket;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};
use crate::{lan, paths};

/// One altname within the 15-byte limit of primary names, and one beyond it.
const ALTNAMES: &str = "altname enp0s31f6 altname enx020000004d0b-uplink";

/// How many lines of the log an error includes.
const LOG_TAIL: usize = 15;

// Each case is a list of variables and arguments that kube-vip accepts. Settings share a case to keep the scenario
// short.

/// Unusual names, and invalid BGP settings that ARP mode does not use.
const UNUSED_BGP_CASE: &str = concat!(
    // A node name with an underscore, an absolute host name, and the short altname.
    "vip_nodename=cp_1 address=api.lab.test. dns_mode=IPv4 vip_interface=enp0s31f6 ",
    // The metrics port 0, and the debug level of old kube-vip versions.
    "prometheus_server=:0 vip_loglevel=5 ",
    "bgp_as=0 bgp_peeras=0 bgp_routerid=none bgp_hold_time=1 bgp_peers=router:65001 bgp_sourceif=absent0 ",
    "bgp_sourceip=none zebra_enable=true",
);
/// More unusual names, and odd values of the other features.
const ODD_VALUES_CASE: &str = concat!(
    // The long altname, and a host name with an underscore.
    "vip_interface=enx020000004d0b-uplink address=api_1.lab.test ",
    // Settings of features that are off.
    "dhcp_mode=none vip_routingtableid=0 vip_routingtabletype=9 vip_routingprotocol=999 svc_election=yes lb_port=0 ",
    // Values with an unusual spelling or outside the useful range.
    "dns_mode=any prometheus_server=2112 vip_arpRate=-1 vip_leaseduration=+5 vip_leasename=kubevip-lock ",
    "control_plane_health_check_period_seconds=0 ",
    // A switch takes no separate value, so `true` is a stray argument.
    "--arp true",
);
/// The case in BGP mode, without its peer: zeros for unset values, and an altname as the source interface.
const BGP_CASE: &str = "bgp_keepalive_interval=0 bgp_peeras=0 bgp_sourceif=enp0s31f6 mpbgp_ipv4=none \
                        control_plane_health_check_timeout_seconds=9";

/// The programs under comparison.
#[derive(Debug, Clone, Copy)]
enum Program {
    KubeVip,
    Vipcast,
}

impl Program {
    const fn name(self) -> &'static str {
        match self {
            Self::KubeVip => "kube-vip",
            Self::Vipcast => "vipcast",
        }
    }
}

/// The state of the program when an expectation is checked.
#[derive(Debug, Clone, Copy)]
enum Phase {
    Running,
    Stopped,
}

/// Runs both programs with each case in ARP mode, on `lo`, and in BGP mode with a peer of any AS. Two checks of vipcast
/// alone follow.
pub(crate) fn same_settings(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = cluster.site.node(1)?.clone();
    let device = Net::Data.device();

    // The cases refer to the interface and the VIP by these names.
    let _altnames = NetworkChange::ip(
        &node,
        &format!("link property add dev {device} {ALTNAMES}"),
        &format!("link property del dev {device} {ALTNAMES}"),
    )?;
    node.set_hosts_file(&format!("{} api.lab.test api_1.lab.test\n", lan::vip()))?;

    let arp_environment = kubevip::arp_environment(cluster, 1)?;
    let bgp_environment = kubevip::bgp_environment(cluster, 1, &bird)?;
    for case in [UNUSED_BGP_CASE, ODD_VALUES_CASE] {
        run_both(cluster, &arp_environment, case, |phase| wait_binding(&node, device, lan::vip(), phase))?;
    }
    run_both(cluster, &arp_environment, "vip_interface=lo", |phase| wait_binding(&node, "lo", lan::vip(), phase))?;

    // The peer has the AS 0, which accepts any, and the port 0, which selects the default.
    let any_peer_as_case = format!("{BGP_CASE} bgp_peers={}:0::false:0", bird.kind().address());
    run_both(cluster, &bgp_environment, &any_peer_as_case, |phase| {
        wait_binding(&node, "lo", VIP.into(), phase)?;
        match phase {
            Phase::Running => bird.wait_best(PREFIX, node_address(1), TIMEOUT).map(drop),
            Phase::Stopped => bird.wait_gone(PREFIX, None, TIMEOUT),
        }
    })?;

    node.set_hosts_file("")?;
    expect_shared_lease_rejected(cluster, &arp_environment)?;
    expect_handover_between_underscore_names(cluster)
}

/// Waits until the VIP is bound while the program runs, or unbound after it has stopped.
fn wait_binding(node: &Host, device: &str, vip: IpAddr, phase: Phase) -> Result<()> {
    wait::until("the VIP to be added or removed", TIMEOUT, || match phase {
        Phase::Running => node.expect_bound(device, vip),
        Phase::Stopped => node.expect_unbound(device, vip),
    })
}

/// Unlike kube-vip, vipcast rejects one Lease name for both the control plane and the Services. If it used another
/// Lease instead, both programs would announce the Services.
fn expect_shared_lease_rejected(cluster: &Cluster, base: &Environment) -> Result<()> {
    let process = start(cluster, 1, Program::Vipcast, base, "svc_enable=true vip_leasename=both svc_leasename=both")?;
    let status = process.wait_exit(TIMEOUT)?;
    let output = process.output();
    ensure!(!status.success() && output.contains("is the control plane's Lease"), "{status}: {output}");
    Ok(())
}

/// Runs each program on node 1, and calls `expect` while it runs and after it has stopped.
fn run_both(cluster: &Cluster, base: &Environment, case: &str, expect: impl Fn(Phase) -> Result<()>) -> Result<()> {
    for program in [Program::KubeVip, Program::Vipcast] {
        let process = start(cluster, 1, program, base, case)?;
        let outcome = check_and_stop(&process, &expect);
        outcome.with_context(|| format!("{} with {case}:\n{}", program.name(), process.log().tail(LOG_TAIL)))?;
    }
    Ok(())
}

fn check_and_stop(process: &Process, expect: &impl Fn(Phase) -> Result<()>) -> Result<()> {
    expect(Phase::Running)?;
    process.terminate(TIMEOUT)?;
    expect(Phase::Stopped)
}

/// Starts a program with the `base` environment and the settings of `case`: `name=value` is a variable, and anything
/// else an argument.
fn start(cluster: &Cluster, number: u8, program: Program, base: &Environment, case: &str) -> Result<Process> {
    let node = cluster.site.node(number)?;
    let path = match program {
        Program::KubeVip => paths::cached("kube-vip")?,
        Program::Vipcast => paths::vipcast()?,
    };

    node.spawn(program.name(), &path, |command| {
        command.arg("manager").env_clear().env("PATH", paths::SYSTEM_PATH).envs(base.clone());
        command.env("control_socket", socket(program.name(), node)).env("log_format", "json");
        for setting in case.split_whitespace() {
            match setting.split_once('=') {
                Some((name, value)) => command.env(name, value),
                None => command.arg(setting),
            };
        }
    })
}

/// The leader learns of a successor only through its candidate Lease, whose name the API server must accept.
fn expect_handover_between_underscore_names(cluster: &Cluster) -> Result<()> {
    let leader = start_with_underscore_name(cluster, 1)?;
    cluster.wait_holder("cp_1", TIMEOUT)?;
    let mark = leader.log().mark();
    let successor = start_with_underscore_name(cluster, 2)?;
    leader.wait_log_since(mark, &event("candidates_changed").field("nodes", "cp_2"), TIMEOUT)?;
    leader.terminate(TIMEOUT)?;
    cluster.wait_holder("cp_2", TIMEOUT)?;
    successor.terminate(TIMEOUT)
}

/// Starts vipcast as the node `cp_<number>`. A Lease's name cannot contain an underscore.
fn start_with_underscore_name(cluster: &Cluster, number: u8) -> Result<Process> {
    let case = format!("vip_nodename=cp_{number} vip_loglevel=5");
    start(cluster, number, Program::Vipcast, &kubevip::arp_environment(cluster, number)?, &case)
}
