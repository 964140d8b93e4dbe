//! The locator, the reporter, and the tasks that depend on both.

mod egress;
mod flush;

use std::net::IpAddr;
use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::mpsc;

use super::effects::{Effects, Feature, Problem, Reporter};
use super::locator::{Location, Locator};
use crate::reconcile::tests::{host, name, object, services};
use crate::reconcile::{Reconciled, ReservedBy};
use crate::request::needs::{Holder, Needs, ServiceRef, Target};
use vipcast_base::findings::Findings;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Until;
use vipcast_base::vip::{Claim, Facts, Grant, Leftovers, Nodes, Preference, Tenure, Vip};
use vipcast_host::namespace::{expect, isolate, run};
use vipcast_integrations::kube::events::Notice;
use vipcast_ownership::placement::Placements;
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_runtime::publish;
use vipcast_settings::Election;

/// Runs a test in a new network namespace, on a runtime that allows `block_in_place`. Its threads start there too.
pub(crate) fn isolated(test: impl Future<Output = ()>) {
    isolate();
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap().block_on(test);
}

pub(super) fn ip(last: u8) -> IpAddr {
    [10, 0, 0, last].into()
}

fn service(service: &str) -> ServiceRef {
    ServiceRef { name: name(service), uid: service.to_owned() }
}

/// An address of the Service `web`, whose annotation names this owner.
fn target(address: IpAddr, owner: &str) -> Target {
    Target { service: service("web"), address, holder: Holder::Elected(Some(owner.to_owned())) }
}

fn advertise(term: Option<u64>) -> Grant {
    Grant::Advertise { until: Until::Forever, term, tenure: Tenure::Settled, preference: Preference::default() }
}

/// The inputs and outputs of the tasks on n1.
#[derive(Default)]
struct Node {
    reconciled: publish::Sender<Reconciled>,
    placements: publish::Sender<Placements>,
    facts: publish::Sender<Facts>,
    announcer: publish::Sender<AnnouncerState>,
    effects: publish::Sender<Effects>,
    findings: publish::Sender<Findings>,
}

impl Node {
    fn locator(&self) -> Locator {
        let (reconciled, placements) = (self.reconciled.subscribe(), self.placements.subscribe());
        Locator::new("n1", &reconciled, &placements, self.facts.subscribe(), self.announcer.subscribe())
    }

    fn reporter(&self) -> (Reporter, mpsc::Receiver<Notice>) {
        let (sender, notices) = mpsc::channel(10);
        (Reporter::new("n1".to_owned(), self.effects.clone(), sender, self.findings.clone()), notices)
    }

    fn set_needs(&self, needs: Needs) {
        self.reconciled.update(|reconciled| reconciled.needs = Arc::new(needs));
    }

    /// Binds an address that has a lease of its own, for which this node has `grant`.
    fn bind(&self, address: IpAddr, grant: Grant) {
        let vip = Vip::new(address);
        let nodes = Nodes::Holder(name(&address.to_string()));
        self.facts.update(|facts| {
            facts.services.insert(vip, [Claim::new(vip, nodes.clone())].into());
            facts.grants.insert(nodes, grant);
        });
        self.announcer.update(|state| _ = state.bound.insert(vip));
    }

    async fn wait_effects(&self, what: &str, is_reached: impl FnMut(&Effects) -> bool) {
        expect(what, self.effects.subscribe().wait_for(is_reached)).await.unwrap();
    }
}

#[test]
fn an_address_is_here_only_while_this_node_announces_it_as_the_owner() {
    let on = |node: &str| Location::On(node.to_owned());
    // This node's grant if it has bound the address, the plan's owner, the annotation's, and the location.
    let cases = [
        (Some(advertise(Some(1))), Some("n3"), "n2", Location::Here),
        (Some(advertise(None)), None, "n2", on("n2")),
        (Some(Grant::Withdraw(Leftovers::Keep)), None, "n1", Location::Nowhere),
        (None, Some("n3"), "n2", on("n3")),
        (None, Some("n1"), "n2", Location::Nowhere),
    ];
    for (grant, planned, named, expected) in cases {
        let node = Node::default();
        node.bind(ip(1), grant.unwrap_or(advertise(Some(1))));
        node.announcer.update(|state| _ = state.bound.put(Vip::new(ip(1)), grant.is_some()));
        node.placements.update(|placements| _ = placements.owners.put(ip(1), planned.map(Into::into)));
        let locations = node.locator().locate([&target(ip(1), named)].into_iter());
        assert_eq!(locations[&ip(1)], expected, "{grant:?} {planned:?} {named}");
    }
}

