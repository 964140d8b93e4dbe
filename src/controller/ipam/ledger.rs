//! What the allocator knows about the use of addresses, and which Services it has to serve. Performs no I/O.
//!
//! An address is *taken* if a Service has it, if reconciliation excludes it, if another host was found to use it, or if
//! it has a [`Reservation`]. A reservation covers the time from the write of an allocation until the watch shows it.
//!
//! A Service that needs an allocation is *waiting*. It is also *due* until an attempt leaves nothing to do, and again
//! when it changes or an address becomes available. An exhausted pool thus costs nothing while other Services change.
//! A Service whose write has failed is tried after a delay of its own, and after all others.

pub(super) mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::index::Index;
use crate::pools::Pools;
use crate::pools::config_map::{AddressUsers, Allocation, PoolError};
use crate::reconcile::{DesiredServices, ServiceVerdict};
use crate::request::evidence::Mark;
use crate::request::{AddressSource, ServiceRequest};
use vipcast_base::backoff::{Backoff, Jitter};
use vipcast_base::keyed::{Change, Map};
use vipcast_base::schedule::Schedule;
use vipcast_base::time::{Instant, LogThrottle};
use vipcast_base::vip::ObjectName;
use vipcast_ownership_core::placement::demand::Age;

/// How long an allocation stays reserved without appearing in the watch. It exceeds the watch's idle timeout.
const RESERVATION_TTL: Duration = Duration::from_secs(120);
/// How long an address that was found occupied on the LAN is not allocated again.
const OCCUPIED_TTL: Duration = Duration::from_secs(600);
/// The minimum time between two replacements of a status that lists nodes, in case its controller still runs.
const REPLACE_INTERVAL: Duration = Duration::from_secs(5);

/// Why each waiting Service has got no address.
pub(crate) type PoolErrors = Map<ObjectName, PoolError>;

/// The errors that an allocator would have for these Services, before it has allocated anything.
pub(crate) fn initial_errors(now: Instant, desired: &DesiredServices, pools: &Pools) -> PoolErrors {
    let mut ledger = Ledger::default();
    ledger.update(now, desired);
    for verdict in ledger.due() {
        ledger.attempt(pools, &verdict);
    }
    ledger.errors
}

/// An allocation that the watch may not show yet.
#[derive(Clone, Debug)]
pub(super) struct Reservation {
    pub(super) allocation: Allocation,
    /// Whether the API confirmed the write.
    pub(super) is_written: bool,
    /// The Service as it was when the allocation was made; `None` if it was listed.
    pub(super) made_for: Option<Arc<ServiceVerdict>>,
}

impl Reservation {
    fn request(&self) -> Option<Arc<ServiceRequest>> {
        self.made_for.as_ref().map(|verdict| verdict.request.clone())
    }

    /// Whether the allocation still suits the Service.
    fn is_current(&self, verdict: &ServiceVerdict) -> bool {
        let Some(earlier) = &self.made_for else { return true };
        is_same_request(&earlier.request, &verdict.request) && earlier.pool_request == verdict.pool_request
    }
}

/// The failed writes to a Service that still needs an allocation.
#[derive(Debug, Default)]
struct Failures {
    last_at: Option<Instant>,
    backoff: Backoff,
    reports: LogThrottle,
}

/// Tracks which addresses are taken and which Services need one, from the watch and from the allocator's own writes.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The Services as of the last update.
    desired: DesiredServices,
    /// The name of each Service by its UID.
    names_by_uid: BTreeMap<String, ObjectName>,
    /// The Services that have each address.
    users: Index<IpAddr>,
    /// The allocations that the watch may not show yet, by Service UID.
    reservations: BTreeMap<String, Reservation>,
    /// When each reservation expires, by Service UID.
    reservation_ends: Schedule<String>,
    /// The UIDs of the Services that have reserved each address.
    reserved_by: BTreeMap<IpAddr, BTreeSet<String>>,
    /// The addresses in the annotation of each waiting Service, by UID. Without this, a Service that still lacks its
    /// second family would be written again with the same addresses.
    annotated_addresses: BTreeMap<String, Vec<IpAddr>>,
    /// Addresses that other hosts use, each with the time when it may be tried again.
    occupied_until: Schedule<IpAddr>,
    /// When a list of nodes in the status of a Service may be replaced again, by Service UID.
    replace_at: Schedule<String>,
    /// By Service UID.
    failures: BTreeMap<String, Failures>,
    /// When a failed write may be repeated, by Service UID.
    retry_at: Schedule<String>,
    /// The addresses that are in use or reserved.
    taken: AddressUsers,
    /// The Services that need an allocation, the oldest first.
    waiting: BTreeSet<Age>,
    /// The waiting Services for which an allocation may now be possible.
    due: BTreeSet<Age>,
    /// The error of the last attempt for each waiting Service.
    pub(super) errors: PoolErrors,
    /// The UIDs and the addresses that the next update checks.
    dirty_uids: BTreeSet<String>,
    dirty_addresses: BTreeSet<IpAddr>,
}

