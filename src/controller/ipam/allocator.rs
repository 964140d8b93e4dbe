//! Allocates pool addresses to Services. Only the lease holder allocates, so no address is assigned twice.
//!
//! The [`Ledger`] decides which Service gets which address, and an [`AllocationWrite`] stores that in the Service.
//! The watch may not show the last writes of the previous holder, so each term begins with a list of all Services from
//! the API.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube::api::Api;

use super::ledger::{Ledger, PoolErrors, Reservation, search};
use super::recording::{AllocationWrite, WriteOutcome};
use super::source::PoolSource;
use crate::pools::Pools;
use crate::pools::config_map::Allocation;
use crate::pools::renumbering::Renumbering;
use crate::reconcile::{DesiredServices, ServiceVerdict};
use crate::request::record::Record;
use crate::request::watched::{Service, object};
use crate::request::{ServiceObject, ServiceRequest, pooled, read};
use crate::writer::service_api::REQUEST_TIMEOUT;
use crate::writer::{REFUSED, ServiceWriter};
use vipcast_base::annotations::ADDRESSES;
use vipcast_base::backoff::Jitter;
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::labels::Labels;
use vipcast_base::time::{Instant, LogThrottle, Until};
use vipcast_base::vip::{Facts, Grant, Nodes, ObjectName, Tenure};
use vipcast_integrations::kube::Route;
use vipcast_integrations::kube::events::Notice;
use vipcast_integrations::kube::follow::list_all;
use vipcast_integrations::kube::policy::Class;
use vipcast_ownership_core::election::record::RESUMED;
use vipcast_runtime::clock::{Timer, now, sleep_until};
use vipcast_runtime::publish;
use vipcast_settings::ServicesConfig;

/// Timeout for writing an allocation.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// A new leader waits this long before it lists Services, so that the previous leader's last write can complete.
const TAKEOVER_DELAY: Duration = Duration::from_secs(6);

/// The task that allocates pool addresses to Services, and its inputs.
#[derive(Debug)]
pub(crate) struct Allocator {
    /// The lease whose holder allocates.
    pub(crate) lease: ObjectName,
    /// Selects the Services to manage.
    pub(crate) config: ServicesConfig,
    /// The declared pools.
    pub(crate) source: PoolSource,
    /// API access and the reconciled Services.
    pub(crate) writer: ServiceWriter,
    /// Receives the allocation errors, whether or not this node allocates.
    pub(crate) errors: publish::Sender<PoolErrors>,
}

/// What the allocator keeps between rounds.
struct AllocatorState {
    /// The API route of all requests of the allocator.
    route: Route,
    /// The addresses in use, and the Services that need one.
    ledger: Ledger,
    /// The declared pools. `None` until they are known.
    pools: Option<Pools>,
    /// This node's term, if it holds the lease.
    term: Option<u64>,
    /// Whether this process has held the lease before.
    has_led: bool,
    /// When any write of the previous holder must have completed, so that Services may be listed.
    ready_at: Instant,
    /// The term in which the Services were last listed.
    listed_in_term: Option<u64>,
    jitter: Jitter,
    log_throttle: LogThrottle,
}

