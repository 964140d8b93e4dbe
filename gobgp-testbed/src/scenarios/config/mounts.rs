//! Replaces each kind of file that a generated pod mounts singly.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{host_prefix, start_md5_router};
use crate::lab::{Net, VIP, management_address, node_address};
use crate::parts::api::VIPCAST_USER;
use crate::parts::etcd::{self, Etcd};
use crate::parts::kubelet::Kubelet;
use crate::parts::pki::{KeyPairFiles, Pki};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::manifests::{first_document, kubelet, run};
use crate::support::services::{SPARE_IP, lan_address, ready_service, start_lan_node};
use crate::wait::{self, TIMEOUT};

const KUBECONFIG: &str = "/etc/kubernetes/admin.conf";
const HEALTH_CA: &str = "/etc/kubernetes/health-ca.crt";
const ETCD_CA: &str = "/etc/kubernetes/etcd-ca.crt";
const ETCD_CERT: &str = "/etc/kubernetes/etcd.crt";
const ETCD_KEY: &str = "/etc/kubernetes/etcd.key";
const HOOK_CA: &str = "/etc/kubernetes/hook-ca.crt";
const HOOK_HEADERS: &str = "/etc/kubernetes/hook-headers";
const PASSWORD_FILE: &str = "/etc/kubernetes/bgp-password";
const CONFIG_FILE: &str = "/etc/kubernetes/vipcast.yaml";
const PASSWORD: &str = "sesame";
/// Several times as long as vipcast needs to decide on an exit, except for a BGP password.
const OBSERVATION: Duration = Duration::from_secs(16);
/// vipcast waits for a minute before it blames a BGP password.
const EXIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A manifest, and the kubelet of its node.
struct Pod {
    kubelet: Kubelet,
    manifest: Value,
}

impl Pod {
    fn generate(cluster: &Cluster, flags: &str) -> Result<Self> {
        Self::with_flags(
            cluster,
            &format!("--interface lo --address {VIP} --controlplane --leaderElection --bgp {flags}"),
        )
    }

    fn with_flags(cluster: &Cluster, flags: &str) -> Result<Self> {
        let line = format!("manifest pod {flags}");
        let (yaml, _) = run(&cluster.site.lab.ops, &Vec::from_iter(line.split_whitespace()))?;
        Ok(Self { kubelet: kubelet(cluster, 1)?, manifest: first_document(&yaml)? })
    }

    fn read(&self, path: &str) -> Result<String> {
        Ok(fs::read_to_string(self.kubelet.file(path))?)
    }

    /// Renames a new file over the node's, as `sed -i` and Ansible do.
    fn replace(&self, path: &str, content: &str) -> Result<()> {
        self.kubelet.write("/new", content)?;
        Ok(fs::rename(self.kubelet.file("/new"), self.kubelet.file(path))?)
    }

    /// Starts the container with outdated files. Once it has logged `symptom`, replaces them by the current ones.
    fn start_outdated(&self, files: &[(&str, &str)], symptom: &str) -> Result<Process> {
        let mut current = Vec::new();
        for (path, outdated) in files {
            current.push((path, self.read(path)?));
            self.replace(path, outdated)?;
        }
        let process = self.kubelet.start(&self.manifest)?;
        wait::until(&format!("{symptom:?} in the log"), TIMEOUT, || {
            ensure!(process.output().contains(symptom), "the log is {}", process.output());
            Ok(())
        })?;
        process.alive()?;
        for (path, content) in current {
            self.replace(path, &content)?;
        }
        Ok(process)
    }

    fn expect_exit(&self, files: &[(&str, &str)], symptom: &str) -> Result<()> {
        let (path, _) = files.first().context("no file")?;
        expect_exit_for(&self.start_outdated(files, symptom)?, path)
    }
}

fn expect_exit_for(process: &Process, path: &str) -> Result<()> {
    let status = process.wait_exit(EXIT_TIMEOUT).with_context(|| format!("{path} has been replaced"))?;
    ensure!(status.code() == Some(1), "vipcast has ended with {status}");
    process.wait_log(&event("fatal").mentions(format!("{path} has been replaced")), TIMEOUT).map(drop)
}

