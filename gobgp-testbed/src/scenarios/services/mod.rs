//! Services of type LoadBalancer, announced by BGP or in the LAN.

mod bgp;
mod bgp_edits;
mod boundary;
mod cilium;
mod coexistence;
mod conflicts;
mod conntrack;
mod dns;
mod edits;
mod health;
mod lan;
mod lifecycle;
mod loopback;
mod many_addresses;
mod mistakes;
mod permissions;
mod placement;
mod pool;
mod pool_options;
mod ports;
mod problems;
mod reserved;
mod selection;
mod shards;
mod tenants;
mod unbound;
mod vlan;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "80-services-bgp",
        description: "every node advertises a Service and follows its endpoints and annotations, without affecting \
             sessions or other routes",
        tags: Tags::full(),
        run: Run::Cluster(bgp_edits::run),
    },
    Scenario {
        name: "80-services-local",
        description: "externalTrafficPolicy Local: nodes with a ready endpoint advertise; a terminating endpoint is \
             withdrawn unless it is the last",
        tags: Tags::full(),
        run: Run::Cluster(bgp::local),
    },
    Scenario {
        name: "80-services-unannounced",
        description: "Services are reported if their pods' nodes lack vipcast, their options are invalid or all peers \
             are nodes",
        tags: Tags::full(),
        run: Run::Cluster(problems::unannounced),
    },
    Scenario {
        name: "80-services-mistakes",
        description: "mistakes with addresses, nodes and the pool ConfigMap reach every node's status, Events and check",
        tags: Tags::full(),
        run: Run::Cluster(mistakes::with_config_map),
    },
    Scenario {
        name: "80-services-refused",
        description: "invalid annotations are reported in Events and status; other Services are unaffected",
        tags: Tags::full(),
        run: Run::Cluster(problems::refused),
    },
    Scenario {
        name: "80-services-chosen",
        description: "Service selection by class, namespace, Endpoints and kube-vip.io/ignore; interface and lease \
             selection",
        tags: Tags::full(),
        run: Run::Cluster(selection::selection),
    },
    Scenario {
        name: "80-services-permissions",
        description: "a missing permission degrades only its feature and is reported with its rule; Endpoints replace \
             EndpointSlices",
        tags: Tags::full(),
        run: Run::Cluster(permissions::degraded),
    },
    Scenario {
        name: "80-services-traffic",
        description: "HTTPS reaches a Service's backend on any node through the router and kube-proxy",
        tags: Tags::gate(),
        run: Run::Cluster(bgp::traffic),
    },
    Scenario {
        name: "80-services-api-gone",
        description: "Services survive a 15 s API outage; a killed vipcast restores all routes once the API returns",
        tags: Tags::full(),
        run: Run::Cluster(bgp::api_outage),
    },
    Scenario {
        name: "80-services-lan",
        description: "--arp: one node owns a dual-stack Service, which fails over independently of the control-plane \
             lease",
        tags: Tags::full(),
        run: Run::Cluster(lan::one_owner),
    },
    Scenario {
        name: "80-services-taken",
        description: "--arp: no leader serves a Service address while another host or the control plane uses it",
        tags: Tags::full(),
        run: Run::Cluster(conflicts::address_in_use),
    },
    Scenario {
        name: "80-services-tenants",
        description: "--arp: no annotation gets a Service a LAN host's address, or a say in another Service's",
        tags: Tags::gate(),
        run: Run::Cluster(tenants::on_the_lan),
    },
    Scenario {
        name: "80-services-reserved",
        description: "--bgp: other nodes' addresses and routers, the cluster's networks and its VIP are refused",
        tags: Tags::gate(),
        run: Run::Cluster(tenants::reserved),
    },
    Scenario {
        name: "80-services-boundary",
        description: "after an upgrade, a range confines addresses, sharing, VLANs and route options until the \
             refusal's command is run; running Services keep their addresses, and check lists them",
        tags: Tags::gate().needs_release(),
        run: Run::Cluster(boundary::run),
    },
    Scenario {
        name: "80-services-leaving",
        description: "--arp with both leases on one node and two LANs: handover loses no ping, and failover causes no \
             dual ownership",
        tags: Tags::full().exclusive(),
        run: Run::Cluster(lan::leaving),
    },
    Scenario {
        name: "80-services-crowd",
        description: "--arp with 200 addresses: they become local routes and back without loss, expire with a frozen \
             process, and are announced at a limited rate",
        tags: Tags::full().exclusive(),
        run: Run::Cluster(many_addresses::many_addresses),
    },
    Scenario {
        name: "80-services-ports",
        description: "only ping and a Service's ports answer at its address, also while vipcast is down; an unbound \
             address does not loop, and answers ping on request",
        tags: Tags::gate(),
        run: Run::Cluster(ports::ports),
    },
    Scenario {
        name: "80-services-each",
        description: "--servicesElection spreads Services over nodes; a Service with policy Local follows its endpoint",
        tags: Tags::full(),
        run: Run::Cluster(lan::per_service_election),
    },
    Scenario {
        name: "80-services-leaving-local",
        description: "--arp: a Service with policy Local loses no ping in a rollout, or when its only eligible node \
             restarts",
        tags: Tags::full().exclusive(),
        run: Run::Cluster(placement::local),
    },
    Scenario {
        name: "80-services-networks",
        description: "addresses go to nodes on their subnet and follow selectors; a Service can share the \
             control-plane VIP; an inherited address is probed",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(placement::networks),
    },
    Scenario {
        name: "80-services-health",
        description: "--arp: Node conditions, the exclusion label and kube-proxy move Services but not the \
             control-plane VIP",
        tags: Tags::full(),
        run: Run::Cluster(health::health),
    },
    Scenario {
        name: "80-services-ecmp",
        description: "--bgp: an unhealthy node withdraws its Services only while a healthier node advertises them",
        tags: Tags::full(),
        run: Run::Cluster(health::ecmp),
    },
    Scenario {
        name: "80-services-local-daemon",
        description: "behind BIRD on the node, with the default route on another link, packets for a closed port do \
             not loop, and a pod's packets pass",
        tags: Tags::full(),
        run: Run::Cluster(unbound::behind_local_daemon),
    },
    Scenario {
        name: "80-services-cilium",
        description: "beside an imitated Cilium, a node without an agent yields, drain --wait reports resets, and \
             settings that break egress are findings",
        tags: Tags::full(),
        run: Run::Cluster(cilium::run),
    },
    Scenario {
        name: "80-services-ipv6-loopback",
        description: "kube-proxy is found on ::1, and a node without it does not wait for a firewall that drops IPv6",
        tags: Tags::full(),
        run: Run::Cluster(loopback::run),
    },
    Scenario {
        name: "80-services-shards-latest",
        description: "300 addresses in a sharded plan keep one owner each during an upgrade from the latest release, \
             the deletion of its Leases, and a rollback",
        tags: Tags::full().needs_release(),
        run: Run::Cluster(shards::shards),
    },
    Scenario {
        name: "80-services-pool",
        description: "--servicesPool allocates unique addresses across failovers, keeps kube-vip-cloud-provider's \
             assignments and reports exhaustion",
        tags: Tags::quick(),
        run: Run::Cluster(pool::pool),
    },
    Scenario {
        name: "80-services-pool-options",
        description: "a pool opens a node's address on its listed ports only, and its Services follow an IPv6 prefix",
        tags: Tags::full(),
        run: Run::Cluster(pool_options::with_config_map),
    },
    Scenario {
        name: "80-services-edits",
        description: "pool addresses survive a replace or a restore, and follow edits; conflicting, unusable and (in \
             strict mode) out-of-pool addresses are refused",
        tags: Tags::full(),
        run: Run::Cluster(edits::edits),
    },
    Scenario {
        name: "80-services-keeping",
        description: "a pool address survives a rename, a change of type, a restart and an export, and follows sed",
        tags: Tags::full(),
        run: Run::Cluster(edits::keeping::run),
    },
    Scenario {
        name: "80-services-allocation",
        description: "Services get the right address after an absence, as a copy, with a misspelled key, when they \
             request a host's address, and beside a silent webhook",
        tags: Tags::full(),
        run: Run::Cluster(edits::allocation::run),
    },
    Scenario {
        name: "80-services-rollback",
        description: "ignored and renamed Services keep their pool addresses through a rollback and an upgrade",
        tags: Tags::full().needs_release(),
        run: Run::Cluster(edits::allocation::rollback),
    },
    Scenario {
        name: "80-services-rolling",
        description: "a Service stays reachable through a rolling restart and a killed node",
        tags: Tags::full(),
        run: Run::Cluster(lifecycle::rolling),
    },
    Scenario {
        name: "80-services-hybrid",
        description: "losing the control-plane lease withdraws its route and keeps Service routes and sessions",
        tags: Tags::full(),
        run: Run::Cluster(lifecycle::hybrid),
    },
    Scenario {
        name: "80-services-left",
        description: "Service addresses left by kube-vip 0.8 are recognised and removed from nodes that do not serve \
             them (ARP and BGP)",
        tags: Tags::full(),
        run: Run::Cluster(coexistence::leftovers),
    },
    Scenario {
        name: "80-services-kept-vip",
        description: "a Service keeps the control-plane VIP that it had under kube-vip, and a new one does not get it",
        tags: Tags::full(),
        run: Run::Cluster(reserved::control_plane_vip),
    },
    Scenario {
        name: "80-services-named-vip",
        description: "a Service's address in --address is announced without --controlplane, unless another host has it",
        tags: Tags::full(),
        run: Run::Cluster(reserved::named_by_arp),
    },
    Scenario {
        name: "80-services-on-lo",
        description: "BGP advertises a Service's address that the hosts have on lo, or that --address names",
        tags: Tags::full(),
        run: Run::Cluster(reserved::routed),
    },
    Scenario {
        name: "80-services-pool-on-lo",
        description: "an IPAddressPool gives out an address that the hosts have on lo",
        tags: Tags::full(),
        run: Run::Cluster(reserved::routed_from_pool_object),
    },
    Scenario {
        name: "80-services-beside",
        description: "vipcast takes over the Services lease from kube-vip and ignores Services of MetalLB's class",
        tags: Tags::full(),
        run: Run::Cluster(coexistence::beside_other_controllers),
    },
    Scenario {
        name: "80-services-names",
        description: "a Service follows its DNS name, and keeps its address while the name does not resolve",
        tags: Tags::full(),
        run: Run::Cluster(dns::names),
    },
    Scenario {
        name: "80-services-flush",
        description: "flush-conntrack deletes the selected entries on the node that takes the Service over",
        tags: Tags::full(),
        run: Run::Cluster(conntrack::flush),
    },
    Scenario {
        name: "80-services-vlan",
        description: "serviceVLAN creates the interface (Debian kernel), and removes only its own, also after a crash",
        tags: Tags::full().needs_machine(),
        run: Run::Cluster(vlan::vlan),
    },
];
