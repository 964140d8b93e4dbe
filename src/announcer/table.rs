//! The routing table backend: installs kernel routes for a routing daemon on the node to advertise.
//!
//! Routes are changed in a separate task, so that a slow kernel does not block the announcer.

mod managed;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use self::managed::ManagedRoutes;
use super::backend::{Backend, Directives};
use super::job::{KERNEL_TIMEOUT, with_timeout};
use crate::base::clock::{Timer, now};
use crate::base::keyed::{Map, Set};
use crate::base::observed::{BackendStatus, Recipient};
use crate::base::publish;
use crate::base::time::{Instant, LogThrottle};
use crate::base::vip::{Facts, Vip};
use crate::host::net::monitor::{Monitor, Subject};
use crate::host::net::{self, Addresses};

/// How often the routes are verified.
const VERIFY_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a failed operation is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The announcer's handle to the routing table task.
#[derive(Debug)]
pub(crate) struct TableBackend {
    name: String,
    wanted: publish::Sender<Set<Vip>>,
    routes: publish::Receiver<InstalledRoutes>,
    /// The directives as last applied.
    applied: Directives,
    /// The routes as last read.
    known: InstalledRoutes,
    status: BackendStatus,
}

/// The observed routes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct InstalledRoutes {
    /// The installed routes, each with its installation time.
    installed: Map<Vip, Instant>,
    /// The wanted routes at the last reconciliation.
    wanted: Set<Vip>,
    /// The last error.
    failure: Option<String>,
}

/// The routes that a reconciliation considers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// Those that have changed since the last one. The table is not listed.
    Changed,
    All,
}

/// The VIPs in a [`Scope`].
struct Survey {
    vips: BTreeSet<Vip>,
    /// Those that have a route.
    present: BTreeSet<Vip>,
}

/// The task that adds and removes routes.
#[derive(Debug)]
pub(crate) struct RouteInstaller {
    table: net::Table,
    host: Addresses,
    /// Whether every route of our protocol is ours.
    clean: bool,
    /// Used to postpone cleaning until all claims are known.
    facts: publish::Receiver<Facts>,
    managed: ManagedRoutes,
    /// VIPs that have a route with our protocol, but are not wanted and were left in place.
    strays: BTreeSet<Vip>,
    wanted: publish::Receiver<Set<Vip>>,
    routes: publish::Sender<InstalledRoutes>,
    log_throttle: LogThrottle,
}

impl TableBackend {
    /// Creates the backend and its task. Stale routes to `vips` from a previous run are removed.
    pub(crate) fn new(
        table: net::Table,
        clean: bool,
        host: Addresses,
        vips: &[Vip],
        facts: publish::Receiver<Facts>,
    ) -> (Self, RouteInstaller) {
        let (wanted, wanted_rx) = publish::channel(Set::new());
        let (routes, routes_rx) = publish::channel(InstalledRoutes::default());
        let backend = Self::with_channels(table.id, wanted, routes_rx);

        let installer = RouteInstaller {
            table,
            host,
            clean,
            facts,
            managed: ManagedRoutes::new(vips),
            strays: BTreeSet::new(),
            wanted: wanted_rx,
            routes,
            log_throttle: LogThrottle::default(),
        };
        (backend, installer)
    }

    fn with_channels(id: u32, wanted: publish::Sender<Set<Vip>>, routes: publish::Receiver<InstalledRoutes>) -> Self {
        Self {
            name: format!("table {id}"),
            wanted,
            routes,
            applied: Directives::default(),
            known: InstalledRoutes::default(),
            status: BackendStatus::default(),
        }
    }

    /// Updates the status of one VIP.
    fn report(&mut self, vip: Vip) {
        let announcement = self.applied.announcement(&vip);
        let since = self.known.installed.get(&vip);
        // The task may be adding the route right now.
        let is_in_flight = announcement.is_some() != self.known.wanted.contains(&vip);
        let is_missing = announcement.is_some() && since.is_none();
        let failure = if is_missing { self.known.failure.as_ref() } else { None };

        let term = if since.is_some() { announcement.and_then(|announcement| announcement.term) } else { None };
        let recipients = since.map(|since| vec![Recipient { name: self.name.clone(), since: *since }]);

        self.status.outstanding.put(vip, since.is_some() || is_in_flight);
        self.status.advertised.put(vip, term);
        self.status.recipients.put(vip, recipients);
        self.status.warnings.put(vip, failure.map(|failure| format!("failed to {failure}")));
    }
}

impl Backend for TableBackend {
    fn apply(&mut self, directives: &Directives) {
        let previous = std::mem::replace(&mut self.applied, directives.clone());
        let mut wanted = Set::clone(&self.wanted.get());
        for &vip in directives.vips.changed_keys(&previous.vips) {
            wanted.put(vip, directives.announcement(&vip).is_some());
            self.report(vip);
        }
        self.wanted.set(wanted);
    }

