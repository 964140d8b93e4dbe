//! Keeps the results of all Services, and replaces those that were evaluated again. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::output::Remarks;
use super::{Dirty, Reconciled, ServiceVerdict};
use crate::request::needs::{NeedsTable, ServiceNeeds};
use vipcast_base::vip::{Claim, ObjectName, Vip};
use vipcast_ownership_core::placement::demand::Demand;

/// The result for one Service.
pub(super) struct Evaluation {
    pub(super) verdict: ServiceVerdict,
    pub(super) claims: Vec<Claim>,
    pub(super) demands: Vec<Demand>,
    /// Whether the status needs an update, possibly after an address conflict probe.
    pub(super) is_outdated: bool,
    /// `None` if the Service needs no lease besides the global one.
    pub(super) eligible: Option<EligibleNodes>,
    pub(super) needs: ServiceNeeds,
    pub(super) remarks: Remarks,
}

/// How Services use an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AddressState {
    Unused,
    /// A Service requests it, and none that does has it in its status.
    New,
    /// A Service requests it and has it in its status.
    Kept,
}

/// The result of the last reconciliation, with the indexes that keep it current.
#[derive(Clone, Debug, Default)]
pub(super) struct Results {
    pub(super) reconciled: Reconciled,
    pub(super) needs: NeedsTable,
    /// The Services under each lease.
    leases: BTreeMap<ObjectName, LeaseUsers>,
    /// The addresses that are [`AddressState::New`], and those that are [`AddressState::Kept`].
    pub(super) new_addresses: BTreeSet<IpAddr>,
    pub(super) kept_addresses: BTreeSet<IpAddr>,
    /// Whether Services request more addresses than the limit allows.
    pub(super) is_over_limit: bool,
    /// The number of Services evaluated since startup.
    pub(super) evaluation_count: usize,
}

impl Results {
    pub(super) fn put_usage(&mut self, address: IpAddr, usage: AddressState) {
        self.new_addresses.remove(&address);
        self.kept_addresses.remove(&address);
        match usage {
            AddressState::Unused => return,
            AddressState::New => self.new_addresses.insert(address),
            AddressState::Kept => self.kept_addresses.insert(address),
        };
    }

    pub(super) fn requested_count(&self) -> usize {
        self.new_addresses.len() + self.kept_addresses.len()
    }

    /// Replaces the results for the `dirty` keys. `evaluations` are ordered by age. A Service without one is removed.
    pub(super) fn replace(&mut self, dirty: &Dirty, evaluations: Vec<Evaluation>) {
        self.evaluation_count += evaluations.len();
        let mut claims = BTreeMap::<IpAddr, Vec<Claim>>::new();
        let mut demands = BTreeMap::<IpAddr, Vec<Demand>>::new();
        let mut removed: BTreeSet<&ObjectName> = dirty.services.iter().collect();
        let mut changed_leases = BTreeSet::new();
        let mut joining_claims = Vec::new();
        for mut evaluation in evaluations {
            let joined = &evaluation.verdict.evidence.joined;
            joining_claims.extend(evaluation.claims.extract_if(.., |claim| joined.contains(&claim.vip.address())));
            for claim in evaluation.claims.drain(..) {
                claims.entry(claim.vip.address()).or_insert_with(|| Vec::with_capacity(1)).push(claim);
            }
            for demand in evaluation.demands.drain(..) {
                demands.entry(demand.address).or_insert_with(|| Vec::with_capacity(1)).push(demand);
            }
            removed.remove(&evaluation.verdict.name);
            self.put_service(evaluation, &mut changed_leases);
        }
        // The first claim and the first demand decide how an address is announced, so the holder's lead.
        for claim in joining_claims {
            claims.entry(claim.vip.address()).or_default().push(claim);
        }
        for shared in demands.values_mut() {
            shared.sort_by(|first, second| first.age.cmp(&second.age));
        }
        for name in removed {
            self.remove_service(name, &mut changed_leases);
        }

        for address in &dirty.addresses {
            self.reconciled.desired.claims.put(Vip::new(*address), claims.remove(address).map(Arc::from));
            self.reconciled.demands.put(*address, demands.remove(address).map(Arc::from));
        }
        for lease in changed_leases {
            self.update_lease(lease);
        }
    }

