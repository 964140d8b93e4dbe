//! Upgrades from the latest release, and migration from other programs.

mod connections;
mod etcd_migration;
mod fabric;
mod footprint;
mod migration;
mod past_manifests;
mod responder;
mod services;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "43-etcd-migration",
        description: "kube-vip and vipcast never both own the VIP, on an etcd with authentication and a separate HTTP port",
        tags: Tags::full(),
        run: Run::Site(etcd_migration::etcd_migration),
    },
    Scenario {
        name: "55-eras",
        description: "kube-vip and kubespray manifests start, advertise and exit cleanly with only the image changed",
        tags: Tags::full(),
        run: Run::Cluster(past_manifests::past_versions),
    },
    Scenario {
        name: "58-footprint-kube-vip",
        description: "with BGP and with ARP, routers and nodes see only the differences from kube-vip that its \
             migration guide lists",
        tags: Tags::full(),
        run: Run::Cluster(footprint::kube_vip::compare),
    },
    Scenario {
        name: "58-footprint-metallb",
        description: "with BGP and with L2, routers and nodes see only the differences from MetalLB that its \
             migration guide lists",
        tags: Tags::full().needs_metallb(),
        run: Run::Cluster(footprint::metallb::compare),
    },
    Scenario {
        name: "58-rolling",
        description: "rolling migration from kube-vip (15/10/2) to vipcast (5/3/1) and back: the route follows the \
             leader",
        tags: Tags::full(),
        run: Run::Cluster(migration::rolling_bgp),
    },
    Scenario {
        name: "58-lan-rolling",
        description: "rolling migration in ARP mode: only the leader has the address",
        tags: Tags::full(),
        run: Run::Cluster(migration::rolling_arp),
    },
    Scenario {
        name: "58-lan-left-elsewhere",
        description: "vipcast takes over from a killed kube-vip and reports its leftover address; a running kube-vip \
             with another lease is identified",
        tags: Tags::full(),
        run: Run::Cluster(migration::leftovers::leftover_on_other_node),
    },
    Scenario {
        name: "58-lan-left-here",
        description: "vipcast on the killed kube-vip's node rebinds the leftover address with a lifetime",
        tags: Tags::full(),
        run: Run::Cluster(migration::leftovers::leftover_on_same_node),
    },
    Scenario {
        name: "58-subnet-anycast",
        description: "an anycast VIP that kube-vip left as a /24 or /64 is adopted, but no address of the node",
        tags: Tags::full(),
        run: Run::Cluster(migration::subnets::anycast),
    },
    Scenario {
        name: "58-subnet-primary",
        description: "a VIP that kube-vip left as the primary address of a subnet goes without the node's own",
        tags: Tags::full(),
        run: Run::Cluster(migration::subnets::primary),
    },
    Scenario {
        name: "58-subnet-service",
        description: "a Service whose addresses kube-vip left as a /24 and a /64 has one owner, and takes them along",
        tags: Tags::full(),
        run: Run::Cluster(migration::subnets::service),
    },
    Scenario {
        name: "75-fabric-upgrade",
        description: "three racks with the AS-path fence: a rolling upgrade from the latest release and the rollback \
             lose no ping to the VIP or to Services",
        tags: Tags::full().one_per_cpu().needs_release(),
        run: Run::Cluster(|cluster| fabric::run(cluster, fabric::Fence::AsPath)),
    },
    Scenario {
        name: "75-fabric-upgrade-latest",
        description: "as above, with the README's flags: each step loses at most two pings",
        tags: Tags::gate().one_per_cpu().needs_release(),
        run: Run::Cluster(|cluster| fabric::run(cluster, fabric::Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-origin",
        description: "as above, with bgp_fence=origin: no ping is lost",
        tags: Tags::full().one_per_cpu().needs_release(),
        run: Run::Cluster(|cluster| fabric::run(cluster, fabric::Fence::Origin)),
    },
    Scenario {
        name: "75-fabric-upgrade-ibgp",
        description: "as above, with the default fence and iBGP in each rack",
        tags: Tags::full().one_per_cpu().needs_release(),
        run: Run::Cluster(fabric::with_ibgp),
    },
    Scenario {
        name: "80-services-upgrade",
        description: "a rolling upgrade from the latest release, and the rollback, keep one owner per address",
        tags: Tags::full().one_per_cpu().needs_release(),
        run: Run::Cluster(services::one_lease),
    },
    Scenario {
        name: "80-services-upgrade-latest",
        description: "the same with --servicesElection",
        tags: Tags::gate().one_per_cpu().needs_release(),
        run: Run::Cluster(services::with_election),
    },
    Scenario {
        name: "82-metallb-upgrade",
        description: "an upgrade from the latest release and its rollback cause no outage, and leave no address",
        tags: Tags::full().one_per_cpu().needs_release(),
        run: Run::Cluster(responder::upgrade),
    },
    Scenario {
        name: "83-connections-upgrade",
        description: "an upgrade from the latest release keeps connections with the flag, and has no tunnel without",
        tags: Tags::full().exclusive().needs_release(),
        run: Run::Cluster(connections::upgrade),
    },
];