/// The process ends if a server rejects the content of a replaced file, and otherwise only reports the file.
pub(super) fn replaced_files(cluster: &mut Cluster) -> Result<()> {
    let other_pki = Pki::create(&cluster.site.lab.run.dir().join("other-pki"))?;
    replace_kubeconfig(cluster, &other_pki)?;

    let member = (cluster.site.node(1)?.clone(), management_address(1));
    let etcd = Etcd::start_with_tls(vec![member], &cluster.pki)?;
    let outcome = etcd.wait_healthy(etcd::START_TIMEOUT).and_then(|()| replace_other_files(cluster, &etcd, &other_pki));
    etcd.remove()?;
    outcome
}

/// A pod that serves only Services stays when its replaced kubeconfig expires, until it has no address to lose.
pub(super) fn services_stay(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let routed = ready_service(&cluster.api(1)?, "routed", SPARE_IP.parse()?, &[])?;
    let pod = Pod::with_flags(cluster, "--interface lo --services --bgp --bgppeers 10.77.0.2:65002")?;
    let process = outlive_kubeconfig(cluster, &pod, "route_advertised")?;
    bird.wait_best(&host_prefix(SPARE_IP), node_address(1), Duration::ZERO)?;
    process.never_logged(&event("route_withdrawn"))?;
    process.terminate(TIMEOUT)?;
    routed.delete()?;

    let address = lan_address(130);
    ready_service(&cluster.api(1)?, "lan", address, &[])?;
    let pod = Pod::with_flags(cluster, &format!("--interface {} --services --arp", Net::Data.device()))?;
    let process = outlive_kubeconfig(cluster, &pod, "garp_sent")?;
    process.never_logged(&event("address_unbound"))?;

    // A node with valid credentials takes the address over.
    start_lan_node(cluster, 2)?;
    expect_exit_for(&process, KUBECONFIG)?;
    process.wait_log(&event("fatal").mentions("rmdir"), TIMEOUT).map(drop)
}

/// Starts the pod with a certificate that expires soon. Once it has logged `announcement`, a tool rewrites the
/// kubeconfig with the same content. Returns the process after it has stayed through the rejection.
fn outlive_kubeconfig(cluster: &Cluster, pod: &Pod, announcement: &'static str) -> Result<Process> {
    const LIFETIME: Duration = Duration::from_secs(20);
    let node = cluster.site.node(1)?;
    let issued = cluster.pki.client_until(VIPCAST_USER, clock::wall() + LIFETIME)?;
    let expiring = KeyPairFiles { certificate: node.file("expiring.crt"), key: node.file("expiring.key") };
    fs::copy(issued.certificate, &expiring.certificate)?;
    fs::copy(issued.key, &expiring.key)?;
    // The other nodes use the files that were just overwritten.
    cluster.pki.client(VIPCAST_USER, None)?;
    let file = node.file("expiring.conf");
    cluster.pki.kubeconfig(&file, "https://127.0.0.1:6443", &expiring)?;
    let content = fs::read_to_string(file)?;
    pod.replace(KUBECONFIG, &content)?;
    let process = pod.kubelet.start(&pod.manifest)?;
    process.wait_log(&event(announcement), LIFETIME)?;

    pod.replace(KUBECONFIG, &content)?;
    wait::until("the finding about the rejection", LIFETIME + OBSERVATION + TIMEOUT, || {
        // The exit code of `status` shows the expired certificate. The output is then part of the error.
        let command = ["/vipcast", "status", "--json", "--controlSocket", "/run/vipcast/services.sock"];
        let status = pod.kubelet.exec(&process, &command).unwrap_or_else(|error| format!("{error:#}"));
        ensure!(status.contains("which a server rejects") && status.contains("then restart the pod"), "{status}");
        Ok(())
    })?;
    wait::holds("the process to stay", OBSERVATION, || process.alive())?;
    Ok(process)
}

