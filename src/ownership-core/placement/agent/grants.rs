//! Tells the announcer what this node may do with each placed address.
//!
//! Each address has a [`Role`], such as owner or standby. A *grant* says until when the addresses with one role may be
//! announced. They all share it, so a renewal of the member Lease changes one grant rather than every address.

use std::time::Duration;

use super::super::duties::Duty;
use super::Agent;
use crate::liveness::Extension;
use crate::session::{Announcement, STALE_ROUTE_LIFETIME};
use vipcast_base::time::Instant;
use vipcast_base::vip::{Assignment, FenceAttributes, Grant, Leftovers, Rank, Role, RoleGrant, Tenure};

/// Announces nothing, but leaves an address bound that a previous process has left behind.
const KEEP_LEFTOVERS: RoleGrant = RoleGrant::Uniform(Grant::Withdraw(Leftovers::Keep));
/// Announces nothing, and unbinds such an address.
const REMOVE_LEFTOVERS: RoleGrant = RoleGrant::Uniform(Grant::Withdraw(Leftovers::Remove));

impl Agent {
    /// The role, term and route attributes of an address that this node serves under the plan.
    pub fn assignment(&self, duty: Duty) -> Assignment {
        let lifetime = STALE_ROUTE_LIFETIME.max(Duration::from_secs(self.profile.stale_seconds));
        Assignment {
            role: Role::Serve { tenure: duty.tenure, limit: duty.limit },
            term: duty.term,
            fence: self.settings.fences.sent(duty.fence),
            stale_until: Some(duty.since + lifetime),
        }
    }

    /// The grant for all addresses with this role. `standby` is the grant for standby routes, if they apply.
    pub fn role_grant(&self, now: Instant, role: Role, standby: Option<Grant>) -> RoleGrant {
        match role {
            Role::Serve { tenure, limit } => self.owner_grant(now, tenure, limit),
            Role::Interim { is_defended } => self.interim_grant(now, is_defended),
            Role::Pending => KEEP_LEFTOVERS,
            Role::Standby => standby.map_or(REMOVE_LEFTOVERS, RoleGrant::Uniform),
            Role::Idle => REMOVE_LEFTOVERS,
        }
    }

    /// The grant for addresses that the plan gives to this node.
    fn owner_grant(&self, now: Instant, tenure: Tenure, limit: Option<Instant>) -> RoleGrant {
        if tenure == Tenure::Ending && self.membership.session().evidence().outage().is_some() {
            // The address is being handed over, and this node's data path is down. The node would miss its successor's
            // announcement, and would answer for the address too once the path recovered.
            return REMOVE_LEFTOVERS;
        }

        let holdover = self.settings.fences.holdover(tenure);
        let announcement = Announcement { tenure, holdover, limit };
        self.membership.session().role_grant(now, &announcement).unwrap_or(KEEP_LEFTOVERS)
    }

    /// The grant for addresses that this node serves in place of a failed owner. Once the API works, an address is
    /// yielded to whichever node announces it.
    fn interim_grant(&self, now: Instant, is_defended: bool) -> RoleGrant {
        let Some(Extension { until, .. }) = self.succession.extension(now) else { return REMOVE_LEFTOVERS };
        let is_store_failing = self.membership.session().store().is_failing(now);
        let tenure = if is_defended && is_store_failing { Tenure::Settled } else { Tenure::Holdover };
        // No Lease protects these addresses, so they get the worst rank. They are announced only by ARP and NDP, so
        // there is no route to make worse.
        RoleGrant::Own { until, tenure, rank: Rank::Worst { floor: FenceAttributes::BEST } }
    }
}
