//! Anonymous metrics name a Service only in the series of its election.

use anyhow::{Result, ensure};

use super::{SERVICES_PORT, expect_no_names, get, tenant_spec, urls, wait_page, with_tenant};
use crate::cluster::Cluster;
use crate::expect::neighbor_host;
use crate::wait::TIMEOUT;

/// The start of the series of one Service's election.
const ELECTION: &str = r#"kube_vip_service_election_loops{name="private-a",namespace="default"}"#;

pub(crate) fn anonymous_metrics(cluster: &mut Cluster) -> Result<()> {
    with_tenant(cluster, |cluster| {
        let client = neighbor_host(&mut cluster.site)?;
        let node = cluster.site.node(1)?.clone();
        let spec = tenant_spec(cluster, 1)?;
        let vipcast = cluster.site.vipcast(1, &spec)?;

        let named = [
            ELECTION,
            r#"kube_vip_active_services{namespace="default"} 1"#,
            r#"errors_total{name="private-refused""#,
            r#"vipcast_pool_addresses_assigned{family="IPv4",pool="range-default"} 1"#,
        ];
        wait_page(&node, &format!("http://127.0.0.1:{SERVICES_PORT}/metrics"), &named)?;
        expect_no_names(&client, "/metrics")?;

        // Alerts and dashboards keep their series.
        let [url, _] = urls("/metrics");
        let unnamed = [
            "kube_vip_active_services 1",
            r#"kube_vip_service_reconcile_errors_total{reason="invalid_config"}"#,
            r#"vipcast_pool_addresses_assigned{family="IPv4",pool="hidden-1"} 1"#,
            r#"vipcast_lease_term{lease="kube-system/plndr-svcs-lock"}"#,
            "vipcast_virtual_ip_served{",
        ];
        wait_page(&client, &url, &unnamed)?;
        vipcast.terminate(TIMEOUT)?;

        cluster.site.vipcast(1, &spec.switch("servicesElection"))?;
        wait_page(&client, &url, &[ELECTION, "vipcast_pool_addresses{"])?;
        let page = get(&client, &url)?;
        ensure!(!page.contains("range-default"), "the metrics are {page}");
        Ok(())
    })
}
