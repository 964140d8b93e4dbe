//! Traffic that leaves a node: egress addresses and the symmetric return path.

mod fixture;
mod forwarding;
mod ipvs;
mod owner;
mod restart;
mod return_path;
mod tunnel;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "80-services-return-path",
        description: "--symmetricReturnPath: routed clients on a second network reach host listeners and kube-proxy's \
             backends under strict rp_filter; removed state returns at once, and none remains after an exit or a crash",
        tags: Tags::full(),
        run: Run::Cluster(return_path::return_path),
    },
    Scenario {
        name: "80-services-egress-owner",
        description: "--arp: pods on the owner leave with the Service's addresses as kube-vip's annotations select, \
             also open flows and unready pods",
        tags: Tags::gate().one_per_cpu(),
        run: Run::Cluster(owner::on_the_owner),
    },
    Scenario {
        name: "80-services-egress-all-nodes",
        description: "--bgp: pods on other nodes leave through the owner, and never with a node's address during a \
             crash, a power loss or without an owner",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(forwarding::from_all_nodes),
    },
    Scenario {
        name: "80-services-egress-restart",
        description: "--arp: a forwarded pod's TCP connections survive a rolling restart, even if the server sends first",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(restart::keeps_connections),
    },
    Scenario {
        name: "80-services-ipvs",
        description: "with kube-proxy in IPVS mode (Debian kernel), a forwarded egress pod reaches ClusterIPs, also \
             after a crash",
        tags: Tags::full().needs_machine(),
        run: Run::Cluster(ipvs::reaches_cluster_ips),
    },
];
