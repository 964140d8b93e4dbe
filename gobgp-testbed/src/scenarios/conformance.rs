//! Scenarios 20: BGP conformance. Each checks vipcast's exact response to a scripted peer.
//!
//! The descriptions give a NOTIFICATION as code/subcode. Most scenarios are tables of [`Case`]s.

mod case;
pub(super) mod codes;
pub(super) mod errors;
mod header;
pub(super) mod open;
pub(super) mod opt_in;
mod sent;
mod shape;
mod speaker;
mod timers;
pub(super) mod update;

pub(super) use case::{Case, Expected, SessionState, run_cases};
pub(super) use speaker::{
    AS, ConformanceFixture, FIRST_PORT, HOLD, NODE, SPEAKER_HOST, good_open, open_with, open_with_hold_time, peer,
    read_routes, spec, spec_with_peers, still_up,
};

use super::{Area, Run, Scenario, Tags};

/// The scenarios, in the order of the conformance table.
pub(super) const ROWS: &[Scenario] = &[
    Scenario {
        name: "20-marker",
        description: "RFC 4271 6.1: the marker is all ones, or 1/1",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(header::marker),
    },
    Scenario {
        name: "20-length",
        description: "RFC 4271 6.1: each type's shortest and longest message, or 1/2 with the length",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(header::length),
    },
    Scenario {
        name: "20-type",
        description: "RFC 4271 6.1: a known type, or 1/3 with it",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(header::kind),
    },
    Scenario {
        name: "20-version",
        description: "RFC 4271 6.2: version 4, or 2/1 with 0004",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(open::version),
    },
    Scenario {
        name: "20-peer-as",
        description: "RFC 4271 6.2, RFC 6793, RFC 7607: the AS as configured, in either place, never 0, or 2/2",
        tags: Tags::gate(Area::Bgp),
        run: Run::Site(open::peer_as),
    },
    Scenario {
        name: "20-identifier",
        description: "RFC 6286: a BGP Identifier of 0, or the local one over iBGP, gets 2/3",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(open::identifier),
    },
    Scenario {
        name: "20-parameters",
        description: "RFC 4271 6.2, RFC 5492: unknown parameters 2/4, broken lengths 2/0, unknown capabilities ignored",
        tags: Tags::gate(Area::Bgp),
        run: Run::Site(open::parameters),
    },
    Scenario {
        name: "20-hold-time",
        description: "RFC 4271 6.2: a hold time of 1 or 2 gets 2/6",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(open::hold_time),
    },
    Scenario {
        name: "20-required-capability",
        description: "RFC 5492 5: 2/7 lists missing capabilities, only if they are required",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(opt_in::required_capability),
    },
    Scenario {
        name: "20-extended-parameters",
        description: "RFC 9072: the extended form, short or long; 2/0 where its lengths do not fit",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(open::extended_parameters),
    },
    Scenario {
        name: "20-unexpected-message",
        description: "RFC 6608: an unexpected message gets 5/1, 5/2 or 5/3 with its type",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(open::unexpected),
    },
    Scenario {
        name: "20-hold-timer",
        description: "RFC 4271 6.5: hold timer expiry sends 4/0 and reconnects",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(timers::hold_timer),
    },
    Scenario {
        name: "20-notification-error",
        description: "RFC 4271 6.4: a NOTIFICATION, right or wrong, is never answered",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(header::notification_error),
    },
    Scenario {
        name: "20-cease",
        description: "RFC 4486, RFC 9003: SIGTERM: withdrawn, 6/2 with a text, in every state",
        tags: Tags::gate(Area::Bgp),
        run: Run::Site(sent::cease),
    },
    Scenario {
        name: "20-collision",
        description: "RFC 4271 6.8, RFC 6286: the higher Identifier wins a collision, the loser gets 6/7; unknown \
             peers get 6/5",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(opt_in::collision),
    },
    Scenario {
        name: "20-keepalive",
        description: "RFC 4271 4.4: a third of the hold time, or the configured interval; never faster than one a \
             second; 0: none",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(timers::keepalive),
    },
    Scenario {
        name: "20-jitter",
        description: "RFC 4271 10: jitter spreads the reconnects of twelve sessions",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(timers::jitter),
    },
    Scenario {
        name: "20-connect-retry",
        description: "RFC 4271 8.1.1: exponential backoff for a refusing peer, reset by a stable session",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(timers::connect_retry),
    },
    Scenario {
        name: "20-update-framing",
        description: "RFC 7606 4: lengths inside an UPDATE that do not fit it, 3/1",
        tags: Tags::gate(Area::Bgp),
        run: Run::Site(update::framing),
    },
    Scenario {
        name: "20-attribute-errors",
        description: "RFC 7606 3, 7: flags, lengths, values: withdrawn or discarded as listed, the session stays",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(update::attribute_errors),
    },
    Scenario {
        name: "20-mandatory-attributes",
        description: "RFC 7606 3(d): a mandatory attribute is missing: withdrawn",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(update::mandatory),
    },
    Scenario {
        name: "20-duplicate-attributes",
        description: "RFC 7606 3(g): the first duplicate attribute is used; duplicate multiprotocol attributes get 3/1",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(update::duplicates),
    },
    Scenario {
        name: "20-unknown-well-known",
        description: "RFC 4271 6.3: 3/2 with the attribute",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(update::unknown_well_known),
    },
    Scenario {
        name: "20-nlri",
        description: "RFC 7606 5.3: prefixes too long or cut off: 3/10, multiprotocol 3/9 with the attribute",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(update::nlri),
    },
    Scenario {
        name: "20-attributes-sent",
        description: "RFC 4271 5, RFC 7606 5.1, RFC 6793 4.2: our UPDATEs, byte by byte, to each kind of peer",
        tags: Tags::gate(Area::Bgp),
        run: Run::Site(sent::attributes),
    },
    Scenario {
        name: "20-withdrawal-at-once",
        description: "RFC 4271 9.2.1.1: withdrawals are not delayed",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(sent::withdrawal),
    },
    Scenario {
        name: "20-end-of-rib",
        description: "RFC 4724 2: End-of-RIB follows the routes of each negotiated family",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(sent::end_of_rib),
    },
    Scenario {
        name: "20-route-refresh",
        description: "RFC 2918: sent again; unknown families ignored; too short 1/2",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(sent::refresh),
    },
    Scenario {
        name: "20-send-hold",
        description: "RFC 9687: the send hold timer closes a session whose peer sends but does not read",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(timers::send_hold),
    },
    Scenario {
        name: "20-import-nothing",
        description: "RFC 8212: received routes are neither propagated nor installed",
        tags: Tags::gate(Area::Bgp),
        run: Run::Site(sent::import_nothing),
    },
    Scenario {
        name: "20-ttl",
        description: "RFC 4271 5.1.3: TTL 1 for single-hop eBGP only",
        tags: Tags::full(Area::Bgp),
        run: Run::Site(sent::ttl),
    },
];
