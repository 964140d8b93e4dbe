//! Tells the link monitor on which links this node announces Services, or would. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use vipcast_base::keyed::Map;
use vipcast_base::time::Instant;
use vipcast_base::vip::Interface;
use vipcast_host::net::{Link, Links, index_of};
use vipcast_ownership_core::election::elector::Moment;
use vipcast_ownership_core::placement::agent::Agent;
use vipcast_ownership_core::placement::demand::Demands;
use vipcast_ownership_core::placement::duties::Duty;
use vipcast_ownership_core::placement::link_monitor::{LinkMonitor, LinkProbe, LinkProbeResult, LinkRole, ServiceLink};
use vipcast_ownership_core::placement::report::LinkReport;

/// What the probes add to this node's profile, by the name of the link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkStatus {
    pub(super) reports: BTreeMap<String, LinkReport>,
    pub(super) dead: BTreeSet<String>,
}

/// The number of placed addresses on an interface.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    placed: usize,
    /// Those that this node serves.
    served: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ServiceLinks {
    /// The default interface, which carries the heartbeats. `None` if no link is probed.
    default_interface: Option<Arc<str>>,
    // The inputs of the last update, against which changes are detected.
    demands: Demands,
    duties: Map<IpAddr, Duty>,
    /// An interface stays while it exists, so that a dead one is still known when a Service has pods again.
    usage: BTreeMap<Arc<str>, Usage>,
    monitor: LinkMonitor,
    status: LinkStatus,
    /// Whether the profile lacks a change of `status`.
    has_news: bool,
}

impl ServiceLinks {
    pub(super) fn new(default_interface: Option<Arc<str>>) -> Self {
        Self { default_interface, ..Self::default() }
    }

    pub(super) const fn status(&self) -> &LinkStatus {
        &self.status
    }

    /// Applies the result of a probe, if there is one. Returns whether the status has changed since the last call.
    pub(super) fn take_news(&mut self, at: Moment, result: Option<&LinkProbeResult>) -> bool {
        if let Some(result) = result {
            self.monitor.finish(at, result);
            self.update_status();
        }
        std::mem::take(&mut self.has_news)
    }

    /// Applies the placed `demands`, the host's links, and the duties and members that the agent has evaluated.
    pub(super) fn update(&mut self, now: Instant, agent: &Agent, demands: &Demands, links: &Links) {
        let Some(default_interface) = self.default_interface.clone() else { return };
        self.count_usage(demands, agent.duties(), &default_interface);
        self.usage.retain(|name, usage| usage.placed > 0 || index_of(links, name).is_some());

        // Services can use several names of one link.
        let mut roles = BTreeMap::new();
        for (name, usage) in &self.usage {
            let Some(index) = index_of(links, name) else { continue };
            let role = roles.entry(index).or_insert(LinkRole::Standby);
            if usage.served > 0 {
                *role = LinkRole::Owner;
            }
        }

        let mut service_links = Vec::new();
        for (index, role) in roles {
            let Some(link) = links.get(&index).filter(|link| !link.is_local_only()) else { continue };
            let role = if link.is_named(&default_interface) { LinkRole::Heartbeats } else { role };
            service_links.push(service_link(index, link, role));
        }
        self.monitor.update(now, &agent.settings().node, service_links, agent.roster());
        self.monitor.inherit(agent.membership().previous_link_reports());
        self.update_status();
    }

    fn count_usage(&mut self, demands: &Demands, duties: &Map<IpAddr, Duty>, default_interface: &Arc<str>) {
        let old_demands = std::mem::replace(&mut self.demands, demands.clone());
        let old_duties = std::mem::replace(&mut self.duties, duties.clone());
        let changed: BTreeSet<_> = demands.changed_keys(&old_demands).chain(duties.changed_keys(&old_duties)).collect();
        for address in changed {
            if let Some(name) = interface_of(&old_demands, *address, default_interface)
                && let Some(usage) = self.usage.get_mut(name)
            {
                usage.placed -= 1;
                usage.served -= usize::from(old_duties.contains_key(address));
            }
            if let Some(name) = interface_of(demands, *address, default_interface) {
                let usage = self.usage.entry(name.clone()).or_default();
                usage.placed += 1;
                usage.served += usize::from(duties.contains_key(address));
            }
        }
    }

    fn update_status(&mut self) {
        let status = LinkStatus { reports: self.monitor.reports(), dead: self.monitor.dead_links().cloned().collect() };
        if status != self.status {
            self.status = status;
            self.has_news = true;
        }
    }

    /// The probe to start now, if any.
    pub(super) fn poll(&mut self, now: Instant) -> Option<LinkProbe> {
        self.monitor.poll(now)
    }

    /// When the next step is due.
    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        if self.has_news { Some(now) } else { self.monitor.deadline() }
    }
}

/// The interface on which this node would answer ARP or NDP for an address.
fn interface_of<'a>(demands: &'a Demands, address: IpAddr, default_interface: &'a Arc<str>) -> Option<&'a Arc<str>> {
    let demand = demands.get(&address)?.iter().find(|demand| !demand.via.is_routes())?;
    match &demand.binding {
        Interface::None => None,
        Interface::Usual => Some(default_interface),
        Interface::Named(name) => Some(name),
    }
}

fn service_link(index: u32, link: &Link, role: LinkRole) -> ServiceLink {
    let mut link_local = link.addresses();
    link_local.retain(|network| matches!(network.ip(), IpAddr::V6(v6) if v6.is_unicast_link_local()));
    ServiceLink { name: link.name.clone(), index, addresses: link.subnet_addresses().chain(link_local).collect(), role }
}
