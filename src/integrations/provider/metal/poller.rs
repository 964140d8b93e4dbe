//! Polls the Equinix Metal API for this node's BGP neighbours.

use std::time::Duration;

use super::responses::SOURCE;
use super::{Metal, retry_delay};
use crate::provider::publisher::Publisher;
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_settings::{Config, ProviderConfig};

/// The polling interval after a successful request.
const POLL_INTERVAL: Duration = Duration::from_secs(120);
/// The name under which errors are reported.
const METAL: &str = "Equinix Metal";

/// The polling task.
#[derive(Debug)]
pub(in crate::provider) struct MetalProvider {
    metal: Metal,
}

impl MetalProvider {
    /// Returns `None` unless Equinix Metal is the provider.
    pub(in crate::provider) fn new(config: &Config) -> Option<Self> {
        match &config.provider {
            Some(ProviderConfig::Metal(metal)) => Some(Self { metal: Metal::new(metal.clone()) }),
            Some(ProviderConfig::Annotations { .. }) | None => None,
        }
    }

    /// Polls forever. The last valid data stays in effect while the API fails.
    pub(in crate::provider) async fn run(mut self, publisher: Publisher) {
        publisher.change(|reported| reported.set_errors(METAL, vec![format!("no response from {SOURCE} yet").into()]));
        let mut failures = 0;
        loop {
            let delay = match self.metal.neighbors().await {
                Ok(provided) => {
                    failures = 0;
                    publisher.change(|reported| reported.set_provided(METAL, Ok(provided)));
                    POLL_INTERVAL
                }
                Err(error) => {
                    failures += 1;
                    let errors = vec![error.message().prefixed("failed to ")];
                    publisher.change(|reported| reported.set_provided(METAL, Err(errors)));
                    retry_delay(error.retry, failures)
                }
            };
            sleep_until(now() + delay).await;
        }
    }
}
