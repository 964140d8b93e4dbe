//! Watches the API and this host, and feeds the changes to reconciliation.

pub(crate) mod follow;
pub(super) mod host;
mod metrics;
pub mod reservations;
