//! Scenarios 22 and 23: a peer that floods updates, and one that stops reading.

pub(super) mod flood;
pub(super) mod stall;
mod table;
