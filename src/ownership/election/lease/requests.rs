//! Runs the elector's reads and writes against the lease store.

use futures::future::BoxFuture;

use super::convert;
use crate::election::store::LeaseStore;
use vipcast_ownership_core::election::elector::Attempt;
use vipcast_ownership_core::election::record::Record;
use vipcast_ownership_core::election::response::Response;
use vipcast_runtime::clock;
use vipcast_settings::LeaseConfig;

/// Runs one request at a time. Each may take a whole renew deadline, so that a slow store is not treated as down.
pub(super) struct Requests {
    config: LeaseConfig,
    /// The store, unless the request in flight owns it.
    idle_store: Option<Box<dyn LeaseStore>>,
    /// Yields the store again, together with the response.
    in_flight: Option<BoxFuture<'static, (Box<dyn LeaseStore>, Response)>>,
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
            let response = match record {
                Some(record) => {
                    let result = store.put(convert::to_lease(&record, &config), config.renew_deadline).await;
                    Response::of_write(attempt, sent, record.is_new(), result.map(convert::to_record))
                }
                None => {
                    let result = store.get(config.lease(), config.renew_deadline).await;
                    Response::of_read(attempt, sent, result.map(|lease| lease.map(convert::to_record)))
                }
            };
            (store, response)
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
