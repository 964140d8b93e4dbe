//! One snapshot of the node and its renderings: JSON, table, web page, metrics, Kubernetes Events and Node labels.

pub(crate) mod anonymous;
pub(crate) mod causes;
pub(crate) mod document;
pub(crate) mod events;
pub(crate) mod failover;
pub(crate) mod features;
pub(crate) mod findings;
pub(crate) mod history;
pub(crate) mod kube_events;
pub(crate) mod metrics;
pub(crate) mod node_labels;
pub(crate) mod page;
mod process;
pub(crate) mod report;
pub(crate) mod sent_attributes;
pub(crate) mod service_features;
pub(crate) mod settings;
pub(crate) mod snapshot;
pub(crate) mod table;
pub(crate) mod timestamps;
