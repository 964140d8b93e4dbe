//! The quantities that `testbed bench` measures, with their units and targets.

/// A measured quantity.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Metric {
    pub name: &'static str,
    pub unit: &'static str,
    /// The upper limit for vipcast's median, in `unit`. The table marks a miss, but the benchmark does not fail.
    pub target: Option<u32>,
    /// The value for kube-vip v1.2.3, measured separately in a similar testbed. Empty if it was not measured.
    pub kube_vip: &'static str,
}

impl Metric {
    const fn new(name: &'static str, unit: &'static str) -> Self {
        Self { name, unit, target: None, kube_vip: "" }
    }

    const fn with_target(self, limit: u32) -> Self {
        Self { target: Some(limit), ..self }
    }

    const fn with_kube_vip(self, value: &'static str) -> Self {
        Self { kube_vip: value, ..self }
    }
}

/// Converts a target in units of 10^6 bytes to whole KiB, in which memory is measured.
const fn kib_in_megabytes(megabytes: u32) -> u32 {
    megabytes * 1_000_000 / 1024
}

// The part `start`.
pub(super) const START_TO_ESTABLISHED: Metric = Metric::new("start to Established", "ms").with_target(50);
pub(super) const ESTABLISHED_TO_UPDATE: Metric =
    Metric::new("Established to the first announcement on the wire", "ms").with_target(5);
pub(super) const START_TO_ROUTE: Metric = Metric::new("start to route in the router, without a lease", "ms");
pub(super) const START_TO_ROUTE_WITH_LEASE: Metric =
    Metric::new("start to route in the router, with the lease", "ms").with_kube_vip("1800");
pub(super) const LEASE_TO_UPDATE: Metric = Metric::new("lease acquired to announcement on the wire", "ms");
pub(super) const LEASE_TO_ROUTE: Metric = Metric::new("lease acquired to route in the router", "ms");
pub(super) const SIGTERM_TO_WITHDRAWAL: Metric = Metric::new("SIGTERM to withdrawal on the wire", "ms").with_target(10);
pub(super) const SIGTERM_TO_ROUTE_REMOVED: Metric = Metric::new("SIGTERM to route gone from the router", "ms");

// The part `idle`.
pub(super) const LEADER_MEMORY: Metric = Metric::new("resident memory, leader with one peer", "KiB")
    .with_target(kib_in_megabytes(20))
    .with_kube_vip("58000");
pub(super) const FOLLOWER_MEMORY: Metric =
    Metric::new("resident memory, follower with one peer", "KiB").with_target(kib_in_megabytes(20));
pub(super) const LEADER_CPU: Metric = Metric::new("idle CPU, leader with one peer", "%").with_kube_vip("0.13");
pub(super) const FOLLOWER_CPU: Metric = Metric::new("idle CPU, follower with one peer", "%");
pub(super) const API_CALLS: Metric = Metric::new("API calls of three idle nodes", "1/s").with_kube_vip("3.1");

// The part `table`.
pub(super) const TABLE_BIND: Metric = Metric::new("10,000 VIPs, start to all bound", "ms");
pub(super) const TABLE_ADVERTISE_ONE_PEER: Metric =
    Metric::new("10,000 VIPs, SYN to the router's table, one peer", "ms").with_target(1000);
pub(super) const TABLE_ADVERTISE_FOUR_PEERS: Metric =
    Metric::new("10,000 VIPs, SYN to all tables, four peers", "ms").with_target(1000);
pub(super) const TABLE_WITHDRAW_ONE_PEER: Metric =
    Metric::new("10,000 VIPs, SIGTERM to none in the table, one peer", "ms").with_target(1000);
pub(super) const TABLE_WITHDRAW_FOUR_PEERS: Metric =
    Metric::new("10,000 VIPs, SIGTERM to none in any table, four peers", "ms").with_target(1000);
pub(super) const TABLE_UNBIND: Metric = Metric::new("10,000 VIPs, SIGTERM to exit", "ms");
pub(super) const TABLE_MEMORY_ONE_PEER: Metric =
    Metric::new("10,000 VIPs, resident memory (target 30 * 10^6 B), one peer", "KiB").with_target(kib_in_megabytes(30));
