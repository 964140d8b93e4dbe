//! BFD with FRR's bfdd and BIRD.

mod coupling;
mod path;
mod timers;
mod wire;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "30-bfd-rates",
        description: "BFD intervals negotiated with FRR and BIRD match at both ends, over IPv4 and IPv6 and after a \
             change; a BFD failure ends the BGP sessions",
        tags: Tags::gate(),
        run: Run::Site(timers::negotiated),
    },
    Scenario {
        name: "30-bfd-pace",
        description: "BFD packets are sent at 75 to 100% of the negotiated interval",
        // BFD treats any 150 ms stall as a path failure.
        tags: Tags::full().exclusive(),
        run: Run::Site(wire::pace),
    },
    Scenario {
        name: "30-bfd-multihop",
        description: "multihop BFD with FRR and BIRD on port 4784; a packet beyond the hop limit is dropped and \
             reported",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(timers::multihop),
    },
    Scenario {
        name: "31-bfd-never-up",
        description: "sessions with routers that lack BFD stay up, and vipcast sends one BFD packet per second",
        tags: Tags::full().exclusive(),
        run: Run::Site(wire::never_up),
    },
    Scenario {
        name: "31-bfd-cut",
        description: "BFD detects one-way and two-way path failures, Cease 6/10 is sent, and the route recovers",
        tags: Tags::full().exclusive(),
        run: Run::Site(path::cut),
    },
    Scenario {
        name: "31-bfd-admin-down",
        description: "BFD AdminDown from FRR keeps the BGP session up; vipcast sends AdminDown on shutdown",
        tags: Tags::full().exclusive(),
        run: Run::Site(coupling::admin_down),
    },
    Scenario {
        name: "31-bfd-bounces",
        description: "BFD detects and recovers from 20 BIRD restarts without leaking threads or sockets",
        tags: Tags::full().exclusive(),
        run: Run::Site(path::bounces),
    },
    Scenario {
        name: "31-bfd-spoofed",
        description: "a spoofed BFD packet from two hops away is dropped and reported",
        tags: Tags::full().exclusive(),
        run: Run::Site(path::spoofed),
    },
    Scenario {
        name: "32-bfd-strict",
        description: "strict BFD keeps the BGP session down while BFD is down, and reports why",
        tags: Tags::full(),
        run: Run::Site(coupling::strict),
    },
];
