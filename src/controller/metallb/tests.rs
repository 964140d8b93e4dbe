use std::collections::BTreeSet;
use std::time::Duration;

use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

use super::object::{Kind, Object};
use super::store::Store;
use super::translate::{Effect, NodeView, Translation, Translator};
use crate::pools::model::{Coverage, EXCLUDE_LABEL, PoolScope};
use vipcast_base::inventory::{HOSTNAME_LABEL, Inventory, NodeInfo};
use vipcast_base::peer::{BfdSettings, DeclaredPeer, Hops, LocalEnd};
use vipcast_base::time::Instant;
use vipcast_integrations::kube::WatchUpdate;
use vipcast_wire::bgp::Family;

/// Objects are as old as their first `put`. The local node is `a`.
struct Cluster {
    store: Store,
    translator: Translator,
    inventory: Inventory,
    names: Vec<String>,
}

impl Cluster {
    fn new() -> Self {
        let node = |name: &str, key: &str, value: &str| {
            (name.to_owned(), NodeInfo { labels: [(key.to_owned(), value.to_owned())].into(), ..NodeInfo::default() })
        };
        let mut inventory =
            Inventory::from_iter([node("a", "rack", "1"), node("b", "rack", "2"), node("c", EXCLUDE_LABEL, "")]);
        inventory.insert("d".to_owned(), NodeInfo { is_network_unavailable: true, ..NodeInfo::default() });
        Self { store: Store::default(), translator: Translator::default(), inventory, names: Vec::new() }
    }

    fn put(&mut self, kind: Kind, name: &str, spec: Value) -> Translation {
        self.put_object(kind, name, json!({"spec": spec}))
    }

    fn put_object(&mut self, kind: Kind, name: &str, mut object: Value) -> Translation {
        self.names.push(name.to_owned());
        let second = self.names.iter().position(|known| known == name).unwrap();
        object["metadata"]["name"] = name.into();
        object["metadata"]["creationTimestamp"] = format!("2026-01-01T00:00:{second:02}Z").into();
        self.store.apply(kind, WatchUpdate::Modified(serde_json::from_value(object).unwrap()));
        self.translate()
    }

    fn delete(&mut self, kind: Kind, name: &str) -> Object {
        let object = self.store.get(kind, name).unwrap().clone();
        self.store.apply(kind, WatchUpdate::Deleted(object)).deleted.remove(0)
    }

    fn translate(&mut self) -> Translation {
        let nodes =
            NodeView { inventory: &self.inventory, local: &self.inventory["a"].labels, honors_exclude_label: true };
        self.translator.translate(&self.store, &nodes)
    }
}

fn problems(translation: &Translation) -> Vec<String> {
    translation.problems.iter().map(|problem| format!("{}: {problem}", problem.name)).collect()
}

fn ranges(translation: &Translation) -> Vec<String> {
    let pools = translation.model.pools.iter();
    pools.flat_map(|pool| pool.ranges.iter().map(|(first, last)| format!("{} {first}-{last}", pool.name))).collect()
}

fn covered(coverage: &Coverage) -> Option<Vec<&str>> {
    coverage.pools.as_ref().map(|pools| pools.iter().map(|name| &**name).collect())
}

fn peer(more: Value) -> Value {
    let mut spec = json!({"myASN": 65000, "peerASN": 65001, "peerAddress": "192.0.2.1"});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    spec
}

/// The translation of a valid BGPPeer named `r`.
pub(super) fn declared_peer(more: Value) -> DeclaredPeer {
    Cluster::new().put(Kind::Peer, "r", peer(more)).peers.remove(0)
}

#[test]
fn pool_entries_are_cidrs_or_ranges() {
    let addresses = ["192.0.2.9/30", "192.0.2.1 - 192.0.2.3", "2001:db8::5/126", "192.0.2.77/32"];
    let result = Cluster::new().put(Kind::Pool, "p", json!({"addresses": addresses}));
    assert_eq!(
        ranges(&result),
        ["p 192.0.2.8-192.0.2.11", "p 192.0.2.1-192.0.2.3", "p 2001:db8::4-2001:db8::7", "p 192.0.2.77-192.0.2.77"]
    );
    let invalid: [&[&str]; 6] =
        [&[], &["192.0.2.1"], &["192.0.2.2-192.0.2.1"], &["192.0.2.1-::1"], &["192.0.2.0/33"], &["::/0", "::1/128"]];
    for addresses in invalid {
        let result = Cluster::new().put(Kind::Pool, "p", json!({"addresses": addresses}));
        assert_eq!((result.model.pools.len(), result.problems.len()), (0, 1), "{addresses:?}");
    }
}

