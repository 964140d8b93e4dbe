//! Bootstrap on full nodes with containerd, kubelet and kubeadm.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::guides::{self, HELM, UNINSTALL};
use crate::lab::Net;
use crate::outcome::{SetupFailed, timing};
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::{self, Node, PREFLIGHT};
use crate::parts::probe::Probe;
use crate::parts::router::Kind;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::print_timing;
use crate::scenarios::readme;
use crate::site::Site;
use crate::{clock, lan, wait};

const PAGE: &str = "docs/getting-started.md";
/// The example address and interface in the documentation.
const ADDRESS: &str = "192.168.0.75";
const INTERFACE: &str = "ens192";
/// The API server reloads its certificate every minute.
const CERTIFICATE_RELOAD: Duration = Duration::from_secs(70);
/// The lease timer's bound. An early takeover has to wait if etcd loses its leader with the node.
const FAILOVER_BOUND: Duration = Duration::from_millis(5500);

pub(super) fn as_documented(site: &mut Site) -> Result<()> {
    site.router_host(Kind::Bird)?;
    let machines = machines(site, 3)?;
    let [first, others @ ..] = &machines[..] else { bail!("there are no machines") };
    let [init, account, status_command] = &blocks(PAGE, "kubeadm", "sh")?[..] else {
        bail!("unexpected code blocks in {PAGE}")
    };
    let (manifest, init) = init.split_once("sudo kubeadm init").context("the page has no kubeadm init")?;

    first.run(manifest)?;
    let join = init_with(first, init)?;
    first.run(account)?;
    for machine in others {
        machine.run(manifest)?;
        machine.run(&format!("{join} {PREFLIGHT}"))?;
    }
    wait::until("the other nodes to be healthy", TIMEOUT, || {
        let status = first.run(status_command)?;
        ensure!(status.contains("held by this node, n1") && status.contains("healthy candidates: n2, n3"), "{status}");
        Ok(())
    })?;

    let probe = Probe::start(&site.lab.client, lan::vip(), Duration::from_millis(10))?;
    probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;

    let powered_off = clock::now();
    site.lab.power_off(site.node(1)?)?;
    first.power_off();
    wait::until("another machine to answer", TIMEOUT, || {
        let replies = probe.replies_by_node(powered_off)?;
        ensure!(replies.keys().any(|node| matches!(node, Some(2 | 3))), "{replies:?}");
        Ok(())
    })?;
    let outage = probe.longest_gap(powered_off, clock::now())?;
    print_timing("outage after power loss on the first node", outage);
    timing!(outage < FAILOVER_BOUND, "the outage lasted {outage:?}");

    let url = format!("https://{}:6443/readyz", lan::vip());
    wait::until("the API server behind the address", TIMEOUT, || site.lab.client.exec("curl", &["-fsSk", &url]))?;
    Ok(())
}

/// Installs, upgrades and uninstalls vipcast on a running cluster: with Helm, with kustomize, and from generated
/// manifests.
pub(super) fn packages(site: &mut Site) -> Result<()> {
    site.router_host(Kind::Bird)?;
    let machines = machines(site, 1)?;
    let [machine] = &machines[..] else { bail!("there is no machine") };
    machine.run(&format!("kubeadm init {PREFLIGHT}"))?;
    let [names, certificate] = &blocks(HELM, "API server certificate", "sh")?[..] else {
        bail!("unexpected code blocks in {HELM}")
    };

    guides::prepare(machine)?;
    machine.run(&format!("echo 'vips: [{}]' >>docs/kustomize/config.yaml", lan::vip()))?;
    let editor = format!("editor() {{ sed -i 's/^apiServer:.*/apiServer: {{certSANs: [{}]}}/' \"$1\"; }}", lan::vip());
    machine.run(&format!("{editor}\n{names}\n{certificate}"))?;

    let probe = Probe::start(&site.lab.client, lan::vip(), Duration::from_millis(10))?;
    for (install, tool) in [("Control-plane VIP", "Helm"), ("kustomize", "kustomize")] {
        let from = clock::now();
        guides::follow(machine, HELM, install)?;
        wait_for_kubernetes(machine, ROLLOUT)?;
        let first_reply = probe.wait_reply(1, from, TIMEOUT)?;
        print_timing(&format!("installation with {tool}"), first_reply.saturating_sub(from));

        guides::upgrade(machine, tool)?;
        let readyz = format!("curl -fsS --cacert /etc/kubernetes/pki/ca.crt https://{}:6443/readyz", lan::vip());
        wait::until("the API server to have a certificate for the address", CERTIFICATE_RELOAD, || {
            machine.run(&readyz)
        })?;

        guides::follow(machine, UNINSTALL, tool)?;
        let node = site.node(1)?;
        wait::until("the VIP to be unbound", TIMEOUT, || node.expect_unbound(Net::Data.device(), lan::vip()))?;
    }

    service(machine, &probe)?;
    guides::upgrade(machine, "Generated DaemonSet")?;
    guides::follow(machine, UNINSTALL, "Generated DaemonSet")?;
    guides::remove_leases(machine)
}

