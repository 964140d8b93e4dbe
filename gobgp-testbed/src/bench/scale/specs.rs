//! vipcast's flags for a node that serves only Services.

use anyhow::Result;
use serde_json::json;

use crate::cluster::Cluster;
use crate::lab::{NODE_AS, Net};
use crate::parts::router::RouterKind;
use crate::parts::vipcast::VipcastSpec;

const POOL_NAME: &str = "kubevip";

/// The flags that both modes share. Add [`with_arp_election`] or [`with_bgp`].
pub(super) fn services_only(cluster: &Cluster, number: u8) -> Result<VipcastSpec> {
    let kubeconfig = cluster.kubeconfig(number)?;
    Ok(VipcastSpec::manager()
        .switch("services")
        .flag("nodeName", format!("n{number}"))
        .flag("k8sConfigPath", kubeconfig.display()))
}

/// ARP mode, in which one elected node announces each Service.
pub(super) fn with_arp_election(spec: VipcastSpec) -> VipcastSpec {
    spec.switch("arp").switch("servicesElection").flag("interface", Net::Data.device())
}

/// BGP mode, in which every node advertises every Service to BIRD.
pub(super) fn with_bgp(spec: VipcastSpec) -> VipcastSpec {
    spec.switch("bgp").flag("localAS", NODE_AS).plain_peer(RouterKind::Bird.address(), RouterKind::Bird.asn())
}

/// Creates a pool with this `range`, and makes the holder of the Services lease allocate from it.
pub(super) fn with_pool(cluster: &Cluster, number: u8, spec: VipcastSpec, range: &str) -> Result<VipcastSpec> {
    let pool = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": POOL_NAME}, "data": {"range-global": range},
    });
    cluster.api(number)?.create("/api/v1/namespaces/kube-system/configmaps", &pool)?;
    // kube-vip's ClusterRole allows neither the pool nor Events.
    let kubeconfig = cluster.admin_kubeconfig(number)?;
    Ok(spec.flag("servicesPool", POOL_NAME).flag("k8sConfigPath", kubeconfig.display()))
}
