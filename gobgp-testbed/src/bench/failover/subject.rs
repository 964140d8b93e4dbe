//! The programs under test and their configuration.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::parts::client_go::Timing;
use crate::parts::kubevip::{self, Environment, variable};
use crate::parts::outages::{self, Outages};
use crate::parts::router::RouterKind;
use crate::paths;

/// The hold time on both sides, in seconds.
pub(super) const HOLD: u16 = 9;
/// A third of the hold time, as RFC 4271 §10 suggests.
const KEEPALIVE_INTERVAL: u16 = HOLD / 3;
/// The exit code of `vipcast check` for an invalid configuration.
const EXIT_INVALID_CONFIG: i32 = 1;
/// The fields that follow a peer's address and AS in `bgp_peers`: no password, and not multihop.
const PLAIN_PEER_OPTIONS: &str = "::false";
/// Like [`PLAIN_PEER_OPTIONS`], with port 179 and BFD at 50 ms × 3.
const BFD_PEER_OPTIONS: &str = ":::179::true;50;50;3";

/// A program under test. It accepts kube-vip's environment variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Subject {
    /// The name in the reports.
    pub name: String,
    pub program: PathBuf,
    /// Whether the followers advertise the VIP too, with less preferred routes. BFD is then on, so that a router
    /// switches to one of them as soon as the leader's session fails.
    pub has_standby_routes: bool,
    /// The step of the AS-path fence, if it is on.
    pub path_fence: Option<u8>,
    /// Whether it is vipcast, which reports when it is ready for an early takeover.
    pub has_heartbeats: bool,
}

impl Subject {
    /// vipcast with and without standby routes.
    pub(super) fn vipcasts() -> Result<Vec<Self>> {
        let program = paths::vipcast()?;
        let plain = Self {
            name: "vipcast".to_owned(),
            program,
            has_standby_routes: false,
            path_fence: None,
            has_heartbeats: true,
        };
        let with_standby = Self { name: "vipcast with standby".to_owned(), has_standby_routes: true, ..plain.clone() };
        Ok(vec![plain, with_standby])
    }

    /// vipcast with the AS-path fence, which makes a difference only across racks.
    pub(super) fn with_path_fence(&self) -> Self {
        Self { name: "vipcast with the AS-path fence".to_owned(), path_fence: Some(3), ..self.clone() }
    }

    /// The routers that it peers with. A subject with standby routes uses BFD, which the testbed lacks for gobgpd.
    pub(super) fn routers(&self) -> &'static [RouterKind] {
        if self.has_standby_routes {
            &[RouterKind::Bird, RouterKind::Frr]
        } else {
            &[RouterKind::Gobgpd, RouterKind::Bird, RouterKind::Frr]
        }
    }

    /// The variables for announcing the VIP from this node, in addition to [`kubevip::control_plane_variables`].
    pub(super) fn settings(&self, number: u8) -> Environment {
        let options = if self.has_standby_routes { BFD_PEER_OPTIONS } else { PLAIN_PEER_OPTIONS };
        let mut peers = Vec::new();
        for router in self.routers() {
            peers.push(format!("{}:{}{options}", router.address(), router.asn()));
        }

        let mut environment = kubevip::bgp_variables(number, &peers.join(","));
        environment.extend(kubevip::lease_variables(Timing::FAST));
        environment.extend([
            variable("vip_arp", "false"),
            variable("bgp_hold_time", HOLD),
            variable("bgp_keepalive_interval", KEEPALIVE_INTERVAL),
        ]);
        if self.has_standby_routes {
            environment.push(variable("bgp_standby", "true"));
        }
        environment.extend(self.path_fence.map(|step| variable("bgp_as_path_fence", step)));
        environment
    }

    /// The outages that `vipcast check` predicts for this configuration.
    pub(super) fn outages(&self) -> Result<Outages> {
        // All nodes have the same timers, so any node will do.
        let node = 1;
        let mut environment = kubevip::control_plane_variables(node, Path::new("/etc/kubernetes/admin.conf"));
        environment.extend(self.settings(node));

        let mut command = Command::new(&self.program);
        command.args(["check", "--offline"]).env_clear().envs(environment);
        let output = command.output()?;
        let stdout = String::from_utf8(output.stdout)?;
        // Other findings do not affect the table.
        ensure!(
            output.status.code() != Some(EXIT_INVALID_CONFIG),
            "vipcast check exited with {}:\n{stdout}",
            output.status
        );
        outages::parse(&stdout)
    }
}
