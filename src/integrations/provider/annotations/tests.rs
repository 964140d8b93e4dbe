use std::net::Ipv4Addr;

use secrecy::ExposeSecret as _;

use super::*;

fn read_all(annotations: &[(&str, &str)]) -> Result<Provided, Vec<String>> {
    let annotations = annotations.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    read("x.io", "n1", &annotations)
}

const PLAIN: [(&str, &str); 4] = [
    ("x.io/node-asn", "65010"),
    ("x.io/src-ip", "10.0.0.11"),
    ("x.io/peer-asn", "65001"),
    ("x.io/peer-ip", "10.0.0.1"),
];

/// `PLAIN` with these in place of those of the same key; an empty value takes one away.
fn plain_with(changes: &[(&'static str, &'static str)]) -> Result<Provided, Vec<String>> {
    let mut all: BTreeMap<&str, &str> = PLAIN.into_iter().collect();
    all.extend(changes.iter().copied());
    read_all(&all.into_iter().collect::<Vec<_>>())
}

fn errors(changes: &[(&'static str, &'static str)]) -> Vec<String> {
    plain_with(changes).unwrap_err()
}

fn peer(address: &str, key: &str) -> ProvidedPeer {
    let label = format!("peer {address} ({key})");
    let address = address.parse().unwrap();
    ProvidedPeer { address, asn: 65001, password: None, multihop: false, source_ip: None, label }
}

fn provided(peers: Vec<ProvidedPeer>) -> Provided {
    let node = Ipv4Addr::new(10, 0, 0, 11);
    Provided {
        source: "the annotations x.io/… of node n1".to_owned(),
        local_as: Some(65010),
        router_id: Some(node),
        source_ip: Some(node.into()),
        peers,
    }
}

#[test]
fn both_spellings_of_index_0_are_equivalent() {
    let expected = Ok(provided(vec![peer("10.0.0.1", "x.io/peer-ip")]));
    assert_eq!(read_all(&PLAIN), expected);
    assert_eq!(plain_with(&[("x.io/bgp-peers-0-node-asn", "65010"), ("x.io/bgp-peers-0-peer-ip", " 10.0.0.1,")]), {
        Ok(provided(vec![peer("10.0.0.1", "x.io/bgp-peers-0-peer-ip")]))
    });
    let numbered = PLAIN.map(|(key, value)| (key.replace("x.io/", "x.io/bgp-peers-0-"), value));
    let numbered: Vec<_> = numbered.iter().map(|(key, value)| (key.as_str(), *value)).collect();
    assert_eq!(read_all(&numbered), Ok(provided(vec![peer("10.0.0.1", "x.io/bgp-peers-0-peer-ip")])));
    let others = [
        ("y.io/node-asn", "1"),
        ("x.io.y/node-asn", "2"),
        ("x.io/network-4-asn", "3"),
        ("x.io/bgp-peers--1-node-asn", "4"),
        ("x.io/bgp-peers-+1-node-asn", "5"),
        ("x.io/bgp-peers-1-node-asn-", "6"),
        ("x.io/bgp-peers-99999999999-node-asn", "7"),
        ("x.io/bgp-pass", ""),
        ("x.io/bgp-peers-1-peer-asn", "65002"),
    ];
    assert_eq!(plain_with(&others), expected);
}

#[test]
fn an_index_inherits_unset_fields_and_peers_are_ordered() {
    let result = plain_with(&[
        ("x.io/bgp-pass", "c2VjcmV0"),
        ("x.io/peer-multi-hop", "true"),
        ("x.io/peer-ip", "10.0.0.9, 10.0.0.1"),
        ("x.io/bgp-peers-10-peer-ip", "10.0.0.4"),
        ("x.io/bgp-peers-10-src-ip", "10.0.0.12"),
        ("x.io/bgp-peers-2-peer-ip", "10.0.0.3"),
        ("x.io/bgp-peers-2-node-asn", "65010"),
        ("x.io/bgp-peers-2-src-ip", "10.0.0.11"),
        ("x.io/bgp-peers-2-peer-asn", "65002"),
        ("x.io/bgp-peers-2-bgp-pass", "b3RoZXIK"),
        ("x.io/bgp-peers-2-peer-multi-hop", "false"),
        ("x.io/bgp-peers-3-peer-ip", "10.0.0.1"),
    ]);
    let with = |address: &str, key: &str| ProvidedPeer {
        password: Some("secret".into()),
        multihop: true,
        ..peer(address, key)
    };
    assert_eq!(
        result,
        Ok(provided(vec![
            with("10.0.0.9", "x.io/peer-ip"),
            with("10.0.0.1", "x.io/peer-ip"),
            ProvidedPeer {
                asn: 65002,
                // The newline that echo adds is not part of the password.
                password: Some("other".into()),
                ..peer("10.0.0.3", "x.io/bgp-peers-2-peer-ip")
            },
            ProvidedPeer {
                source_ip: Some(Ipv4Addr::new(10, 0, 0, 12).into()),
                ..with("10.0.0.4", "x.io/bgp-peers-10-peer-ip")
            },
        ]))
    );
    let result = result.unwrap();
    assert_eq!(result.peers[0].password.as_ref().map(|secret| secret.expose_secret()), Some("secret"));
    assert!(!format!("{result:?}").contains("secret"));
}

