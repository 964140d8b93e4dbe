//! Runs the commands of docs/install/from-kube-vip.md on manifests that always pull their image. The node has vipcast's
//! image, but no registry.

use anyhow::{Result, bail, ensure};

use super::guides::{self, UNINSTALL};
use super::machines::blocks;
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::Node;
use crate::parts::readme::manifest_command;
use crate::{lan, wait};

pub(super) const PAGE: &str = "docs/install/from-kube-vip.md";
const MANIFEST: &str = "/etc/kubernetes/manifests/kube-vip.yaml";
/// Gives a manifest an image of kube-vip, and the pull policy that kube-vip generated for it.
const AS_KUBE_VIP: &str = "sed 's,image: .*,image: localhost/kube-vip:v0.6.4,; s/IfNotPresent/Always/'";

/// Migrates the DaemonSet of the file `manifest`. The guide's last command waits for the pods.
pub(super) fn daemon_set(machine: &Node, manifest: &str) -> Result<()> {
    machine.run(&format!("{AS_KUBE_VIP} {manifest} | kubectl apply -f -"))?;
    let set_election =
        |value| machine.run(&format!("kubectl -n kube-system set env ds/kube-vip-ds svc_election={value}"));
    for value in ["true", "1", "True"] {
        set_election(value)?;
        guides::expect_stop(machine, PAGE, "DaemonSet", "svc_election")?;
    }
    set_election("false")?;
    guides::follow(machine, PAGE, "DaemonSet").map(drop)
}

/// Migrates a static pod, regenerates its manifest, and removes it.
pub(super) fn static_pod(machine: &Node) -> Result<()> {
    let install = manifest_command(&["pod", "--arp"], lan::vip())?;
    machine.run(&format!("vipcast() {{ command vipcast \"$@\" | {AS_KUBE_VIP}; }}\n{install}"))?;
    let [_, replace_image, _, regenerate, install] = &blocks(PAGE, "Static pods", "sh")?[..] else {
        bail!("unexpected code blocks in {PAGE}")
    };
    let elect = r#"sed -i 's/^\( *\)env:$/&\n\1- name: svc_election\n\1  value: "true"/'"#;
    machine.run(&format!("{elect} {MANIFEST}; ! {{\n{replace_image}\n}}"))?;
    machine.run(&format!("sed -i '/svc_election/{{n;s/true/false/}}' {MANIFEST}"))?;
    machine.run(replace_image)?;
    wait_until_ready(machine)?;

    // The generator's default would be the image's short name.
    machine.run(&regenerate.replace("NODE", "n1"))?;
    let old_pod = pod_uid(machine)?;
    machine.run(install)?;
    machine.run(&format!("grep -F {} {MANIFEST}", guides::CURRENT_IMAGE))?;
    wait::until("the kubelet to replace the pod", POD_TIMEOUT, || {
        ensure!(pod_uid(machine)? != old_pod, "it has not");
        Ok(())
    })?;
    wait_until_ready(machine)?;
    guides::follow(machine, UNINSTALL, "Static pods").map(drop)
}

fn pod_uid(machine: &Node) -> Result<String> {
    machine.run("kubectl -n kube-system get pod kube-vip-n1 -o jsonpath={.metadata.uid}")
}

fn wait_until_ready(machine: &Node) -> Result<()> {
    wait::until("the static pod to be ready", POD_TIMEOUT, || {
        let ready =
            machine.run("kubectl -n kube-system get pod kube-vip-n1 -o jsonpath={..containerStatuses..ready}")?;
        ensure!(ready.trim() == "true", "its readiness is {ready:?}");
        Ok(())
    })
}
