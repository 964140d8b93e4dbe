//! Starts nodes in ARP mode, with one address family or both.

use anyhow::Result;

use crate::cluster::Cluster;
use crate::lan::{self, Lan, Speaker, vip6};
use crate::paths;

/// Starts all three nodes in ARP mode, with these variables added to their environment.
pub(super) fn start_nodes<'a>(
    cluster: &'a mut Cluster,
    extra_environment: Vec<(&'static str, String)>,
) -> Result<Lan<'a>> {
    Lan::start(cluster, Speaker::Vipcast(paths::vipcast()?), extra_environment)
}

/// The value of `--address` for a VIP in each family.
pub(super) fn dual_stack_vips() -> String {
    format!("{},{}", lan::vip(), vip6())
}
