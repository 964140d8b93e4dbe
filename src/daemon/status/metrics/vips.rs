//! The metrics of the VIPs. There can be thousands, so each is visited once and then dropped.

use std::collections::{BTreeMap, BTreeSet};

use super::scrape::{Metric, Scrape};
use super::{INFO, MAX_SERIES, from_bool};
use crate::daemon::status::document::{Service, Vip};

/// Adds the metrics of `vips`. `unserved` are the Services that this node does not serve.
pub(super) fn add(scrape: &Scrape, vips: impl Iterator<Item = Vip>, unserved: &[Service]) {
    let mut states = StateCounts::default();
    let mut series = VipSeries::new();
    let mut served = Served::new(unserved);
    // A Service with several VIPs counts once.
    let mut active_services = BTreeSet::new();
    for (position, vip) in vips.enumerate() {
        states.count(&vip);
        series.add(position, &vip);
        served.add(&vip);
        if vip.wanted {
            active_services.extend(vip.services);
        }
    }
    states.write(scrape);
    series.write(scrape);
    served.write(scrape);
    add_active_services(scrape, &active_services);
}

/// The number of VIPs in each state.
#[derive(Default)]
struct StateCounts {
    wanted: f64,
    bound: f64,
    announced: f64,
    incomplete: f64,
}

impl StateCounts {
    fn count(&mut self, vip: &Vip) {
        self.wanted += from_bool(vip.wanted);
        self.bound += from_bool(vip.bound);
        self.announced += from_bool(!vip.announced_to.is_empty());
        self.incomplete += from_bool(vip.is_incomplete());
    }

    fn write(self, scrape: &Scrape) {
        let Self { wanted, bound, announced, incomplete } = self;
        let counts = [("wanted", wanted), ("bound", bound), ("announced", announced), ("incomplete", incomplete)];
        let samples = counts.map(|(state, count)| (vec![state.to_owned()], count));
        scrape.gauge("vipcast_virtual_ips", "Number of VIPs on this node, by state.", &["state"], samples);
    }
}

/// The metrics that have a series for each VIP.
struct VipSeries {
    announced: Metric<'static>,
    incomplete: Metric<'static>,
    reasons: Metric<'static>,
}

impl VipSeries {
    const fn new() -> Self {
        Self {
            announced: Metric::gauge(&["address", "to"]),
            incomplete: Metric::gauge(&["address"]),
            reasons: Metric::gauge(&["address", "reason"]),
        }
    }

    fn add(&mut self, position: usize, vip: &Vip) {
        // Control-plane VIPs are few, so a frequently changing label is affordable.
        if vip.services.is_empty()
            && let Some(reason) = &vip.why_not
        {
            self.reasons.add(&[&vip.address, reason], INFO);
        }
        if position >= MAX_SERIES {
            return;
        }
        for recipient in &vip.announced_to {
            self.announced.add(&[&vip.address, &recipient.peer], recipient.since.seconds_ago);
        }
        if vip.wanted {
            self.incomplete.add(&[&vip.address], from_bool(vip.is_incomplete()));
        }
    }

    fn write(self, scrape: &Scrape) {
        let help = "Seconds for which this node has announced the VIP to a peer or LAN.";
        scrape.add("vipcast_virtual_ip_announced_seconds", help, self.announced);
        let help = "Whether a VIP that this node should announce is missing from a peer or LAN.";
        scrape.add("vipcast_virtual_ip_incomplete", help, self.incomplete);
        let help = "The reason why this node does not fully announce a control-plane VIP.";
        scrape.add("vipcast_virtual_ip_why_not", help, self.reasons);
    }
}

/// Whether this node serves each address that it knows. An alert cannot see a series that has disappeared.
struct Served {
    control_plane: Vec<(String, bool)>,
    /// The first addresses of Services. All nodes must omit the same ones: if only its owner omitted one, the others'
    /// zeros would raise an alert.
    services: BTreeMap<String, bool>,
}

impl Served {
    fn new(unserved: &[Service]) -> Self {
        let mut served = Self { control_plane: Vec::new(), services: BTreeMap::new() };
        for address in unserved.iter().flat_map(|service| &service.addresses) {
            served.set_service_address(address, false);
        }
        served
    }

    fn add(&mut self, vip: &Vip) {
        if vip.services.is_empty() {
            self.control_plane.push((vip.address.clone(), vip.is_served()));
        } else {
            self.set_service_address(&vip.address, vip.is_served());
        }
    }

    fn set_service_address(&mut self, address: &str, is_served: bool) {
        self.services.insert(address.to_owned(), is_served);
        if self.services.len() > MAX_SERIES {
            self.services.pop_last();
        }
    }

    fn write(self, scrape: &Scrape) {
        // The limit omits the addresses of Services first.
        let addresses = self.control_plane.into_iter().chain(self.services).take(MAX_SERIES);
        let samples = addresses.map(|(address, is_served)| (vec![address], from_bool(is_served)));
        let help = "Whether this node announces the VIP. 0 on all nodes is an outage.";
        scrape.gauge("vipcast_virtual_ip_served", help, &["address"], samples);
    }
}

/// Counts the served Services by namespace, as kube-vip does.
fn add_active_services(scrape: &Scrape, services: &BTreeSet<String>) {
    let mut by_namespace = BTreeMap::<&str, f64>::new();
    for service in services {
        let namespace = service.split('/').next().unwrap_or_default();
        *by_namespace.entry(namespace).or_default() += 1.0;
    }
    let samples = by_namespace.into_iter().map(|(namespace, count)| (vec![namespace.to_owned()], count));
    scrape.gauge("kube_vip_active_services", "Number of Services that this node serves.", &["namespace"], samples);
}
