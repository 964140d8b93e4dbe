//! Compares this node's settings with those that the other candidates publish. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::lasting::Lasting;
use crate::daemon::status::snapshot::Snapshot;
use vipcast_base::findings::{Code, Finding, Kind, summarize};
use vipcast_base::time::Instant;
use vipcast_ownership_core::election::Leadership;
use vipcast_ownership_core::election::agreement::{Comparison, Comparisons, Setting, Values};

const SETTINGS_DIFFER: Code = Code::new("settings_differ");

/// The time in which all nodes reload a changed file.
const DELAY: Duration = Duration::from_secs(10);

/// Reports the differences that last.
pub(super) struct AgreementCheck {
    /// The differences, each with the other node.
    control_plane: Lasting<(Setting, String)>,
    services: Lasting<(Setting, String)>,
}

impl AgreementCheck {
    pub(super) const fn new() -> Self {
        Self { control_plane: Lasting::new(DELAY), services: Lasting::new(DELAY) }
    }

    pub(super) fn check(&mut self, now: Instant, node: &str, all: &Comparisons) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (lasting, comparison) in
            [(&mut self.control_plane, &all.control_plane), (&mut self.services, &all.services)]
        {
            let differences = lasting.sample(now, differences(comparison));
            let settings: BTreeSet<Setting> = differences.into_iter().map(|(setting, _)| setting).collect();
            for setting in settings {
                // Both groups have a mode.
                if findings.iter().all(|finding: &Finding| finding.object.name != setting.options()) {
                    findings.push(describe(node, comparison, setting));
                }
            }
        }
        findings
    }
}

fn differences(Comparison { own, others }: &Comparison) -> Vec<(Setting, String)> {
    let mut differences = Vec::new();
    for other in others {
        let settings = Setting::COMPARED.into_iter();
        let differing = settings.filter(|setting| own.difference(&other.settings, *setting).is_some());
        differences.extend(differing.map(|setting| (setting, other.node.clone())));
    }
    differences
}

/// The text is the same on all nodes, so that `status --cluster` shows it once.
fn describe(node: &str, Comparison { own, others }: &Comparison, setting: Setting) -> Finding {
    let all = others.iter().map(|other| (other.node.as_str(), &other.settings)).chain([(node, own)]);
    let mut nodes = BTreeMap::<&Values, BTreeSet<&str>>::new();
    for (node, settings) in all {
        if let Some(values) = settings.get(setting) {
            nodes.entry(values).or_default().insert(node);
        }
    }

    // A long list would bury the values that differ.
    let is_common = |value: &&String| nodes.keys().all(|values| values.contains(*value));
    let mut groups = Vec::new();
    for (values, holders) in &nodes {
        let (common, own): (Vec<&String>, Vec<&String>) = values.iter().partition(is_common);
        let shown = match (common.is_empty(), own.is_empty()) {
            (true, true) => "unset".to_owned(),
            (true, false) => summarize(own),
            (false, true) => format!("only {}", summarize(common)),
            (false, false) => format!("also {}", summarize(own)),
        };
        groups.push(format!("{shown} (on {})", summarize(holders)));
    }
    let cause = format!("differs between the nodes: {}", summarize(groups));
    let remedy = if matches!(setting, Setting::Class | Setting::Namespace) {
        "set the same value on every node; if these are separate installations, give each its own --servicesLeaseName"
    } else {
        "set the same value in the manifest or file of every node; until then, a failover can lose addresses"
    };
    Finding::warning(SETTINGS_DIFFER, Kind::Setting.named(setting.options()), cause, remedy)
}

/// Why a drain would lose addresses that this node serves. Any healthy candidate may become the successor.
pub(crate) fn drain_losses(all: &Comparisons, snapshot: &Snapshot, now: Instant) -> Vec<String> {
    let mut losses = Vec::new();
    let is_held = |lease| {
        snapshot.elections.all.get(lease).is_some_and(|state| matches!(state.leadership, Leadership::Held { .. }))
    };
    let held_claims = snapshot.facts.control_plane.iter().filter(|claim| claim.nodes.lease().is_some_and(is_held));
    let owned: Vec<IpAddr> = held_claims.map(|claim| claim.vip.address()).collect();
    if !owned.is_empty() {
        losses.extend(missing_vips(&all.control_plane, &owned));
        losses.extend(incompatible_settings(&all.control_plane));
    }

    // The Services are visited only if a setting differs.
    let for_services = incompatible_settings(&all.services);
    let mut addresses = snapshot.facts.services.keys();
    if !for_services.is_empty() && addresses.any(|vip| snapshot.facts.desired(*vip, now).is_some()) {
        losses.extend(for_services);
    }
    losses.sort();
    losses.dedup();
    losses
}

fn missing_vips(Comparison { own, others }: &Comparison, owned: &[IpAddr]) -> Vec<String> {
    let mut losses = Vec::new();
    for other in others.iter().filter(|other| other.is_healthy) {
        let Some((_, theirs)) = own.difference(&other.settings, Setting::Vips) else { continue };
        let missing: Vec<&IpAddr> = owned.iter().filter(|vip| !theirs.contains(&vip.to_string())).collect();
        if !missing.is_empty() {
            losses.push(format!("{} lacks {} in {}", other.node, summarize(missing), Setting::Vips.options()));
        }
    }
    losses
}

