//! vipcast next to the node's own addresses, its routing daemons, and other instances with the same node name.

mod address_order;
mod local_daemon;
mod other_speaker;
mod racks;
mod shared_lease;

use anyhow::{Result, ensure};

use super::preflight::inspect;
use super::{Area, Run, Scenario, TIMEOUT, Tags};
use crate::lab::{self, node_address, node_numbers};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};

pub(super) const COEXISTENCE: &[Scenario] = &[
    Scenario {
        name: "03-node-address-first",
        description: "the node's IPv4 address stays first after an upgrade and after it is re-added; the VIP is never \
             a source",
        tags: Tags::full(Area::Addresses),
        run: Run::Site(address_order::ipv4_order),
    },
    Scenario {
        name: "03-node-address-first-ipv6",
        description: "on an IPv6-only node the VIP is bound on lo, and a neighbor still resolves it",
        tags: Tags::full(Area::Addresses),
        run: Run::Site(address_order::ipv6_order),
    },
    Scenario {
        name: "03-interface-altname",
        description: "short and long altnames work as --interface and as the BGP source interface",
        tags: Tags::full(Area::Addresses),
        run: Run::Site(altnames),
    },
    Scenario {
        name: "07-local-daemon",
        description: "docs/configure/routers.md: a BIRD on the node receives both VIPs over 127.0.0.1 or ::1 and \
                      passes them to the router",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(local_daemon::over_loopback),
    },
    Scenario {
        name: "07-shared-peer-list",
        description: "peers that never come up leave the VIP up; a lost session does not, and returns promptly with \
             its router",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(racks::shared_peer_list),
    },
    Scenario {
        name: "07-beside-cni",
        description: "vipcast and `check` leave a CNI's sessions with FRR and BIRD alone, whichever starts first, and \
             name the remedy",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(other_speaker::beside_a_cni),
    },
    Scenario {
        name: "07-beside-predecessor",
        description: "a second vipcast leaves the first one's sessions alone, and connects as soon as that has gone",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(other_speaker::beside_a_predecessor),
    },
    Scenario {
        name: "08-shared-lease",
        description: "IPv4 and IPv6 pods share a lease and hand over together; a second host with the same node name \
             stays passive",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(shared_lease::run),
    },
];

/// The node under test.
const NODE: u8 = 1;

/// An altname is an alternative name of an interface. Two nodes each get one for their uplink, and vipcast must accept
/// it wherever it takes an interface.
///
/// One altname is within the 15-byte limit of primary names, and one is beyond it.
fn altnames(site: &mut Site) -> Result<()> {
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
