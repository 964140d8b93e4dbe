//! Gives each address the worst attributes that beat the routes of its previous owners.
//!
//! An owner's route counts as stale from when the plan takes the address away, or changes its attributes. It is gone
//! once that member has reported its withdrawals as complete for one lease duration, or after the stale route lifetime.
//!
//! Only the coordinator knows these routes. The next one infers them from the attributes in the plan, and waits for all
//! members. An address that gets no new owner therefore stays in the plan meanwhile, as a *vacant* entry.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::super::fencing::{do_all_follow_origin, is_origin_needed};
use super::super::plan::{Entry, Node, Phase, Plan};
use super::super::report::MemberState;
use super::super::roster::{Member, Roster};
use super::{Planner, PlannerInputs, Round};
use crate::session::{Fences, REST_DELAY, STALE_ROUTE_LIFETIME};
use vipcast_base::time::Instant;
use vipcast_base::vip::FenceAttributes;
use vipcast_settings::OriginFence;
use vipcast_wire::bgp::Origin;

/// The node that has advertised a stale route.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Advertiser {
    Node(Node),
    /// An owner from before this coordinator's term.
    Unknown,
}

/// A route that routers may still have.
#[derive(Clone, Debug)]
struct StaleRoute {
    advertiser: Advertiser,
    attributes: FenceAttributes,
    /// When it became stale.
    since: Instant,
}

/// What the coordinator knows about the routes of previous owners.
#[derive(Clone, Debug, Default)]
pub(super) struct StaleRoutes {
    /// The term of the Services lease in which this was learned.
    term: Option<u64>,
    by_address: BTreeMap<IpAddr, Vec<StaleRoute>>,
    /// Since when each advertiser has reported its withdrawals as complete.
    withdrawn_since: BTreeMap<Advertiser, Instant>,
    /// The nodes that may be the unknown advertiser, because no such report has lasted for the hold-down in this term.
    suspects: BTreeSet<Node>,
    /// The owner's own stale attributes, where they are better than its entry's. The entry does not imply them.
    replaced: BTreeMap<IpAddr, FenceAttributes>,
    /// When each address with a lowered MED has had its owner for the [`REST_DELAY`], counted within this term.
    rests_at: BTreeMap<IpAddr, Instant>,
}

impl StaleRoutes {
    pub(super) fn addresses(&self) -> impl Iterator<Item = &IpAddr> {
        self.by_address.keys()
    }

    /// The value of [`Plan::replaced_fences`] for the entries of `plan`.
    pub(super) fn replaced_fences(&self, plan: &Plan) -> BTreeMap<Node, FenceAttributes> {
        let mut by_owner = BTreeMap::new();
        for (address, &fence) in &self.replaced {
            let Some(entry) = plan.entries.get(address) else { continue };
            let best = by_owner.entry(entry.owner.clone()).or_insert(fence);
            *best = fence.better_of(*best);
        }
        by_owner
    }

    /// Records whether routers may have a better route from `owner` than its `planned` one.
    fn note_replaced(&mut self, address: IpAddr, owner: &Node, planned: FenceAttributes) {
        let own = Advertiser::Node(owner.clone());
        let routes = self.by_address.get(&address).into_iter().flatten();
        let own_routes = routes.filter(|route| route.advertiser == own);
        let best = own_routes.map(|route| route.attributes).fold(planned, FenceAttributes::better_of);
        if best != planned {
            self.replaced.insert(address, best);
        }
    }

    fn insert(&mut self, now: Instant, address: IpAddr, advertiser: Advertiser, attributes: FenceAttributes) {
        let routes = self.by_address.entry(address).or_default();
        routes.retain(|route| route.advertiser != advertiser || route.attributes != attributes);
        routes.push(StaleRoute { advertiser, attributes, since: now });
    }

    /// The attributes of the stale routes that `owner` has to beat. Its own route replaces its earlier ones.
    fn rivals_of(&self, address: IpAddr, owner: &Node) -> impl Iterator<Item = FenceAttributes> {
        let own = Advertiser::Node(owner.clone());
        let routes = self.by_address.get(&address).into_iter().flatten();
        routes.filter(move |route| route.advertiser != own).map(|route| route.attributes)
    }

