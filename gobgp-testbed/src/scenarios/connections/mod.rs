//! Open connections through planned moves of their address.

mod faults;
mod firewall;
mod moves;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "83-connections-arp",
        description: "open connections survive rollouts, a rolling restart and a drain, and are reset if their node dies",
        // Its 120 busy connections and the cluster need more than one CPU.
        tags: Tags::full().exclusive(),
        run: Run::Cluster(moves::arp),
    },
    Scenario {
        name: "83-connections-bgp",
        description: "open connections follow an elected address through a router, until their limit or a firewall ends them",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(moves::bgp),
    },
    Scenario {
        name: "83-connections-ecmp",
        description: "with the annotation, open connections survive when a node leaves or joins",
        tags: Tags::gate().one_per_cpu(),
        run: Run::Cluster(moves::ecmp),
    },
    Scenario {
        name: "83-connections-metallb",
        description: "open connections survive a move of an L2 address that is not bound, while kube-proxy (iptables) lags",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(moves::metallb),
    },
    Scenario {
        name: "83-connections-racks",
        description: "open connections survive the termination of the only pod, and a drain to another rack",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(moves::racks),
    },
    Scenario {
        name: "83-connections-metallb-ecmp",
        description: "the annotation keeps open connections with a BGPAdvertisement too",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(moves::metallb_ecmp),
    },
    Scenario {
        name: "83-connections-link",
        description: "connections are reset if their node loses the Service's link, although the tunnel works",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(moves::link_loss),
    },
    Scenario {
        name: "83-connections-uplink",
        description: "connections are reset if their previous owner loses its BGP sessions, although the tunnel works",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(moves::uplink_loss),
    },
    Scenario {
        name: "83-connections-ecmp-fault",
        description: "with ECMP, connections are reset if their node withdraws because its pod network has failed",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(moves::ecmp_fault),
    },
    Scenario {
        name: "83-connections-forbidden",
        description: "with port 0, the annotation opens no tunnel, and a move resets connections",
        tags: Tags::gate().one_per_cpu(),
        run: Run::Cluster(moves::forbidden),
    },
    Scenario {
        name: "83-connections-firewall",
        description: "forwarding respects source ranges and an output filter, and a firewall can be saved and reloaded",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(firewall::run),
    },
    Scenario {
        name: "83-connections-mtu",
        description: "a forwarded upload is not fragmented, and downloads adapt to a smaller path MTU",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(faults::mtu),
    },
    Scenario {
        name: "83-connections-pods",
        description: "connections are reset if their pod fails, and moves without connections leave nothing",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(faults::pods),
    },
    Scenario {
        name: "83-connections-late-slice",
        description: "open connections survive a rollout in which one IP family's EndpointSlice changes 5 s late",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(faults::late_slice),
    },
    Scenario {
        name: "83-connections-return-path",
        description: "with --symmetricReturnPath, a rollout keeps connections and a stop resets them",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(faults::return_path),
    },
];
