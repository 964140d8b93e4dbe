//! Upgrades from earlier releases, and migration from other programs.

mod connections;
mod etcd_migration;
mod fabric;
mod footprint;
mod heartbeats;
mod migration;
mod past_manifests;
mod responder;
mod services;

use super::{Run, Scenario, Tags};
use crate::parts::release::Release;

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
        description: "an anycast VIP that kube-vip left as a /24 is adopted, but no deprecated address of the node",
        tags: Tags::full(),
        run: Run::Cluster(migration::subnets::anycast),
    },
    Scenario {
        name: "58-subnet-service",
        description: "a Service whose addresses kube-vip left as a /24 and a /64 has one owner, and takes them along",
        tags: Tags::full(),
        run: Run::Cluster(migration::subnets::service),
    },
    Scenario {
        name: "72-fast-upgrade",
        description: "BGP: a rolling upgrade from baa83df and the rollback lose no traffic, and its \
             leader is not preempted",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format2),
        run: Run::Cluster(heartbeats::run),
    },
    Scenario {
        name: "75-fabric-upgrade",
        description: "three racks with the AS-path fence: a rolling upgrade from 79f0222 and the rollback lose no ping \
             to the VIP or to Services",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format3),
        run: Run::Cluster(|cluster| fabric::run(cluster, Release::Format3, fabric::Fence::AsPath)),
    },
    Scenario {
        name: "75-fabric-upgrade-defaults",
        description: "as above, from 3aa90bb with the README's flags: each step loses at most two pings",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format4),
        run: Run::Cluster(|cluster| fabric::run(cluster, Release::Format4, fabric::Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-latest",
        description: "as above, from the latest release",
        tags: Tags::gate().one_per_cpu().needs_release(Release::Latest),
        run: Run::Cluster(|cluster| fabric::run(cluster, Release::Latest, fabric::Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-format7",
        description: "as above, from fa448e2",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format7),
        run: Run::Cluster(|cluster| fabric::run(cluster, Release::Format7, fabric::Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-format6",
        description: "as above, from 9af4179",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format6),
        run: Run::Cluster(|cluster| fabric::run(cluster, Release::Format6, fabric::Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-format5",
        description: "as above, from 17bd208",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format5),
        run: Run::Cluster(|cluster| fabric::run(cluster, Release::Format5, fabric::Fence::Default)),
    },
    Scenario {
        name: "75-fabric-upgrade-origin",
        description: "as above, from the latest release with bgp_fence=origin: no ping is lost",
        tags: Tags::full().one_per_cpu().needs_release(Release::Latest),
        run: Run::Cluster(|cluster| fabric::run(cluster, Release::Latest, fabric::Fence::Origin)),
    },
    Scenario {
        name: "75-fabric-upgrade-format5-origin",
        description: "as above, from 17bd208, which ignores that variable",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format5),
        run: Run::Cluster(|cluster| fabric::run(cluster, Release::Format5, fabric::Fence::Origin)),
    },
    Scenario {
        name: "75-fabric-upgrade-ibgp",
        description: "as above, from the latest release with the default fence and iBGP in each rack",
        tags: Tags::full().one_per_cpu().needs_release(Release::Latest),
        run: Run::Cluster(|cluster| fabric::with_ibgp(cluster, Release::Latest)),
    },
    Scenario {
        name: "75-fabric-upgrade-format5-ibgp",
        description: "as above, from 17bd208, whose LOCAL_PREF beats that of any successor",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format5),
        run: Run::Cluster(|cluster| fabric::with_ibgp(cluster, Release::Format5)),
    },
    Scenario {
        name: "80-services-upgrade",
        description: "a rolling upgrade from baa83df, and the rollback, keep one owner per address",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format2),
        run: Run::Cluster(services::one_lease),
    },
    Scenario {
        name: "80-services-upgrade-each",
        description: "the same with --servicesElection, whose leases stay in force while the previous release runs",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format2),
        run: Run::Cluster(|cluster| services::with_election(cluster, Release::Format2)),
    },
    Scenario {
        name: "80-services-upgrade-latest",
        description: "the same from the latest release, whose plan stays in force",
        tags: Tags::gate().one_per_cpu().needs_release(Release::Latest),
        run: Run::Cluster(|cluster| services::with_election(cluster, Release::Latest)),
    },
    Scenario {
        name: "80-services-upgrade-format7",
        description: "the same from fa448e2",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format7),
        run: Run::Cluster(|cluster| services::with_election(cluster, Release::Format7)),
    },
    Scenario {
        name: "80-services-upgrade-format6",
        description: "the same from 9af4179",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format6),
        run: Run::Cluster(|cluster| services::with_election(cluster, Release::Format6)),
    },
    Scenario {
        name: "80-services-upgrade-format5",
        description: "the same from 17bd208",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format5),
        run: Run::Cluster(|cluster| services::with_election(cluster, Release::Format5)),
    },
    Scenario {
        name: "82-metallb-upgrade",
        description: "an upgrade from 3aa90bb and its rollback cause no outage, and leave no address or filter",
        tags: Tags::full().one_per_cpu().needs_release(Release::Format4),
        run: Run::Cluster(responder::upgrade),
    },
    Scenario {
        name: "83-connections-upgrade",
        description: "an upgrade from the latest release keeps connections with the flag, and has no tunnel without",
        tags: Tags::full().exclusive().needs_release(Release::Latest),
        run: Run::Cluster(|cluster| connections::upgrade(cluster, Release::Latest)),
    },
    Scenario {
        name: "83-connections-format5",
        description: "the same from 17bd208, which keeps connections by default",
        tags: Tags::full().exclusive().needs_release(Release::Format5),
        run: Run::Cluster(|cluster| connections::upgrade(cluster, Release::Format5)),
    },
];
