//! A table of the kernel as a way to tell the world: a BGP daemon on this node announces the routes that are there.
//!
//! The kernel answers in its own time, so a task beside the announcer puts them there and takes them away.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::job::{LIMIT, in_time};
use super::medium::{Audience, Medium, Order, Orders, Told};
use crate::clock::{Timer, now};
use crate::net::{self, Addresses};
use crate::publish;
use crate::time::{Instant, Said};
use crate::vip::{Facts, Vip, VipSet, desired};

/// How often it is looked whether all is there still.
const VERIFY_EVERY: Duration = Duration::from_secs(5);
/// When what failed is tried again.
const RETRY: Duration = Duration::from_millis(500);

/// What the announcer sees of the table.
#[derive(Debug)]
pub struct Table {
    name: String,
    wanted: watch::Sender<BTreeSet<Vip>>,
    /// In which terms.
    terms: BTreeMap<Vip, u64>,
    routes: watch::Receiver<Routes>,
}

/// What is there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Routes {
    /// By since when.
    there: BTreeMap<Vip, Instant>,
    /// What was wanted then.
    wanted: BTreeSet<Vip>,
    /// Why it is not as it should be.
    failure: Option<String>,
}

/// Puts routes into the table and takes them away.
#[derive(Debug)]
pub struct Installer {
    table: net::Table,
    host: Addresses,
    /// Whether every route of our protocol is ours.
    clean: bool,
    /// Whether all that is asked for is known: before that nothing is cleaned.
    facts: watch::Receiver<Facts>,
    /// VIPs whose routes are ours, whoever left them there.
    ours: BTreeSet<Vip>,
    wanted: watch::Receiver<BTreeSet<Vip>>,
    routes: watch::Sender<Routes>,
    said: Said,
}

impl Table {
    /// With the task that does the work. `vips`: those of the configuration; what an earlier process left of them goes.
    #[must_use]
    pub fn new(
        table: net::Table,
        clean: bool,
        host: Addresses,
        vips: &[Vip],
        facts: watch::Receiver<Facts>,
    ) -> (Self, Installer) {
        let (wanted, wanted_rx) = watch::channel(BTreeSet::new());
        let (routes, routes_rx) = watch::channel(Routes::default());
        let medium = Self { name: format!("table {}", table.id), wanted, terms: BTreeMap::new(), routes: routes_rx };
        let ours = vips.iter().copied().collect();
        let said = Said::default();
        (medium, Installer { table, host, clean, facts, ours, wanted: wanted_rx, routes, said })
    }
}

impl Medium for Table {
    fn tell(&mut self, orders: &Orders) {
        self.terms.clear();
        let mut wanted = BTreeSet::new();
        for (vip, order) in orders {
            if let Order::Announce(announcement) = order {
                wanted.insert(*vip);
                self.terms.extend(announcement.term.map(|term| (*vip, term)));
            }
        }
        publish::set(&self.wanted, wanted);
    }

    fn told(&mut self) -> Option<Told> {
        let (routes, wanted) = (self.routes.borrow_and_update(), self.wanted.borrow());
        let mut outstanding: BTreeSet<Vip> = routes.there.keys().copied().collect();
        if routes.wanted != *wanted {
            // It may be adding one at this moment.
            outstanding.extend(routes.wanted.iter().chain(wanted.iter()));
        }
        let audience = |(vip, since): (&Vip, &Instant)| {
            let there = Audience { whom: self.name.clone(), since: *since };
            (*vip, vec![there])
        };
        let missing = wanted.iter().filter(|vip| !routes.there.contains_key(vip));
        let remark = |vip: &Vip| Some((*vip, format!("failed to {}", routes.failure.as_ref()?)));
        Some(Told {
            outstanding,
            out: self.terms.iter().filter(|(vip, _)| routes.there.contains_key(vip)).map(|(v, t)| (*v, *t)).collect(),
            audience: routes.there.iter().map(audience).collect(),
            remarks: missing.filter_map(remark).collect(),
            ..Told::default()
        })
    }

    async fn changed(&mut self) -> bool {
        self.routes.changed().await.is_ok()
    }
}

impl Installer {
    /// Runs until the announcer has gone.
    ///
    /// # Errors
    /// When the kernel gives no timer.
    pub async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        loop {
            let wanted = self.wanted.borrow_and_update().clone();
            self.ours.extend(&wanted);
            let made = in_time(LIMIT, self.make_true(&wanted)).await;
            let failure = made.and_then(|made| made.map_err(|error| error.to_string())).err();
            if let Some(reason) = failure.as_ref().filter(|reason| self.said.is_news(now(), reason)) {
                tracing::warn!(
                    table = self.table.id,
                    reason,
                    event = "kernel_route_failed",
                    "failed to keep the routes to virtual IPs; trying again"
                );
            }
            let next = now() + if failure.is_some() { RETRY } else { VERIFY_EVERY };
            publish::change(&self.routes, |routes| (routes.wanted, routes.failure) = (wanted, failure));
            tokio::select! {
                more = self.wanted.changed() => if more.is_err() { return Ok(()) },
                () = timer.until(Some(next)) => {}
            }
        }
    }

    /// Where all others are to go: what is about to be announced, of which an earlier process may have left the route.
    fn kept(&self) -> Option<VipSet> {
        let facts = self.facts.borrow();
        (self.clean && !facts.is_incomplete).then(|| desired(&facts, now()).0)
    }

    async fn make_true(&self, wanted: &BTreeSet<Vip>) -> Result<(), net::Error> {
        let there = self.there().await?;
        let kept = self.kept();
        let is_nobodys = |vip: &Vip| kept.as_ref().is_some_and(|kept| !kept.contains_key(vip));
        let goes = |vip: &&Vip| !wanted.contains(vip) && (self.ours.contains(vip) || is_nobodys(vip));
        let (gone, mut new) = (addresses(there.iter().filter(goes)), addresses(wanted.difference(&there)));
        self.table.remove(&self.host, &gone).await?;
        let outcome = self.table.add(&self.host, &new).await;
        let there = if outcome.is_ok() { wanted.clone() } else { &self.there().await? & wanted };
        new.retain(|address| there.contains(&Vip::new(*address)));
        for (what, all) in [("route removed", &gone), ("route added", &new)] {
            all.iter().for_each(|address| tracing::info!(vip = %address, table = self.table.id, event = "kernel_route_changed", "{what}"));
        }
        let now = now();
        publish::change(&self.routes, |routes| {
            routes.there.retain(|vip, _| there.contains(vip));
            for vip in there {
                routes.there.entry(vip).or_insert(now);
            }
        });
        outcome
    }

    /// Those with a route of ours.
    async fn there(&self) -> Result<BTreeSet<Vip>, net::Error> {
        Ok(self.table.list(&self.host).await?.into_iter().map(Vip::new).collect())
    }
}

fn addresses<'a>(vips: impl Iterator<Item = &'a Vip>) -> Vec<IpAddr> {
    vips.map(|vip| vip.address()).collect()
}