impl Ledger {
    /// Follows the Services, and drops the entries that have expired or appeared in the watch.
    pub(super) fn update(&mut self, now: Instant, desired: &DesiredServices) {
        let before = std::mem::replace(&mut self.desired, desired.clone());
        // Whether an address may have become free or shareable, so that a refused Service may get one.
        let mut has_new_room = desired.node_addresses != before.node_addresses;
        for Change { key, old, new } in desired.verdicts.changes_since(&before.verdicts) {
            if new.is_none_or(|verdict| !verdict.needs_address) {
                self.errors.put(key.clone(), None);
            }
            if let Some(old) = old {
                self.remove_service(now, old);
            }
            if let Some(new) = new {
                self.add_service(now, new);
            }
            if let (Some(old), Some(new)) = (old, new)
                && sharing_key_of(old) != sharing_key_of(new)
            {
                has_new_room = true;
            }
        }
        self.dirty_addresses.extend(desired.reserved.changed_keys(&before.reserved));

        while let Some(uid) = self.reservation_ends.pop_due(now) {
            self.release(&uid);
        }
        while let Some(uid) = self.replace_at.pop_due(now) {
            self.retry_replacement(&uid);
        }
        while let Some(uid) = self.retry_at.pop_due(now) {
            self.make_due(&uid);
        }
        while let Some(address) = self.occupied_until.pop_due(now) {
            self.dirty_addresses.insert(address);
        }
        for uid in std::mem::take(&mut self.dirty_uids) {
            self.forget_observed_writes(&uid);
        }

        for address in std::mem::take(&mut self.dirty_addresses) {
            has_new_room |= self.update_taken(address);
        }
        if has_new_room {
            self.retry_all();
        }
    }

    /// Makes a Service due again if its status still lists nodes. The watch may never show the allocation in between.
    fn retry_replacement(&mut self, uid: &str) {
        let waiting = self.verdict_of(uid).filter(|verdict| verdict.needs_address && verdict.lists_nodes());
        let Some(age) = waiting.map(|verdict| verdict.age()) else { return };
        self.due.insert(age);
        if let Some(reservation) = self.reservations.get_mut(uid) {
            reservation.is_written = false;
        }
    }

    fn add_service(&mut self, now: Instant, verdict: &ServiceVerdict) {
        self.names_by_uid.insert(verdict.request.uid.clone(), verdict.name.clone());
        for address in verdict.assigned() {
            self.users.insert(address, &verdict.name);
        }
        if verdict.needs_address {
            self.waiting.insert(verdict.age());
            self.due.insert(verdict.age());
        }
        self.mark_affected(now, verdict);
    }

    fn remove_service(&mut self, now: Instant, verdict: &ServiceVerdict) {
        self.names_by_uid.remove(&verdict.request.uid);
        for address in verdict.assigned() {
            self.users.remove(&address, &verdict.name);
        }
        self.waiting.remove(&verdict.age());
        self.due.remove(&verdict.age());
        self.mark_affected(now, verdict);
    }

    /// Marks what a verdict affects, and notes the addresses that it has lost to other hosts.
    fn mark_affected(&mut self, now: Instant, verdict: &ServiceVerdict) {
        self.dirty_uids.insert(verdict.request.uid.clone());
        self.dirty_addresses.extend(verdict.assigned());
        // A Service with addresses in its annotation needs another one if a host on the LAN uses one of them.
        if verdict.needs_address && verdict.request.address_source == AddressSource::Explicit {
            let is_occupied = |address: &&IpAddr| {
                !verdict.addresses.contains(address) && !verdict.evidence.displaced.contains(address)
            };
            for address in verdict.request.addresses.iter().filter(is_occupied) {
                self.occupied_until.insert(*address, now + OCCUPIED_TTL);
                self.dirty_addresses.insert(*address);
            }
        }
    }

