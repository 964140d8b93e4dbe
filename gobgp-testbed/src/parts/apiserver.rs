//! A kube-apiserver on a node.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::https::HttpsClient;
use super::pki::{KeyPairFiles, Pki};
use crate::host::Host;
use crate::http_status::OK;
use crate::paths;
use crate::process::Process;
use crate::wait;

/// The API server's port. It listens on all of its node's addresses, including the VIP.
pub const PORT: u16 = 6443;
/// The timeout of each step of a request for `/readyz`.
const READYZ_TIMEOUT: Duration = Duration::from_secs(2);

/// Records when an API server's `/readyz` first succeeds.
#[derive(Debug)]
pub struct ReadyWatch {
    process: Process,
}

impl ReadyWatch {
    /// The time of the first success since boot, if there has been one.
    #[must_use]
    pub fn ready_at(&self) -> Option<Duration> {
        let output = self.process.log().since_last_start();
        let uptime_seconds = output.lines().find_map(|line| line.parse().ok())?;
        Some(Duration::from_secs_f64(uptime_seconds))
    }
}

/// An API server and its settings, which it keeps when it is killed and restarted.
#[derive(Debug)]
pub struct ApiServer {
    host: Host,
    /// The address that the server advertises in the `kubernetes` Service.
    address: Ipv4Addr,
    /// The serving certificate and its key.
    key_pair: KeyPairFiles,
    /// The value of `--etcd-servers`.
    etcd: String,
    /// The CA certificate.
    ca: PathBuf,
    /// The private key that signs service account tokens.
    service_account_key: PathBuf,
    /// The public key that verifies them.
    service_account_public: PathBuf,
    /// [`PORT`], unless [`ApiServer::listen_at`] has changed it.
    port: u16,
    /// `None` after [`ApiServer::kill`].
    process: Option<Process>,
    /// The flags from the last call of [`ApiServer::run_with`].
    extra_flags: Vec<String>,
}

impl ApiServer {
    /// Starts the server without waiting for it; see [`ApiServer::wait_ready`]. It advertises `address`, and its
    /// certificate also has the control-plane `endpoint`. `etcd` is the value of `--etcd-servers`.
    ///
    /// # Errors
    /// If the program is missing or cannot be started.
    pub fn start(host: &Host, address: Ipv4Addr, endpoint: Ipv4Addr, pki: &Pki, etcd: &str) -> Result<Self> {
        let mut server = Self {
            host: host.clone(),
            address,
            key_pair: pki.api_server(host.name(), address, endpoint)?,
            etcd: etcd.to_owned(),
            ca: pki.ca.clone(),
            service_account_key: pki.service_account_key.clone(),
            service_account_public: pki.service_account_public.clone(),
            port: PORT,
            process: None,
            extra_flags: Vec::new(),
        };
        server.launch()?;
        Ok(server)
    }

    fn launch(&mut self) -> Result<()> {
        let process = self.host.spawn("apiserver", &paths::kube_apiserver()?, |command| {
            command.args([
                format!("--etcd-servers={}", self.etcd),
                format!("--advertise-address={}", self.address),
                format!("--secure-port={}", self.port),
                format!("--client-ca-file={}", self.ca.display()),
                format!("--tls-cert-file={}", self.key_pair.certificate.display()),
                format!("--tls-private-key-file={}", self.key_pair.key.display()),
                format!("--service-account-key-file={}", self.service_account_public.display()),
                format!("--service-account-signing-key-file={}", self.service_account_key.display()),
                format!("--cert-dir={}", self.host.file("certs").display()),
                "--service-account-issuer=https://kubernetes.default.svc.cluster.local".to_owned(),
                "--service-cluster-ip-range=10.96.0.0/16,fd00:96::/112".to_owned(),
                "--authorization-mode=RBAC".to_owned(),
                "--allow-privileged=true".to_owned(),
                "--profiling=false".to_owned(),
            ]);
            command.args(&self.extra_flags);
            // Many servers share a few CPUs. This saves an eighth of their CPU time, mostly at startup.
            command.env("GOMAXPROCS", "1").env("GOGC", "400");
        })?;
        self.process = Some(process);
        Ok(())
    }

