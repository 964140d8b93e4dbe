//! A node needs a healthy API server and a BGP session to advertise or be a candidate.

mod anycast;
mod certificate;
mod claim;
mod command;
mod credentials;
mod fixture;
mod hardened;
mod local_api;
mod moves;
mod offers;
mod own_url;
mod proxy;
mod shared_lack;
mod start;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "40-responses",
        description: "no election: a 500, a redirect or a timeout removes route and address; a 200 restores them",
        tags: Tags::full(),
        run: Run::Site(anycast::responses),
    },
    Scenario {
        name: "40-long-timeout",
        description: "no election, a timeout above the period: a slow server keeps its route, and a hung one loses it",
        tags: Tags::full(),
        run: Run::Site(anycast::long_timeout),
    },
    Scenario {
        name: "40-command",
        description: "a health check command that fails or hangs moves the route: anycast, etcd and member election",
        tags: Tags::full(),
        run: Run::Site(command::without_kubernetes),
    },
    Scenario {
        name: "40-command-lease",
        description: "a health check command that fails or hangs moves the route, with a Kubernetes Lease",
        tags: Tags::full(),
        run: Run::Cluster(command::with_lease),
    },
    Scenario {
        name: "40-uplink-recreated",
        description: "no election: the session survives recreating the uplink, and the node is reachable again",
        tags: Tags::full(),
        run: Run::Site(anycast::uplink_recreated),
    },
    Scenario {
        name: "40-all-unhealthy",
        description: "no election, all nodes unhealthy: no route, or with fail-open a route less preferred than a \
             healthy node's",
        tags: Tags::full(),
        run: Run::Site(anycast::all_unhealthy),
    },
    Scenario {
        name: "40-local-api",
        description: "no election: the local API server is killed, frozen and restored; checks reuse one connection",
        tags: Tags::full(),
        run: Run::Cluster(local_api::run),
    },
    Scenario {
        name: "40-certificate",
        description: "a wrong CA, a wrong server name or a missing CA is reported, and the VIP is not advertised",
        tags: Tags::full(),
        run: Run::Cluster(certificate::run),
    },
    Scenario {
        name: "40-credentials",
        description: "the health check uses the kubeconfig's credentials if anonymous /readyz returns 401 or 403",
        tags: Tags::full(),
        run: Run::Cluster(credentials::with_credentials),
    },
    Scenario {
        name: "40-hardened-api",
        description: "--bind-address with kubernetes_addr, P-521 keys, no anonymous access: no warning, also on a \
             worker",
        tags: Tags::full(),
        run: Run::Cluster(hardened::run),
    },
    Scenario {
        name: "40-unhealthy-claims-last",
        description: "a node with a dead API server leaves a free lease to others for 30 s; the first healthy node \
             takes over",
        tags: Tags::full(),
        run: Run::Cluster(claim::unhealthy_last),
    },
    Scenario {
        name: "40-worker-proxy",
        description: "a worker with an API proxy on loopback is no candidate for the VIP, unless it runs the load \
             balancer",
        tags: Tags::full(),
        run: Run::Cluster(proxy::worker_proxy),
    },
    Scenario {
        name: "40-start",
        description: "the health check adds negligible start-up time",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(start::startup_delay),
    },
    Scenario {
        name: "40-unhealthy-leader",
        description: "the leader's API server dies: handover without loss, and no failback on recovery",
        tags: Tags::gate(),
        run: Run::Cluster(moves::local_api_failure),
    },
    Scenario {
        name: "40-uplink",
        description: "the leader's uplink loses carrier while the API is reachable: handover, and no failback",
        tags: Tags::full(),
        run: Run::Cluster(moves::carrier_loss),
    },
    Scenario {
        name: "40-none-healthy",
        description: "all nodes unhealthy: the leader keeps the lease until one node recovers",
        tags: Tags::full(),
        run: Run::Cluster(moves::none_healthy),
    },
    Scenario {
        name: "40-one-flaps",
        description: "a health check that flaps on the leader for 25 s moves the VIP at most once",
        tags: Tags::full(),
        run: Run::Cluster(moves::one_flaps),
    },
    Scenario {
        name: "40-all-flap",
        description: "health checks flap on all nodes: after three moves, the dwell time limits further ones",
        tags: Tags::full(),
        run: Run::Cluster(moves::all_flap),
    },
    Scenario {
        name: "40-all-lack-family",
        description: "a dual-stack VIP moves only if another node has the missing family; early takeover still works",
        tags: Tags::full(),
        run: Run::Cluster(shared_lack::family),
    },
    Scenario {
        name: "40-all-lack-sessions",
        description: "ARP and BGP without the router: early takeover, and a leader without an API server hands over",
        tags: Tags::full(),
        run: Run::Cluster(shared_lack::sessions),
    },
    Scenario {
        name: "40-planned-without-sessions",
        description: "ARP and BGP without the router: a leader that stops or is drained hands over without loss",
        tags: Tags::full(),
        run: Run::Cluster(shared_lack::planned_moves),
    },
    Scenario {
        name: "40-own-url",
        description: "a check by URL with a long timeout or none: a leader whose API server freezes hands over",
        tags: Tags::full(),
        run: Run::Cluster(own_url::frozen_server),
    },
    Scenario {
        name: "40-slow-url-members",
        description: "the member election and a check by URL with a long timeout: nothing moves if all servers are slow",
        tags: Tags::full(),
        run: Run::Cluster(own_url::slow_servers_with_members),
    },
    Scenario {
        name: "40-session-returns",
        description: "BGP alone: a leader without an API server hands over as soon as a follower has a session again",
        tags: Tags::full(),
        run: Run::Cluster(offers::session_returns),
    },
    Scenario {
        name: "40-only-session",
        description: "BGP alone: a leader without an API server keeps the VIP while it has the only session",
        tags: Tags::full(),
        run: Run::Cluster(offers::only_session),
    },
    Scenario {
        name: "40-only-session-balancer",
        description: "the same with the load balancer, which keeps the API reachable meanwhile",
        tags: Tags::full(),
        run: Run::Cluster(offers::only_session_with_balancer),
    },
    Scenario {
        name: "40-missed-offer",
        description: "the only follower watches the Lease through the leader's frozen API server, and still takes over",
        tags: Tags::full(),
        run: Run::Cluster(offers::missed),
    },
];