    /// Applies the members' reports, and returns the addresses that a change affects.
    fn follow(&mut self, now: Instant, roster: &Roster, hold_down: Duration) -> Vec<IpAddr> {
        let mut withdrawn = BTreeSet::new();
        for (node, _) in roster.iter().filter(|(_, member)| has_withdrawn(now, member)) {
            let advertiser = Advertiser::Node(node.clone());
            // A member retracts its report if it then finds that its session was lost.
            let has_lasted = self.withdrawn_since.get(&advertiser).is_some_and(|since| *since + hold_down <= now);
            if has_lasted {
                self.suspects.remove(node);
            }
            withdrawn.insert(advertiser);
        }
        if self.suspects.iter().all(|node| withdrawn.contains(&Advertiser::Node(node.clone()))) {
            withdrawn.insert(Advertiser::Unknown);
        }
        if withdrawn.iter().eq(self.withdrawn_since.keys()) {
            return Vec::new();
        }

        let earlier = std::mem::take(&mut self.withdrawn_since);
        for advertiser in withdrawn {
            let since = earlier.get(&advertiser).copied().unwrap_or(now);
            self.withdrawn_since.insert(advertiser, since);
        }
        let has_changed = |route: &StaleRoute| {
            earlier.contains_key(&route.advertiser) != self.withdrawn_since.contains_key(&route.advertiser)
        };
        let affected = self.by_address.iter().filter(|(_, routes)| routes.iter().any(has_changed));
        affected.map(|(address, _)| *address).collect()
    }

    /// Forgets the routes to `address` that are gone. Returns when the next one is.
    fn expire(&mut self, now: Instant, address: IpAddr, timers: Timers) -> Option<Instant> {
        let expiry = |route: &StaleRoute| {
            let timeout = route.since + timers.lifetime;
            match self.withdrawn_since.get(&route.advertiser) {
                Some(since) => timeout.min(route.since.max(*since) + timers.hold_down),
                None => timeout,
            }
        };
        let routes = self.by_address.get_mut(&address)?;
        routes.retain(|route| now < expiry(route));
        let next_expiry = routes.iter().map(expiry).min();
        if next_expiry.is_none() {
            self.by_address.remove(&address);
        }
        next_expiry
    }
}

/// When a stale route is gone.
#[derive(Clone, Copy)]
struct Timers {
    /// How long it lasts if its advertiser reports nothing.
    lifetime: Duration,
    /// How long the advertiser's report must last. In that time the update spreads, or a failed member expires.
    hold_down: Duration,
}

/// Whether the member reports its withdrawals as complete. A revocation leaves the last report of a failed member in
/// its Lease, so only that of a process that has shut down counts afterwards.
fn has_withdrawn(now: Instant, member: &Member) -> bool {
    let report = &member.report;
    let has_shut_down = report.state == MemberState::Revoked && report.profile.is_leaving();
    report.progress.is_withdrawn && (member.is_alive(now) || has_shut_down)
}

impl Planner {
    /// The fences for a round that starts from `current`.
    ///
    /// The need for an automatic ORIGIN fence is never revised, and passes to the next coordinator with the plan. A member that
    /// restarts knows no router at first, which would otherwise change all routes twice.
    pub(super) fn choose_fences(&mut self, current: Option<&Plan>, inputs: PlannerInputs<'_>) -> Fences {
        if self.fences.origin == OriginFence::Auto {
            let is_new_term = self.stale_routes.term != Some(inputs.term);
            let mut entries = current.iter().flat_map(|plan| plan.entries.values());
            let was_needed = is_new_term && entries.any(|entry| entry.fence.origin != Origin::Igp);
            if was_needed || is_origin_needed(inputs.roster) {
                self.fences.require_origin();
            }
        }
        if do_all_follow_origin(inputs.at.now, inputs.roster) {
            self.fences
        } else {
            Fences { origin: OriginFence::Off, ..self.fences }
        }
    }

