//! What the announcer asks of the kernel for routed addresses: routing tables, retention and return paths.

use std::collections::BTreeSet;

use super::node::{HOUR, Node, Switch, VIP, grant, lifetime, service, serving, vip};
use crate::announcer::return_path::{self, Subscriptions};
use crate::announcer::{Backend, Directive, Directives, TableBackend};
use crate::base::observed::{AnnouncerState, BackendStatus};
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::time::Until;
use crate::base::vip::{Announcement, Claim, Facts, Grant, Leftovers, Nodes, Retention, Tenure};
use crate::host::namespace::{Neighbor, expect, expect_idle, ip, isolate, pause_programs, run, until};
use crate::host::net::{self, Addresses, LinkWatch};
use crate::wire::bgp::Origin;

const TABLE: net::Table = net::Table { id: 198, protocol: 248, is_local: false };

struct Table {
    backend: TableBackend,
    facts: publish::Sender<Facts>,
    _neighbor: Neighbor,
}

impl Table {
    /// `strays` have routes with the table's protocol already.
    async fn start(cleans: bool, strays: &[&str], first: Facts) -> Self {
        isolate();
        let neighbor = Neighbor::new();
        neighbor.cable("eth0").await;
        for address in strays {
            ip(&format!("route add {address} dev eth0 table 198 proto 248"));
        }
        let (facts, facts_rx) = publish::channel(first);
        let host = Addresses::open(Some("eth0"), &[]).await.unwrap();
        let (backend, installer) = TableBackend::new(TABLE, cleans, host, &[], facts_rx);
        tokio::spawn(installer.run());
        Self { backend, facts, _neighbor: neighbor }
    }

    fn announce(&mut self, addresses: &[&str]) {
        let directive = Directive::Announce(Announcement { term: Some(7), ..Announcement::new(Until::Forever) }.into());
        let vips = addresses.iter().map(|address| (vip(address), directive.clone())).collect();
        self.backend.apply(&Directives { vips, ..Directives::default() });
    }

    async fn wait(&mut self, is_reached: impl Fn(&BackendStatus) -> bool) -> BackendStatus {
        let waiting = async {
            loop {
                let status = self.backend.status().unwrap();
                if is_reached(&status) {
                    return status;
                }
                assert!(self.backend.changed().await);
            }
        };
        expect("the status of the table", waiting).await
    }

    /// Announces the addresses, and waits until exactly their routes are reported.
    async fn install(&mut self, addresses: &[&str]) {
        self.announce(addresses);
        let vips = addresses.iter().map(|address| vip(address)).collect();
        self.wait(|status| status.outstanding == vips && status.advertised.len() == addresses.len()).await;
    }
}

