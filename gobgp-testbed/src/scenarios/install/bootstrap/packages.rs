//! The guides for installing, upgrading and uninstalling vipcast on a running kubeadm cluster.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::guides::{self, CONTROL_PLANE_PODS, HELM, SERVICES_PODS, SERVICES_ROLLOUT, UNINSTALL};
use super::machines::{PING_INTERVAL, blocks, probe_vip, start_machines};
use super::{FIRST_NODE, certificate, migration};
use crate::expect::print_timing;
use crate::json::Lookup as _;
use crate::lab::Net;
use crate::parts::apiserver;
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::{Node, PREFLIGHT};
use crate::parts::probe::Probe;
use crate::parts::readme::FIRST_POOL_HOST;
use crate::parts::router::RouterKind;
use crate::site::Site;
use crate::support::manifests::first_document;
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

/// The API server reloads its certificate every minute.
const CERTIFICATE_RELOAD: Duration = Duration::from_secs(70);
/// Waits until vipcast's DaemonSet has a ready pod.
const ROLLOUT: &str = "-n kube-system rollout status daemonset kube-vip-ds";
/// Shell functions with which the node and its containerd stand in for a workstation and its container engine.
/// The testbed has built the image already.
const WORKSTATION: &str = r#"ssh() { shift; "$@"; }
    docker() {
        case "$1 $2" in
            build*) ;;
            save*) ctr -n k8s.io images export - "$2" ;;
            "run --rm") image=$3; shift 3; ctr -n k8s.io run --rm --cgroup= "$image" generator /kube-vip "$@" ;;
            *) return 1 ;;
        esac
    }"#;
/// The backend of the documented Service.
const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {hostNetwork: true, \
                   containers: [{name: web, image: registry.k8s.io/pause, imagePullPolicy: Never}]}}";
/// A minimal CNI configuration, which makes the node ready for host-network pods.
const INSTALL_CNI_CONFIG: &str = r#"mkdir -p /etc/cni/net.d
    echo '{"cniVersion": "0.4.0", "name": "none", "plugins": [{"type": "loopback"}]}' >/etc/cni/net.d/none.conflist"#;

/// A way to install the control-plane VIP.
struct Package {
    /// The name of the tool, which is also its section in the guides for upgrading and uninstalling.
    tool: &'static str,
    /// The section of the Helm guide that installs it.
    install_section: &'static str,
    /// Whether that section also creates the pool `kubevip`.
    has_pool: bool,
}

const PACKAGES: [Package; 2] = [
    Package { tool: "Helm", install_section: "Control-plane VIP", has_pool: false },
    Package { tool: "kustomize", install_section: "kustomize", has_pool: true },
];

/// Installs, upgrades and uninstalls vipcast on a running cluster: with Helm, with kustomize, and from generated
/// manifests.
pub(crate) fn run(site: &mut Site) -> Result<()> {
    // BIRD's host is the default gateway of the nodes and the client. BIRD itself is not needed.
    site.router_host(RouterKind::Bird)?;
    let machines = start_machines(site, 1)?;
    let [machine] = &machines[..] else { bail!("there is no machine") };
    machine.run(&format!("kubeadm init {PREFLIGHT}"))?;
    guides::prepare(machine)?;
    machine.write("docs/kustomize/config.yaml", &blocks(HELM, "kustomize", "yaml")?.concat())?;
    certificate::add_vip(&[machine], lan::vip())?;

    let probe = probe_vip(site)?;
    for package in &PACKAGES {
        install_upgrade_and_uninstall(site, machine, &probe, package)?;
    }

    add_services_beside_k3s_daemon_set(site, machine, &probe)?;
    follow_quick_start(site, machine)?;
    sync_as_argo_cd(site, machine)?;
    migration::daemon_set(machine, "vip.yaml")?;
    guides::upgrade(machine, "Generated DaemonSet", CONTROL_PLANE_PODS)?;
    guides::roll_back(machine, "Generated DaemonSet", CONTROL_PLANE_PODS, guides::CURRENT_IMAGE)?;
    uninstall_and_undo(site, machine, &probe, "Generated DaemonSet")?;
    expect_crash_reason(machine)?;
    guides::follow(machine, UNINSTALL, "Generated DaemonSet")?;
    guides::remove_leases(machine)?;
    migration::static_pod(machine)
}

/// Runs the README's commands that follow the build. They load the image, and run the generator from it.
fn follow_quick_start(site: &Site, machine: &Node) -> Result<()> {
    let steps = blocks("README.md", "Quick start", "sh")?;
    let load = steps.iter().find(|step| step.contains("docker save")).context("the README has no docker save")?;
    machine.run(&format!("{WORKSTATION}\n{load}"))?;
    let install = steps.iter().find(|step| step.contains("docker run")).context("the README has no docker run")?;
    machine.run(&format!("{WORKSTATION}\n{install}"))?;
    wait_for_kubernetes(machine, SERVICES_ROLLOUT)?;
    expose_documented_service(site, machine)?;
    guides::follow(machine, UNINSTALL, "Generated Services").map(drop)
}

