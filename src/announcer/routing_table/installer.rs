//! The task that adds and removes the routes.
//!
//! A change of the VIPs touches only their routes. The whole table is listed periodically, after a failure, and when
//! another program removes a route with our protocol number.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use super::cleaner::Cleaner;
use crate::job::{KERNEL_TIMEOUT, with_timeout};
use vipcast_base::keyed::{Map, Set};
use vipcast_base::message::Message;
use vipcast_base::time::{Instant, LogThrottle};
use vipcast_base::vip::{Facts, Vip};
use vipcast_host::net::monitor::{Monitor, Subject};
use vipcast_host::net::{self, Addresses};
use vipcast_runtime::clock::{Timer, now};
use vipcast_runtime::publish;

/// The delay before a failed operation is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How often the routes are verified.
const VERIFY_INTERVAL: Duration = Duration::from_secs(5);

/// The task that keeps the routes in one kernel routing table in line with the announced VIPs.
#[derive(Debug)]
pub(crate) struct RouteInstaller {
    table: net::Table,
    /// Provides the interface and the netlink connection for the routes.
    host: Addresses,
    /// `None` without `--cleanRoutingTable`.
    cleaner: Option<Cleaner>,
    /// Has the deadlines, and postpones cleaning until all claims are known.
    facts: publish::Receiver<Facts>,
    /// The routes that this process may have added, and therefore removes.
    managed: ManagedRoutes,
    /// VIPs that have a route with our protocol, but are not desired and were left in place.
    strays: BTreeSet<Vip>,
    /// Desired VIPs that got no route, because their grant had ended.
    expired: BTreeSet<Vip>,
    /// Desired VIPs that got no route in the last reconciliation, because the table has another program's.
    occupied: Set<Vip>,
    /// Whether another program has removed a route since the table was last listed.
    is_unverified: bool,
    /// The VIPs that should have a route.
    desired: publish::Receiver<Set<Vip>>,
    /// Reports the result of each reconciliation to the backend.
    routes: publish::Sender<InstalledRoutes>,
    log_throttle: LogThrottle,
}

impl RouteInstaller {
    pub(super) fn new(
        table: net::Table,
        removes_orphans: bool,
        host: Addresses,
        vips: &[Vip],
        facts: publish::Receiver<Facts>,
        desired: publish::Receiver<Set<Vip>>,
        routes: publish::Sender<InstalledRoutes>,
    ) -> Self {
        Self {
            table,
            host,
            cleaner: removes_orphans.then(Cleaner::default),
            facts,
            managed: ManagedRoutes::new(vips),
            strays: BTreeSet::new(),
            expired: BTreeSet::new(),
            occupied: Set::new(),
            is_unverified: false,
            desired,
            routes,
            log_throttle: LogThrottle::default(),
        }
    }

