//! What ownership allows this node to do with the addresses of one lease.

use std::time::Duration;

use super::Preference;
use crate::time::{Instant, Until};

/// How long before ownership expires the withdrawal starts. It covers one TCP retransmission (at least 200 ms on Linux)
/// or a delayed ACK. A session with an unacknowledged withdrawal is reset.
pub const WITHDRAW_LEAD: Duration = Duration::from_millis(250);

/// What this node may do, according to an election or, without one, its health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    /// Bind and advertise.
    Advertise {
        /// When the grant expires unless it is renewed.
        until: Until,
        /// The leader's term, which increases with each new leader; `None` if this node is not an elected leader.
        term: Option<u64>,
        /// The phase of the leadership.
        tenure: Tenure,
        /// The path attributes by which routers choose between nodes.
        preference: Preference,
    },
    /// Bind without advertising. Used during `kubeadm init`, while the API still denies access to the Lease.
    Bind {
        /// When the grant expires unless it is renewed.
        until: Instant,
    },
    /// Neither bind nor advertise.
    Withdraw(Leftovers),
}

impl Grant {
    /// Before anything is known.
    pub const UNKNOWN: Self = Self::Withdraw(Leftovers::Keep);

    /// The term, if this node is the leader.
    pub const fn term(self) -> Option<u64> {
        match self {
            Self::Advertise { term, .. } => term,
            Self::Bind { .. } | Self::Withdraw(_) => None,
        }
    }

    /// When a follower's standby routes expire. Their grant has a deadline but no term.
    pub const fn standby_until(self) -> Option<Instant> {
        match self {
            Self::Advertise { until: Until::At(until), term: None, .. } if !self.is_initial_holdover() => Some(until),
            Self::Advertise { .. } | Self::Bind { .. } | Self::Withdraw(_) => None,
        }
    }

    /// Whether a member serves before its first quorum.
    pub const fn is_initial_holdover(self) -> bool {
        matches!(self, Self::Advertise { tenure: Tenure::InitialHoldover, .. })
    }

    /// Sets the phase of a leader's grant.
    pub const fn at(self, tenure: Tenure) -> Self {
        match self {
            Self::Advertise { until, term: term @ Some(_), preference, .. } => {
                Self::Advertise { until, term, tenure, preference }
            }
            Self::Advertise { .. } | Self::Bind { .. } | Self::Withdraw(_) => self,
        }
    }

    /// When the grant expires, if it allows anything.
    pub const fn until(self) -> Option<Until> {
        match self {
            Self::Advertise { until, .. } => Some(until),
            Self::Bind { until } => Some(Until::At(until)),
            Self::Withdraw(_) => None,
        }
    }

    /// When the node stops acting on the grant. Withdrawal starts shortly before ownership expires.
    pub fn end(self) -> Option<Instant> {
        match self {
            Self::Advertise { until, .. } => until.end().map(|until| until.saturating_sub(WITHDRAW_LEAD)),
            Self::Bind { until } => Some(until),
            Self::Withdraw(_) => None,
        }
    }

    /// Whether the grant allows anything at `now`.
    pub fn is_active(self, now: Instant) -> bool {
        self.until().is_some() && self.end().is_none_or(|end| now < end)
    }
}

/// The phase of a leadership, which decides how an address conflict on the LAN is handled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tenure {
    /// The cluster has never owned the address, so a conflicting host keeps it.
    First,
    /// The address is defended against previous leaders and unknown hosts.
    #[default]
    Settled,
    /// A handover is in progress, so the address is yielded to the successor.
    Ending,
    /// No Lease protects the address, so it is yielded to any host that announces it. No successor is expected.
    Holdover,
    /// A holdover before the first Lease. As in a first tenure, a conflicting host keeps the address.
    InitialHoldover,
}

impl Tenure {
    /// Whether another host that announces the address takes it over.
    pub const fn yields(self) -> bool {
        matches!(self, Self::Ending | Self::Holdover | Self::InitialHoldover)
    }

    /// Whether no Lease protects the address.
    pub const fn is_holdover(self) -> bool {
        matches!(self, Self::Holdover | Self::InitialHoldover)
    }
}

/// What to do with addresses that are bound but not wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leftovers {
    /// Remove them.
    Remove,
    /// Keep those from a previous run, because no other owner is known.
    Keep,
    /// Keep all of them, because another vipcast or kube-vip on this node holds the lease.
    Foreign,
}