    /// Returns the Services whose VLAN has crossed the limit.
    pub(super) fn merge_needs(&mut self) -> Vec<ObjectName> {
        self.needs.merge_into(&mut self.reconciled.needs)
    }

    /// Stores the result for one Service, and adds its old and its new lease to `changed_leases`.
    fn put_service(&mut self, evaluation: Evaluation, changed_leases: &mut BTreeSet<ObjectName>) {
        let Evaluation { verdict, is_outdated, eligible, needs, mut remarks, .. } = evaluation;
        let name = verdict.name.clone();
        if let Some(previous) = self.reconciled.desired.verdicts.get(&name).cloned() {
            self.leave_lease(&previous, changed_leases);
            // Needs are stored by age, so those under the former one would stay behind.
            if previous.age() != verdict.age() {
                self.needs.put(&previous.age(), ServiceNeeds::default());
            }
        }

        if let (Some(lease), Some(eligible)) = (verdict.nodes.lease(), eligible) {
            self.leases.entry(lease.clone()).or_default().insert(name.clone(), eligible);
            changed_leases.insert(lease.clone());
        }
        self.needs.put(&verdict.age(), needs);
        self.reconciled.outdated.put(name.clone(), is_outdated);
        remarks.findings.shrink_to_fit();
        let remarks = if remarks == Remarks::default() { None } else { Some(Arc::new(remarks)) };
        self.reconciled.remarks.put(name.clone(), remarks);
        self.reconciled.desired.verdicts.put(name, Some(Arc::new(verdict)));
    }

    fn remove_service(&mut self, name: &ObjectName, changed_leases: &mut BTreeSet<ObjectName>) {
        let Some(previous) = self.reconciled.desired.verdicts.get(name).cloned() else { return };
        self.leave_lease(&previous, changed_leases);
        self.needs.put(&previous.age(), ServiceNeeds::default());
        self.reconciled.outdated.remove(name);
        self.reconciled.remarks.put(name.clone(), None);
        self.reconciled.desired.verdicts.put(name.clone(), None);
    }

    fn leave_lease(&mut self, previous: &ServiceVerdict, changed_leases: &mut BTreeSet<ObjectName>) {
        if let Some(lease) = previous.nodes.lease()
            && let Some(users) = self.leases.get_mut(lease)
        {
            users.remove(&previous.name);
            changed_leases.insert(lease.clone());
        }
    }

    /// Publishes the eligible nodes of a lease, or removes the lease if there are none.
    fn update_lease(&mut self, lease: ObjectName) {
        let eligible = match self.leases.get(&lease).and_then(LeaseUsers::eligible) {
            // An entry without a set of nodes admits all of them.
            Some(EligibleNodes::All) => Some(None),
            Some(EligibleNodes::Only(nodes)) => Some(Some(nodes)),
            None => {
                self.leases.remove(&lease);
                None
            }
        };
        self.reconciled.desired.leases.put(lease, eligible);
    }
}

/// The nodes that can serve a Service under its lease.
#[derive(Clone, Debug)]
pub(super) enum EligibleNodes {
    All,
    Only(BTreeSet<String>),
}

/// The Services under one lease.
#[derive(Clone, Debug, Default)]
struct LeaseUsers {
    /// The Services that any node can serve.
    unrestricted: BTreeSet<ObjectName>,
    /// The Services with policy Local, each with the nodes that have its endpoints.
    restricted: BTreeMap<ObjectName, BTreeSet<String>>,
}

impl LeaseUsers {
    fn insert(&mut self, service: ObjectName, eligible: EligibleNodes) {
        match eligible {
            EligibleNodes::All => {
                self.unrestricted.insert(service);
            }
            EligibleNodes::Only(nodes) => {
                self.restricted.insert(service, nodes);
            }
        }
    }

    fn remove(&mut self, service: &ObjectName) {
        self.unrestricted.remove(service);
        self.restricted.remove(service);
    }

    /// The nodes that can serve any of the Services. `None` if there are none, so that no election is held.
    fn eligible(&self) -> Option<EligibleNodes> {
        if !self.unrestricted.is_empty() {
            return Some(EligibleNodes::All);
        }
        let nodes: BTreeSet<String> = self.restricted.values().flatten().cloned().collect();
        if nodes.is_empty() { None } else { Some(EligibleNodes::Only(nodes)) }
    }
}
