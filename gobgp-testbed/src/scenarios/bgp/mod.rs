//! BGP sessions, messages and path attributes, with real routers and scripted peers.

mod anycast;
mod attributes;
mod bad_input;
mod capabilities;
mod coexistence;
mod conformance;
mod current_routers;
mod decoders;
mod default_timers;
mod documented;
mod encodings;
mod graceful_restart;
mod graceful_shutdown;
mod incoming;
mod md5;
mod md5_diagnosis;
mod nexthops;
mod restarts;
mod rotation;
mod self_test;
mod sessions;
mod shared_session;
mod slow_peer;
mod ttl;
mod unnumbered;

pub(crate) use bad_input::churn::churn;

use super::{Run, Scenario, Tags, repeat};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "00-parts",
        description: "testbed self-test: route propagation from gobgpd, link failures and client connectivity",
        tags: Tags::full(),
        run: Run::Cluster(self_test::run),
    },
    Scenario {
        name: "07-md5",
        description: "TCP-MD5 with four routers: only matching passwords connect, and mismatches are diagnosed in the \
             log",
        tags: Tags::gate(),
        run: Run::Site(md5::passwords),
    },
    Scenario {
        name: "07-md5-closed-port",
        description: "a closed port is distinguished from a wrong password, and the session comes up when the port \
             opens",
        tags: Tags::full(),
        run: Run::Site(md5::closed_port),
    },
    Scenario {
        name: "07-md5-fips",
        description: "with fips=1 (Debian kernel), `check` and the daemon explain why a password is refused",
        tags: Tags::full().needs_machine(),
        run: Run::Site(md5::fips),
    },
    Scenario {
        name: "07-families",
        description: "both VIPs over IPv6 sessions, then over IPv4 sessions, each with a next hop of its own family",
        tags: Tags::gate(),
        run: Run::Cluster(sessions::families),
    },
    Scenario {
        name: "07-four-octet-as",
        description: "4-octet AS numbers on both sides, then on the router only",
        tags: Tags::gate(),
        run: Run::Cluster(sessions::four_octet_as),
    },
    Scenario {
        name: "07-ibgp",
        description: "iBGP: the AS path is empty and LOCAL_PREF is part of the fence",
        tags: Tags::gate(),
        run: Run::Cluster(sessions::ibgp),
    },
    Scenario {
        name: "07-port",
        description: "routers on port 1790",
        tags: Tags::full(),
        run: Run::Cluster(sessions::port),
    },
    Scenario {
        name: "07-multihop",
        description: "a router two hops away requires multihop",
        tags: Tags::gate(),
        run: Run::Cluster(sessions::multihop),
    },
    Scenario {
        name: "07-source-ip",
        description: "--sourceIP sets the session's local address and the next hop",
        tags: Tags::full(),
        run: Run::Cluster(sessions::source_ip),
    },
    Scenario {
        name: "07-source-if",
        description: "--sourceIF selects the session's outgoing interface",
        tags: Tags::full(),
        run: Run::Cluster(sessions::source_if),
    },
    Scenario {
        name: "07-local-daemon",
        description: "docs/configure/routers.md: a BIRD on the node receives both VIPs over 127.0.0.1 or ::1 and \
                      passes them to the router",
        tags: Tags::full(),
        run: Run::Site(coexistence::local_daemon::over_loopback),
    },
    Scenario {
        name: "07-shared-peer-list",
        description: "peers that never come up leave the VIP up; a lost session does not, and returns promptly with \
             its router",
        tags: Tags::full(),
        run: Run::Site(coexistence::racks::shared_peer_list),
    },
    Scenario {
        name: "07-beside-cni",
        description: "vipcast and `check` leave a CNI's sessions with FRR and BIRD alone, whichever starts first, and \
             name the remedy",
        tags: Tags::full(),
        run: Run::Site(coexistence::other_speaker::beside_a_cni),
    },
    Scenario {
        name: "07-beside-check",
        description: "while the routers do not answer, the daemon does not take `vipcast check` for another speaker",
        tags: Tags::full(),
        run: Run::Site(coexistence::other_speaker::beside_a_check),
    },
    Scenario {
        name: "07-beside-predecessor",
        description: "a second vipcast leaves the first one's sessions alone, and connects as soon as that has gone",
        tags: Tags::full(),
        run: Run::Site(coexistence::other_speaker::beside_a_predecessor),
    },
    Scenario {
        name: "09-anycast",
        description: "anycast without Kubernetes: three equal-cost paths carry traffic, and two remain after SIGTERM",
        tags: Tags::gate(),
        run: Run::Cluster(anycast::equal_paths),
    },
    Scenario {
        name: "10-router-restarts",
        description: "session and route recover after a router is killed or stopped; other sessions are unaffected",
        tags: Tags::full(),
        run: Run::Cluster(restarts::router_restarts),
    },
    Scenario {
        name: "10-link-flaps",
        description: "sessions survive short link flaps and recover after a long one",
        tags: Tags::full(),
        run: Run::Cluster(restarts::link_flaps),
    },
    Scenario {
        name: "10-dead-peer",
        description: "four dead peers do not delay a live peer's session or withdrawal",
        tags: Tags::full(),
        run: Run::Cluster(restarts::dead_peer),
    },
    Scenario {
        name: "10-patient-bird",
        description: "graceful operations never trigger BIRD's error wait time",
        tags: Tags::full(),
        run: Run::Cluster(restarts::error_wait::bird_error_wait),
    },
    Scenario {
        name: "10-stalled-frr",
        description: "nodes that restart while FRR stalls connect only once it has ended their old sessions, and it \
             accepts their routes",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(restarts::stalled_frr::run),
    },
    Scenario {
        name: "10-default-timers",
        description: "default timers outlast a stalled BIRD and a cut of 4 s, and routers drop a failed ECMP node within \
                      12.4 s",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(default_timers::faults),
    },
    Scenario {
        name: "10-minimum-hold-time",
        description: "a router that rejects the hold time gets 30 s and then 90 s; a configured time causes a finding",
        tags: Tags::full(),
        run: Run::Site(default_timers::minimum_hold_time),
    },
    Scenario {
        name: "10-documented",
        description: "the configurations in docs/configure/routers.md accept both VIPs and reject other prefixes",
        tags: Tags::gate(),
        run: Run::Site(documented::configurations),
    },
    Scenario {
        name: "10-beside-calico",
        description: "docs/configure/routers.md: vipcast peers with a router that already has a session with the \
                      node's BIRD, as with Calico",
        tags: Tags::full(),
        run: Run::Cluster(documented::beside_calico),
    },
    Scenario {
        name: "20-marker",
        description: "RFC 4271 6.1: the marker is all ones, or 1/1",
        tags: Tags::full(),
        run: Run::Site(conformance::header::marker),
    },
    Scenario {
        name: "20-length",
        description: "RFC 4271 6.1: each type's shortest and longest message, or 1/2 with the length",
        tags: Tags::full(),
        run: Run::Site(conformance::header::length),
    },
    Scenario {
        name: "20-type",
        description: "RFC 4271 6.1: a known type, or 1/3 with it",
        tags: Tags::full(),
        run: Run::Site(conformance::header::kind),
    },
    Scenario {
        name: "20-version",
        description: "RFC 4271 6.2: version 4, or 2/1 with 0004",
        tags: Tags::full(),
        run: Run::Site(conformance::open::version),
    },
    Scenario {
        name: "20-peer-as",
        description: "RFC 4271 6.2, RFC 6793, RFC 7607: the AS as configured, in either place, never 0, or 2/2",
        tags: Tags::gate(),
        run: Run::Site(conformance::open::peer_as),
    },
    Scenario {
        name: "20-identifier",
        description: "RFC 6286: a BGP Identifier of 0, or the local one over iBGP, gets 2/3",
        tags: Tags::full(),
        run: Run::Site(conformance::open::identifier),
    },
    Scenario {
        name: "20-parameters",
        description: "RFC 4271 6.2, RFC 5492: unknown parameters 2/4, broken lengths 2/0, unknown capabilities ignored",
        tags: Tags::gate(),
        run: Run::Site(conformance::open::parameters),
    },
    Scenario {
        name: "20-hold-time",
        description: "RFC 4271 6.2: a hold time of 1 or 2 gets 2/6",
        tags: Tags::full(),
        run: Run::Site(conformance::open::hold_time),
    },
    Scenario {
        name: "20-required-capability",
        description: "RFC 5492 5: 2/7 lists missing capabilities, only if they are required",
        tags: Tags::full(),
        run: Run::Site(conformance::opt_in::required_capability),
    },
    Scenario {
        name: "20-extended-parameters",
        description: "RFC 9072: the extended form, short or long; 2/0 where its lengths do not fit",
        tags: Tags::full(),
        run: Run::Site(conformance::open::extended_parameters),
    },
    Scenario {
        name: "20-unexpected-message",
        description: "RFC 6608: an unexpected message gets 5/1, 5/2 or 5/3 with its type",
        tags: Tags::full(),
        run: Run::Site(conformance::open::unexpected),
    },
    Scenario {
        name: "20-hold-timer",
        description: "RFC 4271 6.5: hold timer expiry sends 4/0 and reconnects",
        tags: Tags::full(),
        run: Run::Site(conformance::timers::hold_timer),
    },
    Scenario {
        name: "20-notification-error",
        description: "RFC 4271 6.4: a NOTIFICATION, right or wrong, is never answered",
        tags: Tags::full(),
        run: Run::Site(conformance::header::notification_error),
    },
    Scenario {
        name: "20-cease",
        description: "RFC 4486, RFC 9003: SIGTERM: withdrawn, 6/2 with a text, in every state",
        tags: Tags::gate(),
        run: Run::Site(conformance::sent::cease),
    },
    Scenario {
        name: "20-collision",
        description: "RFC 4271 6.8, RFC 6286: the higher Identifier wins a collision, the loser gets 6/7; unknown \
             peers get 6/5",
        tags: Tags::full(),
        run: Run::Site(conformance::opt_in::collision),
    },
    Scenario {
        name: "20-keepalive",
        description: "RFC 4271 4.4: a third of the hold time, or the configured interval; never faster than one a \
             second; 0: none",
        tags: Tags::full(),
        run: Run::Site(conformance::timers::keepalive),
    },
    Scenario {
        name: "20-jitter",
        description: "RFC 4271 10: jitter spreads the reconnects of twelve sessions",
        tags: Tags::full(),
        run: Run::Site(conformance::timers::jitter),
    },
    Scenario {
        name: "20-connect-retry",
        description: "RFC 4271 8.1.1: exponential backoff for a refusing peer, reset by a stable session",
        tags: Tags::full(),
        run: Run::Site(conformance::timers::connect_retry),
    },
    Scenario {
        name: "20-update-framing",
        description: "RFC 7606 4: lengths inside an UPDATE that do not fit it, 3/1",
        tags: Tags::gate(),
        run: Run::Site(conformance::update::structure::framing),
    },
    Scenario {
        name: "20-attribute-errors",
        description: "RFC 7606 3, 7: flags, lengths, values: withdrawn or discarded as listed, the session stays",
        tags: Tags::full(),
        run: Run::Site(conformance::update::attributes::attribute_errors),
    },
    Scenario {
        name: "20-mandatory-attributes",
        description: "RFC 7606 3(d): a mandatory attribute is missing: withdrawn",
        tags: Tags::full(),
        run: Run::Site(conformance::update::structure::mandatory),
    },
    Scenario {
        name: "20-duplicate-attributes",
        description: "RFC 7606 3(g): the first duplicate attribute is used; duplicate multiprotocol attributes get 3/1",
        tags: Tags::full(),
        run: Run::Site(conformance::update::structure::duplicates),
    },
    Scenario {
        name: "20-unknown-well-known",
        description: "RFC 4271 6.3: 3/2 with the attribute",
        tags: Tags::full(),
        run: Run::Site(conformance::update::structure::unknown_well_known),
    },
    Scenario {
        name: "20-nlri",
        description: "RFC 7606 5.3: prefixes too long or cut off: 3/10, multiprotocol 3/9 with the attribute",
        tags: Tags::full(),
        run: Run::Site(conformance::update::structure::nlri),
    },
    Scenario {
        name: "20-attributes-sent",
        description: "RFC 4271 5, RFC 7606 5.1, RFC 6793 4.2: our UPDATEs, byte by byte, to each kind of peer",
        tags: Tags::gate(),
        run: Run::Site(conformance::sent::attributes),
    },
    Scenario {
        name: "20-withdrawal-at-once",
        description: "RFC 4271 9.2.1.1: withdrawals are not delayed",
        tags: Tags::full(),
        run: Run::Site(conformance::sent::withdrawal),
    },
    Scenario {
        name: "20-end-of-rib",
        description: "RFC 4724 2: End-of-RIB follows the routes of each negotiated family",
        tags: Tags::full(),
        run: Run::Site(conformance::sent::end_of_rib),
    },
    Scenario {
        name: "20-route-refresh",
        description: "RFC 2918: sent again; unknown families ignored; too short 1/2",
        tags: Tags::full(),
        run: Run::Site(conformance::sent::refresh),
    },
    Scenario {
        name: "20-send-hold",
        description: "RFC 9687: the send hold timer closes a session whose peer sends but does not read",
        tags: Tags::full(),
        run: Run::Site(conformance::timers::send_hold),
    },
    Scenario {
        name: "20-import-nothing",
        description: "RFC 8212: received routes are neither propagated nor installed",
        tags: Tags::gate(),
        run: Run::Site(conformance::sent::import_nothing),
    },
    Scenario {
        name: "20-ttl",
        description: "RFC 4271 5.1.3: TTL 1 for single-hop eBGP only",
        tags: Tags::full(),
        run: Run::Site(conformance::sent::ttl),
    },
    Scenario {
        name: "21-advisories-open",
        description: "known parser bugs of other speakers in headers, OPEN messages and capabilities",
        tags: Tags::gate(),
        run: Run::Site(bad_input::advisories::opens),
    },
    Scenario {
        name: "21-advisories-update",
        description: "known parser bugs of other speakers in UPDATE and ROUTE-REFRESH messages",
        tags: Tags::gate(),
        run: Run::Site(bad_input::advisories::updates),
    },
    Scenario {
        name: "21-cut-off",
        description: "a FIN at any offset of a message causes no reply and no failure",
        tags: Tags::full(),
        run: Run::Site(bad_input::cut_off),
    },
    Scenario {
        name: "21-shortened",
        description: "a message truncated to any length gets the correct error",
        tags: Tags::full(),
        run: Run::Site(bad_input::shortened),
    },
    Scenario {
        name: "21-byte-by-byte",
        description: "a session works when octets arrive singly; an incomplete message does not reset the hold timer",
        tags: Tags::full(),
        run: Run::Site(bad_input::byte_by_byte),
    },
    Scenario {
        name: "21-churn",
        description: "10,000 connections with malformed data leak no memory or file descriptors",
        tags: Tags::full(),
        run: Run::Site(|site| churn(site, 10_000)),
    },
    Scenario {
        name: "22-full-table",
        description: "a million received routes with churn delay no KEEPALIVE, cost at most 5 MB and leave the VIP \
             advertised",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(slow_peer::flood::full_table),
    },
    Scenario {
        name: "23-zero-window",
        description: "a peer stops reading during an API outage: the session is reset and the VIP unbound at the renew \
             deadline",
        tags: Tags::gate(),
        run: Run::Cluster(slow_peer::stall::zero_window),
    },
    Scenario {
        name: "24-exabgp",
        description: "ExaBGP receives advertisements and withdrawals over IPv4 and IPv6 with TCP-MD5, but not with a \
             wrong password",
        tags: Tags::full(),
        run: Run::Site(decoders::exabgp),
    },
    Scenario {
        name: "24-wireshark",
        description: "Wireshark decodes a complete session with BFD, from OPEN to Cease, as expected",
        tags: Tags::full(),
        run: Run::Site(decoders::wireshark),
    },
    Scenario {
        name: "24-wireshark-forms",
        description: "Wireshark accepts the less common encodings (AS_TRANS, link-local next hops, full lists)",
        tags: Tags::full(),
        run: Run::Site(encodings::run),
    },
    Scenario {
        name: "25-without-capabilities",
        description: "without NET_RAW and NET_BIND_SERVICE, unnumbered and passive peers report the cause and other peers \
             work",
        tags: Tags::full(),
        run: Run::Site(capabilities::without_capabilities),
    },
    Scenario {
        name: "25-passive",
        description: "passive sessions with four routers; unknown peers and duplicate connections are refused",
        tags: Tags::full(),
        run: Run::Site(incoming::passive),
    },
    Scenario {
        name: "25-passive-md5",
        description: "passive sessions with TCP-MD5: only the correct password connects",
        tags: Tags::gate(),
        run: Run::Site(incoming::passwords),
    },
    Scenario {
        name: "25-other-ports",
        description: "two passive and two active sessions on non-default ports",
        tags: Tags::full(),
        run: Run::Site(incoming::other_ports),
    },
    Scenario {
        name: "26-collision",
        description: "ten connection collisions with BIRD and FRR each leave the one session that RFC 4271 requires",
        tags: Tags::full(),
        run: Run::Site(incoming::collision::run),
    },
    Scenario {
        name: "27-ttl-security",
        description: "GTSM with four routers over IPv4 and IPv6; a one-sided configuration fails and is diagnosed",
        tags: Tags::full(),
        run: Run::Site(ttl::on_both_sides),
    },
    Scenario {
        name: "27-ttl-security-hops",
        description: "GTSM with a peer two hops away fails with a limit of one hop and works with two",
        tags: Tags::full(),
        run: Run::Site(ttl::hops),
    },
    Scenario {
        name: "28-unnumbered",
        description: "an unnumbered peer is discovered on a late interface and after router replacement; both VIPs use \
             link-local next hops",
        tags: Tags::gate(),
        run: Run::Site(unnumbered::interface),
    },
    Scenario {
        name: "28-unnumbered-several",
        description: "several routers on an unnumbered link are reported and none is selected",
        tags: Tags::full(),
        run: Run::Site(unnumbered::several),
    },
    Scenario {
        name: "33-md5-verdicts",
        description: "logged diagnoses of an unresponsive peer match the kernel's MD5 counters, with two routers",
        tags: Tags::full(),
        run: Run::Site(md5_diagnosis::md5),
    },
    Scenario {
        name: "34-password-rotation",
        description: "a mounted Secret and the router's password change in any order; invalid content is ignored",
        tags: Tags::full(),
        run: Run::Site(rotation::each_order),
    },
    Scenario {
        name: "35-password-rolled",
        description: "rotating the password one router at a time always leaves a route",
        tags: Tags::full(),
        run: Run::Site(rotation::one_after_the_other),
    },
    Scenario {
        name: "36-communities",
        description: "four routers receive per-peer and per-VIP communities of all types",
        tags: Tags::gate(),
        run: Run::Site(attributes::communities),
    },
    Scenario {
        name: "36-metrics",
        description: "per-VIP MED and prepends override per-peer values; LOCAL_PREF is not sent over eBGP",
        tags: Tags::full(),
        run: Run::Site(attributes::metrics),
    },
    Scenario {
        name: "36-local-pref",
        description: "iBGP carries per-peer and per-VIP LOCAL_PREF, and no prepends",
        tags: Tags::full(),
        run: Run::Site(attributes::inside_the_as),
    },
    Scenario {
        name: "37-next-hop",
        description: "next hops: self, fixed for one family, fixed for both, and per peer",
        tags: Tags::full(),
        run: Run::Site(nexthops::per_peer),
    },
    Scenario {
        name: "37-mpbgp-nexthop",
        description: "kube-vip's mpbgp_nexthop: fixed, auto_sourceip, auto_sourceif",
        tags: Tags::full(),
        run: Run::Site(nexthops::mpbgp),
    },
    Scenario {
        name: "37-renumbered",
        description: "next hops follow an IPv6 address change on established sessions; another program's /128 is \
             ignored",
        tags: Tags::full(),
        run: Run::Site(nexthops::renumbered),
    },
    Scenario {
        name: "37-one-family",
        description: "a session limited to one address family by either side carries only that VIP, and the reason is \
             logged",
        tags: Tags::full(),
        run: Run::Site(nexthops::one_family),
    },
    Scenario {
        name: "37-required-families",
        description: "a router that lacks a required address family is refused with NOTIFICATION 2/7",
        tags: Tags::full(),
        run: Run::Site(nexthops::required_families),
    },
    Scenario {
        name: "37-strict-capabilities",
        description: "FRR with strict-capability-match gets a session whichever families it has, unless they are pinned",
        tags: Tags::full(),
        run: Run::Site(nexthops::strict_capabilities),
    },
    Scenario {
        name: "37-ipv4-by-ipv6",
        description: "three routers accept an IPv4 VIP with an IPv6 next hop (RFC 8950), and two forward to it",
        tags: Tags::full(),
        run: Run::Site(nexthops::ipv4_with_ipv6_next_hop),
    },
    Scenario {
        name: "37-bgppeer-ipv6-only",
        description: "a BGPPeer on an IPv6-only link gets IPv4 routes, from a Node that is found by its hostname label",
        tags: Tags::full(),
        run: Run::Cluster(nexthops::declared_peer_on_ipv6_link),
    },
    Scenario {
        name: "38-shutdown-messages",
        description: "vipcast logs the peer description, and each router logs a shutdown message of up to 255 octets",
        tags: Tags::full(),
        run: Run::Site(graceful_shutdown::messages::run),
    },
    Scenario {
        name: "38-drain-ebgp",
        description: "GRACEFUL_SHUTDOWN moves traffic to the other node before the route is withdrawn",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(graceful_shutdown::drain::ebgp),
    },
    Scenario {
        name: "38-drain-ibgp",
        description: "graceful shutdown over iBGP, with LOCAL_PREF 0",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(graceful_shutdown::drain::ibgp),
    },
    Scenario {
        name: "38-drain-lease",
        description: "graceful shutdown with a lease: a follower exits immediately; the leader keeps renewing and \
             drains until the renew deadline at most",
        tags: Tags::full(),
        run: Run::Cluster(graceful_shutdown::drain::with_lease),
    },
    Scenario {
        name: "49-current-no-ipv6",
        description: "FRR 10 without an IPv6 address: the session comes up with IPv4, and an IPv6 address gets a finding",
        tags: Tags::full().needs_current_routers(),
        run: Run::Cluster(current_routers::without_ipv6),
    },
    Scenario {
        name: "49-current-static-pod",
        description: "14-readme with BIRD 3 and FRR 10",
        tags: Tags::full().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "14-readme")),
    },
    Scenario {
        name: "49-current-examples",
        description: "10-documented with BIRD 3 and FRR 10",
        tags: Tags::full().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "10-documented")),
    },
    Scenario {
        name: "49-current-stalled-frr",
        description: "10-stalled-frr with FRR 10",
        tags: Tags::full().one_per_cpu().needs_current_routers(),
        run: Run::Site(restarts::stalled_frr::run),
    },
    Scenario {
        name: "49-current-node-restart",
        description: "80-services-graceful-restart with BIRD 3 and FRR 10",
        tags: Tags::full().one_per_cpu().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "80-services-graceful-restart")),
    },
    Scenario {
        name: "80-services-graceful-restart",
        description: "--bgpGracefulRestart: BIRD and FRR lose no packet while vipcast is stopped or killed, and remove \
             routes after End-of-RIB, a drain or the restart time",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(graceful_restart::graceful_restart),
    },
    Scenario {
        name: "80-services-no-workers",
        description: "without workers, BGP Services are served beside an ARP or BGP VIP, whichever process starts first",
        tags: Tags::full(),
        run: Run::Cluster(shared_session::without_workers),
    },
    Scenario {
        name: "80-services-idle-pod",
        description: "a control-plane node's pod for BGP Services is ready and idle while other processes serve them",
        tags: Tags::full(),
        run: Run::Cluster(shared_session::idle),
    },
    Scenario {
        name: "80-services-reserved-session",
        description: "that pod leaves the session to the latest release and to kube-vip, also after a reboot",
        tags: Tags::full().needs_release(),
        run: Run::Cluster(shared_session::beside_others),
    },
];
