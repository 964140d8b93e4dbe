//! Builds the command line and environment of vipcast, the program under test, and starts it on a host.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Result;

use super::client_go::Timing;
use super::etcd::{ClientCredentials, Etcd};
use crate::host::Host;
use crate::lab::{management_address, node_numbers};
use crate::process::Process;
use crate::{heartbeats, paths};

/// The default port of the metrics endpoint.
pub(crate) const METRICS_PORT: u16 = 2112;
/// The port on which the nodes of a member election listen.
pub(crate) const MEMBER_PORT: u16 = 10000;
/// The switch that [`crate::site::Site::spec`] sets. Its value is part of its name, so `leaderElection` does not replace
/// it.
pub(crate) const NO_ELECTION_SWITCH: &str = "leaderElection=false";

/// The `multihop` setting of a BGP peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerDistance {
    /// The setting is off, so an eBGP peer must be directly connected.
    Direct,
    /// The peer may be several hops away.
    Multihop,
}

/// A builder for vipcast's command line and environment.
#[derive(Debug, Clone, Default)]
pub struct VipcastSpec {
    /// The subcommand.
    command: String,
    /// The value of each flag, by its name without dashes. A switch has no value.
    flags: BTreeMap<String, Option<String>>,
    /// The entries of `--bgppeers`.
    peers: Vec<String>,
    environment: BTreeMap<String, String>,
    /// The capabilities to drop, in the syntax of `setpriv --bounding-set`, such as `-net_raw`.
    dropped_capabilities: Vec<String>,
    /// The binary to run, or `None` for the build under test.
    program: Option<PathBuf>,
}

impl VipcastSpec {
    /// `vipcast manager` without any flag.
    #[must_use]
    pub fn manager() -> Self {
        Self { command: "manager".to_owned(), ..Self::default() }
    }

    /// `vipcast start` without any flag.
    #[must_use]
    pub fn start_command() -> Self {
        Self { command: "start".to_owned(), ..Self::default() }
    }

    /// The same arguments for `vipcast check`.
    #[must_use]
    pub fn check(mut self) -> Self {
        "check".clone_into(&mut self.command);
        self
    }

    /// Sets `--name value`, replacing an earlier value.
    #[must_use]
    pub fn flag(mut self, name: &str, value: impl ToString) -> Self {
        self.flags.insert(name.to_owned(), Some(value.to_string()));
        self
    }

    /// Sets `--name`.
    #[must_use]
    pub fn switch(mut self, name: &str) -> Self {
        self.flags.insert(name.to_owned(), None);
        self
    }

    pub(crate) fn has_flag(&self, name: &str) -> bool {
        self.flags.contains_key(name)
    }

