//! Keeps the status of Services true: the addresses they have, for kube-proxy and for people.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, PostParams};
use serde_json::{Value, json};

use super::objects::CLEANUP;
use super::wanted::{ASSIGNED, HOST};
use super::writer::{self, Terms, Writer};
use super::{Service, Verdict};
use crate::clock::{Timer, now};
use crate::kube::{CallError, Refusal, Route};
use crate::time::{Instant, Said};
use crate::vip::ObjectName;

/// So many are written at once.
const AT_ONCE: usize = 8;
/// The longest that one may take.
pub(super) const LIMIT: Duration = Duration::from_secs(5);
/// When one is written again that is still wrong, or wrong again: another program may disagree.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The same where no API server answered: another one may.
const ELSEWHERE: Duration = Duration::from_millis(500);
/// How long an account is not asked for what it may not do.
const DENIED_FOR: Duration = Duration::from_secs(60);

/// What is to be written to a Service, and when at the earliest.
struct Task {
    at: Instant,
    verdict: Verdict,
    /// The node that alone has its addresses.
    host: Option<String>,
}

/// The last write to each Service by UID, and when it may be repeated.
type Written = BTreeMap<String, (Instant, Vec<IpAddr>, Option<String>)>;

impl Writer {
    /// Keeps them true for as long as the process runs.
    ///
    /// # Errors
    /// When the kernel gives no timer.
    pub async fn keep_statuses(mut self) -> io::Result<()> {
        let mut idle: Vec<Route> = (0..AT_ONCE).map(|_| self.api.route("status of Services")).collect();
        let (mut busy, mut timer) = (FuturesUnordered::new(), Timer::new()?);
        let (mut tasks, mut written) = (Vec::new(), Written::new());
        let (mut terms, mut not_before, mut said) = (Terms::new(), now(), Said::default());
        let mut is_news = true;
        loop {
            if is_news {
                terms = writer::terms(&self.facts.borrow());
                written.retain(|_, (at, ..)| now() < *at);
                tasks = self.tasks(&terms, &written, &tasks);
                is_news = false;
            }
            while let Some(due) = tasks.iter().position(|task| task.at.max(not_before) <= now()) {
                let Some(route) = idle.pop() else { break };
                let Task { verdict, host, .. } = tasks.swap_remove(due);
                written.insert(
                    verdict.wanted.uid.clone(),
                    (now() + RETRY_INTERVAL, verdict.addresses.clone(), host.clone()),
                );
                busy.push(write(route, verdict, host));
            }
            // Whoever is late waits for a route.
            let next = tasks.iter().map(|task| task.at.max(not_before)).min().filter(|_| !idle.is_empty());
            tokio::select! {
                Ok(()) = self.asked.changed() => is_news = true,
                Ok(_) = self.facts.wait_for(|facts| writer::terms(facts) != terms) => is_news = true,
                Some((route, (name, uid), outcome)) = busy.next() => {
                    idle.push(route);
                    if let Err(error) = outcome {
                        match error {
                            // A denial may concern one namespace, object or field, so other writes continue.
                            CallError::Denied(_) => {
                                written.entry(uid).and_modify(|(at, ..)| *at = now() + DENIED_FOR);
                            }
                            CallError::Failed(_) => {
                                not_before = now() + ELSEWHERE;
                                written.remove(&uid);
                            }
                            CallError::Answer(_) => {}
                        }
                        let (is_late, why) = (matches!(error, CallError::Answer(Refusal::Conflict)), error.to_string());
                        if !is_late && said.is_news(now(), &why) {
                            tracing::warn!(service = %name, reason = why, event = "service_status_failed", "failed to write the status of a Service; trying again");
                        }
                        // What the watch shows is as wrong as before.
                        is_news = true;
                    }
                }
                () = timer.until(next) => {}
            }
        }
    }

    /// All that is wrong and this node is to write.
    fn tasks(&mut self, terms: &Terms, written: &Written, before: &[Task]) -> Vec<Task> {
        let before: BTreeMap<&str, Instant> =
            before.iter().map(|task| (task.verdict.wanted.uid.as_str(), task.at)).collect();
        self.asked.mark_unchanged();
        let asked = self.asked.borrow();
        let task = |verdict: &Verdict| {
            let delay = self.delay(verdict, terms)?;
            let (wanted, host) = (&verdict.wanted, self.has(verdict, terms).then(|| self.node.clone()));
            let is_host_wrong = host.is_some() && wanted.vip_host != host;
            let is_wrong = verdict.is_status_wrong || is_host_wrong || verdict.awaits_cleanup;
            let same = written.get(&wanted.uid).filter(|(_, those, by)| *those == verdict.addresses && *by == host);
            let waits = before.get(wanted.uid.as_str()).copied();
            let at = same.map(|(at, ..)| *at).or(waits).unwrap_or_else(|| now() + delay);
            is_wrong.then(|| Task { at, verdict: verdict.clone(), host })
        };
        asked.verdicts.iter().filter_map(task).collect()
    }

    /// Whether this node alone has its addresses.
    fn has(&self, verdict: &Verdict, terms: &Terms) -> bool {
        verdict.is_here && matches!(terms.get(&verdict.nodes), Some(Some(_)))
    }
}

/// The Services of a namespace, with all that they have.
fn whole(client: Client, namespace: &str) -> Api<DynamicObject> {
    Api::namespaced_with(client, namespace, &ApiResource::erase::<Service>(&()))
}