    /// Runs until the announcer has gone.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(crate) async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        let mut monitor = Monitor::open(Subject::Routes { protocol: self.table.protocol });
        let mut verify_at = now();
        loop {
            let desired = Set::clone(&self.desired.get_and_update());
            // A route counts as managed before it is added, because a request that fails may still take effect.
            self.managed.extend(desired.changed_keys(&self.routes.get().desired));

            // After a failure, the installed routes are not known for certain.
            let is_verified = now() < verify_at && self.routes.get().failure.is_none();
            let mut scope = if is_verified { Scope::Changed } else { Scope::All };
            let mut failure = self.try_reconcile(&desired, scope).await;
            // Another program may have changed the table since it was listed.
            if failure.is_some() && scope == Scope::Changed {
                scope = Scope::All;
                failure = self.try_reconcile(&desired, scope).await;
            }

            if let Some(reason) = &failure {
                self.log_failure(&reason.to_string());
            }

            if scope == Scope::All {
                let interval = if failure.is_some() { RETRY_INTERVAL } else { VERIFY_INTERVAL };
                verify_at = now() + interval;
            }
            self.routes.update(|routes| {
                routes.desired = desired;
                routes.failure = failure;
                routes.occupied = std::mem::take(&mut self.occupied);
                routes.is_unverified = self.is_unverified;
            });

            tokio::select! {
                changed = self.desired.changed() => if changed.is_err() { return Ok(()) },
                // A renewal may arrive before the announcer has noticed the expiry.
                Ok(()) = self.facts.changed(), if !self.expired.is_empty() => {}
                // Another program has removed a route.
                () = monitor.changed() => {
                    self.is_unverified = true;
                    verify_at = now();
                }
                () = timer.until(Some(verify_at)) => {}
            }
        }
    }

    fn log_failure(&mut self, reason: &str) {
        if self.log_throttle.should_log(now(), reason) {
            tracing::warn!(
                table = self.table.id,
                reason,
                event = "kernel_route_failed",
                "failed to update VIP routes; retrying"
            );
        }
    }

    /// Reconciles with a timeout. Returns the failure, as a fragment that fits after "failed to ".
    async fn try_reconcile(&mut self, desired: &Set<Vip>, scope: Scope) -> Option<Message> {
        match with_timeout(KERNEL_TIMEOUT, self.reconcile(desired, scope)).await {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.message()),
            Err(timeout) => {
                // The kernel may still add a route, even after a later listing has shown none.
                self.managed.keep_all();
                Some(timeout.to_string().into())
            }
        }
    }

    /// The VIPs in this scope, and those of them that have a route.
    async fn survey_routes(&self, desired: &Set<Vip>, scope: Scope) -> Result<Survey, net::Error> {
        let last_report = self.routes.get();
        if scope == Scope::All {
            let present = self.list_routes().await?;
            let vips = present.iter().chain(desired).chain(last_report.installed.keys()).copied().collect();
            return Ok(Survey { vips, present });
        }

        // Strays are always included, because they may have become orphans since.
        let mut vips: BTreeSet<Vip> = desired.changed_keys(&last_report.desired).chain(&self.strays).copied().collect();
        vips.extend(&self.expired);
        let mut present = vips.clone();
        present.retain(|vip| last_report.installed.contains_key(vip) || self.strays.contains(vip));
        Ok(Survey { vips, present })
    }

    /// Adds and removes the routes in `scope`, and publishes which are installed.
    async fn reconcile(&mut self, desired: &Set<Vip>, scope: Scope) -> Result<(), net::Error> {
        let Survey { vips, present } = match self.survey_routes(desired, scope).await {
            Ok(survey) => survey,
            Err(error) => {
                self.withdraw_known_routes(desired).await?;
                return Err(error);
            }
        };
        if scope == Scope::All {
            self.is_unverified = false;
            self.managed.forget_finished(desired, &present);
        }

        // The desired routes count as installed unless adding them fails below.
        let (mut installed, undesired): (BTreeSet<Vip>, BTreeSet<Vip>) =
            vips.iter().partition(|vip| desired.contains(*vip));
        // Another program may use the same protocol number, so not every unwanted route is removed.
        let (to_remove, strays): (BTreeSet<Vip>, BTreeSet<Vip>) =
            undesired.intersection(&present).partition(|vip| self.managed.contains(vip));
        self.strays = strays;
        let removed = addresses(to_remove.iter());
        let mut added = addresses(installed.difference(&present));

        self.table.remove(&self.host, &removed).await?;
        let outcome = self.add_routes(&added).await;
        installed.retain(|vip| !self.expired.contains(vip));
        // After an error, only the kernel knows which routes were added.
        if outcome.is_err() {
            let in_kernel = self.list_routes().await?;
            installed.retain(|vip| in_kernel.contains(vip));
        }
        added.retain(|address| installed.contains(&Vip::new(*address)));

        self.log_routes(&removed, "route removed");
        self.log_routes(&added, "route added");
        self.publish_installed(vips, &installed);
        let cleaning = self.remove_orphans().await;
        outcome.and(cleaning)
    }

    /// Removes the strays that no running process needs.
    async fn remove_orphans(&mut self) -> Result<(), net::Error> {
        let Some(cleaner) = &mut self.cleaner else { return Ok(()) };
        let destinations = self.strays.iter().map(|vip| vip.address()).collect();
        let others = self.host.bound_by_others(&destinations).await?;
        let mut orphans = cleaner.orphans(&self.strays, &others);
        let facts = self.facts.get();
        // Until all claims are known, any route may belong to a Service that is not listed yet.
        orphans.retain(|vip| !facts.is_incomplete && facts.desired(*vip, now()).is_none());
        if orphans.is_empty() {
            return Ok(());
        }

        let removed = addresses(orphans.iter());
        self.table.remove(&self.host, &removed).await?;
        cleaner.forget(&orphans);
        self.strays.retain(|vip| !orphans.contains(vip));
        self.log_routes(&removed, "route removed");
        Ok(())
    }

    /// Removes the unwanted routes that this process has installed. They would otherwise attract traffic for as long as
    /// the table cannot be listed.
    async fn withdraw_known_routes(&self, desired: &Set<Vip>) -> Result<(), net::Error> {
        let last_report = self.routes.get();
        let unwanted: BTreeSet<Vip> =
            last_report.installed.keys().filter(|vip| !desired.contains(*vip)).copied().collect();
        let removed = addresses(unwanted.iter());
        self.table.remove(&self.host, &removed).await?;
        self.log_routes(&removed, "route removed");
        self.publish_installed(unwanted, &BTreeSet::new());
        Ok(())
    }

    /// Checks the deadline before each route, because the process may be paused in the middle of a batch.
    async fn add_routes(&mut self, addresses: &[IpAddr]) -> Result<(), net::Error> {
        self.expired.clear();
        let is_owned = |address| {
            let vip = Vip::new(address);
            let is_lost = is_lost(&self.facts.get(), vip, now());
            if is_lost {
                self.expired.insert(vip);
            }
            !is_lost
        };
        let rejections = self.table.add_each(&self.host, addresses, is_owned).await?;
        let duplicates = rejections.iter().filter(|(_, error)| error.is_duplicate());
        self.occupied = duplicates.map(|(address, _)| Vip::new(*address)).collect();

        // One error is reported, preferably that of a route which is missing.
        let errors = rejections.into_iter().map(|(_, error)| error);
        errors.min_by_key(net::Error::is_duplicate).map_or(Ok(()), Err)
    }

    fn log_routes(&self, addresses: &[IpAddr], message: &str) {
        for address in addresses {
            tracing::info!(vip = %address, table = self.table.id, event = "kernel_route_changed", "{message}");
        }
    }

    /// Publishes which of `vips` are `installed`. A route that was installed before keeps its time.
    fn publish_installed(&self, vips: BTreeSet<Vip>, installed: &BTreeSet<Vip>) {
        let now = now();
        self.routes.update(|routes| {
            for vip in vips {
                if installed.contains(&vip) {
                    let since = routes.installed.get(&vip).copied().unwrap_or(now);
                    routes.installed.put(vip, Some(since));
                } else {
                    routes.installed.put(vip, None);
                }
            }
        });
    }

    /// The VIPs that have a route with our protocol.
    async fn list_routes(&self) -> Result<BTreeSet<Vip>, net::Error> {
        Ok(self.table.list(&self.host).await?.into_iter().map(Vip::new).collect())
    }
}

