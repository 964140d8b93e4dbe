//! Runs etcd as a single external member or as one member per host.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::pki::{KeyPairFiles, Pki};
use crate::host::{Host, capture};
use crate::paths;
use crate::process::Process;
use crate::wait;

/// How long a new cluster may take to become healthy.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The user in the client certificate.
const CLIENT_USER: &str = "etcd-client";
const ETCDCTL: &str = "/usr/bin/etcdctl";
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// The port of the health endpoint, which needs no client certificate.
const METRICS_PORT: u16 = 2381;
/// The TLS port of `--listen-client-http-urls`, which serves no gRPC.
const HTTPS_PORT: u16 = 2382;
/// The plain-text port of `--listen-client-http-urls`.
const HTTP_PORT: u16 = 2383;

// The columns of `etcdctl endpoint status`.
const ID_COLUMN: usize = 1;
const IS_LEADER_COLUMN: usize = 4;

/// The host and address of a member.
pub type MemberHost = (Host, Ipv4Addr);

/// An etcd cluster with one or more members.
#[derive(Debug)]
pub struct Etcd {
    /// The host and address of each member.
    member_hosts: Vec<MemberHost>,
    /// The CA and a client certificate, if etcd requires one.
    pub client: Option<(PathBuf, KeyPairFiles)>,
    /// The members' processes, in the order of their hosts.
    pub members: Vec<Process>,
}

impl Etcd {
    /// Starts a member on each of the hosts.
    ///
    /// # Errors
    /// If etcd is not installed or does not start.
    pub fn start(member_hosts: Vec<MemberHost>) -> Result<Self> {
        Self::start_members(member_hosts, None)
    }

    /// Starts an etcd that requires client certificates from this CA, as kubeadm's does.
    ///
    /// # Errors
    /// If etcd does not start or a file cannot be written.
    pub fn start_with_tls(member_hosts: Vec<MemberHost>, pki: &Pki) -> Result<Self> {
        Self::start_members(member_hosts, Some(pki))
    }

    /// Starts one member with a gRPC-only client port, as k3s does, and enables authentication. The client
    /// certificate's user has the role `client`, without permissions. Uses the etcd built with Kubernetes, as Debian's
    /// lacks the flag.
    ///
    /// # Errors
    /// If etcd does not start or rejects a command.
    pub fn start_with_auth(member_host: MemberHost, pki: &Pki) -> Result<Self> {
        let (_, address) = member_host;
        // The Kubernetes binary runs the program that its file name selects.
        let program = pki.ca.with_file_name("etcd");
        if !program.exists() {
            std::os::unix::fs::symlink(paths::cached("kubernetes")?, &program)?;
        }

        let initial_cluster = format_initial_cluster(std::slice::from_ref(&member_host));
        let http_flag = format!("--listen-client-http-urls={}", Self::http_only_endpoints(address).join(","));
        let members = vec![spawn(&program, &[&http_flag], &member_host, &initial_cluster, Some(pki))?];
        let client = Some((pki.ca.clone(), pki.client(CLIENT_USER, None)?));
        let etcd = Self { member_hosts: vec![member_host], client, members };
        etcd.wait_healthy(START_TIMEOUT)?;
        etcd.enable_auth(pki)?;
        Ok(etcd)
    }

    /// Creates the users and roles, and turns authentication on. etcd requires a user `root` with the role `root`.
    fn enable_auth(&self, pki: &Pki) -> Result<()> {
        for (user, role) in [("root", "root"), (CLIENT_USER, "client")] {
            self.ctl_as_root(pki, &format!("user add {user} --no-password"))?;
            self.ctl_as_root(pki, &format!("role add {role}"))?;
            self.ctl_as_root(pki, &format!("user grant-role {user} {role}"))?;
        }
        self.ctl_as_root(pki, "auth enable").map(drop)
    }

    /// The URLs at which a member from [`Self::start_with_auth`] serves HTTP but not gRPC.
    #[must_use]
    pub fn http_only_endpoints(address: Ipv4Addr) -> [String; 2] {
        [format!("https://{address}:{HTTPS_PORT}"), format!("http://{address}:{HTTP_PORT}")]
    }

    /// Runs etcdctl with a certificate for etcd's root user.
    ///
    /// # Errors
    /// If the command fails.
    pub fn ctl_as_root(&self, pki: &Pki, arguments: &str) -> Result<String> {
        let (host, _) = self.first_member()?;
        let root = pki.client("root", None)?;
        let mut command = host.command(ETCDCTL);
        command.arg("--endpoints").arg(self.endpoints()).arg("--cacert").arg(&pki.ca);
        command.arg("--cert").arg(root.certificate).arg("--key").arg(root.key);
        command.args(arguments.split(' '));
        capture(&mut command)
    }