#[test]
fn an_edit_into_an_overlap_affects_only_the_edited_pool() {
    let mut cluster = Cluster::new();
    cluster.put(Kind::Pool, "old", json!({"addresses": ["192.0.2.0/30"]}));
    cluster.put(Kind::Pool, "new", json!({"addresses": ["192.0.2.4/30"]}));
    let result = cluster.put(Kind::Pool, "new", json!({"addresses": ["192.0.2.0/29"]}));
    assert_eq!(ranges(&result), ["new 192.0.2.4-192.0.2.7", "old 192.0.2.0-192.0.2.3"]);
    assert_eq!(
        problems(&result),
        ["new: keeping the last valid version: 192.0.2.0-192.0.2.7 overlaps IPAddressPool old; remove the addresses \
          from one of them"]
    );
    let valid = cluster.put(Kind::Pool, "new", json!({"addresses": ["192.0.2.4/30"]}));
    let result = cluster.put(Kind::Pool, "old", json!({"addresses": ["192.0.2.0/28"]}));
    assert_eq!(result.model, valid.model);

    // After a restart, the older one applies.
    cluster.translator = Translator::default();
    assert_eq!(ranges(&cluster.translate()), ["old 192.0.2.0-192.0.2.15"]);
}

#[test]
fn a_namespace_selector_without_matches_admits_nobody() {
    let mut cluster = Cluster::new();
    let allocation = json!({"priority": 5, "namespaceSelectors": [{"matchLabels": {"team": "x"}}]});
    let result = cluster.put(Kind::Pool, "p", json!({"addresses": ["::1/128"], "serviceAllocation": allocation}));
    let scope =
        |namespaces| Some(PoolScope { priority: Some(5), namespaces: Some(namespaces), ..PoolScope::default() });
    assert_eq!(result.model.pools[0].scope, scope(BTreeSet::new()));
    let result = cluster.put_object(Kind::Namespace, "shop", json!({"metadata": {"labels": {"team": "x"}}}));
    assert_eq!(result.model.pools[0].scope, scope(["shop".to_owned()].into()));
}

#[test]
fn selectors_resolve_to_eligible_nodes_and_remember_deleted_pools() {
    let mut cluster = Cluster::new();
    let pool = json!({"metadata": {"labels": {"lan": "1"}}, "spec": {"addresses": ["::1/128"]}});
    cluster.put_object(Kind::Pool, "p", pool);
    cluster.put(Kind::Pool, "q", json!({"addresses": ["::2/128"]}));
    let spec = json!({
        "ipAddressPools": ["later"],
        "ipAddressPoolSelectors": [{"matchExpressions": [{"key": "lan", "operator": "Exists"}]}],
        "nodeSelectors": [{"matchLabels": {"vipcast.io/speaker": "true"}}],
        "preferredNodeSelectors": [
            {"weight": 7, "preference": {"matchExpressions": [{"key": "rack", "operator": "NotIn", "values": ["1"]}]}},
            {"weight": 1, "preference": {}},
        ],
    });
    let model = cluster.put(Kind::L2Advertisement, "l2", spec).model;
    assert_eq!(model.selected_labels.keys().map(|name| &**name).collect::<Vec<_>>(), ["p"]);
    cluster.delete(Kind::Pool, "p");
    let l2 = cluster.translate().model.l2.remove(0);
    assert_eq!(covered(&l2.coverage), Some(vec!["later", "p"]));
    assert_eq!(Vec::from_iter(&l2.coverage.nodes), ["a", "b"]);
    assert_eq!(l2.weights, [("a".to_owned(), 1), ("b".to_owned(), 8)].into());
}

