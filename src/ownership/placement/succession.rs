//! A successor's part in the failure of an owner: it revokes the owner's epoch early and, while the API is down, serves
//! the owner's ARP addresses itself. That is the one case in which ownership changes without the lease store.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::demand::Demand;
use super::eligibility::Candidate;
use super::plan::{Entry, Node, Phase, Plan};
use super::report::{MemberState, Profile};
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

/// The candidates for this node's successors, best first. In ARP mode they must be able to probe its host.
pub(crate) fn candidates(
    (node, profile): (&str, &Profile),
    roster: &Roster,
    can_serve: impl Fn(&str, &Profile) -> usize,
) -> Vec<Contact> {
    let is_near = |contact: &Contact| {
        profile.interface.is_empty()
            || profile.link(&profile.interface).is_some_and(|it| it.contains(contact.address.ip()))
    };
    let others = roster.iter().filter(|(name, one)| &***name != node && one.report.state != MemberState::Revoked);
    let willing = others.filter(|(_, one)| one.report.profile.is_available());
    let mut all: Vec<_> = willing.filter_map(|(name, one)| Some((name, one, one.report.contact.as_ref()?))).collect();
    all.retain(|(.., contact)| is_near(contact));
    // Starting after this node spreads the heartbeats over the cluster.
    all.sort_by_cached_key(|(name, one, _)| {
        let profile = &one.report.profile;
        (!one.is_plausible, std::cmp::Reverse(can_serve(name, profile)), profile.penalty(), &***name < node)
    });
    all.into_iter().map(|(.., contact)| contact.clone()).collect()
}

impl Succession {
    /// Applies the evidence. `lifetime` is set if this node may replace owners, to the time for which a dead process's
    /// kernel may answer. Returns whether [`Self::update`] must be called.
    pub(crate) fn assess(
        &mut self,
        now: Instant,
        (evidence, store): (&Evidence, &StoreHealth),
        roster: &Roster,
        lifetime: Option<Duration>,
    ) -> bool {
        self.failed.retain(|node, version| roster.get(node).is_some_and(|member| member.version == *version));
        let mut vacancies = BTreeMap::new();
        let owners = roster.iter().filter(|(_, member)| member.report.state == MemberState::Active);
        for (node, member) in owners.take_while(|_| !evidence.silent.is_empty()) {
            if member.report.group.as_ref().is_some_and(|group| evidence.has_failed(group, member.changed)) {
                self.failed.insert(node.clone(), member.version.clone());
            }
            let lifetime = lifetime.filter(|_| store.is_failing(now));
            vacancies
                .extend(lifetime.and_then(|time| vacancy(now, evidence, member, time)).map(|it| (node.clone(), it)));
        }
        self.interim.values_mut().for_each(|interim| interim.discount_late_renewal(roster));
        self.holdover.extend(now, store);
        let is_cut_off = evidence.path.is_down();
        let is_over = !self.interim.is_empty() && (is_cut_off || self.extension(now).is_none());
        if is_over {
            self.interim.clear();
        }
        (std::mem::replace(&mut self.vacancies, vacancies) != self.vacancies) || is_over
    }

    /// Takes the addresses of vacant owners, and gives up those that the plan has settled.
    pub(crate) fn update(&mut self, now: Instant, inputs: &TakeoverInputs<'_>) {
        let was_idle = self.interim.is_empty();
        self.interim.retain(|address, interim| {
            !self.vacancies.contains_key(&interim.owner) && inputs.awaits(*address, interim)
        });
        self.interim.values_mut().for_each(|interim| interim.is_defended = false);
        for demand in inputs.demands.iter().take_while(|_| !self.vacancies.is_empty()) {
            let entry = inputs.plan.and_then(|plan| plan.entries.get(&demand.address));
            let Some(entry) = entry.filter(|entry| !entry.needs_probe && entry.destination().is_some()) else {
                continue;
            };
            if let Some(vacancy) = self.vacancies.get(&entry.owner).filter(|it| inputs.inherits(demand, entry, it)) {
                let (version, is_defended) = (vacancy.version.clone(), vacancy.is_host_silent);
                let (owner, term) = (entry.owner.clone(), entry.term);
                let interim = Interim { owner, term, is_defended, version, is_late_renewal: false };
                self.interim.insert(demand.address, interim);
            }
        }
        if self.interim.is_empty() {
            self.holdover = Holdover::default();
        } else if was_idle {
            self.holdover = Holdover::unleased(now);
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
    let (group, own) = (owner.report.group.as_ref()?, evidence.own.as_ref()?);
    let (rank, silence) = (group.rank(own.key)?, evidence.silent.get(&group.leader.key)?);
    let senior = match group.other(own.key).map(|other| (other, silence.opinions.get(&other.key))) {
        Some((other, Some(Opinion::Agrees { is_store_failing: true, .. }))) => {
            (rank > 0).then(|| other.node.as_str().into())
        }
        Some((_, Some(Opinion::Agrees { .. } | Opinion::Disagrees) | None)) => return None,
        Some((_, Some(Opinion::Absent))) | None => None,
    };
    let (is_host_silent, version) = (silence.is_host_silent, owner.version.clone());
    let is_gone = is_host_silent || now >= silence.since + lifetime;
    (is_gone && evidence.path == Path::Works).then_some(Vacancy { version, senior, is_host_silent })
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
