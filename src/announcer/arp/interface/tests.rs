//! The announcer of one interface, stepped by the test, with real sockets.

use std::net::Ipv4Addr;

use super::*;
use crate::tests::node::{ETH0, HOUR, Switch, VIP, current_links, vip};
use vipcast_base::time::Until;
use vipcast_base::vip::Tenure;
use vipcast_host::namespace::{exhaust_sockets, expect, in_other_thread, ip, run, sysctl, until};
use vipcast_host::net::lan::ClaimKind;
use vipcast_host::net::{Links, Mac};
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_runtime::publish;

/// The announcer of eth0, which sees a change of the links only when the test publishes one.
async fn start(edit: impl FnOnce(&mut ArpSettings)) -> (Switch, LinkAnnouncer, publish::Sender<Links>) {
    let switch = Switch::start().await;
    let links = publish::Sender::new(current_links().await);
    let mut settings = ArpSettings::new(HOUR, Duration::ZERO, links.subscribe());
    edit(&mut settings);
    (switch, LinkAnnouncer::new("eth0", InterfaceKind::Default, settings).unwrap(), links)
}

impl LinkAnnouncer {
    fn announce(&mut self, addresses: &[&str], tenure: Tenure) {
        for address in addresses {
            self.insert(
                vip(address),
                &Announcement { term: Some(7), tenure, ..Announcement::new(Until::Forever) },
                true,
            );
        }
        self.flush(&Deadlines::default());
    }

    /// Reads the status again only when the announcer reports a change.
    async fn wait(&mut self, what: &str, is_reached: impl Fn(&BackendStatus) -> bool) {
        let waiting = async {
            while !is_reached(&self.status()) {
                assert!(self.changed().await, "the announcer stopped before {what}");
            }
        };
        expect(what, waiting).await;
    }
}

/// The number of packet sockets and of raw IPv6 sockets.
fn sockets() -> [usize; 2] {
    ["packet", "raw6"]
        .map(|kind| std::fs::read_to_string(format!("/proc/thread-self/net/{kind}")).unwrap().lines().count() - 1)
}

