//! Types and utilities that all areas share: addresses, grants, time, channels and tasks.

pub(crate) mod annotations;
pub(crate) mod backoff;
#[cfg(test)]
#[cfg(feature = "daemon")]
pub(crate) mod captured_log;
#[cfg(feature = "daemon")]
pub(crate) mod clock;
#[cfg(feature = "daemon")]
pub(crate) mod files;
#[cfg_attr(not(feature = "daemon"), allow(dead_code, reason = "only the daemon runs checks"))]
pub(crate) mod findings;
pub(crate) mod ip_version;
#[cfg_attr(not(feature = "daemon"), allow(dead_code, reason = "only the daemon follows changes"))]
pub(crate) mod keyed;
pub(crate) mod labels;
#[cfg(feature = "daemon")]
pub(crate) mod memory;
pub(crate) mod message;
#[cfg(feature = "daemon")]
pub(crate) mod observed;
pub(crate) mod peer;
#[cfg(feature = "daemon")]
pub(crate) mod provider;
#[cfg(feature = "daemon")]
pub(crate) mod publish;
#[cfg(feature = "daemon")]
pub(crate) mod sandbox;
#[cfg(feature = "daemon")]
pub(crate) mod schedule;
#[cfg(feature = "daemon")]
pub(crate) mod tasks;
pub(crate) mod text;
pub(crate) mod time;
#[cfg_attr(not(feature = "daemon"), allow(dead_code, unused_imports, reason = "only the daemon places and announces"))]
pub(crate) mod vip;
