//! How the announcer sets up the BGP speaker.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::node::vip;
use crate::bgp::{restart, speaker};
use vipcast_base::peer::DeclaredPeer;
use vipcast_base::time::Until;
use vipcast_base::vip::{Announcement, Facts, PeerHost};
use vipcast_host::namespace::expect;
use vipcast_protocols::bgp::fsm::{Negotiated, StateName};
use vipcast_protocols::bgp::{PeerSettings, PeerStatus, RouteSet, Speaker};
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;
use vipcast_settings::testing::config;
use vipcast_wire::bgp::{Capability, Family, Message, Open, Outgoing, Session, decode, encode};

fn declared(port: u16) -> DeclaredPeer {
    DeclaredPeer {
        name: "router".into(),
        settings: PeerSettings::new(PeerHost::Address(Ipv4Addr::LOCALHOST.into()), port, Some(65000)),
        local_as: 65001,
        router_id: None,
        hold_time: Duration::ZERO,
        patience: None,
        keepalive: Duration::from_secs(30),
        graceful_restart: true,
    }
}

async fn receive(stream: &mut TcpStream) -> Message {
    let mut frame = vec![0; 19];
    expect("a message", stream.read_exact(&mut frame)).await.unwrap();
    frame.resize(u16::from_be_bytes([frame[16], frame[17]]).into(), 0);
    stream.read_exact(&mut frame[19..]).await.unwrap();
    decode(&frame, &Session { four_octet_as: true, ibgp: false }).unwrap()
}

/// How many prefixes the next UPDATE advertises. An End-of-RIB has none.
async fn next_update(stream: &mut TcpStream) -> usize {
    let Message::Update(update) = receive(stream).await else { panic!("not an UPDATE") };
    update.announced
}

#[test]
fn the_peers_of_the_flags_avoid_the_vips() {
    let settings = speaker::settings(&config(&[("address", "10.88.0.40")], &[]), Ipv4Addr::LOCALHOST);
    assert_eq!(settings.peers[0].avoid_source, [vip("10.88.0.40").address()]);
}

#[tokio::test]
async fn a_declared_peer_avoids_the_vips_and_gets_its_end_of_rib_when_all_services_are_known() {
    let config = config(&[("bgp", "false"), ("controlplane", "false"), ("metallbNamespace", "lb")], &[]);
    let mut settings = speaker::settings(&config, Ipv4Addr::new(10, 0, 0, 1));
    settings.peers.clear();
    let (speaker, handle) = Speaker::new(settings).unwrap();
    let (facts, facts_rx) = publish::channel(Facts { is_incomplete: true, ..Facts::default() });
    let route = |address| (vip(address).network(), Announcement::new(Until::Forever));
    let (routes, routes_rx) = publish::channel(RouteSet::from_iter([route("10.9.0.1")]));
    let mut tasks = Tasks::default();
    let state = publish::constant(Default::default());
    let speaker = restart::enable(&mut tasks, speaker, &config, &facts_rx, &state, &routes_rx);
    tokio::spawn(speaker.run(routes_rx, publish::constant(Default::default())));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = publish::Sender::new(vec![declared(listener.local_addr().unwrap().port())]);
    let vips = publish::Sender::<Vec<IpAddr>>::default();
    tokio::spawn(speaker::follow_declared_peers(peers.subscribe(), vips.subscribe(), handle.clone()));
    let (mut router, _) = expect("a connection", listener.accept()).await.unwrap();
    assert!(matches!(receive(&mut router).await, Message::Open(open) if open.supports_graceful_restart()));
    let capabilities = vec![Capability::Multiprotocol(Family::Ipv4Unicast), Capability::FourOctetAs(65000)];
    let open = Open { asn: 65000, hold_time: 0, id: Ipv4Addr::new(10, 0, 0, 254), capabilities };
    for message in [Outgoing::Open(open), Outgoing::Keepalive] {
        router.write_all(&encode(&message, &Session::default())).await.unwrap();
    }
    assert_eq!(receive(&mut router).await, Message::Keepalive);

    assert_eq!(next_update(&mut router).await, 1);
    routes.send(RouteSet::from_iter([route("10.9.0.1"), route("10.9.0.2")]));
    assert_eq!(next_update(&mut router).await, 1);
    facts.send(Facts::default());
    assert_eq!(next_update(&mut router).await, 0);

    let address = vip("10.88.0.40").address();
    vips.send(vec![address]);
    expect("the VIP", handle.config().wait_for(|config| config.peers[0].avoid_source == [address])).await.unwrap();
    peers.send(Vec::new());
    expect("the removal", handle.config().wait_for(|config| config.peers.is_empty())).await.unwrap();
}

