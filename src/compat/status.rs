//! One snapshot of the node and its renderings.
//!
//! Preserves the released `vipcast::status`. It converts the released document to the daemon's `NodeStatus`, which
//! `daemon::status` renders.

pub mod document;

/// A ring buffer of recent events.
pub mod events {
    pub use crate::daemon::status::events::{CAPACITY as KEPT, Event, EventKind as Kind, Events};
}

/// The status of optional features.
pub mod extras {
    use crate::daemon::status::document::NodeStatus;
    use crate::daemon::status::features::{Hooks, Priority};
    use crate::daemon::status::service_features::ServiceFeatures;

    /// The status of optional features.
    #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
    pub struct Extras {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        priority: Option<Priority>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        hooks: Option<Hooks>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pool: Option<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        standby: Vec<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        service_features: Option<ServiceFeatures>,
    }

    impl Extras {
        #[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the control server needs it"))]
        pub(crate) fn add_to(self, status: NodeStatus) -> NodeStatus {
            let Self { priority, hooks, pool, standby, service_features } = self;
            NodeStatus { priority, hooks, pool, standby, service_features, ..status }
        }
    }
}

/// The `failover` object of the status.
pub mod failover {
    pub use crate::daemon::status::failover::{Detection, Failover};
}

/// Renders the status as Prometheus metrics.
#[cfg(feature = "daemon")]
pub mod metrics {
    use super::document::Status;
    use crate::daemon::status::metrics;

    /// Renders the Prometheus text format.
    #[must_use]
    pub fn render(status: &Status) -> String {
        metrics::render(&status.to_document())
    }
}

/// Renders the status as a self-contained web page that refreshes without JavaScript.
#[cfg(feature = "daemon")]
pub mod page {
    use super::document::Status;
    use crate::base::findings::{Code, Finding, Kind};
    use crate::daemon::status::document::NodeStatus;
    use crate::daemon::status::page;

    /// Renders the HTML page.
    #[must_use]
    pub fn render(status: &Status) -> String {
        let status = status.to_document();
        page::render(&NodeStatus { findings: findings(&status), ..status })
    }

    /// The released type has no findings, so these stand for the problems that its headline showed.
    fn findings(status: &NodeStatus) -> Vec<Finding> {
        let mut problems = Vec::new();
        for vip in status.vips.iter().filter(|vip| vip.wanted) {
            problems
                .extend(vip.why_not.clone().map(|cause| ("address_problem", Kind::Address.named(&vip.address), cause)));
        }
        problems.extend(status.unready_reason().map(|cause| ("node_unhealthy", Kind::Node.named(&status.node), cause)));
        if let Some(lease) = &status.leadership
            && lease.holder.is_none()
            && !status.drain.drained
        {
            problems.push(("lease_vacant", Kind::Lease.named(&lease.lease), "has no known holder".to_owned()));
        }
        let remedy = "run `vipcast status` on the node";
        problems
            .into_iter()
            .map(|(code, object, cause)| Finding::error(Code::new(code), object, cause, remedy))
            .collect()
    }
}

/// Renders the status as text, wrapped at 100 columns.
pub mod table {
    use super::document::Status;
    use crate::daemon::status::table;

    /// Renders the output of `vipcast status`.
    #[must_use]
    pub fn render(status: &Status) -> String {
        table::render(&status.to_document())
    }
}

/// Wall-clock timestamps, for display only.
pub mod timestamps {
    pub use crate::daemon::status::timestamps::{Moment, Utc};
}
