//! A leader's route wins against stale routes and standby routes.

mod as_path;
mod configured_med;
mod isolation;
mod leaf_restart;
mod stale_routes;
mod standby;

use super::{Run, Scenario, Tags, repeat};
use crate::parts::router::RouterKind;

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "04-cut-off",
        description: "full partition with carrier up: the leader steps down, and its successor's MED beats the stale \
             route on all routers",
        tags: Tags::gate(),
        run: Run::Cluster(isolation::cut_off),
    },
    Scenario {
        name: "04-cut-off-default-check",
        description: "the same partition with the default health check",
        tags: Tags::full(),
        run: Run::Cluster(isolation::cut_off_with_default_check),
    },
    Scenario {
        name: "36-fence-off",
        description: "a configured MED overrides the MED fence for that peer, without a warning",
        tags: Tags::full(),
        run: Run::Cluster(configured_med::under_a_lease),
    },
    Scenario {
        name: "45-fabric-bird",
        description: "leaf-spine: a lower MED does not displace a dead node's route, but an AS path shorter by 3 does",
        tags: Tags::full(),
        run: Run::Site(|site| as_path::compare_paths(site, RouterKind::Bird)),
    },
    Scenario {
        name: "45-fabric-frr",
        description: "as above, with FRR",
        tags: Tags::full(),
        run: Run::Site(|site| as_path::compare_paths(site, RouterKind::Frr)),
    },
    Scenario {
        name: "45-reach",
        description: "best-path selection between a dead leader (vipcast or kube-vip) and its successor, over iBGP and \
             eBGP with ECMP",
        tags: Tags::full(),
        run: Run::Site(as_path::reach::run),
    },
    Scenario {
        name: "45-path-fence-bird",
        description: "two leaders are partitioned within one hold time: the fabric converges each time, and the long AS \
             path returns with them",
        tags: Tags::full(),
        run: Run::Cluster(|cluster| as_path::holders::successive_takeovers(cluster, RouterKind::Bird)),
    },
    Scenario {
        name: "45-path-fence-frr",
        description: "as above, with FRR",
        tags: Tags::gate(),
        run: Run::Cluster(|cluster| as_path::holders::successive_takeovers(cluster, RouterKind::Frr)),
    },
    Scenario {
        name: "45-margin-restored",
        description: "the short AS path outlasts the hold time after a crash; a restart or a handover restores the long \
             one, first on the wire and then in the Lease",
        tags: Tags::full(),
        run: Run::Cluster(as_path::holders::margin_restored),
    },
    Scenario {
        name: "45-other-as",
        description: "with nodes in different ASes, a router leaves the dead node's route only by ORIGIN or AS path",
        tags: Tags::full(),
        run: Run::Cluster(as_path::other_as::run),
    },
    Scenario {
        name: "45-other-announcers",
        description: "a backup with MED 1000, a prepend or LOCAL_PREF 90 gets no clients; with --bgpFence none, a leader's route \
             equals that of an announcer without a MED",
        tags: Tags::full(),
        run: Run::Cluster(as_path::other_announcers::run),
    },
    Scenario {
        name: "46-standby-bird",
        description: "a standby serves immediately when the leader is killed, partitioned or loses its uplink; no \
             failback",
        tags: Tags::gate().one_per_cpu(),
        run: Run::Cluster(|cluster| standby::faults::run(cluster, RouterKind::Bird)),
    },
    Scenario {
        name: "46-standby-frr",
        description: "as above, with FRR",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(|cluster| standby::faults::run(cluster, RouterKind::Frr)),
    },
    Scenario {
        name: "46-standby-handover",
        description: "a leader restart with standbys loses no ping, always leaves a route and shows in status (BIRD \
             and FRR)",
        tags: Tags::full().exclusive(),
        run: Run::Cluster(|cluster| {
            [RouterKind::Bird, RouterKind::Frr]
                .into_iter()
                .try_for_each(|kind| standby::planned::shut_down(cluster, kind))
        }),
    },
    Scenario {
        name: "46-standby-fabric",
        description: "leaf-spine: a standby in the other rack serves immediately when the leader is partitioned (BIRD \
             and FRR)",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(|cluster| {
            [RouterKind::Bird, RouterKind::Frr].into_iter().try_for_each(|kind| standby::fabric::run(cluster, kind))
        }),
    },
    Scenario {
        name: "49-current-med",
        description: "04-cut-off with BIRD 3 and FRR 10",
        tags: Tags::full().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "04-cut-off")),
    },
    Scenario {
        name: "49-current-local-pref",
        description: "07-ibgp with BIRD 3 and FRR 10",
        tags: Tags::full().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "07-ibgp")),
    },
    Scenario {
        name: "49-current-origin",
        description: "45-other-as with BIRD 3 and FRR 10",
        tags: Tags::full().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "45-other-as")),
    },
    Scenario {
        name: "49-current-path-bird",
        description: "45-path-fence-bird with BIRD 3",
        tags: Tags::full().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "45-path-fence-bird")),
    },
    Scenario {
        name: "49-current-path-frr",
        description: "45-path-fence-frr with FRR 10",
        tags: Tags::full().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "45-path-fence-frr")),
    },
    Scenario {
        name: "49-current-leaf-restart-bird",
        description: "75-fabric-restart-bird with BIRD 3",
        tags: Tags::full().one_per_cpu().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "75-fabric-restart-bird")),
    },
    Scenario {
        name: "49-current-leaf-restart-frr",
        description: "75-fabric-restart-frr with FRR 10",
        tags: Tags::full().one_per_cpu().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "75-fabric-restart-frr")),
    },
    Scenario {
        name: "75-fabric-default-fence",
        description: "FRR with damping and the README's flags: the ORIGIN stays IGP, four planned restarts suppress \
             nothing, and the status has advice",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(stale_routes::default_fence),
    },
    Scenario {
        name: "75-fabric-ibgp-standby",
        description: "iBGP in each rack, standby routes and the ORIGIN fence: the spine prefers the leader's route",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(stale_routes::ibgp_standbys),
    },
    Scenario {
        name: "75-fabric-stale-frr",
        description: "FRR with path filters, damping and default timers: after a power loss, clients in every rack reach \
             the VIP and a Service for two minutes",
        // It mostly watches, for minutes, so it takes no CPU for itself.
        tags: Tags::full(),
        run: Run::Cluster(stale_routes::behind_frr),
    },
    Scenario {
        name: "75-fabric-stale-bird",
        description: "a BIRD on each node, and leaves that keep its route for 240 s: traffic does not return to it",
        // It mostly watches, for minutes, so it takes no CPU for itself.
        tags: Tags::full(),
        run: Run::Cluster(stale_routes::behind_host_router),
    },
    Scenario {
        name: "75-fabric-restart-bird",
        description: "the leader's leaf restarts gracefully: no client of the VIP or of a Service waits 1 s longer than \
             with kube-vip",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(|cluster| leaf_restart::run(cluster, RouterKind::Bird)),
    },
    Scenario {
        name: "75-fabric-restart-frr",
        description: "as above, with FRR",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(|cluster| leaf_restart::run(cluster, RouterKind::Frr)),
    },
];
