//! Services that are served from MetalLB's objects.

mod differential;
mod features;
mod gateway;
mod migration;
mod mistakes;
mod other_controllers;
mod pool_options;
mod responder;
mod resumed;
mod vrf;
mod weights;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "55-gateway",
        description: "with the generated permissions and older CRDs, endpoints without a node are reported, an annotation \
             announces them, and no status write is repeated",
        tags: Tags::full().needs_metallb(),
        run: Run::Cluster(gateway::run),
    },
    Scenario {
        name: "82-metallb-differential",
        description: "seeded edits of objects and Services yield the same addresses, ARP answers and routes as with \
             MetalLB",
        tags: Tags::full().needs_metallb(),
        run: Run::Cluster(differential::run),
    },
    Scenario {
        name: "82-metallb-features",
        description: "peers per rack, a session shared with the control plane, conflict probes and fast failover; \
             Services survive invalid objects, an API outage and deleted CRDs",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(features::run),
    },
    Scenario {
        name: "82-metallb-migration",
        description: "the migration guide moves L2 and BGP Services from MetalLB to vipcast and back, under traffic",
        // It starts kubectl and helm many times while it measures outages.
        tags: Tags::full().exclusive().needs_metallb(),
        run: Run::Cluster(migration::run),
    },
    Scenario {
        name: "82-metallb-responder",
        description: "L2 addresses are not bound: no outage after a kill, no exposed listener, a LAN without node \
             addresses, egress, and a floating IP that stays",
        tags: Tags::gate().one_per_cpu(),
        run: Run::Cluster(responder::run),
    },
    Scenario {
        name: "82-metallb-resumed",
        description: "a node that is frozen in a burst of 90 announcements sends at most one when it resumes",
        tags: Tags::gate().one_per_cpu(),
        run: Run::Cluster(resumed::run),
    },
    Scenario {
        name: "82-metallb-mistakes",
        description: "the same for the exclusion label, a mistyped pool and ECMP without a session",
        tags: Tags::quick(),
        run: Run::Cluster(mistakes::with_objects),
    },
    Scenario {
        name: "82-metallb-pool-options",
        description: "the same for the annotations of an IPAddressPool",
        tags: Tags::full(),
        run: Run::Cluster(pool_options::with_objects),
    },
    Scenario {
        name: "82-metallb-finalizers",
        description: "a Service that ServiceLB has left can be deleted, and one of a cloud controller waits for it",
        tags: Tags::full(),
        run: Run::Cluster(other_controllers::finalizers),
    },
    Scenario {
        name: "82-metallb-node-addresses",
        description: "a node's address from a pool stays without its annotation, unless ServiceLB has listed it",
        tags: Tags::full(),
        run: Run::Cluster(other_controllers::node_addresses),
    },
    Scenario {
        name: "82-metallb-cloud-provider",
        description: "a Service of kube-vip-cloud-provider follows its spec into a new range, and keeps an address of \
             the pools that overrode it",
        tags: Tags::full(),
        run: Run::Cluster(other_controllers::cloud_provider),
    },
    Scenario {
        name: "82-metallb-vrf",
        description: "BGPPeers with BFD and TCP-MD5 in two VRFs (Debian kernel); a missing VRF affects only its peer",
        tags: Tags::full().needs_machine(),
        run: Run::Cluster(vrf::run),
    },
    Scenario {
        name: "82-metallb-weights",
        description: "FRR gives nodes with one and three ready pods a quarter and three quarters of 2,000 flows",
        tags: Tags::full(),
        run: Run::Cluster(weights::run),
    },
];
