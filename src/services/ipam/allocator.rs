//! Gives addresses of a pool to Services that have none. The holder of one lease does, so none is given twice.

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
use crate::services::status::{LIMIT, revise};
use crate::services::wanted::{ADDRESSES, INTERFACE};
use crate::services::writer::Writer;
use crate::services::{Asked, Service, Verdict, object, read};
use crate::time::{Instant, Said, Until};
use crate::vip::{Facts, Mandate, Nodes, ObjectName, Tenure};

/// The label of a Service that has its address from a pool, as kube-vip-cloud-provider writes it.
const IMPLEMENTATION: (&str, &str) = ("implementation", "kube-vip");
/// For so long what was given counts although the watch does not show it; longer than a broken watch goes unnoticed.
const REMEMBERED: Duration = Duration::from_secs(120);
/// The longest that writing an address may take.
const WRITING: Duration = Duration::from_secs(2);
/// What was asked of a slow API server is done this late. Who has offered the lease may have asked just before: the next
/// holder waits for as long until it looks at what there is.
const LATEST: Duration = Duration::from_secs(6);
/// When what failed is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Gives addresses of a pool.
#[derive(Debug)]
pub struct Assigner {
    /// Whose holder does.
    pub lease: ObjectName,
    /// Which Services are ours.
    pub config: ServicesConfig,
    /// The ConfigMap's data.
    pub pool: watch::Receiver<Pool>,
    /// What there is to write with.
    pub writer: Writer,
    /// Why Services got nothing.
    pub refused: BTreeMap<ObjectName, String>,
}

/// Addresses that were given, by the UID of the Service: the watch may not have shown it yet.
type Given = BTreeMap<String, Gift>;

/// What one Service got.
struct Gift {
    at: Instant,
    grant: Grant,
    /// Whether the API said so.
    is_written: bool,
}

impl Assigner {
    /// Assigns addresses for as long as the process runs, while this node holds the lease.
    ///
    /// # Errors
    /// When the kernel gives no timer.
    pub async fn run(mut self) -> io::Result<()> {
        let (mut route, mut timer) = (self.writer.api.route("addresses for Services"), Timer::new()?);
        let nodes = Nodes::Holder(self.lease.clone());
        let (mut known, mut given, mut said) = (None, Given::new(), Said::default());
        let (mut before, mut since) = (None, now());
        loop {
            let term = entitlement(&self.writer.facts.borrow(), &nodes).map(|(_, term)| term);
            if before != term {
                (before, since) = (term, now());
            }
            let asked = self.writer.asked.borrow_and_update().clone();
            let pool = self.pool.borrow_and_update().clone();
            forget(&mut given, &asked);
            let mut again = None;
            if asked.verdicts.iter().any(|verdict| verdict.needs_address)
                && let Some(term) = term
                && let Err(error) =
                    self.assign(&mut route, (&pool, &asked), (term, since), &mut known, &mut given).await
            {
                if error != CallError::Answer(Refusal::Conflict) && said.is_news(now(), &error.to_string()) {
                    tracing::warn!(reason = %error, event = "ip_allocation_failed", "failed to give Services addresses; trying again");
                }
                again = Some(now() + RETRY_INTERVAL);
            }
            // What is remembered may keep an address from others that nobody has.
            let again = again.or_else(|| given.values().map(|gift| gift.at + REMEMBERED).min());
            tokio::select! {
                Ok(()) = self.writer.asked.changed() => {}
                Ok(_) = self.writer.facts.wait_for(|facts| entitlement(facts, &nodes).map(|(_, now)| now) != term) => {}
                Ok(()) = self.pool.changed() => {}
                () = timer.until(again) => {}
            }
        }
    }

