//! Runs the commands of docs/install/from-kube-vip.md on manifests that always pull their image. The node has vipcast's
//! image, but no registry.

use anyhow::{Result, ensure};

use super::guides::{self, UNINSTALL};
use super::procedures::{self, STATIC_PODS, expect_exit};
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::Node;
use crate::{lan, wait};

pub(super) const PAGE: &str = "docs/install/from-kube-vip.md";
const MANIFEST: &str = "/etc/kubernetes/manifests/kube-vip.yaml";
/// Gives a manifest an image of kube-vip, and the pull policy that kube-vip generated for it.
const AS_KUBE_VIP: &str = "sed 's,image: .*,image: localhost/kube-vip:v0.6.4,; s/IfNotPresent/Always/'";

/// Migrates the DaemonSet of the file `manifest`. The guide's script waits for the pods.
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

/// Migrates a static pod, and removes it.
pub(super) fn static_pod(machine: &Node) -> Result<()> {
    let generate = format!("vipcast manifest pod --address {} --arp --leaderElection --image kube-vip", lan::vip());
    let elect = r#"sed 's/^\( *\)env:$/&\n\1- name: svc_election\n\1  value: "true"/'"#;
    machine.run(&format!("{generate} | {AS_KUBE_VIP} | {elect} >vip.yaml && mv vip.yaml {MANIFEST}"))?;
    expect_exit(machine, &procedures::command(PAGE, STATIC_PODS)?, 1, "svc_election")?;
    machine.run(&format!("sed -i '/svc_election/{{n;s/true/false/}}' {MANIFEST}"))?;
    replace_image(machine)?;
    wait_until_ready(machine)?;
    guides::follow(machine, UNINSTALL, STATIC_PODS).map(drop)
}

/// Runs the guide's command for a static pod.
pub(super) fn replace_image(machine: &Node) -> Result<()> {
    let command = format!("{} --yes", procedures::command(PAGE, STATIC_PODS)?);
    expect_exit(machine, &command, 0, &format!("+ image: {}", guides::CURRENT_IMAGE)).map(drop)
}

fn wait_until_ready(machine: &Node) -> Result<()> {
    wait::until("the static pod to be ready", POD_TIMEOUT, || {
        let ready =
            machine.run("kubectl -n kube-system get pod kube-vip-n1 -o jsonpath={..containerStatuses..ready}")?;
        ensure!(ready.trim() == "true", "its readiness is {ready:?}");
        Ok(())
    })
}