    /// Waits until an anonymous request for `/readyz` succeeds.
    ///
    /// # Errors
    /// If the server exits or the wait times out.
    pub fn wait_ready(&self, within: Duration) -> Result<()> {
        wait::until(&format!("the API server on {} to be ready", self.host.name()), within, || {
            self.process()?.alive()?;
            let server = (self.address, self.port).into();
            let https = HttpsClient { host: &self.host, server, ca: &self.ca, client: None };
            let response = https.send("GET", "/readyz", "", "", READYZ_TIMEOUT)?;
            ensure!(response == (OK, "ok".to_owned()), "{response:?}");
            Ok(())
        })
    }

    /// Starts polling `/readyz` from the node itself, in a tight loop, until it succeeds.
    ///
    /// # Errors
    /// If the shell cannot be started.
    pub fn watch_ready(&self) -> Result<ReadyWatch> {
        // After the first success, the script prints the seconds since boot, which is the testbed's clock.
        let script = format!(
            "until curl -s --max-time 0.5 --cacert {} https://{}:{PORT}/readyz | grep -qx ok; do sleep 0.01; done; \
             cut -d' ' -f1 /proc/uptime",
            self.ca.display(),
            self.address
        );
        let process = self.host.spawn("readyz", Path::new("/bin/sh"), |command| {
            command.args(["-c", &script]);
        })?;
        Ok(ReadyWatch { process })
    }

    /// Requests `/readyz` every second, as the kubelet does under kubeadm. The server asks etcd only once a second, so
    /// other clients then often get its last result.
    pub(crate) fn start_readiness_probe(&self) -> Result<Process> {
        // curl repeats the request for each number in the range, also after a failure.
        let url = format!("https://127.0.0.1:{PORT}/readyz#[1-1000000]");
        self.host.spawn("readiness-probe", &paths::debian("/usr/bin/curl", "curl")?, |command| {
            command.args(["--silent", "--insecure", "--rate", "1/s", "--max-time", "15", &url]);
        })
    }

    /// The server's process.
    ///
    /// # Errors
    /// If it was killed.
    pub fn process(&self) -> Result<&Process> {
        self.process.as_ref().with_context(|| format!("the API server on {} is not running", self.host.name()))
    }

    /// Restarts the server with another etcd.
    ///
    /// # Errors
    /// As [`ApiServer::start`].
    pub fn move_to(&mut self, etcd: &str) -> Result<()> {
        self.kill();
        etcd.clone_into(&mut self.etcd);
        self.launch()
    }

    /// Restarts the server on another port.
    ///
    /// # Errors
    /// As [`ApiServer::start`].
    pub fn listen_at(&mut self, port: u16) -> Result<()> {
        self.kill();
        self.port = port;
        self.launch()
    }

    /// Restarts the server with these additional flags, unless it already has them.
    ///
    /// # Errors
    /// As [`ApiServer::start`].
    pub fn run_with(&mut self, extra_flags: &[&str]) -> Result<()> {
        if self.extra_flags != extra_flags {
            self.kill();
            self.extra_flags = extra_flags.iter().map(|&flag| flag.to_owned()).collect();
        }
        self.restart()
    }

    /// Kills the server.
    pub fn kill(&mut self) {
        // Dropping a process kills it.
        self.process = None;
    }

    /// Restarts the server after [`ApiServer::kill`] or [`ApiServer::listen_at`]. Does nothing if it is running on
    /// [`PORT`].
    ///
    /// # Errors
    /// As [`ApiServer::start`].
    pub fn restart(&mut self) -> Result<()> {
        if self.port != PORT {
            return self.listen_at(PORT);
        }
        let is_running = self.process.as_ref().is_some_and(|process| process.alive().is_ok());
        if is_running {
            return Ok(());
        }
        self.launch()
    }
}
