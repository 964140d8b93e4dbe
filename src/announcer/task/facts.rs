//! Keeps the announcer's copy of the facts, and what it remembers about each claim.

use std::collections::{BTreeMap, BTreeSet};

use super::Announcer;
use crate::base::observed::BackendStatus;
use crate::base::vip::{Claim, Facts, Nodes, Vip};

/// The result of comparing newly published facts with the announcer's copy.
struct FactsUpdate {
    /// The new facts. Their claims are left out unless they changed, because a renewal must not copy thousands.
    facts: Facts,
    has_new_claims: bool,
    outdates_plan: bool,
}

impl FactsUpdate {
    fn between(known: &Facts, current: &Facts) -> Self {
        let Facts { claims, mandates, is_incomplete, is_leaving } = current;
        let has_new_claims = *claims != known.claims;

        // The renewal of a lease without claims changes nothing for the announcer.
        let leases = mandates.keys().chain(known.mandates.keys());
        let changed: BTreeSet<&Nodes> = leases.filter(|key| mandates.get(*key) != known.mandates.get(*key)).collect();
        let outdates_plan = has_new_claims
            || *is_incomplete != known.is_incomplete
            || *is_leaving != known.is_leaving
            || claims.iter().any(|claim| changed.contains(&claim.nodes));

        let facts = Facts {
            claims: if has_new_claims { claims.clone() } else { Vec::new() },
            mandates: mandates.clone(),
            is_incomplete: *is_incomplete,
            is_leaving: *is_leaving,
        };
        Self { facts, has_new_claims, outdates_plan }
    }
}

impl<B, M, R> Announcer<B, M, R> {
    /// Copies the facts, and returns whether that outdates the plan.
    pub(super) fn read_facts(&mut self) -> bool {
        let mut update = FactsUpdate::between(&self.known, &self.facts.borrow_and_update());
        if update.has_new_claims {
            // Both compare the new claims with the old facts.
            self.track_departed(&update.facts.claims);
            self.track_control_plane(&update.facts.claims);
            self.known = update.facts;
            self.forget_released();
        } else {
            update.facts.claims = std::mem::take(&mut self.known.claims);
            self.known = update.facts;
        }
        update.outdates_plan
    }

    /// Remembers the Service addresses that are no longer claimed and were never checked for a leftover binding.
    fn track_departed(&mut self, claims: &[Claim]) {
        for claim in &self.known.claims {
            if claim.owner.is_service() && self.is_unchecked(&claim.vip) {
                self.departed.insert(claim.vip);
            }
        }
        for claim in claims {
            self.departed.remove(&claim.vip);
        }
    }

    /// Follows the control-plane VIPs. One that is added while this node serves its lease cannot have a previous
    /// leader, so it may be probed for an address conflict.
    fn track_control_plane(&mut self, claims: &[Claim]) {
        let served_terms = served_terms(&self.known, &self.state.borrow().backend);
        let mut control_plane = BTreeSet::new();
        for claim in claims.iter().filter(|claim| claim.owner.is_control_plane()) {
            control_plane.insert(claim.vip);
            if !self.control_plane.contains(&claim.vip)
                && let Some(term) = served_terms.get(&claim.nodes)
            {
                self.added.insert(claim.vip, *term);
            }
        }
        self.added.retain(|vip, _| control_plane.contains(vip));
        self.control_plane = control_plane;
    }

    /// Whether this process has neither bound the VIP nor looked for a binding from a previous run.
    pub(super) fn is_unchecked(&self, vip: &Vip) -> bool {
        !self.ever_bound.contains(vip) && !self.checked.contains(vip)
    }

    /// Forgets the addresses that are neither claimed nor bound. Another host may take them before their next claim.
    pub(super) fn forget_released(&mut self) {
        let claimed: BTreeSet<Vip> = self.known.claims.iter().map(|claim| claim.vip).collect();
        self.ever_bound.retain(|vip| claimed.contains(vip) || self.state.borrow().bound.contains(vip));
    }
}

/// The leases under which this node advertises a VIP in the current term, each with that term.
fn served_terms(facts: &Facts, status: &BackendStatus) -> BTreeMap<Nodes, u64> {
    let mut terms = BTreeMap::new();
    for claim in &facts.claims {
        if let Some(term) = facts.mandate(&claim.nodes).term()
            && status.advertised.get(&claim.vip) == Some(&term)
        {
            terms.insert(claim.nodes.clone(), term);
        }
    }
    terms
}
