//! Runs kube-vip, and builds the environment that configures both it and vipcast.

use std::fs;
use std::path::Path;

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
    let timers = [("vip_leaseduration", "5"), ("vip_renewdeadline", "3"), ("vip_retryperiod", "1")];
    let variables = [("vip_arp", "true"), ("vip_interface", Net::Data.device())];
    let mut environment = for_control_plane(cluster, number)?;
    environment.extend(variables.into_iter().chain(timers).map(|(name, value)| (name, value.to_owned())));
    environment.push(("address", lan::vip().to_string()));
    Ok(environment)
}

/// The environment for a control-plane VIP in BGP mode, with the default lease timers of 15, 10 and 2 s.
///
/// # Errors
/// If there is no such node.
pub fn bgp_environment(cluster: &Cluster, number: u8, router: &Router) -> Result<Environment> {
    let mut environment = for_control_plane(cluster, number)?;
    let variables = [("bgp_enable", "true"), ("vip_interface", "lo")];
    let timers = [("vip_leaseduration", "15"), ("vip_renewdeadline", "10"), ("vip_retryperiod", "2")];
    environment.extend(variables.into_iter().chain(timers).map(|(name, value)| (name, value.to_owned())));
    environment.push(("bgp_as", NODE_AS.to_string()));
    environment.push(("address", VIP.to_string()));
    environment.push(("bgp_routerid", node_address(number).to_string()));
    environment.push(("bgp_peers", format!("{}:{}::false", router.kind().address(), router.asn())));
    Ok(environment)
}

fn for_control_plane(cluster: &Cluster, number: u8) -> Result<Environment> {
    let fixed = [
        ("port", "6443"),
        ("vip_subnet", "32"),
        ("cp_enable", "true"),
        ("cp_namespace", "kube-system"),
        ("vip_leaderelection", "true"),
    ];
    let mut environment: Environment = fixed.into_iter().map(|(name, value)| (name, value.to_owned())).collect();
    environment.push(("vip_nodename", format!("n{number}")));
    let kubeconfig = cluster.kubeconfig(number)?;
    // kube-vip ignores other kubeconfig paths.
    let home = cluster.site.node(number)?.file("home");
    fs::create_dir_all(home.join(".kube"))?;
    fs::copy(&kubeconfig, home.join(".kube/config"))?;
    environment.push(("HOME", home.display().to_string()));
    environment.push(("k8s_config_file", kubeconfig.display().to_string()));
    Ok(environment)
}
