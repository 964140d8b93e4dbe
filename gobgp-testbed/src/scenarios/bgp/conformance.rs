//! Scenarios 20: BGP conformance. Each checks vipcast's exact response to a scripted peer.
//!
//! The descriptions give a NOTIFICATION as code/subcode. Most scenarios are tables of `Case`s.

pub(super) mod case;
pub(super) mod codes;
pub(super) mod errors;
pub(super) mod header;
pub(super) mod open;
pub(super) mod opt_in;
pub(super) mod sent;
mod shape;
pub(super) mod speaker;
pub(super) mod timers;
pub(super) mod update;
