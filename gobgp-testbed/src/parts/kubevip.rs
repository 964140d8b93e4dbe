//! Runs kube-vip, and builds the environment that configures both it and vipcast.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{NODE_AS, Net, VIP, node_address};
use crate::parts::apiserver;
use crate::parts::client_go::Timing;
use crate::parts::router::Router;
use crate::process::Process;
use crate::{lan, paths};

/// Environment variables and their values. If a name occurs twice, the later value applies.
pub type Environment = Vec<(&'static str, String)>;

/// Starts a program that accepts kube-vip's environment variables. Its log is named after the program's file.
///
/// # Errors
/// If the program is missing.
pub fn start(node: &Host, program: &Path, environment: Environment) -> Result<Process> {
    let name = program.file_name().unwrap_or(program.as_os_str()).to_string_lossy();
    start_as(&name, node, program, environment)
}

/// Like [`start`], with the log `<node>-<name>.log`.
pub(crate) fn start_as(name: &str, node: &Host, program: &Path, environment: Environment) -> Result<Process> {
    node.spawn(name, program, |command| {
        command.arg("manager").env_clear().env("PATH", paths::SYSTEM_PATH).envs(environment);
    })
}

/// The environment for a control-plane VIP in ARP mode, with lease timers of 5, 3 and 1 s.
///
/// # Errors
/// If there is no such node.
pub fn arp_environment(cluster: &Cluster, number: u8) -> Result<Environment> {
    let mut environment = prepare_node(cluster, number)?;
    environment.extend(lease_variables(Timing::FAST));
    environment.extend([
        variable("vip_arp", "true"),
        variable("vip_interface", Net::Data.device()),
        variable("address", lan::vip()),
    ]);
    Ok(environment)
}

/// The environment for a control-plane VIP in BGP mode, with the default lease timers of 15, 10 and 2 s.
///
/// # Errors
/// If there is no such node.
pub fn bgp_environment(cluster: &Cluster, number: u8, router: &Router) -> Result<Environment> {
    // The syntax is `address:AS:password:multihop`.
    let peers = format!("{}:{}::false", router.kind().address(), router.asn());
    let mut environment = prepare_node(cluster, number)?;
    environment.extend(lease_variables(Timing::SLOW));
    environment.extend(bgp_variables(number, &peers));
    Ok(environment)
}

/// Writes a node's kubeconfig and home directory. Returns [`control_plane_variables`] and `HOME`.
pub(crate) fn prepare_node(cluster: &Cluster, number: u8) -> Result<Environment> {
    let kubeconfig = cluster.kubeconfig(number)?;
    let home = create_home(cluster.site.node(number)?, &kubeconfig)?;

    let mut environment = control_plane_variables(number, &kubeconfig);
    environment.push(variable("HOME", home.display()));
    Ok(environment)
}

/// Creates a home directory with a copy of `kubeconfig`, because kube-vip ignores other kubeconfig paths.
fn create_home(node: &Host, kubeconfig: &Path) -> Result<PathBuf> {
    let home = node.file("home");
    fs::create_dir_all(home.join(".kube"))?;
    fs::copy(kubeconfig, home.join(".kube/config"))?;
    Ok(home)
}

/// The variables that make a node a candidate for the control-plane Lease, in either mode.
pub(crate) fn control_plane_variables(number: u8, kubeconfig: &Path) -> Environment {
    vec![
        variable("port", apiserver::PORT),
        variable("vip_subnet", Ipv4Addr::BITS),
        variable("cp_enable", "true"),
        variable("cp_namespace", "kube-system"),
        variable("vip_leaderelection", "true"),
        variable("vip_nodename", format!("n{number}")),
        variable("k8s_config_file", kubeconfig.display()),
    ]
}

/// The variables for these lease timers.
pub(crate) fn lease_variables(timing: Timing) -> Environment {
    vec![
        variable("vip_leaseduration", timing.lease_duration_secs),
        variable("vip_renewdeadline", timing.renew_deadline_secs),
        variable("vip_retryperiod", timing.retry_period_secs),
    ]
}

/// The variables that make a node advertise [`VIP`] to `peers`, which has the syntax of `--bgppeers`.
pub(crate) fn bgp_variables(number: u8, peers: &str) -> Environment {
    vec![
        variable("bgp_enable", "true"),
        variable("vip_interface", "lo"),
        variable("bgp_as", NODE_AS),
        variable("address", VIP),
        variable("bgp_routerid", node_address(number)),
        variable("bgp_peers", peers),
    ]
}

/// One entry of an [`Environment`].
pub(crate) fn variable(name: &'static str, value: impl ToString) -> (&'static str, String) {
    (name, value.to_string())
}
