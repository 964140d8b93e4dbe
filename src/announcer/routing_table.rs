//! The routing table backend: installs kernel routes for a routing daemon on the node to advertise.
//!
//! Routes are changed in a separate task, the [`installer`], so that a slow kernel does not block the announcer.

mod cleaner;
mod installer;

use std::collections::BTreeSet;

use self::installer::InstalledRoutes;
pub(crate) use self::installer::RouteInstaller;
use crate::backend::{Backend, Directives};
use vipcast_base::keyed::Set;
use vipcast_base::observed::{BackendStatus, Recipient};
use vipcast_base::vip::{Facts, Vip};
use vipcast_host::net::{self, Addresses};
use vipcast_runtime::publish;

/// The announcer's handle to the routing table task.
#[derive(Debug)]
pub(crate) struct TableBackend {
    /// The name of the table in the status.
    name: String,
    /// The VIPs that should have a route.
    desired: publish::Sender<Set<Vip>>,
    routes: publish::Receiver<InstalledRoutes>,
    /// The directives as last applied.
    applied: Directives,
    /// The routes as last read.
    observed: InstalledRoutes,
    status: BackendStatus,
}

impl TableBackend {
    /// Creates the backend and its task. Stale routes to `vips` from a previous run are removed.
    pub(crate) fn new(
        table: net::Table,
        removes_orphans: bool,
        host: Addresses,
        vips: &[Vip],
        facts: publish::Receiver<Facts>,
    ) -> (Self, RouteInstaller) {
        let (desired, desired_rx) = publish::channel(Set::new());
        let (routes, routes_rx) = publish::channel(InstalledRoutes::default());
        let backend = Self::with_channels(table.id, desired, routes_rx);

        let installer = RouteInstaller::new(table, removes_orphans, host, vips, facts, desired_rx, routes);
        (backend, installer)
    }

    fn with_channels(id: u32, desired: publish::Sender<Set<Vip>>, routes: publish::Receiver<InstalledRoutes>) -> Self {
        Self {
            name: format!("table {id}"),
            desired,
            routes,
            applied: Directives::default(),
            observed: InstalledRoutes::default(),
            status: BackendStatus::default(),
        }
    }

    /// Updates the status of one VIP.
    fn update_status(&mut self, vip: Vip) {
        let announcement = self.applied.announcement(&vip);
        let installed_at = self.observed.installed.get(&vip);
        let confirmed_at = if self.observed.is_unverified { None } else { installed_at };
        // The task may be adding the route right now.
        let is_in_flight = announcement.is_some() != self.observed.desired.contains(&vip);
        let is_missing = announcement.is_some() && confirmed_at.is_none();
        let is_unwanted = announcement.is_none() && installed_at.is_some();
        let failure = if is_missing || is_unwanted { self.observed.failure.as_ref() } else { None };
        // Another program's route attracts the traffic as well. A route in flight has not failed yet.
        let has_no_route = is_missing && !is_in_flight && !self.observed.occupied.contains(&vip);
        let route_error = if has_no_route { failure.map(ToString::to_string) } else { None };

        let term = if confirmed_at.is_some() { announcement.and_then(|announcement| announcement.term) } else { None };
        let recipients = confirmed_at.map(|since| vec![Recipient { name: self.name.clone(), since: *since }]);

        self.status.outstanding.put(vip, installed_at.is_some() || is_in_flight);
        self.status.route_errors.put(vip, route_error);
        self.status.advertised.put(vip, term);
        self.status.recipients.put(vip, recipients);
        self.status.warnings.put(vip, failure.map(|failure| failure.clone().prefixed("failed to ")));
    }
}

impl Backend for TableBackend {
    fn apply(&mut self, directives: &Directives) {
        let previous = std::mem::replace(&mut self.applied, directives.clone());
        let mut desired = Set::clone(&self.desired.get());
        for &vip in directives.vips.changed_keys(&previous.vips) {
            desired.put(vip, directives.announcement(&vip).is_some());
            self.update_status(vip);
        }
        self.desired.set(desired);
    }

    fn status(&mut self) -> Option<BackendStatus> {
        let routes = self.routes.get_and_update();
        let previous = std::mem::replace(&mut self.observed, InstalledRoutes::clone(&routes));
        let mut changed: BTreeSet<Vip> = routes.installed.changed_keys(&previous.installed).copied().collect();
        changed.extend(routes.desired.changed_keys(&previous.desired));
        changed.extend(routes.occupied.changed_keys(&previous.occupied));
        // The error is shown for every VIP whose route is missing, unwanted or unverified.
        if routes.failure != previous.failure || routes.is_unverified != previous.is_unverified {
            changed.extend(self.applied.vips.keys().chain(routes.installed.keys()));
        }
        for vip in changed {
            self.update_status(vip);
        }
        Some(self.status.clone())
    }

