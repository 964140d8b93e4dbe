//! Clients of other systems: the Kubernetes API, the providers of run-time settings and the operator's commands.
//!
//! It chooses servers, repeats requests and follows objects. It does not decide what to write.

pub mod children;
pub mod command;
pub mod failure;
pub mod hedge;
pub mod http;
pub mod kube;
pub mod provider;
