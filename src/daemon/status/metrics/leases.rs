//! The metrics of leader election, with one series for each lease.

use super::{INFO, MAX_SERIES, Sample, Scrape, from_bool, from_u64, from_usize};
use crate::daemon::status::document::{Leadership, NodeStatus, Role};

/// The leases that get their own series.
pub(super) fn reported_leases(status: &NodeStatus) -> Vec<&Leadership> {
    let mut leases: Vec<&Leadership> = status.leadership.iter().chain(&status.other_leases).collect();
    // Held leases come first, because only the leader reports the term.
    leases.sort_by_key(|lease| lease.role != Role::Holder);
    leases.truncate(MAX_SERIES);
    leases
}

pub(super) fn add_leases(scrape: &Scrape, leases: &[&Leadership], node: &str) {
    let is_leader =
        leases.iter().map(|lease| (vec![node.to_owned(), lease_name(lease)], from_bool(lease.role == Role::Holder)));
    scrape.gauge("kube_vip_is_leader", "Whether this node holds the lease.", &["node", "lease_name"], is_leader);

    let changes = leases.iter().map(|lease| (vec![lease_name(lease)], from_u64(lease.changes)));
    let help = "Number of leader changes observed.";
    scrape.counter("kube_vip_leader_election_transitions_total", help, &["lease_name"], changes);

    let handovers = leases.iter().map(|lease| (vec![lease.lease.clone()], from_u64(lease.handovers)));
    let help = "Number of times this node acquired the lease by handover.";
    scrape.counter("vipcast_lease_handovers_total", help, &["lease"], handovers);

    let holders = leases.iter().filter_map(|lease| Some((vec![lease.lease.clone(), lease.holder.clone()?], INFO)));
    scrape.gauge(
        "vipcast_lease_holder",
        "The current lease holder, as seen by this node.",
        &["lease", "holder"],
        holders,
    );

    add_lease_gauges(scrape, leases);
}

/// The name without the namespace, as in kube-vip's metrics.
fn lease_name(lease: &Leadership) -> String {
    lease.lease.rsplit('/').next().unwrap_or_default().to_owned()
}

fn add_lease_gauges(scrape: &Scrape, leases: &[&Leadership]) {
    let terms = lease_samples(leases, |lease| lease.term.map(from_u64));
    scrape.gauge("vipcast_lease_term", "The current term, reported by the leader.", &["lease"], terms);

    let healthy_candidates = lease_samples(leases, |lease| Some(from_usize(lease.fit_others.len())));
    let help = "Number of other healthy candidates for the lease.";
    scrape.gauge("vipcast_lease_fit_others", help, &["lease"], healthy_candidates);

    let seconds_left = lease_samples(leases, |lease| lease.seconds_left);
    let help = "Seconds until this node must withdraw unless it renews the lease.";
    scrape.gauge("vipcast_lease_left_seconds", help, &["lease"], seconds_left);

    let renewal_ages = lease_samples(leases, |lease| lease.renewed.as_ref().map(|at| at.seconds_ago));
    let help = "Seconds since this node last renewed the lease.";
    scrape.gauge("vipcast_lease_renewed_seconds", help, &["lease"], renewal_ages);
}

/// One sample for each lease that has a value.
fn lease_samples(leases: &[&Leadership], value: fn(&Leadership) -> Option<f64>) -> Vec<Sample> {
    leases.iter().filter_map(|lease| Some((vec![lease.lease.clone()], value(lease)?))).collect()
}