fn has_joined(group: &str) -> bool {
    ip("-6 maddress show dev eth0").contains(group)
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_first_announcement_leaves_at_once_and_again_only_on_a_new_link() {
    let log = CapturedLog::start();
    let (switch, mut arp, links) = start(|_| ()).await;
    arp.announce(&[VIP], Tenure::Settled);
    switch.expect_announced(&[VIP], ETH0).await;
    assert!(!arp.update_link());

    let set_carrier =
        |has_carrier| links.update(|links| links.values_mut().for_each(|link| link.has_carrier = has_carrier));
    set_carrier(false);
    assert_eq!([arp.update_link(), arp.update_link()], [true, false]);
    set_carrier(true);
    assert!(arp.update_link());
    assert_eq!(log.values("garp_sent", "vips"), ["1", "1"]);
    expect("a repeat", async {
        while arp.announcements.due(now()).is_none() {
            tokio::task::yield_now().await
        }
    })
    .await;
    assert!(!arp.handle_timeout(), "a repeat is no news");
    assert_eq!(log.count("garp_sent"), 2);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_send_error_is_logged_once_and_reported_until_sending_works_again() {
    let log = CapturedLog::start();
    let (_switch, mut arp, _links) = start(|_| ()).await;
    for round in 1..=2 {
        run(
            "nft",
            "add table ip6 test ; add chain ip6 test out { type filter hook output priority 0 ; policy drop ; }",
        );
        arp.announce(&["fd00::40", "fd00::41"], Tenure::Settled);
        arp.wait("the errors", |status| status.lan_errors.len() == 2).await;
        assert_eq!((log.count("garp_failed"), log.count("garp_recovered")), (round, round - 1));
        run("nft", "delete table ip6 test");
        arp.wait("the recovery", |status| status.lan_errors.is_empty()).await;
        assert_eq!(log.count("garp_recovered"), round);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_failed_socket_is_logged_once_and_counts_against_the_node_until_it_is_reopened() {
    let log = CapturedLog::start();
    let (_switch, mut arp, _links) = start(|settings| settings.is_unbound = true).await;
    arp.announce(&[VIP, "fd00::40"], Tenure::Settled);
    for _ in 0..2 {
        arp.fail(&std::io::Error::other("broken"));
    }
    assert_eq!(log.values("lan_socket_failed", "reason"), ["broken"]);
    assert_eq!(arp.status().lan_errors.len(), 2);
    until("the responder to close", || !has_joined("ff02::1:ff00:40")).await;
    arp.wait("the retry", |status| status.lan_errors.is_empty()).await;
    assert!(has_joined("ff02::1:ff00:40"));
}

#[tokio::test]
#[ignore = "needs root"]
async fn responders_exist_only_for_the_addresses_that_the_kernel_does_not_answer_for() {
    let addresses = [VIP, "fd00::40", "fd00::41"];
    let relocated = publish::constant(addresses.map(|address| vip(address).address()).into());
    let (_switch, mut arp, _links) = start(|settings| settings.relocated = relocated).await;
    let [packet, raw] = sockets();
    arp.announce(&addresses, Tenure::Settled);
    arp.remove(vip("fd00::41"));
    assert_eq!(["ff02::1:ff00:40", "ff02::1:ff00:41"].map(has_joined), [true, false]);
    let with_ndp = sockets();
    assert_ne!(with_ndp, [packet, raw]);
    sysctl("ipv4/conf/all/arp_ignore", "1");
    arp.update_relocated();
    assert_eq!(sockets(), [with_ndp[0] + 1, with_ndp[1]]);

    arp.remove(vip(VIP));
    arp.remove(vip("fd00::40"));
    arp.flush(&Deadlines::default());
    until("the responders to close", || sockets() == [packet, raw]).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_long_burst_reports_its_progress_at_intervals_and_is_logged_at_its_end() {
    let log = CapturedLog::start();
    let (_switch, mut arp, _links) = start(|settings| settings.pacer.set_rate(100)).await;
    let addresses: Vec<String> = (1..=130).map(|number| format!("10.0.1.{number}")).collect();
    let started_at = now();
    arp.announce(&Vec::from_iter(addresses.iter().map(String::as_str)), Tenure::Settled);
    let range = [1, 130].map(|last| Ipv4Addr::new(10, 0, 1, last));
    assert_eq!(arp.filter, Some(SenderFilter::Between(range[0], range[1])));

    let mut reports = 0;
    while log.count("garp_sent") == 0 {
        assert!(expect("a report", arp.changed()).await);
        reports += 1;
    }
    assert_eq!(log.values("garp_sent", "vips"), ["130"]);
    assert!(reports > 1 && REPORT_INTERVAL * (reports - 1) <= now() - started_at, "{reports} reports");
}

#[tokio::test]
#[ignore = "needs root"]
async fn only_an_unexpected_claim_is_a_warning_and_the_end_of_a_handover_is_reported() {
    let log = CapturedLog::start();
    let (_switch, mut arp, _links) = start(|_| ()).await;
    arp.announce(&[VIP], Tenure::Ending);
    arp.announce(&["10.0.0.41"], Tenure::Settled);
    let claim = |address| ObservedClaim {
        address: vip(address).address(),
        mac: Mac([2, 0, 0, 0, 0, 7]),
        claim: ClaimKind::Announced,
    };
    assert!(!arp.handle_claims(&[claim("10.0.0.42")]));
    assert!(arp.handle_claims(&[claim(VIP), claim("10.0.0.41")]));
    assert_eq!(log.values("address_conflict", "vip"), ["10.0.0.41"]);

    arp.remove(vip("10.0.0.41"));
    arp.remove(vip(VIP));
    assert_eq!(arp.status().outstanding.len(), 1);
    arp.wait("the end of the grace period", |status| status.outstanding.is_empty()).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_responder_that_cannot_be_opened_is_an_error_of_the_interface() {
    let (_switch, mut arp, _links) = start(|settings| settings.is_unbound = true).await;
    for address in [VIP, "fd00::40"] {
        in_other_thread(|| {
            exhaust_sockets();
            arp.announce(&[address], Tenure::Settled);
        });
        assert!(arp.status().lan_errors[&vip(address)].starts_with("Too many open files"), "{address}");
        arp.wait("the retry", |status| status.lan_errors.is_empty()).await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn ipv6_is_announced_once_it_becomes_available_and_a_new_socket_hears_claims() {
    let (switch, mut arp, _links) = start(|_| ()).await;
    arp.announce(&[VIP], Tenure::Settled);
    arp.fail(&std::io::Error::other("broken"));
    arp.wait("the retry", |status| status.lan_errors.is_empty()).await;
    switch.lan.announce(vip(VIP).address()).unwrap();
    arp.wait("the conflict", |status| !status.warnings.is_empty()).await;

    arp.lan.as_mut().unwrap().close_ndp();
    arp.announce(&["fd00::40"], Tenure::Settled);
    assert_eq!(arp.status().lan_errors.len(), 1);
    arp.wait("the announcement", |status| status.advertised.len() == 2).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_first_announcement_of_the_control_plane_is_reported_without_waiting_for_the_services() {
    let (_switch, mut arp, _links) = start(|_| ()).await;
    for (address, is_service) in [(VIP, false), ("10.0.0.50", true)] {
        arp.insert(vip(address), &Announcement::new(Until::Forever), is_service);
        let turn = arp.announcements.due(now()).unwrap();
        assert_eq!(arp.send(turn, now()), !is_service);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_turn_sends_nothing_if_the_process_has_been_paused_beyond_the_deadline() {
    let (_switch, mut arp, _links) = start(|_| ()).await;
    let deadline = now();
    let before_pause = deadline.saturating_sub(Duration::from_secs(1));
    let announcement = Announcement { term: Some(7), ..Announcement::new(Until::At(deadline)) };
    arp.announcements.insert(before_pause, vip(VIP), &announcement, false);
    let turn = arp.announcements.due(before_pause).unwrap();
    assert!(!arp.send(turn, before_pause));
    assert_eq!(arp.status().advertised.len(), 0);
}
