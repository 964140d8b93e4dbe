//! Scenario 51: kube-vip and native configuration files, per-node overrides, special characters in passwords, and error
//! locations.

use std::path::PathBuf;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::TIMEOUT;
use super::expect::{expect_not_logged, external, wait_equal, wait_paths};
use super::{Run, Scenario};
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::{Net, VIP, node_address};
use crate::parts::router::{Conf, Kind, Neighbor, Path, Router};
use crate::parts::vipcast::Spec;
use crate::site::{PREFIX, Site};

pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "51-files-of-kube-vip",
        description: "unmodified files from three kube-vip versions (two for `start -c`) establish MD5 sessions with \
             two routers",
        run: Run::Site(kube_vip_formats),
    },
    Scenario {
        name: "51-files-native",
        description: "one file for three nodes, with a per-node VIP and community, and passwords containing commas and \
             colons",
        run: Run::Site(native_format),
    },
    Scenario {
        name: "51-files-by-rack",
        description: "one file selects router and AS by rack label; an unlabelled node waits",
        run: Run::Cluster(by_rack),
    },
    Scenario {
        name: "51-files-errors",
        description: "all errors in a file are reported together with line, column and key; no password is printed and \
             nothing starts",
        run: Run::Site(config_errors),
    },
];

/// A password that kube-vip's command-line syntax cannot express.
const PASSWORD: &str = "a,b:c;d e%f";
/// A password without special characters.
const SIMPLE_PASSWORD: &str = "Sesame";
const NODES: &str = "/api/v1/nodes";
/// The label that names a node's rack.
const RACK_LABEL: &str = "topology.kubernetes.io/rack";
/// The VIP of the third node.
const OTHER_VIP: &str = "10.88.0.41";

/// Starts gobgpd and BIRD, which expect this password from the nodes.
fn routers(site: &mut Site, password: &str) -> Result<Vec<Rc<Router>>> {
    let mut routers = Vec::new();
    for kind in [Kind::Gobgpd, Kind::Bird] {
        let mut conf = Conf::new(kind);
        for neighbor in &mut conf.neighbors {
            neighbor.password = Some(password.to_owned());
        }
        routers.push(site.router(kind, conf)?);
    }
    Ok(routers)
}

/// Writes a file on a node.
fn write(node: &Host, name: &str, text: &str) -> Result<PathBuf> {
    let path = node.file(name);
    std::fs::write(&path, text).with_context(|| format!("failed to write {}", path.display()))?;
    Ok(path)
}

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

