use super::*;
use crate::request::Ingress;

const NAME: &str = "web.example.com";

fn service(annotation: &str, status: &[&str]) -> ServiceObject {
    let mut object = ServiceObject {
        annotations: [(ADDRESSES.to_owned(), annotation.to_owned())].into(),
        ..ServiceObject::default()
    };
    object.spec.ip_families = vec!["IPv4".to_owned()];
    object.status.load_balancer.ingress = status.iter().map(|ip| Ingress { ip: Some((*ip).to_owned()) }).collect();
    object
}

/// Returns the number of Services that have to be read again.
fn answer(names: &mut Names, second: u64, addresses: &[&str]) -> usize {
    let found: Vec<IpAddr> = addresses.iter().map(|text| text.parse().unwrap()).collect();
    let lookup = if found.is_empty() { Err(std::io::Error::other("timed out")) } else { Ok(found) };
    names.update(Instant::from_boot(Duration::from_secs(second)), vec![(NAME.to_owned(), lookup)]).len()
}

fn addresses(names: &mut Names, status: &[&str]) -> String {
    names.substitute(&service(NAME, status)).unwrap().0.annotations[ADDRESSES].clone()
}

#[test]
fn rotating_or_growing_records_do_not_move_the_address() {
    let mut names = Names::default();
    assert_eq!(addresses(&mut names, &[]), ",");
    assert_eq!(answer(&mut names, 0, &["10.0.0.9", "fd00::1", "10.0.0.8"]), 1);
    assert_eq!(addresses(&mut names, &[]), "10.0.0.8,");
    assert_eq!(answer(&mut names, 3, &["10.0.0.8", "10.0.0.9"]), 0);
    answer(&mut names, 6, &["10.0.0.7", "10.0.0.8"]);
    assert_eq!(addresses(&mut names, &["10.0.0.8"]), "10.0.0.8,");
    answer(&mut names, 9, &["10.0.0.7"]);
    assert_eq!(addresses(&mut names, &["10.0.0.8"]), "10.0.0.7,");
}

#[test]
fn a_restart_during_a_dns_outage_keeps_the_address_in_the_status() {
    let mut names = Names::default();
    assert_eq!(addresses(&mut names, &["10.0.0.8"]), "10.0.0.8,");
    answer(&mut names, 0, &[]);
    let (object, warnings) =
        names.substitute(&service("10.0.0.1, Web.example.com", &["10.0.0.1", "10.0.0.8"])).unwrap();
    let warning = "kube-vip.io/loadbalancerIPs: \"Web.example.com\" cannot be resolved: timed out; correct the name or its \
                   DNS records";
    assert_eq!(object.annotations[ADDRESSES].as_str(), "10.0.0.1,10.0.0.8,");
    assert_eq!(warnings, [warning]);
}

#[test]
fn a_node_with_a_cached_answer_follows_the_status_until_its_cache_has_expired() {
    let mut names = Names::default();
    addresses(&mut names, &["10.0.0.8"]);
    answer(&mut names, 0, &["10.0.0.8"]);
    assert_eq!(addresses(&mut names, &["10.0.0.9"]), "10.0.0.9,");
    assert_eq!([3, 37].map(|second| answer(&mut names, second, &["10.0.0.8"])), [0, 0]);
    assert_eq!(addresses(&mut names, &["10.0.0.9"]), "10.0.0.9,");
    assert_eq!(answer(&mut names, 38, &["10.0.0.8"]), 1);
    assert_eq!(addresses(&mut names, &["10.0.0.9"]), "10.0.0.8,");
}

#[test]
fn a_blocked_name_does_not_request_dhcp() {
    let mut names = Names::default();
    addresses(&mut names, &[]);
    answer(&mut names, 0, &["0.0.0.0", "fd00::1"]);
    let (object, warnings) = names.substitute(&service(NAME, &[])).unwrap();
    let warning = "kube-vip.io/loadbalancerIPs: \"web.example.com\" has no usable IPv4 address; correct the name or its DNS \
                   records";
    assert_eq!(object.annotations[ADDRESSES].as_str(), ",");
    assert_eq!(warnings, [warning]);
}

#[test]
fn only_names_are_resolved_and_only_while_they_are_used() {
    let mut names = Names::default();
    names.substitute(&service("web.example.com.,10.0.0.300,fd00::1,a b,db", &[]));
    assert_eq!(names.all(), ["db", "web.example.com."]);
    assert!(names.substitute(&service("10.0.0.1", &[])).is_none());
    assert_eq!(names.all(), [""; 0]);
}
