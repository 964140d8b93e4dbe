//! Faults of the Kubernetes API. They may move or withdraw the VIP, but never reset a BGP session.

mod etcd_leader;
mod fixture;
mod lease;
mod load_balancer;
mod local_server;
mod outage;
mod quorum;
mod restart;
mod slow;
mod takeover;
mod unprocessed;
mod watches;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "06-api-restart-arp",
        description: "--arp: the only API server restarts; no lease or address moves, and no permission advice is \
             logged",
        tags: Tags::full(),
        run: Run::Cluster(restart::restart_arp),
    },
    Scenario {
        name: "06-api-restart-bgp",
        description: "the same with --bgp",
        tags: Tags::full(),
        run: Run::Cluster(restart::restart_bgp),
    },
    Scenario {
        name: "06-watch-power-loss",
        description: "the watched API server's host goes silent: a new Service is advertised within 5 s",
        tags: Tags::full(),
        run: Run::Cluster(watches::watch_power_loss),
    },
    Scenario {
        name: "06-watch-frozen",
        description: "the same if the API server is frozen and its kernel still answers",
        tags: Tags::full(),
        run: Run::Cluster(watches::watch_frozen),
    },
    Scenario {
        name: "06-watch-restored",
        description: "the same after an etcd restore, which also withdraws a Service that it undid",
        tags: Tags::full(),
        run: Run::Cluster(watches::watch_restored),
    },
    Scenario {
        name: "06-watch-haproxy",
        description: "behind HAProxy, the backend of the watches loses etcd: a route without pods goes within 60 s",
        tags: Tags::full(),
        run: Run::Cluster(load_balancer::one_backend_loses_etcd),
    },
    Scenario {
        name: "06-watch-haproxy-outage",
        description: "behind HAProxy, an idle node sends few probes, and no list if all backends lose etcd",
        tags: Tags::full(),
        run: Run::Cluster(load_balancer::all_backends_lose_etcd),
    },
    Scenario {
        name: "06-api-goaway",
        description: "--goaway-chance 0.02: requests that the API server has not processed cause no warning",
        tags: Tags::full(),
        run: Run::Cluster(unprocessed::goaway),
    },
    Scenario {
        name: "06-api-two-streams",
        description: "the same with a limit of two streams per connection",
        tags: Tags::full(),
        run: Run::Cluster(unprocessed::two_streams),
    },
    Scenario {
        name: "06-api-refused",
        description: "all API servers are down for 12 s: withdrawal at the renew deadline, no session reset, recovery \
             within 2 s",
        tags: Tags::full(),
        run: Run::Cluster(outage::refused),
    },
    Scenario {
        name: "06-api-dropped",
        description: "API outage caused by dropped packets",
        tags: Tags::full(),
        run: Run::Cluster(outage::dropped),
    },
    Scenario {
        name: "06-api-frozen",
        description: "API outage caused by frozen API servers",
        tags: Tags::full(),
        run: Run::Cluster(outage::frozen),
    },
    Scenario {
        name: "06-etcd-frozen",
        description: "API outage caused by frozen etcd",
        tags: Tags::full(),
        run: Run::Cluster(outage::etcd_frozen),
    },
    Scenario {
        name: "06-own-api-killed",
        description: "the leader's API server dies: it renews through another and keeps lease, route and sessions",
        tags: Tags::full(),
        run: Run::Cluster(local_server::own_killed),
    },
    Scenario {
        name: "06-own-api-frozen",
        description: "as above, with the API server frozen",
        tags: Tags::full(),
        run: Run::Cluster(local_server::own_frozen),
    },
    Scenario {
        name: "06-api-slow",
        description: "lease, route and VIP survive API latencies of 0.5, 1 and 2 s",
        // With 2 s of API latency, a renewal has a margin of only 0.5 s.
        tags: Tags::full().exclusive(),
        run: Run::Cluster(slow::slow),
    },
    Scenario {
        name: "06-api-slow-start",
        description: "initial election and failover work with an API latency of 1 s",
        tags: Tags::full().exclusive(),
        run: Run::Cluster(slow::slow_from_the_start),
    },
    Scenario {
        name: "06-lease-deleted",
        description: "the Lease is deleted: no dual ownership, and the newest leader wins",
        tags: Tags::gate(),
        run: Run::Cluster(lease::deleted),
    },
    Scenario {
        name: "06-lease-emptied",
        description: "the Lease is replaced by an empty one while the leader's API server hangs: no dual ownership",
        tags: Tags::full(),
        run: Run::Cluster(lease::emptied),
    },
    Scenario {
        name: "06-lease-stranger",
        description: "the Lease is replaced by one with an unknown holder: candidates wait for it to expire",
        tags: Tags::full(),
        run: Run::Cluster(lease::taken_by_admin),
    },
    Scenario {
        name: "06-restored",
        description: "etcd is restored to an earlier holder: no dual ownership, and the newest leader wins",
        tags: Tags::full(),
        run: Run::Cluster(lease::restored),
    },
    Scenario {
        name: "06-restored-released",
        description: "etcd is restored to a released Lease: no dual ownership",
        tags: Tags::full(),
        run: Run::Cluster(lease::restored_to_released),
    },
    Scenario {
        name: "06-restored-nothing",
        description: "etcd is restored to before the Lease existed: no dual ownership",
        tags: Tags::full(),
        run: Run::Cluster(lease::restored_to_nothing),
    },
    Scenario {
        name: "11-etcd-leader-arp",
        description: "--arp: etcd's leader loses power; a failover follows the election, and a healthy owner stays up",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(etcd_leader::arp),
    },
    Scenario {
        name: "11-etcd-leader-bgp",
        description: "the same with --bgp",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(etcd_leader::bgp),
    },
    Scenario {
        name: "11-quorum",
        description: "stacked etcd: the VIP fails over when one node with both the etcd leader and the VIP dies",
        tags: Tags::full(),
        run: Run::Cluster(quorum::quorum),
    },
    Scenario {
        name: "72-fast-with-api-server",
        description: "early takeover after a power loss of the leader, whose API server the successors use",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(takeover::with_api_server),
    },
];
