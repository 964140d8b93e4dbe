//! The running process: wiring, reload, shutdown, checks, status, hooks and the load balancer.

#[cfg(feature = "daemon")]
pub(crate) mod app;
#[cfg(feature = "daemon")]
pub(crate) mod balance;
#[cfg(feature = "daemon")]
pub(crate) mod checks;
pub(crate) mod control;
#[cfg(feature = "daemon")]
pub(crate) mod hooks;
#[cfg(feature = "daemon")]
pub(crate) mod http;
#[cfg(feature = "daemon")]
pub(crate) mod reload;
#[cfg(feature = "daemon")]
pub(crate) mod shutdown;
pub(crate) mod status;
#[cfg(feature = "daemon")]
pub(crate) mod telemetry;
