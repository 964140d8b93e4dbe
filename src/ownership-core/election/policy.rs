//! Derives from the configuration how each election fails over. Pure.

use super::AnnounceRule;
use super::elector::ElectorPolicy;
use super::fence::Fence;
use super::initial_holdover::{self, InitialHoldover};
use crate::liveness::AnnounceMode;
use crate::session::{Fences, configured_standby_prepend};
use vipcast_settings::{Config, LeaseConfig};

/// What a lease is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseKind {
    ControlPlane,
    /// The main lease of Services.
    Services,
    /// A lease for one Service, or for a few.
    PerService,
}

/// How an election fails over, apart from its timers.
#[derive(Clone, Debug)]
pub struct Policy {
    /// Converts the leadership into a grant.
    pub(crate) rule: AnnounceRule,
    pub(crate) elector: ElectorPolicy,
    /// `None` unless this node may serve before the first quorum of the member election.
    pub(crate) initial_holdover: Option<InitialHoldover>,
    /// Whether another node may do so.
    pub(crate) expects_incumbent: bool,
    /// Whether a leader that loses some BGP sessions hands over.
    pub(crate) compares_sessions: bool,
    /// This node's priority, if priorities apply to the lease.
    pub(crate) priority: Option<u8>,
}

impl Policy {
    /// An election without holdover, head start, standby routes or priority.
    #[cfg(any(test, feature = "testing"))]
    pub fn plain(node: &str, lease: &LeaseConfig) -> Self {
        let standby_prepend = None;
        Self {
            rule: AnnounceRule::new(node.to_lowercase(), standby_prepend, lease.renew_deadline),
            elector: ElectorPolicy::default(),
            initial_holdover: None,
            expects_incumbent: false,
            compares_sessions: false,
            priority: None,
        }
    }

    /// `lease` gives the timers.
    pub fn of(config: &Config, kind: LeaseKind, lease: &LeaseConfig) -> Self {
        let bgp = &config.bgp;
        let standby_prepend = if bgp.standby { Some(configured_standby_prepend(bgp.as_path_fence)) } else { None };
        let rule = AnnounceRule::new(config.node_name.clone(), standby_prepend, lease.renew_deadline);
        let is_control_plane = kind == LeaseKind::ControlPlane;
        let starts_in_holdover = is_control_plane && initial_holdover::is_enabled(config);
        let wants_holdover = match kind {
            LeaseKind::ControlPlane => config.preserves_vip,
            // With placement, the main lease only elects the coordinator.
            LeaseKind::Services => config.services_holdover && !config.places_services(),
            LeaseKind::PerService => config.services_holdover,
        };
        Self {
            // kubeadm needs only the control-plane VIP to create a cluster.
            rule: if is_control_plane { rule } else { rule.without_bootstrap() },
            elector: ElectorPolicy { announce_mode: AnnounceMode::of(config), wants_holdover, grants_head_start: true },
            initial_holdover: if starts_in_holdover { Some(InitialHoldover::new(lease.duration)) } else { None },
            expects_incumbent: is_control_plane && initial_holdover::is_possible(config),
            compares_sessions: is_control_plane,
            priority: if is_control_plane { Some(config.priority.value) } else { None },
        }
    }
}

/// The route fence with which each election starts.
pub fn initial_fence(config: &Config) -> Fence {
    if !config.bgp.is_on {
        return Fence::default();
    }
    Fence::new(config.bgp.local_as, Fences::of(config))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::{self as settings, Command, HostFacts, RawConfig, options};

    #[test]
    fn the_lease_of_the_coordinator_has_no_holdover_and_only_the_control_plane_has_a_priority() {
        let switches = ["controlplane", "leaderElection", "services", "arp"].map(|name| (name, "true"));
        let flags = switches.into_iter().chain([("address", "10.0.0.100"), ("interface", "eth0")]);
        let raw = RawConfig::new(flags.map(|(name, value)| (options::named(name).unwrap(), value.to_owned())), []);
        let mut config = settings::check(&raw, Command::Manager, &HostFacts::elsewhere(&raw)).unwrap().config;
        config.preserves_vip = true;
        config.services_holdover = true;

        let policies = [LeaseKind::ControlPlane, LeaseKind::Services, LeaseKind::PerService].map(|kind| {
            let policy = Policy::of(&config, kind, config.election.as_ref().unwrap());
            (policy.elector.wants_holdover, policy.compares_sessions, policy.priority)
        });
        assert_eq!(policies, [(true, true, Some(config.priority.value)), (false, false, None), (true, false, None)]);
    }
}
