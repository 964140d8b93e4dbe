//! A hardened API server: bound to the node address, with P-521 keys and without anonymous access.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::fixture::CHECK_ADDRESS;
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::capture;
use crate::lab::{VIP, management_address, node_address};
use crate::parts::apiserver::PORT;
use crate::parts::pki::KeyPairFiles;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::services;
use crate::wait::{self, TIMEOUT};

/// The timeout for an API server to start on a busy machine.
const API_START: Duration = Duration::from_secs(120);
/// How long the worker's log is watched for a warning.
const OBSERVATION: Duration = Duration::from_secs(2);
/// A port on which no node listens.
const UNUSED_PORT: u16 = PORT + 1;
/// The node whose API server is hardened.
const HARDENED_NODE: u8 = 1;
/// The node that plays a worker, and the node whose unchanged API server it uses.
const WORKER: u8 = 2;
const WORKER_SERVER_NODE: u8 = 3;

/// The default health check and the documented URL both pass, and neither n1 nor a worker logs a warning.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let dir = cluster.site.node(HARDENED_NODE)?.file("p521");
    create_certificates(&dir, &cluster.pki.ca)?;
    let address = restart_api_server(cluster, &dir)?;

    // The kubeconfig has relative paths, and trusts both CAs.
    let kubeconfig = dir.join("admin.conf");
    let ca = cluster.pki.ca.display().to_string();
    let client = KeyPairFiles { certificate: "client.crt".into(), key: "client.key".into() };
    cluster.pki.kubeconfig(&kubeconfig, &format!("https://{VIP}:{PORT}"), &client)?;
    let text = fs::read_to_string(&kubeconfig)?;
    fs::write(&kubeconfig, text.replace(&ca, "bundle.crt"))?;

    // Generous timeouts: a P-521 handshake in a debug build takes seconds on a busy host.
    let spec = cluster
        .spec(HARDENED_NODE, &[&bird])?
        .flag("leaseDuration", 40)
        .flag("leaseRenewDuration", 30)
        .flag("controlPlaneHealthCheckPeriodSeconds", 10)
        .flag("controlPlaneHealthCheckTimeoutSeconds", 10)
        .flag("k8sConfigPath", kubeconfig.display())
        .flag("controlPlaneHealthCheckFailureThreshold", 1)
        .env("kubernetes_addr", format!("https://{address}"));

    // The documented URL names the loopback address, although this API server does not listen there.
    let with_documented_url = spec.clone().flag(CHECK_ADDRESS, format!("https://127.0.0.1:{PORT}/livez"));
    for spec in [spec, with_documented_url] {
        let vipcast = cluster.site.vipcast(HARDENED_NODE, &spec)?;
        bird.wait_best(PREFIX, node_address(HARDENED_NODE), TIMEOUT)?;
        expect_no_warning(&vipcast)?;
        vipcast.terminate(TIMEOUT)?;
        bird.wait_gone(PREFIX, None, TIMEOUT)?;
    }

    expect_quiet_worker(cluster, &bird, &kubeconfig)
}

/// As on a worker, nothing listens on n2's loopback at the API port. The kubeconfig's server has no scheme.
fn expect_quiet_worker(cluster: &mut Cluster, bird: &Router, kubeconfig: &Path) -> Result<()> {
    let spec = services::spec(cluster, WORKER, &[bird])?.flag("port", UNUSED_PORT);
    let server = management_address(WORKER_SERVER_NODE);
    let admin = cluster.pki.client("worker", Some("system:masters"))?;
    cluster.pki.kubeconfig(kubeconfig, &format!("{server}:{PORT}"), &admin)?;

    let worker = cluster.site.vipcast(WORKER, &spec.flag("k8sConfigPath", kubeconfig.display()))?;
    worker.wait_log(&event("api_endpoints").field_has("endpoints", format!("[https://{server}:{PORT}")), TIMEOUT)?;
    bird.wait_established(node_address(WORKER), TIMEOUT)?;
    wait::holds("the worker to log no warning", OBSERVATION, || expect_no_warning(&worker))
}

fn expect_no_warning(vipcast: &Process) -> Result<()> {
    let log = vipcast.output();
    // n1's server does not listen at the VIP. Only a slow start lasts long enough to log that.
    let mut lines = log.lines().filter(|line| !event("finding").field("code", "api_port_closed").matches(line));
    let has_warning = lines.any(|line| line.contains(" WARN ") || line.contains("ERROR"));
    ensure!(!has_warning, "a healthy start logged a warning:\n{log}");
    Ok(())
}

/// Creates a P-521 CA with a server and a client certificate in `dir`, and a bundle of that CA and the cluster's. The
/// client certificate has no extensions, so OpenSSL before 3.2 issues it as X.509 v1.
fn create_certificates(dir: &Path, cluster_ca: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    fs::write(dir.join("server.ext"), format!("subjectAltName=DNS:kubernetes,IP:{VIP}"))?;

    let request = "req -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes";
    let sign = "x509 -req -CA ca.crt -CAkey ca.key -sha512";
    for arguments in [
        format!("{request} -x509 -subj /CN=p521-ca -keyout ca.key -out ca.crt"),
        format!("{request} -subj /CN=kube-apiserver -keyout server.key -out server.csr"),
        format!("{request} -subj /O=system:masters/CN=admin -keyout client.key -out client.csr"),
        format!("{sign} -in server.csr -extfile server.ext -out server.crt"),
        format!("{sign} -in client.csr -out client.crt"),
    ] {
        capture(Command::new("openssl").current_dir(dir).args(arguments.split(' ')))?;
    }

    let bundle = [fs::read(dir.join("ca.crt"))?, fs::read(cluster_ca)?].concat();
    fs::write(dir.join("bundle.crt"), bundle)?;
    Ok(())
}

/// Restarts n1's API server with the certificates in `dir`. Returns the only address at which it now listens.
fn restart_api_server(cluster: &mut Cluster, dir: &Path) -> Result<String> {
    let ip = management_address(HARDENED_NODE);
    let dir = dir.display();
    cluster.server(HARDENED_NODE)?.run_with(&[
        &format!("--bind-address={ip}"),
        &format!("--tls-cert-file={dir}/server.crt"),
        &format!("--tls-private-key-file={dir}/server.key"),
        &format!("--client-ca-file={dir}/bundle.crt"),
        "--anonymous-auth=false",
    ])?;

    let certificate = format!("{dir}/client.crt");
    let key = format!("{dir}/client.key");
    let curl_args = ["-fsSk", "-m", "5", "--cert", &certificate, "--key", &key, &format!("https://{ip}:{PORT}/readyz")];
    wait::until("n1's API server to be ready", API_START, || {
        cluster.site.node(HARDENED_NODE)?.exec("curl", &curl_args)
    })?;
    Ok(format!("{ip}:{PORT}"))
}
