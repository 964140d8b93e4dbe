//! Allocates pool addresses to Services. Only the lease holder allocates, so no address is assigned twice.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Api, DynamicObject};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::pool::{AddressUsers, Allocation, Pool, PoolError};
use super::record::{ALLOCATED, PINNED, Record};
use crate::base::clock::{Timer, now, sleep_until};
use crate::base::time::{Instant, LogThrottle, Until};
use crate::base::vip::{Facts, Mandate, Nodes, ObjectName, Tenure};
use crate::controller::request::ADDRESSES;
use crate::controller::status::{REQUEST_TIMEOUT, revise};
use crate::controller::writer::ServiceWriter;
use crate::controller::{DesiredServices, Origin, Service, ServiceRequest, ServiceVerdict, object, read};
use crate::integrations::kube::events::Notice;
use crate::integrations::kube::follow::list_all;
use crate::integrations::kube::{CallError, Rejection, Route};
use crate::ownership::election::record::RESUMED;
use crate::ownership::placement::hints::INTERFACE;
use crate::settings::ServicesConfig;

/// The label of a Service that has its address from a pool, as kube-vip-cloud-provider writes it.
const IMPLEMENTATION: (&str, &str) = ("implementation", "kube-vip");
/// How long an allocation stays reserved without appearing in the watch. It exceeds the watch's idle timeout.
const RESERVATION_TTL: Duration = Duration::from_secs(120);
/// Timeout for writing an allocation.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// A new leader waits this long before it lists Services, so that the previous leader's last write can complete.
const TAKEOVER_DELAY: Duration = Duration::from_secs(6);
/// How long an address that was found occupied on the LAN is not allocated again.
const OCCUPIED_TTL: Duration = Duration::from_secs(600);
/// Delay after a failed allocation.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The IP allocator.
#[derive(Debug)]
pub struct Allocator {
    /// The lease whose holder allocates.
    pub lease: ObjectName,
    /// Selects the Services to manage.
    pub config: ServicesConfig,
    /// The ConfigMap's data.
    pub pool: watch::Receiver<Pool>,
    /// API access and the reconciled Services.
    pub writer: ServiceWriter,
    /// The last allocation error of each Service.
    pub refused: BTreeMap<ObjectName, String>,
}

/// By Service UID.
type Reservations = BTreeMap<String, Reservation>;

/// An allocation that the watch may not show yet.
struct Reservation {
    at: Instant,
    allocation: Allocation,
    /// Whether the API confirmed the write.
    is_written: bool,
    /// The request that it was made for; `None` if it was listed.
    request: Option<Arc<ServiceRequest>>,
}

/// What the allocator remembers between rounds.
#[derive(Default)]
struct Ledger {
    /// The term in which the existing allocations were last listed.
    listed_in: Option<u64>,
    reservations: Reservations,
    /// The stored addresses by Service UID. They spare a request for each Service that still lacks its second family.
    stored: BTreeMap<String, Vec<IpAddr>>,
    /// Addresses that other hosts use, each with the time when it may be tried again.
    occupied: BTreeMap<IpAddr, Instant>,
}

impl Ledger {
    /// Drops the entries that have expired or appeared in the watch, and notes occupied addresses.
    fn update(&mut self, desired: &DesiredServices) {
        let now = now();
        self.reservations.retain(|_, reservation| now < reservation.at + RESERVATION_TTL);
        self.occupied.retain(|_, until| now < *until);
        let mut stored = std::mem::take(&mut self.stored);
        for ServiceVerdict { wanted, addresses, needs_address, .. } in &desired.verdicts {
            let is_shown = |address: &IpAddr| {
                wanted.addresses.contains(address) || (address.is_unspecified() && !wanted.by_dhcp.is_empty())
            };
            if self.reservations.get(&wanted.uid).is_some_and(|one| one.allocation.addresses.iter().all(is_shown)) {
                self.reservations.remove(&wanted.uid);
            }
            if *needs_address {
                self.stored.extend(stored.remove_entry(&wanted.uid));
            }
            if *needs_address && wanted.origin == Origin::Words {
                let refused = wanted.addresses.iter().filter(|address| !addresses.contains(address));
                self.occupied.extend(refused.map(|address| (*address, now + OCCUPIED_TTL)));
            }
        }
    }