    fn verdict_of(&self, uid: &str) -> Option<&Arc<ServiceVerdict>> {
        let name = self.names_by_uid.get(uid)?;
        self.desired.verdicts.get(name)
    }

    /// Forgets the writes to a Service that the watch shows by now.
    fn forget_observed_writes(&mut self, uid: &String) {
        let verdict = self.verdict_of(uid).cloned();
        if verdict.as_ref().is_none_or(|verdict| !verdict.needs_address) {
            self.annotated_addresses.remove(uid);
            self.forget_failures(uid);
        }
        let Some(verdict) = verdict else { return };

        // A DHCP pool allocates the unspecified address, which the watch shows as a DHCP request.
        let request = &verdict.request;
        let is_in_watch = |address: &IpAddr| {
            request.addresses.contains(address) || (address.is_unspecified() && !request.dhcp_requests.is_empty())
        };
        let Some(reservation) = self.reservations.get(uid) else { return };
        if reservation.allocation.addresses.iter().all(is_in_watch) {
            self.release(uid);
        }
    }

    /// The requests of the Services that have reserved an address. `None` if one is unknown, because it was listed.
    fn reserving_requests(&self, address: IpAddr) -> Option<Vec<Arc<ServiceRequest>>> {
        let uids = self.reserved_by.get(&address).into_iter().flatten();
        uids.map(|uid| self.reservations.get(uid)?.request()).collect()
    }

    /// The Services that have or have reserved an address. `None` if one is unknown, or another host has it.
    fn known_users(&self, address: IpAddr) -> Option<Vec<Arc<ServiceRequest>>> {
        if self.occupied_until.get(&address).is_some() {
            return None;
        }
        let verdicts = self.users.get(&address).iter().filter_map(|name| self.desired.verdicts.get(name));
        let mut users: Vec<_> = verdicts.map(|verdict| verdict.request.clone()).collect();
        users.extend(self.reserving_requests(address)?);
        Some(users)
    }

    /// Updates the entry of an address in `taken`. Returns whether it may now suit a Service that it did not suit
    /// before.
    fn update_taken(&mut self, address: IpAddr) -> bool {
        let is_reserved = self.desired.reserved.contains_key(&address);
        let Some(users) = self.known_users(address).filter(|_| !is_reserved) else {
            // The users of such an address are unknown, so it cannot be shared.
            self.taken.insert(address, Vec::new());
            // A pool may open the address of a node, whose users each search reads anew.
            return self.desired.node_addresses.addresses.contains(&address);
        };
        let former_users = self.taken.remove(&address);
        let has_new_room = former_users.is_some_and(|before| !are_same_users(&before, &users));
        if !users.is_empty() {
            self.taken.insert(address, users);
        }
        has_new_room
    }

    /// Reserves an allocation for the Service with this UID.
    pub(super) fn reserve(&mut self, now: Instant, uid: &String, reservation: Reservation) {
        self.release(uid);
        for address in &reservation.allocation.addresses {
            self.reserved_by.entry(*address).or_default().insert(uid.clone());
            self.dirty_addresses.insert(*address);
            // The address counts as taken at once, because the same round may allocate to further Services.
            if !self.desired.reserved.contains_key(address) {
                self.taken.entry(*address).or_default().extend(reservation.request());
            }
        }
        if reservation.is_written && reservation.made_for.as_ref().is_some_and(|verdict| verdict.lists_nodes()) {
            self.replace_at.insert(uid.clone(), now + REPLACE_INTERVAL);
        }
        self.reservations.insert(uid.clone(), reservation);
        self.reservation_ends.insert(uid.clone(), now + RESERVATION_TTL);
        self.dirty_uids.insert(uid.clone());
    }

    /// Ends the reservation of the Service with this UID.
    fn release(&mut self, uid: &String) {
        self.reservation_ends.remove(uid);
        // The reservation kept its Service from another allocation.
        self.make_due(uid);

        let Some(reservation) = self.reservations.remove(uid) else { return };
        for address in reservation.allocation.addresses {
            self.dirty_addresses.insert(address);
            let uids = self.reserved_by.entry(address).or_default();
            uids.remove(uid);
            if uids.is_empty() {
                self.reserved_by.remove(&address);
            }
        }
    }

