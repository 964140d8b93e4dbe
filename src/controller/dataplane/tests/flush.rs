//! Which conntrack entries a takeover deletes.

use std::cell::RefCell;
use std::net::UdpSocket;

use super::*;
use crate::dataplane::flush;
use crate::request::flush::Flush;
use crate::request::needs::FlushNeed;
use vipcast_host::net::conntrack;

pub(super) fn need(address: IpAddr, owner: &str) -> FlushNeed {
    FlushNeed { target: target(address, owner), flush: Flush::default() }
}

/// The last byte of each destination that has an entry.
fn tracked() -> Vec<u8> {
    let destinations = RefCell::new(Vec::new());
    let record = |flow: &conntrack::Flow| {
        destinations.borrow_mut().push(flow.destination.ip());
        false
    };
    conntrack::delete(record).unwrap();
    (1..10).filter(|last| destinations.borrow().contains(&ip(*last))).collect()
}

#[tokio::test]
#[ignore = "needs root"]
async fn entries_are_deleted_once_when_an_address_comes_from_another_node() {
    isolate();
    run("ip", "address add 10.0.0.100/24 dev lo");
    run(
        "nft",
        "add table ip t ; add chain ip t c { type filter hook output priority 0 ; } ; add rule ip t c ct state new",
    );
    let socket = UdpSocket::bind("10.0.0.100:0").unwrap();
    let send_to_all = || (1..=5).for_each(|last| _ = socket.send_to(b"", (ip(last), 5060)).unwrap());

    // This node had the first address before its restart, and the fifth has no flush.
    let node = Node::default();
    let set_owners = |owners: [&str; 4]| {
        let flushes = (1..).zip(owners).map(|(last, owner)| need(ip(last), owner)).collect();
        node.set_needs(Needs { flushes, ..Needs::default() });
    };
    let lead = |addresses: &[u8]| addresses.iter().for_each(|last| node.bind(ip(*last), advertise(Some(1))));
    set_owners(["n1", "n2", "n2", "n2"]);
    lead(&[1, 2, 5]);
    send_to_all();
    tokio::spawn(flush::run(node.locator(), node.reporter().0));
    node.wait_effects("the first flush", |effects| effects.flushed > 0).await;
    assert_eq!(tracked(), [1, 3, 4, 5]);

    // The first address moves away, and the second is announced nowhere. The third shows that the task has seen it.
    send_to_all();
    set_owners(["n2", "n1", "n2", "n2"]);
    node.announcer.send(AnnouncerState::default());
    lead(&[3]);
    node.wait_effects("the second flush", |effects| effects.flushed > 1).await;
    assert_eq!(tracked(), [1, 2, 4, 5]);

    send_to_all();
    lead(&[1, 2]);
    node.wait_effects("the third flush", |effects| effects.flushed > 2).await;
    assert_eq!((tracked(), node.effects.get().flushed), (vec![2, 3, 4, 5], 3));
}
