//! Announcing a VIP by ARP and NDP: failover, address conflicts and interface changes.

mod announcements;
mod check;
mod conflicts;
mod dual_stack;
mod failover;
mod fixture;
mod heartbeats;
mod late_link;
mod links;
mod renewal;
mod second_link;
mod with_bgp;

use super::{Run, Scenario, Tags};
use crate::lan::Failure;

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "70-lan-stopped",
        description: "SIGTERM on the leader loses no ping at 500 per second, on the LAN or behind a router; no traffic \
             returns",
        tags: Tags::full().exclusive(),
        run: Run::Cluster(|cluster| failover::run(cluster, Failure::Stopped, failover::MAX_SHUTDOWN_OUTAGE)),
    },
    Scenario {
        name: "70-lan-killed",
        description: "SIGKILL on the leader: the address expires in its kernel before another node binds it",
        tags: Tags::gate().one_per_cpu(),
        run: Run::Cluster(|cluster| failover::run(cluster, Failure::Killed, failover::MAX_OUTAGE)),
    },
    Scenario {
        name: "70-lan-frozen",
        description: "the leader is frozen for 12 s: the address expires and the resumed process does not reclaim it",
        tags: Tags::gate().one_per_cpu(),
        run: Run::Cluster(|cluster| failover::run(cluster, Failure::Frozen, failover::MAX_OUTAGE)),
    },
    Scenario {
        name: "70-lan-resumed",
        description: "the leader keeps serving the VIP through a 2 s freeze and an immediate restart after SIGKILL",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(failover::resumed),
    },
    Scenario {
        name: "70-lan-api-lost",
        description: "a leader partitioned from the API releases the VIP before another node takes over",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(|cluster| failover::run(cluster, Failure::ApiLost, failover::MAX_OUTAGE)),
    },
    Scenario {
        name: "70-lan-no-carrier",
        description: "carrier loss on the leader with the API reachable: another node takes over immediately",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(|cluster| failover::run(cluster, Failure::NoCarrier, failover::MAX_OUTAGE)),
    },
    Scenario {
        name: "70-lan-server-dead",
        description: "the leader's API server hangs: another node takes over and no ping is lost",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(|cluster| failover::run(cluster, Failure::ServerDead, failover::MAX_OUTAGE)),
    },
    Scenario {
        name: "70-lan-server-killed",
        description: "the leader's API server is killed: another node takes over and no ping is lost",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(|cluster| failover::run(cluster, Failure::ServerKilled, failover::MAX_OUTAGE)),
    },
    Scenario {
        name: "70-lan-power-loss",
        description: "the leader's node fails: a successor takes over before the lease expires",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(|cluster| failover::run(cluster, Failure::PowerLoss, failover::MAX_POWER_LOSS_OUTAGE)),
    },
    Scenario {
        name: "70-lan-renewal-fails",
        description: "a leader without file descriptors hands over once its address has expired, but not after one \
             failed renewal",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(renewal::on_the_leader),
    },
    Scenario {
        name: "70-lan-renewal-fails-everywhere",
        description: "the Lease settles if no node has file descriptors, and the VIP returns with them",
        tags: Tags::full(),
        run: Run::Cluster(renewal::on_all_nodes),
    },
    Scenario {
        name: "70-lan-renewal-fails-services",
        description: "Services leave an owner without file descriptors, whether or not they share a lifetime",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(renewal::services),
    },
    Scenario {
        name: "71-lan-both-families",
        description: "dual-stack ARP mode: start-up, status, check and a handover without packet loss",
        tags: Tags::quick(),
        run: Run::Cluster(dual_stack::both_families),
    },
    Scenario {
        name: "71-lan-unknown-host",
        description: "address conflict on a new cluster: `check` warns, no leader takes the VIP, and the other host is \
             reported",
        tags: Tags::full(),
        run: Run::Cluster(conflicts::unknown_host),
    },
    Scenario {
        name: "71-lan-taken",
        description: "with --arpTakeAddress one node takes the VIP despite the conflict",
        tags: Tags::full(),
        run: Run::Cluster(conflicts::take_address),
    },
    Scenario {
        name: "71-lan-single",
        description: "--arp --singleNode yields to a conflicting host, then sends gratuitous ARP on the matching \
             interface, and again on link-up",
        tags: Tags::full(),
        run: Run::Site(announcements::single_node),
    },
    Scenario {
        name: "71-lan-arp-disabled",
        description: "a leader without NET_RAW hands over to a node that can send gratuitous ARP",
        tags: Tags::full(),
        run: Run::Cluster(announcements::arp_disabled),
    },
    Scenario {
        name: "71-lan-arp-partly-disabled",
        description: "a leader whose firewall drops neighbor advertisements logs it once and hands over",
        tags: Tags::full(),
        run: Run::Cluster(announcements::arp_partly_disabled),
    },
    Scenario {
        name: "71-lan-address-conflict",
        description: "an IPv4 or IPv6 conflict on an owned VIP is reported, and the address is defended immediately",
        tags: Tags::full(),
        run: Run::Cluster(conflicts::address_conflict),
    },
    Scenario {
        name: "71-lan-interface-recreated",
        description: "the VIP recovers after the LAN interface is recreated",
        tags: Tags::full(),
        run: Run::Cluster(links::interface_recreated),
    },
    Scenario {
        name: "71-lan-bridge",
        description: "a VIP with the LAN's prefix length on a bridge over the uplink",
        tags: Tags::full(),
        run: Run::Cluster(links::bridge),
    },
    Scenario {
        name: "71-lan-vlan-on-bond",
        description: "a VIP on a VLAN over a bridge and bond (Debian kernel) survives the loss of one link; loss of \
             all links is detected",
        tags: Tags::full().needs_machine(),
        run: Run::Cluster(links::vlan_on_bond),
    },
    Scenario {
        name: "71-lan-wifi-scan",
        description: "a VIP on simulated Wi-Fi (Debian kernel) is announced after a scan, and with a new MAC address",
        tags: Tags::full().needs_machine(),
        run: Run::Site(links::wifi_scan),
    },
    Scenario {
        name: "71-lan-two-networks",
        description: "Services leave a link without heartbeats that drops all frames, and stay if others fail",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(|cluster| heartbeats::restoring(cluster, second_link::two_networks)),
    },
    Scenario {
        name: "71-lan-two-networks-upgrade",
        description: "Services leave such a link beside the latest release, which coordinates and takes them",
        tags: Tags::full().one_per_cpu().needs_release(),
        run: Run::Cluster(|cluster| heartbeats::restoring(cluster, second_link::beside_release)),
    },
    Scenario {
        name: "71-lan-no-default-route",
        description: "an unbound address leaves such a link on a node that has started without a default route",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(|cluster| heartbeats::restoring(cluster, second_link::no_default_route)),
    },
    Scenario {
        name: "71-lan-late-route",
        description: "without --interface, a node that starts before its better default route changes to that link",
        tags: Tags::full(),
        run: Run::Cluster(|cluster| heartbeats::restoring(cluster, heartbeats::late_route)),
    },
    Scenario {
        name: "71-lan-loopback",
        description: "in ARP mode on lo, the status advises neither an address nor a firewall rule",
        tags: Tags::full(),
        run: Run::Cluster(heartbeats::loopback),
    },
    Scenario {
        name: "71-lan-late-ipv4",
        description: "a leader that starts before its IPv4 address has come moves its heartbeats to it",
        tags: Tags::full(),
        run: Run::Cluster(|cluster| heartbeats::restoring(cluster, heartbeats::late_ipv4_on_leader)),
    },
    Scenario {
        name: "71-lan-late-ipv4-followers",
        description: "followers that start before their IPv4 address has come move their heartbeats to it",
        tags: Tags::full(),
        run: Run::Cluster(|cluster| heartbeats::restoring(cluster, heartbeats::late_ipv4_on_followers)),
    },
    Scenario {
        name: "71-lan-late-ipv4-pair",
        description: "a leader and its successor keep IPv6 for heartbeats until no Lease relies on it",
        tags: Tags::full(),
        run: Run::Cluster(|cluster| heartbeats::restoring(cluster, heartbeats::late_ipv4_on_pair)),
    },
    Scenario {
        name: "71-lan-late-link",
        description: "without --interface, nodes that start before the LAN's link has its address change to that link",
        tags: Tags::full(),
        run: Run::Cluster(|cluster| heartbeats::restoring(cluster, late_link::run)),
    },
    Scenario {
        name: "71-lan-partial-ipv6",
        description: "an IPv6 VIP keeps its heartbeats if only some nodes get an IPv6 address",
        tags: Tags::full(),
        run: Run::Cluster(|cluster| heartbeats::restoring(cluster, heartbeats::partial_ipv6)),
    },
    Scenario {
        name: "71-lan-drained",
        description: "draining the leader loses no ping; `check` on each node reports the VIP's owner",
        tags: Tags::full(),
        run: Run::Cluster(check::drained),
    },
    Scenario {
        name: "71-lan-and-bgp",
        description: "--arp and --bgp follow the same leader; a leader with only BGP connectivity keeps the VIP until \
             another node is healthy",
        tags: Tags::full(),
        run: Run::Cluster(with_bgp::same_leader),
    },
];
