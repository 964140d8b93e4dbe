//! Reports a Service that no node announces, for a reason that reconciliation cannot see.
//!
//! This is needed only without an election, where no coordinator knows the state of all nodes. There are two checks:
//!
//! - No router receives the routes, because the only BGP peers are other nodes.
//! - The Service has policy Local, and no node with one of its endpoints runs vipcast.

pub(super) mod members;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use self::members::{Members, Presence};
use super::events::notices::{NOT_SERVED, REPEAT_INTERVAL};
use super::readiness::local_policy_reason;
use super::reconciled::Reconciled;
use super::reporting::Reporting;
use super::schedule::Schedule;
use super::writer::ServiceWriter;
use crate::base::clock::{now, sleep_until};
use crate::base::publish;
use crate::base::vip::{Nodes, ObjectName};
use crate::integrations::kube::events::Notice;
use crate::integrations::kube::nodes::NodeAddresses;
use crate::ownership::placement::Placements;
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// The time from a change to its check. Nodes and sessions may be starting, and one check covers all changes meanwhile.
const CHECK_DELAY: Duration = Duration::from_secs(30);
/// The maximum number of Events from one check.
const MAX_EVENTS: usize = 100;

const NO_ROUTER_REASON: &str = "no BGP session is established, and all peers are cluster nodes; peer with a router, \
    or set --bgpAttachIPToInterface to serve the address on the LAN as kube-vip did before v1.2.2";

/// The task that runs both checks.
pub(super) struct UnannouncedCheck {
    pub(super) writer: ServiceWriter,
    pub(super) reporting: Reporting,
    pub(super) reconciled: publish::Receiver<Reconciled>,
    pub(super) placements: publish::Receiver<Placements>,
    pub(super) peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    pub(super) nodes: publish::Receiver<NodeAddresses>,
    /// Whether Service addresses are bound, so that they work on the LAN without a route.
    pub(super) binds_addresses: bool,
    pub(super) members: Members,
}

impl UnannouncedCheck {
    /// Records Events, and publishes the names of the Services for the status. Runs until the process exits.
    pub(super) async fn run(mut self, unannounced: publish::Sender<BTreeSet<ObjectName>>) {
        // When the Event of each recorded notice expires, by notice ID.
        let mut recorded_until = Schedule::default();
        loop {
            sleep_until(now() + CHECK_DELAY).await;
            let reconciled = self.reconciled.get_and_update();
            let is_disconnected = self.placements.get_and_update().is_disconnected;
            // Forget the expired Events, so that they are recorded again.
            while recorded_until.pop_due(now()).is_some() {}

            let mut notices = self.run_checks(&reconciled, is_disconnected).await;
            unannounced.set(notices.keys().cloned().collect());
            notices.retain(|_, notice| recorded_until.get(&notice.id()).is_none());
            for notice in notices.into_values().take(MAX_EVENTS) {
                recorded_until.insert(notice.id(), now() + REPEAT_INTERVAL);
                self.writer.notice(notice);
            }
            // No input changes when vipcast starts on another node, so the checks repeat for as long as any Service
            // fails them.
            if !unannounced.get().is_empty() {
                continue;
            }

            // The wait can take an hour, and must not keep an outdated result in memory.
            drop(reconciled);
            tokio::select! {
                Ok(()) = self.reconciled.changed() => {}
                Ok(_) = self.placements.wait_for(|placements| placements.is_disconnected != is_disconnected) => {}
                () = sleep_until(now() + REPEAT_INTERVAL) => {}
            }
        }
    }

    /// The warning for each Service that fails a check.
    async fn run_checks(&mut self, reconciled: &Reconciled, is_disconnected: bool) -> BTreeMap<ObjectName, Notice> {
        // If all nodes read each other's Leases, the load on the API would be quadratic.
        if !self.reporting.records_shared_events() {
            return BTreeMap::new();
        }

        let mut reasons = BTreeMap::new();
        if is_disconnected && !self.binds_addresses && self.peers_only_with_nodes() {
            let served = reconciled.desired.verdicts.values().filter(|verdict| !verdict.served.is_empty());
            reasons.extend(served.map(|verdict| (&verdict.name, NO_ROUTER_REASON.to_owned())));
        }

        reasons.extend(self.find_without_member(reconciled).await);

        let mut notices = BTreeMap::new();
        for (service, reason) in reasons {
            if let Some(verdict) = reconciled.desired.verdicts.get(service) {
                notices.insert(service.clone(), Notice::warning(verdict.subject(), NOT_SERVED, reason));
            }
        }
        notices
    }

