//! Reduces API objects to the fields that a bug report needs. Pure.
//!
//! Each function names what it keeps. Other annotations are dropped: a Node's can hold a BGP password, and kubectl
//! copies a whole object, with its password, into `last-applied-configuration`.

use std::ffi::OsString;

use k8s_openapi::api::coordination::v1::Lease;
use serde_json::{Map, Value, json};

use crate::commands::cli::args::{self, Action};
use crate::commands::cluster::pod::{Container, Pod, items};
use vipcast_settings::options::{HIDDEN, OPTIONS, without_secrets};

/// The prefixes of the annotations that vipcast reads on a Service or writes to a Lease.
const OWN_PREFIXES: [&str; 4] = ["vipcast.io/", "kube-vip.io/", "metallb.io/", "metallb.universe.tf/"];
/// The prefixes of the default names of Leases, by which those of kube-vip are recognised.
const LEASE_PREFIXES: [&str; 2] = ["plndr-", "kubevip-"];
/// The field with the key of a status page, in the JSON of a Lease's annotation.
const STATUS_KEY: &str = "statusKey";

/// The fields that are present, each under its path, such as `metadata.name`.
type Fields = Map<String, Value>;

fn pick(object: &Value, paths: &[&str]) -> Fields {
    let present = paths.iter().filter_map(|path| {
        let value = path.split('.').try_fold(object, |parent, key| parent.get(key))?;
        Some(((*path).to_owned(), value.clone()))
    });
    present.collect()
}

pub(super) fn node(node: &Value) -> Fields {
    let paths = [
        "metadata.name",
        "metadata.labels",
        "spec.podCIDRs",
        "spec.taints",
        "spec.unschedulable",
        "status.addresses",
        "status.conditions",
        "status.nodeInfo.architecture",
        "status.nodeInfo.containerRuntimeVersion",
        "status.nodeInfo.kernelVersion",
        "status.nodeInfo.kubeletVersion",
        "status.nodeInfo.osImage",
    ];
    pick(node, &paths)
}

pub(super) fn service(service: &Value) -> Fields {
    let mut fields = pick(service, &["metadata.namespace", "metadata.name", "metadata.labels", "spec", "status"]);
    fields.insert("metadata.annotations".to_owned(), own_annotations(service).into());
    fields
}

/// `None` for the Lease of another program.
pub(super) fn lease(lease: &Lease) -> Option<Fields> {
    let name = lease.metadata.name.as_deref()?;
    let lease = json!(lease);
    let mut annotations = own_annotations(&lease);
    if annotations.is_empty() && !LEASE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
        return None;
    }

    for value in annotations.values_mut() {
        if let Ok(Value::Object(mut record)) = serde_json::from_str(value.as_str().unwrap_or_default())
            && let Some(key) = record.get_mut(STATUS_KEY)
        {
            *key = HIDDEN.into();
            *value = Value::Object(record).to_string().into();
        }
    }
    let mut fields = pick(&lease, &["metadata.name", "metadata.labels", "spec"]);
    fields.insert("metadata.annotations".to_owned(), annotations.into());
    Some(fields)
}