/// Waits until vipcast's DaemonSet has a ready pod.
const ROLLOUT: &str = "-n kube-system rollout status daemonset kube-vip-ds";

/// Runs a blocking `kubectl` command. `kubeadm init` returns before the controllers and the scheduler have started, so
/// a pod can take much longer than vipcast may.
fn wait_for_kubernetes(machine: &Node, arguments: &str) -> Result<()> {
    machine.run(&format!("kubectl {arguments} --timeout={}s", POD_TIMEOUT.as_secs())).map(drop)
}

/// The backend of the documented Service.
const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {hostNetwork: true, \
                   containers: [{name: web, image: registry.k8s.io/pause, imagePullPolicy: Never}]}}";
/// A minimal CNI configuration, which makes the node ready for host-network pods.
const NETWORK: &str = r#"mkdir -p /etc/cni/net.d
    echo '{"cniVersion": "0.4.0", "name": "none", "plugins": [{"type": "loopback"}]}' >/etc/cni/net.d/none.conflist"#;

/// The first two commands of docs/services.md, and its Service with this lab's address.
fn service(machine: &Node, probe: &Probe) -> Result<()> {
    let commands = services_block("sh")?;
    let service = services_block("yaml")?;
    let (commands, _) = commands.split_once("# Or with BGP").context("no BGP variant in docs/services.md")?;

    // The control-plane VIP has been removed, and the Service reuses its address.
    let commands = commands.replace(&format!(" --address {}", lan::vip()), "");

    machine.run(NETWORK)?;
    wait_for_kubernetes(machine, "wait --for=condition=Ready node --all")?;

    // Allow workloads on the only node.
    machine.run("kubectl taint node --all node-role.kubernetes.io/control-plane-")?;
    let from = clock::now();
    machine.run(&format!("{commands}\nkubectl apply -f - <<'EOF'\n{service}---\n{POD}\nEOF"))?;
    wait_for_kubernetes(machine, ROLLOUT)?;
    wait_for_kubernetes(machine, "wait --for=condition=Ready pod/web")?;
    let first_reply = probe.wait_reply(1, from, TIMEOUT)?;
    print_timing("the documented Service", first_reply.saturating_sub(from));
    wait::until("the Service's status", TIMEOUT, || {
        let status = machine.run("kubectl get service web -o jsonpath={.status.loadBalancer.ingress}")?;
        ensure!(status.contains(&format!("\"ip\":\"{}\"", lan::vip())), "{status}");
        Ok(())
    })
}

/// The first code block of docs/services.md in this language, with this lab's address for the Service.
fn services_block(language: &str) -> Result<String> {
    let all = blocks("docs/services.md", "# ", language)?;
    let first = all.first().context("no code block in docs/services.md")?;
    Ok(first.replace("192.168.0.80", &lan::vip().to_string()))
}

/// A document's text with this lab's address and interface.
fn adapted(text: &str) -> String {
    text.replace(ADDRESS, &lan::vip().to_string()).replace(INTERFACE, Net::Data.device())
}

/// Runs `kubeadm init` with these arguments, and returns the join command for control-plane nodes.
pub(super) fn init_with(machine: &Node, args: &str) -> Result<String> {
    let output = machine.run(&format!("kubeadm init {PREFLIGHT} {args}"))?;
    let join = output.split("\n\n").find(|part| part.contains("--certificate-key"));
    join.map(str::to_owned).with_context(|| format!("no join command in the output: {output}"))
}

/// Starts `count` nodes and imports the Kubernetes and vipcast images.
pub(super) fn machines(site: &mut Site, count: u8) -> Result<Vec<Node>> {
    let names: String = (1..=3).map(|number| format!("{} n{number}\n", Net::Data.v4(10 + number))).collect();
    let machines =
        (1..=count).map(|number| site.full_node(number, &names).context(SetupFailed)).collect::<Result<Vec<_>>>()?;
    let images = [node::kubernetes_images, node::vipcast_image];
    node::import(site.lab.run.dir(), &images, &machines.iter().collect::<Vec<_>>())?;
    Ok(machines)
}

/// A section's code blocks in this language, with this lab's address and interface.
pub(super) fn blocks(page: &str, section: &str, language: &str) -> Result<Vec<String>> {
    Ok(readme::blocks(page, section, language)?.iter().map(|block| adapted(block)).collect())
}
