//! Deliberate defects. Each removes a safety mechanism, to show that the scenarios and the checker would notice.

use super::checker::Property;
use super::scenario::{Fabric, LeaseStore, Protocol, Schedule, Topology};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    /// Routes carry neither MED nor LOCAL_PREF.
    NoMedFence,
    NoOriginFence,
    NoPathFence,
    /// A standby prepends nothing.
    ShortStandbyPath,
    /// A leader that cannot renew keeps its grant.
    NoDeadline,
    /// A standby keeps its route without a renewal.
    NoStandbyDeadline,
    /// A process that hangs keeps its session.
    NoWatchdog,
    /// An entitlement counts from the response to a renewal instead of from its request.
    DeadlineFromResponse,
    /// A terminating leader releases the lease at once, and keeps its grant.
    EarlyRelease,
    /// An offer stays valid in kube-vip's records.
    StaleOffer,
    /// A terminating process withdraws at once.
    NoHandover,
    /// An unhealthy leader hands over without waiting for the dwell time.
    NoDwell,
    /// ARP addresses are bound without a lifetime.
    NoLifetime,
    /// A restarted member votes at once.
    HastyMember,
    /// A deleted Service stays in the cache until the next list.
    IgnoredDeletion,
}

impl Defect {
    /// Each defect, and the property that it must break.
    pub(super) const ALL: [(Self, Property); 15] = [
        (Self::NoMedFence, Property::NewestRouteWins),
        (Self::NoOriginFence, Property::NewestRouteWins),
        (Self::NoPathFence, Property::NewestRouteWins),
        (Self::ShortStandbyPath, Property::NewestRouteWins),
        (Self::NoDeadline, Property::LeadershipExpires),
        (Self::NoStandbyDeadline, Property::StandbyExpires),
        (Self::NoWatchdog, Property::OneOwner),
        (Self::DeadlineFromResponse, Property::LeadershipExpires),
        (Self::EarlyRelease, Property::OneOwner),
        (Self::StaleOffer, Property::LegitimateTakeover),
        (Self::NoHandover, Property::ServedAgain),
        (Self::NoDwell, Property::MovesAreDamped),
        (Self::NoLifetime, Property::OneOwner),
        (Self::HastyMember, Property::OneOwner),
        (Self::IgnoredDeletion, Property::DeletionTakesEffect),
    ];

    /// Whether a cluster is worth running in the search for this defect.
    pub(super) fn can_show_in(self, topology: &Topology) -> bool {
        match self {
            Self::NoMedFence => topology.protocol == Protocol::Bgp,
            Self::NoOriginFence => topology.fabric == Fabric::LeafSpine && topology.has_origin_fence,
            Self::NoPathFence => topology.has_path_fence,
            Self::ShortStandbyPath | Self::NoStandbyDeadline => topology.has_standby,
            Self::NoWatchdog => {
                let can_hang = topology.schedule == Schedule::Storm && topology.store == LeaseStore::Api;
                can_hang && topology.protocol == Protocol::Bgp && topology.router_timeout.is_none()
            }
            Self::NoDeadline | Self::DeadlineFromResponse => topology.schedule == Schedule::Storm,
            Self::EarlyRelease | Self::NoHandover => topology.schedule == Schedule::Planned,
            Self::StaleOffer => topology.store == LeaseStore::ApiWithKubeVip,
            Self::NoDwell => topology.schedule == Schedule::Flapping,
            Self::NoLifetime => topology.protocol == Protocol::Arp,
            Self::HastyMember => topology.store == LeaseStore::Members,
            Self::IgnoredDeletion => topology.has_churn,
        }
    }
}
