//! Node health.

pub use crate::ownership::health::{
    Ability, BLIP, Failure, Fitness, GRACE, Gate, Health, Heard, Hearing, MOMENT, Outcome, REMEMBERED, Rules, Served,
    Serving, Sessions, State, condition,
};
#[cfg(feature = "daemon")]
pub use crate::ownership::health::{Ask, probe};
