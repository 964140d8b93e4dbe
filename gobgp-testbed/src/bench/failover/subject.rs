//! The programs under test and their configuration.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::lab::{NODE_AS, Net, VIP};
use crate::parts::outages::{self, Outages};
use crate::parts::router::Kind;
use crate::paths;

/// The hold time on both sides, in seconds.
pub(super) const HOLD: u16 = 9;

/// A program that accepts kube-vip's environment variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Subject {
    /// The name in the reports.
    pub name: String,
    pub program: PathBuf,
    /// Whether standby routes and BFD are enabled.
    pub standby: bool,
    /// Whether it is vipcast, which reports when it is ready for an early takeover.
    pub heartbeats: bool,
}

impl Subject {
    /// vipcast with and without standby routes.
    pub(super) fn vipcasts() -> Result<Vec<Self>> {
        let program = paths::vipcast()?;
        let variant =
            |name: &str, standby| Self { name: name.to_owned(), program: program.clone(), standby, heartbeats: true };
        Ok(vec![variant("vipcast", false), variant("vipcast with standby", true)])
    }

    /// The routers that it peers with.
    pub(super) fn routers(&self) -> &'static [Kind] {
        if self.standby { &[Kind::Bird, Kind::Frr] } else { &[Kind::Gobgpd, Kind::Bird, Kind::Frr] }
    }

    /// The kube-vip environment variables for this node.
    pub(super) fn environment(&self, number: u8, kubeconfig: &Path) -> Vec<(&'static str, String)> {
        let bfd = if self.standby { ":::179::true;50;50;3" } else { "::false" };
        let peer = |router: &Kind| format!("{}:{}{bfd}", router.address(), router.asn());
        let peers: Vec<String> = self.routers().iter().map(peer).collect();
        let mut environment = vec![
            ("vip_arp", "false".to_owned()),
            ("cp_enable", "true".to_owned()),
            ("bgp_enable", "true".to_owned()),
            ("address", VIP.to_string()),
            ("port", "6443".to_owned()),
            ("vip_interface", "lo".to_owned()),
            ("vip_subnet", "32".to_owned()),
            ("vip_nodename", format!("n{number}")),
            ("bgp_as", NODE_AS.to_string()),
            ("bgp_routerid", Net::Data.v4(10 + number).to_string()),
            ("bgp_peers", peers.join(",")),
            ("bgp_hold_time", HOLD.to_string()),
            ("bgp_keepalive_interval", (HOLD / 3).to_string()),
            ("vip_leaderelection", "true".to_owned()),
            ("vip_leaseduration", "5".to_owned()),
            ("vip_renewdeadline", "3".to_owned()),
            ("vip_retryperiod", "1".to_owned()),
            ("cp_namespace", "kube-system".to_owned()),
            ("k8s_config_file", kubeconfig.display().to_string()),
        ];
        if self.standby {
            environment.push(("bgp_standby", "true".to_owned()));
        }
        environment
    }

    /// The outages that `vipcast check` predicts for this configuration.
    pub(super) fn outages(&self) -> Result<Outages> {
        let mut command = Command::new(&self.program);
        let environment = self.environment(1, Path::new("/etc/kubernetes/admin.conf"));
        let output = command.args(["check", "--offline"]).env_clear().envs(environment).output()?;
        let stdout = String::from_utf8(output.stdout)?;
        ensure!(output.status.code() != Some(1), "vipcast check exited with {}:\n{stdout}", output.status);
        outages::parse(&stdout)
    }
}
