use std::net::Ipv4Addr;

use secrecy::ExposeSecret as _;

use super::*;
use vipcast_settings::{Provided, ProvidedPeer};

fn read<T: serde::de::DeserializeOwned>(text: &str) -> T {
    serde_json::from_str(text).unwrap()
}

fn devices() -> Vec<DeviceEntry> {
    let text = r#"{"devices": [
        {"id": "aaaaaaaa-0000-4000-8000-000000000001", "hostname": "Node-1.example.com", "state": "active"},
        {"id": "aaaaaaaa-0000-4000-8000-000000000002", "hostname": "node-2"},
        {"id": "aaaaaaaa-0000-4000-8000-000000000003", "hostname": "twin"},
        {"id": "aaaaaaaa-0000-4000-8000-000000000004", "hostname": "twin"},
        {"id": "aaaaaaaa-0000-4000-8000-000000000005"}],
        "meta": {"current_page": 1, "last_page": 1, "total": 5, "next": null}}"#;
    let Page { entries, meta } = read(text);
    let meta = meta.unwrap_or_default();
    assert_eq!((meta.current_page, meta.last_page, meta.total), (Some(1), Some(1), Some(5)));
    entries
}

fn found(names: &[&str]) -> Result<String, ResponseError> {
    found_among(&devices(), names, &[])
}

/// The last character of the matching device's ID.
fn found_among(devices: &[DeviceEntry], names: &[&str], addresses: &[&str]) -> Result<String, ResponseError> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let addresses: Vec<IpAddr> = addresses.iter().map(|address| address.parse().unwrap()).collect();
    let device = find_device(devices, NodeIdentity { names: &names, addresses: &addresses })?;
    Ok(device.id.chars().last().unwrap().to_string())
}

#[test]
fn a_device_in_another_domain_matches_only_by_an_address() {
    let devices: Vec<DeviceEntry> = read(
        r#"[{"id": "1", "hostname": "n1.production.example", "ip_addresses": [
                {"address": "10.0.0.1", "management": true}, {"address": "192.0.2.1", "management": false}]},
            {"id": "2", "hostname": "n2.production.example", "ip_addresses": null},
            {"id": "3", "hostname": "n2.test.example", "ip_addresses": [{"href": "/ips/a"}, {"address": "10.0.0.3"}]},
            {"id": "4", "hostname": "renamed", "ip_addresses": [{"address": "10.0.0.4", "management": true}]}]"#,
    );
    let found = |names: &[&str], addresses: &[&str]| found_among(&devices, names, addresses).ok();
    assert_eq!(found(&["n1.test.example"], &["10.0.0.4"]), None);
    assert_eq!(found(&["n1", "n1.test.example"], &["10.0.0.4"]), None);
    // The leader has bound the Elastic IP of that device.
    assert_eq!(found(&["n1.test.example"], &["192.0.2.1"]), None);
    assert_eq!(found(&["n1", "n1.localdomain"], &["10.0.0.1"]).as_deref(), Some("1"));
    assert_eq!(found(&["n1"], &[]).as_deref(), Some("1"));
    assert_eq!(found(&["n2"], &[]), None);
    assert_eq!(found(&["n2"], &["10.0.0.3"]).as_deref(), Some("3"));
    assert_eq!(found(&["n2", "n2.production.example"], &[]).as_deref(), Some("2"));

    let error = found_among(&devices, &["n1.test.example"], &[]).unwrap_err().to_string();
    assert!(error.ends_with("set --metalDevice (metal_device) to this node's ID"), "{error}");
}

#[test]
fn a_device_is_found_by_host_name_whole_or_short_in_any_case() {
    assert_eq!(found(&["node-1.example.com"]).unwrap(), "1");
    assert_eq!(found(&["node-1"]).unwrap(), "1");
    assert_eq!(found(&["node-2.example.com"]).unwrap(), "2");
    assert_eq!(found(&["k8s-7", "NODE-2"]).unwrap(), "2");
    let several = "several devices are named twin: aaaaaaaa-0000-4000-8000-000000000003, aaaaaaaa-0000-4000-8000-000000000004; \
         select this node with --metalDevice";
    assert_eq!(found(&["twin"]).unwrap_err().to_string(), several);
    let none = "no device in the project is named other or node-11 (found Node-1.example.com, node-2, twin, twin); set \
         --metalDevice (metal_device) to this node's ID";
    assert_eq!(found(&["other", "node-11"]).unwrap_err().to_string(), none);
}

#[test]
fn a_project_is_found_by_its_name_and_nothing_else() {
    let page: Page<_> = read(r#"{"projects": [{"id": "p-1", "name": "one"}, {"id": "p-2", "name": "two"}]}"#);
    let projects: Vec<Project> = page.entries;
    assert_eq!(find_project(&projects, "two").unwrap(), "p-2");
    let none = "project \"One\" not found (the token can read one, two); set --metalProjectID (vip_packetprojectid), or use \
         a token with access to it";
    assert_eq!(find_project(&projects, "One").unwrap_err().to_string(), none);
    assert!(find_project(&[], "one").unwrap_err().to_string().contains("can read none"));
}

const FOUR: &str = r#"{"address_family": 4, "customer_as": 65000, "customer_ip": "10.77.0.11", "md5_enabled": true,
    "md5_password": "s3cret", "multihop": true, "peer_as": 65530, "peer_ips": ["169.254.255.1", "169.254.255.2"],
    "routes_in": [], "routes_out": []}"#;