fn incompatible_settings(Comparison { own, others }: &Comparison) -> Vec<String> {
    let mut losses = Vec::new();
    for other in others.iter().filter(|other| other.is_healthy) {
        for setting in Setting::COMPARED {
            if own.loses_addresses(&other.settings, setting) {
                losses.push(format!("{} has another value of {}", other.node, setting.options()));
            }
        }
    }
    losses
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, from_value, json};

    use super::*;
    use vipcast_ownership_core::election::agreement::{OtherSettings, SharedSettings};
    use vipcast_settings::testing::config;

    /// The view of n1, whose settings come first.
    fn comparison(all: &[Value]) -> Comparison {
        let mut all = all.iter().map(|settings| Arc::new(from_value(settings.clone()).unwrap()));
        let own = all.next().unwrap();
        let others = (2..).zip(all).map(|(number, settings)| OtherSettings {
            node: format!("n{number}"),
            is_healthy: true,
            settings,
        });
        Comparison { own, others: others.collect() }
    }

    fn causes(all: &[Value]) -> Vec<String> {
        let all = Comparisons { control_plane: comparison(all).into(), ..Comparisons::default() };
        let mut check = AgreementCheck::new();
        let mut at = |seconds| check.check(Instant::from_boot(Duration::from_secs(seconds)), "n1", &all);
        assert_eq!([at(0), at(5)], [[], []], "a reload needs time to reach all nodes");
        at(10).into_iter().map(|finding| finding.cause.replace("differs between the nodes: ", "")).collect()
    }

    #[test]
    fn a_finding_names_the_values_and_their_nodes() {
        let vips = |vips: &[&str]| json!({"vips": vips});
        assert_eq!(causes(&[vips(&["a"]), vips(&["b"]), vips(&["a"])]), ["a (on n1, n3), b (on n2)"]);
        assert_eq!(causes(&[vips(&["a", "b"]), vips(&["a"])]), ["only a (on n2), also b (on n1)"]);
        assert_eq!(causes(&[json!({"pool": []}), json!({"pool": ["x/y"]})]), ["unset (on n1), x/y (on n2)"]);
    }

    #[test]
    fn installations_for_different_classes_are_advised_to_separate_their_leases() {
        let view = comparison(&[json!({"class": ["internal"]}), json!({"class": ["public"]})]);
        assert!(describe("n1", &view, Setting::Class).remedy.ends_with("--servicesLeaseName"));
    }

    #[test]
    fn absent_and_unknown_settings_and_equal_host_names_agree() {
        let named = |name, vip| json!({"vipNames": [name], "vips": [vip]});
        for pair in [
            [json!({"vips": ["a"]}), json!({})],
            [json!({"later": ["a"]}), json!({"later": ["b"]})],
            [named("api", "a"), named("api", "b")],
            [named("api", "a"), json!({"vips": ["a"]})],
        ] {
            assert_eq!(causes(&pair), [""; 0], "{pair:?}");
        }
        assert_eq!(causes(&[named("api", "a"), named("aip", "b")]).len(), 1);
    }

    #[test]
    fn only_a_difference_that_loses_an_address_prevents_a_drain() {
        for (key, ours, theirs, is_loss) in [
            ("mode", json!(["ARP"]), json!(["routes"]), true),
            ("mode", json!(["ARP"]), json!(["ARP", "routes"]), false),
            ("ports", json!(["443", "6443"]), json!(["6443"]), true),
            ("ports", json!(["6443"]), json!(["443", "6443"]), false),
            ("namespace", json!(["all namespaces"]), json!(["shop"]), true),
            ("namespace", json!(["shop"]), json!(["all namespaces"]), false),
            ("class", json!(["a"]), json!(["b"]), true),
            ("metallbNamespace", json!(["a"]), json!([]), true),
            ("pool", json!(["a"]), json!(["b"]), false),
        ] {
            let losses = incompatible_settings(&comparison(&[json!({key: ours}), json!({key: theirs})]));
            assert_eq!(losses.len(), usize::from(is_loss), "{key}: {ours} and {theirs}");
        }

        let mut view = comparison(&[json!({"vips": ["10.0.0.1", "10.0.0.2"]}), json!({"vips": ["10.0.0.1"]})]);
        assert_eq!(missing_vips(&view, &[[10, 0, 0, 1].into()]), [""; 0]);
        assert_eq!(missing_vips(&view, &[[10, 0, 0, 2].into()]), ["n2 lacks 10.0.0.2 in --address (address)"]);
        view.others[0].is_healthy = false;
        assert_eq!(missing_vips(&view, &[[10, 0, 0, 2].into()]), [""; 0]);
    }

    /// Other releases read this form. It has nothing that is specific to a node, and no password.
    #[test]
    fn the_published_settings_are_stable() {
        let flags = [("leaderElection", "true"), ("services", "true"), ("bgppeers", "10.0.0.2:65002:secret")];
        let config = config(&flags, &[]);
        let control_plane = json!({"mode": ["routes"], "ports": ["6443"], "vipLeases": [], "vips": ["10.88.0.40"]});
        assert_eq!(json!(SharedSettings::of_control_plane(&config)), control_plane);
        let services = json!({
            "class": ["Services without a class", "kube-vip.io/kube-vip-class"], "metallbNamespace": [], "pool": [],
            "election": ["no election"], "mode": ["routes"], "namespace": ["all namespaces"],
        });
        assert_eq!(json!(SharedSettings::of_services(&config)), services);
    }
}
