//! Clients of other systems: the Kubernetes API and the providers of run-time settings.

#[cfg(feature = "daemon")]
pub(crate) mod hedge;
#[cfg(feature = "daemon")]
pub(crate) mod http;
#[cfg(feature = "daemon")]
pub(crate) mod kube;
pub(crate) mod provider;