/// What the [`RouteInstaller`] reports after each reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct InstalledRoutes {
    /// The installed routes, each with its installation time.
    pub(super) installed: Map<Vip, Instant>,
    /// The VIPs that the last reconciliation was asked to install. A VIP for which the directives differ from this set
    /// may be in flight.
    pub(super) desired: Set<Vip>,
    /// The desired VIPs for which the table has a route of another program instead.
    pub(super) occupied: Set<Vip>,
    /// The last error.
    pub(super) failure: Option<Message>,
    /// Whether one of the installed routes is gone, and the table could not be listed to find out which.
    pub(super) is_unverified: bool,
}

/// The routes that a reconciliation considers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// Those that have changed since the last one. The table is not listed.
    Changed,
    /// All routes. The table is listed, which finds the changes of other programs.
    All,
}

/// The input of one reconciliation.
struct Survey {
    /// The VIPs in its [`Scope`].
    vips: BTreeSet<Vip>,
    /// Those that have a route.
    present: BTreeSet<Vip>,
}

/// Whether the VIP is claimed, but no grant allows this node to serve it at `now`.
fn is_lost(facts: &Facts, vip: Vip, now: Instant) -> bool {
    let is_claimed = facts.claims_of(vip).next().is_some();
    is_claimed && facts.desired(vip, now).is_none()
}

