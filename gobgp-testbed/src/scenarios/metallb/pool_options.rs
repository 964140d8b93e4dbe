//! MetalLB's pools that consist of a node's address, or follow an IPv6 prefix.

use anyhow::Result;
use serde_json::json;

use crate::cluster::Cluster;
use crate::lab::management_address;
use crate::parts::metallb::{Crds, Installation, object};
use crate::support::services::mistakes::RUNNING_NODES;
use crate::support::services::pool_options::{Source, run};

pub(super) fn with_objects(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = cluster.api(1)?;
    api.apply(&object("IPAddressPool", "lan", json!({"addresses": [format!("{}/32", management_address(1))]})))?;
    api.apply(&object("L2Advertisement", "lan", json!({})))?;
    for number in RUNNING_NODES {
        let spec = installation.spec(cluster, number)?;
        cluster.site.vipcast(number, &spec)?;
    }
    run(cluster, &api, Source::Objects)
}
