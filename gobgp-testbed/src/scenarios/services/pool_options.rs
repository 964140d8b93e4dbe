//! Pools in a ConfigMap that consist of a node's address, or follow an IPv6 prefix.

use anyhow::Result;
use serde_json::json;

use crate::cluster::Cluster;
use crate::parts::service::{POOL, POOL_NAME};
use crate::support::services::mistakes::RUNNING_NODES;
use crate::support::services::pool_options::{Source, run};
use crate::support::services::{create_nodes, lan_spec};

pub(super) fn with_config_map(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    create_nodes(&api)?;
    let data = json!({"allow-share-global": "true"});
    api.create(POOL, &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": POOL_NAME}, "data": data}))?;
    for number in RUNNING_NODES {
        let spec = lan_spec(cluster, number)?.flag("servicesPool", POOL_NAME);
        cluster.site.vipcast(number, &spec)?;
    }
    run(cluster, &api, Source::ConfigMap)
}