    /// When an address may next become free.
    fn next_expiry(&self) -> Option<Instant> {
        let reservations = self.reservations.values().map(|reservation| reservation.at + RESERVATION_TTL);
        reservations.chain(self.occupied.values().copied()).min()
    }

    /// The allocation to write to a Service, if any. `allocate` chooses a new one.
    fn next_write(
        &self,
        wanted: &ServiceRequest,
        allocate: impl FnOnce() -> Result<Allocation, PoolError>,
    ) -> Result<Option<Allocation>, PoolError> {
        let is_current =
            |one: &&Reservation| one.request.as_ref().is_none_or(|request| is_same_request(request, wanted));
        if let Some(reservation) = self.reservations.get(&wanted.uid).filter(is_current) {
            // Repeat an unconfirmed write with the same addresses.
            return Ok((!reservation.is_written).then(|| reservation.allocation.clone()));
        }
        let allocation = allocate()?;
        let is_stored = wanted.origin == Origin::Words && self.stored.get(&wanted.uid) == Some(&allocation.addresses);
        Ok((!is_stored).then_some(allocation))
    }
}

impl Allocator {
    /// Assigns addresses for as long as the process runs, while this node holds the lease.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(mut self) -> io::Result<()> {
        let mut route = self.writer.api.route("addresses for Services");
        let mut timer = Timer::new()?;
        let nodes = Nodes::Holder(self.lease.clone());
        let mut ledger = Ledger::default();
        let mut logged = LogThrottle::default();
        let mut before = None;
        let mut ready_at = now();
        let mut has_led = false;
        loop {
            let term = entitled_term(&self.writer.facts.borrow(), &nodes);
            if before != term {
                before = term;
                ready_at = now() + TAKEOVER_DELAY;
                if !has_led && self.is_first_holder(&mut route, &nodes).await {
                    ready_at = now();
                }
                has_led = true;
            }

            let desired = self.writer.asked.borrow_and_update().clone();
            let pool = self.pool.borrow_and_update().clone();
            ledger.update(&desired);
            let mut retry_at = None;
            if desired.verdicts.iter().any(|verdict| verdict.needs_address)
                && let Some(term) = term
                && let Err(error) = self.assign(&mut route, &pool, &desired, term, ready_at, &mut ledger).await
            {
                if error != CallError::Answer(Rejection::Conflict) && logged.should_log(now(), &error.to_string()) {
                    tracing::warn!(reason = %error, event = "ip_allocation_failed", "failed to allocate Service addresses; retrying");
                }
                retry_at = Some(now() + RETRY_INTERVAL);
            }

            let wake_at = retry_at.or_else(|| ledger.next_expiry());
            tokio::select! {
                Ok(()) = self.writer.asked.changed() => {}
                Ok(_) = self.writer.facts.wait_for(|facts| entitled_term(facts, &nodes) != term) => {}
                Ok(()) = self.pool.changed() => {}
                () = timer.until(wake_at) => {}
            }
        }
    }

    /// Whether the lease is new and has had no other holder, so that no earlier allocator can still be writing.
    async fn is_first_holder(&self, route: &mut Route, nodes: &Nodes) -> bool {
        let mandate = self.writer.facts.borrow().mandate(nodes);
        if !matches!(mandate, Mandate::Speak { tenure: Tenure::First, .. }) {
            return false;
        }

        let lease = route.call(REQUEST_TIMEOUT, |client| {
            let lease = self.lease.clone();
            async move {
                let (namespace, name) = lease.parts();
                Api::<Lease>::namespaced(client, namespace).get(name).await
            }
        });
        lease.await.is_ok_and(|lease| {
            let is_resumed = lease.metadata.annotations.is_some_and(|all| all.contains_key(RESUMED));
            !is_resumed && lease.spec.is_some_and(|spec| spec.lease_transitions.unwrap_or_default() == 0)
        })
    }

    /// Writes the missing and outdated allocations.
    async fn assign(
        &mut self,
        route: &mut Route,
        pool: &Pool,
        desired: &DesiredServices,
        term: u64,
        ready_at: Instant,
        ledger: &mut Ledger,
    ) -> Result<(), CallError> {
        if ledger.listed_in != Some(term) {
            sleep_until(ready_at).await;
            self.list_reservations(route, ledger).await?;
            ledger.listed_in = Some(term);
            ledger.update(desired);
        }

        let mut taken = taken(desired, ledger);
        let mut outcome = Ok(());
        let namespaces: BTreeMap<&str, &str> =
            desired.verdicts.iter().map(|one| (one.wanted.uid.as_str(), one.name.parts().0)).collect();

        for verdict in desired.verdicts.iter().filter(|verdict| verdict.needs_address) {
            let wanted = &verdict.wanted;
            let (namespace, _) = verdict.name.parts();
            let is_in_namespace = |other: &ServiceRequest| namespaces.get(other.uid.as_str()) == Some(&namespace);
            let allocate = || pool.allocate(namespace, wanted, &verdict.addresses, &taken, is_in_namespace);
            let allocation = match ledger.next_write(wanted, allocate) {
                Ok(Some(allocation)) => allocation,
                Ok(None) => continue,
                Err(error) => {
                    self.refuse(verdict, error.to_string());
                    continue;
                }
            };

            let Some(timeout) = self.write_timeout(term) else { break };
            let written = write_allocation(route, timeout, &self.config, verdict, &allocation).await;
            let is_written = matches!(written, Ok(true));
            if is_written {
                ledger.stored.insert(wanted.uid.clone(), allocation.addresses.clone());
                self.report(verdict, &allocation);
            }

            // A write that was not rejected may have been applied.
            if !matches!(written, Err(CallError::Answer(_) | CallError::Denied(_))) {
                for address in &allocation.addresses {
                    taken.entry(*address).or_default().push(wanted.clone());
                }
                let reservation = Reservation { at: now(), allocation, is_written, request: Some(wanted.clone()) };
                ledger.reservations.insert(wanted.uid.clone(), reservation);
            }
            match written {
                Ok(true) => {}
                Ok(false) => outcome = Err(CallError::Answer(Rejection::Conflict)),
                // A webhook that rejects one Service must not block the others.
                Err(error @ (CallError::Answer(_) | CallError::Denied(_))) => outcome = Err(error),
                Err(error) => return Err(error),
            }
        }

        let waiting = desired.verdicts.iter().filter(|one| one.needs_address).map(|one| &one.name);
        let waiting: BTreeSet<&ObjectName> = waiting.collect();
        self.refused.retain(|name, _| waiting.contains(name));
        outcome
    }

    /// The timeout for a write that must end within this node's `term`. `None` if the term is over.
    fn write_timeout(&self, term: u64) -> Option<Duration> {
        let nodes = Nodes::Holder(self.lease.clone());
        let (until, current_term) = entitlement(&self.writer.facts.borrow(), &nodes)?;
        let remaining = until.end().map_or(WRITE_TIMEOUT, |end| end.saturating_since(now()));
        if current_term != term || remaining.is_zero() {
            return None;
        }
        Some(remaining.min(WRITE_TIMEOUT))
    }

    /// Reports the addresses that are new to the Service.
    fn report(&self, verdict: &ServiceVerdict, allocation: &Allocation) {
        let new = allocation.addresses.iter().filter(|address| !verdict.addresses.contains(address));
        let names = new.map(ToString::to_string).collect::<Vec<_>>().join(",");
        if !names.is_empty() {
            tracing::info!(service = %verdict.name, addresses = names, event = "ip_allocated", "allocated addresses from the pool");
            let text = format!("allocated {names} from the pool");
            self.writer.notice(Notice::normal(verdict.subject(), "AddressAssigned", text));
        }
    }

    /// Reports an allocation error once.
    fn refuse(&mut self, verdict: &ServiceVerdict, why: String) {
        if self.refused.get(&verdict.name) != Some(&why) {
            self.refused.insert(verdict.name.clone(), why.clone());
            self.writer.notice(Notice::warning(verdict.subject(), "NoAddress", why));
        }
    }

    /// Lists the existing allocations from the API, because the watch may lag.
    async fn list_reservations(&self, route: &mut Route, ledger: &mut Ledger) -> Result<(), CallError> {
        let listed = list_all::<Service>(route, REQUEST_TIMEOUT, |client| match &self.config.namespace {
            Some(namespace) => Api::namespaced(client, namespace),
            None => Api::all(client),
        });
        let objects = listed.await?.into_iter().map(object);
        ledger.reservations.clear();
        ledger.stored.clear();
        for one in objects {
            let Some(wanted) = read(&one, &self.config).filter(|wanted| !wanted.addresses.is_empty()) else { continue };
            ledger.stored.extend(Record::of(&one).map(|record| (one.uid.clone(), record.addresses)));
            let allocation = Allocation { addresses: wanted.addresses, interface: None };
            ledger.reservations.insert(one.uid, Reservation { at: now(), allocation, is_written: true, request: None });
        }
        Ok(())
    }
}

