//! Derives what this node may announce from its leadership or, without an election, from its health. Pure; the
//! simulation uses it too.
//!
//! A node that must withdraw also decides about *leftovers*: VIPs that are still bound, for example by a previous
//! process.

use std::time::Duration;

use super::Leadership;
use super::access::Access;
use crate::session::BACKUP_PREPEND;
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::{Grant, Leftovers, NodeHealth, Preference, Tenure};
use vipcast_wire::bgp::Origin;

/// The node's settings and state for converting leadership into a grant.
#[derive(Clone, Debug)]
pub(crate) struct AnnounceRule {
    /// The node's identity in the lease.
    node: String,
    /// The prepend count of standby routes, if they are enabled.
    standby_prepend: Option<u8>,
    /// The lease's renew deadline.
    renew_deadline: Duration,
    /// Since when the backend of the VIPs has passed its health check. `None` while it does not.
    healthy_since: Option<Instant>,
    /// When the [bootstrap rule](super::access) expires, as last computed.
    bootstrap_until: Option<Instant>,
    /// Whether the bootstrap rule is enabled.
    is_bootstrap_enabled: bool,
}

impl AnnounceRule {
    /// Creates the rule for `node`. `standby_prepend` is `None` unless standby routes are enabled.
    pub(crate) const fn new(node: String, standby_prepend: Option<u8>, renew_deadline: Duration) -> Self {
        Self {
            node,
            standby_prepend,
            renew_deadline,
            healthy_since: None,
            bootstrap_until: None,
            is_bootstrap_enabled: true,
        }
    }

    /// Disables the bootstrap rule, for VIPs that are not needed to create a cluster.
    pub(crate) fn without_bootstrap(self) -> Self {
        Self { is_bootstrap_enabled: false, ..self }
    }

    /// Decides whether this node may advertise the VIPs, only bind them, or must withdraw them.
    pub(crate) fn grant(&mut self, now: Instant, leadership: &Leadership, health: NodeHealth, access: Access) -> Grant {
        let bootstrap_until = self.update_bootstrap(now, health, access);
        match leadership {
            Leadership::Held { until, term, attributes, .. } => Grant::Advertise {
                until: Until::At(*until),
                term: Some(*term),
                tenure: Tenure::Settled,
                preference: Preference::of(*attributes),
            },
            // Another process on this node holds the lease, so the bound addresses are its own.
            Leadership::Follower { holder: Some(holder), .. } if *holder == self.node => {
                Grant::Withdraw(Leftovers::Foreign)
            }
            Leadership::Follower { holder, standby_until } => {
                if let Some(standby) = self.standby_grant(health, *standby_until) {
                    return standby;
                }
                // Another node serves the VIPs, so they must not stay bound here.
                if holder.is_some() {
                    return Grant::Withdraw(Leftovers::Remove);
                }
                // No other holder is known, and this node may be about to resume or renew the lease.
                match bootstrap_until {
                    Some(until) => Grant::Bind { until },
                    None => Grant::Withdraw(Leftovers::Keep),
                }
            }
        }
    }

    /// The grant for a follower's standby routes, which lose to any leader's. `None` unless they are enabled, this node
    /// could serve, and a leader has been seen, which sets `standby_until`.
    fn standby_grant(&self, health: NodeHealth, standby_until: Option<Instant>) -> Option<Grant> {
        if health != NodeHealth::Healthy {
            return None;
        }
        let preference = Preference::worst(self.standby_prepend?);
        let until = Until::At(standby_until?);
        Some(Grant::Advertise { until, term: None, tenure: Tenure::Settled, preference })
    }

    /// Updates the [bootstrap rule](super::access), and returns its expiry if it applies.
    fn update_bootstrap(&mut self, now: Instant, health: NodeHealth, access: Access) -> Option<Instant> {
        // The rule only binds the VIPs, so it needs no BGP session.
        let is_backend_healthy =
            matches!(health, NodeHealth::Healthy | NodeHealth::Starting | NodeHealth::Disconnected);
        if is_backend_healthy {
            self.healthy_since.get_or_insert(now);
        } else {
            self.healthy_since = None;
        }

        // Once the lease is readable the last expiry is kept, which leaves time to acquire it.
        if access != Access::Granted {
            self.bootstrap_until =
                self.healthy_since.and_then(|since| access.bootstrap_until(since, self.renew_deadline));
        }

        if !self.is_bootstrap_enabled || !is_backend_healthy {
            return None;
        }
        self.bootstrap_until.filter(|until| now < *until)
    }
}

