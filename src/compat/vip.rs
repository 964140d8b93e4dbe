//! The desired state.
//!
//! Preserves the released `vipcast::vip`. It re-exports the types of `base::vip` that are unchanged, and converts the
//! others.

mod claim;
mod condition;
mod deprecated;
mod desired;
mod lifetimes;
mod mandate;

#[doc(hidden)]
#[allow(deprecated, reason = "re-exports deprecated items")]
pub use self::deprecated::{Holder, Standing};
pub use self::{
    claim::{Claim, Nodes},
    condition::{Condition, Fitness},
    desired::{Announcement, Facts, VipSet, Wish, desired, desired_of},
    lifetimes::Lifetimes,
    mandate::{Mandate, Preference, Tenure},
};
pub use crate::base::vip::{Attributes, Interface, Leftovers, ObjectName, Owner, PeerHost, Vip, WITHDRAW_LEAD};