fn addresses<'a>(vips: impl Iterator<Item = &'a Vip>) -> Vec<IpAddr> {
    vips.map(|vip| vip.address()).collect()
}

/// The VIPs whose routes this process removes when they are not wanted.
///
/// A route carries only a protocol number, which another program on the node may use too. An unwanted route is
/// therefore removed only if this process, or a previous run of it, may have added it.
#[derive(Debug)]
struct ManagedRoutes {
    /// The VIPs that are never forgotten.
    permanent: BTreeSet<Vip>,
    /// The other VIPs that have been wanted, until their route is known to be gone.
    requested: BTreeSet<Vip>,
}

impl ManagedRoutes {
    /// The routes of the `configured` VIPs are always managed, even if a previous run added them.
    fn new(configured: &[Vip]) -> Self {
        Self { permanent: configured.iter().copied().collect(), requested: BTreeSet::new() }
    }

    fn contains(&self, vip: &Vip) -> bool {
        self.permanent.contains(vip) || self.requested.contains(vip)
    }

    fn extend<'a>(&mut self, vips: impl IntoIterator<Item = &'a Vip>) {
        self.requested.extend(vips);
    }

    /// Forgets the VIPs that are neither wanted nor in a complete listing of the table. A later route to one of them is
    /// another program's.
    fn forget_finished(&mut self, desired: &Set<Vip>, in_table: &BTreeSet<Vip>) {
        self.requested.retain(|vip| desired.contains(vip) || in_table.contains(vip));
    }

    /// Exempts the current VIPs from [`Self::forget_finished`].
    fn keep_all(&mut self) {
        self.permanent.append(&mut self.requested);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::time::Until;
    use vipcast_base::vip::{Claim, Grant, Nodes, Preference, Tenure};

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    #[test]
    fn a_vip_is_forgotten_once_it_is_unwanted_and_its_route_is_gone() {
        let all @ [configured, desired, installed, _finished] = [1, 2, 3, 4].map(vip);
        let mut managed = ManagedRoutes::new(&[configured]);
        managed.extend(&all);
        managed.forget_finished(&[desired].into(), &[installed].into());
        assert_eq!(all.map(|vip| managed.contains(&vip)), [true, true, true, false]);

        managed.forget_finished(&Set::new(), &BTreeSet::new());
        assert_eq!(all.map(|vip| managed.contains(&vip)), [true, false, false, false]);
    }

    #[test]
    fn only_the_vips_of_an_unanswered_request_are_kept() {
        let [unanswered, later] = [1, 2].map(vip);
        let mut managed = ManagedRoutes::new(&[]);
        managed.extend(&[unanswered]);
        managed.keep_all();
        managed.extend(&[later]);
        managed.forget_finished(&Set::new(), &BTreeSet::new());
        assert_eq!([unanswered, later].map(|vip| managed.contains(&vip)), [true, false]);
    }

    #[test]
    fn a_vip_is_lost_at_its_deadline_although_the_facts_have_not_changed() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let until = Until::At(at(5));
        let grant =
            Grant::Advertise { until, term: Some(1), tenure: Tenure::Settled, preference: Preference::default() };
        let control_plane = vec![Claim::new(vip(1), Nodes::All)].into();
        let facts = Facts { control_plane, grants: [(Nodes::All, grant)].into(), ..Facts::default() };
        assert_eq!([4, 5, 14].map(|seconds| is_lost(&facts, vip(1), at(seconds))), [false, true, true]);
    }
}
