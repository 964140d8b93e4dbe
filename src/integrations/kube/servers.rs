//! Shares the [`Table`] of API servers and the request slots among a process's tasks, and sends the table's probes.

use std::pin::pin;
use std::sync::Arc;

use http::Request;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::Endpoint;
use super::policy::{Effect, PROBE_TIMEOUT, Readiness, SILENCE_CHECK_INTERVAL, SLOTS, Table};
use super::startup::READYZ;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

/// The `purpose` of log lines that concern the requests of all tasks.
const ALL_REQUESTS: &str = "all requests";

/// A handle on the servers of one endpoint list.
#[derive(Clone, Debug)]
pub struct Servers {
    list: publish::Receiver<Vec<Endpoint>>,
    table: publish::Sender<Table>,
    slots: Arc<Semaphore>,
}

impl Servers {
    pub(super) fn new(list: publish::Receiver<Vec<Endpoint>>) -> Self {
        Self { list, table: publish::Sender::default(), slots: Arc::new(Semaphore::new(SLOTS as usize)) }
    }

    /// Waits until a server is known, or none ever will be.
    pub(super) async fn wait_for_any(&mut self) {
        let _ = self.list.wait_for(|list| !list.is_empty()).await;
    }

    pub(super) fn endpoint(&self, name: &str) -> Option<Endpoint> {
        self.list.get().iter().find(|endpoint| endpoint.name == name).cloned()
    }

    /// The table. It wakes its receivers when the readiness of a server changes.
    pub(super) fn subscribe(&self) -> publish::Receiver<Table> {
        self.table.subscribe()
    }

    /// Waits for the turn of a background request, in order of arrival. Cancel safe.
    pub(super) async fn acquire_slot(&self) -> Option<OwnedSemaphorePermit> {
        let count = self.table.get().slots_per_request(now());
        self.slots.clone().acquire_many_owned(count).await.ok()
    }

    /// Applies `edit` to the table, and executes the effects. `edit` must not use a channel.
    pub(super) fn edit<R>(&self, edit: impl FnOnce(&mut Table) -> R) -> R {
        let list = self.list.get();
        let mut outcome = None;
        self.table.update_if(|table| {
            table.set_servers(useful_names(&list, table).into_iter());
            let result = edit(table);
            let effects = table.take_effects();
            let wakes = effects.contains(&Effect::Wake);
            outcome = Some((result, effects));
            wakes
        });
        let Some((result, effects)) = outcome else { unreachable!("`update_if` always calls its closure") };
        for effect in effects {
            self.execute(effect);
        }
        result
    }

    fn execute(&self, effect: Effect) {
        match effect {
            Effect::Wake => {}
            Effect::Probe(name) => drop(tokio::spawn(self.clone().probe(name))),
            Effect::FailedOver { from, to } => log_failover(ALL_REQUESTS, &from, &to, "another server answered first"),
            Effect::FailedBack(endpoint) => {
                tracing::info!(purpose = ALL_REQUESTS, %endpoint, event = "api_ready", "API endpoint is ready again");
            }
        }
    }

    async fn probe(self, name: String) {
        let mut request = pin!(timeout(PROBE_TIMEOUT, self.request_readyz(&name)));
        let readiness = loop {
            match timeout(SILENCE_CHECK_INTERVAL, &mut request).await {
                Ok(result) => break result.unwrap_or(Readiness::Silent),
                Err(_) => self.edit(|table| table.check_silence(now(), &name)),
            }
        };
        self.edit(|table| table.record_probe(now(), &name, readiness));
    }

    async fn request_readyz(&self, name: &str) -> Readiness {
        let Some(endpoint) = self.endpoint(name) else { return Readiness::Unknown };
        let Ok(request) = Request::get(READYZ).body(Vec::new()) else { return Readiness::Unknown };
        match endpoint.client.request_text(request).await {
            Ok(_) => Readiness::Ready,
            Err(kube::Error::Api(_)) => Readiness::Unready,
            Err(_) => Readiness::Unreachable,
        }
    }
}

/// The endpoints that the table should have. Those after the last server of another node are fallback addresses.
fn useful_names<'a>(list: &'a [Endpoint], table: &Table) -> Vec<&'a str> {
    let first_fallback =
        list.iter().rposition(|endpoint| endpoint.is_on_other_node).map_or(list.len(), |last| last + 1);
    let (regular, fallbacks) = list.split_at(first_fallback);
    let needed = fallbacks.iter().filter(|fallback| table.needs_fallback(&fallback.name));
    regular.iter().chain(needed).map(|endpoint| endpoint.name.as_str()).collect()
}

pub(super) fn log_failover(purpose: &str, endpoint: &str, next: &str, reason: &str) {
    tracing::info!(purpose, %endpoint, %next, reason, event = "api_failover", "switching to another API server");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kube::policy::{Call, Caller, Class, Operation};

    /// The useful ones among `names`, after the first has answered.
    fn useful_after_answer(names: &[&str]) -> Vec<String> {
        let client = kube::Client::try_from(kube::Config::new("http://127.0.0.1".parse().unwrap())).unwrap();
        let endpoint =
            |name: &str| Endpoint { name: name.to_owned(), client: client.clone(), is_on_other_node: name == "other" };
        let list: Vec<Endpoint> = names.iter().copied().map(endpoint).collect();
        let mut table = Table::default();
        table.set_servers(names.iter().copied());
        assert_eq!(useful_names(&list, &table), names);

        let mut caller = Caller::new(Class::Background);
        let call = Call::new(now(), &table, &caller, Operation::Object, PROBE_TIMEOUT);
        call.record_answer(now(), &mut table, &mut caller, names[0]);
        useful_names(&list, &table).into_iter().map(str::to_owned).collect()
    }

    #[tokio::test]
    async fn the_own_address_is_left_out_only_if_another_node_has_a_server() {
        assert_eq!(useful_after_answer(&["local", "balancer", "other", "own"]), ["local", "balancer", "other"]);
        assert_eq!(useful_after_answer(&["local", "balancer", "own"]), ["local", "balancer", "own"]);
    }
}
