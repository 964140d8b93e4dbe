//! L2 addresses of MetalLB's pools during an upgrade.

use anyhow::Result;

use crate::cluster::Cluster;
use crate::parts::release;
use crate::support::metallb::responder::{Fixture, WEB, expect_clean_kernels, expect_no_outage};
use crate::support::metallb::wait_l2_owner;
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

pub(super) fn upgrade(cluster: &mut Cluster) -> Result<()> {
    let previous = release::program()?;
    let mut fixture = Fixture::start(cluster, &previous)?;

    let probe = fixture.connect(WEB.into())?;
    let from = clock::now();
    // The first process is replaced without a handover.
    let owner = wait_l2_owner(&fixture.observer, WEB)?;
    fixture.vipcast(owner)?.kill();
    fixture.start_vipcast(cluster, owner, &paths::vipcast()?)?;
    fixture.roll(cluster, &paths::vipcast()?)?;
    wait::until("the nodes to have no address or filter", TIMEOUT, || expect_clean_kernels(cluster))?;
    fixture.roll(cluster, &previous)?;
    expect_no_outage("upgrade and rollback", &probe, from)?;

    fixture.web.delete()?;
    fixture.vipcasts.iter().flatten().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))?;
    wait::until("the nodes to have no address or filter", TIMEOUT, || expect_clean_kernels(cluster))
}
