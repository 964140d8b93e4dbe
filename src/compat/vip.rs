//! The desired state.

mod deprecated;

#[doc(hidden)]
#[allow(deprecated, reason = "re-exports deprecated items")]
pub use self::deprecated::{Holder, Standing};
pub use crate::base::vip::{
    Announcement, Attributes, Claim, Condition, Facts, Fitness, Interface, Leftovers, Lifetimes, Mandate, Nodes,
    ObjectName, Owner, PeerHost, Preference, Tenure, Vip, VipSet, WITHDRAW_LEAD, Wish, desired, desired_of,
};