    fn make_due(&mut self, uid: &str) {
        if let Some(verdict) = self.verdict_of(uid)
            && verdict.needs_address
        {
            let age = verdict.age();
            self.due.insert(age);
        }
    }

    /// Delays the next write to a Service after a failed one. Returns whether the `reason` should be reported.
    pub(super) fn postpone(&mut self, now: Instant, uid: &str, reason: &str, jitter: &mut Jitter) -> bool {
        let failures = self.failures.entry(uid.to_owned()).or_default();
        failures.last_at = Some(now);
        self.retry_at.insert(uid.to_owned(), now + failures.backoff.delay(jitter));
        failures.reports.should_log(now, reason)
    }

    pub(super) fn forget_failures(&mut self, uid: &String) {
        self.failures.remove(uid);
        self.retry_at.remove(uid);
    }

    /// Notes the addresses in the annotation of the Service with this UID.
    pub(super) fn record_annotation(&mut self, uid: &str, addresses: Vec<IpAddr>) {
        self.annotated_addresses.insert(uid.to_owned(), addresses);
        self.dirty_uids.insert(uid.to_owned());
    }

    /// Forgets the writes of earlier terms, before the Services are listed.
    pub(super) fn forget_writes(&mut self) {
        for uid in self.reservations.keys().cloned().collect::<Vec<_>>() {
            self.release(&uid);
        }
        self.annotated_addresses.clear();
        self.retry_all();
    }

    /// Makes all Services due that need an allocation.
    pub(super) fn retry_all(&mut self) {
        self.due.clone_from(&self.waiting);
    }

    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// The Services for which an allocation may be possible, the oldest first. Those whose write has failed come last,
    /// and take turns.
    pub(super) fn due(&self) -> Vec<Arc<ServiceVerdict>> {
        let mut due: Vec<_> =
            self.due.iter().filter_map(|age| self.desired.verdicts.get(&age.service)).cloned().collect();
        due.sort_by_key(|verdict| self.failures.get(&verdict.request.uid).and_then(|failures| failures.last_at));
        due
    }

    /// Notes that nothing can be done for a Service until it changes or an address becomes available.
    pub(super) fn mark_attempted(&mut self, verdict: &ServiceVerdict) {
        self.due.remove(&verdict.age());
    }

    /// When an address may next become free, or a Service due.
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        let by_service = [&self.reservation_ends, &self.replace_at, &self.retry_at].map(Schedule::next);
        by_service.into_iter().chain([self.occupied_until.next()]).flatten().min()
    }

    /// Like [`Self::next_write`], but records the error. Without a result, the Service is no longer due.
    pub(super) fn attempt(&mut self, pools: &Pools, verdict: &ServiceVerdict) -> Option<Allocation> {
        let result = self.next_write(pools, verdict);
        self.errors.put(verdict.name.clone(), result.as_ref().err().cloned());
        let allocation = result.ok().flatten();
        if allocation.is_none() {
            self.mark_attempted(verdict);
        }
        allocation
    }

    /// Finds the errors that the allocator on another node has. It stops at a Service that is about to get an address,
    /// because that write changes the result for the next ones.
    pub(super) fn predict_errors(&mut self, pools: &Pools) {
        while let Some(verdict) = self.due.first().and_then(|age| self.desired.verdicts.get(&age.service)).cloned() {
            let allocation = self.attempt(pools, &verdict);
            if allocation.is_some_and(|allocation| allocation.addresses != verdict.addresses) {
                return;
            }
            self.mark_attempted(&verdict);
        }
    }

    /// The allocation to write to a Service, if any.
    pub(super) fn next_write(&self, pools: &Pools, verdict: &ServiceVerdict) -> Result<Option<Allocation>, PoolError> {
        let uid = &verdict.request.uid;
        if self.retry_at.get(uid).is_some() || (verdict.lists_nodes() && self.replace_at.get(uid).is_some()) {
            return Ok(None);
        }
        if let Some(reservation) = self.reservations.get(uid)
            && reservation.is_current(verdict)
        {
            if reservation.is_written {
                return Ok(None);
            }
            // Repeat an unconfirmed write with the same addresses.
            return Ok(Some(reservation.allocation.clone()));
        }

        self.search(pools, verdict)
    }

    /// The marks of a Service that gets `allocation`: it joins each new address that another Service has.
    pub(super) fn marks(&self, verdict: &ServiceVerdict, allocation: &Allocation) -> BTreeSet<Mark> {
        let mut marks = verdict.marks(&allocation.addresses);
        for address in allocation.addresses.iter().filter(|address| !verdict.request.ingress.contains(address)) {
            if self.known_users(*address).into_iter().flatten().any(|user| user.uid != verdict.request.uid) {
                marks.insert(Mark::Joined(*address));
            }
            if self.desired.node_addresses.addresses.contains(address) {
                marks.insert(Mark::OnNode(*address));
            }
        }
        marks
    }
}

