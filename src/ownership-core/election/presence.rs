//! Determines for each lease whether its VIPs are *present* on this node, that is, bound or advertised. Pure.
//!
//! An election needs this twice. A new leader acknowledges a handover once all VIPs are advertised in its term, and a
//! lease is released only after all are withdrawn.
//!
//! Each lease has counters (a `Tally`) to which its addresses add. When an address changes, its old contribution is
//! subtracted and the new one added, so no state is kept per address. The counters do not depend on the grants, so a
//! renewal costs nothing.

use std::collections::{BTreeMap, BTreeSet};

use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::{Claim, Facts, Interface, Nodes, ObjectName, Vip};

/// The weights with which an address is counted.
const ADD: isize = 1;
const SUBTRACT: isize = -1;

/// The local state of one lease's VIPs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Presence {
    /// No VIP that only this lease claims is bound or advertised. See also [`PresenceTracker::has_unclaimed`].
    pub is_absent: bool,
    /// The term in which all VIPs are advertised.
    pub(crate) advertised_in: Option<u64>,
}

impl Presence {
    /// The last term in which all VIPs were advertised, given the `previous` result. A later session failure does not
    /// affect a handover.
    pub fn announced_term(self, previous: Option<u64>) -> Option<u64> {
        self.advertised_in.or(previous)
    }
}

/// Follows the claims and the announcer's state.
#[derive(Clone, Default)]
pub struct PresenceTracker {
    // The inputs of the last update.
    facts: Facts,
    announcer: AnnouncerState,
    tallies: Tallies,
}

/// What an update has affected.
pub struct Changes {
    /// The addresses that were counted again.
    pub(crate) vips: BTreeSet<Vip>,
    /// The leases whose presence may have changed.
    pub leases: BTreeSet<ObjectName>,
}

impl PresenceTracker {
    /// Applies the current inputs.
    pub fn update(&mut self, facts: &Facts, announcer: &AnnouncerState) -> Changes {
        let old_facts = std::mem::replace(&mut self.facts, facts.clone());
        let old_announcer = std::mem::replace(&mut self.announcer, announcer.clone());

        let mut changes = Changes { vips: facts.changed_vips(&old_facts).collect(), leases: BTreeSet::new() };
        changes.vips.extend(announcer.bound.changed_keys(&old_announcer.bound));
        changes.vips.extend(announcer.failures.changed_keys(&old_announcer.failures));
        changes.vips.extend(announcer.backend.outstanding.changed_keys(&old_announcer.backend.outstanding));
        changes.vips.extend(announcer.backend.advertised.changed_keys(&old_announcer.backend.advertised));

        for &vip in &changes.vips {
            self.tallies.count(vip, &old_facts, &old_announcer, SUBTRACT);
            self.tallies.count(vip, facts, announcer, ADD);
            let claims = old_facts.claims_of(vip).chain(facts.claims_of(vip));
            changes.leases.extend(claims.filter_map(|claim| claim.nodes.lease()).cloned());
        }

        // A changed grant may have a new term, which `presence` compares with the counts.
        changes.leases.extend(facts.grants.changed_keys(&old_facts.grants).filter_map(Nodes::lease).cloned());
        changes
    }

    /// The state of the VIPs of `lease`, as of the last update.
    pub fn presence(&self, lease: &ObjectName) -> Presence {
        let term = self.facts.grants.get(&Nodes::Holder(lease.clone())).and_then(|grant| grant.term());
        let Some(tally) = self.tallies.leases.get(lease) else {
            // The lease has no VIP to wait for, in either direction.
            return Presence { is_absent: true, advertised_in: term };
        };
        let advertised_in = term.filter(|term| tally.is_advertised_in(*term));
        Presence { is_absent: tally.present == 0, advertised_in }
    }

    /// Whether a VIP without a claim is bound or advertised. It may have belonged to any lease, so none is withdrawn.
    pub const fn has_unclaimed(&self) -> bool {
        self.tallies.unclaimed > 0
    }
}

/// The address counts of all leases. An entry is removed when its counts reach zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Tallies {
    leases: BTreeMap<ObjectName, Tally>,
    /// The addresses that are bound or advertised without a claim.
    unclaimed: isize,
}

/// The address counts of one lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Tally {
    /// The addresses that are bound or advertised, and that only this lease claims.
    present: isize,
    /// The number of claims whose address is bound and advertised, by term. `None` counts the other claims.
    terms: BTreeMap<Option<u64>, isize>,
}

impl Tally {
    /// Whether all addresses are advertised in `term`.
    fn is_advertised_in(&self, term: u64) -> bool {
        self.terms.keys().all(|advertised_in| *advertised_in == Some(term))
    }

    fn count_term(&mut self, term: Option<u64>, weight: isize) {
        let count = self.terms.entry(term).or_default();
        *count += weight;
        if *count == 0 {
            self.terms.remove(&term);
        }
    }
}

impl Tallies {
    /// Adds or subtracts what `vip` contributes.
    fn count(&mut self, vip: Vip, facts: &Facts, announcer: &AnnouncerState, weight: isize) {
        self.count_terms(vip, facts, announcer, weight);
        // An outstanding VIP is advertised, or withdrawn without confirmation.
        let is_present = announcer.bound.contains(&vip) || announcer.backend.outstanding.contains(&vip);
        if is_present {
            self.count_present(vip, facts, weight);
        }
    }

    /// Counts each claim of `vip` under the term in which the address is advertised.
    fn count_terms(&mut self, vip: Vip, facts: &Facts, announcer: &AnnouncerState, weight: isize) {
        for claim in facts.claims_of(vip) {
            if let Some(lease) = claim.nodes.lease()
                && !has_conflict(claim, announcer)
            {
                self.update_tally(lease, |tally| tally.count_term(advertised_in(claim, announcer), weight));
            }
        }
    }

    /// Counts an address that is bound or advertised, for the lease that must wait for its withdrawal.
    fn count_present(&mut self, vip: Vip, facts: &Facts, weight: isize) {
        let mut claims = facts.claims_of(vip);
        let Some(first_claim) = claims.next() else {
            self.unclaimed += weight;
            return;
        };
        // A shared address may stay for the sake of another claim.
        if let Some(lease) = first_claim.nodes.lease()
            && claims.all(|claim| claim.nodes == first_claim.nodes)
        {
            self.update_tally(lease, |tally| tally.present += weight);
        }
    }

    /// Changes the tally of `lease`, and removes it if all its counts are then zero.
    fn update_tally(&mut self, lease: &ObjectName, edit: impl FnOnce(&mut Tally)) {
        let tally = self.leases.entry(lease.clone()).or_default();
        edit(tally);
        if *tally == Tally::default() {
            self.leases.remove(lease);
        }
    }
}

/// Whether the VIP is new and another host uses it. Every node would fail to serve it, so it does not
/// delay a handover.
fn has_conflict(claim: &Claim, announcer: &AnnouncerState) -> bool {
    claim.is_new && announcer.failures.get(&claim.vip).is_some_and(|failure| failure.is_everywhere())
}

/// The term in which the VIP is bound and advertised.
fn advertised_in(claim: &Claim, announcer: &AnnouncerState) -> Option<u64> {
    // Without an interface, kube-proxy handles the traffic and the VIP is never bound.
    let needs_binding = claim.interface != Interface::None;
    if needs_binding && !announcer.bound.contains(&claim.vip) {
        return None;
    }
    announcer.backend.advertised.get(&claim.vip).copied()
}

#[cfg(test)]
mod tests;