fn kube_vip_formats(site: &mut Site) -> Result<()> {
    let routers = routers(site, SIMPLE_PASSWORD)?;
    let mut vipcasts = Vec::new();
    let files = [
        (1, "vip.yaml", raft_config(), Source::Flag),
        (2, "config.yaml", pascal_case_config(), Source::Flag),
        (3, "config.json", json_config(), Source::Variable),
    ];
    for (number, name, text, source) in files {
        let path = write(site.node(number)?, name, &text)?;
        let spec = match source {
            Source::Flag => Spec::start_command().flag("config", path.display()),
            Source::Variable => Spec::manager().env("config_file", path.display()),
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

    let first = vipcasts.first().context("no vipcast")?;
    first.wait_log(&event("config_warning").field_has("option", "singleNode"), TIMEOUT)?;
    first.wait_log(&event("balancer_listening"), TIMEOUT)?;
    Ok(())
}

fn native_config() -> String {
    format!(
        "\
apiVersion: vipcast.io/v1alpha1
kind: Config
vips: [{VIP}]
interface: lo
health: {{enabled: false}}
bgp:
  localAS: 65000
  holdTimeSeconds: 9
  keepaliveSeconds: 3
  peerDefaults:
    password: \"{PASSWORD}\"
  peers:
  - {{address: 10.77.0.1, as: 65001, description: \"leaf 1, rack 2; left\"}}
  - {{address: 10.77.0.2, as: \"65002\"}}
overrides:
- nodes: [N3]
  vips: [{{address: {OTHER_VIP}, communities: [\"65000:3\", no-peer]}}]
- nodes: [n9]
  bgp: {{localAS: 65009}}
"
    )
}

fn native_format(site: &mut Site) -> Result<()> {
    let routers = routers(site, PASSWORD)?;
    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let path = write(site.node(number)?, "vipcast.conf", &native_config())?;
        let spec = Spec::manager().flag("config-file", path.display()).env("vip_nodename", format!("n{number}"));
        vipcasts.push(site.vipcast(number, &spec.env("bgp_routerid", Net::Data.v4(10 + number)))?);
    }

    for router in &routers {
        wait_equal(router, &[1, 2])?;
        let communities = ["65000:3", "65535:65284"].map(str::to_owned).into_iter().collect();
        let route = Path { prefix: format!("{OTHER_VIP}/32"), communities, ..external(node_address(3), None) };
        wait_paths(router, &format!("{OTHER_VIP}/32"), &[route])?;
    }

    for vipcast in &vipcasts {
        expect_not_logged(vipcast, &[PASSWORD])?;
        vipcast.wait_log(&event("session_state").field("description", "leaf 1, rack 2; left"), TIMEOUT)?;
    }

    // n3 is now known to be advertising, so this shows that its override replaced the default VIP.
    for router in &routers {
        let mut next_hops: Vec<_> = router.paths(PREFIX)?.iter().map(|path| path.next_hop).collect();
        next_hops.sort();
        ensure!(next_hops == [node_address(1), node_address(2)], "{} has {VIP} via {next_hops:?}", router.kind());
    }
    Ok(())
}

fn rack_config() -> String {
    format!(
        "\
apiVersion: vipcast.io/v1alpha1
kind: Config
vips: [{VIP}]
interface: lo
health: {{enabled: false}}
bgp: {{localAS: 65000, holdTimeSeconds: 9}}
overrides:
- nodeSelector: {{{RACK_LABEL}: r1}}
  bgp: {{peers: [{{address: 10.77.0.1, as: 65001}}]}}
- nodeSelector: {{{RACK_LABEL}: r2}}
  bgp: {{localAS: 65100, peers: [{{address: 10.77.0.2, as: 65002}}]}}
"
    )
}

fn by_rack(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let neighbors = vec![Neighbor { asn: 65100, ..Neighbor::new(node_address(2)) }];
    let bird = cluster.site.router(Kind::Bird, Conf { neighbors, ..Conf::new(Kind::Bird) })?;
    let mut vipcasts = Vec::new();
    for number in 1..=2 {
        let path = write(cluster.site.node(number)?, "vipcast.yaml", &rack_config())?;
        let spec = Spec::manager()
            .flag("config-file", path.display())
            .flag("nodeName", format!("n{number}"))
            .flag("k8sConfigPath", cluster.kubeconfig(number)?.display());
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    for vipcast in &vipcasts {
        vipcast.wait_log(&event("startup_waiting"), TIMEOUT)?;
    }

    for (name, rack) in [("n1", "r1"), ("n2", "r2")] {
        let node =
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {RACK_LABEL: rack}}});
        cluster.api(3)?.create(NODES, &node)?;
    }

    let outcome = wait_paths(&gobgpd, PREFIX, &[external(node_address(1), None)])
        .and_then(|()| wait_paths(&bird, PREFIX, &[Path { as_path: vec![65100], ..external(node_address(2), None) }]));

    // Delete the Nodes even if a route is missing, so that they do not affect later scenarios.
    for name in ["n1", "n2"] {
        cluster.api(3)?.delete(&format!("{NODES}/{name}"))?;
    }
    outcome
}

struct InvalidFile {
    name: &'static str,
    text: String,
    /// In the output, each error follows the file's path.
    errors: Vec<&'static str>,
}

/// Valid YAML with unknown keys and invalid values.
fn config_with_schema_errors() -> String {
    format!(
        "\
apiVersion: vipcast.io/v1alpha1
kind: Config
vips: [10.88.0.400]
bgp:
  localAs: 1
  routerID: 0.0.0.0
  peers:
  - {{address: 10.77.0.1, as: 0, passwrod: {SIMPLE_PASSWORD}}}
  - {{address: 10.77.0.2:65002:{SIMPLE_PASSWORD}, as: 65002}}
election: {{leaseDurationSeconds: 3, renewDeadlineSeconds: 3}}
"
    )
}

fn invalid_files() -> Vec<InvalidFile> {
    vec![
        InvalidFile {
            name: "a.yaml",
            text: "vips: [10.88.0.40\n".to_owned(),
            errors: vec![":1:7: is not YAML: unclosed bracket '['"],
        },
        InvalidFile {
            name: "b.json",
            text: "{\n  \"vip\": \"10.88.0.40\",\n}".to_owned(),
            errors: vec![":3:1: is not JSON: key must be a string"],
        },
        InvalidFile {
            name: "c.yaml",
            text: format!(
                "enableBGP: true\nenableBGP: false\npassword: {SIMPLE_PASSWORD}\npassword: {SIMPLE_PASSWORD}\n"
            ),
            errors: vec![
                ":2:1: the key enableBGP appears twice, first in line 1",
                ":4:1: the key password appears twice, first in line 3",
            ],
        },
        InvalidFile {
            name: "d.yaml",
            text: config_with_schema_errors(),
            errors: vec![
                ":5:3 bgp.localAs: unknown key; did you mean localAS?",
                ":8:30 bgp.peers[0].as: \"0\" is not valid; expected a number, 1 to 4294967295",
                ":8:33 bgp.peers[0].passwrod: unknown key; did you mean password?",
                ":3:8 vips[0]: \"10.88.0.400\" is not an IP address; expected a value such as 10.0.0.40 or \
                 2001:db8::40",
                ":9:15 bgp.peers[1].address: is not an IP address (not shown); host names are not supported",
                ":10:59 election.renewDeadlineSeconds: 3 s is not shorter than the 3 s of FILE:10:34 \
                 election.leaseDurationSeconds: the leader would announce after its lease expires",
                ":6:13 bgp.routerID: \"0.0.0.0\" is not a BGP Identifier; expected an IPv4 address other than 0.0.0.0",
            ],
        },
    ]
}

fn config_errors(site: &mut Site) -> Result<()> {
    let node = site.node(1)?.clone();
    for InvalidFile { name, text, errors } in invalid_files() {
        let path = write(&node, name, &text)?;
        let shown = path.display().to_string();
        let mut lines: Vec<String> =
            errors.iter().map(|line| format!("vipcast: {shown}{}", line.replace("FILE", &shown))).collect();
        let count = if lines.len() == 1 { "1 error".to_owned() } else { format!("{} errors", lines.len()) };
        lines.push(format!("vipcast: {count} in the configuration, nothing was changed; see vipcast help manager"));
        expect_rejected(&node, &Spec::manager().flag("config-file", shown), &lines)?;
    }

    let absent = node.file("absent.yaml").display().to_string();
    let text = format!(
        "vipcast: --config-file (config_file): {absent:?} cannot be read: file not found; a hostPath must exist and \
         be mounted"
    );
    let count = "vipcast: 1 error in the configuration, nothing was changed; see vipcast help manager".to_owned();
    expect_rejected(&node, &Spec::manager().flag("config-file", absent), &[text, count])
}

/// Runs vipcast and checks that it exits with 1 after printing exactly `expected`.
fn expect_rejected(node: &Host, spec: &Spec, expected: &[String]) -> Result<()> {
    let process = spec.start_as("mistake", node)?;
    let status = process.wait_exit(TIMEOUT).with_context(|| format!("{:?}", spec.args()))?;
    let output = process.output();
    ensure!(status.code() == Some(1), "{:?} exited with {status}:\n{output}", spec.args());
    let lines: Vec<&str> = output.lines().collect();
    ensure!(lines == expected, "{:?} printed\n{output}\ninstead of\n{}", spec.args(), expected.join("\n"));
    ensure!(!output.contains(SIMPLE_PASSWORD), "a password is in\n{output}");
    Ok(())
}
