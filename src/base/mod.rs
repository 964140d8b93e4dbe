//! Types and utilities that all areas share: addresses, grants, time, channels and tasks.

pub(crate) mod backoff;
#[cfg(feature = "daemon")]
pub(crate) mod clock;
#[cfg(feature = "daemon")]
pub(crate) mod files;
#[cfg(feature = "daemon")]
pub(crate) mod memory;
#[cfg(feature = "daemon")]
pub(crate) mod observed;
pub(crate) mod peer;
#[cfg(feature = "daemon")]
pub(crate) mod publish;
#[cfg(feature = "daemon")]
pub(crate) mod tasks;
pub(crate) mod text;
pub(crate) mod time;
pub(crate) mod vip;
