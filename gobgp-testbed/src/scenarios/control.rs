//! Scenario 44: status, drain and robustness of the control socket.

mod client;
mod drain;
mod expected;
mod large;
mod lease;
mod socket;
mod status;

pub(super) use client::{BOOT, Control, MASKED};
pub(super) use expected::{anycast, peer, sent_attributes, take_events, vip, with};

use super::{Area, Run, Scenario, Tags};

/// The node whose control socket is tested. It starts first, and so leads if there is an election.
const NODE: u8 = 1;
/// The second node, in the scenarios that have one.
const OTHER_NODE: u8 = 2;

/// The scenarios of this module.
pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "44-status",
        description: "`vipcast status` agrees with each router, and reports a wrong password and a route that cannot \
             be sent",
        tags: Tags::full(Area::Status),
        run: Run::Site(status::status),
    },
    Scenario {
        name: "44-status-last-words",
        description: "`status` shows BFD and a router's shutdown message; `vipcast log debug` changes the log level",
        tags: Tags::full(Area::Status).one_per_cpu(),
        run: Run::Site(status::shutdown_message),
    },
    Scenario {
        name: "44-drain",
        description: "`vipcast drain` marks, withdraws and unbinds the VIP with no session reset or packet loss; \
             undrain restores it",
        tags: Tags::full(Area::Election),
        run: Run::Site(drain::manual),
    },
    Scenario {
        name: "44-drain-restart",
        description: "only a persistent drain survives a restart; a node that starts drained advertises nothing",
        tags: Tags::full(Area::Election),
        run: Run::Site(drain::restart),
    },
    Scenario {
        name: "44-drain-lease",
        description: "status of leader and follower; a drained leader hands over and leaves the election until \
             undrained",
        tags: Tags::gate(Area::Election),
        run: Run::Cluster(lease::drain),
    },
    Scenario {
        name: "44-cordon",
        description: "--drainOnCordon follows cordon and uncordon, and reports a missing Node",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(lease::cordon),
    },
    Scenario {
        name: "44-status-large",
        description: "the probes and SIGUSR1 work with 10,000 addresses, one of which has 1,000 Services",
        tags: Tags::full(Area::Status).exclusive(),
        run: Run::Cluster(large::run),
    },
    Scenario {
        name: "44-socket",
        description: "distinct errors for a control socket that is in use, stale, missing or not permitted",
        tags: Tags::full(Area::Status),
        run: Run::Site(socket::availability),
    },
    Scenario {
        name: "44-socket-garbage",
        description: "malformed, idle and excess control connections affect neither session nor route",
        tags: Tags::full(Area::Status),
        run: Run::Site(socket::bad_clients),
    },
];
