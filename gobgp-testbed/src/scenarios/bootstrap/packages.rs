//! The guides for installing, upgrading and uninstalling vipcast on a running kubeadm cluster.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::FIRST_NODE;
use super::guides::{self, HELM, UNINSTALL};
use super::machines::{blocks, probe_vip, start_machines};
use crate::lab::Net;
use crate::parts::apiserver;
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::{Node, PREFLIGHT};
use crate::parts::probe::Probe;
use crate::parts::router::RouterKind;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::print_timing;
use crate::site::Site;
use crate::{clock, lan, wait};

/// The API server reloads its certificate every minute.
const CERTIFICATE_RELOAD: Duration = Duration::from_secs(70);
/// Waits until vipcast's DaemonSet has a ready pod.
const ROLLOUT: &str = "-n kube-system rollout status daemonset kube-vip-ds";
/// The backend of the documented Service.
const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {hostNetwork: true, \
                   containers: [{name: web, image: registry.k8s.io/pause, imagePullPolicy: Never}]}}";
/// A minimal CNI configuration, which makes the node ready for host-network pods.
const INSTALL_CNI_CONFIG: &str = r#"mkdir -p /etc/cni/net.d
    echo '{"cniVersion": "0.4.0", "name": "none", "plugins": [{"type": "loopback"}]}' >/etc/cni/net.d/none.conflist"#;

/// The address of the Service in docs/services.md.
const DOCUMENTED_SERVICE_ADDRESS: &str = "192.168.0.80";

/// A way to install the control-plane VIP.
struct Package {
    /// The name of the tool, which is also its section in the guides for upgrading and uninstalling.
    tool: &'static str,
    /// The section of the Helm guide that installs it.
    install_section: &'static str,
}

const PACKAGES: [Package; 2] = [
    Package { tool: "Helm", install_section: "Control-plane VIP" },
    Package { tool: "kustomize", install_section: "kustomize" },
];

/// Installs, upgrades and uninstalls vipcast on a running cluster: with Helm, with kustomize, and from generated
/// manifests.
pub(super) fn run(site: &mut Site) -> Result<()> {
    // BIRD's host is the default gateway of the nodes and the client. BIRD itself is not needed.
    site.router_host(RouterKind::Bird)?;
    let machines = start_machines(site, 1)?;
    let [machine] = &machines[..] else { bail!("there is no machine") };
    machine.run(&format!("kubeadm init {PREFLIGHT}"))?;
    configure_vip(machine)?;

    let probe = probe_vip(site)?;
    for package in &PACKAGES {
        install_upgrade_and_uninstall(site, machine, &probe, package)?;
    }

    expose_documented_service(machine, &probe)?;
    guides::upgrade(machine, "Generated DaemonSet")?;
    guides::follow(machine, UNINSTALL, "Generated DaemonSet")?;
    guides::remove_leases(machine)
}

/// Does the guides' manual steps: sets the VIP, and adds it to the API server's certificate.
fn configure_vip(machine: &Node) -> Result<()> {
    let [edit_names, renew_certificate] = &blocks(HELM, "API server certificate", "sh")?[..] else {
        bail!("unexpected code blocks in {HELM}")
    };

    guides::prepare(machine)?;
    machine.run(&format!("echo 'vips: [{}]' >>docs/kustomize/config.yaml", lan::vip()))?;

    // The guide opens an editor. This shell function makes the change in its place.
    let editor = format!("editor() {{ sed -i 's/^apiServer:.*/apiServer: {{certSANs: [{}]}}/' \"$1\"; }}", lan::vip());
    machine.run(&format!("{editor}\n{edit_names}\n{renew_certificate}")).map(drop)
}

/// The VIP must answer once the package is installed, and must be unbound once it is uninstalled.
fn install_upgrade_and_uninstall(site: &Site, machine: &Node, probe: &Probe, package: &Package) -> Result<()> {
    let Package { tool, install_section } = package;
    let started = clock::now();
    guides::follow(machine, HELM, install_section)?;
    wait_for_kubernetes(machine, ROLLOUT)?;
    let first_reply = probe.wait_reply(FIRST_NODE, started, TIMEOUT)?;
    print_timing(&format!("installation with {tool}"), first_reply.saturating_sub(started));

    guides::upgrade(machine, tool)?;
    let url = format!("https://{}:{}/readyz", lan::vip(), apiserver::PORT);
    let readyz = format!("curl -fsS --cacert /etc/kubernetes/pki/ca.crt {url}");
    wait::until("the API server to have a certificate for the address", CERTIFICATE_RELOAD, || machine.run(&readyz))?;

    guides::follow(machine, UNINSTALL, tool)?;
    let node = site.node(FIRST_NODE)?;
    wait::until("the VIP to be unbound", TIMEOUT, || node.expect_unbound(Net::Data.device(), lan::vip()))
}

/// Runs a blocking `kubectl` command. `kubeadm init` returns before the controllers and the scheduler have started, so
/// a pod can take much longer than vipcast may.
fn wait_for_kubernetes(machine: &Node, arguments: &str) -> Result<()> {
    machine.run(&format!("kubectl {arguments} --timeout={}s", POD_TIMEOUT.as_secs())).map(drop)
}

/// Runs the first two commands of docs/services.md and applies its Service, which must then answer at its address.
fn expose_documented_service(machine: &Node, probe: &Probe) -> Result<()> {
    let commands = services_block("sh")?;
    let service = services_block("yaml")?;
    let (commands, _) = commands.split_once("# Or with BGP").context("no BGP variant in docs/services.md")?;

    // The control-plane VIP has been removed, and the Service reuses its address.
    let commands = commands.replace(&format!(" --address {}", lan::vip()), "");

    machine.run(INSTALL_CNI_CONFIG)?;
    wait_for_kubernetes(machine, "wait --for=condition=Ready node --all")?;

    // Allow workloads on the only node.
    machine.run("kubectl taint node --all node-role.kubernetes.io/control-plane-")?;
    let started = clock::now();
    machine.run(&format!("{commands}\nkubectl apply -f - <<'EOF'\n{service}---\n{POD}\nEOF"))?;
    wait_for_kubernetes(machine, ROLLOUT)?;
    wait_for_kubernetes(machine, "wait --for=condition=Ready pod/web")?;
    let first_reply = probe.wait_reply(FIRST_NODE, started, TIMEOUT)?;
    print_timing("the documented Service", first_reply.saturating_sub(started));
    wait::until("the Service's status", TIMEOUT, || {
        let status = machine.run("kubectl get service web -o jsonpath={.status.loadBalancer.ingress}")?;
        ensure!(status.contains(&format!("\"ip\":\"{}\"", lan::vip())), "the status is {status}");
        Ok(())
    })
}

/// The first code block of docs/services.md in this language, with this lab's address for the Service.
fn services_block(language: &str) -> Result<String> {
    let all_blocks = blocks("docs/services.md", "# ", language)?;
    let first = all_blocks.first().context("no code block in docs/services.md")?;
    Ok(first.replace(DOCUMENTED_SERVICE_ADDRESS, &lan::vip().to_string()))
}