    /// Removes a flag or switch.
    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        self.flags.remove(name);
        self
    }

    /// Adds a peer to `--bgppeers` as `address:AS:password:multihop`, with IPv6 addresses in brackets.
    #[must_use]
    pub fn peer(self, address: IpAddr, asn: u32, password: &str, distance: PeerDistance) -> Self {
        let multihop = distance == PeerDistance::Multihop;
        let address = match address {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => format!("[{address}]"),
        };
        self.peer_text(format!("{address}:{asn}:{password}:{multihop}"))
    }

    /// Adds a directly connected peer without a password.
    #[must_use]
    pub fn plain_peer(self, address: IpAddr, asn: u32) -> Self {
        self.peer(address, asn, "", PeerDistance::Direct)
    }

    /// Adds a directly connected peer with a TCP-MD5 password. An empty password turns TCP-MD5 off.
    #[must_use]
    pub fn md5_peer(self, address: IpAddr, asn: u32, password: &str) -> Self {
        self.peer(address, asn, password, PeerDistance::Direct)
    }

    /// Adds a peer to `--bgppeers`, in any syntax.
    #[must_use]
    pub fn peer_text(mut self, text: String) -> Self {
        self.peers.push(text);
        self
    }

    /// Sets the lease duration, the renew deadline and the retry period.
    pub(crate) fn lease_timing(self, timing: Timing) -> Self {
        self.flag("leaseDuration", timing.lease_duration_secs)
            .flag("leaseRenewDuration", timing.renew_deadline_secs)
            .flag("leaseRetry", timing.retry_period_secs)
    }

    /// Uses the etcd election, with lease timers of 5, 3 and 1 s.
    #[must_use]
    pub fn etcd_election(self, etcd: &Etcd) -> Self {
        let spec = self
            .without(NO_ELECTION_SWITCH)
            .switch("leaderElection")
            .flag("leaderElectionType", "etcd")
            .lease_timing(Timing::FAST)
            .flag("etcdEndpoints", etcd.endpoints());
        let Some(ClientCredentials { ca, key_pair }) = &etcd.credentials else { return spec };
        spec.flag("etcdCACert", ca.display())
            .flag("etcdCert", key_pair.certificate.display())
            .flag("etcdKey", key_pair.key.display())
    }

    /// Makes node `number` hold an election directly with the other two nodes, without Kubernetes or etcd.
    #[must_use]
    pub fn member_election(self, number: u8) -> Self {
        let remote_peers: Vec<String> = node_numbers().filter(|node| *node != number).map(member_peer).collect();
        let spec = self.without(NO_ELECTION_SWITCH).flag("leaderElectionType", "members");
        spec.flag("localPeer", member_peer(number)).flag("remotePeers", remote_peers.join(","))
    }

    /// Turns heartbeats off, so that a lease changes hands only by handover or expiry.
    #[must_use]
    pub fn lease_timer_only(self) -> Self {
        self.env(heartbeats::INTERVAL, 0)
    }

    /// Removes all peers.
    #[must_use]
    pub fn without_peers(mut self) -> Self {
        self.peers.clear();
        self
    }

    /// Sets an environment variable. The testbed's own environment is not inherited.
    #[must_use]
    pub fn env(mut self, name: &str, value: impl ToString) -> Self {
        self.environment.insert(name.to_owned(), value.to_string());
        self
    }

    /// Drops a capability, such as `net_raw`.
    #[must_use]
    pub fn drop_capability(mut self, capability: &str) -> Self {
        self.dropped_capabilities.push(format!("-{capability}"));
        self
    }

    /// Runs a build of vipcast other than the one under test.
    #[must_use]
    pub fn program(self, program: PathBuf) -> Self {
        Self { program: Some(program), ..self }
    }

    /// The command-line arguments, without the program name.
    #[must_use]
    pub fn args(&self) -> Vec<String> {
        let mut args = vec![self.command.clone()];
        for (name, value) in &self.flags {
            args.push(format!("--{name}"));
            args.extend(value.clone());
        }
        if !self.peers.is_empty() {
            args.extend(["--bgppeers".to_owned(), self.peers.join(",")]);
        }
        args
    }

    /// Starts vipcast on a host. Its log is `<host>-vipcast.log`.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn start(&self, host: &Host) -> Result<Process> {
        self.start_as("vipcast", host)
    }

    /// Starts vipcast under another name, to run a second instance on the same host.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn start_as(&self, name: &str, host: &Host) -> Result<Process> {
        let vipcast = match &self.program {
            Some(program) => program.clone(),
            None => paths::vipcast()?,
        };
        // `setpriv` drops the capabilities, and then becomes vipcast.
        let program = if self.dropped_capabilities.is_empty() { vipcast.clone() } else { PathBuf::from("setpriv") };
        host.spawn(name, &program, |command| {
            if !self.dropped_capabilities.is_empty() {
                command.arg(format!("--bounding-set={}", self.dropped_capabilities.join(","))).arg(&vipcast);
            }
            command.args(self.args()).env_clear().env("PATH", paths::SYSTEM_PATH);
            // All nodes share a file system, so each gets its own control socket by default.
            if !self.has_flag("controlSocket") {
                command.env("control_socket", socket(name, host));
            }
            command.envs(&self.environment);
        })
    }
}

/// A node as a member of the member election, in the form `name:address:port`.
pub(crate) fn member_peer(number: u8) -> String {
    format!("n{number}:{}:{MEMBER_PORT}", management_address(number))
}

/// The control socket of the vipcast of this name on a host.
#[must_use]
pub fn socket(name: &str, host: &Host) -> PathBuf {
    host.file(&format!("{name}.sock"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spec_builds_expected_arguments() {
        let spec = VipcastSpec::manager()
            .switch("bgp")
            .flag("localAS", 1)
            .flag("localAS", 65000)
            .switch("arp")
            .without("arp")
            .plain_peer(IpAddr::from([10, 77, 0, 1]), 65001)
            .peer("fd77::2".parse().unwrap(), 65002, "secret", PeerDistance::Multihop);
        let expected = [
            "manager",
            "--bgp",
            "--localAS",
            "65000",
            "--bgppeers",
            "10.77.0.1:65001::false,[fd77::2]:65002:secret:true",
        ];
        assert_eq!(spec.args(), expected);
    }
}
