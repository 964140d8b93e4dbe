//! One snapshot of the node and its renderings: JSON, table, web page, metrics, Kubernetes Events and Node labels.

#[cfg(feature = "daemon")]
pub(crate) mod anonymous;
pub(crate) mod causes;
pub(crate) mod document;
pub(crate) mod events;
pub(crate) mod failover;
pub(crate) mod features;
#[cfg(feature = "daemon")]
pub(crate) mod findings;
#[cfg(feature = "daemon")]
pub(crate) mod history;
#[cfg(feature = "daemon")]
pub(crate) mod kube_events;
#[cfg(feature = "daemon")]
pub(crate) mod metrics;
#[cfg(feature = "daemon")]
pub(crate) mod node_labels;
#[cfg(feature = "daemon")]
pub(crate) mod page;
#[cfg(feature = "daemon")]
mod process;
#[cfg(feature = "daemon")]
pub(crate) mod report;
mod sent_attributes;
pub(crate) mod service_features;
#[cfg(feature = "daemon")]
pub(crate) mod snapshot;
pub(crate) mod table;
pub(crate) mod timestamps;
