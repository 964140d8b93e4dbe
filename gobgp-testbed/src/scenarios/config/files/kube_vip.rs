//! Configuration files in the formats of three kube-vip versions.

use anyhow::{Context, Result};

use super::{SIMPLE_PASSWORD, start_routers, write_file};
use crate::events::event;
use crate::expect::{expect_not_logged, wait_equal};
use crate::lab::VIP;
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;
use crate::wait::TIMEOUT;

/// A file with the keys of kube-vip 0.1, plus the BGP keys that were added later.
fn raft_config() -> String {
    format!(
        "\
remotePeers:
- id: n2
  address: 10.77.0.12
  port: 10000
localPeer:
  id: n1
  address: 10.77.0.11
  port: 10000
vip: {VIP}
gratuitousARP: false
singleNode: true
startAsLeader: true
interface: lo
enableBGP: true
bgpConfig: {{as: 65000, routerID: 10.77.0.11}}
bgpPeers:
- '10.77.0.1:65001:{SIMPLE_PASSWORD}:false'
- '10.77.0.2:65002:{SIMPLE_PASSWORD}:false'
loadBalancers:
- name: Kubernetes Control Plane
  type: tcp
  port: 6443
  bindToVip: false
  backends:
  - {{port: 6444, address: 10.77.0.11}}
"
    )
}

/// A file as `kube-vip sample config` has printed it since 0.1.5, with the Go field names as keys.
fn pascal_case_config() -> String {
    format!(
        "\
AddPeersAsBackends: false
EnableBGP: yes
EnableControlPane: true
VIP: {VIP}
VIPCIDR: \"32\"
Interface: lo
EnableLeaderElection: false
BGPConfig:
  AS: 65000
  RouterID: 10.77.0.12
  Peers:
  - Address: 10.77.0.1
    AS: 65001
    Password: {SIMPLE_PASSWORD}
  - Address: 10.77.0.2
    AS: 65002
    Password: {SIMPLE_PASSWORD}
"
    )
}

/// A file with the keys of current kube-vip, in JSON.
fn json_config() -> String {
    format!(
        r#"{{
	"enableBGP": true, "enableControlPlane": true, "address": "{VIP}", "interface": "lo",
	"bgpConfig": {{"as": 65000, "routerID": "10.77.0.13", "holdTime": 9, "keepaliveInterval": 3, "peers": [
		{{"address": "10.77.0.1", "as": 65001, "port": 179, "password": "{SIMPLE_PASSWORD}", "multiHop": false}},
		{{"address": "10.77.0.2", "as": 65002, "password": "{SIMPLE_PASSWORD}", "bfdEnabled": false}}
	]}}
}}"#
    )
}

/// How a file is passed to vipcast.
enum Source {
    /// `start --config`.
    Flag,
    /// The `config_file` variable, which kube-vip itself reads too late.
    Variable,
}

/// A configuration file for one node.
struct KubeVipFile {
    name: &'static str,
    text: String,
    source: Source,
}

/// Each node reads the file of another kube-vip version, and all three advertise the VIP.
pub(crate) fn kube_vip_formats(site: &mut Site) -> Result<()> {
    let routers = start_routers(site, SIMPLE_PASSWORD)?;
    let mut vipcasts = Vec::new();
    let files = [
        KubeVipFile { name: "vip.yaml", text: raft_config(), source: Source::Flag },
        KubeVipFile { name: "config.yaml", text: pascal_case_config(), source: Source::Flag },
        KubeVipFile { name: "config.json", text: json_config(), source: Source::Variable },
    ];
    for (number, KubeVipFile { name, text, source }) in (1..).zip(files) {
        let path = write_file(site.node(number)?, name, &text)?;
        let spec = match source {
            Source::Flag => VipcastSpec::start_command().flag("config", path.display()),
            Source::Variable => VipcastSpec::manager().env("config_file", path.display()),
        };

        // A site has no API server to check.
        vipcasts.push(site.vipcast(number, &spec.env("control_plane_health_check_address", "off"))?);
    }

    for router in &routers {
        wait_equal(router, &[1, 2, 3])?;
    }
    for vipcast in &vipcasts {
        expect_not_logged(vipcast, &[SIMPLE_PASSWORD])?;
    }

    // The Raft file sets `singleNode`, which causes a warning, and configures a load balancer.
    let raft_vipcast = vipcasts.first().context("no vipcast")?;
    raft_vipcast.wait_log(&event("config_warning").field_has("option", "singleNode"), TIMEOUT)?;
    raft_vipcast.wait_log(&event("balancer_listening"), TIMEOUT)?;
    Ok(())
}