/// Renders the guide's Application without access to the cluster, and applies it. The objects of the k3s guide must
/// stay as they are, and a second rendering must be in sync.
fn sync_as_argo_cd(site: &Site, machine: &Node) -> Result<()> {
    let application = first_document(&blocks(HELM, "GitOps", "yaml")?.concat())?;
    let values = application.pointer("/spec/source/helm/valuesObject").context("the Application has no values")?;
    machine.write("values.json", &values.to_string())?;
    let name = application.text_at("/metadata/name");
    let chart = application.text_at("/spec/source/path");
    let namespace = application.text_at("/spec/destination/namespace");
    let render = format!("helm template {name} {chart} --namespace {namespace} --values values.json >synced.yaml");

    machine.run(&format!("{render}; kubectl apply -f synced.yaml"))?;
    wait_for_kubernetes(machine, SERVICES_ROLLOUT)?;
    expose_documented_service(site, machine)?;
    machine.run(&format!("{render}; kubectl diff -f synced.yaml -f vip.yaml"))?;
    wait_for_kubernetes(machine, "-n kube-system delete daemonset vipcast-services --cascade=foreground")?;
    machine.run("kubectl delete --ignore-not-found -f synced.yaml; kubectl diff -f vip.yaml").map(drop)
}

/// Breaks the DaemonSet's configuration. `kubectl describe` must then show vipcast's error.
fn expect_crash_reason(machine: &Node) -> Result<()> {
    machine.run("kubectl -n kube-system set env daemonset/kube-vip-ds address=10.0.0.400")?;
    wait::until("the reason for the crash", POD_TIMEOUT, || {
        let pods = machine.run("kubectl -n kube-system describe pods -l app.kubernetes.io/name=kube-vip-ds")?;
        ensure!(pods.contains("is not an IP address"), "the description is {pods}");
        Ok(())
    })
}

/// Makes the node ready, and starts the backend of the documented Service.
fn start_backend(machine: &Node) -> Result<()> {
    machine.run(INSTALL_CNI_CONFIG)?;
    wait_for_kubernetes(machine, "wait --for=condition=Ready node --all")?;
    // As on k3s, workloads run on the control-plane node.
    machine.run("kubectl taint node --all node-role.kubernetes.io/control-plane-")?;
    machine.run(&format!("echo '{POD}' | kubectl apply -f -"))?;
    wait_for_kubernetes(machine, "wait --for=condition=Ready pod/web")
}

/// The VIP must answer once the package is installed, and must be unbound once it is uninstalled.
fn install_upgrade_and_uninstall(site: &Site, machine: &Node, probe: &Probe, package: &Package) -> Result<()> {
    let Package { tool, install_section, has_pool } = package;
    let started = clock::now();
    guides::follow(machine, HELM, install_section)?;
    wait_for_kubernetes(machine, ROLLOUT)?;
    let first_reply = probe.wait_reply(FIRST_NODE, started, TIMEOUT)?;
    print_timing(&format!("installation with {tool}"), first_reply.saturating_sub(started));

    if *has_pool {
        start_backend(machine)?;
        expose_documented_service(site, machine)?;
        machine.run("kubectl -n kube-system delete configmap kubevip")?;
    }

    guides::upgrade(machine, tool, CONTROL_PLANE_PODS)?;
    let url = format!("https://{}:{}/readyz", lan::vip(), apiserver::PORT);
    let readyz = format!("curl -fsS --cacert /etc/kubernetes/pki/ca.crt {url}");
    wait::until("the API server to have a certificate for the address", CERTIFICATE_RELOAD, || machine.run(&readyz))?;

    uninstall_and_undo(site, machine, probe, tool)?;
    uninstall(site, machine, tool)
}

/// The way back from a section of the guide must restore the VIP.
fn uninstall_and_undo(site: &Site, machine: &Node, probe: &Probe, section: &str) -> Result<()> {
    uninstall(site, machine, section)?;
    guides::undo(machine, UNINSTALL, section)?;
    wait_for_kubernetes(machine, ROLLOUT)?;
    probe.wait_reply(FIRST_NODE, clock::now(), TIMEOUT).map(drop)
}

fn uninstall(site: &Site, machine: &Node, section: &str) -> Result<()> {
    guides::follow(machine, UNINSTALL, section)?;
    let node = site.node(FIRST_NODE)?;
    wait::until("the VIP to be unbound", TIMEOUT, || node.expect_unbound(Net::Data.device(), lan::vip()))
}

/// Runs a blocking `kubectl` command. `kubeadm init` returns before the controllers and the scheduler have started, so
/// a pod can take much longer than vipcast may.
fn wait_for_kubernetes(machine: &Node, arguments: &str) -> Result<()> {
    machine.run(&format!("kubectl {arguments} --timeout={}s", POD_TIMEOUT.as_secs())).map(drop)
}

