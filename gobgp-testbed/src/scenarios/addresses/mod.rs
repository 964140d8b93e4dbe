//! Binding VIPs on a node, beside its own addresses, and routing table mode.

mod address_order;
mod altnames;
mod binding;
mod ownership;
mod source;
mod tables;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "03-left-behind",
        description: "a VIP left by kube-vip is rebound on the leader and removed on a follower; other addresses are \
             kept",
        tags: Tags::gate(),
        run: Run::Cluster(ownership::left_behind),
    },
    Scenario {
        name: "03-own-address",
        description: "a VIP that is the node's own address is refused and left alone",
        tags: Tags::gate(),
        run: Run::Cluster(ownership::node_addresses),
    },
    Scenario {
        name: "03-node-address-first",
        description: "the node's IPv4 address stays first after an upgrade and after it is re-added; the VIP is never \
             a source",
        tags: Tags::full(),
        run: Run::Site(address_order::ipv4_order),
    },
    Scenario {
        name: "03-node-address-first-ipv6",
        description: "on an IPv6-only node the VIP is bound on lo, and a neighbor still resolves it",
        tags: Tags::full(),
        run: Run::Site(address_order::ipv6_order),
    },
    Scenario {
        name: "03-interface-altname",
        description: "short and long altnames work as --interface and as the BGP source interface",
        tags: Tags::full(),
        run: Run::Site(altnames::altnames),
    },
    Scenario {
        name: "12-source-lo",
        description: "IPv4 and IPv6 VIPs on lo are never the source of BGP or API connections",
        tags: Tags::full(),
        run: Run::Cluster(source::only_on_lo),
    },
    Scenario {
        name: "12-source-uplink",
        description: "VIPs on the uplink are not used as source addresses even if kernel routes prefer them",
        tags: Tags::full(),
        run: Run::Cluster(source::preferred_on_the_uplink),
    },
    Scenario {
        name: "60-interface-recreated",
        description: "the VIP is rebound and advertised after its interface is recreated; sessions stay up",
        tags: Tags::full(),
        run: Run::Site(binding::interface_recreated),
    },
    Scenario {
        name: "60-interface-gone",
        description: "deleting the leader's VIP interface causes a failover, with no failback when it returns",
        tags: Tags::full(),
        run: Run::Cluster(binding::interface_gone),
    },
    Scenario {
        name: "60-cannot-serve",
        description: "another node takes over if IPv6 is disabled, CAP_NET_ADMIN is missing or no session carries the \
             address family",
        tags: Tags::full(),
        run: Run::Cluster(binding::cannot_serve),
    },
    Scenario {
        name: "60-rtnl-held",
        description: "another process holds the RTNL lock: the leader keeps serving, a shutdown still unbinds, and no \
             local route is lost",
        // It blocks address changes in all network namespaces.
        tags: Tags::full().causes_stalls(),
        run: Run::Cluster(binding::rtnl::held),
    },
    Scenario {
        name: "60-flushed",
        description: "a VIP removed by another program is rebound immediately and stays advertised",
        tags: Tags::full(),
        run: Run::Site(binding::sharing::flushed),
    },
    Scenario {
        name: "60-two-vipcasts",
        description: "two instances on one node leave each other's VIPs alone and clean up after a dead instance",
        tags: Tags::full(),
        run: Run::Site(binding::sharing::two_vipcasts),
    },
    Scenario {
        name: "60-confined",
        description: "an instance that may not reach the others' sockets removes only the VIP of a dead one",
        tags: Tags::full(),
        run: Run::Site(binding::sharing::confined),
    },
    Scenario {
        name: "60-other-copy",
        description: "connections of another program that shares the address survive removal of the VIP",
        tags: Tags::full(),
        run: Run::Site(binding::sharing::other_copy),
    },
    Scenario {
        name: "60-many",
        description: "10,000 VIPs under one lease are advertised without a session reset and withdrawn when the API is \
             unreachable",
        tags: Tags::full().causes_stalls(),
        run: Run::Cluster(binding::scale::many),
    },
    Scenario {
        name: "60-add-and-remove",
        description: "adding and removing 2,000 VIPs by reload affects neither sessions nor the existing route",
        tags: Tags::full(),
        run: Run::Site(binding::scale::add_and_remove),
    },
    Scenario {
        name: "60-two-leases",
        description: "VIPs with separate leases have different leaders and hand over independently",
        tags: Tags::full(),
        run: Run::Cluster(binding::sharing::two_leases),
    },
    Scenario {
        name: "72-table-bird",
        description: "a local BIRD advertises the route in table 198 while the API server is healthy; unrelated routes \
             are kept",
        tags: Tags::quick(),
        run: Run::Cluster(|cluster| tables::with_unrelated_routes(cluster, tables::daemons::start_bird)),
    },
    Scenario {
        name: "72-table-frr",
        description: "as above, with FRR, which prefers and advertises the connected address",
        tags: Tags::full(),
        run: Run::Cluster(|cluster| tables::with_unrelated_routes(cluster, tables::daemons::start_frr)),
    },
    Scenario {
        name: "72-table-local",
        description: "--tableID, --tableType 2 and --routingProtocol apply to IPv4 and IPv6 routes through status, \
             drain, undrain and SIGTERM",
        tags: Tags::full(),
        run: Run::Cluster(tables::local_routes),
    },
    Scenario {
        name: "72-table-no-descriptors",
        description: "a node without file descriptors keeps its route, withdraws it when its health check fails, and \
             reports one that it cannot restore",
        tags: Tags::full(),
        run: Run::Cluster(tables::faults::without_election),
    },
    Scenario {
        name: "72-table-route-lost",
        description: "a Service leaves an owner that cannot restore its route, unless the table has another",
        tags: Tags::full(),
        run: Run::Cluster(tables::faults::placed_service),
    },
    Scenario {
        name: "72-table-static-route",
        description: "with --arp and an election, a static route to the VIP is reported and moves nothing",
        tags: Tags::full(),
        run: Run::Cluster(tables::faults::static_route),
    },
    Scenario {
        name: "72-table-two-cleaners",
        description: "two instances with --cleanRoutingTable keep each other's routes, and remove a dead one's",
        tags: Tags::full(),
        run: Run::Site(tables::cleaning::two_instances),
    },
];