#[test]
fn an_aggregate_never_exceeds_a_pool() {
    let mut cluster = Cluster::new();
    cluster.put(Kind::Pool, "wide", json!({"addresses": ["192.0.2.1-192.0.2.200", "::/0"]}));
    let mut advertise = |length: u8| {
        cluster.put(Kind::BgpAdvertisement, "b", json!({"aggregationLength": length, "aggregationLengthV6": 0}))
    };
    assert_eq!(advertise(25).model.bgp, []);
    assert_eq!(covered(&advertise(26).model.bgp[0].coverage), None);

    cluster.put(Kind::Pool, "narrow", json!({"addresses": ["198.51.100.0/30"]}));
    cluster.translator = Translator::default();
    let result = cluster.translate();
    assert_eq!(covered(&result.model.bgp[0].coverage), Some(vec!["wide"]));
    assert_eq!(result.problems.len(), 1);
}

#[test]
fn communities_resolve_and_survive_the_loss_of_an_alias() {
    let mut cluster = Cluster::new();
    cluster.put(Kind::Community, "c", json!({"communities": [{"name": "edge", "value": "large:1:2:3"}]}));
    cluster.put(Kind::BgpAdvertisement, "b", json!({"communities": ["edge", "65000:7"]}));
    cluster.delete(Kind::Community, "c");
    let result = cluster.translate();
    let communities = result.model.bgp[0].communities.iter().map(|community| community.to_string());
    assert_eq!(Vec::from_iter(communities), ["65000:7", "1:2:3"]);
    assert_eq!(result.problems.len(), 1);
    for text in ["no-export", "1:2:3", "large:1:2", "rt:1:2", "65536:1"] {
        assert_eq!(Cluster::new().put(Kind::BgpAdvertisement, "b", json!({"communities": [text]})).model.bgp, []);
    }
}

#[test]
fn differing_preferences_are_reported_only_for_the_same_routes() {
    let mut cluster = Cluster::new();
    cluster.put(Kind::Peer, "x", peer(json!({})));
    cluster.put(Kind::Peer, "y", peer(json!({})));
    cluster.put(Kind::BgpAdvertisement, "one", json!({"localPref": 10, "peers": ["x"]}));
    let mut other = |peer| cluster.put(Kind::BgpAdvertisement, "two", json!({"localPref": 20, "peers": [peer]}));
    assert_eq!([other("x").problems.len(), other("y").problems.len()], [1, 0]);
}

#[test]
fn either_timer_implies_the_other() {
    let timers = |spec| {
        let peers = Cluster::new().put(Kind::Peer, "r", peer(spec)).peers;
        peers.first().map(|peer| (peer.hold_time.as_secs(), peer.keepalive.as_secs()))
    };
    assert_eq!(timers(json!({})), Some((12, 1)));
    assert_eq!(timers(json!({"holdTime": "0h2m0s", "keepaliveTime": "0s"})), Some((120, 40)));
    assert_eq!(timers(json!({"keepaliveTime": "4500ms"})), Some((12, 4)));
    assert_eq!(timers(json!({"holdTime": "0s"})), Some((0, 0)));
    for hold in ["2s", "-9s", "90", "19h"] {
        assert_eq!(timers(json!({"holdTime": hold})), None, "{hold}");
    }
    assert_eq!(timers(json!({"holdTime": "9s", "keepaliveTime": "10s"})), None);
}

#[test]
fn only_a_peer_without_timers_waits_longer_than_it_offers() {
    let specs = [json!({}), json!({"holdTime": "12s"}), json!({"keepaliveTime": "1s"})];
    let patience = specs.map(|spec| Cluster::new().put(Kind::Peer, "r", peer(spec)).peers[0].patience);
    assert_eq!(patience.map(|time| time.map(|time| time.as_secs())), [Some(90), None, None]);
}

#[test]
fn a_node_gets_the_peers_that_select_it() {
    let mut cluster = Cluster::new();
    cluster.put(Kind::Peer, "far", peer(json!({"nodeSelectors": [{"matchLabels": {"rack": "2"}}]})));
    cluster.put(Kind::Peer, "near", peer(json!({"localASN": 7, "nodeSelectors": [{"matchLabels": {"rack": "1"}}]})));
    let result = cluster.put(Kind::Peer, "link", json!({"myASN": 9, "dynamicASN": "external", "interface": "eth1"}));
    let [near, link] = result.peers.as_slice() else { panic!("{:?}", result.peers) };
    assert_eq!((&*near.name, near.local_as, near.settings.port, near.settings.hops), ("near", 7, 179, Hops::Multihop));
    assert_eq!(near.settings.families, [Family::Ipv4Unicast].into());
    assert_eq!((link.settings.asn, link.settings.families.len(), link.settings.hops), (None, 2, Hops::Default));
}

