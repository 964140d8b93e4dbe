//! Reads the annotations and conditions that earlier builds wrote to Services.

use std::net::IpAddr;

use super::WatchedService;
use crate::request::evidence::Mark;
use crate::request::pooled::{self, PoolRequest};
use crate::request::record::Record;
use crate::request::{AddressSource, DhcpRequest, Port, ServiceRequest, read};
use vipcast_base::annotations::{ADDRESSES, ALLOCATED};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::vip::Attributes;
use vipcast_settings::testing::config;

fn watched(sample: &str) -> WatchedService {
    WatchedService::with_labels(serde_json::from_str(sample).unwrap())
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// A Service that requests `addresses`, and has them in its status. It lacks the UID and the creation time.
fn served(addresses: &[&str], vip_host: Option<&str>) -> ServiceRequest {
    let addresses: Vec<IpAddr> = addresses.iter().copied().map(ip).collect();
    ServiceRequest {
        address_source: AddressSource::Explicit,
        families: addresses.iter().copied().map(IpVersion::of).collect(),
        allows_single_stack: addresses.len() == 1,
        ports: [Port { protocol: "TCP".to_owned(), port: 80 }].into(),
        attributes: Some(Attributes::default()),
        ingress: addresses.clone(),
        addresses,
        is_status_ours: true,
        vip_host: vip_host.map(str::to_owned),
        ..ServiceRequest::default()
    }
}

/// The same, if the allocator has recorded the addresses.
fn allocated(addresses: &[&str], vip_host: Option<&str>) -> ServiceRequest {
    ServiceRequest { has_spec_address: true, is_ipv6_allocated: true, ..served(addresses, vip_host) }
}

fn leased(address: &str) -> DhcpRequest {
    let address = ip(address);
    DhcpRequest {
        family: IpVersion::of(address),
        hostname: "dhcp".to_owned(),
        mac: None,
        preferred_address: Some(address),
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of samples")]
fn stored_services_are_read_whole() {
    let cases = [
        (
            include_str!("../../../../tests/golden/stored/2-service.json"),
            ServiceRequest { has_spec_address: true, ..served(&["10.77.0.100", "fd77::100"], Some("n3")) },
            None,
        ),
        (
            include_str!("../../../../tests/golden/stored/2-service-dhcp.json"),
            ServiceRequest {
                dhcp_requests: vec![leased("10.77.0.158"), leased("fd77::158")],
                ..served(&["10.77.0.158", "fd77::158"], Some("n3"))
            },
            None,
        ),
        (
            include_str!("../../../../tests/golden/stored/3-service.json"),
            allocated(&["10.77.0.100", "fd77::100"], Some("n2")),
            Some(
                "addresses: [10.77.0.100, fd77::100], pinned: None, confirmed: [10.77.0.100, fd77::100], released: []",
            ),
        ),
        (
            include_str!("../../../../tests/golden/stored/3-service-pinned.json"),
            allocated(&["10.77.0.110"], Some("n2")),
            Some("addresses: [10.77.0.110], pinned: Some(10.77.0.110), confirmed: [10.77.0.110], released: []"),
        ),
        (
            include_str!("../../../../tests/golden/stored/5-service-joined.json"),
            ServiceRequest {
                ports: [Port { protocol: "TCP".to_owned(), port: 81 }].into(),
                marks: [Mark::Joined(ip("10.77.0.60"))].into(),
                ..served(&["10.77.0.60"], Some("n2"))
            },
            None,
        ),
        (
            include_str!("../../../../tests/golden/stored/5-service-idle.json"),
            ServiceRequest {
                is_local: true,
                marks: [Mark::Unannounced(ip("10.77.0.61"))].into(),
                ..served(&["10.77.0.61"], None)
            },
            None,
        ),
        (
            include_str!("../../../../tests/golden/stored/6-service-node.json"),
            ServiceRequest { marks: [Mark::OnNode(ip("10.77.0.12"))].into(), ..served(&["10.77.0.12"], None) },
            None,
        ),
        (
            include_str!("../../../../tests/golden/stored/8-service-node.json"),
            ServiceRequest { marks: [Mark::OnNode(ip("10.77.0.12"))].into(), ..served(&["10.77.0.12"], None) },
            None,
        ),
        (
            include_str!("../../../../tests/golden/stored/8-service-replaced.json"),
            allocated(&["10.77.0.120"], Some("n1")),
            Some("addresses: [10.77.0.120], pinned: None, confirmed: [10.77.0.120], released: []"),
        ),
        (
            include_str!("../../../../tests/golden/stored/8-service-confirmed.json"),
            ServiceRequest {
                ingress: Vec::new(),
                is_status_ours: false,
                marks: [Mark::Confirmed(ip("10.77.0.100"))].into(),
                ..allocated(&["10.77.0.100"], None)
            },
            Some("addresses: [10.77.0.100], pinned: None, confirmed: [10.77.0.100], released: []"),
        ),
    ];
    let config = config(&[("services", "true"), ("servicesPool", "kubevip")], &[]).services.unwrap();
    for (sample, request, allocation) in cases {
        let object = watched(sample).object;
        let expected = ServiceRequest { uid: object.uid.clone(), created: object.created, ..request };
        assert_eq!(read(&object, &config), Some(expected));
        // A record has no equality.
        let record = Record::of(&object).map(|record| format!("{record:?}"));
        assert_eq!(record, allocation.map(|fields| format!("Record {{ {fields} }}")));
    }
}

#[test]
fn a_stored_replacement_tells_a_repeated_backup_from_an_edit() {
    let sample = include_str!("../../../../tests/golden/stored/8-service-replaced.json");
    for (address, is_backup) in [("10.66.0.100", true), ("10.66.0.101", false)] {
        let mut object = watched(sample).object;
        object.annotations.extend([ADDRESSES, ALLOCATED].map(|key| (key.to_owned(), address.to_owned())));
        object.spec.load_balancer_ip = Some(address.to_owned());
        assert_eq!(Record::of(&object).unwrap().is_unconfirmed(ip(address)), is_backup, "{address}");
    }
}

#[test]
fn stored_services_of_ip_address_pools_are_read_whole() {
    let cases = [
        (include_str!("../../../../tests/golden/stored/4-service-metallb.json"), "10.77.0.200", None, None, false),
        (
            include_str!("../../../../tests/golden/stored/6-service-metallb.json"),
            "10.77.0.200",
            None,
            Some([("zone".to_owned(), "a".to_owned())].into()),
            false,
        ),
        (
            include_str!("../../../../tests/golden/stored/8-service-metallb.json"),
            "10.77.0.200",
            Some(Mark::Listed(ip("10.77.0.12"))),
            Some([("zone".to_owned(), "a".to_owned())].into()),
            true,
        ),
    ];
    let config = config(&[("services", "true")], &[]).services.unwrap();
    for (sample, address, mark, pool_labels, has_cleanup_finalizer) in cases {
        let WatchedService { object, labels, .. } = watched(sample);
        let service = pooled::read(&object, labels, &config).unwrap();
        let request = ServiceRequest {
            uid: object.uid,
            created: object.created,
            address_source: AddressSource::Status,
            is_ipv6_allocated: true,
            is_status_ours: false,
            marks: mark.into_iter().collect(),
            has_cleanup_finalizer,
            ..served(&[address], Some("n1"))
        };
        let pool_request = PoolRequest { allocated_from: Some("lan".into()), pool_labels, ..PoolRequest::default() };
        assert_eq!((service.request, service.pool_request), (request, pool_request));
    }
}