fn replace_kubeconfig(cluster: &Cluster, other_pki: &Pki) -> Result<()> {
    let pod = Pod::generate(cluster, "--bgppeers 10.77.0.2:65002")?;
    let current = pod.read(KUBECONFIG)?;
    let other_ca = current.replace(&cluster.pki.ca.display().to_string(), &other_pki.ca.display().to_string());
    pod.expect_exit(&[(KUBECONFIG, &other_ca)], "BadSignature")?;
    pod.expect_exit(&[(KUBECONFIG, "")], "it is empty")?;

    // A drain defers the exit, which would end it.
    let file = cluster.site.node(1)?.file("unbound.conf");
    cluster.pki.kubeconfig(&file, "https://127.0.0.1:6443", &cluster.pki.client("unbound", None)?)?;
    let unbound = fs::read_to_string(file)?;
    pod.replace(KUBECONFIG, &unbound)?;
    let process = pod.kubelet.start(&pod.manifest)?;
    wait::until("the drain", TIMEOUT, || pod.kubelet.exec(&process, &["/vipcast", "drain", "--force"]))?;
    pod.replace(KUBECONFIG, &current)?;
    wait::holds("the drained process to stay", OBSERVATION, || process.alive())?;
    pod.kubelet.exec(&process, &["/vipcast", "undrain"])?;
    expect_exit_for(&process, KUBECONFIG)?;

    // This process never gets beyond the wait for its Node.
    let waiting = Pod::generate(cluster, "--annotations example.com")?;
    waiting.expect_exit(&[(KUBECONFIG, &other_ca)], "waiting to start")
}

fn replace_other_files(cluster: &mut Cluster, etcd: &Etcd, other_pki: &Pki) -> Result<()> {
    let bird = start_md5_router(&mut cluster.site, RouterKind::Bird, PASSWORD)?;
    let flags = format!(
        "--peerAddress 10.77.0.2 --peerAS 65002 --peerPassFile {PASSWORD_FILE} --config-file {CONFIG_FILE} \
         --controlPlaneHealthCheckAddress https://127.0.0.1:6443/readyz \
         --controlPlaneHealthCheckCAPath {HEALTH_CA} --leaderElectionType etcd --etcdEndpoints {} \
         --etcdCACert {ETCD_CA} --etcdCert {ETCD_CERT} --etcdKey {ETCD_KEY} --gainHookMethod GET \
         --gainHookURL https://{}:6443/version --hookCA {HOOK_CA} --hookHeadersFile {HOOK_HEADERS}",
        etcd.endpoints(),
        management_address(1),
    );
    let pod = Pod::generate(cluster, &flags)?;
    let ca = fs::read_to_string(&cluster.pki.ca)?;
    let client = &etcd.credentials.as_ref().context("etcd has no TLS")?.key_pair;
    let files = [
        (HEALTH_CA, ca.clone()),
        (ETCD_CA, ca.clone()),
        (HOOK_CA, ca),
        (ETCD_CERT, fs::read_to_string(&client.certificate)?),
        (ETCD_KEY, fs::read_to_string(&client.key)?),
        (HOOK_HEADERS, "Accept: */*".to_owned()),
        (PASSWORD_FILE, PASSWORD.to_owned()),
        (CONFIG_FILE, "{apiVersion: vipcast.io/v1alpha1, kind: Config}".to_owned()),
    ];
    for (path, content) in &files {
        pod.replace(path, content)?;
    }

    let other_ca = fs::read_to_string(&other_pki.ca)?;
    for path in [HEALTH_CA, ETCD_CA, HOOK_CA] {
        pod.expect_exit(&[(path, &other_ca)], "BadSignature")?;
    }
    let expired = cluster.pki.expired_client("expired")?;
    let (certificate, key) = (fs::read_to_string(expired.certificate)?, fs::read_to_string(expired.key)?);
    pod.expect_exit(&[(ETCD_CERT, &certificate), (ETCD_KEY, &key)], "--etcdCert")?;
    pod.expect_exit(&[(HOOK_HEADERS, "Authorization: Bearer revoked")], "HTTP 401")?;
    pod.expect_exit(&[(PASSWORD_FILE, "previous")], "password mismatch")?;

    // Files that work are only reported, also while etcd is down.
    let process = pod.kubelet.start(&pod.manifest)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    for (path, content) in &files {
        pod.replace(path, content)?;
    }
    for (path, _) in &files {
        process.wait_log(&event("finding").field("code", "file_replaced").field("object", path), TIMEOUT)?;
    }
    etcd.freeze()?;
    bird.wait_gone(PREFIX, None, TIMEOUT)?;
    wait::holds("the process to stay", OBSERVATION, || process.alive())?;
    etcd.thaw()?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    process.terminate(TIMEOUT)
}