    fn first_member(&self) -> Result<&MemberHost> {
        self.member_hosts.first().context("etcd has no members")
    }

    fn start_members(member_hosts: Vec<MemberHost>, pki: Option<&Pki>) -> Result<Self> {
        let initial_cluster = format_initial_cluster(&member_hosts);
        let mut members = Vec::new();
        for member_host in &member_hosts {
            members.push(spawn_member(member_host, &initial_cluster, pki)?);
        }
        let client = match pki {
            Some(pki) => Some((pki.ca.clone(), pki.client(CLIENT_USER, None)?)),
            None => None,
        };
        Ok(Self { member_hosts, client, members })
    }

    /// Kills all members and deletes their data.
    ///
    /// # Errors
    /// If the files cannot be removed.
    pub fn remove(mut self) -> Result<()> {
        self.kill_and_delete_data()
    }

    /// Like [`Etcd::remove`], for an owner that repeats the call after an error.
    pub(crate) fn kill_and_delete_data(&mut self) -> Result<()> {
        self.members.clear();
        for (host, _) in &self.member_hosts {
            let dir = data_dir(host);
            if dir.exists() {
                std::fs::remove_dir_all(dir)?;
            }
        }
        Ok(())
    }

    /// The client URL of one member.
    #[must_use]
    pub fn endpoint(address: Ipv4Addr) -> String {
        format!("http://{address}:{CLIENT_PORT}")
    }

    /// All client URLs, in the format of `--etcd-servers`.
    #[must_use]
    pub fn endpoints(&self) -> String {
        let urls: Vec<String> = self.member_hosts.iter().map(|(_, address)| Self::endpoint(*address)).collect();
        let urls = urls.join(",");
        if self.client.is_some() { urls.replace("http:", "https:") } else { urls }
    }

