//! A successor's part in the failure of an owner: it revokes the owner's epoch early and, while the API is down, serves
//! the owner's ARP addresses itself. That is the one case in which ownership changes without the lease store.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::demand::Demand;
use super::eligibility::Candidate;
use super::plan::{Entry, Node, Phase, Plan};
use super::report::{MemberState, Penalty, Profile};
use super::roster::{Member, Roster};
use crate::base::time::Instant;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::election::record::Version;
use crate::ownership::liveness::{Contact, Evidence, Extension, Guard, Holdover, Key, Opinion, Path, StoreHealth};

/// An owner whose addresses this node takes while the API is down.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Vacancy {
    /// The owner's member Lease as last seen.
    version: Version,
    /// A live successor that ranks before this node, and takes the addresses that it can serve.
    senior: Option<Node>,
    is_host_silent: bool,
}

/// An address that this node serves in place of its owner. It keeps the owner's term, so any later one outranks it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interim {
    pub(crate) owner: Node,
    pub(crate) term: u64,
    /// Whether the owner's host is silent. If it answers, the owner may be alive and may only have named other
    /// successors, so the address is not defended against it.
    pub(crate) is_defended: bool,
    version: Version,
    /// Whether `version` is a renewal that appeared after the takeover.
    is_late_renewal: bool,
}

impl Interim {
    /// A renewal that waited in the API can be stored after its sender has failed. Only one can, because each is a
    /// compare-and-swap, so the next one shows the owner's present state.
    fn discount_late_renewal(&mut self, roster: &Roster) {
        let Some(owner) = roster.get(&self.owner) else { return };
        if !self.is_late_renewal && owner.version != self.version {
            self.version = owner.version.clone();
            self.is_late_renewal = true;
        }
    }
}

/// The inputs of [`Succession::update`].
pub(crate) struct TakeoverInputs<'a> {
    pub(crate) node: &'a str,
    pub(crate) profile: &'a Profile,
    pub(crate) plan: Option<&'a Plan>,
    pub(crate) roster: &'a Roster,
    pub(crate) demands: &'a [Demand],
    pub(crate) inventory: &'a Inventory,
    /// Whether the plan entitles this node to serve an address.
    pub(crate) is_entitled: &'a dyn Fn(IpAddr) -> bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Succession {
    /// The owners that have fenced themselves, each with the version of its member Lease that may be revoked.
    failed: BTreeMap<Node, Version>,
    vacancies: BTreeMap<Node, Vacancy>,
    interim: BTreeMap<IpAddr, Interim>,
    holdover: Holdover,
}

/// Orders the candidates for successors; lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_doubtful: bool,
    /// How many of the owner's addresses the candidate can serve.
    servable: Reverse<usize>,
    penalty: Penalty,
    /// Starting with the names after the owner's spreads the heartbeats over the cluster.
    precedes_owner: bool,
}

/// The candidates for this node's successors, best first. In ARP mode they must be able to probe its host.
pub(crate) fn candidates(
    node: &str,
    profile: &Profile,
    roster: &Roster,
    can_serve: impl Fn(&str, &Profile) -> usize,
) -> Vec<Contact> {
    let is_near = |contact: &Contact| {
        profile.interface.is_empty()
            || profile.link(&profile.interface).is_some_and(|it| it.contains(contact.address.ip()))
    };
    let mut ranked = Vec::new();
    for (name, member) in roster.iter() {
        let report = &member.report;
        let Some(contact) = &report.contact else { continue };
        if **name == *node
            || report.state == MemberState::Revoked
            || !report.profile.is_available()
            || !is_near(contact)
        {
            continue;
        }
        let rank = Rank {
            is_doubtful: !member.is_plausible,
            servable: Reverse(can_serve(name, &report.profile)),
            penalty: report.profile.penalty(),
            precedes_owner: **name < *node,
        };
        ranked.push((rank, contact));
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, contact)| contact.clone()).collect()
}

impl Succession {
    /// Applies the evidence. `lifetime` is set if this node may replace owners, to the time for which a dead process's
    /// kernel may answer. Returns whether [`Self::update`] must be called.
    pub(crate) fn assess(
        &mut self,
        now: Instant,
        evidence: &Evidence,
        store: &StoreHealth,
        roster: &Roster,
        lifetime: Option<Duration>,
    ) -> bool {
        // A member that has written again has not failed.
        self.failed.retain(|node, version| roster.get(node).is_some_and(|member| member.version == *version));

        let mut vacancies = BTreeMap::new();
        if !evidence.silent.is_empty() {
            for (node, member) in roster.iter().filter(|(_, member)| member.report.state == MemberState::Active) {
                if member.report.group.as_ref().is_some_and(|group| evidence.has_failed(group, member.changed)) {
                    self.failed.insert(node.clone(), member.version.clone());
                }
                // While the store works, it alone changes ownership.
                if store.is_failing(now)
                    && let Some(lifetime) = lifetime
                    && let Some(vacancy) = vacancy(now, evidence, member, lifetime)
                {
                    vacancies.insert(node.clone(), vacancy);
                }
            }
        }
        let has_other_vacancies = vacancies != self.vacancies;
        self.vacancies = vacancies;

        for interim in self.interim.values_mut() {
            interim.discount_late_renewal(roster);
        }
        self.holdover.extend(now, store);
        // A node without a path would not notice the owner's return.
        let is_over = !self.interim.is_empty() && (evidence.path.is_down() || self.extension(now).is_none());
        if is_over {
            self.interim.clear();
        }
        has_other_vacancies || is_over
    }

