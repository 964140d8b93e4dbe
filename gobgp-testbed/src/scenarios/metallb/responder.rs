//! L2 addresses are answered by the process and never bound, with kube-proxy and a pod behind them.

use anyhow::Result;
use serde_json::json;

use crate::cluster::Cluster;
use crate::parts::egress::{EGRESS, wait_sources};
use crate::paths;
use crate::support::metallb::responder::{Fixture, WEB, WEB6, expect_clean_kernels};

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let mut fixture = Fixture::start(cluster, &paths::vipcast()?)?;
    expect_clean_kernels(cluster)?;
    fixture.check_hidden_listeners(cluster)?;
    fixture.check_macvlan(cluster)?;
    fixture.check_deleted_pool(cluster)?;
    fixture.check_kill(cluster)?;
    fixture.check_freeze(cluster)?;
    fixture.check_bare_lan(cluster)?;

    fixture.web.patch(&json!({"metadata": {"annotations": {EGRESS: "true"}}}))?;
    wait_sources(&fixture.pod, [WEB.into(), WEB6.into()])?;
    fixture.check_floating_address(cluster)
}
