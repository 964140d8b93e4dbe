//! Runs the commands of docs/install/from-kube-vip.md on manifests that always pull their image. The node has vipcast's
//! image, but no registry.

use anyhow::{Context, Result, ensure};

use super::guides::{self, UNINSTALL};
use super::machines::blocks;
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::Node;
use crate::parts::readme::manifest_command;
use crate::{lan, wait};

const PAGE: &str = "docs/install/from-kube-vip.md";
/// Gives a manifest an image of kube-vip, and the pull policy that kube-vip generated for it.
const AS_KUBE_VIP: &str = "sed 's,image: .*,image: localhost/kube-vip:v0.6.4,; s/IfNotPresent/Always/'";

/// Migrates the DaemonSet of the file `manifest`. The guide's last command waits for the pods.
pub(super) fn daemon_set(machine: &Node, manifest: &str) -> Result<()> {
    machine.run(&format!("{AS_KUBE_VIP} {manifest} | kubectl apply -f -"))?;
    guides::follow(machine, PAGE, "DaemonSet").map(drop)
}

/// Migrates a static pod, and removes it.
pub(super) fn static_pod(machine: &Node) -> Result<()> {
    let install = manifest_command(&["pod", "--arp"], lan::vip())?;
    machine.run(&format!("vipcast() {{ command vipcast \"$@\" | {AS_KUBE_VIP}; }}\n{install}"))?;
    let steps = blocks(PAGE, "Static pods", "sh")?;
    let replace_image = steps.iter().find(|step| step.contains("image:")).context("no step replaces the image")?;
    machine.run(replace_image)?;
    wait::until("the static pod to be ready", POD_TIMEOUT, || {
        let ready =
            machine.run("kubectl -n kube-system get pod kube-vip-n1 -o jsonpath={..containerStatuses..ready}")?;
        ensure!(ready.trim() == "true", "its readiness is {ready:?}");
        Ok(())
    })?;
    guides::follow(machine, UNINSTALL, "Static pods").map(drop)
}