impl Allocator {
    /// Assigns addresses for as long as the process runs, while this node holds the lease.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(crate) async fn run(mut self) -> io::Result<()> {
        let mut timer = Timer::new()?;
        let nodes = Nodes::Holder(self.lease.clone());
        let mut state = AllocatorState {
            route: self.writer.api.route_in_class("addresses for Services", Class::Allocation),
            ledger: Ledger::default(),
            pools: self.source.get_and_update(),
            term: None,
            has_led: false,
            ready_at: now(),
            listed_in_term: None,
            jitter: Jitter::new(self.lease.hash_with(&self.writer.node)),
            log_throttle: LogThrottle::default(),
        };
        loop {
            let term = allocation_term(&self.writer.facts.get(), &nodes);
            if term != state.term {
                self.change_term(&mut state, term, &nodes).await;
            }

            let desired = self.writer.desired.get_and_update();
            state.ledger.update(now(), &desired);

            let outcome = match term {
                Some(term) if state.ledger.has_due() => self.run_round(&mut state, term, &desired).await,
                None if state.ledger.has_due() => {
                    self.predict_errors(&mut state);
                    Ok(())
                }
                Some(_) | None => Ok(()),
            };
            self.errors.set(state.ledger.errors.clone());
            let retry_at = outcome.err().map(|error| {
                log_failure(&error, &mut state.log_throttle);
                state.route.back_off()
            });
            let wake_at = retry_at.into_iter().chain(state.ledger.next_expiry()).min();
            tokio::select! {
                Ok(()) = self.writer.desired.changed() => {}
                Ok(_) = self.writer.facts.wait_for(|facts| allocation_term(facts, &nodes) != term) => {}
                Ok(()) = self.source.changed() => self.update_pools(&mut state.pools, &mut state.ledger),
                () = timer.until(wake_at) => {}
            }
        }
    }

    /// Follows the gain or the loss of the lease: makes all waiting Services due, and decides when they may be listed.
    async fn change_term(&self, state: &mut AllocatorState, term: Option<u64>, nodes: &Nodes) {
        state.term = term;
        state.ledger.retry_all();
        state.ready_at = now() + TAKEOVER_DELAY;
        // A lease that nobody has held has no write to wait for, which speeds up a new cluster's first allocation.
        if !state.has_led {
            let is_first_holder = self.is_first_holder(&mut state.route, nodes).await;
            if is_first_holder {
                state.ready_at = now();
            }
        }
        state.has_led = true;
    }

    /// Serves the Services that are due. The first round of a term waits for the predecessor, and lists its writes.
    async fn run_round(
        &mut self,
        state: &mut AllocatorState,
        term: u64,
        desired: &DesiredServices,
    ) -> Result<(), CallError> {
        let mut listing = Ok(());
        if state.listed_in_term != Some(term) {
            sleep_until(state.ready_at).await;
            listing = self.list_reservations(&mut state.route, &mut state.ledger).await;
            state.ledger.update(now(), desired);
        }
        // The pools may have changed meanwhile. They are read even if the list has failed, so that the ledger is current
        // for the retry.
        self.update_pools(&mut state.pools, &mut state.ledger);
        listing?;

        let Some(pools) = state.pools.clone() else { return Ok(()) };
        state.listed_in_term = Some(term);
        self.allocate_due(state, term, &pools).await
    }

    fn predict_errors(&mut self, state: &mut AllocatorState) {
        self.update_pools(&mut state.pools, &mut state.ledger);
        if let Some(pools) = &state.pools {
            state.ledger.predict_errors(pools);
        }
    }

    /// Reads the pools. If they have changed, every waiting Service is tried again.
    fn update_pools(&mut self, last_pools: &mut Option<Pools>, ledger: &mut Ledger) {
        let current = self.source.get_and_update();
        if current != *last_pools {
            ledger.retry_all();
        }
        // An equal value is replaced too, because comparing a shared one with itself takes constant time.
        *last_pools = current;
    }

    /// Whether the lease is new and has had no other holder, so that no earlier allocator can still be writing. Reads
    /// the Lease from the API.
    async fn is_first_holder(&self, route: &mut Route, nodes: &Nodes) -> bool {
        let grant = self.writer.facts.get().grant(nodes);
        if !matches!(grant, Grant::Advertise { tenure: Tenure::First, .. }) {
            return false;
        }

        let lease = route.call(REQUEST_TIMEOUT, |client| {
            let lease = self.lease.clone();
            async move {
                let (namespace, name) = lease.parts();
                Api::<Lease>::namespaced(client, namespace).get(name).await
            }
        });
        let Ok(lease) = lease.await else { return false };
        // Resuming a Lease after a crash counts no transition, but the previous process may have been writing.
        let is_resumed = lease.metadata.annotations.is_some_and(|annotations| annotations.contains_key(RESUMED));
        let has_no_transitions = lease.spec.is_some_and(|spec| spec.lease_transitions.unwrap_or_default() == 0);
        !is_resumed && has_no_transitions
    }

    /// Writes the missing and outdated allocations. An error means that the round has to be repeated.
    async fn allocate_due(&mut self, state: &mut AllocatorState, term: u64, pools: &Pools) -> Result<(), CallError> {
        let AllocatorState { route, ledger, jitter, log_throttle, .. } = state;
        let mut outcome = Ok(());
        for verdict in ledger.due() {
            let Some(allocation) = ledger.attempt(pools, &verdict) else { continue };

            // After the term, the remaining Services are left to the next holder.
            let Some(timeout) = self.write_timeout(term) else { break };
            let write = AllocationWrite {
                config: self.config.clone(),
                pools: pools.clone(),
                verdict: verdict.clone(),
                allocation: allocation.clone(),
                marks: ledger.marks(&verdict, &allocation),
            };
            let result = write.send(route, timeout).await;
            if result == Ok(WriteOutcome::Written) {
                self.report_allocation(pools, &verdict, &allocation);
            }
            record_write(ledger, &verdict, allocation, &result);
            let error = match result {
                Ok(WriteOutcome::Written) => continue,
                Ok(WriteOutcome::ServiceChanged) => {
                    outcome = Err(CallError::Rejected(Rejection::Conflict));
                    continue;
                }
                Err(error) => error,
            };

            // If the API is unreachable, the remaining writes would fail too.
            let Some(notice) = verdict.write_failure("allocated address", &error) else { return Err(error) };
            log_failure(&error, log_throttle);
            let is_news = ledger.postpone(now(), &verdict.request.uid, &notice.text, jitter);
            if is_news {
                self.writer.notice(notice);
            }
            // New Services may have waited meanwhile, or the API may be overloaded. They or the retry start a new round.
            if matches!(error, CallError::Unavailable(_)) {
                break;
            }
        }
        outcome
    }

    /// The timeout for a write that must end within this node's `term`. `None` if the term is over.
    pub(super) fn write_timeout(&self, term: u64) -> Option<Duration> {
        let nodes = Nodes::Holder(self.lease.clone());
        let (until, current_term) = allocation_grant(&self.writer.facts.get(), &nodes)?;
        let remaining = until.end().map_or(WRITE_TIMEOUT, |end| end.saturating_since(now()));
        if current_term != term || remaining.is_zero() {
            return None;
        }
        Some(remaining.min(WRITE_TIMEOUT))
    }

    /// Replaces the ledger's reservations with the allocations that the API lists, because the watch may lag.
    async fn list_reservations(&self, route: &mut Route, ledger: &mut Ledger) -> Result<(), CallError> {
        let listed = list_all::<Service>(route, REQUEST_TIMEOUT, |client| match &self.config.namespace {
            Some(namespace) => Api::namespaced(client, namespace),
            None => Api::all(client),
        });
        let objects = listed.await?.into_iter().map(object);
        ledger.forget_writes();
        for service in objects {
            let Some(request) = self.parse_service(&service).filter(|request| !request.addresses.is_empty()) else {
                continue;
            };
            if let Some(record) = Record::of(&service) {
                ledger.record_annotation(&service.uid, record.addresses);
            }
            let allocation = Allocation { addresses: request.addresses, interface: None };
            ledger.reserve(now(), &service.uid, Reservation { allocation, is_written: true, made_for: None });
        }
        Ok(())
    }

    /// Parses a listed Service by the rules of the pool source.
    fn parse_service(&self, object: &ServiceObject) -> Option<ServiceRequest> {
        match self.source {
            PoolSource::ConfigMap(_) => read(object, &self.config),
            PoolSource::Objects(_) => pooled::read(object, Labels::new(), &self.config).map(|service| service.request),
        }
    }

    /// Reports the addresses that are new to the Service.
    fn report_allocation(&self, pools: &Pools, verdict: &ServiceVerdict, allocation: &Allocation) {
        let displaced = &verdict.evidence.displaced;
        let is_new = |address: &&IpAddr| !verdict.assigned().contains(address) && !displaced.contains(address);
        let new = allocation.addresses.iter().filter(is_new);
        let names = new.map(ToString::to_string).collect::<Vec<_>>().join(",");
        if !names.is_empty() {
            tracing::info!(
                service = %verdict.name,
                addresses = names,
                event = "ip_allocated",
                "allocated addresses from the pool"
            );
            let (reason, text) = match search::renumbering(pools, verdict) {
                Some(Renumbering { old, new: Ok(new) }) if allocation.addresses.contains(&new) => {
                    ("Renumbered", format!("replaced {old} with {new}, which has the prefix of the pool"))
                }
                Some(_) | None => ("AddressAssigned", format!("allocated {names} from the pool")),
            };
            self.writer.notice(Notice::normal(verdict.subject(), reason, text));
            self.report_pool_warnings(verdict);
        }
        if let Some(text) = replacement_warning(verdict, allocation) {
            self.writer.notice(Notice::warning(verdict.subject(), "AddressReplaced", text));
        }
    }

    /// Reports the errors in the pool ConfigMap to a Service whose allocation they may have affected.
    fn report_pool_warnings(&self, verdict: &ServiceVerdict) {
        let PoolSource::ConfigMap(pool) = &self.source else { return };
        for warning in pool.get().warnings() {
            self.writer.notice(Notice::warning(verdict.subject(), REFUSED, warning.to_string()));
        }
    }
}