    /// Takes the addresses of vacant owners, and gives up those that the plan has settled.
    pub(crate) fn update(&mut self, now: Instant, inputs: &TakeoverInputs<'_>) {
        let was_idle = self.interim.is_empty();
        // The addresses of vacant owners are taken again below. The other owners are no longer silent, and may be alive.
        self.interim.retain(|address, interim| {
            !self.vacancies.contains_key(&interim.owner) && inputs.awaits(*address, interim)
        });
        for interim in self.interim.values_mut() {
            interim.is_defended = false;
        }
        if self.has_vacancy()
            && let Some(plan) = inputs.plan
        {
            self.take_vacant_addresses(plan, inputs);
        }

        if self.interim.is_empty() {
            self.holdover = Holdover::default();
        } else if was_idle {
            self.holdover = Holdover::unleased(now);
        }
    }

    fn take_vacant_addresses(&mut self, plan: &Plan, inputs: &TakeoverInputs<'_>) {
        for demand in inputs.demands {
            let Some(entry) = plan.entries.get(&demand.address) else { continue };
            let Some(vacancy) = self.vacancies.get(&entry.owner) else { continue };
            // An address that no node has served yet may belong to another host.
            if entry.needs_probe || entry.destination().is_none() || !inputs.inherits(demand, entry, vacancy) {
                continue;
            }

            let interim = Interim {
                owner: entry.owner.clone(),
                term: entry.term,
                is_defended: vacancy.is_host_silent,
                version: vacancy.version.clone(),
                is_late_renewal: false,
            };
            self.interim.insert(demand.address, interim);
        }
    }

    /// The owners whose epochs this node may revoke.
    pub(crate) fn failed(&self) -> impl Iterator<Item = &Node> {
        self.failed.keys()
    }

    /// Whether an owner has failed while none of its successors reaches the API.
    pub(crate) fn has_vacancy(&self) -> bool {
        !self.vacancies.is_empty()
    }

    pub(crate) const fn interim(&self) -> &BTreeMap<IpAddr, Interim> {
        &self.interim
    }

    /// The owners whose addresses this node serves.
    pub(crate) fn replaced(&self) -> BTreeSet<&Node> {
        self.interim.values().map(|interim| &interim.owner).collect()
    }

    pub(crate) fn replaced_keys(&self, roster: &Roster) -> BTreeSet<Key> {
        let contacts = self.replaced().into_iter().filter_map(|node| roster.get(node)?.report.contact.as_ref());
        contacts.map(|contact| contact.key).collect()
    }

    /// Until when this node may serve the interim addresses.
    pub(crate) fn extension(&self, now: Instant) -> Option<Extension> {
        self.holdover.extension(now, &Guard::default())
    }

    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        self.holdover.deadline(now)
    }
}

/// Whether the owner has stopped answering, and no successor that could revoke its epoch has the API.
fn vacancy(now: Instant, evidence: &Evidence, owner: &Member, lifetime: Duration) -> Option<Vacancy> {
    let group = owner.report.group.as_ref()?;
    let own = evidence.own.as_ref()?;
    let rank = group.rank(own.key)?;
    let silence = evidence.silent.get(&group.leader.key)?;

    let senior = match group.other(own.key).map(|other| (other, silence.opinions.get(&other.key))) {
        Some((other, Some(Opinion::Agrees { is_store_failing: true, .. }))) => {
            (rank > 0).then(|| other.node.as_str().into())
        }
        // The other successor can revoke the epoch, still reaches the owner, or has not answered yet.
        Some((_, Some(Opinion::Agrees { .. } | Opinion::Disagrees) | None)) => return None,
        Some((_, Some(Opinion::Absent))) | None => None,
    };

    // The kernel of a dead process keeps answering until its addresses expire.
    let is_host_silent = silence.is_host_silent;
    let is_gone = is_host_silent || now >= silence.since + lifetime;
    (is_gone && evidence.path == Path::Works).then_some(Vacancy {
        version: owner.version.clone(),
        senior,
        is_host_silent,
    })
}

impl TakeoverInputs<'_> {
    /// Whether no node serves the address under the plan yet.
    fn awaits(&self, address: IpAddr, interim: &Interim) -> bool {
        let has_resumed = |owner: &Member| {
            let has_renewed = owner.version != interim.version && owner.report.state != MemberState::Revoked;
            has_renewed && !owner.report.progress.is_absent
        };
        match self.plan.and_then(|plan| plan.entries.get(&address)).filter(|entry| entry.destination().is_some()) {
            None => false,
            Some(entry) if entry.owner == interim.owner => !self.roster.get(&entry.owner).is_some_and(has_resumed),
            Some(entry) if *entry.owner == *self.node => !(self.is_entitled)(address),
            Some(entry) => entry.phase != Phase::Settled,
        }
    }

    /// Whether this node is the first live successor that can serve the address.
    fn inherits(&self, demand: &Demand, entry: &Entry, vacancy: &Vacancy) -> bool {
        let is_on_a_lan = || {
            let owner = self.roster.get(&entry.owner);
            owner.is_some_and(|owner| owner.report.profile.links.iter().any(|link| link.contains(demand.address)))
        };
        let can_serve = |name: &str, profile: &Profile| {
            let labels = self.inventory.get(name).map(|node| &node.labels);
            Candidate { name, profile, labels }.obstacle(demand, is_on_a_lan).is_none()
        };
        let senior = vacancy.senior.as_ref().and_then(|name| Some((name, &self.roster.get(name)?.report.profile)));
        demand.local_problem.is_none()
            && can_serve(self.node, self.profile)
            && senior.is_none_or(|(name, profile)| !can_serve(name, profile))
    }
}
