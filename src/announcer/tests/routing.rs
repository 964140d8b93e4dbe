//! What the announcer asks of the kernel for routed addresses: routing tables and retention.

use super::node::{HOUR, Node, Switch, VIP, grant, lifetime, service, serving, vip};
use crate::backend::{Directive, Directives};
use crate::bgp::speaker;
use crate::binder::Binder;
use crate::{Backend, TableBackend, backends};
use vipcast_base::observed::BackendStatus;
use vipcast_base::time::Until;
use vipcast_base::vip::{Announcement, Claim, Facts, Grant, Leftovers, Nodes, Retention, Route, Tenure, Via};
use vipcast_host::namespace::{Neighbor, exhaust_sockets, expect, expect_idle, ip, isolate, until};
use vipcast_host::net::{self, Addresses};
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;
use vipcast_settings::testing::config;
use vipcast_wire::bgp::Origin;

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
    let log = CapturedLog::start();
    let mut table = Table::start(false, &["10.9.0.9"], Facts::default()).await;
    table.install(&["10.9.0.1", "fd09::1"]).await;
    assert_eq!(routes(), ["10.9.0.1", "10.9.0.9", "fd09::1"]);
    assert_eq!(table.wait(|_| true).await.recipients[&vip("10.9.0.1")][0].name, "table 198");
    assert_eq!(log.values("kernel_route_changed", "message"), ["route added"; 2]);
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
    assert_eq!(log.values("kernel_route_changed", "message").last().unwrap(), "route removed");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_route_that_the_kernel_rejects_is_not_reported_as_advertised() {
    let log = CapturedLog::start();
    let mut table = Table::start(false, &[], Facts::default()).await;
    ip("link set eth0 down");
    table.announce(&["10.9.0.1"]);
    let status = table.wait(|status| !status.route_errors.is_empty()).await;
    assert_eq!(status.advertised.len(), 0);
    assert_eq!((log.count("kernel_route_failed"), log.count("kernel_route_changed")), (1, 0));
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

/// The periodic check of the table would do the same, but only every 5 s.
#[tokio::test]
#[ignore = "needs root"]
async fn renewals_and_retries_do_not_wait_for_the_periodic_check() {
    let mut table = Table::start(false, &[], Facts::default()).await;
    // No route is removed, because that would have the table checked too.
    let addresses: Vec<String> = (1..=18).map(|number| format!("10.9.0.{number}")).collect();
    let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
    let renewals = async {
        for count in (2..=12).step_by(2) {
            let claimed = serving([service(addresses[count - 1])]);
            table.facts.send(Facts { grants: Default::default(), ..claimed.clone() });
            table.announce(&addresses[..count]);
            // The announcer must not unbind an address whose route may be added at any moment.
            assert_eq!(table.wait(|_| true).await.outstanding.len(), count);
            table.wait(|status| status.advertised.len() == count - 1).await;
            table.facts.send(claimed);
            table.wait(|status| status.advertised.len() == count).await;
        }
    };
    expect("the renewals", renewals).await;

    let retries = async {
        for count in 13..=addresses.len() {
            let foreign_route = format!("{} dev eth0 table 198 proto static", addresses[count - 1]);
            ip(&format!("route add {foreign_route}"));
            table.announce(&addresses[..count]);
            table.wait(|status| !status.warnings.is_empty()).await;
            ip(&format!("route del {foreign_route}"));
            table.install(&addresses[..count]).await;
        }
    };
    expect("the retries", retries).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_route_that_a_previous_run_has_added_since_the_last_listing_is_adopted_without_an_error() {
    let log = CapturedLog::start();
    let mut table = Table::start(false, &[], Facts::default()).await;
    table.install(&["10.9.0.1"]).await;
    ip("route add 10.9.0.2 dev eth0 table 198 proto 248");
    table.install(&["10.9.0.1", "10.9.0.2"]).await;
    assert_eq!(log.count("kernel_route_failed"), 0);
}

#[tokio::test]
#[ignore = "needs root"]
async fn routes_are_withdrawn_and_no_longer_confirmed_while_the_table_cannot_be_listed() {
    let mut table = Table::start(false, &[], Facts::default()).await;
    table.install(&["10.9.0.1", "10.9.0.2", "10.9.0.3"]).await;
    // This thread can still run programs.
    let (resume, resumed) = std::sync::mpsc::sync_channel(1);
    let observer = std::thread::spawn(move || resumed.recv().map(|()| routes()));
    ip("route del 10.9.0.3 table 198");
    exhaust_sockets();
    table.wait(|status| status.advertised.is_empty() && status.route_errors.len() == 3).await;

    table.announce(&["10.9.0.2"]);
    table.wait(|status| status.outstanding == [vip("10.9.0.2")].into()).await;
    resume.send(()).unwrap();
    assert_eq!(observer.join().unwrap().unwrap(), ["10.9.0.2"]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_advertisement_yields_its_route_and_delays_no_other_backend_although_the_flags_leave_bgp_off() {
    let _switch = Switch::start().await;
    let route =
        Route { prefix_length: 24, peers: None, communities: Default::default(), local_pref: None, prepend: None };
    let routed = Claim { via: Via::Routes([route].into()), nodes: Nodes::All, ..service("10.9.0.1") };
    let mut facts = Facts { control_plane: vec![Claim::new(vip(VIP), Nodes::Healthy)].into(), ..serving([routed]) };
    let forever =
        Grant::Advertise { until: Until::Forever, term: None, tenure: Tenure::Settled, preference: Default::default() };
    facts.grants.insert(Nodes::All, forever);
    let mut node = Node::by_arp(&[("metallbNamespace", "lb")], facts).await;
    node.wait(|state| state.backend.advertised.contains_key(&vip(VIP))).await;
    assert_eq!(Vec::from_iter(node.routes.get().routes.keys().map(ToString::to_string)), ["10.9.0.0/24"]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_speaker_gets_the_settings_the_renewals_and_the_addresses_of_the_host() {
    let _switch = Switch::start().await;
    let log = CapturedLog::start();
    let mut node = Node::start(&[("bgpOrigin", "egp")], serving([service("10.9.0.1")])).await;
    let prefix = vip("10.9.0.1").network();
    let routes = expect("the route", node.routes.wait_for(|set| set.routes.contains_key(&prefix))).await.unwrap();
    assert_eq!(routes.routes[&prefix].preference.origin, Origin::Egp);
    assert_eq!((log.count("address_bound"), log.count("garp_sent")), (1, 0));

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
async fn the_flags_select_the_table_the_type_and_the_protocol_and_a_previous_run_leaves_no_route() {
    let _switch = Switch::start().await;
    ip(&format!("route add {VIP} dev eth0 table 77 proto 99"));
    let flags = [("bgp", "false"), ("table", "true"), ("tableID", "77"), ("tableType", "2"), ("routingProtocol", "99")];
    let mut node = Node::start(&flags, serving([service("10.9.0.1")])).await;
    node.wait(|state| state.backend.advertised.len() == 1).await;
    assert_eq!(ip("route show table 77 proto 99").trim(), "local 10.9.0.1 dev eth0 scope host");
}

#[tokio::test]
#[ignore = "needs root"]
async fn only_arp_prefers_the_interface_in_the_subnet_of_the_vip_to_that_of_the_default_route() {
    let _switch = Switch::start().await;
    ip("route add default dev eth1");
    for (arp, bgp, interface) in [("true", "false", "eth0"), ("false", "true", "eth1")] {
        let config = Config { interface: None, ..config(&[("address", VIP), ("arp", arp), ("bgp", bgp)], &[]) };
        assert_eq!(backends::addresses(&config).await.unwrap().interface(), interface);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_address_is_unbound_without_free_descriptors() {
    let _switch = Switch::start().await;
    let mut node = Node::start(&[], serving([service("10.9.0.1")])).await;
    node.wait(|state| state.bound.len() == 1).await;
    exhaust_sockets();
    node.set_grant(Grant::Withdraw(Leftovers::Remove));
    node.wait(|state| state.bound.is_empty()).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn links_that_cannot_be_listed_are_logged_once_and_tried_again_after_a_pause() {
    let log = CapturedLog::start();
    exhaust_sockets();
    tokio::spawn(async { drop(speaker::watch_links(&mut Tasks::default()).await) });
    expect_idle().await;
    assert_eq!(log.count("link_watch_failed"), 1);
}

/// A socket on which a request hangs must not hold up the next ones.
#[test]
#[ignore = "needs root"]
fn each_bind_and_unbind_has_a_netlink_socket_of_its_own() {
    isolate();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    // The first socket stops working with its runtime.
    let first = runtime();
    let host = first.block_on(Addresses::open(Some("lo"), &[])).unwrap();
    first.shutdown_background();

    let address = vip(VIP).address();
    let binding = net::Binding { address, interface: None, until: Until::Forever, gives_way: false };
    let second = runtime();
    second.block_on(async {
        assert!(matches!(expect("the bind", Binder::bind(&host, &[binding])).await.unwrap()[..], [Ok(true)]));
        assert!(matches!(expect("the unbind", Binder::unbind(&host, &[address])).await.unwrap()[..], [Ok(true)]));
    });
    second.shutdown_background();
}
