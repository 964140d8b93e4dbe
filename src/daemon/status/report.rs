//! Builds the status document from a snapshot of the node's components: health, elections, peers, Services and VIPs.

mod health;
mod leases;
mod peers;
mod reasons;
mod services;
mod vips;

use self::leases::report_other_node;
use self::peers::sent_attributes;
use super::document::{self, Mode, NodeStatus, Since, VERSION};
use super::history::EventLog;
use super::snapshot::Snapshot;
use super::timestamps::{Moment, Utc};
use crate::daemon::balance::Backend;
use crate::daemon::balance::setup::Balancer;
use crate::daemon::reload::ReloadStatus;
use vipcast_base::time::Instant;
use vipcast_protocols::bgp::SpeakerConfig;
use vipcast_runtime::clock::{now, wall};

/// The inputs of the status document, apart from failover and the optional features.
pub(crate) struct Report<'a> {
    pub(crate) node: &'a str,
    pub(crate) started: Instant,
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) log: &'a EventLog,
    /// The settings of the peers.
    pub(crate) speaker: &'a SpeakerConfig,
    pub(crate) netlink_failures: u64,
    /// Whether all peers come from MetalLB's BGPPeers. They receive only the routes of its BGPAdvertisements.
    pub(crate) has_only_routed_peers: bool,
    /// The reading of the clocks to which all times in the document refer.
    pub(crate) moment: Moment,
}

impl Report<'_> {
    /// Builds the whole document. The fields for failover and the optional features are left empty.
    pub(crate) fn document(&self) -> NodeStatus {
        let peers = &self.snapshot.peers;
        NodeStatus {
            vips: self.vips().collect(),
            reason_codes: self.reason_codes(),
            peers: peers.iter().map(|(key, peer)| self.peer(key, peer)).collect(),
            sent_attributes: peers.iter().flat_map(|(key, peer)| sent_attributes(key, peer)).collect(),
            ..self.outline()
        }
    }

    /// The document without its VIPs and routes, whose number can be that of the addresses times that of the peers.
    pub(crate) fn outline(&self) -> NodeStatus {
        let Self { snapshot, moment, .. } = self;
        let main_election = snapshot.elections.main();
        let other_elections =
            snapshot.elections.all.iter().filter(|(lease, _)| snapshot.elections.main.as_ref() != Some(lease));

        NodeStatus {
            version: VERSION,
            vipcast: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.node.to_owned(),
            time: Utc(moment.wall).to_string(),
            started: Since::new(self.started, moment),
            mode: if snapshot.elections.is_enabled { Mode::Lease } else { Mode::Anycast },
            configuration: report_configuration(&snapshot.reload, moment),
            services: self.services(),
            services_down: self.services_down(),
            leadership: main_election.map(|(lease, election)| self.leadership(lease, election)),
            other_leases: other_elections.map(|(lease, election)| self.leadership(lease, election)).collect(),
            other_nodes: snapshot.other_nodes.iter().map(report_other_node).collect(),
            balancers: snapshot.balancers.iter().map(report_balancer).collect(),
            health: self.health(),
            drain: self.drain(),
            peers: snapshot.peers.iter().map(|(key, peer)| self.session(key, peer)).collect(),
            events: self.events(),
            event_counts: self.log.events.counts().clone(),
            netlink_failures: self.netlink_failures,
            ..NodeStatus::default()
        }
    }

    fn events(&self) -> Vec<document::Event> {
        let events = self.log.events.iter().map(|event| document::Event {
            at: Since::new(event.at, &self.moment),
            kind: event.kind,
            text: event.text.clone(),
        });
        events.collect()
    }
}

/// Reads both clocks. All times in one document refer to one such reading.
pub(crate) fn moment() -> Moment {
    Moment { now: now(), wall: wall() }
}

fn report_balancer(balancer: &Balancer) -> document::Balancer {
    let servers = balancer.servers.all().iter().map(|server| report_backend(server)).collect();
    document::Balancer { port: balancer.port, servers }
}

fn report_backend(server: &Backend) -> document::BalancerServer {
    let [open, total, failures] = server.counts();
    let ready = server.is_ready();
    let reason = if ready { None } else { server.health().last_error.map(|error| error.text) };
    document::BalancerServer { address: server.address.clone(), ready, reason, open, total, failures }
}

fn report_configuration(reload: &ReloadStatus, moment: &Moment) -> document::Configuration {
    let rejected_config = reload.rejected.as_ref().map(|rejection| document::RejectedConfig {
        since: Since::new(rejection.since, moment),
        mistakes: rejection.errors.clone(),
    });
    document::Configuration {
        since: Since::new(reload.since, moment),
        refused: rejected_config,
        needs_restart: reload.needs_restart.clone(),
    }
}

fn join_reasons(reasons: &[String]) -> Option<String> {
    if reasons.is_empty() { None } else { Some(reasons.join("; ")) }
}

#[cfg(test)]
pub(crate) mod tests;
