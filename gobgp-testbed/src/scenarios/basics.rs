//! Lists the basic scenarios: a control-plane VIP, its election and its BGP sessions.
//!
//! The list is ordered by scenario number, which interleaves the modules that implement it. Other modules list their
//! own scenarios.

use super::{
    Area, Run, Scenario, Tags, addresses, anycast, api, attributes, bfd, commandline, contenders, isolation, lifecycle,
    md5, md5_diagnosis, parts, restarts, rotation, sessions, source, ttl, unnumbered,
};

pub(super) const BASICS: &[Scenario] = &[
    Scenario {
        name: "00-parts",
        description: "testbed self-test: route propagation from gobgpd, link failures and client connectivity",
        tags: Tags::full(Area::Bgp),
        run: Run::Cluster(parts::run),
    },
    Scenario {
        name: "01-main-job",
        description: "vipcast acquires the lease, binds the VIP and advertises it to gobgpd and BIRD; HTTPS works \
             through it",
        tags: Tags::quick(Area::Election),
        run: Run::Cluster(lifecycle::main_job),
    },
    Scenario {
        name: "02-sigterm",
        description: "on SIGTERM the leader withdraws, sends Cease 6/2, unbinds, releases the lease and exits with 0; \
             the next node advertises",
        tags: Tags::gate(Area::Election),
        run: Run::Cluster(lifecycle::sigterm),
    },
    Scenario {
        name: "02-sigterm-alone",
        description: "as above, before the next node is a candidate: its route spends no MED step",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(lifecycle::sigterm_alone),
    },
    Scenario {
        name: "02-sigterm-under-flood",
        description: "graceful shutdown while the router floods vipcast with updates",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(lifecycle::sigterm_under_flood),
    },
    Scenario {
        name: "02-second-signal",
        description: "a second SIGTERM during shutdown exits immediately",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(lifecycle::second_signal),
    },
    Scenario {
        name: "03-kill",
        description: "SIGKILL closes the session, the next node advertises, and the leftover address is removed",
        tags: Tags::gate(Area::Election),
        run: Run::Cluster(lifecycle::kill),
    },
    Scenario {
        name: "03-restart",
        description: "without heartbeats, a killed leader that restarts within its lease resumes immediately",
        tags: Tags::full(Area::Election).one_per_cpu(),
        run: Run::Cluster(lifecycle::restart),
    },
    Scenario {
        name: "03-left-behind",
        description: "a VIP left by kube-vip is rebound on the leader and removed on a follower; other addresses are \
             kept",
        tags: Tags::gate(Area::Addresses),
        run: Run::Cluster(addresses::left_behind),
    },
    Scenario {
        name: "03-own-address",
        description: "a VIP that is the node's own address is refused and left alone",
        tags: Tags::gate(Area::Addresses),
        run: Run::Cluster(addresses::node_addresses),
    },
    Scenario {
        name: "04-cut-off",
        description: "full partition with carrier up: the leader steps down, and its successor's MED beats the stale \
             route on all routers",
        tags: Tags::gate(Area::Fencing),
        run: Run::Cluster(isolation::cut_off),
    },
    Scenario {
        name: "04-cut-off-default-check",
        description: "the same partition with the default health check",
        tags: Tags::full(Area::Fencing),
        run: Run::Cluster(isolation::cut_off_with_default_check),
    },
    Scenario {
        name: "04-management-cut",
        description: "API partition: the route is withdrawn at the renew deadline and sessions stay up",
        tags: Tags::gate(Area::Election),
        run: Run::Cluster(isolation::management_cut),
    },
    Scenario {
        name: "04-deaf",
        description: "API partition with inbound BGP traffic dropped: routers still receive the withdrawal",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(isolation::inbound_dropped),
    },
    Scenario {
        name: "04-one-way",
        description: "the leader's outbound traffic is dropped: it hands over once all sessions are down, with no \
             failback",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(isolation::one_way_out),
    },
    Scenario {
        name: "04-one-way-in",
        description: "as above, with inbound traffic dropped",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(isolation::one_way_in),
    },
    Scenario {
        name: "06-api-refused",
        description: "all API servers are down for 12 s: withdrawal at the renew deadline, no session reset, recovery \
             within 2 s",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::refused),
    },
    Scenario {
        name: "06-api-dropped",
        description: "API outage caused by dropped packets",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::dropped),
    },
    Scenario {
        name: "06-api-frozen",
        description: "API outage caused by frozen API servers",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::frozen),
    },
    Scenario {
        name: "06-etcd-frozen",
        description: "API outage caused by frozen etcd",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::etcd_frozen),
    },
    Scenario {
        name: "06-own-api-killed",
        description: "the leader's API server dies: it renews through another and keeps lease, route and sessions",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::own_killed),
    },
    Scenario {
        name: "06-own-api-frozen",
        description: "as above, with the API server frozen",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::own_frozen),
    },
    Scenario {
        name: "06-api-slow",
        description: "lease, route and VIP survive API latencies of 0.5, 1 and 2 s",
        // With 2 s of API latency, a renewal has a margin of only 0.5 s.
        tags: Tags::full(Area::Api).exclusive(),
        run: Run::Cluster(api::slow),
    },
    Scenario {
        name: "06-api-slow-start",
        description: "initial election and failover work with an API latency of 1 s",
        tags: Tags::full(Area::Api).exclusive(),
        run: Run::Cluster(api::slow_from_the_start),
    },
    Scenario {
        name: "06-lease-deleted",
        description: "the Lease is deleted: no dual ownership, and the newest leader wins",
        tags: Tags::gate(Area::Api),
        run: Run::Cluster(api::deleted),
    },
    Scenario {
        name: "06-lease-emptied",
        description: "the Lease is replaced by an empty one while the leader's API server hangs: no dual ownership",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::emptied),
    },
    Scenario {
        name: "06-lease-stranger",
        description: "the Lease is replaced by one with an unknown holder: candidates wait for it to expire",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::taken_by_admin),
    },
    Scenario {
        name: "06-restored",
        description: "etcd is restored to an earlier holder: no dual ownership, and the newest leader wins",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::restored),
    },
    Scenario {
        name: "06-restored-released",
        description: "etcd is restored to a released Lease: no dual ownership",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::restored_to_released),
    },
    Scenario {
        name: "06-restored-nothing",
        description: "etcd is restored to before the Lease existed: no dual ownership",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::restored_to_nothing),
    },
    Scenario {
        name: "07-md5",
        description: "TCP-MD5 with four routers: only matching passwords connect, and mismatches are diagnosed in the \
             log",
        tags: Tags::gate(Area::Bgp),
        run: Run::Site(md5::passwords),
    },
    Scenario {
        name: "07-md5-closed-port",
        description: "a closed port is distinguished from a wrong password, and the session comes up when the port \
             opens",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(md5::closed_port),
    },
    Scenario {
        name: "07-families",
        description: "both VIPs over IPv6 sessions, then over IPv4 sessions, each with a next hop of its own family",
        tags: Tags::gate(Area::Bgp),
        run: Run::Cluster(sessions::families),
    },
    Scenario {
        name: "07-four-octet-as",
        description: "4-octet AS numbers on both sides, then on the router only",
        tags: Tags::gate(Area::Bgp),
        run: Run::Cluster(sessions::four_octet_as),
    },
    Scenario {
        name: "07-ibgp",
        description: "iBGP: the AS path is empty and LOCAL_PREF is part of the fence",
        tags: Tags::gate(Area::Bgp),
        run: Run::Cluster(sessions::ibgp),
    },
    Scenario {
        name: "07-port",
        description: "routers on port 1790",
        tags: Tags::full(Area::Bgp),
        run: Run::Cluster(sessions::port),
    },
    Scenario {
        name: "07-multihop",
        description: "a router two hops away requires multihop",
        tags: Tags::gate(Area::Bgp),
        run: Run::Cluster(sessions::multihop),
    },
    Scenario {
        name: "07-source-ip",
        description: "--sourceIP sets the session's local address and the next hop",
        tags: Tags::full(Area::Bgp),
        run: Run::Cluster(sessions::source_ip),
    },
    Scenario {
        name: "07-source-if",
        description: "--sourceIF selects the session's outgoing interface",
        tags: Tags::full(Area::Bgp),
        run: Run::Cluster(sessions::source_if),
    },
    Scenario {
        name: "08-contenders",
        description: "failover and release in both directions with current and old client-go, at 5/3/1 and 15/10/2",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(contenders::both_directions),
    },
    Scenario {
        name: "08-slower-contender",
        description: "vipcast at 5/3/1 honours another candidate's 15 s lease and warns once about the mismatch",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(contenders::slower_contender),
    },
    Scenario {
        name: "08-release-shapes",
        description: "a lease released by other client implementations is acquired immediately",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(contenders::release_shapes),
    },
    Scenario {
        name: "08-twin-vipcast",
        description: "a second vipcast on the node is reported; the first steps down and the address stays bound",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(contenders::second_vipcast),
    },
    Scenario {
        name: "08-twin-client-go",
        description: "a client-go candidate with the node's identity is reported; the address stays bound and vipcast \
             resumes when it exits",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(contenders::same_identity),
    },
    Scenario {
        name: "09-anycast",
        description: "anycast without Kubernetes: three equal-cost paths carry traffic, and two remain after SIGTERM",
        tags: Tags::gate(Area::Bgp),
        run: Run::Cluster(anycast::equal_paths),
    },
    Scenario {
        name: "10-router-restarts",
        description: "session and route recover after a router is killed or stopped; other sessions are unaffected",
        tags: Tags::full(Area::Bgp),
        run: Run::Cluster(restarts::router_restarts),
    },
    Scenario {
        name: "10-link-flaps",
        description: "sessions survive short link flaps and recover after a long one",
        tags: Tags::full(Area::Bgp),
        run: Run::Cluster(restarts::link_flaps),
    },
    Scenario {
        name: "10-dead-peer",
        description: "four dead peers do not delay a live peer's session or withdrawal",
        tags: Tags::full(Area::Bgp),
        run: Run::Cluster(restarts::dead_peer),
    },
    Scenario {
        name: "10-patient-bird",
        description: "graceful operations never trigger BIRD's error wait time",
        tags: Tags::full(Area::Bgp),
        run: Run::Cluster(restarts::bird_error_wait),
    },
    Scenario {
        name: "11-quorum",
        description: "stacked etcd: the VIP fails over when one node with both the etcd leader and the VIP dies",
        tags: Tags::full(Area::Api),
        run: Run::Cluster(api::quorum),
    },
    Scenario {
        name: "12-source-lo",
        description: "IPv4 and IPv6 VIPs on lo are never the source of BGP or API connections",
        tags: Tags::full(Area::Addresses),
        run: Run::Cluster(source::only_on_lo),
    },
    Scenario {
        name: "12-source-uplink",
        description: "VIPs on the uplink are not used as source addresses even if kernel routes prefer them",
        tags: Tags::full(Area::Addresses),
        run: Run::Cluster(source::preferred_on_the_uplink),
    },
    Scenario {
        name: "13-mistakes",
        description: "all configuration errors are reported together with exit code 1, without host changes or traffic",
        tags: Tags::gate(Area::Config),
        run: Run::Cluster(commandline::config_errors),
    },
    Scenario {
        name: "13-words-and-secrets",
        description: "environment variables override flags, typos are reported, passwords are never logged, and JSON \
             logs contain only JSON",
        tags: Tags::gate(Area::Config),
        run: Run::Cluster(commandline::precedence_and_secrets),
    },
    Scenario {
        name: "27-ttl-security",
        description: "GTSM with four routers over IPv4 and IPv6; a one-sided configuration fails and is diagnosed",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(ttl::on_both_sides),
    },
    Scenario {
        name: "27-ttl-security-hops",
        description: "GTSM with a peer two hops away fails with a limit of one hop and works with two",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(ttl::hops),
    },
    Scenario {
        name: "28-unnumbered",
        description: "an unnumbered peer is discovered on a late interface and after router replacement; both VIPs use \
             link-local next hops",
        tags: Tags::gate(Area::Bgp),
        run: Run::Site(unnumbered::interface),
    },
    Scenario {
        name: "28-unnumbered-several",
        description: "several routers on an unnumbered link are reported and none is selected",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(unnumbered::several),
    },
    Scenario {
        name: "30-bfd-rates",
        description: "BFD intervals negotiated with FRR and BIRD match at both ends, over IPv4 and IPv6 and after a \
             change",
        tags: Tags::gate(Area::Bfd),
        run: Run::Site(bfd::negotiated),
    },
    Scenario {
        name: "30-bfd-pace",
        description: "BFD packets are sent at 75 to 100% of the negotiated interval",
        // BFD treats any 150 ms stall as a path failure.
        tags: Tags::full(Area::Bfd).exclusive(),
        run: Run::Site(bfd::pace),
    },
    Scenario {
        name: "30-bfd-multihop",
        description: "multihop BFD with FRR and BIRD on port 4784; a packet beyond the hop limit is dropped and \
             reported",
        tags: Tags::full(Area::Bfd).one_per_cpu(),
        run: Run::Site(bfd::multihop),
    },
    Scenario {
        name: "31-bfd-never-up",
        description: "sessions with routers that lack BFD stay up, and vipcast sends one BFD packet per second",
        tags: Tags::full(Area::Bfd).exclusive(),
        run: Run::Site(bfd::never_up),
    },
    Scenario {
        name: "31-bfd-cut",
        description: "BFD detects one-way and two-way path failures, Cease 6/10 is sent, and the route recovers",
        tags: Tags::full(Area::Bfd).exclusive(),
        run: Run::Site(bfd::cut),
    },
    Scenario {
        name: "31-bfd-admin-down",
        description: "BFD AdminDown from FRR keeps the BGP session up; vipcast sends AdminDown on shutdown",
        tags: Tags::full(Area::Bfd).exclusive(),
        run: Run::Site(bfd::admin_down),
    },
    Scenario {
        name: "31-bfd-bounces",
        description: "BFD detects and recovers from 20 BIRD restarts without leaking threads or sockets",
        tags: Tags::full(Area::Bfd).exclusive(),
        run: Run::Site(bfd::bounces),
    },
    Scenario {
        name: "31-bfd-spoofed",
        description: "a spoofed BFD packet from two hops away is dropped and reported",
        tags: Tags::full(Area::Bfd).exclusive(),
        run: Run::Site(bfd::spoofed),
    },
    Scenario {
        name: "32-bfd-strict",
        description: "strict BFD keeps the BGP session down while BFD is down, and reports why",
        tags: Tags::full(Area::Bfd),
        run: Run::Site(bfd::strict),
    },
    Scenario {
        name: "33-md5-verdicts",
        description: "logged diagnoses of an unresponsive peer match the kernel's MD5 counters, with two routers",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(md5_diagnosis::md5),
    },
    Scenario {
        name: "34-password-rotation",
        description: "a mounted Secret and the router's password change in any order; invalid content is ignored",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(rotation::each_order),
    },
    Scenario {
        name: "35-password-rolled",
        description: "rotating the password one router at a time always leaves a route",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(rotation::one_after_the_other),
    },
    Scenario {
        name: "36-communities",
        description: "four routers receive per-peer and per-VIP communities of all types",
        tags: Tags::gate(Area::Bgp),
        run: Run::Site(attributes::communities),
    },
    Scenario {
        name: "36-metrics",
        description: "per-VIP MED and prepends override per-peer values; LOCAL_PREF is not sent over eBGP",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(attributes::metrics),
    },
    Scenario {
        name: "36-local-pref",
        description: "iBGP carries per-peer and per-VIP LOCAL_PREF, and no prepends",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(attributes::inside_the_as),
    },
    Scenario {
        name: "36-fence-off",
        description: "a configured MED overrides the MED fence for that peer, without a warning",
        tags: Tags::full(Area::Fencing),
        run: Run::Cluster(attributes::under_a_lease),
    },
];
