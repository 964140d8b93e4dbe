//! Alternative names of an interface.

use anyhow::{Result, ensure};

use crate::lab::{self, node_address, node_numbers};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::support::preflight::inspect;
use crate::wait::TIMEOUT;

/// An altname is an alternative name of an interface. Two nodes each get one for their uplink, and vipcast must accept
/// it wherever it takes an interface.
///
/// One altname is within the 15-byte limit of primary names, and one is beyond it.
pub(super) fn altnames(site: &mut Site) -> Result<()> {
    let router = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    for (number, name) in node_numbers().zip(["enp0s3", "uplink-with-a-long-altname"]) {
        let node = site.node(number)?.clone();
        node.ip(&format!("link property add dev data0 altname {name}"))?;

        let spec = site.spec(number, &[&router]).flag("interface", name).flag("sourceIF", name);
        let vipcast = site.vipcast(number, &spec)?;
        let route_result = router.wait_best(PREFIX, node_address(number), TIMEOUT);
        let unnumbered_spec = spec.clone().without_peers().peer_text(format!("unnumbered:{name}"));
        let inspection = inspect(&node, &unnumbered_spec);

        // Remove the altname before any result is checked, so that a failure does not affect later scenarios.
        node.ip(&format!("link property del dev data0 altname {name}"))?;
        route_result?;

        let findings = inspection?.checks;
        // `check` reports on the kernel only if the configuration is valid.
        ensure!(findings.contains_key("kernel"), "the configuration was rejected: {findings:#?}");
        let is_missing = findings.values().any(|finding| finding.text.contains("does not exist"));
        ensure!(!is_missing, "the altname is not found: {findings:#?}");
        node.expect_bound("data0", lab::VIP.into())?;
        vipcast.terminate(TIMEOUT)?;
    }
    Ok(())
}
