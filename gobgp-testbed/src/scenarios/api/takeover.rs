//! Early takeover when the leader fails together with its API server.

use anyhow::Result;

use crate::cluster::Cluster;
use crate::events::event;
use crate::heartbeats::Role;
use crate::lab::{Net, management_address, node_numbers};
use crate::lan;
use crate::nodes::Fault;
use crate::parts::apiserver::PORT;
use crate::support::failover::client::LanHost;
use crate::support::failover::fixture::{FailoverFixture, run_failovers};
use crate::support::failover::setups;
use crate::wait::TIMEOUT;

/// All nodes use the leader's API server, so the successors' connections go silent with it.
pub(super) fn with_api_server(cluster: &mut Cluster) -> Result<()> {
    const LEADER: u8 = 1;
    cluster.wait_all_servers_listed()?;
    let client = setups::control_plane_client(&mut cluster.site, LanHost::FIRST)?;
    let mut fixture = FailoverFixture::start(&mut cluster.site, Role::Leader, Vec::new())?;
    for number in node_numbers() {
        let spec = cluster.lan_spec(number, Net::Data.device())?.flag("address", lan::vip());
        // Nothing listens at this port, so the node has no local API server to prefer or to check.
        let spec = spec.flag("port", PORT + 1).flag("controlPlaneHealthCheckAddress", "off");
        let spec = spec.flag("k8sConfigPath", cluster.kubeconfig(LEADER)?.display());
        fixture.nodes.start(&mut cluster.site, number, spec)?;
        let discovery = event("api_endpoints").field_has("endpoints", management_address(LEADER + 1));
        fixture.nodes.vipcast(number)?.wait_log(&discovery, TIMEOUT)?;
        cluster.wait_holder(cluster.site.node(LEADER)?.name(), TIMEOUT)?;
    }
    run_failovers(&mut cluster.site, fixture, client, &[Fault::PowerLoss])
}
