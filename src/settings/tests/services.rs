//! Which Services a configuration selects, and which nodes serve them.

use super::*;

fn services(flags: &[(&str, &str)]) -> ServicesConfig {
    config(&[flags, &[("services", "true")]].concat(), &[]).services.unwrap()
}

#[test]
fn a_service_of_another_class_is_never_selected() {
    let selected = |flags: &[_]| {
        let class = services(flags).class;
        [None, Some("kube-vip.io/kube-vip-class"), Some("other")].map(|name| class.has(name))
    };
    assert_eq!(selected(&[]), [true, true, false]);
    assert_eq!(selected(&[("lbClassOnly", "true")]), [false, true, false]);
    assert_eq!(selected(&[("lbClassNameLegacyHandling", "false")]), [false, true, false]);
    assert_eq!(selected(&[("lbClassName", "other")]), [true, false, true]);
}

#[test]
fn the_mode_decides_the_election_and_whether_a_lease_is_always_held() {
    const ELECTION: (&str, &str) = ("leaderElection", "true");
    let table = |flag| [("table", "true"), ("bgp", "false"), ("bgppeers", ""), flag];
    // The election, whether a lease is always held, and whether no Service has an elected owner.
    let cases: [(&[_], _); 7] = [
        (&[ELECTION], (Election::None, false, true)),
        (&[("servicesPool", "kubevip")], (Election::None, true, true)),
        (&[("perServiceElectionOnDemand", "true")], (Election::None, false, false)),
        (&[("servicesElection", "true")], (Election::Each, false, false)),
        (&[("arp", "true")], (Election::One, true, false)),
        (&table(ELECTION), (Election::One, true, false)),
        (&table(("leaderElection", "false")), (Election::None, false, true)),
    ];
    for (flags, expected) in cases {
        let services = services(flags);
        assert_eq!(
            (services.election, services.for_all().is_some(), services.elects_no_owners()),
            expected,
            "{flags:?}"
        );
    }
}

#[test]
fn the_annotation_of_a_service_sets_attributes_and_an_invalid_one_sets_none() {
    assert_eq!(
        attributes("med=5;prepend=2"),
        Ok(Attributes { med: Some(5), prepend: Some(2), ..Attributes::default() })
    );
    for text in ["med=5;prepend=x", "password-file=/etc/passwd", "lease=plndr-cp-lock"] {
        assert_eq!(attributes(text).map_err(|errors| errors.len()), Err(1), "{text}");
    }
}
