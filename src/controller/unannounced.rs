//! Reports a Service that no node announces, for a reason that reconciliation cannot see.
//!
//! This is needed only without an election, where no coordinator knows the state of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;

use super::readiness::local_policy_reason;
use super::reconciled::Reconciled;
use super::schedule::Schedule;
use super::writer::{Reporting, ServiceWriter};
use crate::base::clock::{now, sleep_until, wall};
use crate::base::publish;
use crate::base::time::Instant;
use crate::base::vip::{Nodes, ObjectName};
use crate::integrations::kube::events::Notice;
use crate::integrations::kube::nodes::NodeAddresses;
use crate::ownership::election::store::LeaseStore;
use crate::ownership::placement::Placements;
use crate::ownership::placement::records::Records;
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// The time from a change to its check. Nodes and sessions may be starting, and one check covers all changes meanwhile.
const CHECK_DELAY: Duration = Duration::from_secs(30);
/// Events expire after 61 minutes, so a warning that still applies is recorded again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3700);
/// A member Lease of this age has no running writer, even if the clocks differ by minutes.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of Events from one check.
const MAX_EVENTS: usize = 100;

const NO_ROUTER_REASON: &str = "no BGP session is established, and all peers are cluster nodes; peer with a router, \
    or set --bgpAttachIPToInterface to serve the address on the LAN as kube-vip did before v1.2.2";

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
        // By notice ID, until the Event has expired.
        let mut recorded = Schedule::default();
        loop {
            sleep_until(now() + CHECK_DELAY).await;
            let reconciled = self.reconciled.get_and_update();
            let is_disconnected = self.placements.get_and_update().is_disconnected;
            // Forget the expired Events, so that they are recorded again.
            while recorded.pop_due(now()).is_some() {}

            let mut notices = self.notices(&reconciled, is_disconnected).await;
            unannounced.set(notices.keys().cloned().collect());
            notices.retain(|_, notice| recorded.get(&notice.id()).is_none());
            for notice in notices.into_values().take(MAX_EVENTS) {
                recorded.insert(notice.id(), now() + REPEAT_INTERVAL);
                self.writer.notice(notice);
            }
            // No input changes when vipcast starts on another node.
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

    async fn notices(&mut self, reconciled: &Reconciled, is_disconnected: bool) -> BTreeMap<ObjectName, Notice> {
        // If all nodes read each other's Leases, the load on the API would be quadratic.
        if !self.reporting.records_shared_events() {
            return BTreeMap::new();
        }

        let mut reasons = BTreeMap::new();
        if is_disconnected && !self.binds_addresses && self.peers_only_with_nodes() {
            let served = reconciled.desired.verdicts.values().filter(|verdict| !verdict.served.is_empty());
            reasons.extend(served.map(|verdict| (&verdict.name, NO_ROUTER_REASON.to_owned())));
        }

        self.members.expire();
        // If this node cannot write its own member Lease, a missing one means nothing.
        let remote = served_elsewhere(reconciled, &self.writer.node);
        if !remote.is_empty() && self.members.presence(&self.writer.node).await == Presence::Present {
            for (service, nodes) in remote {
                if self.members.are_all_missing(nodes).await {
                    reasons.insert(service, no_member_reason(nodes));
                }
            }
        }

        let mut notices = BTreeMap::new();
        for (service, reason) in reasons {
            if let Some(verdict) = reconciled.desired.verdicts.get(service) {
                notices.insert(service.clone(), Notice::warning(verdict.subject(), "NotServed", reason));
            }
        }
        notices
    }

    fn peers_only_with_nodes(&self) -> bool {
        let peers: Vec<Option<IpAddr>> = self.peers.get().keys().map(|key| key.host.address()).collect();
        Option::as_ref(&self.nodes.get()).is_some_and(|nodes| are_other_nodes(&peers, nodes, &self.writer.node))
    }
}

