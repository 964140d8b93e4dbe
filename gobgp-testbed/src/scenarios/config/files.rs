//! Scenario 51: configuration files. This module covers vipcast's own format, with per-node overrides and special
//! characters in passwords.

pub(super) mod errors;
pub(super) mod kube_vip;

use std::path::PathBuf;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{expect_not_logged, external, start_md5_router, wait_equal, wait_paths};
use crate::host::Host;
use crate::lab::{VIP, node_address, node_ipv4, node_numbers};
use crate::parts::api::NODES;
use crate::parts::router::{BgpPath, Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::site::{PREFIX, Site};
use crate::wait::TIMEOUT;

/// A password that kube-vip's command-line syntax cannot express.
const PASSWORD: &str = "a,b:c;d e%f";
/// A password without special characters.
const SIMPLE_PASSWORD: &str = "Sesame";
/// The label that names a node's rack.
const RACK_LABEL: &str = "topology.kubernetes.io/rack";
/// The AS of the nodes in the rack `r2`.
const SECOND_RACK_AS: u32 = 65100;
/// The nodes in the racks `r1` and `r2`.
const FIRST_RACK_NODE: u8 = 1;
const SECOND_RACK_NODE: u8 = 2;
/// The nodes that no override in [`native_config`] names.
const DEFAULT_NODES: [u8; 2] = [1, 2];
/// The node that has an override, and its VIP.
const OVERRIDDEN_NODE: u8 = 3;
const OTHER_VIP: &str = "10.88.0.41";

/// The well-known community `no-peer` as routers show it.
const NO_PEER_COMMUNITY: &str = "65535:65284";

/// Starts gobgpd and BIRD, which expect this password from the nodes.
fn start_routers(site: &mut Site, password: &str) -> Result<Vec<Rc<Router>>> {
    Ok(vec![start_md5_router(site, RouterKind::Gobgpd, password)?, start_md5_router(site, RouterKind::Bird, password)?])
}

/// Writes a file on a node.
fn write_file(node: &Host, name: &str, text: &str) -> Result<PathBuf> {
    let path = node.file(name);
    std::fs::write(&path, text).with_context(|| format!("failed to write {}", path.display()))?;
    Ok(path)
}

/// One file for all nodes. The override for n3 spells its name in upper case, and the one for n9 applies to no node.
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

/// n1 and n2 advertise the default VIP, and n3 the one from its override.
pub(super) fn native_format(site: &mut Site) -> Result<()> {
    let routers = start_routers(site, PASSWORD)?;
    let mut vipcasts = Vec::new();
    for number in node_numbers() {
        let path = write_file(site.node(number)?, "vipcast.conf", &native_config())?;
        let spec = VipcastSpec::manager().flag("config-file", path.display()).env("vip_nodename", format!("n{number}"));
        vipcasts.push(site.vipcast(number, &spec.env("bgp_routerid", node_ipv4(number)))?);
    }

    for router in &routers {
        wait_equal(router, &DEFAULT_NODES)?;
        let communities = ["65000:3", NO_PEER_COMMUNITY].map(str::to_owned).into_iter().collect();
        let prefix = format!("{OTHER_VIP}/32");
        let route = BgpPath { prefix: prefix.clone(), communities, ..external(node_address(OVERRIDDEN_NODE), None) };
        wait_paths(router, &prefix, &[route])?;
    }

    // The description keeps its separators, and the password stays out of the log.
    for vipcast in &vipcasts {
        expect_not_logged(vipcast, &[PASSWORD])?;
        vipcast.wait_log(&event("session_state").field("description", "leaf 1, rack 2; left"), TIMEOUT)?;
    }

    // n3 is now known to be advertising, so this shows that its override replaced the default VIP.
    for router in &routers {
        let mut next_hops: Vec<_> = router.paths(PREFIX)?.iter().map(|path| path.next_hop).collect();
        next_hops.sort();
        ensure!(next_hops == DEFAULT_NODES.map(node_address), "{} has {VIP} via {next_hops:?}", router.kind());
    }
    Ok(())
}

/// A file whose only peers are in overrides that select Nodes by rack.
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
  bgp: {{localAS: {SECOND_RACK_AS}, peers: [{{address: 10.77.0.2, as: 65002}}]}}
"
    )
}

/// Both nodes wait until their Node has a rack label, and then peer with that rack's router.
pub(super) fn by_rack(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let neighbors = vec![Neighbor { asn: SECOND_RACK_AS, ..Neighbor::new(node_address(SECOND_RACK_NODE)) }];
    let bird =
        cluster.site.router(RouterKind::Bird, RouterConfig { neighbors, ..RouterConfig::new(RouterKind::Bird) })?;
    let mut vipcasts = Vec::new();
    for number in [FIRST_RACK_NODE, SECOND_RACK_NODE] {
        let path = write_file(cluster.site.node(number)?, "vipcast.yaml", &rack_config())?;
        let spec = VipcastSpec::manager()
            .flag("config-file", path.display())
            .flag("nodeName", format!("n{number}"))
            .flag("k8sConfigPath", cluster.kubeconfig(number)?.display());
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    // Without its Node, a node cannot tell which override applies.
    for vipcast in &vipcasts {
        vipcast.wait_log(&event("startup_waiting"), TIMEOUT)?;
    }

    for (name, rack) in [("n1", "r1"), ("n2", "r2")] {
        let node =
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {RACK_LABEL: rack}}});
        cluster.api(3)?.create(NODES, &node)?;
    }

    let outcome = wait_rack_routes(&gobgpd, &bird);

    // Delete the Nodes even if a route is missing, so that they do not affect later scenarios.
    for name in ["n1", "n2"] {
        cluster.api(3)?.delete(&format!("{NODES}/{name}"))?;
    }
    outcome
}

/// Waits until each rack's router has only the route of its own node, with that rack's AS.
fn wait_rack_routes(first_router: &Router, second_router: &Router) -> Result<()> {
    wait_paths(first_router, PREFIX, &[external(node_address(FIRST_RACK_NODE), None)])?;
    let path = BgpPath { as_path: vec![SECOND_RACK_AS], ..external(node_address(SECOND_RACK_NODE), None) };
    wait_paths(second_router, PREFIX, &[path])
}