#[test]
fn every_field_of_a_peer_reaches_its_session() {
    let full = declared_peer(json!({
        "peerPort": 1179, "sourceAddress": "192.0.2.9", "routerID": "192.0.2.8", "connectTime": "7s", "vrf": "red",
        "password": "hunter2", "enableGracefulRestart": true, "holdTime": "9s", "keepaliveTime": "9s",
    }));
    let settings = &full.settings;
    assert_eq!((settings.key().to_string(), settings.asn), ("192.0.2.1:1179".to_owned(), Some(65001)));
    assert_eq!((full.local_as, full.router_id, full.graceful_restart), (65000, Some([192, 0, 2, 8].into()), true));
    assert_eq!(settings.source, LocalEnd::Address([192, 0, 2, 9].into()));
    assert_eq!((settings.connect_retry, settings.vrf.as_deref()), (Some(Duration::from_secs(7)), Some("red")));
    assert_eq!(settings.password.as_ref().unwrap().expose_secret(), "hunter2");
    // A keepalive as long as the hold time would let the session expire.
    assert_eq!(full.keepalive, Duration::from_secs(3));

    let plain = declared_peer(json!({"peerASN": 0, "dynamicASN": "internal", "connectTime": "0s"}));
    assert_eq!((plain.settings.asn, plain.settings.hops, plain.graceful_restart), (Some(65000), Hops::Default, false));
    assert_eq!((plain.settings.connect_retry, plain.settings.password.is_none()), (Some(Duration::from_secs(1)), true));
}

#[test]
fn a_profile_sets_both_intervals_and_the_multiplier() {
    let mut cluster = Cluster::new();
    cluster.put(Kind::BfdProfile, "f", json!({"receiveInterval": 70, "transmitInterval": 80, "detectMultiplier": 9}));
    let result = cluster.put(Kind::Peer, "r", peer(json!({"bfdProfile": "f", "ebgpMultiHop": true})));
    let [rx, tx] = [70, 80].map(Duration::from_millis);
    let settings = &result.peers[0].settings;
    assert_eq!(settings.bfd, Some(BfdSettings { rx, tx, multiplier: 9, ..BfdSettings::default() }));
    assert_eq!((settings.hops, problems(&result)), (Hops::Multihop, Vec::new()));
}

#[test]
fn an_object_is_printed_without_its_password() {
    let object = json!({"metadata": {"name": "s"}, "spec": {"password": "hunter2"}, "data": {"password": "b25l"}});
    assert_eq!(format!("{:?}", serde_json::from_value::<Object>(object).unwrap()), "s");
}

#[test]
fn a_list_deletes_what_it_lacks_and_a_status_is_no_change() {
    let pool = |name: &str, version: &str| -> Object {
        let metadata = json!({"name": name, "resourceVersion": version, "annotations": {"applied": version}});
        serde_json::from_value(json!({"metadata": metadata, "status": {"assignedIPv4": version}})).unwrap()
    };
    let mut store = Store::default();
    let mut list = |items| {
        let effect = store.apply(Kind::Pool, WatchUpdate::Listed { version: String::new(), items });
        (effect.is_changed, format!("{:?}", effect.deleted))
    };
    assert_eq!(list(vec![pool("a", "1"), pool("b", "1")]), (true, "[]".to_owned()));
    assert_eq!(list(vec![pool("a", "2"), pool("b", "2")]), (false, "[]".to_owned()));
    assert_eq!(list(vec![pool("a", "2")]), (true, "[b]".to_owned()));

    // An orphan ends when its name exists again, and none begins while it does.
    store.keep(Kind::Pool, pool("a", "2"));
    store.keep(Kind::Pool, pool("b", "2"));
    store.apply(Kind::Pool, WatchUpdate::Added(pool("b", "3")));
    assert_eq!(format!("{:?}", store.objects(Kind::Pool)), "[a, b]");
}

