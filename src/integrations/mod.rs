//! Clients of other systems: the Kubernetes API, the providers of run-time settings and the operator's commands.

pub(crate) mod children;
pub(crate) mod command;
pub(crate) mod failure;
pub(crate) mod hedge;
pub(crate) mod http;
pub(crate) mod kube;
pub(crate) mod provider;
