//! Non-default API server ports and kubeconfig paths.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{API_START, FIRST_NODE, Kubeadm, LOCAL_ENDPOINT, keep_first_server_only};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{VIP, node_address};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::vipcast::{VipcastSpec, socket};
use crate::paths;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::TIMEOUT;

/// The DNS name of the control-plane endpoint.
const NAME: &str = "cp.example.org";
/// The ports of the API server, in the order in which they are tested.
const PORTS: [u16; 2] = [8443, LAST_PORT];
const LAST_PORT: u16 = 443;

/// The endpoint is a DNS name for the VIP, as kubeadm's `--control-plane-endpoint` allows, on ports other than 6443.
pub(crate) fn name_and_port(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let kubeadm = Kubeadm::on(cluster, FIRST_NODE)?;
    let etc = empty_etc(cluster)?;
    // Resolve the name from the hosts file alone.
    fs::write(etc.join("hosts"), format!("127.0.0.1 localhost\n{VIP} {NAME}\n"))?;
    fs::write(etc.join("nsswitch.conf"), "hosts: files\n")?;
    let spec = kubeadm.spec(cluster, FIRST_NODE, &bird)?;

    for port in PORTS {
        let url = format!("https://{NAME}:{port}");
        cluster.pki.kubeconfig(&kubeadm.admin_conf(), &url, &kubeadm.super_admin)?;
        let server = keep_first_server_only(cluster)?;
        server.listen_at(port)?;
        server.wait_ready(API_START)?;

        let vipcast = start_with_etc(cluster, &etc, &spec.clone().flag("port", port))?;
        bird.wait_best(PREFIX, node_address(FIRST_NODE), TIMEOUT)?;
        // The VIP is unreachable without a leader, so the election must not depend on it.
        let uses_vip = event("api_endpoints").field_has("endpoints", NAME);
        vipcast.never_logged(&uses_vip).context("vipcast calls the API through its own VIP")?;

        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
        bird.wait_gone(PREFIX, None, TIMEOUT)?;
    }

    // Without --port, vipcast logs a hint with the port of the last kubeconfig.
    let vipcast = start_with_etc(cluster, &etc, &spec)?;
    let hint = event("api_endpoint_warning").level("WARN").mentions(format!("--port {LAST_PORT}"));
    vipcast.wait_log(&hint, TIMEOUT).map(drop)
}

/// No kubeconfig is configured, and the default one from kubeadm does not exist.
pub(crate) fn k3s_and_rke2(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let kubeadm = Kubeadm::on(cluster, FIRST_NODE)?;
    let spec = cluster.spec(FIRST_NODE, &[&bird])?.without("k8sConfigPath");
    for file in ["rancher/k3s/k3s.yaml", "rancher/rke2/rke2.yaml"] {
        let etc = empty_etc(cluster)?;
        let path = etc.join(file);
        fs::create_dir_all(path.parent().unwrap_or(&etc))?;
        cluster.pki.kubeconfig(&path, LOCAL_ENDPOINT, &kubeadm.super_admin)?;

        let vipcast = start_with_etc(cluster, &etc, &spec)?;
        bird.wait_best(PREFIX, node_address(FIRST_NODE), TIMEOUT)?;
        vipcast.terminate(TIMEOUT)?;
        bird.wait_gone(PREFIX, None, TIMEOUT)?;
    }
    Ok(())
}

/// Creates an empty directory to replace `/etc`, where vipcast searches for default files.
fn empty_etc(cluster: &Cluster) -> Result<PathBuf> {
    let dir = cluster.site.node(FIRST_NODE)?.file("etc");
    // The directory exists if it has been used before.
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir)?;
    Ok(dir)
}

/// Starts vipcast with `etc` mounted over `/etc`.
fn start_with_etc(cluster: &Cluster, etc: &Path, spec: &VipcastSpec) -> Result<Process> {
    let host = cluster.site.node(FIRST_NODE)?;
    let program = paths::vipcast()?;
    host.spawn("vipcast", Path::new("/usr/bin/unshare"), |command| {
        // The bind mount is in a private mount namespace, so only vipcast sees it.
        command.args(["-m", "sh", "-c", "mount --bind \"$1\" /etc && shift && exec \"$@\"", "sh"]);
        command.arg(etc).arg(program).args(spec.args());
        command.env("control_socket", socket("vipcast", host));
    })
}