/// The deadline and term of this node's authority to allocate. During a handover it belongs to the successor.
fn entitlement(facts: &Facts, nodes: &Nodes) -> Option<(Until, u64)> {
    match facts.mandate(nodes) {
        Mandate::Speak { until, term: Some(term), tenure: Tenure::First | Tenure::Settled, .. } => Some((until, term)),
        Mandate::Speak { .. } | Mandate::Bind { .. } | Mandate::Silent(_) => None,
    }
}

fn entitled_term(facts: &Facts, nodes: &Nodes) -> Option<u64> {
    entitlement(facts, nodes).map(|(_, term)| term)
}

/// Whether an allocation for one version of a Service also suits the other.
fn is_same_request(a: &ServiceRequest, b: &ServiceRequest) -> bool {
    a.origin == b.origin && a.addresses == b.addresses && a.families == b.families && a.ports == b.ports
}

/// The addresses that are in use or reserved.
fn taken(desired: &DesiredServices, ledger: &Ledger) -> AddressUsers {
    let mut taken = AddressUsers::new();
    for ServiceVerdict { addresses, wanted, .. } in &desired.verdicts {
        for address in addresses {
            taken.entry(*address).or_default().push(wanted.clone());
        }
    }
    // The users of these addresses are unknown, so they cannot be shared.
    let pending = ledger.reservations.values().flat_map(|reservation| &reservation.allocation.addresses);
    let reserved = pending.chain(ledger.occupied.keys()).chain(desired.reserved.keys());
    taken.extend(reserved.map(|address| (*address, Vec::new())));
    taken
}

