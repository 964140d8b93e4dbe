//! The metrics of the load balancers, with one series for each backend.

use super::{Sample, Scrape, from_bool, from_u64};
use crate::daemon::status::document::{Balancer, BalancerServer};

pub(super) fn add_balancers(scrape: &Scrape, balancers: &[Balancer]) {
    let labels = ["port", "server"];

    let ready = backend_samples(balancers, |server| from_bool(server.ready));
    scrape.gauge("vipcast_balancer_server_ready", "Whether the backend is ready for connections.", &labels, ready);

    let open = backend_samples(balancers, |server| from_u64(server.open));
    scrape.gauge("vipcast_balancer_connections", "Open connections to the backend.", &labels, open);

    let connections = backend_samples(balancers, |server| from_u64(server.total));
    let help = "Total connections forwarded to the backend.";
    scrape.counter("vipcast_balancer_connections_total", help, &labels, connections);

    let failures = backend_samples(balancers, |server| from_u64(server.failures));
    let help = "Failed connection attempts to the backend.";
    scrape.counter("vipcast_balancer_failures_total", help, &labels, failures);
}

fn backend_samples(balancers: &[Balancer], value: fn(&BalancerServer) -> f64) -> Vec<Sample> {
    let mut samples = Vec::new();
    for balancer in balancers {
        for server in &balancer.servers {
            samples.push((vec![balancer.port.to_string(), server.address.clone()], value(server)));
        }
    }
    samples
}
