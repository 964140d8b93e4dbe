//! Runs the elector's reads and writes against the lease store.

use futures::future::BoxFuture;

use super::convert;
use super::failure::{Operation, Outcome};
use crate::base::clock;
use crate::base::time::Instant;
use crate::ownership::election::elector::{Attempt, Input, ReadFailed, WriteError};
use crate::ownership::election::record::{Record, UNSERVED};
use crate::ownership::election::store::LeaseStore;
use crate::settings::LeaseConfig;

/// Runs one request at a time. Each may take a whole renew deadline, so that a slow store is not treated as down.
pub(super) struct Requests {
    config: LeaseConfig,
    /// The store, unless the request in flight owns it.
    idle_store: Option<Box<dyn LeaseStore>>,
    /// Yields the store again, together with the response.
    in_flight: Option<BoxFuture<'static, (Box<dyn LeaseStore>, Response)>>,
}

/// The result of a request.
pub(super) struct Response {
    /// When the request was started.
    pub(super) sent: Instant,
    /// The response as the elector needs it.
    pub(super) input: Input,
    /// The operation and its error, for the log and the status.
    pub(super) outcome: Outcome,
}

impl Requests {
    pub(super) fn new(config: LeaseConfig, store: Box<dyn LeaseStore>) -> Self {
        Self { config, idle_store: Some(store), in_flight: None }
    }

    pub(super) fn start_read(&mut self, attempt: Attempt) {
        self.start(attempt, None);
    }

    pub(super) fn start_write(&mut self, attempt: Attempt, record: Record) {
        self.start(attempt, Some(record));
    }

    /// Starts a write of `record`, or a read if there is none.
    fn start(&mut self, attempt: Attempt, record: Option<Record>) {
        // The elector never has two attempts in flight.
        let Some(mut store) = self.idle_store.take() else { return };
        let config = self.config.clone();
        let sent = clock::now();
        self.in_flight = Some(Box::pin(async move {
            let (input, outcome) = match record {
                Some(record) => write(&mut *store, &config, attempt, record).await,
                None => read(&mut *store, &config, attempt).await,
            };
            (store, Response { sent, input, outcome })
        }));
    }

    /// Waits for the request in flight. Cancel-safe.
    pub(super) async fn response(&mut self) -> Response {
        let Some(request) = self.in_flight.as_mut() else { return std::future::pending().await };
        let (store, response) = request.await;
        self.idle_store = Some(store);
        self.in_flight = None;
        response
    }
}

async fn read(store: &mut dyn LeaseStore, config: &LeaseConfig, attempt: Attempt) -> (Input, Outcome) {
    let response = store.get(config.lease(), config.renew_deadline).await;
    let outcome = Outcome { operation: Operation::Get, error: response.as_ref().err().cloned() };
    let result = match response {
        Ok(lease) => Ok(lease.map(convert::to_record)),
        Err(_) => Err(ReadFailed),
    };
    (Input::Read { attempt, result }, outcome)
}

async fn write(
    store: &mut dyn LeaseStore,
    config: &LeaseConfig,
    attempt: Attempt,
    mut record: Record,
) -> (Input, Outcome) {
    let is_creation = record.is_new();
    if is_creation {
        // No node has served a new Lease's VIPs, so their addresses may still belong to other hosts.
        record.annotations.insert(UNSERVED.to_owned(), "true".to_owned());
    }

    let response = store.put(convert::to_lease(&record, config), config.renew_deadline).await;
    let error = response.as_ref().err().cloned();
    let result = response.map(convert::to_record).map_err(|error| convert::to_write_error(error, is_creation));

    // A lost compare-and-swap is part of the election, and no error for the status.
    let has_failed = matches!(result, Err(WriteError::Failed(_)));
    let outcome = Outcome {
        operation: if is_creation { Operation::Create } else { Operation::Update },
        error: if has_failed { error } else { None },
    };
    (Input::Written { attempt, result }, outcome)
}
