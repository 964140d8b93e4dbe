use std::net::IpAddr;

use k8s_openapi::api::discovery::v1::{Endpoint as SliceEndpoint, EndpointPort, EndpointSlice};

use super::order::{Candidates, Origin};
use super::*;
use crate::http::BaseUrl;
use crate::kube::local::{Resolved, is_own};

fn candidates(server: &str, resolved: &[&str], discovered: &[&str]) -> Candidates {
    let addresses = resolved.iter().map(|text| text.parse().unwrap()).collect();
    Candidates {
        local: "127.0.0.1:6443".parse().unwrap(),
        has_local: true,
        kubernetes_addr: None,
        kubeconfig: Resolved { url: BaseUrl::server(server, "https").unwrap(), addresses },
        has_proxy: false,
        discovered: discovered.iter().map(|text| text.parse().unwrap()).collect(),
        vips: vec!["10.88.0.40".parse().unwrap(), "fd00::40".parse().unwrap()],
    }
}

fn order(candidates: &Candidates) -> Vec<(String, Origin)> {
    let targets = candidates.ordered(|address| address == IpAddr::from([10, 88, 0, 14]));
    targets.into_iter().map(|target| (target.url, target.origin)).collect()
}

fn urls(server: &str, resolved: &[&str], discovered: &[&str]) -> Vec<(String, Origin)> {
    order(&candidates(server, resolved, discovered))
}

fn discovered_at(url: &str) -> (String, Origin) {
    (url.to_owned(), Origin::Discovered)
}

fn configured_at(url: &str) -> (String, Origin) {
    (url.to_owned(), Origin::Configured)
}

#[test]
fn the_local_server_comes_first_then_the_kubeconfigs_then_the_clusters() {
    assert_eq!(
        urls("https://10.88.0.11:6443", &["10.88.0.11"], &["10.88.0.11:6443", "10.88.0.12:6443", "[fd00::13]:6443"]),
        [
            discovered_at("https://127.0.0.1:6443"),
            configured_at("https://10.88.0.11:6443"),
            discovered_at("https://10.88.0.12:6443"),
            discovered_at("https://[fd00::13]:6443")
        ]
    );
}

#[test]
fn this_hosts_own_addresses_come_last() {
    let discovered = ["10.88.0.12:6443", "10.88.0.14:6443", "10.88.0.15:6443"];
    let expected = [
        discovered_at("https://127.0.0.1:6443"),
        discovered_at("https://10.88.0.12:6443"),
        discovered_at("https://10.88.0.15:6443"),
        configured_at("https://10.88.0.14:6443"),
    ];
    assert_eq!(urls("https://10.88.0.14:6443", &["10.88.0.14"], &discovered), expected);
}

#[test]
fn only_a_discovered_server_counts_as_another_nodes() {
    let is_own = |address| address == IpAddr::from([10, 88, 0, 14]);
    let others = |server: &str, discovered: &[&str]| -> Vec<String> {
        let url = BaseUrl::server(server, "https").unwrap();
        let targets = candidates(server, &[url.host()], discovered).ordered(is_own);
        targets.into_iter().filter(|target| target.is_other_node).map(|target| target.url).collect()
    };
    // A cluster of one, by its own address, by the ClusterIP of its Service, by a load balancer.
    for server in ["https://10.88.0.14:6443", "https://10.96.0.1:443", "https://10.88.0.99:6443"] {
        assert_eq!(others(server, &["10.88.0.14:6443"]), [""; 0]);
    }
    let other = "https://10.88.0.12:6443";
    for server in ["https://10.88.0.14:6443", "https://10.96.0.1:443", other] {
        assert_eq!(others(server, &["10.88.0.12:6443", "10.88.0.14:6443"]), [other]);
    }
}

