//! Watches one Lease, so that followers see changes immediately without polling.

use futures::StreamExt as _;
use futures::stream::BoxStream;
use k8s_openapi::api::coordination::v1::Lease;

use super::convert;
use crate::election::store::LeaseStore;
use vipcast_integrations::kube::{Selector, WatchScope, WatchUpdate};
use vipcast_ownership_core::election::elector::Input;
use vipcast_ownership_core::election::record::Version;
use vipcast_runtime::publish;
use vipcast_settings::LeaseConfig;

/// Streams each observed version of the Lease. The stream never ends.
pub(super) fn watch(config: &LeaseConfig, store: Box<dyn LeaseStore>) -> BoxStream<'static, Input> {
    let scope = WatchScope { namespace: config.namespace.clone(), select: Selector::Named(config.name.clone()) };
    // A live holder renews within the lease duration, so a longer silence suggests a stalled watch.
    let own_duration = config.duration;
    let (idle_timeout, idle_timeout_rx) = publish::channel(own_duration);
    let inputs = store.watch(scope, config.renew_deadline, idle_timeout_rx).map(to_input);

    // The holder may be configured with a longer duration than this node.
    let inputs = inputs.inspect(move |input| {
        let holder_duration = input.record().and_then(|record| record.spec.duration()).unwrap_or_default();
        idle_timeout.set(own_duration.max(holder_duration));
    });
    inputs.boxed()
}

fn to_input(event: WatchUpdate<Lease>) -> Input {
    match event {
        WatchUpdate::Listed { version, items } => match items.into_iter().next() {
            Some(lease) => to_watched_record(lease),
            None => Input::Watched { version: Version(version), record: None },
        },
        WatchUpdate::Added(lease) | WatchUpdate::Modified(lease) => to_watched_record(lease),
        WatchUpdate::Deleted(lease) => Input::Watched { version: convert::to_record(lease).version, record: None },
    }
}

fn to_watched_record(lease: Lease) -> Input {
    let record = convert::to_record(lease);
    Input::Watched { version: record.version.clone(), record: Some(record) }
}