#[test]
fn contradictory_peers_are_rejected_without_their_password() {
    let edits = [
        json!({"myASN": 0}),
        json!({"dynamicASN": "internal"}),
        json!({"interface": "eth0"}),
        json!({"peerASN": 65000, "ebgpMultiHop": true}),
        json!({"sourceAddress": "::1"}),
        json!({"routerID": "0.0.0.0"}),
        json!({"peerPort": 65536}),
        json!({"bfdProfile": "none"}),
        json!({"password": "hunter2", "passwordSecret": {"name": "s"}}),
        json!({"password": "hunter2".repeat(12)}),
        json!({"password": ["hunter2"]}),
    ];
    for edit in edits {
        let result = Cluster::new().put(Kind::Peer, "r", peer(edit.clone()));
        assert_eq!((result.peers.len(), result.problems.len()), (0, 1), "{edit}");
        assert!(!problems(&result)[0].contains("hunter2"));
    }
}

#[test]
fn a_password_follows_its_secret_and_outlives_it() {
    let mut cluster = Cluster::new();
    let password =
        |result: Translation| Some(result.peers.first()?.settings.password.as_ref()?.expose_secret().to_owned());
    let secret = |kind: &str| json!({"type": kind, "data": {"password": "b25l"}});
    cluster.put(Kind::Peer, "r", peer(json!({"passwordSecret": {"name": "s"}})));
    assert_eq!(password(cluster.put_object(Kind::Secret, "s", secret("Opaque"))), None);
    assert_eq!(password(cluster.put_object(Kind::Secret, "s", secret("kubernetes.io/basic-auth"))).unwrap(), "one");
    cluster.delete(Kind::Secret, "s");
    assert_eq!(password(cluster.translate()).unwrap(), "one");
}

#[test]
fn every_field_without_effect_is_reported() {
    let mut cluster = Cluster::new();
    let profile = json!({"receiveInterval": 5000, "detectMultiplier": 2, "echoMode": true, "passiveMode": true,
        "minimumTtl": 9, "future": 1});
    cluster.put(Kind::BfdProfile, "f", profile);
    let result = cluster.put(Kind::Peer, "r", peer(json!({"bfdProfile": "f"})));
    let subjects: Vec<_> = result.problems.iter().filter_map(|problem| problem.text.cause.split(' ').next()).collect();
    assert_eq!(subjects, ["detectMultiplier", "echoMode", "minimumTtl", "passiveMode", "receiveInterval", "spec"]);
    let settings = &result.peers[0].settings;
    assert_eq!(settings.bfd, Some(BfdSettings { rx: Duration::from_secs(1), ..BfdSettings::default() }));
    assert_eq!(settings.hops, Hops::Default);
}

#[test]
fn orphans_apply_until_a_minute_after_their_kind_returns() {
    let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
    let mut cluster = Cluster::new();
    cluster.put(Kind::Pool, "gone", json!({"addresses": ["::1/128"]}));
    let deleted = cluster.delete(Kind::Pool, "gone");
    cluster.store.keep(Kind::Pool, deleted);
    cluster.store.apply(Kind::Pool, WatchUpdate::Listed { version: String::new(), items: Vec::new() });
    assert!(!cluster.store.expire(at(1000)));

    let result = cluster.put(Kind::Pool, "restored", json!({"addresses": ["::2/128"]}));
    assert_eq!(ranges(&result), ["gone ::1-::1", "restored ::2-::2"]);
    assert_eq!([2000, 2059, 2060].map(|seconds| cluster.store.expire(at(seconds))), [false, false, true]);
    assert_eq!(ranges(&cluster.translate()), ["restored ::2-::2"]);
}

#[test]
fn advertisements_select_a_node_under_its_hostname_too() {
    let mut cluster = Cluster::new();
    for (hostname, key) in [("w1", "edge"), ("w2", "other"), ("w3", EXCLUDE_LABEL)] {
        let labels = [(HOSTNAME_LABEL.to_owned(), hostname.to_owned()), (key.to_owned(), String::new())].into();
        cluster.inventory.insert(format!("{hostname}.example"), NodeInfo { labels, ..NodeInfo::default() });
    }
    let selectors = json!([{"matchLabels": {"edge": ""}}, {"matchLabels": {EXCLUDE_LABEL: ""}}]);
    let model = cluster.put(Kind::L2Advertisement, "l2", json!({"nodeSelectors": selectors})).model;
    assert_eq!(Vec::from_iter(&model.l2[0].coverage.nodes), ["w1", "w1.example"]);
}

