//! Recognises the pods that run vipcast or kube-vip, and reads their options. Pure.

use serde::Deserialize;
use serde_json::Value;

use vipcast_settings::options::Spec;

/// The container and image names of the daemon.
const DAEMON_NAMES: [&str; 2] = ["kube-vip", "vipcast"];

/// A pod. Few fields are needed, and the typed object would add much code to the binary.
#[derive(Debug, Deserialize)]
pub(super) struct Pod(Value);

impl Pod {
    pub(super) const fn json(&self) -> &Value {
        &self.0
    }

    fn text(&self, pointer: &str) -> Option<&str> {
        self.0.pointer(pointer)?.as_str()
    }

    pub(super) fn name(&self) -> Option<&str> {
        self.text("/metadata/name")
    }

    /// `None` until it is scheduled.
    pub(super) fn node_name(&self) -> Option<&str> {
        self.text("/spec/nodeName")
    }

    pub(super) fn ip(&self) -> Option<&str> {
        self.text("/status/podIP")
    }

    /// The daemon's container, if this is a host-network pod that has one and has not ended.
    pub(super) fn daemon_container(&self) -> Option<Container<'_>> {
        let uses_host_network = self.0.pointer("/spec/hostNetwork") == Some(&Value::Bool(true));
        let has_ended = matches!(self.text("/status/phase"), Some("Succeeded" | "Failed"));
        if !uses_host_network || has_ended {
            return None;
        }
        items(self.0.pointer("/spec/containers")).map(Container).find(|container| container.is_daemon())
    }

    /// Whether a container has a predecessor, whose log the kubelet keeps.
    pub(super) fn has_restarted(&self) -> bool {
        let mut statuses = items(self.0.pointer("/status/containerStatuses"));
        statuses.any(|status| status.pointer("/lastState/terminated").is_some())
    }

    /// Why a container is not running, such as `CrashLoopBackOff`.
    pub(super) fn waiting_reason(&self) -> Option<&str> {
        let mut statuses = items(self.0.pointer("/status/containerStatuses"));
        statuses.find_map(|status| status.pointer("/state/waiting/reason")?.as_str())
    }
}

/// A container in the spec of a pod.
#[derive(Clone, Copy)]
pub(super) struct Container<'a>(&'a Value);

impl<'a> Container<'a> {
    pub(super) const fn json(self) -> &'a Value {
        self.0
    }

    pub(super) fn name(self) -> &'a str {
        self.text("name")
    }

    fn text(self, key: &str) -> &'a str {
        self.0.get(key).and_then(Value::as_str).unwrap_or_default()
    }

    /// Whether the container or its image has one of the daemon's names.
    fn is_daemon(self) -> bool {
        let last_segment = self.text("image").rsplit('/').next().unwrap_or_default();
        let image = last_segment.split([':', '@']).next().unwrap_or_default();
        DAEMON_NAMES.contains(&self.text("name")) || DAEMON_NAMES.contains(&image)
    }

    /// The value of an option. As in the daemon, a variable takes precedence over a flag.
    pub(super) fn option(self, spec: &Spec) -> Option<&'a str> {
        self.variable(spec).or_else(|| self.flag(spec))
    }

    fn variable(self, spec: &Spec) -> Option<&'a str> {
        for entry in items(self.0.get("env")) {
            let name = entry.get("name").and_then(Value::as_str);
            if name.is_some_and(|name| spec.variables.contains(&name)) {
                return entry.get("value")?.as_str();
            }
        }
        None
    }

    /// The value in `--flag=value` or `--flag value`.
    fn flag(self, spec: &Spec) -> Option<&'a str> {
        let flag = format!("--{}", spec.flag);
        let mut args = items(self.0.get("args")).filter_map(Value::as_str);
        match args.find(|arg| arg.starts_with(&flag))?.split_once('=') {
            Some((_, value)) => Some(value),
            None => args.next(),
        }
    }
}

/// The items of a JSON array; none if it is absent.
pub(super) fn items(list: Option<&Value>) -> impl Iterator<Item = &Value> {
    list.and_then(Value::as_array).into_iter().flatten()
}
