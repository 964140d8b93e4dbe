//! An etcd that authenticates its users by their client certificates, and authorizes them by role.

use std::net::Ipv4Addr;

use anyhow::Result;

use super::member::{format_initial_cluster, spawn};
use super::{CLIENT_USER, ClientCredentials, ETCDCTL, Etcd, MemberHost, START_TIMEOUT};
use crate::host::capture;
use crate::parts::pki::Pki;
use crate::paths;

/// The TLS port of `--listen-client-http-urls`, which serves no gRPC.
const HTTPS_PORT: u16 = 2382;
/// The plain-text port of `--listen-client-http-urls`.
const HTTP_PORT: u16 = 2383;

impl Etcd {
    /// Starts one member with a gRPC-only client port, as k3s does, and enables authentication. The client
    /// certificate's user has the role `client`, without permissions.
    ///
    /// # Errors
    /// If etcd does not start or rejects a command.
    pub fn start_with_auth(member_host: MemberHost, pki: &Pki) -> Result<Self> {
        let (_, address) = member_host;
        // Debian's etcd lacks `--listen-client-http-urls`, so this uses the one that was built from source.
        let program = paths::cached("etcd")?;

        let initial_cluster = format_initial_cluster(std::slice::from_ref(&member_host));
        let http_flag = format!("--listen-client-http-urls={}", Self::http_only_endpoints(address).join(","));
        let members = vec![spawn(&program, &[&http_flag], &member_host, &initial_cluster, Some(pki))?];
        let credentials = Some(ClientCredentials::issue(pki)?);
        let etcd = Self { member_hosts: vec![member_host], credentials, members };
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
}
