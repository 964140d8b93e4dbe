//! The routing table backend: installs kernel routes for a routing daemon on the node to advertise.
//!
//! Routes are changed in a separate task, so that a slow kernel does not block the announcer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::backend::{Backend, Directive, Directives};
use super::job::{KERNEL_TIMEOUT, with_timeout};
use crate::base::clock::{Timer, now};
use crate::base::observed::{BackendStatus, Recipient};
use crate::base::publish;
use crate::base::time::{Instant, LogThrottle};
use crate::base::vip::{Facts, Vip, VipSet, desired};
use crate::host::net::monitor::{Monitor, Subject};
use crate::host::net::{self, Addresses};

/// How often the routes are verified.
const VERIFY_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a failed operation is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The announcer's handle to the routing table task.
#[derive(Debug)]
pub struct TableBackend {
    name: String,
    wanted: watch::Sender<BTreeSet<Vip>>,
    /// The term of each wanted route.
    terms: BTreeMap<Vip, u64>,
    routes: watch::Receiver<InstalledRoutes>,
}

/// The observed routes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct InstalledRoutes {
    /// The installed routes, each with its installation time.
    installed: BTreeMap<Vip, Instant>,
    /// The wanted routes at the last reconciliation.
    wanted: BTreeSet<Vip>,
    /// The last error.
    failure: Option<String>,
}

/// The task that adds and removes routes.
#[derive(Debug)]
pub struct RouteInstaller {
    table: net::Table,
    host: Addresses,
    /// Whether every route of our protocol is ours.
    clean: bool,
    /// Used to postpone cleaning until all claims are known.
    facts: watch::Receiver<Facts>,
    /// VIPs whose routes this process manages, even if a previous run added them.
    managed: BTreeSet<Vip>,
    wanted: watch::Receiver<BTreeSet<Vip>>,
    routes: watch::Sender<InstalledRoutes>,
    log_throttle: LogThrottle,
}

impl TableBackend {
    /// Creates the backend and its task. Stale routes to `vips` from a previous run are removed.
    #[must_use]
    pub fn new(
        table: net::Table,
        clean: bool,
        host: Addresses,
        vips: &[Vip],
        facts: watch::Receiver<Facts>,
    ) -> (Self, RouteInstaller) {
        let (wanted, wanted_rx) = watch::channel(BTreeSet::new());
        let (routes, routes_rx) = watch::channel(InstalledRoutes::default());
        let backend = Self { name: format!("table {}", table.id), wanted, terms: BTreeMap::new(), routes: routes_rx };
        let managed = vips.iter().copied().collect();
        let log_throttle = LogThrottle::default();
        (backend, RouteInstaller { table, host, clean, facts, managed, wanted: wanted_rx, routes, log_throttle })
    }
}

impl Backend for TableBackend {
    fn apply(&mut self, directives: &Directives) {
        self.terms.clear();
        let mut wanted = BTreeSet::new();
        for (vip, directive) in directives {
            if let Directive::Announce(announcement) = directive {
                wanted.insert(*vip);
                if let Some(term) = announcement.term {
                    self.terms.insert(*vip, term);
                }
            }
        }
        publish::set(&self.wanted, wanted);
    }

    fn status(&mut self) -> Option<BackendStatus> {
        let routes = self.routes.borrow_and_update().clone();
        let wanted = self.wanted.borrow().clone();
        let mut status = BackendStatus::default();

        for (vip, since) in &routes.installed {
            status.outstanding.insert(*vip);
            status.recipients.insert(*vip, vec![Recipient { name: self.name.clone(), since: *since }]);
            if let Some(term) = self.terms.get(vip) {
                status.advertised.insert(*vip, *term);
            }
        }
        if routes.wanted != wanted {
            // The task may be adding a route right now.
            status.outstanding.extend(routes.wanted.union(&wanted));
        }
        if let Some(failure) = &routes.failure {
            for vip in wanted.iter().filter(|vip| !routes.installed.contains_key(vip)) {
                status.warnings.insert(*vip, format!("failed to {failure}"));
            }
        }
        Some(status)
    }

    async fn changed(&mut self) -> bool {
        self.routes.changed().await.is_ok()
    }
}

impl RouteInstaller {
    /// Runs until the announcer has gone.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        let mut monitor = Monitor::open(Subject::Routes { protocol: self.table.protocol });
        loop {
            let wanted = self.wanted.borrow_and_update().clone();
            self.managed.extend(&wanted);
            let failure = match with_timeout(KERNEL_TIMEOUT, self.reconcile(&wanted)).await {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(error.to_string()),
                Err(timeout) => Some(timeout.to_string()),
            };
            if let Some(reason) = &failure
                && self.log_throttle.should_log(now(), reason)
            {
                tracing::warn!(
                    table = self.table.id,
                    reason,
                    event = "kernel_route_failed",
                    "failed to update VIP routes; retrying"
                );
            }

            let pause = if failure.is_some() { RETRY_INTERVAL } else { VERIFY_INTERVAL };
            let next = now() + pause;
            publish::change(&self.routes, |routes| {
                routes.wanted = wanted;
                routes.failure = failure;
            });

            tokio::select! {
                changed = self.wanted.changed() => if changed.is_err() { return Ok(()) },
                () = monitor.changed() => {}
                () = timer.until(Some(next)) => {}
            }
        }
    }

    /// The VIPs whose routes survive cleaning, or `None` if the table is not to be cleaned now.
    fn kept(&self) -> Option<VipSet> {
        if !self.clean {
            return None;
        }
        // Until all claims are known, any route may belong to a Service that is not listed yet.
        let facts = self.facts.borrow();
        if facts.is_incomplete {
            return None;
        }
        let (kept, _) = desired(&facts, now());
        Some(kept)
    }

    async fn reconcile(&self, wanted: &BTreeSet<Vip>) -> Result<(), net::Error> {
        let installed = self.installed().await?;
        let kept = self.kept();
        let is_orphan = |vip: &Vip| kept.as_ref().is_some_and(|kept| !kept.contains_key(vip));
        let unwanted = installed.difference(wanted);
        let removed = addresses(unwanted.filter(|vip| self.managed.contains(vip) || is_orphan(vip)));
        let mut added = addresses(wanted.difference(&installed));

        self.table.remove(&self.host, &removed).await?;
        let outcome = self.table.add(&self.host, &added).await;
        // After an error, only the kernel knows which routes were added.
        let installed = if outcome.is_ok() { wanted.clone() } else { &self.installed().await? & wanted };
        added.retain(|address| installed.contains(&Vip::new(*address)));

        for address in &removed {
            tracing::info!(vip = %address, table = self.table.id, event = "kernel_route_changed", "route removed");
        }
        for address in &added {
            tracing::info!(vip = %address, table = self.table.id, event = "kernel_route_changed", "route added");
        }

        let now = now();
        publish::change(&self.routes, |routes| {
            routes.installed.retain(|vip, _| installed.contains(vip));
            for vip in installed {
                routes.installed.entry(vip).or_insert(now);
            }
        });
        outcome
    }

    /// The VIPs that have a route with our protocol.
    async fn installed(&self) -> Result<BTreeSet<Vip>, net::Error> {
        Ok(self.table.list(&self.host).await?.into_iter().map(Vip::new).collect())
    }
}

fn addresses<'a>(vips: impl Iterator<Item = &'a Vip>) -> Vec<IpAddr> {
    vips.map(|vip| vip.address()).collect()
}