/// Whether an L2Advertisement and a BGPAdvertisement cover 192.0.2.1.
fn is_advertised(Translation { model, .. }: Translation) -> [bool; 2] {
    let pool = &model.pool_of([192, 0, 2, 1].into()).unwrap().name;
    let covers = |coverage: &Coverage| coverage.covers(pool, &[].into());
    [model.l2.iter().any(|l2| covers(&l2.coverage)), model.bgp.iter().any(|bgp| covers(&bgp.coverage))]
}

#[test]
fn a_pool_stays_advertised_while_it_is_replaced() {
    let by_name = json!({"ipAddressPools": ["new"]});
    let by_label = json!({"ipAddressPoolSelectors": [{"matchLabels": {"generation": "2"}}]});
    // The versions of the new pool: the same size, larger, smaller, and an existing one that absorbs the old.
    let cases: [&[&str]; 4] =
        [&["192.0.2.0/29"], &["192.0.2.0/24"], &["192.0.2.0/30"], &["192.0.2.8/29", "192.0.2.0/28"]];
    for versions in cases {
        let mut cluster = Cluster::new();
        cluster.put(Kind::Pool, "old", json!({"addresses": ["192.0.2.0/29"]}));
        cluster.put(Kind::L2Advertisement, "l2", json!({"ipAddressPools": ["old"]}));
        cluster.put(Kind::BgpAdvertisement, "bgp", json!({}));
        let mut steps = Vec::new();
        for range in versions {
            let pool = json!({"metadata": {"labels": {"generation": "2"}}, "spec": {"addresses": [range]}});
            steps.push(cluster.put_object(Kind::Pool, "new", pool));
        }
        steps.push(cluster.put(Kind::L2Advertisement, "l2", by_name.clone()));
        steps.push(cluster.put(Kind::BgpAdvertisement, "bgp", by_label.clone()));
        cluster.delete(Kind::Pool, "old");
        steps.push(cluster.translate());
        for (number, step) in steps.into_iter().enumerate() {
            assert_eq!(is_advertised(step), [true, true], "{versions:?}, step {number}");
        }
        assert_eq!(covered(&cluster.translate().model.l2[0].coverage), Some(vec!["new"]));
    }
}

#[test]
fn an_overlap_exposes_another_pool_only_if_the_ranges_are_the_same() {
    for (range, is_same) in [("192.0.2.0-192.0.2.7", true), ("192.0.2.0/24", false), ("192.0.2.1/32", false)] {
        let mut cluster = Cluster::new();
        cluster.put(Kind::Pool, "old", json!({"addresses": ["192.0.2.0/29"]}));
        cluster.put(Kind::BgpAdvertisement, "bgp", json!({"ipAddressPools": ["new"]}));
        assert_eq!(is_advertised(cluster.put(Kind::Pool, "new", json!({"addresses": [range]}))), [false, is_same]);
        cluster.translator = Translator::default();
        assert_eq!(is_advertised(cluster.translate()), [false, is_same], "{range} after a restart");
    }
}

#[test]
fn extended_next_hop_is_offered_for_ipv4_routes_over_ipv6() {
    let is_offered = |address: &str, is_dual_stack: bool| {
        let spec = peer(json!({"peerAddress": address, "dualStackAddressFamily": is_dual_stack}));
        Cluster::new().put(Kind::Peer, "r", spec).peers[0].settings.extended_next_hop
    };
    assert!(is_offered("2001:db8::1", true));
    assert!(!is_offered("2001:db8::1", false));
    assert!(!is_offered("192.0.2.1", true));
    assert!(!is_offered("::ffff:192.0.2.1", true));
}