/// Without an election, all healthy nodes advertise equal routes (anycast, ECMP), regardless of session state. Leftover
/// VIPs are kept until the first health check. With `fail_open`, an unhealthy node advertises a last-resort route.
pub const fn grant_without_election(health: NodeHealth, fail_open: bool) -> Grant {
    let preference = match health {
        NodeHealth::Unknown => return Grant::UNKNOWN,
        NodeHealth::Healthy | NodeHealth::Starting | NodeHealth::Disconnected => {
            Preference { med: None, local_pref: None, prepend: 0, origin: Origin::Igp }
        }
        // This may be the only route, so it keeps the usual ORIGIN.
        NodeHealth::Unhealthy if fail_open => Preference { origin: Origin::Igp, ..Preference::worst(BACKUP_PREPEND) },
        NodeHealth::Unhealthy | NodeHealth::Drained => return Grant::Withdraw(Leftovers::Remove),
    };
    // There is no former holder to take an address from.
    Grant::Advertise { until: Until::Forever, term: None, tenure: Tenure::First, preference }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::vip::FenceAttributes;

    const HEALTH_STATES: [NodeHealth; 6] = [
        NodeHealth::Unknown,
        NodeHealth::Healthy,
        NodeHealth::Starting,
        NodeHealth::Disconnected,
        NodeHealth::Unhealthy,
        NodeHealth::Drained,
    ];

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn rule(standby: Option<u8>) -> AnnounceRule {
        AnnounceRule::new("n1".to_owned(), standby, Duration::from_secs(3))
    }

    fn follower(holder: Option<&str>, standby_until: Option<Instant>) -> Leadership {
        Leadership::Follower { holder: holder.map(str::to_owned), standby_until }
    }

    fn withdraws(leftovers: Leftovers) -> Grant {
        Grant::Withdraw(leftovers)
    }

    #[test]
    fn leader_announces_in_its_term_and_a_follower_does_not() {
        let attributes = FenceAttributes { prepend: 2, origin: Origin::Egp, med: None };
        let held = Leadership::Held { until: at(9), term: 7, attributes, successor: None };
        let grant = |leadership: &Leadership| rule(None).grant(at(0), leadership, NodeHealth::Healthy, Access::Granted);
        let advertises = Grant::Advertise {
            until: Until::At(at(9)),
            term: Some(7),
            tenure: Tenure::Settled,
            preference: Preference { prepend: 2, origin: Origin::Egp, ..Preference::default() },
        };
        assert_eq!(grant(&held), advertises);
        // Only a holder with this node's name is a duplicate.
        let grants = [None, Some("n1"), Some("n2")].map(|holder| grant(&follower(holder, None)));
        assert_eq!(grants, [Leftovers::Keep, Leftovers::Foreign, Leftovers::Remove].map(withdraws));
    }

    #[test]
    fn healthy_follower_advertises_standby_routes() {
        let standby =
            |holder, until, health| rule(Some(15)).grant(at(0), &follower(holder, until), health, Access::Granted);
        let advertises = Grant::Advertise {
            until: Until::At(at(5)),
            term: None,
            tenure: Tenure::Settled,
            preference: Preference::worst(15),
        };
        // Without a holder, the lease has just been released or deleted.
        let grants = [None, Some("n1"), Some("n2")].map(|holder| standby(holder, Some(at(5)), NodeHealth::Healthy));
        assert_eq!(grants, [advertises, withdraws(Leftovers::Foreign), advertises]);
        assert_eq!(standby(Some("n2"), None, NodeHealth::Healthy), withdraws(Leftovers::Remove));
        for health in HEALTH_STATES.into_iter().filter(|health| *health != NodeHealth::Healthy) {
            assert_eq!(standby(Some("n2"), Some(at(5)), health), withdraws(Leftovers::Remove));
        }
    }

    #[test]
    fn bootstrap_rule_needs_a_healthy_node_and_no_known_holder() {
        let denied = |last| Access::Denied { first: at(0), last: at(last) };
        let mut rule = rule(None);
        let mut grant = |now, holder, health, access| rule.grant(at(now), &follower(holder, None), health, access);
        let binds = |until| Grant::Bind { until: at(until) };
        let keeps = withdraws(Leftovers::Keep);
        assert_eq!(grant(10, None, NodeHealth::Unhealthy, denied(10)), keeps);
        assert_eq!(grant(11, None, NodeHealth::Starting, denied(10)), keeps);
        assert_eq!(grant(12, None, NodeHealth::Healthy, denied(12)), binds(15));
        assert_eq!(grant(12, Some("n2"), NodeHealth::Healthy, denied(12)), withdraws(Leftovers::Remove));
        assert_eq!(grant(13, None, NodeHealth::Healthy, Access::Granted), binds(15));
        assert_eq!(grant(15, None, NodeHealth::Healthy, Access::Granted), keeps);
        assert_eq!(grant(16, None, NodeHealth::Healthy, denied(16)), binds(19));
        assert_eq!(grant(17, None, NodeHealth::Drained, denied(17)), keeps);
    }

    #[test]
    fn without_an_election_unhealthy_nodes_announce_only_with_fail_open() {
        let advertises =
            |preference| Grant::Advertise { until: Until::Forever, term: None, tenure: Tenure::First, preference };
        let equal = advertises(Preference::default());
        let worst = advertises(Preference { origin: Origin::Igp, ..Preference::worst(6) });
        let removes = withdraws(Leftovers::Remove);
        let grants = |fail_open| HEALTH_STATES.map(|health| grant_without_election(health, fail_open));
        assert_eq!(grants(false), [Grant::UNKNOWN, equal, equal, equal, removes, removes]);
        assert_eq!(grants(true), [Grant::UNKNOWN, equal, equal, equal, worst, removes]);
    }
}
