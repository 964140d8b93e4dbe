//! The released Rust API. Each module here keeps the paths of the released module of that name working.
//!
//! An item is re-exported if its shape still fits, and wrapped in a thin conversion if it does not. Only `lib.rs`
//! imports this module, and nothing here is a second implementation. See docs/operate/upgrading.md.

#![cfg_attr(
    feature = "daemon",
    expect(clippy::disallowed_types, clippy::disallowed_methods, reason = "released signatures use tokio's `watch`")
)]

#[cfg(feature = "daemon")]
pub mod announce;
#[cfg(feature = "daemon")]
pub mod app;
pub mod backoff;
#[cfg(feature = "daemon")]
pub mod balance;
pub mod bfd;
pub mod bgp;
#[cfg(feature = "daemon")]
mod channel;
pub mod claims;
#[cfg(feature = "daemon")]
pub mod cli;
#[cfg(feature = "daemon")]
pub mod clock;
pub mod config;
pub mod control;
mod convert;
#[cfg(feature = "daemon")]
pub mod dhcp;
#[cfg(feature = "daemon")]
pub mod dns;
pub mod election;
pub mod health;
#[cfg(feature = "daemon")]
pub mod kube;
#[cfg(feature = "daemon")]
pub mod listen;
#[cfg(feature = "daemon")]
pub mod names;
#[cfg(feature = "daemon")]
pub mod net;
pub mod paxos;
#[cfg(feature = "daemon")]
pub mod preflight;
pub mod provider;
#[cfg(feature = "daemon")]
pub mod publish;
#[cfg(feature = "daemon")]
pub mod reload;
pub mod services;
#[cfg(feature = "daemon")]
pub mod shutdown;
pub mod status;
#[cfg(feature = "daemon")]
pub mod telemetry;
pub mod time;
pub mod vip;
