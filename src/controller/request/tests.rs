use super::*;
use vipcast_base::annotations::{ADDRESSES, DHCP_HOSTNAME, KEEP_CONNECTIONS, MAC_ADDRESS, OPTIONS, REQUESTED_IP};
use vipcast_settings::{Class, Election};

fn config() -> ServicesConfig {
    ServicesConfig {
        namespace: None,
        class: Class { name: "kube-vip.io/kube-vip-class".to_owned(), or_none: true },
        election: Election::None,
        leases_on_demand: false,
        lease: None,
        interface: Interface::Usual,
        reads_endpoints: false,
        port_filter: vipcast_settings::PortFilter::Default,
        writes_status: true,
        pool: None,
        reserved: Vec::new(),
    }
}

/// Parses a Service from its JSON, with these annotations.
fn service(spec: &str, status: &str, annotations: &[(&str, &str)]) -> Option<ServiceRequest> {
    let annotations = annotations.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let object = ServiceObject {
        name: "web".to_owned(),
        namespace: "shop".to_owned(),
        annotations,
        spec: serde_json::from_str(spec).unwrap(),
        status: serde_json::from_str(status).unwrap(),
        ..ServiceObject::default()
    };
    read(&object, &config())
}

fn balanced(annotations: &[(&str, &str)]) -> ServiceRequest {
    service(r#"{"type": "LoadBalancer", "ipFamilies": ["IPv4"]}"#, "{}", annotations).unwrap()
}

fn of(wanted: ServiceRequest) -> (Vec<String>, AddressSource) {
    (wanted.addresses.iter().map(ToString::to_string).collect(), wanted.address_source)
}

fn addresses(texts: &[&str], address_source: AddressSource) -> (Vec<String>, AddressSource) {
    (texts.iter().map(|text| (*text).to_owned()).collect(), address_source)
}

#[test]
fn the_annotation_takes_precedence_over_status_and_spec() {
    let desired = r#"{"type": "LoadBalancer", "loadBalancerIP": "10.0.0.1"}"#;
    let has = r#"{"type": "LoadBalancer"}"#;
    let status = |ip: &str| format!(r#"{{"loadBalancer": {{"ingress": [{{"ip": "{ip}"}}]}}}}"#);
    let annotation = [(ADDRESSES, "10.0.0.3, fd00::3")];
    let all = |spec, status: &str, annotations| of(service(spec, status, annotations).unwrap());
    assert_eq!(
        all(desired, &status("10.0.0.2"), &annotation),
        addresses(&["10.0.0.3", "fd00::3"], AddressSource::Explicit)
    );
    assert_eq!(all(desired, &status("10.0.0.2"), &[]), addresses(&["10.0.0.1"], AddressSource::Explicit));
    assert_eq!(all(desired, &status("fd00::2"), &[]), addresses(&["10.0.0.1", "fd00::2"], AddressSource::Status));
    assert_eq!(all(has, &status("10.0.0.2"), &[]), addresses(&["10.0.0.2"], AddressSource::Status));
    assert_eq!(all(has, "{}", &[]), addresses(&[], AddressSource::None));
    // A status that vipcast wrote is removed together with the request.
    let ours =
        r#"{"loadBalancer": {"ingress": [{"ip": "10.0.0.2"}]}, "conditions": [{"type": "vipcast.io/Assigned"}]}"#;
    assert_eq!(all(has, ours, &[]), addresses(&[], AddressSource::None));
}

#[test]
fn only_the_configured_class_is_managed() {
    let is_ours = |spec| service(spec, "{}", &[]).is_some();
    assert!(is_ours(r#"{"type": "LoadBalancer", "loadBalancerClass": "kube-vip.io/kube-vip-class"}"#));
    assert!(!is_ours(r#"{"type": "LoadBalancer", "loadBalancerClass": "metallb"}"#));
    assert!(!is_ours(r#"{"type": "ClusterIP"}"#));
    assert!(service(r#"{"type": "LoadBalancer"}"#, "{}", &[(IGNORE, "true")]).is_none());
}

#[test]
fn a_deleted_or_ignored_service_is_only_cleaned_up() {
    let ours =
        r#"{"loadBalancer": {"ingress": [{"ip": "10.0.0.2"}]}, "conditions": [{"type": "vipcast.io/Assigned"}]}"#;
    let ignored = service(r#"{"type": "LoadBalancer"}"#, ours, &[(ADDRESSES, "10.0.0.2"), (IGNORE, "true")]);
    let over =
        ServiceRequest { address_source: AddressSource::Withdrawn, is_status_ours: true, ..ServiceRequest::default() };
    assert_eq!(ignored, Some(over.clone()));
    let spec = serde_json::from_str(r#"{"type": "LoadBalancer", "loadBalancerIP": "10.0.0.2"}"#).unwrap();
    let deleted = ServiceObject { spec, is_deleted: true, has_cleanup_finalizer: true, ..ServiceObject::default() };
    let expected = ServiceRequest { is_status_ours: false, awaits_cleanup: true, has_cleanup_finalizer: true, ..over };
    assert_eq!(read(&deleted, &config()), Some(expected));
}

#[test]
fn invalid_values_are_reported_and_the_rest_applies() {
    let long = "x".repeat(200_000);
    let requested = format!("10.0.0.9,10.0.0.9,fd00::9,web.example.com,127.0.0.1,{long}");
    let wanted = balanced(&[
        (ADDRESSES, &requested),
        ("kube-vip.io/forwardUPNP", "true"),
        (OPTIONS, "med=5;communty=65000:1"),
        (INTERFACE, "a name that is none"),
        (LEASE, "Not a name"),
    ]);
    let expected = [
        "kube-vip.io/forwardUPNP has no effect: UPnP port forwarding is not supported".to_owned(),
        "kube-vip.io/leaseName: \"Not a name\" is not a valid lease name; using the default lease".to_owned(),
        "\"fd00::9\" is an IPv6 address, but spec.ipFamilies does not include that family".to_owned(),
        "\"web.example.com\" is not an IP address; expected a value such as 10.0.0.40 or 2001:db8::40".to_owned(),
        "\"127.0.0.1\" is a loopback address; expected a routable address".to_owned(),
        format!("{:?}… is not an IP address; expected a value such as 10.0.0.40 or 2001:db8::40", &long[..64]),
        "kube-vip.io/serviceInterface: \"a name that is none\" is not a valid interface name; using the default interface".to_owned(),
        "vipcast.io/options: unknown key \"communty\"; did you mean community?".to_owned(),
    ];
    assert_eq!(wanted.errors, expected);
    assert_eq!(of(wanted), addresses(&["10.0.0.9"], AddressSource::Explicit));
}

#[test]
fn a_local_service_shares_no_lease() {
    let local = r#"{"type": "LoadBalancer", "externalTrafficPolicy": "Local"}"#;
    let wanted = service(local, "{}", &[(LEASE, "shared"), ("kube-vip.io/forwardUPNP", "false")]).unwrap();
    let refused = "kube-vip.io/leaseName has no effect with externalTrafficPolicy Local: the pods of Services that share a \
                   lease may be on different nodes";
    assert_eq!(wanted.lease, None);
    assert_eq!(wanted.errors, [refused]);
}

#[test]
fn bgp_options_set_the_route_attributes() {
    let attributes = balanced(&[(OPTIONS, "med=5; prepend=2")]).attributes.unwrap();
    assert_eq!(attributes, Attributes { med: Some(5), prepend: Some(2), ..Attributes::default() });
}

#[test]
fn a_dhcp_request_uses_the_leased_address() {
    let of = |annotations: &[(&str, &str)]| {
        let wanted = balanced(annotations);
        let addresses: Vec<String> = wanted.addresses.iter().map(ToString::to_string).collect();
        (addresses.join(","), wanted.dhcp_requests, wanted.errors)
    };
    let dhcp_request = |host: &str, mac, known: Option<&str>| DhcpRequest {
        family: IpVersion::V4,
        hostname: host.to_owned(),
        mac,
        preferred_address: known.map(|ip| ip.parse().unwrap()),
    };
    let any = (ADDRESSES, "0.0.0.0");
    assert_eq!(of(&[any]), (String::new(), vec![dhcp_request("web", None, None)], vec![]));
    let got = (LEASED[0], "10.0.0.7");
    assert_eq!(of(&[any, got]), ("10.0.0.7".to_owned(), vec![dhcp_request("web", None, Some("10.0.0.7"))], vec![]));
    // As kube-vip left it.
    let theirs = [any, (REQUESTED_IP, "fd00::8,10.0.0.8"), (MAC_ADDRESS, "00:00:6c:01:02:03"), (DHCP_HOSTNAME, "shop")];
    let mac = Some([0, 0, 0x6c, 1, 2, 3]);
    assert_eq!(of(&theirs), (String::new(), vec![dhcp_request("shop", mac, Some("10.0.0.8"))], vec![]));
    let wrong = "kube-vip.io/hwaddr: \"00:00\" is not a valid MAC address; using a generated one".to_owned();
    assert_eq!(of(&[any, (MAC_ADDRESS, "00:00")]).2, [wrong]);
}

#[test]
fn the_annotation_overrides_how_long_connections_are_kept() {
    // The limits with a setting of 60 s and of 0, and the number of errors.
    let read = |text| {
        let request = balanced(&[(KEEP_CONNECTIONS, text)]);
        let limit = |seconds| request.keep_connections.limit(std::time::Duration::from_secs(seconds)).as_secs();
        (limit(60), limit(0), request.errors.len())
    };
    assert_eq!(
        ["", "true", "false", "0", " 900 "].map(read),
        [(60, 0, 0), (60, 300, 0), (0, 0, 0), (0, 0, 0), (900, 900, 0)]
    );
    assert_eq!(["yes", "5m", "-1", "1.5", "86401"].map(read), [(60, 0, 1); 5]);
}