const SIX: &str = r#"{"address_family": 6, "customer_as": 65000, "customer_ip": "2604:1380::3", "md5_enabled": false,
    "md5_password": null, "multihop": false, "peer_as": 65530, "peer_ips": ["2604:1380::2"]}"#;

fn provided(neighbors: &[&str]) -> Result<Provided, ResponseError> {
    read::<Neighbors>(&format!(r#"{{"bgp_neighbors": [{}]}}"#, neighbors.join(","))).into_settings("d-1")
}

#[test]
fn the_neighbours_of_both_families_are_peers() {
    let Provided { source, local_as, router_id, source_ip, peers } = provided(&[FOUR, SIX]).unwrap();
    assert_eq!((source.as_str(), local_as, source_ip), ("Equinix Metal's API", Some(65000), None));
    assert_eq!(router_id, Some(Ipv4Addr::new(10, 77, 0, 11)));
    let plain = |peer: &ProvidedPeer| {
        let password = peer.password.as_ref().map(|password| password.expose_secret().to_owned());
        (peer.address.to_string(), peer.asn, password, peer.multihop, peer.source_ip.map(|ip| ip.to_string()))
    };
    let four =
        |address: &str| (address.to_owned(), 65530, Some("s3cret".to_owned()), true, Some("10.77.0.11".to_owned()));
    let six = ("2604:1380::2".to_owned(), 65530, None, false, Some("2604:1380::3".to_owned()));
    let expected = vec![four("169.254.255.1"), four("169.254.255.2"), six];
    assert_eq!(peers.iter().map(plain).collect::<Vec<_>>(), expected);
}

#[test]
fn ipv6_alone_has_no_router_id() {
    assert_eq!(provided(&[SIX]).unwrap().router_id, None);
}

#[test]
fn missing_neighbour_fields_are_reported() {
    let none = "device d-1 has no BGP neighbours: BGP is not enabled; enable it for the project, and for the device with IPv4, \
                IPv6 or both";
    assert_eq!(provided(&[]).unwrap_err().to_string(), none);
    let other = SIX.replace("65000", "65001");
    let two = "the neighbours of device d-1 disagree on its AS number: 65000 and 65001";
    assert_eq!(provided(&[FOUR, &other]).unwrap_err().to_string(), two);
    let hidden = FOUR.replace("\"s3cret\"", "null");
    let password =
        "the neighbour of 10.77.0.11 has MD5 enabled, but the API returned no password; use a token that can read it";
    assert_eq!(provided(&[&hidden]).unwrap_err().to_string(), password);
    let no_peers = SIX.replace("\"2604:1380::2\"", "");
    assert_eq!(provided(&[&no_peers]).unwrap_err().to_string(), "the neighbour of 2604:1380::3 has no peer_ips");
    let zero = FOUR.replace("65530", "0");
    assert_eq!(provided(&[&zero]).unwrap_err().to_string(), "the neighbour of 10.77.0.11 has no peer_as");
}

fn reservations() -> Vec<Reservation> {
    let text = r#"{"ip_addresses": [
        {"id": "r-1", "address": "147.75.1.1", "network": "147.75.1.1", "cidr": 32, "assignments": [{"href": "/metal/v1/ips/a-1"}]},
        {"id": "r-2", "address": "147.75.2.0", "network": "147.75.2.0", "cidr": 30, "assignments": [
            {"id": "a-2", "href": "/ips/a-2", "address": "147.75.2.2", "assigned_to": {"href": "/metal/v1/devices/d-9"}},
            {"href": "/ips/r-2"}, {"href": "/ips/../../x"}, {}]},
        {"id": "r-3", "type": "vrf"}], "meta": null}"#;
    read::<Page<Reservation>>(text).entries
}

#[test]
fn a_reservation_is_found_by_any_address_in_its_block() {
    let entries = |address: &str| find_reservation(&reservations(), address.parse().unwrap()).map(Reservation::entries);
    assert_eq!(entries("147.75.1.1").unwrap(), [Entry::IdOnly("a-1".to_owned())]);
    let assignment = Assignment { id: "a-2".to_owned(), device: "d-9".to_owned() };
    // Entries with the ID of the reservation, or an invalid one, are skipped.
    assert_eq!(
        entries("147.75.2.3").unwrap(),
        [Entry::Complete(IpAddr::from([147, 75, 2, 2]), assignment), Entry::IdOnly("x".to_owned())]
    );
    let none = "no IP reservation in the project contains 10.1.1.1 (found 147.75.1.1/32, 147.75.2.0/30); reserve an Elastic \
         IP, or correct --address";
    assert_eq!(entries("10.1.1.1").unwrap_err().to_string(), none);
}
