//! Scenario 42: graceful handover and its effect on clients.

pub(super) mod baseline;
pub(super) mod causes;
mod document;
pub(super) mod faults;
mod fixture;
mod series;
mod traffic;

pub use series::handovers;
