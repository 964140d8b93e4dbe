//! Passes evidence that watches are stale from the requests that find it to all watches.
//!
//! A stale watch is silent, like an idle one. TCP keepalive finds a dead host, but not a frozen server, a dead server
//! behind a proxy, a server that has lost etcd, or a restored etcd. Only other requests notice those.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast;

use super::endpoints::{Endpoint, first_ready};
use crate::base::clock::now;
use crate::base::publish;
use crate::base::time::Instant;

/// How long a suspected server may take to pass `/readyz`. An API with 2 s of latency is still usable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2500);
/// Unread failovers per watch. A watch that misses one receives another after the next failed request.
const QUEUE_DEPTH: usize = 8;
/// How long a report of a restore or of a stale cache applies. A Lease watcher tests its cache again within this time.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);

/// A server is not ready, and another one is.
#[derive(Clone, Debug)]
pub(super) struct Failover {
    /// The name of the failed endpoint.
    pub(super) from: String,
    /// The server that has passed `/readyz`.
    pub(super) to: Endpoint,
}

/// The channels on which requests warn watches of a failed server or an etcd restore. All routes of one endpoint list
/// share them.
#[derive(Clone, Debug)]
pub(super) struct Staleness {
    /// The names of the endpoints that are being probed.
    suspects: publish::Sender<BTreeSet<String>>,
    /// Tells the watches on a failed server where to move.
    failovers: broadcast::Sender<Failover>,
    /// Changes each time an etcd restore is detected.
    restores: publish::Sender<()>,
    /// When that last happened.
    restore_seen_at: publish::Sender<Option<Instant>>,
    /// When a watcher last found a watch cache ahead of etcd.
    stale_cache_seen_at: publish::Sender<Option<Instant>>,
}

impl Default for Staleness {
    fn default() -> Self {
        Self {
            suspects: publish::Sender::default(),
            failovers: broadcast::Sender::new(QUEUE_DEPTH),
            restores: publish::Sender::default(),
            restore_seen_at: publish::Sender::default(),
            stale_cache_seen_at: publish::Sender::default(),
        }
    }
}

impl Staleness {
    /// Probes a server after a request to it was slow or failed. Its watches move if it is not ready and another server
    /// is, so they stay if all servers are slow.
    pub(super) fn suspect(&self, suspect: Endpoint, servers: Arc<Vec<Endpoint>>) {
        // A probe is useful only if there is a watch to move, and another server to move it to.
        let has_watch = self.failovers.receiver_count() > 0;
        let has_other_server = servers.len() > 1;
        if !has_watch || !has_other_server {
            return;
        }
        // One probe per server is enough, however many requests have failed.
        let is_new = self.suspects.update_if(|suspects| suspects.insert(suspect.name.clone()));
        if is_new {
            tokio::spawn(self.clone().probe(suspect, servers));
        }
    }

    /// Announces a failover if `suspect` is not ready and another server is.
    async fn probe(self, suspect: Endpoint, servers: Arc<Vec<Endpoint>>) {
        // Limits the rate of probes if the server responds or refuses at once.
        let cooldown = tokio::time::sleep(PROBE_TIMEOUT);
        let is_ready = suspect.is_ready(PROBE_TIMEOUT).await;
        if !is_ready && let Some(to) = find_replacement(&suspect, &servers).await {
            // The last watch may have ended meanwhile.
            let _ = self.failovers.send(Failover { from: suspect.name.clone(), to });
        }
        cooldown.await;
        self.suspects.update_if(|suspects| suspects.remove(&suspect.name));
    }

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

    /// Subscribes to later failovers. Servers are probed only while a subscription exists.
    pub(super) fn failovers(&self) -> broadcast::Receiver<Failover> {
        self.failovers.subscribe()
    }

    /// Subscribes to later restores.
    pub(super) fn restores(&self) -> publish::Receiver<()> {
        self.restores.subscribe()
    }
}

fn is_recent(reported_at: Option<Instant>) -> bool {
    reported_at.is_some_and(|at| now() < at + REPORT_LIFETIME)
}

/// The first other server to pass `/readyz`.
async fn find_replacement(failed: &Endpoint, servers: &[Endpoint]) -> Option<Endpoint> {
    let other_servers = servers.iter().filter(|server| server.name != failed.name).collect();
    first_ready(other_servers, PROBE_TIMEOUT).await
}