#[test]
fn declared_peers_get_graceful_restart_unless_it_would_keep_the_route_of_the_control_plane() {
    let metallb = ("metallbNamespace", "lb");
    let cases: [(&[(&str, &str)], bool); 4] = [
        (&[("bgp", "false"), ("arp", "true")], false),
        (&[metallb, ("bgp", "false"), ("arp", "true")], true),
        (&[metallb], false),
        (&[metallb, ("controlplane", "false")], true),
    ];
    for (flags, expected) in cases {
        assert_eq!(restart::is_allowed_for_declared_peers(&config(flags, &[])), expected, "{flags:?}");
    }
}

#[tokio::test]
async fn a_long_hold_time_is_logged_once_for_each_peer_and_one_that_never_expires_is_a_warning() {
    let established = |port, hold_time| {
        let families = [Family::Ipv4Unicast].into();
        let negotiated = Negotiated {
            hold_time,
            patience: hold_time,
            rejected_hold_time: None,
            keepalive: None,
            families,
            extended_next_hop: false,
            session: Session::default(),
        };
        let status = PeerStatus::unknown(now(), false);
        (
            declared(port).settings.key(),
            PeerStatus { state: StateName::Established, negotiated: Some(negotiated), ..status },
        )
    };
    let peers = BTreeMap::from([established(1, Some(Duration::from_secs(90))), established(2, None)]);
    for (fence, levels) in [(None, &["INFO", "WARN"][..]), (Some(("bgpASPathFence", "1")), &["WARN"])] {
        let log = CapturedLog::start();
        let config = config(&Vec::from_iter([("leaderElection", "true")].into_iter().chain(fence)), &[]);
        let (statuses, receiver) = publish::channel(BTreeMap::new());
        let mut task = Box::pin(speaker::warn_of_long_holds(receiver, config.election.clone().unwrap(), &config));
        for current in [peers.clone(), peers.clone(), BTreeMap::new(), peers.clone()] {
            statuses.send(current);
            assert!(futures::future::poll_immediate(&mut task).await.is_none());
        }
        assert_eq!(log.values("hold_time_long", "level"), levels.repeat(2));
        drop(statuses);
        expect("the end of the task", task).await;
    }
}

#[tokio::test]
async fn a_peer_of_the_flags_is_offered_graceful_restart_only_with_that_flag() {
    for graceful_restart in [None, Some(Duration::from_secs(120))] {
        let flags = [("controlplane", "false"), ("metallbNamespace", "lb")];
        let config = Config { graceful_restart, ..config(&flags, &[]) };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut settings = speaker::settings(&config, Ipv4Addr::new(10, 0, 0, 1));
        settings.peers = vec![declared(listener.local_addr().unwrap().port()).settings];
        let (speaker, _handle) = Speaker::new(settings).unwrap();
        let routes = publish::constant(RouteSet::default());
        let (facts, state) = (publish::constant(Facts::default()), publish::constant(Default::default()));
        let mut tasks = Tasks::default();
        let speaker = restart::enable(&mut tasks, speaker, &config, &facts, &state, &routes);
        tokio::spawn(speaker.run(routes, publish::constant(Default::default())));
        let (mut router, _) = expect("a connection", listener.accept()).await.unwrap();
        let Message::Open(open) = receive(&mut router).await else { panic!("not an OPEN") };
        assert_eq!(open.supports_graceful_restart(), graceful_restart.is_some());
    }
}
