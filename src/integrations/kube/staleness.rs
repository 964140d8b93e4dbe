//! Passes evidence of an etcd restore from the requests that find it to all watches.
//!
//! After a restore a watch is silent, like an idle one. Only other requests notice it.

use std::time::Duration;

use vipcast_base::time::Instant;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

/// How long a report of a restore or of a stale cache applies. A Lease watcher tests its cache again within this time.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);

/// The channels on which requests warn watches of an etcd restore. All routes of one endpoint list share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Staleness {
    /// Changes each time an etcd restore is detected.
    restores: publish::Sender<()>,
    /// When that last happened.
    restore_seen_at: publish::Sender<Option<Instant>>,
    /// When a watcher last found a watch cache ahead of etcd.
    stale_cache_seen_at: publish::Sender<Option<Instant>>,
}

impl Staleness {
    /// Reports that a `resourceVersion` went back, as it does when etcd is restored from a snapshot.
    pub(super) fn report_restore(&self) {
        tracing::warn!(
            event = "etcd_restored",
            "a resource version went back, so etcd was restored; listing all objects again. Restart any API server \
             that ran before the restore, because its cache is stale"
        );
        self.restore_seen_at.send(Some(now()));
        self.restores.send(());
    }

    /// Reports that a watch cache is ahead of etcd, which makes all watchers poll for [`REPORT_LIFETIME`].
    pub(super) fn report_stale_cache(&self) {
        let is_new = !self.has_stale_cache();
        self.stale_cache_seen_at.send(Some(now()));
        if is_new {
            // This ends the watches that have passed their own trial.
            self.restores.send(());
        }
    }

    /// Whether a watcher has recently found a watch cache ahead of etcd.
    pub(super) fn has_stale_cache(&self) -> bool {
        is_recent(*self.stale_cache_seen_at.get())
    }

    /// Whether a watch cache is stale, or the watchers are still finding that out.
    pub(super) fn may_have_stale_cache(&self) -> bool {
        self.has_stale_cache() || is_recent(*self.restore_seen_at.get())
    }

    /// Subscribes to later restores.
    pub(super) fn restores(&self) -> publish::Receiver<()> {
        self.restores.subscribe()
    }
}

fn is_recent(reported_at: Option<Instant>) -> bool {
    reported_at.is_some_and(|at| now() < at + REPORT_LIFETIME)
}
