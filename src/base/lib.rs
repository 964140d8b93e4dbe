//! The types that all crates share: addresses, claims, grants, findings, time, and maps that share storage.
//!
//! It reads no clock and has no channel; those are in `vipcast-runtime`. Pure.

pub mod annotations;
pub mod backoff;
pub mod call;
pub mod findings;
pub mod inventory;
pub mod ip_version;
pub mod keyed;
pub mod labels;
pub mod message;
pub mod observed;
pub mod peer;
pub mod provider;
pub mod schedule;
pub mod text;
pub mod time;
pub mod vip;