    fn status(&mut self) -> Option<BackendStatus> {
        let routes = self.routes.get_and_update();
        let previous = std::mem::replace(&mut self.known, InstalledRoutes::clone(&routes));
        let mut changed: BTreeSet<Vip> = routes.installed.changed_keys(&previous.installed).copied().collect();
        changed.extend(routes.wanted.changed_keys(&previous.wanted));
        if routes.failure != previous.failure {
            changed.extend(self.applied.vips.keys());
        }
        for vip in changed {
            self.report(vip);
        }
        Some(self.status.clone())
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
    pub(crate) async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        let mut monitor = Monitor::open(Subject::Routes { protocol: self.table.protocol });
        let mut verify_at = now();
        loop {
            let wanted = Set::clone(&self.wanted.get_and_update());
            self.managed.extend(wanted.changed_keys(&self.routes.get().wanted));

            let is_verified = now() < verify_at && self.routes.get().failure.is_none();
            let mut scope = if is_verified { Scope::Changed } else { Scope::All };
            let mut failure = self.attempt(&wanted, scope).await;
            // Another program may have changed the table since it was listed.
            if failure.is_some() && scope == Scope::Changed {
                scope = Scope::All;
                failure = self.attempt(&wanted, scope).await;
            }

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

            if scope == Scope::All {
                let interval = if failure.is_some() { RETRY_INTERVAL } else { VERIFY_INTERVAL };
                verify_at = now() + interval;
            }
            self.routes.update(|routes| {
                routes.wanted = wanted;
                routes.failure = failure;
            });

            tokio::select! {
                changed = self.wanted.changed() => if changed.is_err() { return Ok(()) },
                () = monitor.changed() => verify_at = now(),
                () = timer.until(Some(verify_at)) => {}
            }
        }
    }

    /// Returns the failure, as a fragment that fits after "failed to ".
    async fn attempt(&mut self, wanted: &Set<Vip>, scope: Scope) -> Option<String> {
        match with_timeout(KERNEL_TIMEOUT, self.reconcile(wanted, scope)).await {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(timeout) => {
                // The kernel may still add a route, even after a later listing has shown none.
                self.managed.keep_all();
                Some(timeout.to_string())
            }
        }
    }

    /// Whether cleaning removes the route of a VIP that this process does not manage.
    fn is_orphan(&self, vip: Vip) -> bool {
        let facts = self.facts.get();
        // Until all claims are known, any route may belong to a Service that is not listed yet.
        self.clean && !facts.is_incomplete && facts.desired(vip, now()).is_none()
    }

    /// The VIPs in this scope, and those of them that have a route.
    async fn survey(&self, wanted: &Set<Vip>, scope: Scope) -> Result<Survey, net::Error> {
        let last = self.routes.get();
        if scope == Scope::All {
            let present = self.installed().await?;
            let vips = present.iter().chain(wanted).chain(last.installed.keys()).copied().collect();
            return Ok(Survey { vips, present });
        }

        let vips: BTreeSet<Vip> = wanted.changed_keys(&last.wanted).chain(&self.strays).copied().collect();
        let has_route = |vip: &Vip| last.installed.contains_key(vip) || self.strays.contains(vip);
        let present = vips.iter().copied().filter(has_route).collect();
        Ok(Survey { vips, present })
    }

    async fn reconcile(&mut self, wanted: &Set<Vip>, scope: Scope) -> Result<(), net::Error> {
        let Survey { vips, present } = self.survey(wanted, scope).await?;
        if scope == Scope::All {
            self.managed.forget_finished(wanted, &present);
        }

        // The wanted routes count as installed unless adding them fails below.
        let (mut installed, unwanted): (BTreeSet<Vip>, BTreeSet<Vip>) =
            vips.iter().partition(|vip| wanted.contains(*vip));
        // Another program may use the same protocol number, so not every unwanted route is removed.
        let (removed, strays): (BTreeSet<Vip>, BTreeSet<Vip>) =
            unwanted.intersection(&present).partition(|vip| self.managed.contains(vip) || self.is_orphan(**vip));
        self.strays = strays;
        let removed = addresses(removed.iter());
        let mut added = addresses(installed.difference(&present));

        self.table.remove(&self.host, &removed).await?;
        let outcome = self.table.add(&self.host, &added).await;
        // After an error, only the kernel knows which routes were added.
        if outcome.is_err() {
            let in_kernel = self.installed().await?;
            installed.retain(|vip| in_kernel.contains(vip));
        }
        added.retain(|address| installed.contains(&Vip::new(*address)));

        for address in &removed {
            tracing::info!(vip = %address, table = self.table.id, event = "kernel_route_changed", "route removed");
        }
        for address in &added {
            tracing::info!(vip = %address, table = self.table.id, event = "kernel_route_changed", "route added");
        }

        let now = now();
        self.routes.update(|routes| {
            for vip in vips {
                let since = routes.installed.get(&vip).copied().unwrap_or(now);
                routes.installed.put(vip, installed.contains(&vip).then_some(since));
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

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::announcer::Directive;
    use crate::base::time::Until;
    use crate::base::vip::Announcement;

    #[test]
    fn the_status_agrees_with_that_of_a_new_backend() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let routes = publish::Sender::new(InstalledRoutes::default());
        let new_backend = || TableBackend::with_channels(198, publish::Sender::default(), routes.subscribe());
        let mut backend = new_backend();
        let mut directives = Directives::default();
        for step in 0..1000 {
            let vip = Vip::new([192, 0, 2, random.random_range(0..4)].into());
            let announcement =
                Announcement { term: Some(random.random_range(1..3)), ..Announcement::new(Until::Forever) };
            let mut observed = InstalledRoutes::clone(&routes.get());
            match random.random_range(0..4) {
                0 => {
                    _ = directives
                        .vips
                        .put(vip, random.random_bool(0.5).then_some(Directive::Announce(announcement.into())))
                }
                1 => {
                    _ = observed
                        .installed
                        .put(vip, random.random_bool(0.5).then_some(Instant::from_boot(Duration::ZERO)))
                }
                2 => observed.wanted = Set::clone(&backend.wanted.get()),
                _ => observed.failure = random.random_bool(0.3).then(|| "add".to_owned()),
            }
            routes.set(observed);

            let mut fresh = new_backend();
            fresh.apply(&directives);
            backend.apply(&directives);
            assert_eq!(backend.status(), fresh.status(), "step {step}");
            assert_eq!(backend.wanted.get(), fresh.wanted.get(), "step {step}");
        }
    }
}