impl Cluster {
    /// Whether this new version of an object would be translated, and whether its deletion would.
    fn is_affected_by(&self, kind: Kind, name: &str, labels: Value) -> [bool; 2] {
        let object: Object = serde_json::from_value(json!({"metadata": {"name": name, "labels": labels}})).unwrap();
        [WatchUpdate::Modified(object.clone()), WatchUpdate::Deleted(object)]
            .map(|update| self.translator.is_affected_by(&self.store, kind, &update))
    }
}

#[test]
fn a_namespace_is_translated_only_if_a_pool_selects_it_before_or_after() {
    let mut cluster = Cluster::new();
    cluster.put(Kind::Pool, "all", json!({"addresses": ["10.0.0.0/24"]}));
    cluster.put(
        Kind::Pool,
        "listed",
        json!({"addresses": ["10.0.1.0/24"], "serviceAllocation": {"namespaces": ["shop"]}}),
    );
    assert_eq!(cluster.is_affected_by(Kind::Namespace, "other", json!({"team": "x"})), [false; 2]);
    // Of a listed one, only the existence matters.
    assert_eq!(cluster.is_affected_by(Kind::Namespace, "shop", json!({"team": "x"})), [true; 2]);
    cluster.put_object(Kind::Namespace, "shop", json!({}));
    assert_eq!(cluster.is_affected_by(Kind::Namespace, "shop", json!({"team": "x"})), [false, true]);
    cluster.delete(Kind::Pool, "listed");

    let allocation = json!({"namespaceSelectors": [{"matchLabels": {"team": "x"}}]});
    cluster.put(Kind::Pool, "selected", json!({"addresses": ["10.0.2.0/24"], "serviceAllocation": allocation}));
    assert_eq!(cluster.is_affected_by(Kind::Namespace, "shop", json!({"team": "x"})), [true; 2]);
    assert_eq!(cluster.is_affected_by(Kind::Namespace, "shop", json!({"team": "y"})), [false; 2]);

    // The last valid version of the pool still selects it, and the Namespace loses its label.
    cluster.put_object(Kind::Namespace, "shop", json!({"metadata": {"labels": {"team": "x"}}}));
    cluster.put(Kind::Pool, "selected", json!({"addresses": []}));
    assert_eq!(cluster.is_affected_by(Kind::Namespace, "shop", json!({"team": "y"})), [true; 2]);
}

#[test]
fn a_secret_is_translated_only_if_a_peer_names_it() {
    let mut cluster = Cluster::new();
    let translation = cluster.put(Kind::Peer, "tor", peer(json!({"passwordSecret": {"name": "md5"}})));
    assert!(translation.peers.is_empty());
    assert_eq!(cluster.is_affected_by(Kind::Secret, "md5", json!({})), [true; 2]);
    assert_eq!(cluster.is_affected_by(Kind::Secret, "webhook-certificate", json!({})), [false; 2]);
    assert_eq!(cluster.is_affected_by(Kind::Pool, "new", json!({})), [true; 2]);
}

/// Has the BGPPeers t1 and t2, and one valid object of each other kind that a name can refer to.
fn cluster_with_names() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.put(Kind::Peer, "t1", peer(json!({})));
    cluster.put(Kind::Peer, "t2", peer(json!({})));
    cluster.put(Kind::Pool, "public", json!({"addresses": ["::1/128"]}));
    cluster.put(Kind::BfdProfile, "fast", json!({}));
    cluster.put(Kind::Community, "c", json!({"communities": [{"name": "edge", "value": "1:2"}]}));
    cluster.put_object(Kind::Secret, "md5", json!({}));
    cluster.put_object(Kind::Namespace, "shop", json!({}));
    cluster
}

