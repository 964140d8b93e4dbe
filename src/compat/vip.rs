//! The desired state.

mod deprecated;

#[doc(hidden)]
#[allow(deprecated, reason = "re-exports deprecated items")]
pub use self::deprecated::{Holder, Standing};
pub use crate::base::vip::{
    Announcement, Attributes, Claim, Condition, DesiredVip as Wish, Facts, Interface, Leftovers, Lifetimes, Mandate,
    NodeHealth as Fitness, Nodes, ObjectName, Owner, PeerHost, Preference, Tenure, Vip, VipSet, WITHDRAW_LEAD, desired,
    desired_of,
};