#[test]
fn another_port_of_this_host_is_another_server() {
    assert_eq!(
        urls("https://10.88.0.14:8443", &["10.88.0.14"], &["10.88.0.12:6443"]),
        [
            discovered_at("https://127.0.0.1:6443"),
            configured_at("https://10.88.0.14:8443"),
            discovered_at("https://10.88.0.12:6443")
        ]
    );
}

#[test]
fn own_addresses_are_recognized() {
    assert!(is_own(Ipv4Addr::new(127, 0, 0, 1).into()));
    assert!(!is_own(Ipv4Addr::new(192, 0, 2, 1).into()));
}

#[test]
fn a_vip_is_never_an_endpoint() {
    let local = [discovered_at("https://127.0.0.1:6443")];
    // A name that does not resolve yet may later resolve to the VIP.
    assert_eq!(urls("https://api.example.org:6443", &[], &[]), local);
    assert_eq!(urls("https://10.88.0.40:6443", &["10.88.0.40"], &[]), local);
    assert_eq!(urls("https://api.example.org:6443", &["10.88.0.11", "10.88.0.40"], &[]), local);
    assert_eq!(urls("https://[fd00::40]:6443", &["fd00::40"], &["10.88.0.40:6443", "[fd00::40]:6443"]), local);
}

#[test]
fn a_server_at_another_port_causes_a_hint() {
    let hint = |server: &str, resolved: &[&str]| {
        Candidates { has_local: false, ..candidates(server, resolved, &[]) }.port_hint()
    };
    let expected = "the kubeconfig's server is https://cp.example.org:8443, but vipcast connects to the local API server \
                    at 127.0.0.1:6443; if it listens on port 8443, set --port 8443 (port)";
    assert_eq!(candidates("https://cp.example.org:8443", &["10.88.0.40"], &[]).port_hint(), None);
    assert_eq!(hint("https://cp.example.org:8443", &[]).as_deref(), Some(expected));
    assert_eq!(hint("https://cp.example.org:8443", &["10.88.0.40"]).as_deref(), Some(expected));
    assert_eq!(hint("https://cp.example.org:8443", &["10.88.0.11"]), None);
    assert_eq!(hint("https://cp.example.org:6443", &[]), None);
}

#[test]
fn the_local_server_is_not_listed_twice() {
    assert_eq!(urls("https://127.0.0.1:6443", &["127.0.0.1"], &[]), [discovered_at("https://127.0.0.1:6443")]);
}

#[test]
fn learns_addresses_and_ports_from_the_slices() {
    let slice = |port: Option<i32>, addresses: &[&str]| EndpointSlice {
        endpoints: vec![SliceEndpoint {
            addresses: addresses.iter().map(|&text| text.to_owned()).collect(),
            ..SliceEndpoint::default()
        }],
        ports: Some(vec![EndpointPort { port, ..EndpointPort::default() }]),
        ..EndpointSlice::default()
    };
    let slices = [slice(Some(7443), &["10.88.0.12", "10.88.0.11", "not an address"]), slice(None, &["fd00::13"])];
    let expected: Vec<SocketAddr> =
        ["10.88.0.11:7443", "10.88.0.12:7443", "[fd00::13]:6443"].iter().map(|text| text.parse().unwrap()).collect();
    assert_eq!(crate::kube::discovery::from_slices(&slices), expected);
}

#[test]
fn a_worker_tries_kubernetes_addr_first_and_loopback_last() {
    let worker = Candidates {
        has_local: false,
        has_proxy: true,
        kubernetes_addr: Some(candidates("lb:8443", &["10.88.0.9"], &[]).kubeconfig),
        ..candidates("https://10.96.0.1", &["10.96.0.1"], &["10.88.0.11:6443"])
    };
    let expected = [
        configured_at("https://lb:8443"),
        configured_at("https://10.96.0.1"),
        ("https://10.96.0.1".to_owned(), Origin::Proxied),
        discovered_at("https://10.88.0.11:6443"),
        discovered_at("https://127.0.0.1:6443"),
    ];
    assert_eq!(order(&worker), expected);
}
