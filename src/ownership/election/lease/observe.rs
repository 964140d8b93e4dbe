//! Watches one Lease, so that followers see changes immediately without polling.

use futures::StreamExt as _;
use tokio::sync::{mpsc, watch};

use super::convert;
use crate::integrations::kube::{Selector, WatchScope, WatchUpdate};
use crate::ownership::election::elector::Input;
use crate::ownership::election::record::{Record, Version};
use crate::ownership::election::store::LeaseStore;
use crate::settings::LeaseConfig;

/// Sends each observed version of the Lease to `seen`, until the receiver is dropped.
pub(super) async fn run(config: LeaseConfig, store: Box<dyn LeaseStore>, seen: mpsc::Sender<Input>) {
    let scope = WatchScope { namespace: config.namespace.clone(), select: Selector::Named(config.name.clone()) };
    // A live holder renews within the lease duration, so a longer silence suggests a stalled watch.
    let idle = watch::Sender::new(config.duration);
    let mut events = store.watch(scope, config.renew_deadline, idle.subscribe());
    while let Some(event) = events.next().await {
        let (version, record) = match event {
            WatchUpdate::All { version, items } => {
                let record = items.into_iter().next().map(convert::record);
                (record.as_ref().map_or(Version(version), |record: &Record| record.version.clone()), record)
            }
            WatchUpdate::New(lease) | WatchUpdate::Changed(lease) => {
                let record = convert::record(lease);
                (record.version.clone(), Some(record))
            }
            WatchUpdate::Gone(lease) => (convert::record(lease).version, None),
        };

        let theirs = record.as_ref().and_then(|record| record.spec.duration()).unwrap_or_default();
        idle.send_replace(config.duration.max(theirs));
        if seen.send(Input::Seen { version, record }).await.is_err() {
            return;
        }
    }
}
