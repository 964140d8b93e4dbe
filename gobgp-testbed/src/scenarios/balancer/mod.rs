//! The built-in load balancer.

mod api_servers;
mod streams;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "81-balancer",
        description: "--enableLoadBalancer on the API server port: a dead backend fails no request, and a frozen one \
             costs about 5 s",
        tags: Tags::quick(),
        run: Run::Cluster(api_servers::run),
    },
    Scenario {
        name: "81-balancer-streams",
        description: "--loadBalancers forwards data and closes unchanged, skips unresponsive backends, and fails \
             within 1 s if none is left",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(streams::run),
    },
];