/// Writes the addresses to the Service. Returns `false` if the Service changed concurrently.
async fn write_allocation(
    route: &mut Route,
    limit: Duration,
    config: &ServicesConfig,
    verdict: &ServiceVerdict,
    allocation: &Allocation,
) -> Result<bool, CallError> {
    let config = config.clone();
    let wanted = verdict.wanted.clone();
    let allocation = allocation.clone();
    let written = revise(route, limit, &verdict.name, &verdict.wanted.uid, move |service| {
        let Ok(current) = serde_json::to_value(&*service).and_then(serde_json::from_value::<Service>).map(object)
        else {
            return false;
        };
        let record = Record::of(&current);
        let is_unchanged = read(&current, &config).is_some_and(|current| is_same_request(&current, &wanted))
            && (wanted.origin == Origin::None || record.is_some());
        if is_unchanged {
            set_allocation(service, &allocation, record.and_then(|record| record.pinned));
        }
        is_unchanged
    });
    match written.await {
        Err(CallError::Answer(Rejection::Conflict)) => Ok(false),
        outcome => outcome,
    }
}

/// Stores an allocation in the annotations and the spec. `pinned` is the owner's `loadBalancerIP`, which is left as it is.
fn set_allocation(service: &mut DynamicObject, allocation: &Allocation, pinned: Option<IpAddr>) {
    let names: Vec<String> = allocation.addresses.iter().map(ToString::to_string).collect();
    let (label, value) = IMPLEMENTATION;
    service.metadata.labels.get_or_insert_default().insert(label.to_owned(), value.to_owned());
    let annotations = service.metadata.annotations.get_or_insert_default();
    annotations.extend([ADDRESSES, ALLOCATED].map(|key| (key.to_owned(), names.join(","))));
    annotations.extend(allocation.interface.clone().map(|name| (INTERFACE.to_owned(), name)));
    annotations.remove(PINNED);
    if let Some(pinned) = pinned {
        annotations.insert(PINNED.to_owned(), pinned.to_string());
    } else if let Some(spec) = service.data.get_mut("spec").and_then(Value::as_object_mut) {
        spec.insert("loadBalancerIP".to_owned(), json!(names.first()));
    }
}