#[test]
fn an_ipv6_source_leaves_the_router_id_to_be_derived() {
    let result = plain_with(&[("x.io/src-ip", "2001:db8::11"), ("x.io/peer-ip", "2001:db8::1")]);
    let expected = Provided {
        router_id: None,
        source_ip: Some("2001:db8::11".parse().unwrap()),
        ..provided(vec![peer("2001:db8::1", "x.io/peer-ip")])
    };
    assert_eq!(result, Ok(expected));
}

#[test]
fn all_missing_annotations_are_reported_together() {
    let missing =
        |field: &str, n: &str| format!("Node annotation x.io/{field} (or x.io/bgp-peers-{n}-{field}) is required");
    let all =
        [missing("node-asn", "0"), missing("src-ip", "0"), missing("peer-ip", "N"), missing("peer-asn", "0")].to_vec();
    assert_eq!(read_all(&[]), Err(all.clone()));
    let empty = PLAIN.map(|(key, _)| (key, " "));
    assert_eq!(read_all(&empty), Err(all));
    assert_eq!(errors(&[("x.io/peer-ip", ",")]), [missing("peer-ip", "N")]);
    for (n, field) in [("0", "node-asn"), ("0", "src-ip"), ("0", "peer-asn"), ("N", "peer-ip")] {
        let key = PLAIN.map(|(key, _)| key).into_iter().find(|key| key.ends_with(field)).unwrap();
        assert_eq!(errors(&[(key, "")]), [missing(field, n)]);
    }
    // A field is inherited only from index 0.
    let changes = [("x.io/peer-asn", ""), ("x.io/bgp-peers-1-peer-asn", "65002")];
    assert_eq!(errors(&changes), [missing("peer-asn", "0")]);
}

#[test]
fn all_errors_are_reported_together_without_passwords() {
    let base64 = "x.io/bgp-pass: the value (not shown) is not base64; encode it with printf %s PASSWORD | base64";
    let result = errors(&[
        ("x.io/node-asn", "65010"),
        ("x.io/bgp-peers-1-node-asn", "65011"),
        ("x.io/bgp-peers-0-src-ip", "10.0.0.12"),
        ("x.io/peer-asn", "0"),
        ("x.io/bgp-peers-1-peer-asn", "x"),
        ("x.io/peer-ip", "10.0.0.1,router,fe80::1%eth0"),
        ("x.io/bgp-peers-1-peer-ip", "10.0.0.2"),
        ("x.io/bgp-pass", "hunter2"),
        ("x.io/bgp-peers-0-bgp-pass", "aHVudGVyMg=="),
        ("x.io/peer-multi-hop", "True"),
        ("x.io/bgp-peers-1-bgp-pass", "AA=="),
        ("x.io/bgp-peers-1-src-ip", "n1"),
    ]);
    assert_eq!(
        result,
        [
            "x.io/node-asn is 65010 and x.io/bgp-peers-1-node-asn is 65011; the local AS number must be the same for all peers",
            "x.io/bgp-peers-0-src-ip is \"10.0.0.12\" and x.io/src-ip is \"10.0.0.11\"; these annotations are aliases, so set only one",
            "x.io/peer-asn: AS number \"0\" is reserved (RFC 7607); expected 1 to 4294967295",
            "x.io/bgp-pass and x.io/bgp-peers-0-bgp-pass differ; these annotations are aliases, so set only one",
            base64,
            "x.io/peer-multi-hop: \"True\" is neither \"true\" nor \"false\"",
            "x.io/peer-ip: address 2 (not shown) is not an IP address; expected a peer address",
            "x.io/peer-ip: address 3 (not shown) is not an IP address; expected a peer address",
            "x.io/bgp-peers-1-peer-asn: AS number \"x\" is invalid; expected 1 to 4294967295, in plain decimal",
            "x.io/bgp-peers-1-bgp-pass: the password contains a NUL byte",
            "x.io/bgp-peers-1-src-ip: \"n1\" is not an IP address; expected an address of this node",
        ]
    );
    assert_eq!(errors(&[("x.io/bgp-pass", "hunter2")]), [base64]);
    let long = "x.io/bgp-pass: the password has 81 bytes; the TCP-MD5 limit is 80";
    assert_eq!(errors(&[("x.io/bgp-pass", "eHh4".repeat(27).leak())]), [long]);
}