/// Follows the k3s guide, and then each guide for Services with its upgrade. None may touch the objects of the
/// control-plane VIP.
fn add_services_beside_k3s_daemon_set(site: &Site, machine: &Node, probe: &Probe) -> Result<()> {
    let variables = format!("vipAddress={} vipInterface={}", lan::vip(), Net::Data.device());
    machine.run(&format!("{variables} sh docs/examples/k3s.sh >vip.yaml; kubectl apply -f vip.yaml"))?;
    wait_for_kubernetes(machine, ROLLOUT)?;

    let takeover =
        machine.run("helm install vipcast docs/chart -n kube-system --take-ownership --set servicesOnly=false");
    let error = takeover.err().context("the chart replaced the DaemonSet of the control-plane VIP")?;
    ensure!(error.to_string().contains("set servicesOnly=true"), "unexpected error: {error}");
    keep_installed_names(machine)?;

    for (page, section) in [(guides::LAN, "Generated Services"), (HELM, "Helm")] {
        guides::follow(machine, page, "Services")?;
        wait_for_kubernetes(machine, SERVICES_ROLLOUT)?;
        expose_documented_service(site, machine)?;
        guides::expect_scrape_targets(machine, &["2112", "2113"])?;
        guides::upgrade(machine, section, SERVICES_PODS)?;
        guides::roll_back(machine, section, SERVICES_PODS, guides::DEFAULT_IMAGE)?;
        if page == HELM {
            keep_helm_state(machine)?;
        }
        guides::follow(machine, UNINSTALL, section)?;

        machine.run("kubectl diff -f vip.yaml")?;
        probe.wait_reply(FIRST_NODE, clock::now(), TIMEOUT)?;
    }
    Ok(())
}

/// Without `servicesOnly`, the chart leaves the DaemonSet of the control-plane VIP alone, also if it is rendered as by
/// Argo CD. An installed release keeps its names.
fn keep_installed_names(machine: &Node) -> Result<()> {
    let values = "docs/chart --set addressRange=192.0.2.0/28,nodeSelector.no=node";
    machine.run(&format!("helm template vipcast {values} -n kube-system >synced.yaml"))?;
    machine.run("kubectl apply -f synced.yaml && kubectl diff -f vip.yaml && kubectl delete -f synced.yaml")?;

    // Earlier charts had this value by default. The other namespace has no DaemonSet to collide with.
    let release = format!("old {values} -n default --set rbac.create=false");
    machine.run(&format!("helm install {release} --set servicesOnly=false && helm upgrade {release}"))?;
    let names = machine.run("kubectl -n default get daemonsets -o name && helm uninstall old -n default >/dev/null")?;
    ensure!(names.trim() == "daemonset.apps/kube-vip-ds", "the upgrade has left {names}");
    machine.run("kubectl diff -f vip.yaml").map(drop)
}

/// A wider range keeps an upgraded image. The way back from uninstalling also keeps the keys that were added to the pool.
fn keep_helm_state(machine: &Node) -> Result<()> {
    let read_state = || {
        let template = "{.data}{.spec.template.spec.containers[0].image}";
        let read = |object| machine.run(&format!("kubectl -n kube-system get {object} -o 'jsonpath={template}'"));
        anyhow::Ok(read("configmap/vipcast-pool")? + &read("daemonset/vipcast-services")?)
    };
    guides::upgrade(machine, "Helm", SERVICES_PODS)?;
    machine.run(r#"kubectl -n kube-system patch configmap vipcast-pool -p '{"data": {"strict": "true"}}'"#)?;
    guides::follow(machine, HELM, "Changing a value")?;
    let widened = read_state()?;
    ensure!(["240", "strict", ":NEW"].iter().all(|part| widened.contains(part)), "the state is {widened}");

    guides::follow(machine, UNINSTALL, "Helm")?;
    guides::undo(machine, UNINSTALL, "Helm")?;
    let restored = read_state()?;
    ensure!(restored == widened, "the way back has changed {widened} to {restored}");
    wait_for_kubernetes(machine, SERVICES_ROLLOUT)
}

/// The Service of docs/configure/services.md gets the pool's first address, and answers there. It is deleted
/// afterwards.
fn expose_documented_service(site: &Site, machine: &Node) -> Result<()> {
    let services = blocks("docs/configure/services.md", "# ", "yaml")?;
    machine.write("web.yaml", services.first().context("no Service in docs/configure/services.md")?)?;
    let address = IpAddr::from(Net::Data.v4(FIRST_POOL_HOST));
    let probe = Probe::start(&site.lab.client, address, PING_INTERVAL)?;

    let started = clock::now();
    machine.run("kubectl apply -f web.yaml")?;
    wait_for_kubernetes(
        machine,
        &format!("wait service/web --for=jsonpath='{{.status.loadBalancer.ingress[0].ip}}'={address}"),
    )?;
    let first_reply = probe.wait_reply(FIRST_NODE, started, TIMEOUT)?;
    print_timing("the documented Service", first_reply.saturating_sub(started));
    wait_for_kubernetes(machine, "delete service web")
}
