//! Supplies the tasks that change the kernel with the needs of Services and the owner of each address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::OptionFuture;
use tokio::sync::watch;

use super::needs::{Holder, Needs, Target};
use super::reconciled::Reconciled;
use crate::base::clock::sleep_until;
use crate::base::observed::AnnouncerState;
use crate::base::time::Instant;
use crate::base::vip::{Facts, Mandate, Nodes, Vip};
use crate::ownership::node_state::NodeState;
use crate::ownership::placement::Placements;

/// Where an address is announced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Location {
    Here,
    /// On this other node.
    On(String),
    Nowhere,
}

#[derive(Clone, Debug)]
pub(super) struct Ownership {
    node: String,
    pub(super) reconciled: watch::Receiver<Arc<Reconciled>>,
    placements: watch::Receiver<Arc<Placements>>,
    facts: watch::Receiver<Facts>,
    served: watch::Receiver<AnnouncerState>,
}

impl Ownership {
    pub(super) fn new(
        node: &str,
        reconciled: &watch::Receiver<Arc<Reconciled>>,
        placements: &watch::Receiver<Arc<Placements>>,
        NodeState { facts, served, .. }: &NodeState,
    ) -> Self {
        let reconciled = reconciled.clone();
        let placements = placements.clone();
        Self { node: node.to_owned(), reconciled, placements, facts: facts.clone(), served: served.clone() }
    }

    pub(super) fn node(&self) -> &str {
        &self.node
    }

    /// Waits for the first complete lists, before which nothing may be removed.
    pub(super) async fn needs(&mut self) -> Arc<Needs> {
        let needs = self.reconciled.wait_for(|all| !all.desired.is_incomplete).await.map(|all| all.needs.clone());
        match needs {
            Ok(needs) => needs,
            Err(_) => std::future::pending().await,
        }
    }

    /// Where each of the addresses is announced.
    pub(super) fn locate<'a>(&mut self, targets: impl Iterator<Item = &'a Target>) -> BTreeMap<IpAddr, Location> {
        let targets: BTreeMap<IpAddr, &Holder> = targets.map(|target| (target.address, &target.holder)).collect();
        if targets.is_empty() {
            return BTreeMap::new();
        }
        let mut here = entitled(&self.facts.borrow_and_update(), |address| targets.contains_key(&address));
        retain_active(&mut here, &self.served.borrow_and_update());
        let placements = self.placements.borrow_and_update().clone();

        let mut locations = BTreeMap::new();
        for (address, holder) in targets {
            let named = match holder {
                Holder::Elected(node) => node.as_deref(),
                Holder::Sole(node) => Some(node.as_str()),
                Holder::Several => None,
            };
            // The plan takes precedence over the annotation, which follows it with a delay.
            let owner = placements.owners.get(&address).map(|node| &**node).or(named);
            let location = match owner {
                _ if here.contains(&Vip::new(address)) => Location::Here,
                Some(node) if node != self.node => Location::On(node.to_owned()),
                Some(_) | None => Location::Nowhere,
            };
            locations.insert(address, location);
        }
        locations
    }

    /// Waits for new needs, for `deadline` and, if the caller `follows_owners`, for any change of ownership.
    pub(super) async fn changed(&mut self, follows_owners: bool, deadline: Option<Instant>) {
        tokio::select! {
            Ok(()) = self.reconciled.changed() => {}
            Ok(()) = self.placements.changed(), if follows_owners => {}
            Ok(()) = self.facts.changed(), if follows_owners => {}
            Ok(()) = self.served.changed(), if follows_owners => {}
            Some(()) = OptionFuture::from(deadline.map(sleep_until)) => {}
            else => std::future::pending().await,
        }
    }
}

/// The selected addresses that this node may announce. A standby route does not count.
fn entitled(facts: &Facts, is_selected: impl Fn(IpAddr) -> bool) -> BTreeSet<Vip> {
    let claims = facts.claims.iter().filter(|claim| is_selected(claim.vip.address()));
    let may_announce = |nodes: &Nodes| match facts.mandate(nodes) {
        Mandate::Speak { term, .. } => term.is_some() || *nodes == Nodes::All,
        Mandate::Bind { .. } | Mandate::Silent(_) => false,
    };
    claims.filter(|claim| may_announce(&claim.nodes)).map(|claim| claim.vip).collect()
}

/// Keeps the addresses that are bound, or that may still attract traffic.
fn retain_active(vips: &mut BTreeSet<Vip>, served: &AnnouncerState) {
    vips.retain(|vip| served.bound.contains(vip) || served.backend.outstanding.contains(vip));
}
