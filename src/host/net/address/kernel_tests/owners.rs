//! Addresses that belong to the node, to another process or to another host.

use super::*;
use crate::net::anchor::Anchor;
use crate::net::remove_abandoned;
use crate::net::testing::{NEIGHBOR_MAC, alone, lan, routing};

fn giving_way(address: &str) -> Binding {
    Binding { gives_way: true, ..binding(address, Until::Forever) }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_vips_of_another_process_stay_until_it_has_exited() {
    let first = host(Form::default(), &["10.0.0.1/24"]).await;
    let second = Addresses::open(Some("eth0"), &[]).await.unwrap();
    let vips = [VIP, OTHER_VIP].map(parse);
    let until = Until::At(now() + Duration::from_secs(3600));
    first.bind(&[binding(VIP, Until::Forever)]).await.unwrap().remove(0).unwrap();
    first.bind_shared(&[binding(OTHER_VIP, until)], until).await.unwrap().remove(0).unwrap();
    let state = || (shown(VIP), routing());
    let before = state();
    let others = async |addresses: &Addresses| {
        let bound = addresses.bound_by_others(&vips.into()).await.unwrap();
        (bound.running.len(), bound.exited.len(), addresses.leftovers(&[].into()).await.unwrap().len())
    };
    assert_eq!((others(&first).await, others(&second).await), ((0, 0, 2), (2, 0, 0)));

    let outcomes = second.bind(&[VIP, OTHER_VIP].map(giving_way)).await.unwrap();
    assert!(matches!(outcomes[..], [Err(Error::Anothers(_)), Err(Error::Anothers(_))]), "{outcomes:?}");
    assert!(matches!(second.unbind(&vips).await.unwrap()[..], [Ok(false), Ok(false)]));
    assert!(matches!(second.bind(&[binding(VIP, until)]).await.unwrap()[..], [Ok(false)]));
    assert_eq!(state(), before);

    alone(|| drop(first));
    assert_eq!(others(&second).await, (0, 2, 2));
    assert!(matches!(second.unbind(&vips).await.unwrap()[..], [Ok(true), Ok(true)]));
    assert_eq!(state(), (String::new(), Vec::new()));
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_unmarked_address_is_removed_only_as_a_host_address_on_the_interface_of_the_vips() {
    let addresses = host(ARP, &["10.0.0.1/24", "10.0.0.40/32"]).await;
    ip("address add 10.0.0.41/32 dev peer0");
    assert_eq!(addresses.leftovers(&[].into()).await.unwrap(), [].into());
    assert_eq!(addresses.leftovers(&[VIP, OTHER_VIP].map(parse).into()).await.unwrap(), [parse(VIP)].into());
    let own = addresses.leftovers_among(&[parse(NODE)].into()).await;
    assert!(matches!(&own, Err(Error::OwnAddress { length: 24, interface, .. }) if interface == "eth0"), "{own:?}");

    let all = [NODE, VIP, OTHER_VIP];
    assert!(matches!(addresses.unbind(&all.map(parse)).await.unwrap()[..], [Ok(false), Ok(true), Ok(false)]));
    assert_eq!(all.map(|address| shown(address).is_empty()), [false, true, false]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_address_of_another_host_is_left_to_it_whichever_interface_is_chosen() {
    isolate();
    let _neighbors = (lan(0).await, lan(1).await);
    let addresses = Addresses::open(Some("eth0"), &[]).await.unwrap();
    let taken = ["10.0.0.2", "10.0.1.2", "fd00::2"];
    let bindings = taken.map(giving_way);
    let outcomes = [
        addresses.probe(&bindings).await,
        addresses.bind(&bindings).await,
        addresses.bind_shared(&bindings, Until::Forever).await,
    ];
    for outcome in outcomes.into_iter().flat_map(Result::unwrap) {
        assert!(matches!(outcome, Err(Error::Taken(_, NEIGHBOR_MAC))), "{outcome:?}");
    }
    assert_eq!((taken.map(shown).concat(), routing()), (String::new(), Vec::new()));

    let outcomes = addresses.bind(&[giving_way(VIP), binding(taken[0], Until::Forever)]).await.unwrap();
    assert!(matches!(outcomes[..], [Ok(true), Ok(true)]), "{outcomes:?}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn only_the_expired_anchor_of_an_exited_process_is_removed() {
    isolate();
    let running = Owner::new().unwrap();
    let names = [Anchor::name(running.number()), "vipcast0".to_owned(), Anchor::name(1), Anchor::name(2)];
    for name in &names {
        ip(&format!("link add {name} type bridge"));
    }
    ip(&format!("address add 127.118.0.1/32 dev {}", names[2]));
    let exist = || names.each_ref().map(|name| ip("link").contains(&format!("{name}:")));
    let cleanup = tokio::spawn(remove_abandoned());
    until("the expired anchor to go", || !exist()[3]).await;
    assert_eq!((exist(), cleanup.is_finished()), ([true, true, true, false], false));
}
