//! The command line and the files of one etcd member.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{CLIENT_PORT, METRICS_PORT, MemberHost};
use crate::host::Host;
use crate::parts::pki::Pki;
use crate::paths;
use crate::process::Process;

/// The port on which the members exchange Raft messages.
const PEER_PORT: u16 = 2380;

pub(super) fn data_dir(host: &Host) -> PathBuf {
    host.file("etcd")
}

pub(super) fn peer_url(address: Ipv4Addr) -> String {
    format!("http://{address}:{PEER_PORT}")
}

/// The value of `--initial-cluster`. Each member is named after its host.
pub(super) fn format_initial_cluster(member_hosts: &[MemberHost]) -> String {
    let members: Vec<String> =
        member_hosts.iter().map(|(host, address)| format!("{}={}", host.name(), peer_url(*address))).collect();
    members.join(",")
}

/// Starts a member with the default etcd program.
pub(super) fn spawn_member(member_host: &MemberHost, initial_cluster: &str, pki: Option<&Pki>) -> Result<Process> {
    spawn(&paths::etcd()?, &[], member_host, initial_cluster, pki)
}

/// Starts a member with additional `flags`. With a `pki`, it serves TLS and requires client certificates.
pub(super) fn spawn(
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
        // As kubeadm does. Without it, Kubernetes 1.34 never answers kube-vip's watches while Services are unchanged.
        command.arg("--experimental-watch-progress-notify-interval=5s");
        if let (Some(pki), Some(key_pair)) = (pki, &key_pair) {
            command.arg("--client-cert-auth").arg("--trusted-ca-file").arg(&pki.ca);
            command.arg("--cert-file").arg(&key_pair.certificate).arg("--key-file").arg(&key_pair.key);
            command.arg(format!("--listen-metrics-urls=http://{address}:{METRICS_PORT}"));
        }
    })
}
