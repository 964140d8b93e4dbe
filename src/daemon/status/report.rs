//! Builds the status document from a snapshot of the node's components. Each submodule builds one part of it.

mod health;
mod leases;
mod peers;
mod reasons;
mod services;
mod vips;

use std::collections::BTreeMap;

use crate::base::clock::{now, wall};
use crate::base::time::Instant;
use crate::base::vip::Condition;
use crate::daemon::balance::Backend;
use crate::daemon::balance::setup::Balancer;
use crate::daemon::reload::ReloadStatus;
use crate::daemon::status::document::{self, Mode, NodeStatus, Since, VERSION};
use crate::daemon::status::history::EventLog;
use crate::daemon::status::snapshot::Snapshot;
use crate::daemon::status::timestamps::{Moment, Utc};
use crate::ownership::election::{self, candidates};
use crate::protocols::bgp::PeerKey;

/// Reads both clocks. All times in one document refer to one such reading.
pub(crate) fn moment() -> Moment {
    Moment { now: now(), wall: wall() }
}

/// The inputs of the status document, apart from failover and the optional features.
pub(crate) struct Report<'a> {
    pub(crate) node: &'a str,
    pub(crate) started: Instant,
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) log: &'a EventLog,
    /// The configured peer descriptions.
    pub(crate) descriptions: &'a BTreeMap<PeerKey, String>,
    pub(crate) netlink_failures: u64,
    /// Whether all peers come from MetalLB's BGPPeers. They receive only the routes of its BGPAdvertisements.
    pub(crate) has_only_routed_peers: bool,
    /// The reading of the clocks to which all times in the document refer.
    pub(crate) moment: Moment,
}

impl Report<'_> {
    /// Builds the whole document. The fields for failover and the optional features are left empty.
    pub(crate) fn document(&self) -> NodeStatus {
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
            vips: self.vips(),
            services: self.services(),
            services_down: self.services_down(),
            leadership: main_election.map(|(lease, election)| self.leadership(lease, election)),
            other_leases: other_elections.map(|(lease, election)| self.leadership(lease, election)).collect(),
            other_nodes: snapshot.other_nodes.iter().map(report_other_node).collect(),
            balancers: snapshot.balancers.iter().map(report_balancer).collect(),
            health: self.health(),
            drain: self.drain(),
            peers: snapshot.peers.iter().map(|(key, peer)| self.peer(key, peer)).collect(),
            sent_attributes: snapshot.peers.iter().flat_map(|(key, peer)| peers::sent_attributes(key, peer)).collect(),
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

fn report_other_node(other_node: &election::OtherNode) -> document::OtherNode {
    let election::OtherNode { node, condition, page } = other_node.clone();
    let Condition { health, reason, .. } = condition;
    let reason = if reason.is_empty() { None } else { Some(reason) };
    document::OtherNode { node, state: candidates::encode_health(health).to_owned(), reason, page }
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

#[cfg(test)]
mod tests;
