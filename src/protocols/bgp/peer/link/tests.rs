use std::net::{Ipv4Addr, TcpListener};

use super::*;
use crate::bgp::RouteSet;
use crate::bgp::adj_out::Profile;
use crate::bgp::watchdog::Watchdog;
use vipcast_base::time::Until;
use vipcast_base::vip::{Announcement, PeerHost};
use vipcast_runtime::clock;
use vipcast_wire::bgp::{Family, NextHop};

/// Otherwise the watchdog would reset a follower's session when its last lease ends.
#[tokio::test]
async fn a_delivered_withdrawal_disarms_the_watchdog() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let guard = Watchdog::start().unwrap().guard(&stream).unwrap();
    let local = stream.local_addr().unwrap();
    let mut link = ConnectedLink::new(Connection::new(stream), guard, local);
    let adj_out = link.adj_out.insert(AdjOut::new(Profile {
        peer: PeerHost::Address(local.ip()),
        local_as: 65001,
        ibgp: false,
        families: [Family::Ipv4Unicast].into(),
        next_hop_v4: Some(NextHop::V4(Ipv4Addr::new(10, 0, 0, 1))),
        next_hop_v6: None,
        attributes: Default::default(),
        loopback_next_hop: false,
    }));

    let now = clock::now();
    let until = now + Duration::from_secs(3600);
    let route = ("10.99.0.1/32".parse().unwrap(), Announcement::new(Until::At(until)));
    for routes in [RouteSet::from_iter([route]), RouteSet::default()] {
        adj_out.set_routes(now, &routes);
        while adj_out.poll(now).is_some() {}
        adj_out.record_offset(0);
    }
    link.arm_watchdog();
    assert_eq!(link.watchdog_deadline, Some(until));
    assert!(link.check_delivery(now));
    assert_eq!(link.watchdog_deadline, None);
}
