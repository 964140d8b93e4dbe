//! Scenario 42: graceful handover and its effect on clients.

mod baseline;
mod causes;
mod document;
mod faults;
mod fixture;
mod series;
mod traffic;

pub use series::handovers;

use super::{Area, Run, Scenario, Tags};
use crate::parts::router::RouterKind;

/// The scenarios of this module.
pub(super) const HANDOVERS: &[Scenario] = &[
    Scenario {
        name: "42-control",
        description: "baseline without vipcast: packet loss in BIRD and FRR when the best route changes",
        tags: Tags::full(Area::Election).one_per_cpu(),
        run: Run::Site(baseline::replaced_routes),
    },
    Scenario {
        name: "42-planned-bird",
        description: "three graceful leader shutdowns and a drain lose no ping or new connection; established \
             connections are reset, and the drain is recorded in the node's Lease (BIRD)",
        tags: Tags::gate(Area::Election).exclusive(),
        run: Run::Cluster(|cluster| causes::planned(cluster, RouterKind::Bird)),
    },
    Scenario {
        name: "42-planned-frr",
        description: "as above, with FRR",
        tags: Tags::gate(Area::Election).exclusive(),
        run: Run::Cluster(|cluster| causes::planned(cluster, RouterKind::Frr)),
    },
    Scenario {
        name: "42-unfit",
        description: "the leader's API server dies: it renews through another until a healthy node takes over, with no \
             outage (BIRD and FRR)",
        tags: Tags::full(Area::Election).one_per_cpu(),
        run: Run::Cluster(causes::local_api_failure),
    },
    Scenario {
        name: "42-dead-candidate",
        description: "the first candidate has just died: the second acquires the lease with no outage",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(faults::dead_candidate),
    },
    Scenario {
        name: "42-partly-connected",
        description: "the candidate with sessions to both routers is preferred over one with a single session",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(faults::partly_connected_candidate),
    },
    Scenario {
        name: "42-late-candidate",
        description: "a frozen first candidate that resumes too late does not acquire the lease",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(faults::late_candidate),
    },
    Scenario {
        name: "42-successor-dies",
        description: "the successor dies after acquiring the lease: the third node takes over within the lease \
             duration",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(faults::successor_dies),
    },
    Scenario {
        name: "42-stale-offer",
        description: "a stale handover offer preserved by client-go is ignored",
        tags: Tags::full(Area::Election),
        run: Run::Cluster(faults::stale_offer),
    },
];
