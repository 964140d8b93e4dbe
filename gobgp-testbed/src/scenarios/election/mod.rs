//! Acquiring, handing over and losing the control-plane Lease.

mod contenders;
mod crashes;
mod drain;
mod frozen;
mod handover;
mod isolation;
mod last_resort;
mod lease_status;
mod lifecycle;
mod priority;
mod shared_lease;
mod sole_candidate;

pub use handover::handovers;

use super::{Run, Scenario, Tags, repeat};
use crate::parts::router::RouterKind;

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "01-main-job",
        description: "vipcast acquires the lease, binds the VIP and advertises it to gobgpd and BIRD; HTTPS works \
             through it",
        tags: Tags::quick(),
        run: Run::Cluster(lifecycle::main_job),
    },
    Scenario {
        name: "02-sigterm",
        description: "on SIGTERM the leader withdraws, sends Cease 6/2, unbinds, releases the lease and exits with 0; \
             the next node advertises",
        tags: Tags::gate(),
        run: Run::Cluster(lifecycle::sigterm),
    },
    Scenario {
        name: "02-sigterm-alone",
        description: "as above, before the next node is a candidate: its route spends no MED step",
        tags: Tags::full(),
        run: Run::Cluster(lifecycle::sigterm_alone),
    },
    Scenario {
        name: "02-sigterm-under-flood",
        description: "graceful shutdown while the router floods vipcast with updates",
        tags: Tags::full(),
        run: Run::Cluster(lifecycle::sigterm_under_flood),
    },
    Scenario {
        name: "02-second-signal",
        description: "a second SIGTERM during shutdown exits immediately",
        tags: Tags::full(),
        run: Run::Cluster(lifecycle::second_signal),
    },
    Scenario {
        name: "03-kill",
        description: "SIGKILL closes the session, the next node advertises, and the leftover address is removed",
        tags: Tags::gate(),
        run: Run::Cluster(lifecycle::kill),
    },
    Scenario {
        name: "03-restart",
        description: "without heartbeats, a killed leader that restarts within its lease resumes immediately",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(lifecycle::restart),
    },
    Scenario {
        name: "04-management-cut",
        description: "API partition: the route is withdrawn at the renew deadline and sessions stay up",
        tags: Tags::gate(),
        run: Run::Cluster(isolation::management_cut),
    },
    Scenario {
        name: "04-deaf",
        description: "API partition with inbound BGP traffic dropped: routers still receive the withdrawal",
        tags: Tags::full(),
        run: Run::Cluster(isolation::inbound_dropped),
    },
    Scenario {
        name: "04-one-way",
        description: "the leader's outbound traffic is dropped: it hands over once all sessions are down, with no \
             failback",
        tags: Tags::full(),
        run: Run::Cluster(isolation::one_way_out),
    },
    Scenario {
        name: "04-one-way-in",
        description: "as above, with inbound traffic dropped",
        tags: Tags::full(),
        run: Run::Cluster(isolation::one_way_in),
    },
    Scenario {
        name: "05-frozen",
        description: "SIGSTOP for longer than the lease but within the hold time: no traffic returns to the resumed \
             node",
        tags: Tags::gate(),
        run: Run::Cluster(frozen::within_the_hold_time),
    },
    Scenario {
        name: "05-frozen-long",
        description: "SIGSTOP for longer than the lease and the hold time: no traffic returns to the resumed node",
        tags: Tags::full(),
        run: Run::Cluster(frozen::beyond_the_hold_time),
    },
    Scenario {
        name: "05-hung",
        description: "the runtime hangs: the watchdog removes the route at the renew deadline and the VIP fails over",
        tags: Tags::gate(),
        run: Run::Cluster(frozen::hung),
    },
    Scenario {
        name: "05-systemd",
        description: "systemd receives ready, watchdog and stopping notifications, and none from a hung runtime",
        tags: Tags::full(),
        run: Run::Site(frozen::systemd::supervised),
    },
    Scenario {
        name: "08-contenders",
        description: "failover and release in both directions with current and old client-go, at 5/3/1 and 15/10/2",
        tags: Tags::full(),
        run: Run::Cluster(contenders::both_directions),
    },
    Scenario {
        name: "08-slower-contender",
        description: "vipcast at 5/3/1 honours another candidate's 15 s lease and warns once about the mismatch",
        tags: Tags::full(),
        run: Run::Cluster(contenders::slower_contender),
    },
    Scenario {
        name: "08-release-shapes",
        description: "a lease released by other client implementations is acquired immediately",
        tags: Tags::full(),
        run: Run::Cluster(contenders::release_shapes),
    },
    Scenario {
        name: "08-twin-vipcast",
        description: "a second vipcast on the node is reported; the first steps down and the address stays bound",
        tags: Tags::full(),
        run: Run::Cluster(contenders::duplicate_identity::second_vipcast),
    },
    Scenario {
        name: "08-twin-client-go",
        description: "a client-go candidate with the node's identity is reported; the address stays bound and vipcast \
             resumes when it exits",
        tags: Tags::full(),
        run: Run::Cluster(contenders::duplicate_identity::same_identity),
    },
    Scenario {
        name: "08-shared-lease",
        description: "IPv4 and IPv6 pods share a lease and hand over together; a second host with the same node name \
             stays passive",
        tags: Tags::full(),
        run: Run::Cluster(shared_lease::run),
    },
    Scenario {
        name: "42-control",
        description: "baseline without vipcast: packet loss in BIRD and FRR when the best route changes",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(handover::baseline::replaced_routes),
    },
    Scenario {
        name: "42-planned-bird",
        description: "three graceful leader shutdowns and a drain lose no ping or new connection; established \
             connections are reset, and the drain is recorded in the node's Lease (BIRD)",
        tags: Tags::gate().exclusive(),
        run: Run::Cluster(|cluster| handover::causes::planned(cluster, RouterKind::Bird)),
    },
    Scenario {
        name: "42-planned-frr",
        description: "as above, with FRR",
        tags: Tags::gate().exclusive(),
        run: Run::Cluster(|cluster| handover::causes::planned(cluster, RouterKind::Frr)),
    },
    Scenario {
        name: "42-unfit",
        description: "the leader's API server dies: it renews through another until a healthy node takes over, with no \
             outage (BIRD and FRR)",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(handover::causes::local_api_failure),
    },
    Scenario {
        name: "42-dead-candidate",
        description: "the first candidate has just died: the second acquires the lease with no outage",
        tags: Tags::full(),
        run: Run::Cluster(handover::faults::dead_candidate),
    },
    Scenario {
        name: "42-partly-connected",
        description: "the candidate with sessions to both routers is preferred over one with a single session",
        tags: Tags::full(),
        run: Run::Cluster(handover::faults::partly_connected_candidate),
    },
    Scenario {
        name: "42-late-candidate",
        description: "a frozen first candidate that resumes too late does not acquire the lease",
        tags: Tags::full(),
        run: Run::Cluster(handover::faults::late_candidate),
    },
    Scenario {
        name: "42-successor-dies",
        description: "the successor dies after acquiring the lease: the third node takes over within the lease \
             duration",
        tags: Tags::full(),
        run: Run::Cluster(handover::faults::successor_dies),
    },
    Scenario {
        name: "42-stale-offer",
        description: "a stale handover offer preserved by client-go is ignored",
        tags: Tags::full(),
        run: Run::Cluster(handover::faults::stale_offer),
    },
    Scenario {
        name: "42-alone",
        description: "the leader's API server dies and only client-go candidates remain: it withdraws, releases the lease \
             and rejoins later",
        tags: Tags::full(),
        run: Run::Cluster(sole_candidate::yields_to_client_go),
    },
    Scenario {
        name: "43-resume",
        description: "without heartbeats, a killed and restarted leader resumes immediately; after a second crash it \
             waits like any candidate",
        tags: Tags::full(),
        run: Run::Cluster(crashes::resume_once),
    },
    Scenario {
        name: "43-crash-loop",
        description: "ten leader crashes within a minute move the VIP at most once",
        tags: Tags::full(),
        run: Run::Cluster(crashes::crash_loop),
    },
    Scenario {
        name: "43-expiry",
        description: "an elected BGP VIP stays while its leader runs, even without file descriptors, and expires after \
             a kill; an upgrade and a rollback adopt it",
        tags: Tags::full(),
        run: Run::Cluster(crashes::expiry),
    },
    Scenario {
        name: "44-drain",
        description: "`vipcast drain` marks, withdraws and unbinds the VIP with no session reset or packet loss; \
             undrain restores it",
        tags: Tags::full(),
        run: Run::Site(drain::manual),
    },
    Scenario {
        name: "44-drain-restart",
        description: "only a persistent drain survives a restart; a node that starts drained advertises nothing",
        tags: Tags::full(),
        run: Run::Site(drain::restart),
    },
    Scenario {
        name: "44-drain-lease",
        description: "status of leader and follower; a drained leader hands over and leaves the election until \
             undrained",
        tags: Tags::gate(),
        run: Run::Cluster(lease_status::drain),
    },
    Scenario {
        name: "44-cordon",
        description: "--drainOnCordon follows cordon and uncordon, and reports a missing Node",
        tags: Tags::full(),
        run: Run::Cluster(lease_status::cordon),
    },
    Scenario {
        name: "49-current-main-job",
        description: "01-main-job with BIRD 3",
        tags: Tags::full().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "01-main-job")),
    },
    Scenario {
        name: "60-cluster-of-one",
        description: "a single control-plane node using the API's Service keeps the VIP while /readyz fails but writes \
             succeed",
        tags: Tags::full(),
        run: Run::Cluster(last_resort::cluster_of_one),
    },
    Scenario {
        name: "60-all-drained",
        description: "all nodes start drained: one still serves the VIP and hands over to the first undrained node",
        tags: Tags::full(),
        run: Run::Cluster(last_resort::all_drained),
    },
    Scenario {
        name: "74-priority",
        description: "the VIP fails back without loss after the delay, leaves an unhealthy node with the highest priority, \
             and goes to the next priority on a handover and after a failure",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(priority::run),
    },
];
