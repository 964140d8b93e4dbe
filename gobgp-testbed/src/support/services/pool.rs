//! An address pool in a ConfigMap.

use anyhow::{Context, Result};
use serde_json::json;

use super::run_as_admin;
use crate::cluster::Cluster;
use crate::parts::api::Api;
use crate::parts::service::{POOL, POOL_NAME, Service};
use crate::wait::{self, TIMEOUT};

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

/// Waits for the Warning about `cause`, and runs the command that it offers to the administrator.
pub(crate) fn allow(cluster: &Cluster, service: &Service, cause: &str) -> Result<()> {
    let command = wait::until(&format!("a command in the Warning about {cause:?}"), TIMEOUT, || {
        let events = service.events()?;
        let warning = events.iter().find(|event| event.starts_with("Warning") && event.contains(cause));
        let (_, command) = warning.and_then(|text| text.split_once("run: ")).with_context(|| format!("{events:#?}"))?;
        Ok(command.to_owned())
    })?;
    run_as_admin(cluster, &command).map(drop)
}
