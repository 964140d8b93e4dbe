//! The routing table backend: installs kernel routes for a routing daemon on the node to advertise.
//!
//! Routes are changed in a separate task, so that a slow kernel does not block the announcer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::backend::{Audience, Backend, Order, Orders, Told};
use super::job::{KERNEL_TIMEOUT, with_timeout};
use crate::base::clock::{Timer, now};
use crate::base::publish;
use crate::base::time::{Instant, Said};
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
    routes: watch::Receiver<Routes>,
}

/// The observed routes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Routes {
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
    ours: BTreeSet<Vip>,
    wanted: watch::Receiver<BTreeSet<Vip>>,
    routes: watch::Sender<Routes>,
    log_throttle: Said,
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
        let (routes, routes_rx) = watch::channel(Routes::default());
        let backend = Self { name: format!("table {}", table.id), wanted, terms: BTreeMap::new(), routes: routes_rx };
        let ours = vips.iter().copied().collect();
        let log_throttle = Said::default();
        (backend, RouteInstaller { table, host, clean, facts, ours, wanted: wanted_rx, routes, log_throttle })
    }
}

impl Backend for TableBackend {
    fn apply(&mut self, directives: &Orders) {
        self.terms.clear();
        let mut wanted = BTreeSet::new();
        for (vip, directive) in directives {
            if let Order::Announce(announcement) = directive {
                wanted.insert(*vip);
                self.terms.extend(announcement.term.map(|term| (*vip, term)));
            }
        }
        publish::set(&self.wanted, wanted);
    }

    fn status(&mut self) -> Option<Told> {
        let routes = self.routes.borrow_and_update();
        let wanted = self.wanted.borrow();
        let mut outstanding: BTreeSet<Vip> = routes.installed.keys().copied().collect();
        if routes.wanted != *wanted {
            // The task may be adding a route right now.
            outstanding.extend(routes.wanted.iter().chain(wanted.iter()));
        }
        let audience = |(vip, since): (&Vip, &Instant)| {
            let installed = Audience { whom: self.name.clone(), since: *since };
            (*vip, vec![installed])
        };
        let missing = wanted.iter().filter(|vip| !routes.installed.contains_key(vip));
        let remark = |vip: &Vip| Some((*vip, format!("failed to {}", routes.failure.as_ref()?)));
        Some(Told {
            outstanding,
            out: self
                .terms
                .iter()
                .filter(|(vip, _)| routes.installed.contains_key(vip))
                .map(|(v, t)| (*v, *t))
                .collect(),
            audience: routes.installed.iter().map(audience).collect(),
            remarks: missing.filter_map(remark).collect(),
            ..Told::default()
        })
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
            self.ours.extend(&wanted);
            let made = with_timeout(KERNEL_TIMEOUT, self.reconcile(&wanted)).await;
            let failure = made.and_then(|made| made.map_err(|error| error.to_string())).err();
            if let Some(reason) = failure.as_ref().filter(|reason| self.log_throttle.is_news(now(), reason)) {
                tracing::warn!(
                    table = self.table.id,
                    reason,
                    event = "kernel_route_failed",
                    "failed to update VIP routes; retrying"
                );
            }
            let next = now() + if failure.is_some() { RETRY_INTERVAL } else { VERIFY_INTERVAL };
            publish::change(&self.routes, |routes| (routes.wanted, routes.failure) = (wanted, failure));
            tokio::select! {
                more = self.wanted.changed() => if more.is_err() { return Ok(()) },
                () = monitor.changed() => {}
                () = timer.until(Some(next)) => {}
            }
        }
    }

    /// The VIPs whose routes survive cleaning, or `None` if the table is not to be cleaned now.
    fn kept(&self) -> Option<VipSet> {
        let facts = self.facts.borrow();
        (self.clean && !facts.is_incomplete).then(|| desired(&facts, now()).0)
    }

    async fn reconcile(&self, wanted: &BTreeSet<Vip>) -> Result<(), net::Error> {
        let installed = self.installed().await?;
        let kept = self.kept();
        let is_orphan = |vip: &Vip| kept.as_ref().is_some_and(|kept| !kept.contains_key(vip));
        let goes = |vip: &&Vip| !wanted.contains(vip) && (self.ours.contains(vip) || is_orphan(vip));
        let gone = addresses(installed.iter().filter(goes));
        let mut new = addresses(wanted.difference(&installed));
        self.table.remove(&self.host, &gone).await?;
        let outcome = self.table.add(&self.host, &new).await;
        let installed = if outcome.is_ok() { wanted.clone() } else { &self.installed().await? & wanted };
        new.retain(|address| installed.contains(&Vip::new(*address)));
        for (what, all) in [("route removed", &gone), ("route added", &new)] {
            all.iter().for_each(|address| tracing::info!(vip = %address, table = self.table.id, event = "kernel_route_changed", "{what}"));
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
