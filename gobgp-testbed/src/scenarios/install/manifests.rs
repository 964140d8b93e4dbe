//! Scenario 55: runs generated and kube-vip manifests, and validates them against a real API server.

mod chart;
pub(super) mod generated;
pub(super) mod rbac;
pub(super) mod validation;
