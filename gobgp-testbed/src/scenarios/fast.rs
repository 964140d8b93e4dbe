//! Scenarios 72, 73, 75 and 76: early takeover by heartbeats, holdover during an API outage, failover on a routed
//! fabric, and events that must move nothing.

mod blips;
mod client;
mod degraded;
mod fabric_upgrade;
mod false_alarms;
mod fixture;
mod holdover;
mod leaf_restart;
mod linux_defaults;
mod no_failover;
mod racks;
mod setups;
mod shared;
mod stale_routes;
mod status;
mod steady;
mod takeover;
mod upgrade;

use self::fabric_upgrade::Fence;
use super::{Area, Run, Scenario, Tags};
use crate::parts::release::Release;
use crate::parts::router::RouterKind;

pub(super) const FAST: &[Scenario] = &[
    Scenario {
        name: "72-fast-bgp",
        description: "dual-stack BGP: early takeover after SIGKILL, power loss, a silent link, inbound loss and loss \
             of the leader's address",
        tags: Tags::gate(Area::Failover).one_per_cpu(),
        run: Run::Cluster(takeover::bgp),
    },
    Scenario {
        name: "72-fast-arp",
        description: "dual-stack ARP: early takeover after power loss, a silent link and loss of the leader's address; \
             a leader that returns after 1.5 s does not answer",
        // Dual ownership is measured in milliseconds.
        tags: Tags::full(Area::Failover).exclusive(),
        run: Run::Cluster(takeover::arp),
    },
    Scenario {
        name: "72-defaults-bgp",
        description: "dual-stack BGP with FRR 10 and a distribution's sysctls: the router boots, its interface flaps, \
             and the leader hands over, loses power and reboots",
        tags: Tags::full(Area::Failover).one_per_cpu().needs_current_routers(),
        run: Run::Cluster(linux_defaults::bgp),
    },
    Scenario {
        name: "72-defaults-arp",
        description: "the same in ARP mode; a VIP in another subnet works once the node has an address there",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(linux_defaults::arp),
    },
    Scenario {
        name: "72-fast-with-api-server",
        description: "early takeover after a power loss of the leader, whose API server the successors use",
        tags: Tags::full(Area::Api).one_per_cpu(),
        run: Run::Cluster(takeover::with_api_server),
    },
    Scenario {
        name: "72-fast-services",
        description: "early takeover of a Service, in ARP mode and by BGP with --servicesElection",
        // Dual ownership is measured in milliseconds.
        tags: Tags::full(Area::Failover).exclusive(),
        run: Run::Cluster(takeover::services),
    },
    Scenario {
        name: "72-fast-shared-faults",
        description: "an elected Service stays on its node when the only router restarts, and when the API servers do",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(shared::run),
    },
    Scenario {
        name: "72-fast-stores",
        description: "early takeover with the member election, and with etcd and heartbeats over IPv6",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Site(takeover::stores),
    },
    Scenario {
        name: "72-fast-false-alarms",
        description: "BGP, ARP and a Service: only the first of four pauses of 0.7 s interrupts the address",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(false_alarms::run),
    },
    Scenario {
        name: "72-fast-degraded",
        description: "the leader hands over when one of two routers drops its session; its successor does so without a \
             dwell time when its API server dies",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(degraded::run),
    },
    Scenario {
        name: "72-fast-steady",
        description: "BGP and ARP: nothing moves with a follower's dead link, 5% loss, saturated CPUs, datagrams from \
             an unknown host, a firewall that drops heartbeats, or no followers",
        tags: Tags::full(Area::Failover).causes_stalls(),
        run: Run::Cluster(steady::run),
    },
    Scenario {
        name: "72-fast-upgrade",
        description: "BGP: a rolling upgrade from baa83df and the rollback lose no traffic, and its \
             leader is not preempted",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Format2),
        run: Run::Cluster(upgrade::run),
    },
    Scenario {
        name: "73-holdover-arp",
        description: "a Service and a preserved control-plane VIP survive 20 s of frozen etcd; a successor replaces a \
             Service owner that dies during an outage",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(holdover::arp),
    },
    Scenario {
        name: "73-holdover-bgp",
        description: "an elected Service survives frozen etcd while the control-plane VIP is withdrawn; at 15/10/2, \
             nothing moves after a 7 s freeze",
        tags: Tags::gate(Area::Failover).one_per_cpu(),
        run: Run::Cluster(holdover::bgp),
    },
    Scenario {
        name: "75-fabric-power-loss",
        description: "three racks with ordinary policies, iBGP in each rack, or one AS per node: a power loss costs \
             under 1 s, five times in a row",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(racks::power_loss),
    },
    Scenario {
        name: "75-fabric-power-loss-ten",
        description: "ten power losses, each 8 s after the last node's return, cost under 1 s: on one router by default, \
             and in three racks with the ORIGIN fence",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(stale_routes::ten_power_losses),
    },
    Scenario {
        name: "75-fabric-default-fence",
        description: "FRR with damping and the README's flags: the ORIGIN stays IGP, four planned restarts suppress \
             nothing, and the status has advice",
        tags: Tags::full(Area::Fencing).one_per_cpu(),
        run: Run::Cluster(stale_routes::default_fence),
    },
    Scenario {
        name: "75-fabric-hidden",
        description: "a BIRD at the node's own address, or leaves with one AS: with the ORIGIN fence, a power loss costs \
             under 1 s",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(racks::hidden_topologies),
    },
    Scenario {
        name: "75-fabric-ibgp-standby",
        description: "iBGP in each rack, standby routes and the ORIGIN fence: the spine prefers the leader's route",
        tags: Tags::full(Area::Fencing).one_per_cpu(),
        run: Run::Cluster(stale_routes::ibgp_standbys),
    },
    Scenario {
        name: "75-fabric-stale-frr",
        description: "FRR with path filters, damping and default timers: after a power loss, clients in every rack reach \
             the VIP and a Service for two minutes",
        // It mostly watches, for minutes, so it takes no CPU for itself.
        tags: Tags::full(Area::Fencing),
        run: Run::Cluster(stale_routes::behind_frr),
    },
    Scenario {
        name: "75-fabric-stale-bird",
        description: "a BIRD on each node, and leaves that keep its route for 240 s: traffic does not return to it",
        // It mostly watches, for minutes, so it takes no CPU for itself.
        tags: Tags::full(Area::Fencing),
        run: Run::Cluster(stale_routes::behind_host_router),
    },
    Scenario {
        name: "75-fabric-restart-bird",
        description: "the leader's leaf restarts gracefully: no client of the VIP or of a Service waits 1 s longer than \
             with kube-vip",
        tags: Tags::full(Area::Fencing).one_per_cpu(),
        run: Run::Cluster(|cluster| leaf_restart::run(cluster, RouterKind::Bird)),
    },
    Scenario {
        name: "75-fabric-restart-frr",
        description: "as above, with FRR",
        tags: Tags::full(Area::Fencing).one_per_cpu(),
        run: Run::Cluster(|cluster| leaf_restart::run(cluster, RouterKind::Frr)),
    },
    Scenario {
        name: "75-fabric-leaf-down",
        description: "dual-homed nodes: losing a leaf moves nothing, and a power loss then costs under 1 s",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(racks::leaf_down),
    },
    Scenario {
        name: "75-fabric-unrouted-links",
        description: "dual-homed nodes whose /31 links are not routed: a power loss costs under 1 s",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(racks::unrouted_links),
    },
    Scenario {
        name: "75-fabric-rack-loss",
        description: "a rack with the leader and another node loses power: the outage is under 1 s",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(racks::rack_loss),
    },
    Scenario {
        name: "75-fabric-uplink-loss",
        description: "the leader's leaf loses its uplink while the API stays reachable: the VIP moves within 5 s; a \
             firewall that drops the leader's heartbeats moves nothing",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(racks::uplink_loss),
    },
    Scenario {
        name: "75-fabric-host-router",
        description: "a BIRD on the host is the only peer: the route and heartbeats work, and a power loss costs under \
             1 s",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(racks::host_router),
    },
    Scenario {
        name: "75-fabric-upgrade",
        description: "three racks with the AS-path fence: a rolling upgrade from 79f0222 and the rollback lose no ping \
             to the VIP or to Services",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Format3),
        run: Run::Cluster(|cluster| fabric_upgrade::run(cluster, Release::Format3, Fence::AsPath)),
    },
    Scenario {
        name: "75-fabric-upgrade-defaults",
        description: "as above, from 3aa90bb with the README's flags: each step loses at most two pings",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Format4),
        run: Run::Cluster(|cluster| fabric_upgrade::run(cluster, Release::Format4, Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-latest",
        description: "as above, from the latest release",
        tags: Tags::gate(Area::Upgrade).one_per_cpu().needs_release(Release::Latest),
        run: Run::Cluster(|cluster| fabric_upgrade::run(cluster, Release::Latest, Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-format6",
        description: "as above, from 9af4179",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Format6),
        run: Run::Cluster(|cluster| fabric_upgrade::run(cluster, Release::Format6, Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-format5",
        description: "as above, from 17bd208",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Format5),
        run: Run::Cluster(|cluster| fabric_upgrade::run(cluster, Release::Format5, Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-origin",
        description: "as above, from the latest release with bgp_fence=origin: no ping is lost",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Latest),
        run: Run::Cluster(|cluster| fabric_upgrade::run(cluster, Release::Latest, Fence::Origin)),
    },
    Scenario {
        name: "75-fabric-upgrade-format5-origin",
        description: "as above, from 17bd208, which ignores that variable",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Format5),
        run: Run::Cluster(|cluster| fabric_upgrade::run(cluster, Release::Format5, Fence::Origin)),
    },
    Scenario {
        name: "75-fabric-upgrade-ibgp",
        description: "as above, from the latest release with the default fence and iBGP in each rack",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Latest),
        run: Run::Cluster(|cluster| fabric_upgrade::with_ibgp(cluster, Release::Latest)),
    },
    Scenario {
        name: "75-fabric-upgrade-format5-ibgp",
        description: "as above, from 17bd208, whose LOCAL_PREF beats that of any successor",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Format5),
        run: Run::Cluster(|cluster| fabric_upgrade::with_ibgp(cluster, Release::Format5)),
    },
    Scenario {
        name: "76-steady-router",
        description: "the only router restarts four times: neither the control-plane VIP nor an elected Service moves",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(no_failover::router_restarts),
    },
    Scenario {
        name: "76-steady-blackout",
        description: "lease 15/10/2: nothing moves and a connection to the VIP survives when the leader's VM pauses \
             for 0.8 s, or the fabric drops everything for 5 s; with FRR's route flap damping, three spine outages \
             of 1 s cost one withdrawal",
        tags: Tags::full(Area::Failover).one_per_cpu(),
        run: Run::Cluster(no_failover::short_disruptions),
    },
];