/// Names the displaced addresses that the allocation lacks, and the command that requests them again.
fn replacement_warning(verdict: &ServiceVerdict, allocation: &Allocation) -> Option<String> {
    let mut lost = verdict.evidence.displaced.to_vec();
    lost.retain(|address| !allocation.addresses.contains(address));
    if lost.is_empty() {
        return None;
    }
    let list = |addresses: &[IpAddr]| addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let (namespace, name) = verdict.name.parts();
    Some(format!(
        "the Service came with {}, which is outside its pool or held by another Service, and now has {}; to request \
         it again, make sure that nothing else uses it, and run: kubectl -n {namespace} annotate --overwrite service \
         {name} {ADDRESSES}={}",
        list(&lost),
        list(&allocation.addresses),
        list(&verdict.request.addresses),
    ))
}

/// Enters the result of a write in the ledger.
fn record_write(
    ledger: &mut Ledger,
    verdict: &Arc<ServiceVerdict>,
    allocation: Allocation,
    result: &Result<WriteOutcome, CallError>,
) {
    let uid = &verdict.request.uid;
    let is_written = matches!(result, Ok(WriteOutcome::Written));
    if is_written {
        ledger.record_annotation(uid, allocation.addresses.clone());
        ledger.forget_failures(uid);
    }

    // A write that was not rejected may have been applied.
    let is_rejected = matches!(result, Err(CallError::Rejected(_) | CallError::Forbidden(_)));
    if !is_rejected {
        ledger.reserve(now(), uid, Reservation { allocation, is_written, made_for: Some(verdict.clone()) });
    }
}

fn log_failure(error: &CallError, log_throttle: &mut LogThrottle) {
    // A conflict means only that the Service has changed.
    if *error != CallError::Rejected(Rejection::Conflict) && log_throttle.should_log(now(), &error.to_string()) {
        tracing::warn!(
            reason = %error,
            event = "ip_allocation_failed",
            "failed to allocate Service addresses; retrying"
        );
    }
}

/// The deadline and term of this node's authority to allocate. During a handover it belongs to the successor.
fn allocation_grant(facts: &Facts, nodes: &Nodes) -> Option<(Until, u64)> {
    match facts.grant(nodes) {
        Grant::Advertise { until, term: Some(term), tenure: Tenure::First | Tenure::Settled, .. } => {
            Some((until, term))
        }
        Grant::Advertise { .. } | Grant::Bind { .. } | Grant::Withdraw(_) => None,
    }
}

fn allocation_term(facts: &Facts, nodes: &Nodes) -> Option<u64> {
    allocation_grant(facts, nodes).map(|(_, term)| term)
}
