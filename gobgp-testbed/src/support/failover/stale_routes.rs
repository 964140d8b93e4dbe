//! Leaves a stale route on a fabric, and observes it from the spine and from every rack.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::client::Client;
use super::racks::Racks;
use crate::clock;
use crate::cluster::Cluster;
use crate::fabric::Layout;
use crate::nodes::Fault;
use crate::parts::router::Origin;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

pub(crate) const ORDINARY: Layout = Layout { has_ordinary_policy: true, ..Layout::THREE_RACKS };

/// The clients of one address.
pub(crate) struct Clients {
    address: IpAddr,
    behind_spine: Client,
    /// The client in the rack of each node, from n1 on.
    in_racks: Vec<Client>,
}

impl Clients {
    pub(crate) fn start(cluster: &Cluster, racks: &Racks, address: IpAddr) -> Result<Self> {
        let mut in_racks = Vec::new();
        for node in racks.fabric.layout.nodes() {
            let client = Client::on_host(racks.fabric.leaf_of(node).host().clone(), address)?;
            client.wait_owner()?;
            in_racks.push(client);
        }
        Ok(Self { address, behind_spine: Client::routed_to(&cluster.site, address)?, in_racks })
    }

    /// Checks the outage since `from` outside the rack of the `failed` node, and that one successor has all traffic.
    pub(crate) fn expect_fast_elsewhere(&self, label: &str, failed: u8, from: Duration, bound: Duration) -> Result<()> {
        let takeover = self.behind_spine.wait_takeover(failed, from)?;
        let in_other_racks = (1..).zip(&self.in_racks).filter(|(node, _)| *node != failed);
        let places = in_other_racks.map(|(node, client)| (format!("in the rack of n{node}"), client));
        for (place, client) in places.chain([("behind the spine".to_owned(), &self.behind_spine)]) {
            let label = format!("{label}, {} {place}", self.address);
            client.expect_outage_below(&label, from, bound)?;
            client.expect_only(&label, takeover.node, takeover.at)?;
        }
        Ok(())
    }

    pub(crate) fn expect_own_rack_below(&self, label: &str, failed: u8, from: Duration, bound: Duration) -> Result<()> {
        let client = self.in_racks.get(usize::from(failed) - 1).context("no such rack")?;
        client.expect_outage_below(&format!("{label}, {} in its own rack", self.address), from, bound)
    }
}

/// Waits until the leader's route has reached the whole fabric with the attributes that leave a successor all its margin.
pub(crate) fn wait_at_rest(racks: &Racks, cluster: &Cluster) -> Result<u8> {
    let leader = racks.wait_ready(cluster)?;
    wait::until("the ORIGIN INCOMPLETE at the spine", TIMEOUT, || {
        let best = racks.fabric.spine.best(PREFIX)?.context("no route")?;
        ensure!(best.origin == Origin::Incomplete, "it has {best:?}");
        Ok(leader)
    })
}

/// Returns when the power was lost.
pub(crate) fn power_off(cluster: &Cluster, racks: &Racks, node: u8) -> Result<Duration> {
    let from = clock::now();
    racks.fixture.nodes.inject(&cluster.site, node, Fault::PowerLoss)?;
    Ok(from)
}