/// A peer as the variable has it, in the place of what the annotation is for.
#[test]
fn a_password_in_the_wrong_annotation_is_not_shown() {
    let peer = "10.0.0.1:65001:hun,ter2";
    let result = errors(&[
        ("x.io/node-asn", "65010:hunter2"),
        ("x.io/src-ip", peer),
        ("x.io/bgp-peers-0-src-ip", "10.0.0.12:hunter2"),
        ("x.io/peer-asn", "65001:hunter2"),
        ("x.io/peer-ip", peer),
        ("x.io/peer-multi-hop", "true:hunter2"),
    ]);
    assert_eq!(
        result,
        [
            "x.io/node-asn: AS number \"65010\" and more (not shown) is invalid; expected 1 to 4294967295, in plain \
             decimal",
            "x.io/bgp-peers-0-src-ip is \"10.0.0.12\" and more (not shown) and x.io/src-ip is \"10.0.0.1\" and more (not \
             shown); these annotations are aliases, so set only one",
            "x.io/bgp-peers-0-src-ip: \"10.0.0.12\" and more (not shown) is not an IP address; expected an address of this node",
            "x.io/peer-asn: AS number \"65001\" and more (not shown) is invalid; expected 1 to 4294967295, in plain \
             decimal",
            "x.io/peer-multi-hop: \"true\" and more (not shown) is neither \"true\" nor \"false\"",
            "x.io/peer-ip: address 1 (not shown) is not an IP address; expected a peer address",
            "x.io/peer-ip: address 2 (not shown) is not an IP address; expected a peer address",
        ]
    );
}

proptest::proptest! {
    /// Any annotations yield settings or errors, and no error contains a password.
    #[test]
    fn any_annotations(
        all in proptest::collection::vec(
            ("(bgp-peers-[0-9]{1,2}-)?(node-asn|src-ip|peer-asn|peer-ip|peer-multi-hop)", "[a-f0-9:.,]{0,12}|\\PC{0,5}"),
            0..12,
        ),
        password in "[G-Z]{9}",
    ) {
        let mut annotations: BTreeMap<String, String> =
            all.into_iter().map(|(key, value)| (format!("x.io/{key}"), value)).collect();
        annotations.insert("x.io/bgp-pass".to_owned(), password.clone());
        let result = read("x.io", "n1", &annotations);
        let shown = format!("{result:?}");
        proptest::prop_assert!(!shown.contains(&password));
    }
}

#[test]
fn too_many_peers_are_one_error() {
    let list = |count: u32| {
        let peers = (1..=count).map(|number| Ipv4Addr::from_bits(0x0a01_0000 + number).to_string());
        peers.collect::<Vec<_>>().join(",")
    };
    let with = |key: &str, value: &str| {
        let mut all = PLAIN.to_vec();
        all.retain(|(key, _)| *key != "x.io/peer-ip");
        all.push((key, value));
        read_all(&all).map(|provided| provided.peers.len())
    };
    let refused = |count| Err(vec![format!("x.io/… lists {count} peers; the maximum is 256")]);
    assert_eq!(with("x.io/peer-ip", &list(256)), Ok(256));
    assert_eq!(with("x.io/peer-ip", &list(257)), refused(257));
    // As many peers as fit into a Node object.
    assert_eq!(with("x.io/bgp-peers-1-peer-ip", &list(25_000)), refused(25_000));
    let indexes: Vec<String> = (1..=300).map(|index| format!("x.io/bgp-peers-{index}-node-asn")).collect();
    let all: Vec<_> = PLAIN.into_iter().chain(indexes.iter().map(|key| (key.as_str(), "1"))).collect();
    assert_eq!(read_all(&all), Err(vec!["x.io/… lists 301 peers; the maximum is 256".to_owned()]));
}