/// The destinations in the table.
fn routes() -> Vec<String> {
    let listing = ip("route show table all");
    let in_table = listing.lines().filter(|line| line.contains("table 198"));
    in_table.map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

#[tokio::test]
#[ignore = "needs root"]
async fn routes_are_added_restored_and_removed_and_those_of_others_stay() {
    let mut table = Table::start(false, &["10.9.0.9"], Facts::default()).await;
    table.install(&["10.9.0.1", "fd09::1"]).await;
    assert_eq!(routes(), ["10.9.0.1", "10.9.0.9", "fd09::1"]);
    assert_eq!(table.wait(|_| true).await.recipients[&vip("10.9.0.1")][0].name, "table 198");
    expect_idle().await;

    // The periodic check would take too long for this many removals.
    let restoring = async {
        for _ in 0..6 {
            ip("route del 10.9.0.1 table 198");
            until("the route to return", || routes().len() == 3).await;
        }
    };
    expect("the restorations", restoring).await;

    // Once a listing has shown that a route is gone, a later one to its address is another program's.
    table.install(&["fd09::1"]).await;
    ip("route del fd09::1 table 198");
    until("the first listing", || routes().len() == 2).await;
    ip("route add 10.9.0.1 dev eth0 table 198 proto 248");
    ip("route del fd09::1 table 198");
    until("the second listing", || routes().contains(&"fd09::1".to_owned())).await;
    table.install(&[]).await;
    assert_eq!(routes(), ["10.9.0.1", "10.9.0.9"]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_route_that_the_kernel_rejects_is_not_reported_as_advertised() {
    let mut table = Table::start(false, &[], Facts::default()).await;
    ip("link set eth0 down");
    table.announce(&["10.9.0.1"]);
    let status = table.wait(|status| !status.route_errors.is_empty()).await;
    assert_eq!(status.advertised.len(), 0);
    ip("link set eth0 up");
    table.wait(|status| status.route_errors.is_empty() && status.advertised.len() == 1).await;

    // Another program's route attracts the traffic too, so it is no reason for a failover.
    ip("route add 10.9.0.2 dev eth0 table 198 proto static");
    table.announce(&["10.9.0.1", "10.9.0.2"]);
    let status = table.wait(|status| status.warnings.contains_key(&vip("10.9.0.2"))).await;
    assert_eq!((status.route_errors.len(), status.advertised.len()), (0, 1));
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_table_is_cleaned_only_when_all_services_are_known() {
    let incomplete = Facts { is_incomplete: true, ..Facts::default() };
    let mut table = Table::start(true, &["10.9.0.8", "10.9.0.9"], incomplete).await;
    // The second change shows that the first has been completed.
    table.install(&["10.9.0.1"]).await;
    table.install(&[]).await;
    assert_eq!(routes(), ["10.9.0.8", "10.9.0.9"]);

    table.facts.send(serving([service("10.9.0.8")]));
    table.announce(&["10.9.0.1"]);
    until("the orphan to go", || routes() == ["10.9.0.1", "10.9.0.8"]).await;

    // A route that returns belongs to a running program. The removal of another has the table listed.
    ip("route add 10.9.0.9 dev eth0 table 198 proto 248");
    ip("route del 10.9.0.1 table 198");
    until("the own route to return", || routes().contains(&"10.9.0.1".to_owned())).await;
    table.install(&[]).await;
    assert_eq!(routes(), ["10.9.0.8", "10.9.0.9"]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_address_whose_grant_has_ended_gets_its_route_only_after_a_renewal() {
    let claimed = serving([service("10.9.0.1")]);
    let mut table = Table::start(false, &[], Facts { grants: Default::default(), ..claimed.clone() }).await;
    table.announce(&["10.9.0.1", "10.9.0.2"]);
    assert_eq!(table.wait(|status| !status.advertised.is_empty()).await.advertised.len(), 1);
    assert_eq!(routes(), ["10.9.0.2"]);
    table.facts.send(claimed);
    table.wait(|status| status.advertised.len() == 2).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_speaker_gets_the_settings_the_renewals_and_the_addresses_of_the_host() {
    let _switch = Switch::start().await;
    let mut node = Node::start(&[("bgpOrigin", "egp")], serving([service("10.9.0.1")])).await;
    let prefix = vip("10.9.0.1").network();
    let routes = expect("the route", node.routes.wait_for(|set| set.routes.contains_key(&prefix))).await.unwrap();
    assert_eq!(routes.routes[&prefix].preference.origin, Origin::Egp);

    let renewal = grant(Tenure::Settled, HOUR * 2);
    node.set_grant(renewal);
    let renewed = node.routes.wait_for(|set| Some(set.routes[&prefix].until(&set.deadlines)) == renewal.until());
    expect("the renewal", renewed).await.unwrap();

    ip("address add 10.1.0.1/24 dev eth1");
    let address = "10.1.0.1/24".parse().unwrap();
    expect("the address", node.host_addresses.wait_for(|host| host["eth1"].contains(&address))).await.unwrap();
}

/// A process that dies must not leave the address for ever.
#[tokio::test]
#[ignore = "needs root"]
async fn a_retained_address_gets_a_lifetime() {
    let _switch = Switch::start().await;
    let mut facts = Facts { control_plane: vec![Claim::new(vip(VIP), Nodes::Healthy)].into(), ..serving([]) };
    facts.retention.control_plane = Retention::UntilSynced;
    // A route in a table is outstanding like one that a router has.
    let mut node = Node::start(&[("bgp", "false"), ("table", "true")], facts).await;
    node.wait(|state| state.backend.advertised.contains_key(&vip(VIP))).await;
    assert_eq!(lifetime(VIP), None);
    node.set_grant(Grant::Withdraw(Leftovers::Remove));
    until("the lifetime", || lifetime(VIP).is_some_and(|seconds| seconds <= 600)).await;
}

#[tokio::test]
#[ignore = "needs root"]
#[expect(clippy::await_holding_lock, reason = "only other threads wait for it")]
async fn return_paths_follow_the_vips_and_the_gateways_and_end_with_the_process() {
    let _switch = Switch::start().await;
    ip("address add 10.1.0.1/24 dev eth1");
    ip("route add default via 10.0.0.254");
    ip("route add default via 10.1.0.254 metric 2000");
    let (_watch, links) = LinkWatch::new().await.unwrap();
    let facts = publish::Sender::new(serving([service("10.1.0.50")]));
    let inputs = Subscriptions {
        facts: facts.subscribe(),
        announcer: publish::constant(AnnouncerState::default()),
        links,
        peers: publish::constant(Default::default()),
        carried: publish::constant(BTreeSet::new()),
    };
    let mut tasks = Tasks::default();
    let handle = return_path::start(&mut tasks, inputs, "eth0", 0x101e);
    let is_marked = |address| run("nft", "list ruleset").contains(address);
    until("the first VIP", || is_marked("10.1.0.50")).await;
    let rules = ip("rule");
    assert!(rules.contains("fwmark"), "{rules}");
    expect_idle().await;

    facts.send(serving([service("10.1.0.60")]));
    until("the next VIP", || is_marked("10.1.0.60")).await;
    ip("route replace default via 10.1.0.253 metric 2000");
    until("the next gateway", || ip("route show table all").matches("default via 10.1.0.253").count() == 2).await;

    // The rules stay if the socket that claims their priorities is still open.
    let pause = pause_programs();
    handle.remove().await;
    drop(pause);
    let rules = ip("rule");
    assert!(!rules.contains("fwmark"), "{rules}");
}
