//! Applies new facts and the notifications of the kernel, and marks the VIPs that they affect. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::Reconciler;
use super::pending::Step;
use crate::operation::Operation;
use vipcast_base::vip::{Claim, Facts, Vip};

impl Reconciler {
    /// Adopts new claims and grants.
    pub fn set_facts(&mut self, facts: &Facts) {
        let changed: BTreeSet<Vip> = facts.changed_vips(&self.facts).collect();
        self.track_added(facts, &changed);
        // A Service may be deleted before its address was checked for a binding from a previous run.
        for &vip in &changed {
            if facts.claims_of(vip).next().is_some() {
                self.unclaimed_unchecked.remove(&vip);
            } else if self.policy.binds_services && self.facts.services.contains_key(&vip) && self.is_unchecked(&vip) {
                self.unclaimed_unchecked.insert(vip);
            }
        }
        self.dirty.extend(changed);

        // Unclaimed leftovers are kept only until all Services are listed.
        if facts.is_incomplete != self.facts.is_incomplete {
            self.dirty.extend(&self.leftover);
        }
        if facts.retention != self.facts.retention || facts.is_leaving != self.facts.is_leaving {
            self.dirty.extend(&self.state.retained);
        }
        // A shutdown gives up on a VIP that has a failure, so that must be the result of a new attempt.
        if facts.is_leaving && !self.facts.is_leaving {
            let failures = std::mem::take(&mut self.state.failures);
            self.dirty.extend(failures.keys());
        }
        self.facts = facts.clone();
    }

    /// Records the control-plane VIPs that are added while this node serves their lease. Such a VIP cannot have a
    /// previous leader, so it may be probed for an address conflict.
    fn track_added(&mut self, facts: &Facts, changed: &BTreeSet<Vip>) {
        // `served_term` visits the VIPs of a lease, so it is called once per lease.
        let mut served_terms = BTreeMap::new();
        for &vip in changed {
            if !facts.control_plane.has(&vip) {
                self.added_in_term.remove(&vip);
                continue;
            }
            let is_added = !self.facts.control_plane.has(&vip);
            if !is_added {
                continue;
            }

            let Some(claim) = facts.claims_of(vip).next() else { continue };
            let served_term = *served_terms.entry(&claim.nodes).or_insert_with(|| self.served_term(claim));
            if let Some(term) = served_term {
                self.added_in_term.insert(vip, term);
            }
        }
    }

    /// The current term of the claim's lease, if this node advertises any VIP in it.
    fn served_term(&self, claim: &Claim) -> Option<u64> {
        let term = self.facts.grant(&claim.nodes).term()?;
        let mut vips = self.desired.claimed_under(&claim.nodes.grant_key());
        let is_served = vips.any(|vip| self.state.backend.advertised.get(&vip) == Some(&term));
        if is_served { Some(term) } else { None }
    }

    /// Handles the kernel's report that an address was removed. `None` means that any may have been. Returns `false`
    /// if the removal was expected, so that nothing has changed.
    pub fn handle_removal(&mut self, removed: Option<Vip>) -> bool {
        let Some(vip) = removed else {
            // An expiry may be among the changes. That of the anchor is reported in no other way.
            if self.policy.expires {
                self.absent.extend(&self.state.bound);
            }
            self.verify_all();
            return true;
        };

        // A retained address is not restored.
        if self.state.retained.contains(&vip) && self.retained.step(&vip) != Some(Step::Unbind) {
            self.retained.end(vip);
            self.dirty.insert(vip);
            return true;
        }

        let should_be_bound = match &self.job {
            // The kernel's notification can arrive before the result of the job, which `bound` still lacks.
            Some(job) if job.vips.contains(&vip) => job.operation != Operation::Unbind,
            Some(_) | None => self.state.bound.contains(&vip),
        };
        if should_be_bound || self.state.bound.contains(&vip) {
            self.absent.insert(vip);
        }
        if should_be_bound {
            self.missing.insert(vip);
            self.dirty.insert(vip);
            self.verification.request_missing();
        }
        should_be_bound
    }

    /// Has all bound addresses verified.
    pub(super) fn verify_all(&mut self) {
        self.missing.extend(&self.state.bound);
        self.dirty.extend(&self.state.bound);
        self.verification.request_all();
    }
}