    /// Waits until every member reports that it is healthy.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_healthy(&self, within: Duration) -> Result<()> {
        // curl has no client certificate, so with TLS it must use the metrics port.
        let port = if self.client.is_some() { METRICS_PORT } else { CLIENT_PORT };
        for ((host, address), member) in self.member_hosts.iter().zip(&self.members) {
            wait::until(&format!("etcd on {} to be healthy", host.name()), within, || {
                member.alive()?;
                let url = format!("http://{address}:{port}/health");
                let output = host.exec("curl", &["-sS", "--max-time", "2", &url])?;
                // A healthy member responds with `{"health":"true"}`.
                ensure!(output.contains("\"true\""), "{output}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Freezes all members (SIGSTOP).
    ///
    /// # Errors
    /// If a member has exited.
    pub fn freeze(&self) -> Result<()> {
        self.members.iter().try_for_each(Process::freeze)
    }

    /// Undoes [`Etcd::freeze`].
    ///
    /// # Errors
    /// If a member has exited.
    pub fn thaw(&self) -> Result<()> {
        self.members.iter().try_for_each(Process::thaw)
    }

    /// Saves a snapshot of the first member.
    ///
    /// # Errors
    /// If the request fails.
    pub fn snapshot(&self, file: &Path) -> Result<()> {
        let (host, address) = self.first_member()?;
        let endpoint = Self::endpoint(*address);
        // Discard an earlier snapshot, if there is one.
        let _ = std::fs::remove_file(file);
        host.exec(ETCDCTL, &["--endpoints", &endpoint, "snapshot", "save", &file.display().to_string()]).map(drop)
    }

    /// Raises the revision by `count` writes, as a busy cluster does.
    ///
    /// # Errors
    /// If a request fails.
    pub fn advance_revision(&self, count: usize) -> Result<()> {
        let (host, address) = self.first_member()?;
        // curl repeats the request for each number in the range. The key is "pad" in base64.
        let url = format!("{}/v3/kv/put?[1-{count}]", Self::endpoint(*address));
        host.exec("curl", &["-fsS", "--fail-early", "-d", r#"{"key": "cGFk"}"#, &url]).map(drop)
    }

    /// Kills a single-member etcd, restores a snapshot and restarts it on the same endpoint.
    ///
    /// # Errors
    /// If it has several members or does not restart.
    pub fn restore(&mut self, file: &Path) -> Result<()> {
        let [member_host @ (host, address)] = self.member_hosts.as_slice() else {
            bail!("only a single-member etcd can be restored")
        };
        self.members.clear();
        std::fs::remove_dir_all(data_dir(host))?;

        let file = file.display().to_string();
        let dir = data_dir(host).display().to_string();
        let peer = peer_url(*address);
        let initial_cluster = format_initial_cluster(&self.member_hosts);
        let mut args = vec!["snapshot", "restore", &file, "--data-dir", &dir, "--name", host.name()];
        args.extend(["--initial-cluster", &initial_cluster, "--initial-advertise-peer-urls", &peer]);
        host.exec(ETCDCTL, &args)?;

        self.members = vec![spawn_member(member_host, &initial_cluster, None)?];
        self.wait_healthy(START_TIMEOUT)
    }

    /// The index of the etcd leader, as reported by the members.
    ///
    /// # Errors
    /// If no member responds.
    pub fn leader(&self) -> Result<usize> {
        let output = self.status()?;
        let index = output.lines().position(|line| status_column(line, IS_LEADER_COLUMN) == Some("true"));
        index.with_context(|| format!("no leader in {output:?}"))
    }

    /// Makes the member with this index the etcd leader.
    ///
    /// # Errors
    /// If a member does not respond or the transfer fails.
    pub fn move_leader(&self, index: usize) -> Result<()> {
        if self.leader()? == index {
            return Ok(());
        }

        let (host, _) = self.member_hosts.get(index).context("no such member")?;
        let status = self.status()?;
        let member = status.lines().nth(index).unwrap_or_default();
        let id = status_column(member, ID_COLUMN).context("no member ID")?;
        host.exec(ETCDCTL, &["--endpoints", &self.endpoints(), "move-leader", id])?;
        ensure!(self.leader()? == index, "the etcd leader did not move");
        Ok(())
    }

    /// One line per member: endpoint, ID, version, size, whether it leads, and more.
    fn status(&self) -> Result<String> {
        let (host, _) = self.first_member()?;
        host.exec(ETCDCTL, &["--endpoints", &self.endpoints(), "endpoint", "status"])
    }
}

/// One column of a line of [`Etcd::status`].
fn status_column(line: &str, column: usize) -> Option<&str> {
    line.split(", ").nth(column)
}

fn data_dir(host: &Host) -> PathBuf {
    host.file("etcd")
}

fn peer_url(address: Ipv4Addr) -> String {
    format!("http://{address}:{PEER_PORT}")
}

/// The value of `--initial-cluster`. Each member is named after its host.
fn format_initial_cluster(member_hosts: &[MemberHost]) -> String {
    let members: Vec<String> =
        member_hosts.iter().map(|(host, address)| format!("{}={}", host.name(), peer_url(*address))).collect();
    members.join(",")
}

/// Starts a member with the default etcd program.
fn spawn_member(member_host: &MemberHost, initial_cluster: &str, pki: Option<&Pki>) -> Result<Process> {
    spawn(&paths::etcd()?, &[], member_host, initial_cluster, pki)
}

/// Starts a member with additional `flags`. With a `pki`, it serves TLS and requires client certificates.
fn spawn(
    program: &Path,
    flags: &[&str],
    member_host: &MemberHost,
    initial_cluster: &str,
    pki: Option<&Pki>,
) -> Result<Process> {
    let (host, address) = member_host;
    let scheme = if pki.is_some() { "https" } else { "http" };
    let key_pair = match pki {
        Some(pki) => Some(pki.web_server(&format!("etcd-{}", host.name()), (*address).into())?),
        None => None,
    };

    host.spawn("etcd", program, |command| {
        command.args(flags).arg("--name").arg(host.name()).arg("--data-dir").arg(data_dir(host));
        command.arg(format!("--listen-client-urls={scheme}://0.0.0.0:{CLIENT_PORT}"));
        command.arg(format!("--advertise-client-urls={scheme}://{address}:{CLIENT_PORT}"));
        command.arg(format!("--listen-peer-urls={}", peer_url(*address)));
        command.arg(format!("--initial-advertise-peer-urls={}", peer_url(*address)));
        command.arg("--initial-cluster").arg(initial_cluster);
        // Keep disk latency out of the measurements.
        command.arg("--unsafe-no-fsync");
        if let (Some(pki), Some(key_pair)) = (pki, &key_pair) {
            command.arg("--client-cert-auth").arg("--trusted-ca-file").arg(&pki.ca);
            command.arg("--cert-file").arg(&key_pair.certificate).arg("--key-file").arg(&key_pair.key);
            command.arg(format!("--listen-metrics-urls=http://{address}:{METRICS_PORT}"));
        }
    })
}
