//! Runs kube-vip, and builds the environment that configures both it and vipcast.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{NODE_AS, Net, VIP, node_address};
use crate::lan;
use crate::parts::router::Router;
use crate::process::Process;

/// Environment variables and their values.
pub type Environment = Vec<(&'static str, String)>;

/// Starts a program that accepts kube-vip's environment variables.
///
/// # Errors
/// If the program is missing.
pub fn start(node: &Host, program: &Path, environment: Environment) -> Result<Process> {
    let name = program.file_name().unwrap_or(program.as_os_str()).to_string_lossy();
    node.spawn(&name, program, |command| {
        command.arg("manager").env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").envs(environment);
    })
}

/// The environment for a control-plane VIP in ARP mode, with lease timers of 5, 3 and 1 s.
///
/// # Errors
/// If there is no such node.
pub fn arp_environment(cluster: &Cluster, number: u8) -> Result<Environment> {
    let mut environment = for_control_plane(cluster, number)?;
    environment.extend([
        variable("vip_arp", "true"),
        variable("vip_interface", Net::Data.device()),
        variable("vip_leaseduration", 5),
        variable("vip_renewdeadline", 3),
        variable("vip_retryperiod", 1),
        variable("address", lan::vip()),
    ]);
    Ok(environment)
}

/// The environment for a control-plane VIP in BGP mode, with the default lease timers of 15, 10 and 2 s.
///
/// # Errors
/// If there is no such node.
pub fn bgp_environment(cluster: &Cluster, number: u8, router: &Router) -> Result<Environment> {
    let peers = format!("{}:{}::false", router.kind().address(), router.asn());
    let mut environment = for_control_plane(cluster, number)?;
    environment.extend([
        variable("bgp_enable", "true"),
        variable("vip_interface", "lo"),
        variable("vip_leaseduration", 15),
        variable("vip_renewdeadline", 10),
        variable("vip_retryperiod", 2),
        variable("bgp_as", NODE_AS),
        variable("address", VIP),
        variable("bgp_routerid", node_address(number)),
        variable("bgp_peers", peers),
    ]);
    Ok(environment)
}

fn variable(name: &'static str, value: impl ToString) -> (&'static str, String) {
    (name, value.to_string())
}

/// Creates a home directory with a copy of `kubeconfig`, because kube-vip ignores other kubeconfig paths.
pub(crate) fn create_home(node: &Host, kubeconfig: &Path) -> Result<PathBuf> {
    let home = node.file("home");
    fs::create_dir_all(home.join(".kube"))?;
    fs::copy(kubeconfig, home.join(".kube/config"))?;
    Ok(home)
}

fn for_control_plane(cluster: &Cluster, number: u8) -> Result<Environment> {
    let kubeconfig = cluster.kubeconfig(number)?;
    let home = create_home(cluster.site.node(number)?, &kubeconfig)?;

    Ok(vec![
        variable("port", 6443),
        variable("vip_subnet", 32),
        variable("cp_enable", "true"),
        variable("cp_namespace", "kube-system"),
        variable("vip_leaderelection", "true"),
        variable("vip_nodename", format!("n{number}")),
        variable("HOME", home.display()),
        variable("k8s_config_file", kubeconfig.display()),
    ])
}
