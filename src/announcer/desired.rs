//! Tracks which VIPs this node should serve. Performs no I/O.
//!
//! The [`Facts`] hold *claims*, which request addresses, and *grants*, which allow this node to serve them. The result
//! equals that of [`crate::base::vip::desired_of`], but an update evaluates only the VIPs that a change affects.

mod grants;

use std::collections::BTreeSet;

use self::grants::GrantIndex;
use crate::base::time::Instant;
use crate::base::vip::{Deadlines, Facts, GrantKey, Vip, VipSet};

/// The VIPs that the claims and grants allow this node to serve.
#[derive(Debug, Default)]
pub(crate) struct DesiredVips {
    /// The facts as of the last update.
    facts: Facts,
    grants: GrantIndex,
    vips: VipSet,
}

/// What an update has affected.
#[derive(Debug)]
pub(crate) struct Changes {
    /// The VIPs whose claims or grants have changed or ended. A renewal affects only those with several grants.
    pub(crate) vips: BTreeSet<Vip>,
    /// The grants whose deadline has changed.
    pub(crate) renewed: Vec<GrantKey>,
}

impl DesiredVips {
    /// Follows the facts and the time, which must not go backwards.
    pub(crate) fn update(&mut self, facts: &Facts, now: Instant) -> Changes {
        let mut vips: BTreeSet<Vip> = facts.changed_vips(&self.facts).collect();
        self.grants.follow(&self.facts, facts, &vips);
        let renewed = self.grants.refresh(facts, now, &mut vips);
        // A shutdown overrides every grant.
        if facts.is_leaving != self.facts.is_leaving {
            vips.extend(facts.claims().map(|claim| claim.vip));
        }

        for &vip in &vips {
            self.vips.put(vip, facts.desired(vip, now));
        }
        self.facts = facts.clone();
        Changes { vips, renewed }
    }

    pub(crate) const fn vips(&self) -> &VipSet {
        &self.vips
    }

    /// The deadlines of the grants that have claims.
    pub(crate) const fn deadlines(&self) -> &Deadlines {
        self.grants.deadlines()
    }

    /// When the next grant ends, which needs an update.
    pub(crate) fn next_end(&self) -> Option<Instant> {
        self.grants.next_end()
    }

    /// The VIPs that have a claim under this grant.
    pub(super) fn claimed_under(&self, key: &GrantKey) -> impl Iterator<Item = Vip> + use<'_> {
        self.grants.vips(key)
    }
}