    /// Applies the members' reports to the stale routes, and returns the addresses that need an evaluation.
    pub(super) fn follow_stale_routes(&mut self, round: &Round<'_>) -> Vec<IpAddr> {
        let inputs = round.inputs;
        let mut addresses = Vec::new();
        if self.stale_routes.term != Some(inputs.term) {
            self.infer_stale_routes(round);
            // Their evaluation starts the time until they rest.
            let lowered = round.stored.entries.iter().filter(|(_, entry)| round.fences.has_lowered_med(entry.fence));
            addresses.extend(lowered.map(|(address, _)| *address));
        }
        addresses.extend(self.stale_routes.follow(inputs.at.now, inputs.roster, self.config.duration));
        addresses
    }

    /// Starts a coordinator's term with the stale routes that the plan implies.
    fn infer_stale_routes(&mut self, round: &Round<'_>) {
        let inputs = round.inputs;
        let now = inputs.at.now;
        let mut stale = StaleRoutes { term: Some(inputs.term), ..StaleRoutes::default() };
        stale.suspects.extend(inputs.roster.iter().map(|(node, _)| node.clone()));
        if self.may_have_legacy_owner(now) {
            // kube-vip has no member Lease.
            stale.suspects.extend(inputs.inventory.keys().map(|node| Node::from(node.as_str())));
        }

        // The round's ORIGIN fence may only be waiting for a member that ignores the planned ORIGIN.
        let fences = self.fences;
        if fences.is_any_on() {
            for (address, entry) in round.stored.entries.iter() {
                if let Some(beaten) = fences.beaten_by(entry.fence) {
                    stale.insert(now, *address, Advertiser::Unknown, beaten);
                }
                if let Some(&replaced) = round.stored.replaced_fences.get(&entry.owner) {
                    stale.insert(now, *address, Advertiser::Node(entry.owner.clone()), fences.sent(replaced));
                }
                if entry.is_releasing() {
                    stale.insert(now, *address, Advertiser::Node(entry.owner.clone()), fences.sent(entry.fence));
                }
            }
        }
        self.stale_routes = stale;
    }

    /// Updates the stale routes and the attributes of the addresses that the round has evaluated.
    pub(super) fn update_fences(&mut self, round: &mut Round<'_>) {
        let now = round.inputs.at.now;
        let profiles = || round.inputs.roster.iter().map(|(_, member)| &member.report.profile);
        let has_routes = round.fences.is_any_on() || profiles().any(|profile| profile.asn.is_some());
        // The limit keeps a member's report from overflowing a deadline.
        let own_routers_seconds = profiles().map(|profile| profile.stale_seconds.min(u32::MAX.into())).max();
        let lifetime = STALE_ROUTE_LIFETIME.max(Duration::from_secs(own_routers_seconds.unwrap_or_default()));
        let timers = Timers { lifetime, hold_down: self.config.duration };

        for &address in &round.visited {
            self.stale_routes.expire(now, address, timers);
            if has_routes {
                self.update_fence(round, address);
            }
            self.stale_routes.replaced.remove(&address);
            let Some(next_expiry) = self.stale_routes.expire(now, address, timers) else { continue };
            self.schedule_evaluation(address, next_expiry);

            let next = self.cache.ledger.entries().get(&address);
            if let Some(entry) = next.or_else(|| round.stored.entries.get(&address)) {
                self.stale_routes.note_replaced(address, &entry.owner, round.fences.sent(entry.fence));
            }

            let has_owner = next.is_some();
            if let Some(orphan) = round.orphans.remove(&address)
                && round.fences.is_any_on()
                && !has_owner
            {
                // The entry of a failed owner still assigns the address to it, which a vacant one must not.
                let phase =
                    if orphan.is_releasing() { orphan.phase } else { Phase::Releasing { since: round.revision } };
                self.cache.ledger.put_vacant(address, &Entry { phase, ..orphan });
            }
        }
    }

