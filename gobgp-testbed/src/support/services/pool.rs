//! An address pool in a ConfigMap.

use anyhow::Result;
use serde_json::json;

use crate::parts::api::Api;

/// The API path of the collection that holds the pool's ConfigMap.
pub(crate) const POOL: &str = "/api/v1/namespaces/kube-system/configmaps";
/// The name of that ConfigMap.
pub(crate) const POOL_NAME: &str = "kubevip";
/// The number of addresses in the pool of [`make_pool`].
pub(crate) const POOL_SIZE: u8 = 40;

/// Creates a pool of [`POOL_SIZE`] addresses.
pub(crate) fn make_pool(api: &Api) -> Result<()> {
    let config_map = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": POOL_NAME},
        "data": {"range-global": format!("10.90.1.1-10.90.1.{POOL_SIZE}")},
    });
    api.create(POOL, &config_map)
}
