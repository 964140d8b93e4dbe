//! Allocates pool addresses to Services. Only the lease holder allocates, so no address is assigned twice.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use kube::api::Api;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::pool::{Grant, Pool, Taken};
use crate::clock::{Timer, now, sleep_until};
use crate::config::ServicesConfig;
use crate::kube::events::Notice;
use crate::kube::follow::list_all;
use crate::kube::{CallError, Refusal, Route};
use crate::services::request::{ADDRESSES, INTERFACE};
use crate::services::status::{REQUEST_TIMEOUT, revise};
use crate::services::writer::Writer;
use crate::services::{Asked, Service, Verdict, object, read};
use crate::time::{Instant, Said, Until};
use crate::vip::{Facts, Mandate, Nodes, ObjectName, Tenure};

/// The label of a Service that has its address from a pool, as kube-vip-cloud-provider writes it.
const IMPLEMENTATION: (&str, &str) = ("implementation", "kube-vip");
/// How long an allocation stays reserved without appearing in the watch. It exceeds the watch's idle timeout.
const RESERVATION_TTL: Duration = Duration::from_secs(120);
/// Timeout for writing an allocation.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// A new leader waits this long before it lists Services, so that the previous leader's last write can complete.
const TAKEOVER_DELAY: Duration = Duration::from_secs(6);
/// Delay after a failed allocation.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The IP allocator.
#[derive(Debug)]
pub struct Assigner {
    /// The lease whose holder allocates.
    pub lease: ObjectName,
    /// Selects the Services to manage.
    pub config: ServicesConfig,
    /// The ConfigMap's data.
    pub pool: watch::Receiver<Pool>,
    /// API access and the reconciled Services.
    pub writer: Writer,
    /// The last allocation error of each Service.
    pub refused: BTreeMap<ObjectName, String>,
}

/// Allocations that the watch may not show yet, by Service UID.
type Allocations = BTreeMap<String, Allocation>;

/// The allocation of one Service.
struct Allocation {
    at: Instant,
    grant: Grant,
    /// Whether the API confirmed the write.
    is_written: bool,
}

impl Assigner {
    /// Assigns addresses for as long as the process runs, while this node holds the lease.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(mut self) -> io::Result<()> {
        let (mut route, mut timer) = (self.writer.api.route("addresses for Services"), Timer::new()?);
        let nodes = Nodes::Holder(self.lease.clone());
        let (mut known, mut allocations, mut logged) = (None, Allocations::new(), Said::default());
        let (mut before, mut since) = (None, now());
        loop {
            let term = entitlement(&self.writer.facts.borrow(), &nodes).map(|(_, term)| term);
            if before != term {
                (before, since) = (term, now());
            }
            let asked = self.writer.asked.borrow_and_update().clone();
            let pool = self.pool.borrow_and_update().clone();
            forget(&mut allocations, &asked);
            let mut again = None;
            if asked.verdicts.iter().any(|verdict| verdict.needs_address)
                && let Some(term) = term
                && let Err(error) =
                    self.assign(&mut route, (&pool, &asked), (term, since), &mut known, &mut allocations).await
            {
                if error != CallError::Answer(Refusal::Conflict) && logged.is_news(now(), &error.to_string()) {
                    tracing::warn!(reason = %error, event = "ip_allocation_failed", "failed to allocate Service addresses; retrying");
                }
                again = Some(now() + RETRY_INTERVAL);
            }
            // An expiring reservation may free an address.
            let again = again.or_else(|| allocations.values().map(|allocation| allocation.at + RESERVATION_TTL).min());
            tokio::select! {
                Ok(()) = self.writer.asked.changed() => {}
                Ok(_) = self.writer.facts.wait_for(|facts| entitlement(facts, &nodes).map(|(_, now)| now) != term) => {}
                Ok(()) = self.pool.changed() => {}
                () = timer.until(again) => {}
            }
        }
    }

    /// Allocates to each Service without an address. `known` is the term in which earlier allocations were last listed.
    async fn assign(
        &mut self,
        route: &mut Route,
        (pool, asked): (&Pool, &Asked),
        (term, since): (u64, Instant),
        known: &mut Option<u64>,
        allocations: &mut Allocations,
    ) -> Result<(), CallError> {
        if *known != Some(term) {
            sleep_until(since + TAKEOVER_DELAY).await;
            *allocations = self.list_allocations(route).await?;
            *known = Some(term);
            forget(allocations, asked);
        }
        let (mut taken, mut outcome) = (taken(asked, allocations), Ok(()));
        let nodes = Nodes::Holder(self.lease.clone());
        for verdict in asked.verdicts.iter().filter(|verdict| verdict.needs_address) {
            let (wanted, (namespace, _)) = (&verdict.wanted, verdict.name.parts());
            let before = allocations.get(&wanted.uid);
            if before.is_some_and(|allocation| allocation.is_written) {
                continue;
            }
            // Repeat an unconfirmed write with the same addresses.
            let new = || pool.allocate(namespace, wanted, &verdict.addresses, &taken);
            let grant = match before.map_or_else(new, |allocation| Ok(allocation.grant.clone())) {
                Ok(grant) => grant,
                Err(why) => {
                    self.refuse(verdict, why);
                    continue;
                }
            };
            let entitled = entitlement(&self.writer.facts.borrow(), &nodes);
            let Some((until, _)) = entitled.filter(|(_, now)| *now == term) else { break };
            let left = until.end().map_or(WRITE_TIMEOUT, |end| end.saturating_since(now())).min(WRITE_TIMEOUT);
            if left.is_zero() {
                break;
            }
            let written = write_allocation(route, left, verdict, &grant).await;
            let is_written = matches!(written, Ok(true));
            if is_written {
                let names = grant.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
                tracing::info!(service = %verdict.name, addresses = names, event = "ip_allocated", "allocated addresses from the pool");
                self.writer.notice(Notice::normal(
                    verdict.subject(),
                    "AddressAssigned",
                    format!("allocated {names} from the pool"),
                ));
            }
            // A write that was not rejected may have been applied.
            if !matches!(written, Err(CallError::Answer(_) | CallError::Denied(_))) {
                for address in &grant.addresses {
                    taken.entry(*address).or_default().push(wanted.clone());
                }
                allocations.insert(wanted.uid.clone(), Allocation { at: now(), grant, is_written });
            }
            match written {
                Ok(true) => {}
                Ok(false) => outcome = Err(CallError::Answer(Refusal::Conflict)),
                // A webhook that rejects one Service must not block the others.
                Err(error @ (CallError::Answer(_) | CallError::Denied(_))) => outcome = Err(error),
                Err(error) => return Err(error),
            }
        }
        let waiting = asked.verdicts.iter().filter(|one| one.needs_address).map(|one| &one.name);
        let waiting: BTreeSet<&ObjectName> = waiting.collect();
        self.refused.retain(|name, _| waiting.contains(name));
        outcome
    }

    /// Reports an allocation error once.
    fn refuse(&mut self, verdict: &Verdict, why: String) {
        if self.refused.get(&verdict.name) != Some(&why) {
            self.refused.insert(verdict.name.clone(), why.clone());
            self.writer.notice(Notice::warning(verdict.subject(), "NoAddress", why));
        }
    }

    /// Lists the existing allocations from the API, because the watch may lag.
    async fn list_allocations(&self, route: &mut Route) -> Result<Allocations, CallError> {
        let listed = list_all::<Service>(route, REQUEST_TIMEOUT, |client| match &self.config.namespace {
            Some(namespace) => Api::namespaced(client, namespace),
            None => Api::all(client),
        });
        let objects = listed.await?.into_iter().map(object);
        let addresses = |one| {
            let grant = Grant { addresses: read(&one, &self.config)?.addresses, interface: None };
            (!grant.addresses.is_empty()).then(|| (one.uid, Allocation { at: now(), grant, is_written: true }))
        };
        Ok(objects.filter_map(addresses).collect())
    }
}

