//! The metrics of the VIPs, and of the Services that use them.

use std::collections::{BTreeMap, BTreeSet};

use super::{INFO, MAX_SERIES, Sample, Scrape, from_bool, from_usize};
use crate::daemon::status::document::{NodeStatus, Vip};

pub(super) fn add_vips(scrape: &Scrape, vips: &[Vip]) {
    let states = [
        vip_count(vips, "wanted", |vip| vip.wanted),
        vip_count(vips, "bound", |vip| vip.bound),
        vip_count(vips, "announced", |vip| !vip.announced_to.is_empty()),
        vip_count(vips, "incomplete", Vip::is_incomplete),
    ];
    let help = "Number of VIPs on this node, by state.";
    scrape.gauge("vipcast_virtual_ips", help, &["state"], states);

    let vips_with_series = vips.get(..MAX_SERIES).unwrap_or(vips);
    let announced = vips_with_series.iter().flat_map(|vip| {
        let recipients = vip.announced_to.iter();
        recipients.map(move |to| (vec![vip.address.clone(), to.peer.clone()], to.since.seconds_ago))
    });
    let help = "Seconds for which this node has announced the VIP to a peer or LAN.";
    scrape.gauge("vipcast_virtual_ip_announced_seconds", help, &["address", "to"], announced);

    let desired_vips = vips_with_series.iter().filter(|vip| vip.wanted);
    let incomplete = desired_vips.map(|vip| (vec![vip.address.clone()], from_bool(vip.is_incomplete())));
    let help = "Whether a VIP that this node should announce is missing from a peer or LAN.";
    scrape.gauge("vipcast_virtual_ip_incomplete", help, &["address"], incomplete);

    // Control-plane VIPs are few, so a frequently changing label is affordable.
    let control_plane_vips = vips.iter().filter(|vip| vip.services.is_empty());
    let reasons = control_plane_vips.filter_map(|vip| Some((vec![vip.address.clone(), vip.why_not.clone()?], INFO)));
    let help = "The reason why this node does not fully announce a control-plane VIP.";
    scrape.gauge("vipcast_virtual_ip_why_not", help, &["address", "reason"], reasons);
}

/// The number of VIPs in one state.
fn vip_count(vips: &[Vip], state: &str, is_in_state: fn(&Vip) -> bool) -> Sample {
    let number = vips.iter().filter(|vip| is_in_state(vip)).count();
    (vec![state.to_owned()], from_usize(number))
}

/// Reports every address that this node knows, because an alert cannot see a series that has disappeared.
pub(super) fn add_served(scrape: &Scrape, status: &NodeStatus) {
    let mut samples = Vec::new();
    // Whether this node serves each Service address. The map has the same order on all nodes.
    let mut service_addresses = BTreeMap::new();
    // `status.services` lists what this node does not serve. An entry in `status.vips` takes precedence below.
    for address in status.services.iter().flat_map(|service| &service.addresses) {
        service_addresses.insert(address, false);
    }
    for vip in &status.vips {
        // Control-plane VIPs come first, so that the limit on series omits Service addresses first.
        if vip.services.is_empty() {
            samples.push((vec![vip.address.clone()], from_bool(vip.is_served())));
        } else {
            service_addresses.insert(&vip.address, vip.is_served());
        }
    }

    // All nodes must omit the same addresses. If only its owner omitted one, the others' zeros would raise an alert.
    samples.extend(
        service_addresses.into_iter().map(|(address, is_served)| (vec![address.clone()], from_bool(is_served))),
    );
    samples.truncate(MAX_SERIES);
    let help = "Whether this node announces the VIP. 0 on all nodes is an outage.";
    scrape.gauge("vipcast_virtual_ip_served", help, &["address"], samples);

    let help = "Number of Services that no node serves in full.";
    scrape.scalar_gauge("vipcast_services_down", help, from_usize(status.services_down.len()));
}

/// Counts the served Services by namespace, as kube-vip does. A Service with several VIPs counts once.
pub(super) fn add_active_services(scrape: &Scrape, vips: &[Vip]) {
    let services: BTreeSet<&String> = vips.iter().filter(|vip| vip.wanted).flat_map(|vip| &vip.services).collect();
    let mut by_namespace = BTreeMap::<String, f64>::new();
    for service in services {
        let namespace = service.split('/').next().unwrap_or_default();
        *by_namespace.entry(namespace.to_owned()).or_default() += 1.0;
    }
    let samples = by_namespace.into_iter().map(|(namespace, count)| (vec![namespace], count));
    scrape.gauge("kube_vip_active_services", "Number of Services that this node serves.", &["namespace"], samples);
}
