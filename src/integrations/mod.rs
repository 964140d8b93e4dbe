//! Clients of other systems: the Kubernetes API, the providers of run-time settings and the operator's commands.

#[cfg(feature = "daemon")]
pub(crate) mod children;
#[cfg(feature = "daemon")]
pub(crate) mod command;
#[cfg(feature = "daemon")]
pub(crate) mod failure;
#[cfg(feature = "daemon")]
pub(crate) mod hedge;
#[cfg(feature = "daemon")]
pub(crate) mod http;
#[cfg(feature = "daemon")]
pub(crate) mod kube;
pub(crate) mod provider;
