//! Types and utilities that all areas share: addresses, grants, time, channels and tasks.

pub(crate) mod annotations;
pub(crate) mod backoff;
pub(crate) mod call;
#[cfg(test)]
pub(crate) mod captured_log;
pub(crate) mod clock;
pub(crate) mod files;
pub(crate) mod findings;
pub(crate) mod inventory;
pub(crate) mod ip_version;
pub(crate) mod keyed;
pub(crate) mod labels;
pub(crate) mod memory;
pub(crate) mod message;
pub(crate) mod observed;
pub(crate) mod peer;
pub(crate) mod provider;
pub(crate) mod publish;
pub(crate) mod publisher;
pub(crate) mod sandbox;
pub(crate) mod schedule;
pub(crate) mod tasks;
pub(crate) mod text;
pub(crate) mod time;
pub(crate) mod vip;
