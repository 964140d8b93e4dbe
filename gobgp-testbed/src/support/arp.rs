//! Reads the status of an ARP VIP, and starts nodes that announce one VIP by both ARP and BGP.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use super::control::Control;
use crate::cluster::Cluster;
use crate::expect::{VIP_ADDRESS, neighbor_host};
use crate::host::Host;
use crate::lab::{Net, VIP};
use crate::parts::probe::Probe;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::wait::TIMEOUT;

pub(crate) const PING_INTERVAL: Duration = Duration::from_millis(10);

/// Returns a field of the only VIP in `vipcast status --json`.
pub(crate) fn vip_status(node: &Host, field: &str) -> Result<Value> {
    let output = Control::of(node).run(&["status", "--json"])?;
    let document: Value = serde_json::from_str(&output.out)?;
    document.pointer(&format!("/vips/0/{field}")).cloned().with_context(|| format!("no {field} in {document:#}"))
}

/// The MAC address by which vipcast must name the host with this number on the data network.
pub(crate) fn lan_mac(host_number: u8) -> String {
    format!("02:00:00:00:4d:{host_number:02x}")
}

/// n1 as the leader and n2 as a follower, both with ARP and BGP.
pub(crate) struct ArpAndBgp {
    pub(crate) gobgpd: Rc<Router>,
    pub(crate) vipcasts: Vec<Rc<Process>>,
    /// Pings the VIP from the LAN.
    pub(crate) probe: Probe,
}

impl ArpAndBgp {
    pub(crate) fn start(cluster: &mut Cluster) -> Result<Self> {
        let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
        let neighbor = neighbor_host(&mut cluster.site)?;
        // The VIP lies outside the LAN's subnet, so the neighbor needs a route to send ARP requests for it.
        neighbor.ip(&format!("route replace {VIP}/32 dev {}", Net::Data.device()))?;

        let mut vipcasts = Vec::new();
        for number in 1..=2 {
            let spec = arp_and_bgp_spec(cluster, number, &gobgpd)?;
            vipcasts.push(cluster.site.vipcast(number, &spec)?);
            // n1 takes the Lease before n2 starts.
            cluster.wait_holder("n1", TIMEOUT)?;
        }

        let probe = Probe::start(&neighbor, VIP_ADDRESS, PING_INTERVAL)?;
        Ok(Self { gobgpd, vipcasts, probe })
    }
}

/// Configures a node that announces by both ARP and BGP.
pub(crate) fn arp_and_bgp_spec(cluster: &Cluster, number: u8, router: &Router) -> Result<VipcastSpec> {
    Ok(cluster.spec(number, &[router])?.switch("arp").flag("interface", Net::Data.device()))
}
