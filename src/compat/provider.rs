//! Sources of settings that are learned at run time.

#[cfg(feature = "daemon")]
pub use crate::integrations::provider::{Reported, watch};

/// Parses BGP settings from kube-vip's Node annotations.
pub mod annotations {
    pub use crate::integrations::provider::annotations::read;
}

/// Equinix Metal (formerly Packet).
pub mod metal {
    pub use crate::integrations::provider::metal::{Again, Assignment, Device, Fault, pause};
    #[cfg(feature = "daemon")]
    pub use crate::integrations::provider::metal::{Assignments, Metal};
}

#[cfg(feature = "daemon")]
#[doc(hidden)]
#[deprecated(note = "use `Reported`")]
pub type Told = Reported;
