//! What kube-vip leaves in a real kernel, and the node's addresses beside it. The submodules share its host.

mod binding;
mod owners;

use std::time::Duration;

use super::*;
use crate::namespace::{ip, isolate, sysctl, until};
use crate::net::testing::parse;
use vipcast_runtime::clock::now;

const VIP: &str = "10.0.0.40";
const OTHER_VIP: &str = "10.0.0.41";
const NODE: &str = "10.0.0.1";
const PROMOTION: &str = "ipv4/conf/eth0/promote_secondaries";
const ARP: Form = Form { lengths: (24, 64), uses_arp: true };

fn shown(address: &str) -> String {
    ip(&format!("-o address show to {address}"))
}

fn promotion() -> String {
    std::fs::read_to_string(format!("/proc/sys/net/{PROMOTION}")).unwrap().trim().to_owned()
}

fn binding(address: &str, until: Until) -> Binding {
    Binding { address: parse(address), interface: None, until, gives_way: false }
}

/// A new host whose eth0 has these addresses, in this order, and does not promote secondary ones.
async fn host(form: Form, addresses: &[&str]) -> Addresses {
    isolate();
    ip("link add eth0 up type veth peer name peer0");
    ip("link set peer0 up");
    sysctl("ipv4/conf/all/promote_secondaries", "0");
    sysctl(PROMOTION, "0");
    for address in addresses {
        ip(&format!("address add dev eth0 {address}"));
    }
    let masks = KubeVipMasks { lengths: [24, 64].into(), has_auto: false };
    Addresses::open(Some("eth0"), &[]).await.unwrap().in_form(form).succeeding_kube_vip(masks)
}

/// A host on which the VIP is the primary address, and the default route depends on the node's.
async fn behind_a_leftover(form: Form, lifetime: &str) -> Addresses {
    let leftover = format!("{VIP}/24 preferred_lft 0 valid_lft {lifetime}");
    let addresses = host(form, &[&leftover, &format!("{NODE}/24")]).await;
    ip(&format!("route add default via 10.0.0.254 src {NODE}"));
    assert_eq!(addresses.leftovers(&[parse(VIP)].into()).await.unwrap(), [parse(VIP)].into());
    addresses
}

fn assert_node_is_intact() {
    let node = shown(NODE);
    assert!(node.contains("/24") && !node.contains("secondary"), "{node:?}");
    assert!(ip("route show default").contains(NODE));
}

