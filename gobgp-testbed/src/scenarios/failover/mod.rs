//! Early takeover, holdover, failures on a routed fabric, and events that must move nothing.

mod blips;
mod degraded;
mod false_alarms;
mod holdover;
mod linux_defaults;
mod no_failover;
mod node_failure;
mod power_losses;
mod racks;
mod shared;
mod steady;
mod takeover;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "47-power-loss",
        description: "power loss on the leader: the outage is as predicted despite the stale route, and the node \
             returns as a follower",
        tags: Tags::full(),
        run: Run::Cluster(node_failure::power_loss),
    },
    Scenario {
        name: "47-node-frozen",
        description: "the leader's node is paused: the outage is as predicted, and the node steps down on resume with \
             no failback",
        tags: Tags::full(),
        run: Run::Cluster(node_failure::node_frozen),
    },
    Scenario {
        name: "72-fast-bgp",
        description: "dual-stack BGP: early takeover after SIGKILL, power loss, a silent link, inbound loss and loss \
             of the leader's address",
        tags: Tags::gate().one_per_cpu(),
        run: Run::Cluster(takeover::bgp),
    },
    Scenario {
        name: "72-fast-arp",
        description: "dual-stack ARP: early takeover after power loss, a silent link and loss of the leader's address; \
             a leader that returns after 1.5 s does not answer",
        // Dual ownership is measured in milliseconds.
        tags: Tags::full().exclusive(),
        run: Run::Cluster(takeover::arp),
    },
    Scenario {
        name: "72-defaults-bgp",
        description: "dual-stack BGP with FRR 10 and a distribution's sysctls: the router boots, its interface flaps, \
             and the leader hands over, loses power and reboots",
        tags: Tags::full().one_per_cpu().needs_current_routers(),
        run: Run::Cluster(linux_defaults::bgp),
    },
    Scenario {
        name: "72-defaults-arp",
        description: "the same in ARP mode; a VIP in another subnet works once the node has an address there",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(linux_defaults::arp),
    },
    Scenario {
        name: "72-fast-services",
        description: "early takeover of a Service, in ARP mode and by BGP with --servicesElection",
        // Dual ownership is measured in milliseconds.
        tags: Tags::full().exclusive(),
        run: Run::Cluster(takeover::services),
    },
    Scenario {
        name: "72-fast-shared-faults",
        description: "an elected Service stays on its node when the only router restarts, and when the API servers do",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(shared::run),
    },
    Scenario {
        name: "72-fast-stores",
        description: "early takeover with the member election, and with etcd and heartbeats over IPv6",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(takeover::stores),
    },
    Scenario {
        name: "72-fast-false-alarms",
        description: "BGP, ARP and a Service: only the first of four pauses of 0.7 s interrupts the address",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(false_alarms::run),
    },
    Scenario {
        name: "72-fast-degraded",
        description: "the leader hands over when one of two routers drops its session; its successor does so without a \
             dwell time when its API server dies",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(degraded::run),
    },
    Scenario {
        name: "72-fast-steady",
        description: "BGP and ARP: nothing moves with a follower's dead link, 5% loss, saturated CPUs, datagrams from \
             an unknown host, a firewall that drops heartbeats, or no followers",
        tags: Tags::full().causes_stalls(),
        run: Run::Cluster(steady::run),
    },
    Scenario {
        name: "73-holdover-arp",
        description: "a Service and a preserved control-plane VIP survive 20 s of frozen etcd; a successor replaces a \
             Service owner that dies during an outage",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(holdover::arp),
    },
    Scenario {
        name: "73-holdover-bgp",
        description: "an elected Service survives frozen etcd while the control-plane VIP is withdrawn; at 15/10/2, \
             nothing moves after a 7 s freeze",
        tags: Tags::gate().one_per_cpu(),
        run: Run::Cluster(holdover::bgp),
    },
    Scenario {
        name: "75-fabric-power-loss",
        description: "three racks with ordinary policies, iBGP in each rack, or one AS per node: a power loss costs \
             under 1 s, five times in a row",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(racks::power_loss),
    },
    Scenario {
        name: "75-fabric-power-loss-ten",
        description: "ten power losses, each 8 s after the last node's return, cost under 1 s: on one router by default, \
             and in three racks with the ORIGIN fence",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(power_losses::ten_power_losses),
    },
    Scenario {
        name: "75-fabric-hidden",
        description: "a BIRD at the node's own address, or leaves with one AS: with the ORIGIN fence, a power loss costs \
             under 1 s",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(racks::hidden_topologies),
    },
    Scenario {
        name: "75-fabric-leaf-down",
        description: "dual-homed nodes: losing a leaf moves nothing, and a power loss then costs under 1 s",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(racks::leaf_down),
    },
    Scenario {
        name: "75-fabric-unrouted-links",
        description: "dual-homed nodes whose /31 links are not routed: a power loss costs under 1 s",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(racks::unrouted_links),
    },
    Scenario {
        name: "75-fabric-rack-loss",
        description: "a rack with the leader and another node loses power: the outage is under 1 s",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(racks::rack_loss),
    },
    Scenario {
        name: "75-fabric-uplink-loss",
        description: "the leader's leaf loses its uplink while the API stays reachable: the VIP moves within 5 s; a \
             firewall that drops the leader's heartbeats moves nothing",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(racks::uplink_loss),
    },
    Scenario {
        name: "75-fabric-host-router",
        description: "a BIRD on the host is the only peer: the route and heartbeats work, and a power loss costs under \
             1 s",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(racks::host_router),
    },
    Scenario {
        name: "76-steady-router",
        description: "the only router restarts four times: neither the control-plane VIP nor an elected Service moves",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(no_failover::router_restarts),
    },
    Scenario {
        name: "76-steady-blackout",
        description: "lease 15/10/2: nothing moves and a connection to the VIP survives when the leader's VM pauses \
             for 0.8 s, or the fabric drops everything for 5 s; with FRR's route flap damping, three spine outages \
             of 1 s cost one withdrawal",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(no_failover::short_disruptions),
    },
];