    /// Gives one to each that has none. `known`: the term in which all is in `given` that holders before this one gave.
    async fn assign(
        &mut self,
        route: &mut Route,
        (pool, asked): (&Pool, &Asked),
        (term, since): (u64, Instant),
        known: &mut Option<u64>,
        given: &mut Given,
    ) -> Result<(), CallError> {
        if *known != Some(term) {
            sleep_until(since + LATEST).await;
            *given = self.given_before(route).await?;
            *known = Some(term);
            forget(given, asked);
        }
        let (mut taken, mut outcome) = (taken(asked, given), Ok(()));
        let nodes = Nodes::Holder(self.lease.clone());
        for verdict in asked.verdicts.iter().filter(|verdict| verdict.needs_address) {
            let (wanted, (namespace, _)) = (&verdict.wanted, verdict.name.parts());
            let before = given.get(&wanted.uid);
            if before.is_some_and(|gift| gift.is_written) {
                continue;
            }
            // What may have been written is written again.
            let new = || pool.grant(namespace, wanted, &taken);
            let grant = match before.map_or_else(new, |gift| Ok(gift.grant.clone())) {
                Ok(grant) => grant,
                Err(why) => {
                    self.refuse(verdict, why);
                    continue;
                }
            };
            let entitled = entitlement(&self.writer.facts.borrow(), &nodes);
            let Some((until, _)) = entitled.filter(|(_, now)| *now == term) else { break };
            let left = until.end().map_or(WRITING, |end| end.saturating_since(now())).min(WRITING);
            if left.is_zero() {
                break;
            }
            let written = give(route, left, verdict, &grant).await;
            let is_written = matches!(written, Ok(true));
            if is_written {
                let names = grant.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
                tracing::info!(service = %verdict.name, addresses = names, event = "ip_allocated", "gave a Service addresses of the pool");
                self.writer.notice(Notice::normal(
                    verdict.subject(),
                    "AddressAssigned",
                    format!("{names} from the pool"),
                ));
            }
            // Unless it was refused it may be there.
            if !matches!(written, Err(CallError::Answer(_) | CallError::Denied(_))) {
                for address in &grant.addresses {
                    taken.entry(*address).or_default().push(wanted.clone());
                }
                given.insert(wanted.uid.clone(), Gift { at: now(), grant, is_written });
            }
            match written {
                Ok(true) => {}
                Ok(false) => outcome = Err(CallError::Answer(Refusal::Conflict)),
                // One that a webhook refuses keeps no other waiting.
                Err(error @ (CallError::Answer(_) | CallError::Denied(_))) => outcome = Err(error),
                Err(error) => return Err(error),
            }
        }
        let waiting = asked.verdicts.iter().filter(|one| one.addresses.is_empty()).map(|one| &one.name);
        let waiting: BTreeSet<&ObjectName> = waiting.collect();
        self.refused.retain(|name, _| waiting.contains(name));
        outcome
    }

    /// Says why a Service gets nothing, once.
    fn refuse(&mut self, verdict: &Verdict, why: String) {
        if self.refused.get(&verdict.name) != Some(&why) {
            self.refused.insert(verdict.name.clone(), why.clone());
            self.writer.notice(Notice::warning(verdict.subject(), "NoAddress", why));
        }
    }

    /// What all Services have by now, asked of the API itself: the watch may be late.
    async fn given_before(&self, route: &mut Route) -> Result<Given, CallError> {
        let listed = list_all::<Service>(route, LIMIT, |client| match &self.config.namespace {
            Some(namespace) => Api::namespaced(client, namespace),
            None => Api::all(client),
        });
        let objects = listed.await?.into_iter().map(object);
        let addresses = |one| {
            let grant = Grant { addresses: read(&one, &self.config)?.addresses, interface: None };
            (!grant.addresses.is_empty()).then(|| (one.uid, Gift { at: now(), grant, is_written: true }))
        };
        Ok(objects.filter_map(addresses).collect())
    }
}

/// Until when this node may give any, and its term. In a handover the next holder does already.
fn entitlement(facts: &Facts, nodes: &Nodes) -> Option<(Until, u64)> {
    match facts.mandate(nodes) {
        Mandate::Speak { until, term: Some(term), tenure: Tenure::First | Tenure::Settled, .. } => Some((until, term)),
        Mandate::Speak { .. } | Mandate::Bind { .. } | Mandate::Silent(_) => None,
    }
}

/// Forgets what the watch shows by now, and what is long ago.
fn forget(given: &mut Given, asked: &Asked) {
    let now = now();
    given.retain(|_, gift| now < gift.at + REMEMBERED);
    for Verdict { wanted, addresses, .. } in &asked.verdicts {
        let is_shown = |gift: &Gift| gift.grant.addresses.iter().all(|address| addresses.contains(address));
        if given.get(&wanted.uid).is_some_and(is_shown) {
            given.remove(&wanted.uid);
        }
    }
}

/// What nobody else can have.
fn taken(asked: &Asked, given: &Given) -> Taken {
    let mut taken = Taken::new();
    for Verdict { addresses, wanted, .. } in &asked.verdicts {
        for address in addresses {
            taken.entry(*address).or_default().push(wanted.clone());
        }
    }
    // Of these it is not known who has them: nobody shares them yet.
    taken.extend(given.values().flat_map(|gift| &gift.grant.addresses).map(|address| (*address, Default::default())));
    taken.extend(asked.reserved.keys().map(|address| (*address, Default::default())));
    taken
}

/// Writes the addresses into the Service's own words; `false`: it changed meanwhile.
async fn give(route: &mut Route, limit: Duration, verdict: &Verdict, grant: &Grant) -> Result<bool, CallError> {
    let grant = grant.clone();
    let given = revise(route, limit, (&verdict.name, &verdict.wanted.uid), move |service| {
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
    match given.await {
        Err(CallError::Answer(Refusal::Conflict)) => Ok(false),
        outcome => outcome,
    }
}
