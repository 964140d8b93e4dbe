//! ARP and NDP, as a host on the LAN sees them.

use std::time::Duration;

use rustix::thread::CapabilitySet;

use super::node::{ETH0, ETH1, HOUR, Node, Switch, VIP, grant, is_bound, lifetime, service, serving, vip};
use crate::arp::ArpSettings;
use crate::backend::{Directive, Directives};
use crate::{ArpBackend, Backend};
use vipcast_base::time::Until;
use vipcast_base::vip::{Announcement, Claim, Facts, Grant, Interface, Leftovers, Nodes, Tenure, Via};
use vipcast_host::namespace::{expect, expect_idle, ip, set_capability, sysctl, until};
use vipcast_host::net::lan::ClaimKind;
use vipcast_host::net::{ANCHOR, LinkWatch, Mac};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

const VIP6: &str = "fd00::40";

fn control_plane() -> Facts {
    let claims = [VIP, VIP6].map(|address| Claim::new(vip(address), Nodes::Healthy));
    Facts { control_plane: Vec::from(claims).into(), ..serving([]) }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_vip_is_announced_repeatedly_expires_and_moves_when_its_successor_announces_it() {
    let switch = Switch::start().await;
    let mut node = Node::by_arp(&[], control_plane()).await;
    // An announcement has two packets at most, which the switch may read at once.
    for _ in 0..4 {
        switch.expect_announced(&[VIP, VIP6], ETH0).await;
    }
    node.wait(|state| state.backend.advertised.len() == 2).await;
    assert!([VIP, VIP6].map(lifetime).iter().all(|seconds| seconds.is_some_and(|seconds| seconds <= 3600)));

    // The previous leader's address may not have expired yet.
    switch.lan.announce(vip(VIP6).address()).unwrap();
    node.wait_warning(VIP6, "expected during a leader change").await;

    node.set_grant(grant(Tenure::Ending, HOUR * 2));
    until("the renewal", || [VIP, VIP6].map(lifetime).iter().all(|seconds| *seconds > Some(3600))).await;
    switch.lan.announce(vip(VIP).address()).unwrap();
    node.wait(|state| !state.bound.contains(&vip(VIP))).await;
    assert_eq!([VIP, VIP6].map(is_bound), [false, true]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn announcements_and_conflict_detection_follow_the_link() {
    let switch = Switch::start().await;
    let mut node = Node::by_arp(&[], control_plane()).await;
    switch.expect_announced(&[VIP, VIP6], ETH0).await;

    switch.host.ip("link set eth0 down");
    node.wait_warning(VIP, "no carrier on eth0").await;
    switch.host.ip("link set eth0 up");
    node.wait_recipients(VIP, &["LAN of eth0"]).await;

    let mac = Mac([2, 0, 0, 0, 0, 0x20]);
    ip(&format!("link set eth0 address {mac}"));
    switch.expect_announced(&[VIP, VIP6], mac).await;
    switch.lan.announce(vip(VIP).address()).unwrap();
    node.wait_warning(VIP, "address conflict").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_vip_is_bound_and_announced_again_on_a_recreated_interface() {
    let switch = Switch::start().await;
    let _node = Node::by_arp(&[], control_plane()).await;
    switch.expect_announced(&[VIP], ETH0).await;
    ip("link del eth0");
    let mac = Mac([2, 0, 0, 0, 0, 0x20]);
    switch.connect("eth0", mac).await;
    switch.expect_announced(&[VIP], mac).await;
    until("the address", || is_bound(VIP)).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_new_cluster_leaves_an_address_to_the_host_that_has_it() {
    let switch = Switch::start().await;
    switch.host.ip(&format!("address add {VIP}/32 dev br0"));
    let first = Facts { grants: [(Nodes::Healthy, grant(Tenure::First, HOUR))].into(), ..control_plane() };
    let mut node = Node::by_arp(&[], first).await;
    // Another node would fail too, so the lease must not move.
    node.wait(|state| state.failures.get(&vip(VIP)).is_some_and(|failure| failure.is_everywhere())).await;
    assert!(!is_bound(VIP));
}

#[tokio::test]
#[ignore = "needs root"]
async fn what_a_dead_process_has_left_is_removed() {
    let _switch = Switch::start().await;
    ip("link add vipcast0000002a type bridge");
    ip(&format!("address add {VIP}/32 dev eth0"));
    let mut node = Node::by_arp(&[], Facts::default()).await;
    node.facts.send(Facts { grants: [(Nodes::Healthy, Grant::Withdraw(Leftovers::Keep))].into(), ..control_plane() });
    node.wait(|state| state.bound.contains(&vip(VIP))).await;
    node.set_grant(Grant::Withdraw(Leftovers::Remove));
    until("the leftovers to go", || !is_bound(VIP) && !ip("link").contains("vipcast0000002a")).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_service_is_announced_only_on_its_current_interface() {
    let switch = Switch::start().await;
    let on_eth1 = Claim { interface: Interface::Named("eth1".into()), ..service("10.0.0.50") };
    let mut node = Node::by_arp(&[], serving([on_eth1])).await;
    switch.expect_announced(&["10.0.0.50"], ETH1).await;
    node.facts.send(serving([service("10.0.0.50")]));
    switch.expect_announced(&["10.0.0.50"], ETH0).await;
    node.wait_recipients("10.0.0.50", &["LAN of eth0"]).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn many_services_are_paced_defended_answered_and_share_a_lifetime() {
    const COUNT: u32 = 200;
    let switch = Switch::start().await;
    // With kube-proxy's strictARP, the kernel does not answer for local routes.
    sysctl("ipv4/conf/all/arp_ignore", "1");
    let addresses: Vec<String> = (1..=COUNT).map(|number| format!("10.0.1.{number}")).collect();
    let started_at = now();
    let facts = serving(addresses.iter().map(|address| service(address)));
    let mut node = Node::by_arp(&[("arpBurstRate", "40")], facts).await;
    // The pacer does not make up for late wakeups, so only each step has a timeout.
    let progress = async {
        for count in 1..=addresses.len() {
            node.wait(|state| state.backend.advertised.len() >= count).await;
        }
    };
    // Unread announcements would fill the switch's socket, which would then drop the answer below.
    let reading = async { while switch.lan.receive_claims().await.is_ok() {} };
    tokio::select! {
        () = progress => {}
        () = reading => panic!("the switch's socket has failed"),
    }
    assert!(now() - started_at >= Duration::from_secs(5), "{COUNT} announcements took {:?}", now() - started_at);

    assert!(!is_bound("10.0.1.100"));
    switch.answered(&["10.0.1.100"]).await;
    switch.lan.announce(vip("10.0.1.100").address()).unwrap();
    node.wait_warning("10.0.1.100", "address conflict").await;

    for hours in [2, 3] {
        let renewal = grant(Tenure::Settled, HOUR * hours);
        node.set_grant(renewal);
        let least = Some(HOUR.as_secs() * u64::from(hours - 1));
        until("the shared lifetime to be renewed", || lifetime(&ANCHOR.to_string()) > least).await;
        assert_eq!(node.shared_deadline.get().map(Until::At), renewal.until());
    }
}

/// A Service that an L2Advertisement covers, on eth0 and these further interfaces.
fn unbound(address: &str, others: &[&str]) -> Claim {
    let via = Via::Lan(others.iter().map(|name| (*name).into()).collect());
    Claim { via, interface: Interface::Named("eth0".into()), ..service(address) }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_process_answers_for_addresses_that_are_not_bound_until_it_loses_them() {
    let switch = Switch::start().await;
    let addresses = ["10.0.0.50", "10.0.0.51", "fd00::50", "fd00::51"];
    let flags = [("metallbNamespace", "lb"), ("bgp", "false"), ("controlplane", "false")];
    let mut node = Node::start(&flags, Facts::default()).await;
    expect_idle().await;
    node.facts.send(serving(addresses.map(|address| unbound(address, &[]))));
    node.wait(|state| state.backend.advertised.len() == 4).await;
    assert_eq!(addresses.map(is_bound), [false; 4]);
    for family in addresses.chunks(2) {
        assert_eq!(switch.answered(family).await.len(), 2);
    }
    // A switch that snoops sends solicitations only to the members of their group.
    assert!(ip("-6 maddress show dev eth0").contains("ff02::1:ff00:50"));

    node.facts.send(serving(["10.0.0.51", "fd00::51"].map(|address| unbound(address, &[]))));
    node.wait(|state| state.backend.advertised.len() == 2).await;
    let mac = Mac([2, 0, 0, 0, 0, 0x20]);
    ip(&format!("link set eth0 address {mac}"));
    switch.expect_announced(&["10.0.0.51"], mac).await;
    for family in addresses.chunks(2) {
        assert_eq!(Vec::from_iter(switch.answered(family).await), family[1..]);
        switch.lan.probe(vip(family[1]).address()).unwrap();
        switch
            .listen("an answer from the new MAC address", |seen| seen.claim == ClaimKind::Answered && seen.mac == mac)
            .await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_second_interface_on_the_same_lan_falls_silent_and_is_no_conflict() {
    let switch = Switch::start().await;
    let mut node = Node::start(&[("metallbNamespace", "lb")], serving([unbound("10.0.0.50", &["eth1"])])).await;
    switch.expect_announced(&["10.0.0.50"], ETH1).await;
    // The status shows the change after the next renewal.
    until("one recipient", || {
        node.set_grant(grant(Tenure::Settled, HOUR));
        node.state.get().backend.recipients.get(&vip("10.0.0.50")).is_some_and(|recipients| recipients.len() == 1)
    })
    .await;
    node.wait_recipients("10.0.0.50", &["LAN of eth0"]).await;
    assert_eq!(node.state.get().backend.warnings.len(), 0);
}

/// The backend of a process that resumes has its old directives, and the addresses may have another owner by now.
#[tokio::test]
#[ignore = "needs root"]
async fn nothing_is_sent_about_an_address_whose_deadline_has_passed() {
    let switch = Switch::start().await;
    sysctl("ipv4/conf/all/arp_ignore", "1");
    let (_watch, links) = LinkWatch::new().await.unwrap();
    let [expired, owned, bound] = ["10.0.0.50", "10.0.0.51", "10.0.0.52"];
    let relocated = publish::Sender::default();
    let settings = ArpSettings { relocated: relocated.subscribe(), ..ArpSettings::new(HOUR, HOUR, links) };
    let mut backend = ArpBackend::open("eth0", settings, publish::constant(Facts::default())).unwrap();
    let vips = [(expired, Until::At(now())), (owned, Until::Forever), (bound, Until::Forever)];
    let vips = vips.map(|(address, until)| (vip(address), Directive::Announce(Announcement::new(until).into())));
    backend.apply(&Directives { vips: vips.into(), ..Directives::default() });
    relocated.send([expired, owned].map(|address| vip(address).address()).into());

    let observing = async {
        switch
            .listen("an announcement", |seen| {
                assert_ne!(seen.address, vip(expired).address());
                seen.address == vip(bound).address() && seen.claim == ClaimKind::Announced
            })
            .await;
        // The kernel answers for an address that is bound.
        switch.answered(&[expired, bound, owned]).await
    };
    let answered = tokio::select! {
        biased;
        () = async { while backend.changed().await {} } => panic!("the backend has stopped"),
        answered = expect("the answers", observing) => answered,
    };
    assert_eq!(Vec::from_iter(answered), [owned]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn sockets_that_cannot_be_opened_are_reported_and_tried_again() {
    let switch = Switch::start().await;
    set_capability(CapabilitySet::NET_RAW, false);
    let mut node = Node::by_arp(&[], control_plane()).await;
    node.wait_warning(VIP, "add the NET_RAW capability").await;
    set_capability(CapabilitySet::NET_RAW, true);
    for _ in 0..3 {
        switch.expect_announced(&[VIP, VIP6], ETH0).await;
    }
    expect_idle().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn announcements_that_wait_for_the_packet_budget_cost_no_cpu_time() {
    let switch = Switch::start().await;
    let (_watch, links) = LinkWatch::new().await.unwrap();
    let settings = ArpSettings::new(HOUR, HOUR, links);
    settings.pacer.set_rate(1);
    let mut backend = ArpBackend::open("eth0", settings, publish::constant(Facts::default())).unwrap();
    let directive = Directive::Announce(Announcement::new(Until::Forever).into());
    let vips = ["10.0.0.50", "10.0.0.51"].map(|address| (vip(address), directive.clone()));
    backend.apply(&Directives { vips: vips.into(), ..Directives::default() });
    tokio::spawn(async move { while backend.changed().await {} });
    expect_idle().await;
    switch.expect_announced(&["10.0.0.50", "10.0.0.51"], ETH0).await;
}
