//! Decides when a shutdown has unbound all that it can. Pure.

use vipcast_base::observed::{AnnouncerState, BindCause};
use vipcast_base::vip::{Facts, Leftovers, Vip};

/// Whether the announcer has yet to remove a VIP. It repeats a request that has timed out, but a refusal is final.
pub fn is_unbinding(facts: &Facts, state: &AnnouncerState) -> bool {
    state.bound.iter().chain(&state.retained).any(|vip| {
        // An address of a previous run stays while its Service may not be listed yet.
        let may_be_claimed = facts.is_incomplete && facts.claims_of(*vip).next().is_none();
        let is_refused = state.failures.get(vip).is_some_and(|failure| failure.cause != BindCause::Timeout);
        !is_foreign(facts, *vip) && !may_be_claimed && !is_refused
    })
}

/// Whether the address stays bound for another process on this node.
pub fn is_foreign(facts: &Facts, vip: Vip) -> bool {
    facts.claims_of(vip).any(|claim| facts.leftovers(claim) == Leftovers::Foreign)
}
