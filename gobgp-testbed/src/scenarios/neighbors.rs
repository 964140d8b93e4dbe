//! Scenarios 71: ARP mode with both address families, address conflicts and interface changes.

mod announcements;
mod check;
mod conflicts;
mod dual_stack;
mod links;
mod with_bgp;

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

pub(super) use with_bgp::ArpAndBgp;

use super::control::Control;
use super::{Area, Run, Scenario, Tags};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lan::{self, Lan, Speaker, vip6};
use crate::paths;

/// Scenarios for address conflicts and interface changes.
pub(super) const NEIGHBORS: &[Scenario] = &[
    Scenario {
        name: "71-lan-both-families",
        description: "dual-stack ARP mode: start-up, status, check and a handover without packet loss",
        tags: Tags::quick(Area::Arp),
        run: Run::Cluster(dual_stack::both_families),
    },
    Scenario {
        name: "71-lan-unknown-host",
        description: "address conflict on a new cluster: `check` warns, no leader takes the VIP, and the other host is \
             reported",
        tags: Tags::full(Area::Arp),
        run: Run::Cluster(conflicts::unknown_host),
    },
    Scenario {
        name: "71-lan-taken",
        description: "with --arpTakeAddress one node takes the VIP despite the conflict",
        tags: Tags::full(Area::Arp),
        run: Run::Cluster(conflicts::take_address),
    },
    Scenario {
        name: "71-lan-single",
        description: "--arp --singleNode yields to a conflicting host, then sends gratuitous ARP on the matching \
             interface, and again on link-up",
        tags: Tags::full(Area::Arp),
        run: Run::Site(announcements::single_node),
    },
    Scenario {
        name: "71-lan-arp-disabled",
        description: "a leader without NET_RAW hands over to a node that can send gratuitous ARP",
        tags: Tags::full(Area::Arp),
        run: Run::Cluster(announcements::arp_disabled),
    },
    Scenario {
        name: "71-lan-arp-partly-disabled",
        description: "a leader whose firewall drops neighbor advertisements logs it once and hands over",
        tags: Tags::full(Area::Arp),
        run: Run::Cluster(announcements::arp_partly_disabled),
    },
    Scenario {
        name: "71-lan-address-conflict",
        description: "an IPv4 or IPv6 conflict on an owned VIP is reported, and the address is defended immediately",
        tags: Tags::full(Area::Arp),
        run: Run::Cluster(conflicts::address_conflict),
    },
    Scenario {
        name: "71-lan-interface-recreated",
        description: "the VIP recovers after the LAN interface is recreated",
        tags: Tags::full(Area::Arp),
        run: Run::Cluster(links::interface_recreated),
    },
    Scenario {
        name: "71-lan-bridge",
        description: "a VIP with the LAN's prefix length on a bridge over the uplink",
        tags: Tags::full(Area::Arp),
        run: Run::Cluster(links::bridge),
    },
    Scenario {
        name: "71-lan-vlan-on-bond",
        description: "a VIP on a VLAN over a bridge and bond (Debian kernel) survives the loss of one link; loss of \
             all links is detected",
        tags: Tags::full(Area::Arp).needs_machine(),
        run: Run::Cluster(links::vlan_on_bond),
    },
    Scenario {
        name: "71-lan-drained",
        description: "draining the leader loses no ping; `check` on each node reports the VIP's owner",
        tags: Tags::full(Area::Arp),
        run: Run::Cluster(check::drained),
    },
    Scenario {
        name: "71-lan-and-bgp",
        description: "--arp and --bgp follow the same leader; a leader with only BGP connectivity keeps the VIP until \
             another node is healthy",
        tags: Tags::full(Area::Arp),
        run: Run::Cluster(with_bgp::same_leader),
    },
];

const PING_INTERVAL: Duration = Duration::from_millis(10);

/// Starts all three nodes in ARP mode, with these variables added to their environment.
fn start_nodes<'a>(cluster: &'a mut Cluster, extra_environment: Vec<(&'static str, String)>) -> Result<Lan<'a>> {
    Lan::start(cluster, Speaker::Vipcast(paths::vipcast()?), extra_environment)
}

/// The value of `--address` for a VIP in each family.
fn dual_stack_vips() -> String {
    format!("{},{}", lan::vip(), vip6())
}

/// Returns a field of the only VIP in `vipcast status --json`.
pub(super) fn vip_status(node: &Host, field: &str) -> Result<Value> {
    let output = Control::of(node).run(&["status", "--json"])?;
    let document: Value = serde_json::from_str(&output.out)?;
    document.pointer(&format!("/vips/0/{field}")).cloned().with_context(|| format!("no {field} in {document:#}"))
}

/// The MAC address by which vipcast must name the host with this number on the data network.
pub(super) fn lan_mac(host_number: u8) -> String {
    format!("02:00:00:00:4d:{host_number:02x}")
}
