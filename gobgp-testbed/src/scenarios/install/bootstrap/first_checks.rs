//! The manual's first checks on a kubeadm cluster: `check` with the placeholder password, and `status --cluster` in a pod.

use anyhow::{Result, ensure};

use super::SECOND_NODE;
use super::guides::SERVICES_ROLLOUT;
use crate::lab::{NODE_AS, node_address};
use crate::lan;
use crate::parts::kubeadm::{Kubeadm, Stack};
use crate::parts::readme::{ROUTER, manifest_command};
use crate::parts::router::{Neighbor, RouterConfig};
use crate::site::{Site, step};
use crate::wait::{self, TIMEOUT};

const PASSWORD: &str = "router-secret";
const SERVICES_PODS: &str = "daemonset/vipcast-services";

pub(crate) fn run(site: &mut Site) -> Result<()> {
    let neighbor = Neighbor { password: Some(PASSWORD.to_owned()), ..Neighbor::new(node_address(SECOND_NODE)) };
    let _router = site.router(ROUTER, RouterConfig { neighbors: vec![neighbor], ..RouterConfig::new(ROUTER) })?;
    let vip = lan::vip();
    let cluster = Kubeadm::start(site, Stack::Ipv4, vip, &manifest_command(&["pod", "--arp"], vip)?)?;
    cluster.control_plane.run(&manifest_command(&["services"], vip)?)?;
    cluster.wait(SERVICES_ROLLOUT)?;

    step("the view from a pod", || expect_view_from_pod(&cluster))?;
    step("the view of a person", || expect_warnings_for_person(&cluster))?;
    step("the placeholder", || check_with_placeholder(&cluster))
}

/// The pod's account may read neither pods nor the pool, which is no warning.
fn expect_view_from_pod(cluster: &Kubeadm) -> Result<()> {
    wait::until("a view with the pool and without a warning", TIMEOUT, || {
        let view = cluster.kubectl(&format!("-n kube-system exec {SERVICES_PODS} -- /vipcast status --cluster"))?;
        ensure!(!view.contains("forbidden") && view.contains("USED  FREE"), "the view is\n{view}");
        println!("{view}");
        Ok(())
    })
}

/// A person with the pod's permissions learns which are missing.
fn expect_warnings_for_person(cluster: &Kubeadm) -> Result<()> {
    let view = cluster.control_plane.run(&format!(
        "account=$(kubectl -n kube-system get {SERVICES_PODS} -o jsonpath={{.spec.template.spec.serviceAccountName}}) &&
         token=$(kubectl -n kube-system create token $account) &&
         file=$(mktemp) && cp /etc/kubernetes/admin.conf $file && export KUBECONFIG=$file &&
         kubectl config set-credentials person --token $token && kubectl config set-context --current --user person &&
         vipcast status --cluster && rm $file"
    ))?;
    ensure!(view.contains("warning failed to list pods: forbidden"), "the view is\n{view}");
    Ok(())
}

/// `check` uses the stored password in place of `x`, or says that there is none. It sends any other password as given.
fn check_with_placeholder(cluster: &Kubeadm) -> Result<()> {
    let expect = |password: &str, verdict: &str, text: &str| {
        let peer = format!("{}:{}:{password}", ROUTER.address(), ROUTER.asn());
        let flags = format!("--interface lo --address 10.88.0.40 --controlplane --bgp --localAS {NODE_AS}");
        let report = cluster.worker.run(&format!("vipcast check {flags} --bgppeers {peer} || [ $? -le 2 ]"))?;
        let subject = format!(" peer {}:179 ", ROUTER.address());
        let is_expected = |row: &str| row.starts_with(verdict) && row.contains(&subject) && row.contains(text);
        ensure!(report.lines().any(is_expected), "with the password {password}, the report is\n{report}");
        println!("{report}");
        Ok(())
    };
    expect("x", "unknown", "placeholder")?;
    expect(PASSWORD, "ok", "is reachable")?;
    let file = format!("/etc/kubernetes/vipcast/bgp-{}", ROUTER.address());
    cluster.worker.run(&format!("echo {PASSWORD} | install -D -m 600 /dev/stdin {file}"))?;
    expect("x", "ok", "is reachable")?;
    expect("wrong", "ERROR", "timed out")
}
