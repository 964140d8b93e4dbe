//! The status of optional features. Each is omitted from the JSON document while it is off. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::service_features::ServiceFeatures;

/// The number of failing hooks that the text and the web page list.
const MAX_SHOWN: usize = 5;

/// The status of optional features.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Extras {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) priority: Option<Priority>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hooks: Option<Hooks>,
    /// The ConfigMap with the address pools, as `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pool: Option<String>,
    /// The VIPs for which this node advertises standby routes, without owning them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) standby: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) service_features: Option<ServiceFeatures>,
}

/// This node's priority for the control-plane VIP.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Priority {
    pub(crate) value: u8,
    /// `null` if this node does not ask for fail-back.
    pub(crate) failback_delay_seconds: Option<u64>,
    /// The handover that this node, as the leader, is about to make.
    pub(crate) failback: Option<Failback>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Failback {
    pub(crate) to: String,
    pub(crate) seconds_left: f64,
}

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

impl Extras {
    /// The lines for the text and the web page, each with its label.
    pub(crate) fn describe(&self) -> Vec<(&'static str, String)> {
        let mut lines = Vec::new();
        if let Some(Priority { value, failback_delay_seconds: delay, failback }) = &self.priority {
            let delay = delay.map_or("no fail-back".to_owned(), |seconds| format!("fail-back after {seconds} s"));
            lines.push(("rank", format!("priority {value}, {delay}")));
            let pending = |it: &Failback| format!("failing back to {} in {:.0} s", it.to, it.seconds_left);
            lines.extend(failback.as_ref().map(|failback| ("", pending(failback))));
        }
        if let Some(Hooks { targets, attempts, pending, failing }) = &self.hooks {
            let count = |result| attempts.values().filter_map(|counts| counts.get(result)).sum::<u64>();
            lines.push((
                "hooks",
                format!("{} succeeded, {} failed, {pending} pending", count("success"), count("failure")),
            ));
            lines.extend(targets.iter().map(|(event, target)| ("", format!("on {event}: {target}"))));
            lines.extend(failing.iter().take(MAX_SHOWN).map(|hook| ("", hook.describe())));
            let more = failing.len().saturating_sub(MAX_SHOWN);
            lines.extend((more > 0).then(|| ("", format!("{more} more are failing; use --json for all"))));
        }
        lines.extend(self.service_features.iter().flat_map(ServiceFeatures::describe));
        lines
    }
}

#[cfg(feature = "daemon")]
mod summary {
    use super::{Failback, FailingHook, Hooks, Priority};
    use crate::base::time::Instant;
    use crate::daemon::hooks::{Event, Outcome, Progress};
    use crate::daemon::status::document::seconds;
    use crate::ownership::election::groups::Elections;
    use crate::settings;

    impl Priority {
        /// `None` if this node has the default priority and is not about to fail back.
        pub(crate) fn new(own: settings::Priority, elections: &Elections, now: Instant) -> Option<Self> {
            let next = elections.all.values().filter_map(|election| election.failback.as_ref()).min_by_key(|it| it.at);
            let failback =
                next.map(|it| Failback { to: it.to.node.clone(), seconds_left: seconds(it.at.saturating_since(now)) });
            let failback_delay_seconds = own.failback.map(|delay| delay.as_secs());
            let is_in_use = own != settings::Priority::default() || failback.is_some();
            is_in_use.then_some(Self { value: own.value, failback_delay_seconds, failback })
        }
    }

    impl Hooks {
        pub(crate) fn new(hooks: &settings::hooks::Hooks, progress: &Progress) -> Self {
            let mut status = Self { pending: progress.pending, ..Self::default() };
            for (event, hook) in Event::ALL.into_iter().filter_map(|event| Some((event, event.hook(hooks)?))) {
                let count = |it: Outcome| (it.name().to_owned(), progress.attempts.get(&(event, it)).map_or(0, |n| *n));
                status.targets.insert(event.name().to_owned(), hook.to_string());
                status.attempts.insert(event.name().to_owned(), Outcome::ALL.map(count).into());
            }
            status.failing.extend(progress.failing.iter().map(|it| FailingHook {
                address: it.vip.address().to_string(),
                event: it.event.name().to_owned(),
                attempts: it.attempts,
                reason: it.reason.clone(),
                will_retry: it.will_retry,
            }));
            status
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn example() -> Extras {
        let failing =
            r#"{"address":"10.0.0.9","event":"gain","attempts":2,"reason":"HTTP 423 Locked","will_retry":true}"#;
        serde_json::from_str(&format!(
            r#"{{"priority":{{"value":150,"failback_delay_seconds":30,"failback":{{"to":"n1","seconds_left":11.9}}}},
                "hooks":{{"targets":{{"gain":"POST https://api.example"}},"attempts":{{"gain":{{"failure":2}}}},
                "pending":1,"failing":[{failing}]}},
                "service_features":{{"vlans":["eth0.100"],"conntrack_entries_deleted":3,"problems":["a/web: no module"],
                "egress":[{{"service":"a/web","address":"10.0.0.80","owner":"n2","state":"forwarded","pods":1}}]}}}}"#
        ))
        .unwrap()
    }

    #[test]
    fn features_are_described_only_while_they_are_on() {
        let lines: Vec<String> = example().describe().iter().map(|(name, text)| format!("{name}|{text}")).collect();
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
        assert_eq!(Extras::default().describe(), []);
        assert_eq!(serde_json::to_string(&Extras::default()).unwrap(), "{}");
    }
}
