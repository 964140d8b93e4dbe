//! Scenarios 22 and 23: a peer that floods updates, and one that stops reading.

mod flood;
mod stall;
mod table;

use super::{Area, Run, Scenario, Tags};

/// Scenarios for peers that overload or stall a session.
pub(super) const SLOW_PEER: &[Scenario] = &[
    Scenario {
        name: "22-full-table",
        description: "a million received routes with churn delay no KEEPALIVE, cost at most 5 MB and leave the VIP \
             advertised",
        tags: Tags::full(Area::Bgp).one_per_cpu(),
        run: Run::Site(flood::full_table),
    },
    Scenario {
        name: "23-zero-window",
        description: "a peer stops reading during an API outage: the session is reset and the VIP unbound at the renew \
             deadline",
        tags: Tags::gate(Area::Bgp),
        run: Run::Cluster(stall::zero_window),
    },
];