    async fn changed(&mut self) -> bool {
        self.routes.changed().await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::backend::Directive;
    use vipcast_base::time::{Instant, Until};
    use vipcast_base::vip::Announcement;

    const TABLE_ID: u32 = 198;

    #[test]
    fn an_error_is_shown_for_routes_that_are_missing_unwanted_or_unverified() {
        let [installed, missing, unwanted] = [1, 2, 3].map(|last| Vip::new([192, 0, 2, last].into()));
        let affected_vips = |is_unverified| {
            let routes = publish::constant(InstalledRoutes {
                installed: [installed, unwanted].map(|vip| (vip, Instant::from_boot(Duration::ZERO))).into(),
                desired: [installed, missing].into(),
                occupied: Set::new(),
                failure: Some("reach the kernel".into()),
                is_unverified,
            });
            let mut backend = TableBackend::with_channels(TABLE_ID, publish::Sender::default(), routes);
            let announce = Directive::Announce(Announcement::new(Until::Forever).into());
            let vips = [installed, missing].map(|vip| (vip, announce.clone())).into();
            backend.apply(&Directives { vips, ..Directives::default() });
            let status = backend.status().unwrap();
            let warnings: Vec<Vip> = status.warnings.keys().copied().collect();
            let errors: Vec<Vip> = status.route_errors.keys().copied().collect();
            (warnings, errors)
        };
        assert_eq!(affected_vips(false), (vec![missing, unwanted], vec![missing]));
        assert_eq!(affected_vips(true), (vec![installed, missing, unwanted], vec![installed, missing]));
    }

    #[test]
    fn a_route_of_another_program_is_reported_but_is_no_error_of_any_vip() {
        let vips @ [occupied, missing, _in_flight] = [1, 2, 3].map(|last| Vip::new([192, 0, 2, last].into()));
        let routes = publish::constant(InstalledRoutes {
            desired: [occupied, missing].into(),
            occupied: [occupied].into(),
            failure: Some("add the route".into()),
            ..InstalledRoutes::default()
        });
        let mut backend = TableBackend::with_channels(TABLE_ID, publish::Sender::default(), routes);
        let announce = Directive::Announce(Announcement::new(Until::Forever).into());
        backend.apply(&Directives { vips: vips.map(|vip| (vip, announce.clone())).into(), ..Directives::default() });
        let status = backend.status().unwrap();
        assert_eq!(vips.map(|vip| status.route_errors.contains_key(&vip)), [false, true, false]);
        assert!(status.warnings.contains_key(&occupied));
    }

    #[test]
    fn the_status_agrees_with_that_of_a_new_backend() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let routes = publish::Sender::new(InstalledRoutes::default());
        let new_backend = || TableBackend::with_channels(TABLE_ID, publish::Sender::default(), routes.subscribe());
        let mut backend = new_backend();
        let mut directives = Directives::default();
        for step in 0..1000 {
            let vip = Vip::new([192, 0, 2, random.random_range(0..4)].into());
            let announcement =
                Announcement { term: Some(random.random_range(1..3)), ..Announcement::new(Until::Forever) };
            let mut observed = InstalledRoutes::clone(&routes.get());
            match random.random_range(0..4) {
                // The VIP is announced or withdrawn.
                0 => {
                    let directive = random.random_bool(0.5).then_some(Directive::Announce(announcement.into()));
                    directives.vips.put(vip, directive);
                }
                // Its route appears or disappears.
                1 => {
                    let installed_at = random.random_bool(0.5).then_some(Instant::from_boot(Duration::ZERO));
                    observed.installed.put(vip, installed_at);
                }
                // The installer catches up.
                2 => observed.desired = Set::clone(&backend.desired.get()),
                // The installer fails or recovers.
                _ => {
                    observed.failure = random.random_bool(0.3).then(|| "add".into());
                    observed.is_unverified = random.random();
                    observed.occupied.put(vip, random.random());
                }
            }
            routes.set(observed);

            let mut fresh = new_backend();
            fresh.apply(&directives);
            backend.apply(&directives);
            assert_eq!(backend.status(), fresh.status(), "step {step}");
            assert_eq!(backend.desired.get(), fresh.desired.get(), "step {step}");
        }
    }
}