fn own_annotations(object: &Value) -> Map<String, Value> {
    let all = object.pointer("/metadata/annotations").and_then(Value::as_object).into_iter().flatten();
    let own = all.filter(|(key, _)| OWN_PREFIXES.iter().any(|prefix| key.starts_with(prefix)));
    own.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Any of MetalLB's configuration objects.
pub(super) fn metallb(object: &Value) -> Fields {
    let mut fields = pick(object, &["metadata.name", "metadata.labels", "spec", "status"]);
    if let Some(password) = fields.get_mut("spec").and_then(|spec| spec.get_mut("password")) {
        *password = HIDDEN.into();
    }
    fields
}

pub(super) fn event(event: &Value) -> Fields {
    let paths = [
        "count",
        "involvedObject.kind",
        "involvedObject.namespace",
        "involvedObject.name",
        "lastTimestamp",
        "message",
        "reason",
        "source.host",
        "type",
    ];
    pick(event, &paths)
}

/// The time in RFC 3339, which sorts as text.
pub(super) fn event_time(event: &Value) -> Option<String> {
    Some(event.get("lastTimestamp")?.as_str()?.to_owned())
}

/// `None` unless it runs the daemon.
pub(super) fn pod(pod: &Pod) -> Option<Fields> {
    let container = pod.daemon_container()?;
    let paths = ["metadata.name", "spec.nodeName", "spec.serviceAccountName", "spec.volumes", "status.phase"];
    let mut fields = pick(pod.json(), &paths);
    fields.extend(pick(container.json(), &["image", "resources", "securityContext", "volumeMounts"]));
    fields.insert("flags".to_owned(), flags(container).map_or(HIDDEN.into(), Value::from));
    fields.insert("env".to_owned(), items(container.json().get("env")).map(variable).collect());

    // The message of a terminated container is the end of its log.
    let paths = [
        "name",
        "ready",
        "restartCount",
        "state.running.startedAt",
        "state.waiting.reason",
        "lastState.terminated.exitCode",
        "lastState.terminated.finishedAt",
        "lastState.terminated.reason",
    ];
    let states = items(pod.json().pointer("/status/containerStatuses")).map(|state| pick(state, &paths));
    fields.insert("status.containerStatuses".to_owned(), states.collect());
    Some(fields)
}

/// The daemon's flags. `None` if its command line does not parse, because any word may then be a password.
fn flags(container: Container<'_>) -> Option<Vec<String>> {
    // The first word of `command` is the program.
    let command = items(container.json().get("command")).skip(1);
    let words = command.chain(items(container.json().get("args"))).filter_map(Value::as_str);
    let Ok(Action::Run(daemon)) = args::parse(["vipcast"].into_iter().chain(words).map(OsString::from)) else {
        return None;
    };
    Some(daemon.flags.iter().map(|(spec, text)| format!("--{}={}", spec.flag, without_secrets(spec, text))).collect())
}

/// An entry of `env`. A variable that is no option may be a secret of a hook, or a misspelled password.
fn variable(entry: &Value) -> Fields {
    let mut fields = pick(entry, &["name", "valueFrom"]);
    if let Some(text) = entry.get("value").and_then(Value::as_str) {
        let name = entry.get("name").and_then(Value::as_str).unwrap_or_default();
        let spec = OPTIONS.iter().find(|spec| spec.variables.contains(&name));
        let value = spec.map_or_else(|| HIDDEN.to_owned(), |spec| without_secrets(spec, text));
        fields.insert("value".to_owned(), value.into());
    }
    fields
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

    fn pod_with(container: Value) -> Value {
        let state = json!({"restartCount": 3, "lastState": {"terminated": {"exitCode": 1, "message": "s3"}}});
        let object = json!({
            "metadata": {"name": "p", "annotations": {LAST_APPLIED: "s3"}},
            "spec": {"hostNetwork": true, "containers": [{"name": "sidecar", "args": ["s3"]}, container]},
            "status": {"containerStatuses": [state]},
        });
        pod(&from_value(object).unwrap()).unwrap().into()
    }

    #[test]
    fn a_pod_keeps_its_options_and_references_but_no_secret() {
        let reference = json!({"name": "bgp_peerpass", "valueFrom": {"secretKeyRef": {"name": "bgp", "key": "a"}}});
        let container = json!({
            "name": "kube-vip",
            "command": ["/kube-vip", "manager"],
            "args": ["--bgp", "--peerPass", "s3", "s3", "--packetKey=s3"],
            "env": [{"name": "bgp_peers", "value": "10.0.0.1:1:s3"}, {"name": "TOKEN", "value": "s3"}, reference],
        });
        let expected = json!({
            "metadata.name": "p",
            "flags": ["--metalKey=(hidden)", "--bgp=true", "--peerPass=(hidden)"],
            "env": [{"name": "bgp_peers", "value": "10.0.0.1:1:(hidden)"}, {"name": "TOKEN", "value": HIDDEN}, reference],
            "status.containerStatuses": [{"restartCount": 3, "lastState.terminated.exitCode": 1}],
        });
        assert_eq!(pod_with(container), expected);
    }

    #[test]
    fn a_command_line_that_does_not_parse_is_hidden() {
        for (command, args) in [
            (json!([]), json!(["manager", "--peerpass", "s3"])),
            (json!(["sh", "-c"]), json!(["/kube-vip manager --peerPass s3"])),
        ] {
            let pod = pod_with(json!({"name": "kube-vip", "command": command, "args": args}));
            assert_eq!(pod["flags"], HIDDEN, "{pod}");
        }
    }

    #[test]
    fn other_objects_lose_their_passwords_and_foreign_annotations() {
        let annotations = json!({LAST_APPLIED: "s3", "metal.test/bgp-pass": "s3", "kube-vip.io/egress": "true"});
        let metadata = json!({"name": "a", "annotations": annotations, "managedFields": ["s3"]});
        let peer = json!({"metadata": metadata, "spec": {"myASN": 1, "password": "s3"}});
        let expected = json!({"metadata.name": "a", "spec": {"myASN": 1, "password": HIDDEN}});
        assert_eq!(Value::from(metallb(&peer)), expected);

        let object = json!({"metadata": metadata});
        assert_eq!(Value::from(node(&object)), json!({"metadata.name": "a"}));
        let expected = json!({"metadata.name": "a", "metadata.annotations": {"kube-vip.io/egress": "true"}});
        assert_eq!(Value::from(service(&object)), expected);
    }

    #[test]
    fn a_lease_loses_its_status_key() {
        let reduce = |metadata: Value| lease(&from_value(json!({"metadata": metadata})).unwrap()).map(Value::from);
        let record = json!({"routers": ["10.0.0.1"], "statusKey": {"node": "n1", "port": 2113, "key": "53"}});
        let reduced = reduce(json!({"name": "a", "annotations": {"vipcast.io/reserved": record.to_string()}}));
        let annotations = json!({"vipcast.io/reserved": r#"{"routers":["10.0.0.1"],"statusKey":"(hidden)"}"#});
        assert_eq!(reduced, Some(json!({"metadata.name": "a", "metadata.annotations": annotations})));

        assert!(reduce(json!({"name": "plndr-cp-lock"})).is_some());
        assert_eq!(reduce(json!({"name": "kube-scheduler"})), None);
    }
}