/// Whether all peers are nodes, and not only this one, which may run a router. An unnumbered peer has no address.
fn are_other_nodes(peers: &[Option<IpAddr>], nodes: &BTreeMap<String, Vec<IpAddr>>, own: &str) -> bool {
    let mut has_other_node = false;
    for peer in peers {
        let Some(address) = peer else { return false };
        let Some(node) = node_with(nodes, *address) else { return false };
        if node != own {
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
fn served_elsewhere<'a>(reconciled: &'a Reconciled, own: &str) -> Vec<(&'a ObjectName, &'a BTreeSet<String>)> {
    let mut remote = Vec::new();
    for demand in reconciled.demands.values().flat_map(|demands| demands.iter()) {
        let has_no_election =
            reconciled.desired.verdicts.get(&demand.service).is_some_and(|verdict| verdict.nodes == Nodes::All);
        if let Some(nodes) = &demand.endpoints
            && has_no_election
            && !nodes.is_empty()
            && !nodes.contains(own)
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

/// Whether a node runs vipcast, according to its member Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Present,
    Missing,
    /// The Lease cannot be read.
    Unknown,
}

impl Presence {
    /// `now` is the time since 1970.
    fn of(lease: Option<&Lease>, now: Duration) -> Self {
        let Some(lease) = lease else { return Self::Missing };
        let Some(renewed) = lease.spec.as_ref().and_then(|spec| spec.renew_time.as_ref()) else { return Self::Unknown };
        let renewed = Duration::from_secs(renewed.0.as_second().try_into().unwrap_or_default());
        if now < renewed + ABANDONED_AFTER { Self::Present } else { Self::Missing }
    }
}

/// Reads member Leases, and remembers the results.
pub(super) struct Members {
    store: Box<dyn LeaseStore>,
    records: Records,
    /// The last result of each node that was not missing, with the time until which it is used.
    known: BTreeMap<String, (Presence, Instant)>,
    /// The nodes that the current check has found missing.
    missing: BTreeSet<String>,
}

impl Members {
    pub(super) const fn new(store: Box<dyn LeaseStore>, records: Records) -> Self {
        Self { store, records, known: BTreeMap::new(), missing: BTreeSet::new() }
    }

    async fn are_all_missing(&mut self, nodes: &BTreeSet<String>) -> bool {
        for node in nodes {
            if self.presence(node).await != Presence::Missing {
                return false;
            }
        }
        true
    }

    async fn presence(&mut self, node: &str) -> Presence {
        if let Some((presence, _)) = self.known.get(node) {
            return *presence;
        }
        if self.missing.contains(node) {
            return Presence::Missing;
        }

        let lease = self.store.get(self.records.member(node), REQUEST_TIMEOUT).await;
        let presence = lease.map_or(Presence::Unknown, |lease| Presence::of(lease.as_ref(), wall()));
        if presence == Presence::Missing {
            self.missing.insert(node.to_owned());
        } else {
            self.known.insert(node.to_owned(), (presence, now() + REPEAT_INTERVAL));
        }
        presence
    }

    /// Forgets the results that the next check has to read again.
    fn expire(&mut self) {
        self.missing.clear();
        self.known.retain(|_, (_, until)| now() < *until);
    }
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
    fn a_node_is_missing_if_its_lease_is_absent_or_abandoned() {
        let lease: Lease =
            serde_json::from_str(r#"{"metadata": {}, "spec": {"renewTime": "1970-01-01T00:01:00.000000Z"}}"#).unwrap();
        let renewed = Duration::from_secs(60);
        assert_eq!(Presence::of(None, renewed), Presence::Missing);
        assert_eq!(Presence::of(Some(&lease), renewed), Presence::Present);
        assert_eq!(Presence::of(Some(&lease), renewed + ABANDONED_AFTER), Presence::Missing);
    }

    #[test]
    fn a_router_among_the_peers_or_on_this_node_is_no_mistake() {
        let ip = |last| IpAddr::from([10, 0, 0, last]);
        let nodes = [("n1".to_owned(), vec![ip(1)]), ("n2".to_owned(), vec![ip(2)])].into();
        let is_mistake = |peers: &[Option<IpAddr>]| are_other_nodes(peers, &nodes, "n1");
        assert!(is_mistake(&[Some(ip(1)), Some(ip(2))]));
        for peers in [&[][..], &[Some(ip(1))], &[Some(ip(2)), Some(ip(9))], &[Some(ip(2)), None]] {
            assert!(!is_mistake(peers), "{peers:?}");
        }
    }
}
