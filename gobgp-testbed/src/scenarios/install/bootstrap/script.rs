//! kube-vip's installation script with only the image replaced: run the image, and install its output.

use anyhow::{Context, Result, ensure};

use super::FIRST_NODE;
use super::machines::start_machines;
use crate::lab::{VIP, node_address};
use crate::parts::apiserver;
use crate::parts::node::{self, PREFLIGHT, Terminal};
use crate::parts::router::{Neighbor, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site, step};
use crate::support::manifests::first_document;
use crate::wait::TIMEOUT;

const PASSWORD: &str = "Sesame";
const MANIFEST: &str = "/etc/kubernetes/manifests/vip.yaml";

/// Generates a pod with a BGP password, and runs `kubeadm init` through its VIP.
pub(crate) fn with_bgp_password(site: &mut Site) -> Result<()> {
    // BIRD's host is the node's default gateway.
    site.router_host(RouterKind::Bird)?;
    let kind = RouterKind::Gobgpd;
    let neighbor = Neighbor { password: Some(PASSWORD.to_owned()), ..Neighbor::new(node_address(FIRST_NODE)) };
    let router = site.router(kind, RouterConfig { neighbors: vec![neighbor], ..RouterConfig::new(kind) })?;
    let machines = step("node images", || start_machines(site, 1))?;
    let machine = machines.first().context("there is no node")?;
    node::import(site.lab.run.dir(), &[node::kube_vip_image], &[machine])?;
    // The kubelet's package creates this directory.
    machine.run("mkdir -p /etc/kubernetes/manifests")?;

    let arguments = format!(
        "manifest pod --interface lo --vip {VIP} --controlplane --leaderElection --bgp \
         --bgppeers 10.77.0.1:65001:{PASSWORD}:true"
    );
    let install =
        |terminal| machine.run(&format!("{} | sudo tee {MANIFEST}", node::run_kube_vip_image(terminal, &arguments)?));
    let plain = install(Terminal::None)?;
    // The kubelet gets this one, which also has the warning and a terminal's line endings.
    let merged = install(Terminal::Attached)?;
    ensure!(merged.contains("# vipcast: warning: the manifest holds a secret"), "there is no warning: {merged}");
    ensure!(first_document(&merged)? == first_document(&plain)?, "a terminal has changed {plain} to {merged}");

    let version = "--kubernetes-version $(kubeadm version -o short)";
    let init = format!("kubeadm init {PREFLIGHT} {version} --control-plane-endpoint {VIP}:{}", apiserver::PORT);
    step("kubeadm init", || machine.run(&init))?;
    router.wait_best(PREFIX, node_address(FIRST_NODE), TIMEOUT).map(drop)
}