    /// Records the route that the round makes stale, and sets the attributes of the address's next route.
    fn update_fence(&mut self, round: &Round<'_>, address: IpAddr) {
        let now = round.inputs.at.now;
        let fences = round.fences;
        let stored = round.stored.entries.get(&address);
        let previous = stored.filter(|entry| !entry.is_releasing());
        let next = self.cache.ledger.entries().get(&address).filter(|entry| !entry.is_releasing()).cloned();

        if stored.is_none() && next.is_some() && self.may_have_legacy_owner(now) {
            self.stale_routes.insert(now, address, Advertiser::Unknown, FenceAttributes::BEST);
        }
        if let Some(previous) = previous
            && next.as_ref().is_none_or(|next| next.owner != previous.owner)
        {
            self.stale_routes.insert(
                now,
                address,
                Advertiser::Node(previous.owner.clone()),
                fences.sent(previous.fence),
            );
        }

        let Some(next) = next else {
            self.stale_routes.rests_at.remove(&address);
            return;
        };
        let has_same_owner = previous.is_some_and(|previous| previous.owner == next.owner);
        // A round that changes the entry is followed by another evaluation, which then starts the time.
        let is_calm = if has_same_owner && fences.has_lowered_med(next.fence) {
            self.poll_rest_delay(now, address)
        } else {
            self.stale_routes.rests_at.remove(&address);
            false
        };
        let rivals: Vec<_> = self.stale_routes.rivals_of(address, &next.owner).collect();
        let may_rest = is_calm && rivals.is_empty();
        let fence =
            if has_same_owner && !may_rest { fences.relaxed(next.fence, rivals) } else { fences.beating(rivals) };
        if fence == next.fence {
            return;
        }
        // The owner may fail before it has replaced its route.
        if has_same_owner {
            self.stale_routes.insert(now, address, Advertiser::Node(next.owner.clone()), fences.sent(next.fence));
        }
        self.cache.ledger.put(address, Some(Entry { fence, ..next }));
    }

    /// Returns whether the [`REST_DELAY`] of `address` has passed. If not, schedules an evaluation for its end.
    fn poll_rest_delay(&mut self, now: Instant, address: IpAddr) -> bool {
        let rests_at = *self.stale_routes.rests_at.entry(address).or_insert(now + REST_DELAY);
        self.poll_address_deadline(now, address, rests_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::elector::Moment;
    use crate::election::record::{MicroTime, Version};
    use crate::placement::report::Stored;
    use crate::placement::roster::{ObservedLease, Source};

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    /// A member whose Lease of 5 s was written at 100 s.
    fn member(state: &str, impairments: &[&str], is_withdrawn: bool) -> Member {
        let report = serde_json::json!({
            "node": "n1", "instance": "n1", "epoch": 1, "state": state, "durationSeconds": 5,
            "profile": {"impairments": impairments}, "progress": {"isWithdrawn": is_withdrawn},
        });
        let report = Stored { version: Version("1".to_owned()), value: serde_json::from_value(report).unwrap() };
        let written = Moment { now: at(100), wall: MicroTime(0) };
        let mut roster = Roster::default();
        roster.observe(written, ObservedLease { report, renewed: None }, Source::Event);
        roster.get("n1").unwrap().clone()
    }

    #[test]
    fn a_withdrawal_report_counts_only_from_a_member_that_is_alive_or_has_shut_down() {
        // Whether the report counts just before the Lease duration has passed, and from then on.
        let cases: [(&str, &[&str], _); 6] = [
            ("active", &[], [true, false]),
            ("active", &["leaving"], [true, false]),
            ("idle", &[], [true, true]),
            ("revoked", &[], [false, false]),
            ("revoked", &["drained"], [false, false]),
            ("revoked", &["leaving"], [true, true]),
        ];
        for (state, impairments, expected) in cases {
            let counts = |member: Member| [at(104), at(105)].map(|now| has_withdrawn(now, &member));
            assert_eq!(counts(member(state, impairments, true)), expected, "{state} {impairments:?}");
            assert_eq!(counts(member(state, impairments, false)), [false, false], "{state} {impairments:?}");
        }
    }
}
