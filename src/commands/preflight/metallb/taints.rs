//! Finds the taints that MetalLB's speakers tolerate, and that may keep vipcast off their nodes. Performs no I/O.

use k8s_openapi::api::core::v1::{Taint, Toleration};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::migration::Present;
use crate::commands::preflight::Check;
use vipcast_controller::metallb::Object;
use vipcast_settings::options::{CONFIG_FILE, METALLB_NAMESPACE};

/// Selects the DaemonSets of the generated manifests and of the chart.
pub(super) const DAEMON_SETS: &str =
    "/apis/apps/v1/daemonsets?labelSelector=app.kubernetes.io%2Fname+in+%28kube-vip-ds%2Cvipcast-services%29";

/// Kubernetes adds the tolerations for these taints to the pods of every DaemonSet.
const BUILT_IN_PREFIX: &str = "node.kubernetes.io/";

/// Whether the pods may read MetalLB's objects. A DaemonSet for the control plane has the same name and label.
fn may_replace_speakers(daemon_set: &Object) -> bool {
    let containers: Vec<Value> = list_at(&daemon_set.spec, "/template/spec/containers");
    containers.iter().any(|container| {
        let arguments: Vec<String> = list_at(container, "/args");
        let variables: Vec<Value> = list_at(container, "/env");
        [&METALLB_NAMESPACE, &CONFIG_FILE].into_iter().any(|spec| {
            let flag = format!("--{}", spec.flag);
            let mut names = variables.iter().filter_map(|variable| variable.get("name")?.as_str());
            names.any(|name| spec.variables.contains(&name)) || arguments.iter().any(|text| text.starts_with(&flag))
        })
    })
}

/// A check for each node that has a speaker and a taint, unless one of vipcast's `daemon_sets` tolerates its taints.
pub(super) fn check(nodes: &[Object], daemon_sets: &[Object], present: &Present) -> Vec<Check> {
    let daemon_sets: Vec<&Object> = daemon_sets.iter().filter(|set| may_replace_speakers(set)).collect();
    let mut checks = Vec::new();
    for node in nodes.iter().filter(|node| present.has_speaker(node.name())) {
        let mut taints: Vec<Taint> = list_at(&node.spec, "/taints");
        taints.retain(|taint| taint.effect != "PreferNoSchedule" && !taint.key.starts_with(BUILT_IN_PREFIX));
        let Some(first) = taints.first() else { continue };
        let subject = format!("node {}", node.name());
        if daemon_sets.is_empty() {
            let finding = format!(
                "vipcast has to tolerate the taint {}, as the speaker does; the generated DaemonSet and the chart's \
                 default values do",
                describe(first)
            );
            checks.push(Check::pass(subject, finding));
            continue;
        }

        let obstacles = daemon_sets.iter().map(|set| Some((set.name(), untolerated(set, &taints)?)));
        let obstacles: Option<Vec<_>> = obstacles.collect();
        let Some(&[(name, taint), ..]) = obstacles.as_deref() else { continue };
        let finding = format!(
            "a speaker runs here, but the DaemonSet {name} does not tolerate the taint {}, so the node would announce \
             nothing",
            describe(taint)
        );
        let check = if present.announces_from(node.name()) { Check::fail } else { Check::warning };
        checks.push(check(subject, finding).remedy("add the toleration, or generate the DaemonSet again"));
    }
    checks
}

fn untolerated<'a>(daemon_set: &Object, taints: &'a [Taint]) -> Option<&'a Taint> {
    let tolerations: Vec<Toleration> = list_at(&daemon_set.spec, "/template/spec/tolerations");
    taints.iter().find(|taint| !tolerations.iter().any(|toleration| tolerates(toleration, taint)))
}

/// An empty key or effect matches every taint.
fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let Toleration { key, effect, operator, value, .. } = toleration;
    let matches = |own: &Option<String>, text: &str| own.as_deref().is_none_or(|own| own.is_empty() || own == text);
    let has_value = operator.as_deref() == Some("Exists")
        || value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default();
    matches(key, &taint.key) && matches(effect, &taint.effect) && has_value
}

fn describe(taint: &Taint) -> String {
    format!("{}:{}", taint.key, taint.effect)
}

fn list_at<T: DeserializeOwned>(spec: &Value, pointer: &str) -> Vec<T> {
    spec.pointer(pointer).and_then(|list| serde_json::from_value(list.clone()).ok()).unwrap_or_default()
}
