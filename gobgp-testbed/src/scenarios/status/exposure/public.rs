//! `--publicStatus` shows the names to every client.

use std::net::SocketAddr;

use anyhow::{Result, ensure};

use super::{POOL_HOST, SERVICES_PORT, get, tenant_spec, urls, wait_page, with_tenant};
use crate::cluster::Cluster;
use crate::expect::neighbor_host;
use crate::support::services::lan_address;
use crate::support::services::observe::wait_bound_on;

pub(crate) fn public_status(cluster: &mut Cluster) -> Result<()> {
    with_tenant(cluster, |cluster| {
        let client = neighbor_host(&mut cluster.site)?;
        let spec = tenant_spec(cluster, 1)?.switch("publicStatus").switch("onlyAllowTrafficServicePorts=false");
        cluster.site.vipcast(1, &spec)?;
        for url in ["/", "/status", "/metrics"].into_iter().flat_map(urls) {
            wait_page(&client, &url, &["private-refused", "range-default"])?;
        }

        // The option does not open the VIPs.
        let vip = lan_address(POOL_HOST);
        wait_bound_on(cluster, vip, &[1])?;
        let result = get(&client, &format!("http://{}/healthz", SocketAddr::new(vip, SERVICES_PORT)));
        ensure!(result.is_err(), "{vip} answers: {result:?}");
        Ok(())
    })
}
