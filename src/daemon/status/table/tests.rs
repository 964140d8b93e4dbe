use super::text::WIDTH;
use super::*;
use crate::daemon::status::document::tests::example;
use crate::daemon::status::document::{Drain, LastHolder, Leadership, Mode, Role};
use vipcast_base::findings::{Code, Finding, Kind};

/// The value of the line with this label.
fn field(status: &NodeStatus, name: &str) -> String {
    let text = render(status);
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap_or_default().trim().to_owned()
}

#[test]
fn the_example_as_a_table() {
    let text = render(&example());
    assert_eq!(text, include_str!("example.txt"));
    assert_eq!(text.lines().find(|line| line.chars().count() > WIDTH), None);
}

/// The text about the lease, after a change to the example.
fn message(change: fn(&mut Leadership)) -> String {
    let mut status = example();
    if let Some(leadership) = &mut status.leadership {
        leadership.fit_others.clear();
        change(leadership);
    }
    let text = render(&status);
    let (_, rest) = text.split_once("plndr-cp-lock: ").unwrap_or_default();
    let (message, _) = rest.split_once("\nhealth").unwrap_or_default();
    message.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn each_role_is_described() {
    assert_eq!(
        message(|leadership| {
            leadership.role = Role::Follower;
            leadership.term = None;
            leadership.seconds_left = None;
            leadership.last_holder = None;
            leadership.holder = Some("n2".to_owned());
        }),
        "held by n2 for 6 min 39 s"
    );
    assert_eq!(
        message(|leadership| {
            leadership.role = Role::Follower;
            leadership.term = None;
            leadership.seconds_left = None;
            leadership.last_holder = None;
            leadership.holder = None;
        }),
        "held by no known node for 6 min 39 s"
    );
    assert_eq!(
        message(|leadership| {
            leadership.role = Role::Standby;
            leadership.term = None;
            leadership.seconds_left = Some(4.96);
            leadership.holder = Some("n2".to_owned());
            leadership.last_holder = Some(LastHolder { node: "n3".to_owned(), fenced: false });
            leadership.handover = Some("offered to n3".to_owned());
        }),
        "held by n2 for 6 min 39 s; this node is its standby previous leader: n3 (not vipcast, so its routes are not \
         fenced) offered to n3"
    );
    assert_eq!(
        message(|leadership| {
            leadership.role = Role::Twin;
            leadership.term = None;
            leadership.seconds_left = None;
            leadership.last_holder = None;
        }),
        "held by another process with this node's name, n1, for 6 min 39 s: stop one of them"
    );
    assert_eq!(
        message(|leadership| {
            leadership.term = Some(7);
            leadership.seconds_left = Some(1.0);
            leadership.renewed = Some(Since { seconds_ago: 2.0, ..Since::default() });
            leadership.last_holder = None;
        }),
        "held by this node, n1, for 6 min 39 s term 7; without a renewal, this node stops announcing in 1.0 s no other \
         healthy candidate"
    );
}

#[test]
fn a_follower_has_the_owner_in_the_row() {
    let vip = Vip { address: "10.0.0.1".to_owned(), why_not: Some("assigned to n2".to_owned()), ..Vip::default() };
    let mut status = NodeStatus { vips: vec![vip], ..example() };
    status.reason_codes.owned_by.insert("n2".to_owned(), ["10.0.0.1".to_owned()].into());
    let text = render(&status);
    assert!(text.contains("\n10.0.0.1  n2     no     -             -\n\n"), "{text}");
}

#[test]
fn services_with_one_cause_are_all_named() {
    const CAUSE: &str = "the endpoints are on n2";
    for count in [8, 1000] {
        let services = (0..count).map(|number| Service {
            name: format!("shop/web-{number}-lb"),
            addresses: Vec::new(),
            why_not: Some(CAUSE.to_owned()),
            refused: Vec::new(),
        });
        let status = NodeStatus { services: services.collect(), ..example() };
        let text = render(&status);
        assert!(status.services.iter().all(|service| text.contains(&service.name)), "{text}");
        assert_eq!(text.split_whitespace().collect::<Vec<_>>().join(" ").matches(CAUSE).count(), 1, "{text}");
        assert_eq!(text.lines().find(|line| line.len() > WIDTH), None);
    }
}

#[test]
fn a_wrong_password_is_printed_once_with_its_code_before_the_verdict() {
    let mut status = example();
    let error = status.peers[1].last_error.clone().unwrap();
    let peer = Kind::Peer.named(&status.peers[1].peer);
    status.health.reason = Some(format!("no BGP session: {error}"));
    status.findings =
        vec![Finding::error(Code::new("peer_unreachable"), peer, format!("no session: {error}"), "fix it")];
    let text = render(&status).split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(text.matches("password mismatch").count(), 1, "{text}");
    assert!(text.ends_with("[peer_unreachable] → fix it n1 is healthy, and announces 1 of 2 VIPs; 1 error"), "{text}");
}

#[test]
fn other_leases_follow_with_their_names() {
    let mut status = example();
    let other = Leadership {
        lease: "kube-system/other".to_owned(),
        role: Role::Follower,
        holder: Some("n2".to_owned()),
        term: None,
        seconds_left: None,
        ..status.leadership.clone().unwrap()
    };
    status.other_leases.push(other);
    let text = render(&status);
    assert!(text.contains("\n        kube-system/other: held by n2 for 6 min 39 s\nhealth"), "{text}");
}

#[test]
fn drain_progress_is_described() {
    let since = || Some(Since { time: "2026-11-21T16:10:52.500Z".to_owned(), seconds_ago: 1.5 });
    let message = |by_hand, cordoned, persistent, done| {
        let drain = Drain { drained: true, by_hand, persistent, cordoned, since: since(), done };
        field(&NodeStatus { drain, ..example() }, "drain")
    };
    assert_eq!(message(true, false, false, false), "manual for 1.5 s; in progress");
    assert_eq!(message(true, false, true, true), "manual for 1.5 s, persistent; complete");
    assert_eq!(message(false, true, false, false), "cordoned for 1.5 s; in progress");
    assert_eq!(message(true, true, false, false), "manual and cordoned for 1.5 s; in progress");
}

#[test]
fn ages_have_two_units_at_most() {
    let ages = [0.04, 9.94, 10.0, 59.9, 60.0, 3599.0, 3600.0, 86_399.0, 86_400.0, 900_000.0];
    let message = ages.map(|seconds_ago| age(&Since { time: String::new(), seconds_ago }));
    let expected = [
        "0.0 s",
        "9.9 s",
        "10 s",
        "59 s",
        "1 min 0 s",
        "59 min 59 s",
        "1 h 0 min",
        "23 h 59 min",
        "1 d 0 h",
        "10 d 10 h",
    ];
    assert_eq!(message, expected);
}

#[test]
fn control_characters_are_escaped() {
    let mut status = example();
    let untrusted = "n\u{1b}[2J\n9\u{202e}";
    status.leadership.as_mut().unwrap().fit_others = vec![untrusted.to_owned()];
    status.health.last_error.as_mut().unwrap().text = untrusted.to_owned();
    status.peers[0].description = Some(untrusted.to_owned());
    status.events.last_mut().unwrap().text = untrusted.to_owned();
    let text = render(&status);
    assert_eq!(text.lines().count(), render(&example()).lines().count());
    assert_eq!(text.chars().find(|c| *c != '\n' && (c.is_control() || *c == '\u{202e}')), None);
    assert_eq!(text.matches("n\\u{1b}[2J\\n9\\u{202e}").count(), 5, "{text}");
}

#[test]
fn a_node_without_peers_or_events_has_a_table() {
    let mut status = example();
    status.leadership = None;
    status.mode = Mode::Anycast;
    status.events.clear();
    status.peers.clear();
    status.balancers.clear();
    status.vips.truncate(1);
    let vip = &mut status.vips[0];
    vip.wanted = false;
    vip.bound = false;
    vip.announced_to.clear();
    vip.withdrawing_from = vec!["10.77.0.1:179".to_owned()];
    vip.why_not = Some("this node is drained".to_owned());
    let text = render(&status);
    let (_, body) = text.split_once("\n\n").unwrap();
    assert_eq!(
        body,
        "VIP         OWNER  BOUND  ANNOUNCED TO   SINCE\n10.88.0.40  -      no     10.77.0.1:179  being withdrawn\n  \
         10.88.0.40: this node is drained\n\nEVENTS\n\nn1 is healthy, and announces 0 of 1 VIPs; no findings\n"
    );
    assert_eq!(field(&status, "lease"), "none: every node announces (anycast)");
}
