//! Scenarios 72 and 73: early takeover by heartbeats, and holdover during an API outage.

mod client;
mod holdover;
mod setups;
mod stage;
mod steady;
mod takeover;
mod upgrade;

use super::{Run, Scenario};

pub(super) const FAST: &[Scenario] = &[
    Scenario {
        name: "72-fast-bgp",
        shows: "dual-stack BGP: early takeover after SIGKILL, power loss, a silent link and loss of the leader's address",
        run: Run::Cluster(takeover::bgp),
    },
    Scenario {
        name: "72-fast-arp",
        shows: "dual-stack ARP: early takeover after power loss, a silent link and loss of the leader's address; a leader \
             that returns after 1.5 s does not answer",
        run: Run::Cluster(takeover::arp),
    },
    Scenario {
        name: "72-fast-services",
        shows: "early takeover of a Service, in ARP mode and by BGP with --servicesElection",
        run: Run::Cluster(takeover::services),
    },
    Scenario {
        name: "72-fast-stores",
        shows: "early takeover with the member election, and with etcd and heartbeats over IPv6",
        run: Run::Site(takeover::stores),
    },
    Scenario {
        name: "72-fast-degraded",
        shows: "the leader hands over when one of two routers drops its session; its successor does so without a dwell \
             time when its API server dies",
        run: Run::Cluster(takeover::degraded),
    },
    Scenario {
        name: "72-fast-steady",
        shows: "BGP and ARP: nothing moves with a follower's dead link, 5% loss, saturated CPUs, datagrams from an \
             unknown host, a firewall that drops heartbeats, or no followers",
        run: Run::Cluster(steady::run),
    },
    Scenario {
        name: "72-fast-upgrade",
        shows: "BGP: a rolling upgrade from the previous release and the rollback lose no traffic, and its leader is not \
             preempted",
        run: Run::Cluster(upgrade::run),
    },
    Scenario {
        name: "73-holdover-arp",
        shows: "a Service and a preserved control-plane VIP survive 20 s of frozen etcd; a successor replaces a Service \
             owner that dies during an outage",
        run: Run::Cluster(holdover::arp),
    },
    Scenario {
        name: "73-holdover-bgp",
        shows: "an elected Service survives frozen etcd while the control-plane VIP is withdrawn; at 15/10/2, nothing \
             moves after a 7 s freeze",
        run: Run::Cluster(holdover::bgp),
    },
];
