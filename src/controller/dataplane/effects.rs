//! What egress, conntrack flushes and VLANs have done on this node, for the status, the log and Events.
//!
//! Each of these features has a task that changes the kernel. The tasks publish one [`Effects`] value between them,
//! each through its own [`Reporter`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::findings::FEATURE_FAILED;
use crate::request::needs::ServiceRef;
use crate::writer::enqueue;
use vipcast_base::findings::{Finding, Findings, Kind, Severity};
use vipcast_base::message::Message;
use vipcast_base::vip::ObjectName;
use vipcast_host::net::StepError;
use vipcast_integrations::kube::events::{Notice, Subject};
use vipcast_ownership_core::placement::plan::Node;
use vipcast_runtime::publish;

/// The delay before a failed kernel change is retried.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// The state of these features on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    pub egress: Vec<EgressState>,
    /// The requested VLAN interfaces that this node has.
    pub vlans: Vec<String>,
    /// The number of conntrack entries deleted since startup.
    pub flushed: u64,
    pub connections: OpenConnections,
    /// The current problems of each feature, as lines for the status.
    pub problems: BTreeMap<Feature, Vec<String>>,
}

/// The connections that have outlasted a move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenConnections {
    /// Their number on this node, for each address that has left it.
    pub carried: BTreeMap<IpAddr, usize>,
    /// The nodes to which this one forwards those of each address.
    pub forwarded: BTreeMap<IpAddr, Vec<Node>>,
    /// Whether other nodes may forward to this one.
    pub is_carrier: bool,
    /// Whether this node may have connections that `carried` does not show yet.
    pub is_uncounted: bool,
    /// The Services of the `carried` connections, each with the end of its limit as a Unix time.
    pub deadlines: BTreeMap<ObjectName, Duration>,
}

/// One address of an egress Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EgressState {
    pub service: ObjectName,
    /// `None` while the Service has no address of this family.
    pub address: Option<IpAddr>,
    /// The node that announces the address.
    pub owner: Option<String>,
    pub treatment: Treatment,
    /// The number of pods whose connections this node handles.
    pub pods: usize,
}

/// What this node does with the connections of a Service's pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// They leave from this node with the Service's address.
    Translated,
    /// They are sent through the tunnel to the owner.
    Forwarded,
    /// They are sent into the tunnel, but the owner does not answer.
    Blocked,
    /// They are dropped, because they must not leave with another address than the Service's.
    Dropped,
    /// They leave as the CNI plugin decides.
    Untranslated,
}

impl Treatment {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Translated => "translated",
            Self::Forwarded => "forwarded",
            Self::Blocked => "blocked",
            Self::Dropped => "dropped",
            Self::Untranslated => "untranslated",
        }
    }
}

/// A feature that changes the kernel on behalf of Services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    Egress,
    Flush,
    Vlan,
}

/// Something that a feature cannot do on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Problem {
    /// The Service that gets an Event.
    pub(super) service: Option<ServiceRef>,
    pub(super) text: Message,
}

impl Problem {
    pub(super) fn failure(service: &ServiceRef, error: &StepError) -> Self {
        Self { service: Some(service.clone()), text: error.message().prefixed("failed to ") }
    }

    fn finding(&self, node: &str) -> Finding {
        let object = match &self.service {
            Some(service) => Kind::Service.named(&service.name),
            None => Kind::Node.named(node),
        };
        let message = self.text.clone().prefixed(format!("node {node}: "));
        message.into_finding(Severity::Warning, FEATURE_FAILED, object, "run vipcast check on that node")
    }

    fn status_line(&self) -> String {
        match &self.service {
            Some(service) => format!("{}: {}", service.name, self.text),
            None => self.text.to_string(),
        }
    }
}

/// Publishes one task's part of the effects.
#[derive(Clone, Debug)]
pub(crate) struct Reporter {
    node: String,
    effects: publish::Sender<Effects>,
    notices: mpsc::Sender<Notice>,
    findings: publish::Sender<Findings>,
    /// The current problems, which are not logged again.
    reported: Vec<Problem>,
}

impl Reporter {
    pub(crate) const fn new(
        node: String,
        effects: publish::Sender<Effects>,
        notices: mpsc::Sender<Notice>,
        findings: publish::Sender<Findings>,
    ) -> Self {
        Self { node, effects, notices, findings, reported: Vec::new() }
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Effects)) {
        self.effects.update(change);
    }

    /// Logs and counts deleted conntrack entries.
    pub(super) fn record_flush(&self, count: usize) {
        if count > 0 {
            tracing::info!(count, event = "conntrack_flushed", "deleted stale conntrack entries");
            self.update(|effects| effects.flushed += count as u64);
        }
    }

    /// Replaces the problems of a feature. A new one is logged and recorded as an Event.
    pub(super) fn set_problems(&mut self, feature: Feature, problems: Vec<Problem>) {
        if problems == self.reported {
            return;
        }
        for Problem { service, text } in problems.iter().filter(|problem| !self.reported.contains(problem)) {
            let name = service.as_ref().map(|service| service.name.to_string());
            tracing::warn!(service = name, event = "service_node_problem", "{text}");
            if let Some(ServiceRef { name, uid }) = service {
                let (namespace, name) = name.parts();
                let subject = Subject::service(namespace, name, uid);
                let text = format!("node {}: {text}", self.node);
                // The Event is dropped if the queue is full.
                enqueue(&self.notices, Notice::warning(subject, "NodeProblem", text));
            }
        }

        let lines = problems.iter().map(Problem::status_line).collect();
        self.update(|effects| {
            effects.problems.insert(feature, lines);
        });
        self.findings.update(|list| {
            for problem in &self.reported {
                list.remove(&problem.finding(&self.node));
            }
            list.extend(problems.iter().map(|problem| problem.finding(&self.node)));
        });
        self.reported = problems;
    }
}
