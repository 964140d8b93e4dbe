//! How the announcer sets up the BGP speaker.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::node::vip;
use crate::announcer::bgp::{restart, speaker};
use crate::base::peer::DeclaredPeer;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::time::Until;
use crate::base::vip::{Announcement, Facts, PeerHost};
use crate::host::namespace::expect;
use crate::protocols::bgp::{Family, PeerSettings, RouteSet, Speaker};
use crate::settings::tests::config;
use crate::wire::bgp::{Capability, Message, Open, Outgoing, Session, decode, encode};

fn declared(port: u16) -> DeclaredPeer {
    DeclaredPeer {
        name: "router".into(),
        settings: PeerSettings::new(PeerHost::Address(Ipv4Addr::LOCALHOST.into()), port, Some(65000)),
        local_as: 65001,
        router_id: None,
        hold_time: Duration::ZERO,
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
    let peers = publish::constant(vec![declared(listener.local_addr().unwrap().port())]);
    let vips = publish::Sender::<Vec<IpAddr>>::default();
    tokio::spawn(speaker::follow_declared_peers(peers, vips.subscribe(), handle.clone()));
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
}