fn sharing_key_of(verdict: &ServiceVerdict) -> Option<&str> {
    verdict.pool_request.as_ref()?.sharing_key.as_deref()
}

/// Whether an allocation for one version of a Service also suits the other.
pub(super) fn is_same_request(a: &ServiceRequest, b: &ServiceRequest) -> bool {
    a.address_source == b.address_source && a.addresses == b.addresses && a.families == b.families && a.ports == b.ports
}

/// Whether an address suits the same Services as `before`, which is empty if the users were unknown.
fn are_same_users(before: &[Arc<ServiceRequest>], now: &[Arc<ServiceRequest>]) -> bool {
    !before.is_empty() && before.len() == now.len() && before.iter().zip(now).all(|(a, b)| shares_alike(a, b))
}

/// Whether both requests can share an address with the same Services.
fn shares_alike(a: &ServiceRequest, b: &ServiceRequest) -> bool {
    a.uid == b.uid && a.ports == b.ports && a.is_local == b.is_local && a.selector == b.selector
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pools::config_map::Pool;
    use crate::pools::model::Model;
    use crate::pools::model::tests::pool;
    use crate::reconcile::tests::{host, name, object, pooled, services};
    use crate::reconcile::{HostState, ServiceCache};
    use crate::request::{Ingress, ServiceObject};
    use vipcast_base::annotations::{ADDRESSES, ALLOCATED};
    use vipcast_settings::Election;

    const START: Instant = Instant::from_boot(Duration::from_secs(100));

    fn pending(name: &str, created: i64) -> ServiceObject {
        let mut service = object(name, created, 1, 80, "Cluster");
        service.spec.load_balancer_ip = None;
        service
    }

    /// Does what the allocator does with a pool of two addresses, and describes each attempt.
    fn allocate(ledger: &mut Ledger, now: Instant, cache: &mut ServiceCache) -> Vec<String> {
        let pool = Pool::new([("range-global".to_owned(), "10.0.0.1-10.0.0.2".to_owned())].into());
        let pool = Pools::ConfigMap(Arc::new(pool));
        ledger.update(now, &cache.reconcile(&host()).desired);
        let mut attempts = Vec::new();
        for verdict in ledger.due() {
            ledger.mark_attempted(&verdict);
            match ledger.next_write(&pool, &verdict) {
                Ok(Some(allocation)) => {
                    attempts.push(format!("{} {}", verdict.name, allocation.addresses[0]));
                    let made_for = Some(verdict.clone());
                    ledger.reserve(now, &verdict.request.uid, Reservation { allocation, is_written: true, made_for });
                }
                Ok(None) => {}
                Err(_) => attempts.push(format!("{} refused", verdict.name)),
            }
        }
        attempts
    }

    #[test]
    fn a_refused_service_is_tried_again_only_when_an_address_becomes_available() {
        let mut cache = pooled(&[object("web", 1, 1, 80, "Cluster"), pending("old", 2), pending("new", 3)]);
        let mut ledger = Ledger::default();
        assert_eq!(allocate(&mut ledger, START, &mut cache), ["a/old 10.0.0.2", "a/new refused"]);
        cache.apply(&object("other", 4, 50, 80, "Cluster"));
        cache.apply_endpoints(name("web"), "slice".to_owned(), None);
        assert_eq!(allocate(&mut ledger, START, &mut cache), [""; 0]);
        cache.remove(&name("web"));
        assert_eq!(allocate(&mut ledger, START, &mut cache), ["a/new 10.0.0.1"]);
    }

    #[test]
    fn an_allocation_that_the_watch_never_shows_is_reserved_until_it_expires() {
        let mut cache = pooled(&[object("web", 1, 1, 80, "Cluster"), pending("gone", 2)]);
        let mut ledger = Ledger::default();
        assert_eq!(allocate(&mut ledger, START, &mut cache), ["a/gone 10.0.0.2"]);
        cache.remove(&name("gone"));
        cache.apply(&pending("new", 3));
        assert_eq!(allocate(&mut ledger, START, &mut cache), ["a/new refused"]);
        assert_eq!(ledger.next_expiry(), Some(START + RESERVATION_TTL));
        assert_eq!(allocate(&mut ledger, START + RESERVATION_TTL, &mut cache), ["a/new 10.0.0.2"]);
    }

    /// A cache whose Services have their addresses from a pool object with one address, and that pool.
    fn with_pool_object() -> (ServiceCache, Pools) {
        let model = Model { pools: vec![pool("lan", &["10.0.0.1-10.0.0.1"])], ..Model::default() };
        let pools = Pools::Objects(Arc::new(model));
        let mut cache = services(Election::Each, &[], &[]);
        cache.use_pool_objects();
        cache.set_pools(&pools);
        (cache, pools)
    }

    #[test]
    fn a_deleted_service_keeps_the_address_in_its_status_until_it_is_gone() {
        let (mut cache, pools) = with_pool_object();
        let mut deleted = ServiceObject { is_deleted: true, ..pending("old", 1) };
        deleted.status.load_balancer.ingress = vec![Ingress { ip: Some("10.0.0.1".to_owned()) }];
        cache.apply(&deleted);
        cache.apply(&pending("new", 2));
        let mut ledger = Ledger::default();
        ledger.update(START, &cache.reconcile(&host()).desired);
        assert!(ledger.next_write(&pools, &ledger.due()[0]).is_err());

        cache.remove(&name("old"));
        ledger.update(START, &cache.reconcile(&host()).desired);
        assert!(matches!(ledger.next_write(&pools, &ledger.due()[0]), Ok(Some(_))));
    }

    #[test]
    fn an_unconfirmed_allocation_is_not_repeated_after_the_request_has_changed() {
        let (mut cache, pools) = with_pool_object();
        let mut web = pending("web", 1);
        cache.apply(&web);
        let mut ledger = Ledger::default();
        ledger.update(START, &cache.reconcile(&host()).desired);
        let verdict = ledger.due().remove(0);
        let allocation = ledger.next_write(&pools, &verdict).unwrap().unwrap();
        let reservation = Reservation { allocation, is_written: false, made_for: Some(verdict.clone()) };
        ledger.reserve(START, &verdict.request.uid, reservation);

        web.annotations.insert("metallb.io/address-pool".to_owned(), "other".to_owned());
        cache.apply(&web);
        ledger.update(START, &cache.reconcile(&host()).desired);
        assert_eq!(ledger.next_write(&pools, &ledger.due()[0]), Err(PoolError::Unknown { named: "other".to_owned() }));
    }

    #[test]
    fn a_dual_stack_request_moves_to_a_new_prefix_only_when_it_is_edited() {
        let (mut cache, _) = with_pool_object();
        let mut lan = pool("lan", &["192.168.10.1-192.168.10.9", "fd02::10:0-fd02::10:ff"]);
        lan.renumbers = true;
        let pools = Pools::Objects(Arc::new(Model { pools: vec![lan], ..Model::default() }));
        cache.set_pools(&pools);
        let old = ["192.168.10.2", "fd01::10:2"];
        let mut smtp = pending("smtp", 1);
        smtp.spec.ip_families = vec!["IPv4".to_owned(), "IPv6".to_owned()];
        smtp.spec.ip_family_policy = Some("PreferDualStack".to_owned());
        smtp.status.load_balancer.ingress = old.map(|text| Ingress { ip: Some(text.to_owned()) }).into();

        for requested in [old, ["192.168.10.2", "fd02::10:2"]] {
            smtp.annotations.insert("metallb.universe.tf/loadBalancerIPs".to_owned(), requested.join(","));
            cache.apply(&smtp);
            let mut ledger = Ledger::default();
            ledger.update(START, &cache.reconcile(&host()).desired);
            // The pool is not recorded yet, so there is a write in both cases.
            let allocation = ledger.next_write(&pools, &ledger.due()[0]).unwrap().unwrap();
            assert_eq!(allocation.addresses, requested.map(|text| text.parse::<IpAddr>().unwrap()));
        }
    }

    /// The Service `web` with these addresses in a status that another controller wrote.
    fn listing(last_octets: &[u8]) -> ServiceObject {
        let mut web = pending("web", 1);
        let ingress = last_octets.iter().map(|last| Ingress { ip: Some(format!("10.0.0.{last}")) });
        web.status.load_balancer.ingress = ingress.collect();
        web
    }

    /// The allocation for the first Service that is due, if the Nodes have 10.0.0.11 and 10.0.0.12.
    fn write(ledger: &mut Ledger, now: Instant, cache: &mut ServiceCache, pools: &Pools) -> Option<String> {
        let nodes = Some([11, 12].map(|last| IpAddr::from([10, 0, 0, last])).into());
        ledger.update(now, &cache.reconcile(&HostState { nodes, ..host() }).desired);
        let verdict = ledger.due().into_iter().next()?;
        let allocation = ledger.attempt(pools, &verdict)?;
        let addresses: Vec<String> = allocation.addresses.iter().map(ToString::to_string).collect();
        let made_for = Some(verdict.clone());
        ledger.reserve(now, &verdict.request.uid, Reservation { allocation, is_written: true, made_for });
        Some(addresses.join(","))
    }

    #[test]
    fn a_list_of_nodes_is_replaced_from_either_kind_of_pool() {
        // The Node with 10.0.0.13 has been deleted.
        for (range, ports, expected) in [
            ("10.0.0.1-10.0.0.2", "", "10.0.0.1"),
            ("10.0.0.10-10.0.0.20", "", "10.0.0.10"),
            ("10.0.0.12-10.0.0.12", "80", "10.0.0.12"),
        ] {
            let data = [("range-global", range), ("node-address-ports-global", ports)];
            let config_map = Pool::new(data.map(|(key, text)| (key.to_owned(), text.to_owned())).into());
            let mut lan = pool("lan", &[range]);
            lan.node_ports.extend(ports.parse::<u16>());
            for (mut cache, pools) in [
                (pooled(&[]), Pools::ConfigMap(Arc::new(config_map))),
                (with_pool_object().0, Pools::Objects(Arc::new(Model { pools: vec![lan], ..Model::default() }))),
            ] {
                cache.set_pools(&pools);
                cache.apply(&listing(&[11, 12, 13]));
                let written = write(&mut Ledger::default(), START, &mut cache, &pools);
                assert_eq!(written.as_deref(), Some(expected), "{pools:?}");
            }
        }
    }

    #[test]
    fn a_list_of_nodes_that_comes_back_is_replaced_only_after_a_delay() {
        for is_seen in [true, false] {
            let (mut cache, pools) = with_pool_object();
            let mut ledger = Ledger::default();
            cache.apply(&listing(&[11, 12]));
            assert_eq!(write(&mut ledger, START, &mut cache, &pools).as_deref(), Some("10.0.0.1"));
            if is_seen {
                let mut allocated = listing(&[1]);
                allocated.annotations.insert("metallb.io/ip-allocated-from-pool".to_owned(), "lan".to_owned());
                cache.apply(&allocated);
                assert_eq!(write(&mut ledger, START, &mut cache, &pools), None);
                cache.apply(&listing(&[11, 12]));
            }
            assert_eq!(write(&mut ledger, START, &mut cache, &pools), None);
            let later = START + REPLACE_INTERVAL;
            assert_eq!(ledger.next_expiry(), Some(later));
            assert_eq!(write(&mut ledger, later, &mut cache, &pools).as_deref(), Some("10.0.0.1"));
        }
    }

    fn config_map(range: &str) -> Pools {
        let data = [("range-global", range), ("renumber-global", "true")];
        Pools::ConfigMap(Arc::new(Pool::new(data.map(|(key, text)| (key.to_owned(), text.to_owned())).into())))
    }

    /// A Service that comes with an allocation, and without a status.
    fn restored(name: &str, created: i64, addresses: &str) -> ServiceObject {
        let mut service = pending(name, created);
        service.annotations = [ADDRESSES, ALLOCATED].map(|key| (key.to_owned(), addresses.to_owned())).into();
        let families = addresses.split(',').map(|text| if text.contains(':') { "IPv6" } else { "IPv4" });
        service.spec.ip_families = families.map(str::to_owned).collect();
        service
    }

    #[test]
    fn only_the_displaced_addresses_of_a_restored_service_are_replaced() {
        let pools = config_map("10.0.0.1-10.0.0.5,fd00::1-fd00::5");
        for (earlier, expected) in [
            ("10.9.0.3", "10.0.0.5"),
            ("10.9.0.3,fd00::3", "10.0.0.5,fd00::3"),
            // The host part stays if the pool has it and it is free.
            ("10.0.0.3,fd09::3", "10.0.0.3,fd00::3"),
            ("10.0.0.3,fd09::4", "10.0.0.3,fd00::5"),
            ("10.0.0.3,fd09::7", "10.0.0.3,fd00::5"),
        ] {
            let mut cache = pooled(&[restored("other", 1, "fd00::4"), restored("web", 2, earlier)]);
            cache.set_pools(&pools);
            assert_eq!(write(&mut Ledger::default(), START, &mut cache, &pools).as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_replacement_does_not_displace_the_next_service_of_the_backup() {
        let pools = config_map("10.0.0.1-10.0.0.9");
        let mut cache = pooled(&[restored("first", 1, "10.9.0.3")]);
        cache.set_pools(&pools);
        let mut ledger = Ledger::default();
        let replacement = write(&mut ledger, START, &mut cache, &pools).unwrap();
        cache.apply(&restored("first", 1, &replacement));
        cache.apply(&restored("second", 2, "10.0.0.1"));
        assert_eq!(write(&mut ledger, START, &mut cache, &pools), None);
    }

    #[test]
    fn an_export_from_before_the_renumbering_is_renumbered_again() {
        let data = [("range-global", "fd00::1-fd00::5"), ("renumber-global", "true"), ("strict", "false")];
        let pools =
            Pools::ConfigMap(Arc::new(Pool::new(data.map(|(key, text)| (key.to_owned(), text.to_owned())).into())));
        let mut web = restored("web", 1, "fd09::3");
        let status = serde_json::json!({
            "loadBalancer": {"ingress": [{"ip": "fd00::3"}]}, "conditions": [{"type": "vipcast.io/Assigned"}],
        });
        web.status = serde_json::from_value(status).unwrap();
        let mut cache = pooled(&[web]);
        cache.set_pools(&pools);
        assert_eq!(write(&mut Ledger::default(), START, &mut cache, &pools).as_deref(), Some("fd00::3"));

        // Strict mode refuses the old address, so the Service keeps the new one without a write.
        let strict = config_map("fd00::1-fd00::5");
        cache.set_pools(&strict);
        assert_eq!(write(&mut Ledger::default(), START, &mut cache, &strict), None);
        let kept: IpAddr = "fd00::3".parse().unwrap();
        assert_eq!(cache.reconcile(&host()).desired.verdicts[&name("web")].served, [kept]);
    }

    #[test]
    fn a_displaced_address_stays_if_its_pool_arrives_before_the_write() {
        let mut cache = pooled(&[restored("web", 1, "10.9.0.3")]);
        cache.set_pools(&config_map("10.0.0.1"));
        let written = write(&mut Ledger::default(), START, &mut cache, &config_map("10.9.0.1-10.9.0.5"));
        assert_eq!(written.as_deref(), Some("10.9.0.3"));
    }

    #[test]
    fn a_copy_does_not_block_the_address_of_its_original() {
        let pools = config_map("10.0.0.1-10.0.0.2");
        let copy = |address| ServiceObject { namespace: "b".to_owned(), ..restored("copy", 2, address) };
        let mut cache = pooled(&[restored("web", 1, "10.0.0.1"), copy("10.0.0.1")]);
        cache.set_pools(&pools);
        let mut ledger = Ledger::default();
        assert_eq!(write(&mut ledger, START, &mut cache, &pools).as_deref(), Some("10.0.0.2"));
        cache.apply(&copy("10.0.0.2"));
        cache.remove(&name("web"));
        cache.apply(&pending("new", 3));
        assert_eq!(write(&mut ledger, START, &mut cache, &pools).as_deref(), Some("10.0.0.1"));
    }

    #[test]
    fn the_watch_replaces_a_reservation() {
        let mut cache = pooled(&[pending("web", 1)]);
        let mut ledger = Ledger::default();
        assert_eq!(allocate(&mut ledger, START, &mut cache), ["a/web 10.0.0.1"]);
        cache.apply(&object("web", 1, 1, 80, "Cluster"));
        cache.apply(&pending("new", 2));
        assert_eq!(allocate(&mut ledger, START, &mut cache), ["a/new 10.0.0.2"]);
        cache.remove(&name("web"));
        cache.apply(&pending("last", 3));
        assert_eq!(allocate(&mut ledger, START, &mut cache), ["a/last 10.0.0.1"]);
    }
}