    /// The Services with policy Local whose endpoints are all on nodes without vipcast, each with the reason. Reads the
    /// member Leases that are not cached.
    async fn find_without_member<'a>(&mut self, reconciled: &'a Reconciled) -> Vec<(&'a ObjectName, String)> {
        self.members.expire();
        let remote = served_elsewhere(reconciled, &self.writer.node);
        if remote.is_empty() {
            return Vec::new();
        }
        // If this node cannot write its own member Lease, a missing one means nothing.
        let own_presence = self.members.presence(&self.writer.node).await;
        if own_presence != Presence::Present {
            return Vec::new();
        }

        let mut reasons = Vec::new();
        for (service, nodes) in remote {
            let are_all_missing = self.members.are_all_missing(nodes).await;
            if are_all_missing {
                reasons.push((service, no_member_reason(nodes)));
            }
        }
        reasons
    }

    fn peers_only_with_nodes(&self) -> bool {
        let peers: Vec<Option<IpAddr>> = self.peers.get().keys().map(|key| key.host.address()).collect();
        Option::as_ref(&self.nodes.get()).is_some_and(|nodes| are_other_nodes(&peers, nodes, &self.writer.node))
    }
}

/// Whether all peers are nodes, and not only this one, which may run a router. An unnumbered peer has no address.
fn are_other_nodes(peers: &[Option<IpAddr>], nodes: &BTreeMap<String, Vec<IpAddr>>, own_name: &str) -> bool {
    let mut has_other_node = false;
    for peer in peers {
        let Some(address) = peer else { return false };
        let Some(node) = node_with(nodes, *address) else { return false };
        if node != own_name {
            has_other_node = true;
        }
    }
    has_other_node
}

/// The name of the node that has an address.
fn node_with(nodes: &BTreeMap<String, Vec<IpAddr>>, address: IpAddr) -> Option<&String> {
    let (node, _) = nodes.iter().find(|(_, addresses)| addresses.contains(&address))?;
    Some(node)
}

/// The Services with policy Local and without an election that have all endpoints on other nodes, with those nodes.
fn served_elsewhere<'a>(reconciled: &'a Reconciled, own_name: &str) -> Vec<(&'a ObjectName, &'a BTreeSet<String>)> {
    let mut remote = Vec::new();
    for demand in reconciled.demands.values().flat_map(|demands| demands.iter()) {
        let has_no_election =
            reconciled.desired.verdicts.get(&demand.service).is_some_and(|verdict| verdict.nodes == Nodes::All);
        if let Some(nodes) = &demand.endpoints
            && has_no_election
            && !nodes.is_empty()
            && !nodes.contains(own_name)
        {
            remote.push((&demand.service, nodes));
        }
    }
    remote
}

fn no_member_reason(nodes: &BTreeSet<String>) -> String {
    let remedy = "run vipcast there, or move the pods";
    format!("{}, where no vipcast renews a member Lease; {remedy}", local_policy_reason(nodes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::reconcile::tests::{host, name, object, services};
    use crate::settings::Election;

    #[test]
    fn only_local_services_without_an_endpoint_here_depend_on_other_nodes() {
        let objects =
            [object("far", 1, 1, 80, "Local"), object("here", 2, 2, 80, "Local"), object("all", 3, 3, 80, "Cluster")];
        let endpoints: [(&str, &[&str]); 3] = [("far", &["n2"]), ("here", &["n1", "n2"]), ("all", &["n2"])];
        let reconciled = services(Election::None, &objects, &endpoints).reconcile(&host());
        assert_eq!(served_elsewhere(&reconciled, "n1"), [(&name("far"), &["n2".to_owned()].into())]);
        let elected = services(Election::Each, &objects, &endpoints).reconcile(&host());
        assert_eq!(served_elsewhere(&elected, "n1"), []);
    }

    #[test]
    fn a_router_among_the_peers_or_on_this_node_is_not_reported() {
        let ip = |last| IpAddr::from([10, 0, 0, last]);
        let nodes = [("n1".to_owned(), vec![ip(1)]), ("n2".to_owned(), vec![ip(2)])].into();
        let is_reported = |peers: &[Option<IpAddr>]| are_other_nodes(peers, &nodes, "n1");
        assert!(is_reported(&[Some(ip(1)), Some(ip(2))]));
        for peers in [&[][..], &[Some(ip(1))], &[Some(ip(2)), Some(ip(9))], &[Some(ip(2)), None]] {
            assert!(!is_reported(peers), "{peers:?}");
        }
    }
}