#[test]
fn a_name_that_refers_to_nothing_is_reported_with_the_nearest() {
    let pool = "ipAddressPools lists \"pubic\", but no IPAddressPool has that name; did you mean public? (keep a \
                deleted pool listed while Services have its addresses)";
    let bgp = Kind::BgpAdvertisement;
    for (kind, spec, expected) in [
        (bgp, json!({"peers": ["t1", "tor2"]}), "peers lists \"tor2\", but no BGPPeer has that name; did you mean t2?"),
        (bgp, json!({"peers": ["t1", "t3"]}), "did you mean t2?"),
        (bgp, json!({"peers": ["T2"]}), "did you mean t2?"),
        (bgp, json!({"peers": ["router-2"]}), "; create it, or correct the name; the nearest is t2"),
        (bgp, json!({"peers": ["t1", "t2", "t3"]}), "no BGPPeer has that name; create it, or correct the name"),
        (bgp, json!({"ipAddressPools": ["pubic"]}), pool),
        (Kind::L2Advertisement, json!({"ipAddressPools": ["pubic"]}), pool),
        (bgp, json!({"communities": ["egde"]}), "\"egde\"; did you mean edge?"),
        (Kind::Peer, peer(json!({"bfdProfile": "fats"})), "\"fats\" is missing or invalid; did you mean fast?"),
        (Kind::Peer, peer(json!({"passwordSecret": {"name": "md-5"}})), "in this namespace; did you mean md5?"),
        (
            Kind::Pool,
            json!({"addresses": ["::2/128"], "serviceAllocation": {"namespaces": ["shops"]}}),
            "serviceAllocation.namespaces lists \"shops\", but no Namespace has that name; did you mean shop?",
        ),
    ] {
        let found = problems(&cluster_with_names().put(kind, "x", spec));
        assert!(found.len() == 1 && found[0].ends_with(expected), "{found:#?}");
    }
}

#[test]
fn a_name_is_not_unknown_if_its_object_is_invalid_elsewhere_deleted_or_unreadable() {
    let mut cluster = cluster_with_names();
    let result = cluster.put(Kind::BgpAdvertisement, "b", json!({"peers": ["t1", "t3"], "ipAddressPools": ["public"]}));
    assert_eq!((result.model.bgp.len(), result.problems.len()), (1, 1));

    let elsewhere = json!({"nodeSelectors": [{"matchLabels": {"rack": "9"}}]});
    assert_eq!(problems(&cluster.put(Kind::Peer, "t3", peer(elsewhere))), [""; 0]);
    cluster.delete(Kind::Pool, "public");
    cluster.delete(Kind::Namespace, "shop");
    let spec = json!({"addresses": ["::2/128"], "serviceAllocation": {"namespaces": ["shop"]}});
    assert_eq!(problems(&cluster.put(Kind::Pool, "p", spec)), [""; 0]);
    let result = cluster.put(Kind::Peer, "t1", json!({}));
    assert_eq!(Vec::from_iter(result.problems.iter().map(|problem| &problem.name)), ["t1"]);
}

#[test]
fn an_expression_selects_nodes_as_in_kubernetes_and_an_invalid_one_rejects_its_object() {
    let cases: [(_, &[&str], _); 7] = [
        ("In", &["2"], Some("b")),
        ("NotIn", &["2"], Some("a")),
        ("Exists", &[], Some("ab")),
        ("DoesNotExist", &[], Some("")),
        ("In", &[], None),
        ("Exists", &["2"], None),
        ("Equals", &["2"], None),
    ];
    for (operator, values, expected) in cases {
        let selector = json!({"matchExpressions": [{"key": "rack", "operator": operator, "values": values}]});
        let model = Cluster::new().put(Kind::L2Advertisement, "l2", json!({"nodeSelectors": [selector]})).model;
        let nodes = model.l2.first().map(|l2| String::from_iter(l2.coverage.nodes.iter().cloned()));
        assert_eq!(nodes.as_deref(), expected, "{operator} {values:?}");
    }
}

#[test]
fn an_ambiguous_community_or_a_negative_priority_rejects_its_object() {
    let alias = |name: &str, value: &str| json!({"name": name, "value": value});
    for (kind, spec) in [
        (Kind::Community, json!({"communities": [alias("new", "65000")]})),
        (Kind::Community, json!({"communities": [alias("new", "1:2"), alias("new", "1:3")]})),
        (Kind::Community, json!({"communities": [alias("old", "1:2")]})),
        (Kind::Pool, json!({"addresses": ["::1/128"], "serviceAllocation": {"priority": -1}})),
    ] {
        let mut cluster = Cluster::new();
        cluster.put(Kind::Community, "first", json!({"communities": [alias("old", "1:1")]}));
        let result = cluster.put(kind, "second", spec.clone());
        let problems = Vec::from_iter(result.problems.iter().map(|problem| (problem.name.as_str(), problem.effect)));
        assert_eq!(problems, [("second", Effect::Rejected)], "{spec}");
    }
}
