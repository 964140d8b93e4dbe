//! Scenarios 72, 73, 75 and 76: early takeover by heartbeats, holdover during an API outage, failover on a routed
//! fabric, and events that must move nothing.

mod blips;
mod client;
mod degraded;
mod fabric_upgrade;
mod fixture;
mod holdover;
mod leaf_restart;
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
use super::{Run, Scenario};
use crate::parts::release::Release;
use crate::parts::router::RouterKind;

pub(super) const FAST: &[Scenario] = &[
    Scenario {
        name: "72-fast-bgp",
        description: "dual-stack BGP: early takeover after SIGKILL, power loss, a silent link, inbound loss and loss \
             of the leader's address",
        run: Run::Cluster(takeover::bgp),
    },
    Scenario {
        name: "72-fast-arp",
        description: "dual-stack ARP: early takeover after power loss, a silent link and loss of the leader's address; \
             a leader that returns after 1.5 s does not answer",
        run: Run::Cluster(takeover::arp),
    },
    Scenario {
        name: "72-fast-services",
        description: "early takeover of a Service, in ARP mode and by BGP with --servicesElection",
        run: Run::Cluster(takeover::services),
    },
    Scenario {
        name: "72-fast-shared-faults",
        description: "an elected Service stays on its node when the only router restarts, and when the API servers do",
        run: Run::Cluster(shared::run),
    },
    Scenario {
        name: "72-fast-stores",
        description: "early takeover with the member election, and with etcd and heartbeats over IPv6",
        run: Run::Site(takeover::stores),
    },
    Scenario {
        name: "72-fast-degraded",
        description: "the leader hands over when one of two routers drops its session; its successor does so without a \
             dwell time when its API server dies",
        run: Run::Cluster(degraded::run),
    },
    Scenario {
        name: "72-fast-steady",
        description: "BGP and ARP: nothing moves with a follower's dead link, 5% loss, saturated CPUs, datagrams from \
             an unknown host, a firewall that drops heartbeats, or no followers",
        run: Run::Cluster(steady::run),
    },
    Scenario {
        name: "72-fast-upgrade",
        description: "BGP: a rolling upgrade from baa83df and the rollback lose no traffic, and its \
             leader is not preempted",
        run: Run::Cluster(upgrade::run),
    },
    Scenario {
        name: "73-holdover-arp",
        description: "a Service and a preserved control-plane VIP survive 20 s of frozen etcd; a successor replaces a \
             Service owner that dies during an outage",
        run: Run::Cluster(holdover::arp),
    },
    Scenario {
        name: "73-holdover-bgp",
        description: "an elected Service survives frozen etcd while the control-plane VIP is withdrawn; at 15/10/2, \
             nothing moves after a 7 s freeze",
        run: Run::Cluster(holdover::bgp),
    },
    Scenario {
        name: "75-fabric-power-loss",
        description: "three racks with ordinary policies, iBGP in each rack, or one AS per node: a power loss costs \
             under 1 s, five times in a row",
        run: Run::Cluster(racks::power_loss),
    },
    Scenario {
        name: "75-fabric-power-loss-ten",
        description: "ten power losses, each 8 s after the last node's return, cost under 1 s: on one router by default, \
             and in three racks with the ORIGIN fence",
        run: Run::Cluster(stale_routes::ten_power_losses),
    },
    Scenario {
        name: "75-fabric-default-fence",
        description: "FRR with damping and the README's flags: the ORIGIN stays IGP, four planned restarts suppress \
             nothing, and the status has advice",
        run: Run::Cluster(stale_routes::default_fence),
    },
    Scenario {
        name: "75-fabric-hidden",
        description: "a BIRD at the node's own address, or leaves with one AS: with the ORIGIN fence, a power loss costs \
             under 1 s",
        run: Run::Cluster(racks::hidden_topologies),
    },
    Scenario {
        name: "75-fabric-ibgp-standby",
        description: "iBGP in each rack, standby routes and the ORIGIN fence: the spine prefers the leader's route",
        run: Run::Cluster(stale_routes::ibgp_standbys),
    },
    Scenario {
        name: "75-fabric-stale-frr",
        description: "FRR with path filters, damping and default timers: after a power loss, clients in every rack reach \
             the VIP and a Service for two minutes",
        run: Run::Cluster(stale_routes::behind_frr),
    },
    Scenario {
        name: "75-fabric-stale-bird",
        description: "a BIRD on each node, and leaves that keep its route for 240 s: traffic does not return to it",
        run: Run::Cluster(stale_routes::behind_host_router),
    },
    Scenario {
        name: "75-fabric-restart-bird",
        description: "the leader's leaf restarts gracefully: no client of the VIP or of a Service waits 1 s longer than \
             with kube-vip",
        run: Run::Cluster(|cluster| leaf_restart::run(cluster, RouterKind::Bird)),
    },
    Scenario {
        name: "75-fabric-restart-frr",
        description: "as above, with FRR",
        run: Run::Cluster(|cluster| leaf_restart::run(cluster, RouterKind::Frr)),
    },
    Scenario {
        name: "75-fabric-leaf-down",
        description: "dual-homed nodes: losing a leaf moves nothing, and a power loss then costs under 1 s",
        run: Run::Cluster(racks::leaf_down),
    },
    Scenario {
        name: "75-fabric-unrouted-links",
        description: "dual-homed nodes whose /31 links are not routed: a power loss costs under 1 s",
        run: Run::Cluster(racks::unrouted_links),
    },
    Scenario {
        name: "75-fabric-rack-loss",
        description: "a rack with the leader and another node loses power: the outage is under 1 s",
        run: Run::Cluster(racks::rack_loss),
    },
    Scenario {
        name: "75-fabric-uplink-loss",
        description: "the leader's leaf loses its uplink while the API stays reachable: the VIP moves within 5 s; a \
             firewall that drops the leader's heartbeats moves nothing",
        run: Run::Cluster(racks::uplink_loss),
    },
    Scenario {
        name: "75-fabric-host-router",
        description: "a BIRD on the host is the only peer: the route and heartbeats work, and a power loss costs under \
             1 s",
        run: Run::Cluster(racks::host_router),
    },
    Scenario {
        name: "75-fabric-upgrade",
        description: "three racks with the AS-path fence: a rolling upgrade from 79f0222 and the rollback lose no ping \
             to the VIP or to Services",
        run: Run::Cluster(|cluster| fabric_upgrade::run(cluster, Release::Format3, Fence::AsPath)),
    },
    Scenario {
        name: "75-fabric-upgrade-defaults",
        description: "as above, from 3aa90bb with the README's flags: each step loses at most two pings",
        run: Run::Cluster(|cluster| fabric_upgrade::run(cluster, Release::Format4, Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-latest",
        description: "as above, from the latest release",
        run: Run::Cluster(|cluster| fabric_upgrade::run(cluster, Release::Latest, Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-origin",
        description: "as above, with bgp_fence=origin set first",
        run: Run::Cluster(|cluster| fabric_upgrade::run(cluster, Release::Latest, Fence::Origin)),
    },
    Scenario {
        name: "75-fabric-upgrade-ibgp",
        description: "as above, with the default fence and iBGP in each rack",
        run: Run::Cluster(fabric_upgrade::with_ibgp),
    },
    Scenario {
        name: "76-steady-router",
        description: "the only router restarts four times: neither the control-plane VIP nor an elected Service moves",
        run: Run::Cluster(no_failover::router_restarts),
    },
    Scenario {
        name: "76-steady-blackout",
        description: "lease 15/10/2: nothing moves and a connection to the VIP survives when the leader's VM pauses \
             for 0.8 s, or the fabric drops everything for 5 s; with FRR's route flap damping, three spine outages \
             of 1 s cost one withdrawal",
        run: Run::Cluster(no_failover::short_disruptions),
    },
];
