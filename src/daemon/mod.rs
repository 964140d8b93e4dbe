//! The running process: wiring, reload, shutdown, checks, status, hooks and the load balancer.

pub(crate) mod app;
pub(crate) mod balance;
pub(crate) mod checks;
pub(crate) mod control;
pub(crate) mod endpoint;
pub(crate) mod hooks;
pub(crate) mod http;
pub(crate) mod reload;
pub(crate) mod shutdown;
pub(crate) mod status;
pub(crate) mod telemetry;
#[cfg(test)]
pub(crate) mod testing;
