//! A peer's configured MED takes precedence over the fence.

use anyhow::Result;

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{external, fence, wait_paths};
use crate::lab::node_address;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::PREFIX;
use crate::wait::TIMEOUT;

/// The only node that runs vipcast.
const NODE: u8 = 1;
const NODE_NAME: &str = "n1";

/// With an election, a configured MED replaces the fencing MED for that peer only. That is the operator's choice,
/// and causes no warning.
pub(super) fn under_a_lease(cluster: &mut Cluster) -> Result<()> {
    const MED: u32 = 5;
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let option = format!("{};med={MED}", RouterKind::Gobgpd.address());
    let spec = cluster.spec(NODE, &[&gobgpd, &bird])?.flag("bgpPeerOptions", option);
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    cluster.wait_holder(NODE_NAME, TIMEOUT)?;

    wait_paths(&gobgpd, PREFIX, &[external(node_address(NODE), Some(MED))])?;
    wait_paths(&bird, PREFIX, &[external(node_address(NODE), Some(fence(cluster)?.med))])?;
    vipcast.never_logged(&event("config_warning").field_has("option", "--bgpPeerOptions"))
}
