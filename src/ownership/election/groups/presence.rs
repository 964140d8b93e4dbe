//! Reports to each election whether its VIPs are bound and advertised on this node.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;

use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::vip::{Claim, Facts, Interface, Nodes, ObjectName, Vip};

/// The local state of one lease's VIPs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Presence {
    /// No VIP is bound or advertised.
    is_silent: bool,
    /// The term in which all VIPs are advertised.
    advertised_in: Option<u64>,
}

/// By lease.
pub(super) type Presences = BTreeMap<ObjectName, Presence>;

/// Computes the state of all leases in one pass, because there may be hundreds and renewals are frequent.
pub(super) async fn follow(
    mut served: watch::Receiver<AnnouncerState>,
    mut facts: watch::Receiver<Facts>,
    all: watch::Sender<Presences>,
) {
    loop {
        publish::set(&all, summarize(&facts.borrow_and_update(), &served.borrow_and_update()));
        let more = tokio::select! {
            more = facts.changed() => more,
            more = served.changed() => more,
        };
        if more.is_err() {
            return;
        }
    }
}

/// Forwards the state of one lease to its election.
pub(super) async fn forward(
    lease: ObjectName,
    mut all: watch::Receiver<Presences>,
    silent: watch::Sender<bool>,
    announced: watch::Sender<Option<u64>>,
) {
    loop {
        if let Some(Presence { is_silent, advertised_in }) = all.borrow_and_update().get(&lease).copied() {
            publish::set(&silent, is_silent);
            // Report each term once. A later session failure does not affect the handover.
            if advertised_in.is_some() {
                publish::set(&announced, advertised_in);
            }
        }
        if all.changed().await.is_err() {
            return;
        }
    }
}

fn summarize(facts: &Facts, served: &AnnouncerState) -> Presences {
    if let [(nodes, mandate)] = &facts.mandates.iter().collect::<Vec<_>>()[..]
        && let Some(lease) = nodes.lease()
        && facts.claims.iter().all(|claim| claim.nodes == **nodes)
    {
        // Fast path: a single lease may cover thousands of VIPs.
        let is_silent = served.bound.is_empty() && served.backend.outstanding.is_empty();
        let is_complete = || facts.claims.iter().all(|claim| is_advertised(claim, facts, served));
        // A follower has no term, and skips the pass over the claims.
        let advertised_in = match mandate.term() {
            Some(term) if is_complete() => Some(term),
            Some(_) | None => None,
        };
        return [(lease.clone(), Presence { is_silent, advertised_in })].into();
    }

    // `None` if several leases claim the VIP.
    let mut claimed_by: BTreeMap<Vip, Option<&Nodes>> = BTreeMap::new();
    let mut missing: BTreeSet<&Nodes> = BTreeSet::new();
    for claim in &facts.claims {
        let by = claimed_by.entry(claim.vip).or_insert(Some(&claim.nodes));
        *by = by.filter(|nodes| **nodes == claim.nodes);
        if !missing.contains(&claim.nodes) && !is_advertised(claim, facts, served) {
            missing.insert(&claim.nodes);
        }
    }

    let present = || served.bound.iter().chain(&served.backend.outstanding);
    // An unclaimed VIP counts against every lease.
    let has_stray = present().any(|vip| !claimed_by.contains_key(vip));
    let active: BTreeSet<&Nodes> = present().filter_map(|vip| *claimed_by.get(vip)?).collect();

    let mut presences = Presences::new();
    for (nodes, mandate) in &facts.mandates {
        let Some(lease) = nodes.lease() else { continue };
        let is_silent = !has_stray && !active.contains(nodes);
        let advertised_in = if missing.contains(nodes) { None } else { mandate.term() };
        presences.insert(lease.clone(), Presence { is_silent, advertised_in });
    }
    presences
}

/// Whether the VIP is bound and advertised in this term. A new VIP with an address conflict does not delay the
/// handover.
fn is_advertised(claim: &Claim, facts: &Facts, served: &AnnouncerState) -> bool {
    if claim.is_new && served.failures.get(&claim.vip).is_some_and(|failure| failure.is_everywhere) {
        return true;
    }
    let is_bound = claim.interface == Interface::None || served.bound.contains(&claim.vip);
    is_bound && served.backend.advertised.get(&claim.vip).copied() == facts.mandate(&claim.nodes).term()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::observed::BackendStatus;
    use crate::base::time::{Instant, Until};
    use crate::base::vip::{Mandate, Preference, Tenure};

    #[test]
    fn presence_of_a_lease_depends_only_on_its_own_vips() {
        let vip = |last| Vip::new([192, 0, 2, last].into());
        let [a, b] = ["a", "b"].map(|name| Nodes::Holder(ObjectName::new("kube-system", name)));
        let claim = |last, nodes: &Nodes| Claim::new(vip(last), nodes.clone());
        let until = Until::At(Instant::from_boot(Duration::from_secs(9)));
        let speak = |term| Mandate::Speak {
            until,
            term: Some(term),
            tenure: Tenure::Settled,
            preference: Preference::default(),
        };
        let facts = Facts {
            claims: vec![claim(1, &a), claim(2, &a), claim(3, &b)],
            mandates: [(a.clone(), speak(7)), (b.clone(), speak(8))].into(),
            ..Facts::default()
        };
        let see = |bound: &[u8], out: &[(u8, u64)]| {
            let bound = bound.iter().copied().map(vip).collect();
            let out = out.iter().map(|(last, term)| (vip(*last), *term)).collect();
            let served = AnnouncerState {
                bound,
                backend: BackendStatus { advertised: out, ..BackendStatus::default() },
                ..AnnouncerState::default()
            };
            let all = summarize(&facts, &served);
            [&a, &b].map(|nodes| all[nodes.lease().unwrap()]).map(|one| (one.is_silent, one.advertised_in))
        };
        assert_eq!(see(&[], &[]), [(true, None), (true, None)]);
        assert_eq!(see(&[1, 2], &[(1, 7)]), [(false, None), (true, None)]);
        assert_eq!(see(&[1, 2, 3], &[(1, 7), (2, 7), (3, 7)]), [(false, Some(7)), (false, None)]);
        assert_eq!(see(&[3], &[(3, 8)]), [(true, None), (false, Some(8))]);
        // A VIP that is no longer configured counts against every lease.
        assert_eq!(see(&[9], &[]), [(false, None), (false, None)]);
    }
}
