//! The election results of release `c922dc6`, which [`super::Mandate`] has replaced.
//!
//! Preserves them in `vipcast::vip` as plain data. The daemon has no equivalent.

#![allow(deprecated, reason = "the items of this module refer to each other")]

use crate::base::time::Instant;

/// This node's role in the election.
#[doc(hidden)]
#[deprecated(note = "use `Mandate`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// There is no election, so every healthy node advertises.
    Everyone,
    /// There is no election, and this unhealthy node advertises a last-resort route.
    LastResort,
    /// There is no election, and this node is unhealthy or drained.
    Unfit,
    /// This node holds the lease.
    Holder {
        /// When ownership expires unless it is renewed.
        until: Instant,
        /// The leader's term.
        term: u64,
        /// The AS path prepend count.
        prepend: u8,
    },
    /// Another node holds the lease, and this node advertises a standby route.
    Standby {
        /// When the standby route expires unless the leader renews.
        until: Instant,
        /// The AS path prepend count.
        prepend: u8,
    },
    /// The API denies access to the Lease during `kubeadm init`, so the VIPs are bound but not advertised.
    Bootstrap {
        /// When the binding expires unless access is denied again.
        until: Instant,
    },
    /// This process does not hold the lease.
    Follower(Holder),
}

/// Who holds the lease if this process does not.
#[doc(hidden)]
#[deprecated(note = "use `Leftovers`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// Nobody, or it is not known yet.
    Unknown,
    /// Another node.
    Elsewhere,
    /// Another vipcast or kube-vip on this node.
    Twin,
}