#[test]
fn a_task_wakes_for_new_needs_and_for_a_move_of_its_own_addresses() {
    type Change = fn(&Node);
    let changes: [(Change, bool); 8] = [
        (|_| (), false),
        (|node| node.set_needs(Needs { flushes: vec![flush::need(ip(1), "n2")], ..Needs::default() }), true),
        (|node| _ = node.reconciled.update(|all| _ = all.desired.reserved.insert(ip(9), ReservedBy::ApiServer)), true),
        (|node| _ = node.placements.update(|placements| _ = placements.owners.insert(ip(1), "n2".into())), true),
        (|node| _ = node.placements.update(|placements| _ = placements.owners.insert(ip(2), "n2".into())), false),
        (|node| node.bind(ip(1), advertise(None)), true),
        (|node| node.announcer.send(AnnouncerState::default()), true),
        (|node| _ = node.facts.update(|facts| facts.is_leaving = true), true),
    ];
    for (case, (change, wakes)) in changes.into_iter().enumerate() {
        let node = Node::default();
        node.bind(ip(1), advertise(Some(1)));
        let mut locator = node.locator();
        locator.needs().now_or_never().unwrap();
        locator.locate([&target(ip(1), "n1")].into_iter());
        change(&node);
        assert_eq!(locator.changed(None).now_or_never().is_some(), wakes, "case {case}");
    }
}

#[test]
fn no_task_gets_the_needs_before_all_services_are_listed() {
    let node = Node::default();
    node.reconciled.update(|reconciled| reconciled.desired.is_incomplete = true);
    assert_eq!(node.locator().needs().now_or_never(), None);
}

#[test]
fn egress_spares_the_control_plane_and_the_ports_of_all_services_at_an_address() {
    let objects = [object("web", 1, 1, 80, "Cluster"), object("ssh", 2, 1, 22, "Cluster")];
    let mut reconciled = services(Election::None, &objects, &[("web", &["n1"]), ("ssh", &["n1"])]).reconcile(&host());
    let reserved = [ReservedBy::ApiServer, ReservedBy::ControlPlane, ReservedBy::Router];
    reconciled.desired.reserved = (2..).map(ip).zip(reserved).collect();
    let node = Node::default();
    node.reconciled.send(reconciled);
    let mut locator = node.locator();
    locator.needs().now_or_never().unwrap();

    assert_eq!(*locator.control_plane(), [ip(2), ip(3)].into());
    let targets = [ip(1), ip(2), [0; 4].into()].map(|address| target(address, "n1"));
    assert_eq!(locator.service_ports(targets.iter()), [(ip(1), [(6, 22), (6, 80)].into())].into());
}

#[test]
fn a_problem_is_reported_once_and_ends_without_those_of_other_features() {
    let log = CapturedLog::start();
    let node = Node::default();
    let problem = |name| Problem { service: Some(service(name)), text: "failed".to_owned().into() };
    let (mut egress, mut notices) = node.reporter();
    egress.set_problems(Feature::Egress, vec![problem("web")]);
    egress.set_problems(Feature::Egress, vec![problem("web"), problem("ssh")]);
    node.reporter().0.set_problems(Feature::Vlan, vec![problem("dns")]);
    assert_eq!(log.values("service_node_problem", "service"), ["a/web", "a/ssh", "a/dns"]);
    let texts: Vec<_> = std::iter::from_fn(|| notices.try_recv().ok()).map(|notice| notice.text).collect();
    assert_eq!((texts, node.findings.get().len()), (vec!["node n1: failed".to_owned(); 2], 3));

    egress.set_problems(Feature::Egress, Vec::new());
    let lines: Vec<_> = node.effects.get().problems.values().flatten().cloned().collect();
    assert_eq!((lines, node.findings.get().len()), (vec!["a/dns: failed".to_owned()], 1));
}
