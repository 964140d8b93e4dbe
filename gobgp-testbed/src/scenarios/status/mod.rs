//! What vipcast reports: `status`, `check`, metrics, alerts and Events.

mod anycast;
mod exposure;
mod large;
mod lease_failures;
mod maintenance;
mod monitoring;
mod outage_estimates;
mod overview;
mod preflight;
mod report;
mod routes;
mod socket;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "44-status",
        description: "`vipcast status` agrees with each router, and reports a wrong password and a route that cannot \
             be sent",
        tags: Tags::full(),
        run: Run::Site(anycast::status),
    },
    Scenario {
        name: "44-status-last-words",
        description: "`status` shows BFD and a router's shutdown message; `vipcast log debug` changes the log level",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(anycast::shutdown_message),
    },
    Scenario {
        name: "44-status-maintenance",
        description: "two of three routers are shut down: the VIP counts as up, and their notes are the causes",
        tags: Tags::full(),
        run: Run::Site(maintenance::run),
    },
    Scenario {
        name: "44-status-large",
        description: "the probes, SIGUSR1, `routes`, `config` and `report` work with 10,000 addresses, one of which has \
             1,000 Services",
        tags: Tags::full().exclusive(),
        run: Run::Cluster(large::run),
    },
    Scenario {
        name: "44-routes",
        description: "`routes` equals FRR's table for both families, beside the latest release and after a reload; \
             `config` has the running settings",
        tags: Tags::full().needs_release(),
        run: Run::Site(routes::run),
    },
    Scenario {
        name: "44-report",
        description: "`report` on a node and on a cluster with MetalLB's objects has their state, and no secret",
        tags: Tags::full().needs_release(),
        run: Run::Cluster(report::run),
    },
    Scenario {
        name: "44-socket",
        description: "distinct errors for a control socket that is in use, stale, missing or not permitted",
        tags: Tags::full(),
        run: Run::Site(socket::availability),
    },
    Scenario {
        name: "44-socket-garbage",
        description: "malformed, idle and excess control connections affect neither session nor route",
        tags: Tags::full(),
        run: Run::Site(socket::bad_clients),
    },
    Scenario {
        name: "44-lease-failures",
        description: "`status` and `check` report a hanging admission webhook; `status` reports an expired certificate",
        tags: Tags::full(),
        run: Run::Cluster(lease_failures::lease_failures),
    },
    Scenario {
        name: "48-check",
        description: "`vipcast check` exits with 1 on errors, reports conflicting timers and starts nothing",
        tags: Tags::full(),
        run: Run::Site(outage_estimates::check),
    },
    Scenario {
        name: "48-outages",
        description: "outages predicted by `check` for a killed process and an API partition match what the client \
             measures",
        tags: Tags::full(),
        run: Run::Cluster(outage_estimates::estimates_hold),
    },
    Scenario {
        name: "57-valid",
        description: "`vipcast check` passes on a healthy node and changes nothing; it also runs unprivileged and \
             checks the Services lease and pool",
        tags: Tags::full(),
        run: Run::Cluster(preflight::valid_configuration),
    },
    Scenario {
        name: "57-invalid",
        description: "`check` reports remedies for refusing, silent and unreachable peers, missing permissions and a \
             VIP in a local subnet",
        tags: Tags::full(),
        run: Run::Cluster(preflight::invalid_configuration),
    },
    Scenario {
        name: "57-other-speaker",
        description: "`check` names another local BGP speaker and does not connect to that speaker's router",
        tags: Tags::full(),
        run: Run::Cluster(preflight::other_speaker),
    },
    Scenario {
        name: "57-routers",
        description: "`check` reports the AS of four routers, a wrong local AS, and a node that they do not know",
        tags: Tags::full(),
        run: Run::Site(preflight::routers),
    },
    Scenario {
        name: "90-alerts",
        description: "no alert in docs/alerts.yaml fires on a healthy cluster, and each fires on its fault",
        tags: Tags::full(),
        run: Run::Cluster(monitoring::alerts::alerts),
    },
    Scenario {
        name: "90-pages",
        description: "/, /metrics, /status and /readyz on a leader and a drained node, with links and mobile layout; \
             every query in docs/dashboard.json returns data",
        tags: Tags::full(),
        run: Run::Cluster(monitoring::pages::pages),
    },
    Scenario {
        name: "90-describe",
        description: "Events, the node label and metrics reflect a lost session, a stop, a drain and a crash",
        tags: Tags::gate(),
        run: Run::Cluster(monitoring::describe::describe),
    },
    Scenario {
        name: "90-findings",
        description: "a wrong interface appears in every output; a node without vipcast and a deleted namespace do not",
        tags: Tags::full(),
        run: Run::Cluster(monitoring::findings::findings),
    },
    Scenario {
        name: "90-settings-differ",
        description: "a node with another VIP is a finding on all nodes, and `drain` refuses to lose the VIP to it",
        tags: Tags::full(),
        run: Run::Cluster(monitoring::mistakes::settings_differ),
    },
    Scenario {
        name: "90-host-mistakes",
        description: "a wrong --port, a certificate without the VIP, InfiniBand and dropped heartbeats are findings",
        tags: Tags::full(),
        run: Run::Cluster(monitoring::mistakes::on_the_host),
    },
    Scenario {
        name: "90-network-mistakes",
        description: "a wrong AS is shown once; a prefix limit, a taken address and unserved Services are findings",
        tags: Tags::full(),
        run: Run::Cluster(monitoring::mistakes::in_the_network),
    },
    Scenario {
        name: "90-first-node",
        description: "beside Nodes without vipcast, `drain` calls only a Local Service down, and `status` names all",
        tags: Tags::full(),
        run: Run::Cluster(monitoring::advice::first_node),
    },
    Scenario {
        name: "90-full-pool",
        description: "`check` beside a running daemon names a full pool once",
        tags: Tags::full(),
        run: Run::Cluster(monitoring::advice::full_pool),
    },
    Scenario {
        name: "90-application-vip",
        description: "a worker's finding offers to turn the health check off, which restores an application's VIP",
        tags: Tags::full(),
        run: Run::Cluster(monitoring::advice::application_vip),
    },
    Scenario {
        name: "91-cluster-status",
        description: "kubectl vipcast lists owners, nodes and pools with the generated RBAC rules, directly, through the \
             API server's proxy and without the API; it marks unreachable nodes",
        tags: Tags::full(),
        run: Run::Cluster(overview::run),
    },
    Scenario {
        name: "92-status-at-vips",
        description: "the status ports answer at the node's addresses, but at no VIP of either process, IPVS or kube-vip",
        tags: Tags::gate(),
        run: Run::Cluster(exposure::vips::closed_at_vips),
    },
    Scenario {
        name: "92-status-names",
        description: "the page and the status name Services only to loopback and to a viewer, through a restart, beside \
             the latest release, and without an election",
        tags: Tags::gate().needs_release(),
        run: Run::Cluster(exposure::names::hidden_names),
    },
    Scenario {
        name: "92-status-metrics",
        description: "anonymous metrics keep their series, and name a Service only with --servicesElection",
        tags: Tags::gate(),
        run: Run::Cluster(exposure::metrics::anonymous_metrics),
    },
    Scenario {
        name: "92-status-public",
        description: "--publicStatus shows the names to every client, but not at a VIP",
        tags: Tags::full(),
        run: Run::Cluster(exposure::public::public_status),
    },
];
