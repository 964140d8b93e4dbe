//! Whether a provider's API lets this node attract traffic. The Elastic IP backend reports it, and the node's health
//! follows it.

use super::findings::AuthFailure;
use super::message::Message;

/// Whether this node can use the API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ProviderAccess {
    /// It can, or it does not need to.
    #[default]
    Available,
    /// The first request is still in progress.
    Pending,
    /// It cannot. The text follows "failed to ".
    Unavailable(Message),
}

/// The progress of the assignments of the control plane's addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AssignmentProgress {
    /// The node has the addresses that it needs, or there is no provider.
    #[default]
    Complete,
    /// It has none, or waits for one.
    Incomplete,
    /// The provider keeps refusing some of them. The text follows "failed to ".
    SomeRefused(Message),
    /// The provider keeps refusing, and the node has no address.
    AllRefused(Message),
}

impl AssignmentProgress {
    pub const fn auth_failure(&self) -> Option<AuthFailure> {
        match self {
            Self::Complete | Self::Incomplete => None,
            Self::SomeRefused(reason) | Self::AllRefused(reason) => reason.auth_failure,
        }
    }
}

/// The state of the provider. The default applies without one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProviderStatus {
    pub access: ProviderAccess,
    pub assignments: AssignmentProgress,
}

/// The state for each kind of address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProviderStatuses {
    pub control_plane: ProviderStatus,
    /// A refused address of one Service does not affect the others, so only the access varies.
    pub services: ProviderStatus,
}