#[tokio::test]
#[ignore = "needs root"]
async fn unbinding_a_primary_leftover_keeps_the_node_address_and_the_setting() {
    for (form, setting) in [(ARP, "0"), (Form::default(), "0"), (ARP, "1")] {
        let addresses = behind_a_leftover(form, "forever").await;
        sysctl(PROMOTION, setting);
        assert!(addresses.unbind(&[parse(VIP)]).await.unwrap().remove(0).unwrap());
        assert_node_is_intact();
        assert_eq!((shown(VIP).as_str(), promotion().as_str()), ("", setting));
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn adopting_a_primary_leftover_keeps_the_node_address() {
    for (form, expected) in [(ARP, "secondary"), (Form::default(), "/32")] {
        let addresses = behind_a_leftover(form, "forever").await;
        addresses.bind(&[binding(VIP, Until::Forever)]).await.unwrap().remove(0).unwrap();
        assert_node_is_intact();
        assert!(shown(VIP).contains(expected), "{}", shown(VIP));
        assert_eq!(promotion(), "0");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn replacing_a_primary_leftover_with_a_route_keeps_the_node_address() {
    let addresses = behind_a_leftover(ARP, "forever").await;
    let until = Until::At(now() + Duration::from_secs(3600));
    addresses.bind_shared(&[binding(VIP, until)], until).await.unwrap().remove(0).unwrap();
    assert_node_is_intact();
    assert_eq!((shown(VIP).as_str(), promotion().as_str()), ("", "0"));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_leftover_that_gets_promoted_keeps_the_node_address_too() {
    let left = [VIP, OTHER_VIP].map(|vip| format!("{vip}/24 preferred_lft 0"));
    let addresses = host(ARP, &[&left[0], &left[1], &format!("{NODE}/24")]).await;
    ip(&format!("route add default via 10.0.0.254 src {NODE}"));
    addresses.unbind(&[parse(VIP)]).await.unwrap().remove(0).unwrap();
    assert_eq!((shown(OTHER_VIP).is_empty(), promotion().as_str()), (false, "1"));
    addresses.unbind(&[parse(OTHER_VIP)]).await.unwrap().remove(0).unwrap();
    assert_node_is_intact();
    assert_eq!(promotion(), "0");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_primary_leftover_expires_alone() {
    let addresses = behind_a_leftover(ARP, "60").await;
    addresses.prepare_expiry(&[parse(VIP)].into()).await.unwrap();
    ip(&format!("address change {VIP}/24 dev eth0 preferred_lft 0 valid_lft 1"));
    until("the leftover to expire", || shown(VIP).is_empty()).await;
    assert_node_is_intact();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_primary_vip_that_is_renewed_in_place_expires_alone() {
    // The VIP follows the first address of the node, so it is not added again.
    let left = format!("{VIP}/24 preferred_lft 0 valid_lft 60");
    let addresses = host(ARP, &["10.9.0.1/24", &left, &format!("{NODE}/24")]).await;
    ip(&format!("route add default via 10.0.0.254 src {NODE}"));
    let renewal = binding(VIP, Until::At(now() + Duration::from_secs(3600)));
    assert!(!addresses.bind(&[renewal]).await.unwrap().remove(0).unwrap());
    ip(&format!("address change {VIP}/24 dev eth0 preferred_lft 0 valid_lft 1"));
    until("the VIP to expire", || shown(VIP).is_empty()).await;
    assert_node_is_intact();
}

#[tokio::test]
#[ignore = "needs root"]
async fn routed_and_long_lived_leftovers_are_adopted() {
    // The finite lifetimes are those of kube-vip's 32-bit build on a 64-bit and on a 32-bit kernel.
    for lifetime in ["forever", "2147483647", "21474836"] {
        for left in ["fd88::40/64", "fd00::40/64", "10.0.0.40/24", "10.88.0.40/24"] {
            for form in [Form::default(), ARP] {
                let leftover = format!("{left} preferred_lft 0 valid_lft {lifetime}");
                let addresses = host(form, &["10.0.0.1/24", "fd00::1/64 nodad", &leftover]).await;
                let vip = left.split('/').next().unwrap();
                assert_eq!(addresses.leftovers(&[parse(vip)].into()).await.unwrap(), [parse(vip)].into());
                addresses.bind(&[binding(vip, Until::Forever)]).await.unwrap().remove(0).unwrap();
                let bound = shown(vip);
                assert!(bound.lines().count() == 1 && bound.contains("metric"), "{leftover}: {bound}");
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_address_of_an_expired_prefix_is_not_adopted() {
    for form in [Form::default(), ARP] {
        let addresses = host(form, &["fd00::1/64 nodad", "fd66::1/64 nodad preferred_lft 0 valid_lft 2592000"]).await;
        let result = addresses.leftovers(&[parse("fd66::1")].into()).await;
        assert!(matches!(result, Err(Error::OwnAddress { .. })), "{result:?}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_address_that_the_administrator_has_put_on_loopback_is_no_leftover_of_a_service() {
    isolate();
    // The others are those of kube-vip since 1.0, and before.
    for address in ["10.0.0.1/32", "fd00::1/128", "10.0.0.2/32 preferred_lft 0", "10.0.0.3/32 scope host"] {
        ip(&format!("address add dev lo {address}"));
    }
    let addresses = Addresses::open(Some("lo"), &[]).await.unwrap();
    let claimed = ["10.0.0.1", "fd00::1", "10.0.0.2", "10.0.0.3"].map(parse).into();
    assert_eq!(addresses.leftovers_among(&claimed).await.unwrap(), ["10.0.0.2", "10.0.0.3"].map(parse).into());
}