pub(super) const TABLE_MEMORY_FOUR_PEERS: Metric =
    Metric::new("10,000 VIPs, resident memory (target 30 * 10^6 B), four peers", "KiB")
        .with_target(kib_in_megabytes(30));

// The part `services`.
pub(super) const SERVICES_CONVERGENCE: Metric =
    Metric::new("1,000 Services, last creation to all routes in four tables", "ms").with_target(2000);
pub(super) const NEW_SERVICE_CONVERGENCE: Metric =
    Metric::new("one more Service, creation to routes in four tables", "ms").with_target(50).with_kube_vip("30-50");
pub(super) const SERVICES_RESTART: Metric =
    Metric::new("1,000 Services, start to all routes in four tables", "ms").with_target(1000);
pub(super) const SERVICES_MEMORY: Metric = Metric::new("1,000 Services, resident memory (target 25 * 10^6 B)", "KiB")
    .with_target(kib_in_megabytes(25))
    .with_kube_vip("106000 (500)");
pub(super) const SERVICES_CPU: Metric = Metric::new("1,000 Services, idle CPU", "%");
pub(super) const SERVICES_API_CALLS: Metric =
    Metric::new("1,000 Services, API calls of three idle nodes", "1/s").with_target(1);
pub(super) const ELECTED_SERVICES_API_CALLS: Metric =
    Metric::new("100 elected Services, API calls of three idle nodes", "1/s").with_target(10).with_kube_vip("224");

// The part `egress`.
pub(super) const EGRESS_MASQUERADED: Metric = Metric::new("egress, throughput of plain masquerading", "Mbit/s");
pub(super) const EGRESS_OWNER: Metric = Metric::new("egress, throughput on the owner", "Mbit/s");
pub(super) const EGRESS_RATIO: Metric =
    Metric::new("egress, on the owner to plain masquerading (target 90 or more)", "%");
pub(super) const EGRESS_FORWARDED: Metric = Metric::new("egress, throughput from another node", "Mbit/s");
pub(super) const EGRESS_NEW_ENDPOINT: Metric =
    Metric::new("egress, new endpoint to its first translated connection", "ms");
pub(super) const EGRESS_FAILOVER_ARP: Metric =
    Metric::new("egress, owner's power loss to a new connection, ARP", "ms").with_target(1500);
pub(super) const EGRESS_FAILOVER_BGP: Metric =
    Metric::new("egress, owner's power loss to a new connection, BGP", "ms").with_target(1500);

// Measured in every run.
pub(super) const BINARY_SIZE: Metric =
    Metric::new("size of the binary", "kB").with_target(20_000).with_kube_vip("61000");

/// All metrics, in the order in which they are printed.
pub(super) const METRICS: [&Metric; 36] = [
    &START_TO_ESTABLISHED,
    &ESTABLISHED_TO_UPDATE,
    &START_TO_ROUTE,
    &START_TO_ROUTE_WITH_LEASE,
    &LEASE_TO_UPDATE,
    &LEASE_TO_ROUTE,
    &SIGTERM_TO_WITHDRAWAL,
    &SIGTERM_TO_ROUTE_REMOVED,
    &LEADER_MEMORY,
    &FOLLOWER_MEMORY,
    &LEADER_CPU,
    &FOLLOWER_CPU,
    &API_CALLS,
    &TABLE_BIND,
    &TABLE_ADVERTISE_ONE_PEER,
    &TABLE_ADVERTISE_FOUR_PEERS,
    &TABLE_WITHDRAW_ONE_PEER,
    &TABLE_WITHDRAW_FOUR_PEERS,
    &TABLE_UNBIND,
    &TABLE_MEMORY_ONE_PEER,
    &TABLE_MEMORY_FOUR_PEERS,
    &SERVICES_CONVERGENCE,
    &NEW_SERVICE_CONVERGENCE,
    &SERVICES_RESTART,
    &SERVICES_MEMORY,
    &SERVICES_CPU,
    &SERVICES_API_CALLS,
    &ELECTED_SERVICES_API_CALLS,
    &EGRESS_MASQUERADED,
    &EGRESS_OWNER,
    &EGRESS_RATIO,
    &EGRESS_FORWARDED,
    &EGRESS_NEW_ENDPOINT,
    &EGRESS_FAILOVER_ARP,
    &EGRESS_FAILOVER_BGP,
    &BINARY_SIZE,
];