/// The deadline and term of this node's authority to allocate. During a handover it belongs to the successor.
fn entitlement(facts: &Facts, nodes: &Nodes) -> Option<(Until, u64)> {
    match facts.mandate(nodes) {
        Mandate::Speak { until, term: Some(term), tenure: Tenure::First | Tenure::Settled, .. } => Some((until, term)),
        Mandate::Speak { .. } | Mandate::Bind { .. } | Mandate::Silent(_) => None,
    }
}

/// Drops allocations that have expired or appeared in the watch.
fn forget(allocations: &mut Allocations, asked: &Asked) {
    let now = now();
    allocations.retain(|_, allocation| now < allocation.at + RESERVATION_TTL);
    for Verdict { wanted, addresses, .. } in &asked.verdicts {
        let is_shown =
            |allocation: &Allocation| allocation.grant.addresses.iter().all(|address| addresses.contains(address));
        if allocations.get(&wanted.uid).is_some_and(is_shown) {
            allocations.remove(&wanted.uid);
        }
    }
}

/// The addresses that are in use or reserved.
fn taken(asked: &Asked, allocations: &Allocations) -> Taken {
    let mut taken = Taken::new();
    for Verdict { addresses, wanted, .. } in &asked.verdicts {
        for address in addresses {
            taken.entry(*address).or_default().push(wanted.clone());
        }
    }
    // The users of these addresses are unknown, so they cannot be shared.
    taken.extend(
        allocations
            .values()
            .flat_map(|allocation| &allocation.grant.addresses)
            .map(|address| (*address, Default::default())),
    );
    taken.extend(asked.reserved.keys().map(|address| (*address, Default::default())));
    taken
}

/// Writes the addresses to the Service's annotation and spec. Returns `false` if the Service changed concurrently.
async fn write_allocation(
    route: &mut Route,
    limit: Duration,
    verdict: &Verdict,
    grant: &Grant,
) -> Result<bool, CallError> {
    let grant = grant.clone();
    let allocations = revise(route, limit, (&verdict.name, &verdict.wanted.uid), move |service| {
        let annotations = service.metadata.annotations.get_or_insert_default();
        if annotations.get(ADDRESSES).is_some_and(|text| !text.trim().is_empty()) {
            return false;
        }
        let names: Vec<String> = grant.addresses.iter().map(ToString::to_string).collect();
        annotations.insert(ADDRESSES.to_owned(), names.join(","));
        annotations.extend(grant.interface.clone().map(|name| (INTERFACE.to_owned(), name)));
        let (label, value) = IMPLEMENTATION;
        service.metadata.labels.get_or_insert_default().insert(label.to_owned(), value.to_owned());
        if let Some(spec) = service.data.get_mut("spec").and_then(Value::as_object_mut) {
            spec.insert("loadBalancerIP".to_owned(), json!(names.first()));
        }
        true
    });
    match allocations.await {
        Err(CallError::Answer(Refusal::Conflict)) => Ok(false),
        outcome => outcome,
    }
}
