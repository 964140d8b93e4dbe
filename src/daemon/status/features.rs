//! The status of the optional features, and their description for the text and the web page. Pure.
//!
//! The node priority and the hooks are defined here, and the features of Services in `service_features`.

mod build;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::document::NodeStatus;

/// The number of failing hooks that the text and the web page list.
const MAX_SHOWN: usize = 5;

/// This node's priority for the control-plane VIP.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Priority {
    pub(crate) value: u8,
    /// `null` if this node does not ask for fail-back.
    pub(crate) failback_delay_seconds: Option<u64>,
    /// The handover that this node, as the leader, is about to make.
    pub(crate) failback: Option<Failback>,
}

/// A pending handover to a node with a higher priority.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Failback {
    pub(crate) to: String,
    pub(crate) seconds_left: f64,
}

/// The commands or HTTP calls that run when this node gains or loses a VIP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hooks {
    /// The program, or the method and the server, by event.
    pub(crate) targets: BTreeMap<String, String>,
    /// The number of attempts since startup, by event and result.
    pub(crate) attempts: BTreeMap<String, BTreeMap<String, u64>>,
    /// The number of hooks that are running or waiting.
    pub(crate) pending: usize,
    pub(crate) failing: Vec<FailingHook>,
}

/// A hook whose last attempt failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailingHook {
    pub(crate) address: String,
    pub(crate) event: String,
    pub(crate) attempts: u32,
    pub(crate) reason: String,
    pub(crate) will_retry: bool,
}

impl FailingHook {
    pub(crate) fn describe(&self) -> String {
        let Self { address, event, attempts, reason, will_retry } = self;
        let next = if *will_retry { "retrying" } else { "no retries left" };
        format!("{event} hook for {address} failed (attempt {attempts}, {next}): {reason}")
    }
}

/// The label of a line that continues the previous one.
pub(super) const CONTINUATION: &str = "";

/// A label, which is empty on a continuation line, and its text.
pub(crate) type LabelledLine = (&'static str, String);

/// Describes the optional features that are on, for the text and the web page.
pub(super) fn describe(status: &NodeStatus) -> Vec<LabelledLine> {
    let mut lines = Vec::new();
    if status.ignores_services && !status.vips.is_empty() {
        // Only the view of the cluster knows whether another process serves the Services.
        let text = "the control plane only; `vipcast status --cluster` shows the Services";
        lines.push(("serves", text.to_owned()));
    }
    if let Some(priority) = &status.priority {
        lines.extend(priority.describe());
    }
    if let Some(hooks) = &status.hooks {
        lines.extend(hooks.describe());
    }
    if let Some(features) = &status.service_features {
        lines.extend(features.describe());
    }
    lines
}

impl Priority {
    fn describe(&self) -> Vec<LabelledLine> {
        let delay = match self.failback_delay_seconds {
            Some(seconds) => format!("fail-back after {seconds} s"),
            None => "no fail-back".to_owned(),
        };
        // The label is not "priority", which would leave no space before the text.
        let mut lines = vec![("rank", format!("priority {}, {delay}", self.value))];
        if let Some(Failback { to, seconds_left }) = &self.failback {
            lines.push((CONTINUATION, format!("failing back to {to} in {seconds_left:.0} s")));
        }
        lines
    }
}

impl Hooks {
    fn describe(&self) -> Vec<LabelledLine> {
        let succeeded = self.attempts_with("success");
        let failed = self.attempts_with("failure");
        let mut lines = vec![("hooks", format!("{succeeded} succeeded, {failed} failed, {} pending", self.pending))];
        lines.extend(self.targets.iter().map(|(event, target)| (CONTINUATION, format!("on {event}: {target}"))));
        lines.extend(self.failing.iter().take(MAX_SHOWN).map(|hook| (CONTINUATION, hook.describe())));

        let hidden = self.failing.len().saturating_sub(MAX_SHOWN);
        if hidden > 0 {
            lines.push((CONTINUATION, format!("{hidden} more are failing; use --json for all")));
        }
        lines
    }

    fn attempts_with(&self, result: &str) -> u64 {
        self.attempts.values().filter_map(|counts| counts.get(result)).sum()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Map, Value};

    use super::*;
    use crate::daemon::status::document;

    /// The example document with the optional features on.
    pub(crate) fn example() -> NodeStatus {
        let failing =
            r#"{"address":"10.0.0.9","event":"gain","attempts":2,"reason":"HTTP 423 Locked","will_retry":true}"#;
        let features: Map<String, Value> = serde_json::from_str(&format!(
            r#"{{"priority":{{"value":150,"failback_delay_seconds":30,"failback":{{"to":"n1","seconds_left":11.9}}}},
                "hooks":{{"targets":{{"gain":"POST https://api.example"}},"attempts":{{"gain":{{"failure":2}}}},
                "pending":1,"failing":[{failing}]}},
                "service_features":{{"vlans":["eth0.100"],"conntrack_entries_deleted":3,"problems":["a/web: no module"],
                "egress":[{{"service":"a/web","address":"10.0.0.80","owner":"n2","state":"forwarded","pods":1}}]}}}}"#
        ))
        .unwrap();
        let mut status = serde_json::to_value(document::tests::example()).unwrap();
        status.as_object_mut().unwrap().extend(features);
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn features_are_described_only_while_they_are_on() {
        let lines: Vec<String> = describe(&example()).iter().map(|(name, text)| format!("{name}|{text}")).collect();
        let expected = [
            "rank|priority 150, fail-back after 30 s",
            "|failing back to n1 in 12 s",
            "hooks|0 succeeded, 2 failed, 1 pending",
            "|on gain: POST https://api.example",
            "|gain hook for 10.0.0.9 failed (attempt 2, retrying): HTTP 423 Locked",
            "egress|a/web as 10.0.0.80, owner n2: 1 pod forwarded",
            "VLANs|eth0.100",
            "flush|conntrack entries deleted: 3",
            "issues|a/web: no module",
        ];
        assert_eq!(lines, expected);
        assert_eq!(describe(&document::tests::example()), []);
        let json = serde_json::to_string(&NodeStatus::default()).unwrap();
        assert!(json.ends_with(r#""netlink_failures":0}"#), "{json}");
    }
}