/// Changes a Service, where it is still the one of this UID and `change` finds something to; whether it did.
pub(super) async fn revise(
    route: &mut Route,
    limit: Duration,
    (object, uid): (&ObjectName, &str),
    change: impl Fn(&mut DynamicObject) -> bool + Clone + Send + 'static,
) -> Result<bool, CallError> {
    let revised = route.call(limit, |client| {
        let (object, uid, change) = (object.clone(), uid.to_owned(), change.clone());
        async move {
            let (namespace, name) = object.parts();
            let api = whole(client, namespace);
            let mut service = api.get(name).await?;
            if service.metadata.uid.as_ref() != Some(&uid) || !change(&mut service) {
                return Ok(false);
            }
            api.replace(name, &PostParams::default(), &service).await.map(|_| true)
        }
    });
    match revised.await {
        Err(CallError::Answer(Refusal::Doubled | Refusal::NotFound(_))) => Ok(false),
        outcome => outcome,
    }
}

/// `host`: the node that alone has its addresses.
async fn write(
    mut route: Route,
    Verdict { name, wanted, addresses, is_status_wrong, awaits_cleanup, .. }: Verdict,
    host: Option<String>,
) -> (Route, (ObjectName, String), Result<(), CallError>) {
    let written = route.call(LIMIT, |client| {
        let (object, wanted, addresses, host) = (name.clone(), wanted.clone(), addresses.clone(), host.clone());
        async move {
            let (namespace, name) = object.parts();
            let api = whole(client, namespace);
            let mut service = api.get(name).await?;
            if service.metadata.uid.as_ref() != Some(&wanted.uid) {
                return Ok(());
            }
            if awaits_cleanup {
                // Nothing of it is left but this word of a provider that is gone.
                service.metadata.finalizers.get_or_insert_default().retain(|one| one != CLEANUP);
                return api.replace(name, &PostParams::default(), &service).await.map(drop);
            }
            // Who had its former address says nothing of another one.
            let is_moved = addresses.iter().any(|address| !wanted.ingress.contains(address));
            let annotations = service.metadata.annotations.get_or_insert_default();
            let before = annotations.get(HOST).cloned();
            match host.or_else(|| before.clone().filter(|_| !is_moved)) {
                Some(host) => annotations.insert(HOST.to_owned(), host),
                None => annotations.remove(HOST),
            };
            let mut annotated = Ok(());
            if annotations.get(HOST) != before.as_ref() {
                match api.replace(name, &PostParams::default(), &service).await {
                    // The status has a permission of its own.
                    Err(kube::Error::Api(status)) if status.code == 403 => annotated = Err(kube::Error::Api(status)),
                    result => service = result?,
                }
            }
            // Another node may have been faster.
            if is_status_wrong && !says(&service.data, &addresses) {
                put(&mut service.data, &addresses);
                api.replace_status(name, &PostParams::default(), &service).await?;
            }
            annotated
        }
    });
    let outcome = match written.await {
        // It is written, or gone.
        Ok(()) | Err(CallError::Answer(Refusal::Doubled | Refusal::NotFound(_))) => Ok(()),
        Err(error) => Err(error),
    };
    (route, (name, wanted.uid.clone()), outcome)
}

/// Whether a Service's status has these addresses already, as words of its own.
fn says(service: &Value, addresses: &[IpAddr]) -> bool {
    let list = |path| service.pointer(path).and_then(Value::as_array).into_iter().flatten();
    let ingress = list("/status/loadBalancer/ingress").map(|one| one.get("ip").and_then(Value::as_str)?.parse().ok());
    let is_assigned = list("/status/conditions").any(|one| one.get("type").is_some_and(|kind| kind == ASSIGNED));
    ingress.eq(addresses.iter().copied().map(Some)) && is_assigned != addresses.is_empty()
}

/// Puts the addresses into a Service's status, and a condition that says whose word they are.
fn put(service: &mut Value, addresses: &[IpAddr]) {
    let ingress: Vec<Value> = addresses.iter().map(|address| json!({"ip": address, "ipMode": "VIP"})).collect();
    let conditions = service.pointer("/status/conditions").and_then(Value::as_array).cloned().unwrap_or_default();
    let of_others =
        conditions.into_iter().filter(|condition| condition.get("type").is_none_or(|kind| kind != ASSIGNED));
    let ours = (!addresses.is_empty()).then(|| {
        json!({
            "type": ASSIGNED, "status": "True", "reason": "AsTheServiceSays", "lastTransitionTime": Timestamp::now(),
            "message": "the addresses are those of the Service's own words, and go with them",
        })
    });
    let conditions: Vec<Value> = of_others.chain(ours).collect();
    if let Some(service) = service.as_object_mut() {
        service.insert("status".to_owned(), json!({"loadBalancer": {"ingress": ingress}, "conditions": conditions}));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_has_the_addresses_and_whose_word_they_are() {
        let mut service = json!({"spec": {"type": "LoadBalancer"}, "status": {"conditions": [{"type": "other"}]}});
        let address = "10.0.0.9".parse().unwrap();
        assert!(!says(&service, &[address]) && says(&service, &[]));
        put(&mut service, &[address]);
        assert!(says(&service, &[address]) && !says(&service, &[]));
        let ours = service.pointer("/status/conditions/1/type");
        assert_eq!(ours, Some(&json!(ASSIGNED)));
        assert_eq!(
            service.pointer("/status/loadBalancer"),
            Some(&json!({"ingress": [{"ip": "10.0.0.9", "ipMode": "VIP"}]}))
        );
        put(&mut service, &[]);
        let empty = json!({"loadBalancer": {"ingress": []}, "conditions": [{"type": "other"}]});
        assert_eq!(service.get("status"), Some(&empty));
    }
}
