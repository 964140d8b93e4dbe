//! Serves Services like those of Cilium's Gateway, with the generated permissions and CRDs like MetalLB 0.14's.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::{expect_not_denied, policy_local, wait_warning};
use crate::lab::{NODE_AS, node_address, node_numbers};
use crate::parts::api::Api;
use crate::parts::metallb::{Crds, Installation, collection, object};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{SLICES, Service};
use crate::wait::{self, TIMEOUT};

const ANY_NODE: &str = "vipcast.io/announce-from-any-node";
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let mut installation = Installation::new(cluster, Crds::Metallb)?;
    let api = cluster.api(1)?;
    downgrade_crds(&api)?;
    let peer = json!({"myASN": NODE_AS, "peerASN": bird.kind().asn(), "peerAddress": bird.kind().address()});
    api.apply(&object("BGPPeer", "router", peer))?;
    api.apply(&object("IPAddressPool", "lan", json!({"addresses": ["10.77.0.100/31"]})))?;
    api.apply(&object("L2Advertisement", "all", json!({})))?;
    api.apply(&object("BGPAdvertisement", "all", json!({})))?;

    let writes_before = pool_status_writes(cluster)?;
    let spec = installation.spec(cluster, 1)?;
    let vipcast = cluster.site.vipcast(1, &spec)?;

    let mut gateways = Vec::new();
    for (name, prefix) in [("first", "10.77.0.100/32"), ("second", "10.77.0.101/32")] {
        let gateway = create_gateway(&api, name)?;
        wait_warning(|| gateway.events(), ANY_NODE)?;
        ensure!(bird.paths(prefix)?.is_empty(), "{prefix} is advertised without the annotation");

        gateway.patch(&json!({"metadata": {"annotations": {ANY_NODE: "true"}}}))?;
        gateways.push(gateway);
        bird.wait_best(prefix, node_address(1), TIMEOUT)?;
        wait::until("a ServiceL2Status for each Service", TIMEOUT, || {
            let statuses = api.list(&collection("servicel2statuses"))?;
            ensure!(statuses.len() == gateways.len(), "the objects are {statuses:?}");
            Ok(())
        })?;
    }

    // The first write has shown that the pool's status holds nothing.
    let writes = pool_status_writes(cluster)? - writes_before;
    ensure!(writes == 1, "the pool's status was written {writes} times");
    expect_not_denied(&vipcast)?;
    vipcast.terminate(TIMEOUT)?;
    gateways.iter().try_for_each(Service::delete)
}

/// The requests for the status of a pool that all API servers have handled.
fn pool_status_writes(cluster: &Cluster) -> Result<u64> {
    let series = ["apiserver_request_total{", r#"resource="ipaddresspools""#, r#"subresource="status""#];
    node_numbers().map(|number| cluster.api(number)?.metric::<u64>(&series)).sum()
}

/// Removes ServiceBGPStatus and the fields of a pool's status.
fn downgrade_crds(api: &Api) -> Result<()> {
    let path = "/spec/versions/0/schema/openAPIV3Schema/properties/status";
    let patch = json!([{"op": "replace", "path": path, "value": {"type": "object"}}]);
    api.patch(&format!("{CRDS}/ipaddresspools.metallb.io"), &patch)?;
    api.delete(&format!("{CRDS}/servicebgpstatuses.metallb.io"))?;
    wait::until("ServiceBGPStatus to be gone", TIMEOUT, || {
        ensure!(api.list(&collection("servicebgpstatuses")).is_err(), "it is still served");
        Ok(())
    })
}

/// A Service with policy Local whose only endpoint is a placeholder.
fn create_gateway(api: &Api, name: &str) -> Result<Service> {
    let metadata = json!({"name": name, "labels": {"kubernetes.io/service-name": name}});
    let endpoints = json!([{"addresses": ["192.0.2.192"], "conditions": {"ready": true}}]);
    api.create(SLICES, &json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}))?;
    Service::create(api, name, &[], &policy_local())
}
