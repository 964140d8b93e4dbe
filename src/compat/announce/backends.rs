//! The backends for ARP, routing tables and Elastic IPs.
//!
//! Preserves their released names in `vipcast::announce`. Each type wraps the backend or task in its field, and
//! converts `watch` channels to the daemon's.
//!
//! The released names cannot change. A *medium* is a backend, `tell` applies its instructions, and `told` returns its
//! status.

use std::io;
use std::time::Duration;

use tokio::sync::watch;

use super::cloud::CloudApi;
use super::orders::to_directives;
use super::{Bgp, Cloud, Medium, Moves, Orders, Told};
use crate::announcer::{
    ArpBackend, ArpSettings, Backend, ElasticIpBackend, ElasticIpSync, RouteInstaller, TableBackend,
};
use crate::base::{publish, vip};
use crate::compat::channel;
use crate::compat::convert::Released;
use crate::compat::vip::{Facts, Vip};
use crate::host::net::{self, Addresses, Links};

/// The ARP backend, with one announcer per interface.
#[derive(Debug)]
pub struct Lans(ArpBackend);

impl Lans {
    /// Creates the backend with an announcer for the default `interface`.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub fn new(
        interface: &str,
        garp_interval: Duration,
        lease: Duration,
        links: watch::Receiver<Links>,
    ) -> io::Result<Self> {
        // The facts only identify control-plane VIPs, which are announced first. This signature provides none.
        let facts = publish::constant(vip::Facts::default());
        let links = channel::import(links, Links::clone);
        ArpBackend::open(interface, ArpSettings::new(garp_interval, lease, links), facts).map(Self)
    }
}

/// The announcer's handle to the routing table task.
#[derive(Debug)]
pub struct Table(TableBackend);

impl Table {
    /// Creates the backend and its task. Stale routes to `vips` from a previous run are removed.
    #[must_use]
    pub fn new(
        table: net::Table,
        clean: bool,
        host: Addresses,
        vips: &[Vip],
        facts: watch::Receiver<Facts>,
    ) -> (Self, Installer) {
        let facts = channel::import(facts, Facts::to_internal);
        let (backend, installer) = TableBackend::new(table, clean, host, vips, facts);
        (Self(backend), Installer(installer))
    }
}

/// The task that adds and removes routes.
#[derive(Debug)]
pub struct Installer(RouteInstaller);

impl Installer {
    /// Runs until the announcer has gone.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(self) -> io::Result<()> {
        self.0.run().await
    }
}

/// The announcer's handle to the Elastic IP task.
#[derive(Debug)]
pub struct ElasticIps(ElasticIpBackend);

/// The task that reconciles Elastic IP assignments.
#[derive(Debug)]
pub struct Mover<C>(ElasticIpSync<CloudApi<C>>);

impl<C: Cloud> Mover<C> {
    /// Creates the task, its backend and a receiver for its state. Sends no requests.
    pub fn new(api: C, vips: &[Vip]) -> (Self, ElasticIps, watch::Receiver<Moves>) {
        let (sync, backend, statuses) = ElasticIpSync::new(CloudApi(api), vips);
        (Self(sync), ElasticIps(backend), channel::export(statuses, Moves::clone))
    }

    /// Runs until the backend is dropped.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(self) -> io::Result<()> {
        self.0.run().await
    }
}

/// Implements the released `Medium` by calling the daemon's `Backend`. The optional second argument is the field of a
/// newtype that holds the backend.
macro_rules! impl_medium {
    ($backend:ty $(, $field:tt)?) => {
        impl Medium for $backend {
            fn tell(&mut self, orders: &Orders) {
                self$(.$field)?.apply(&to_directives(orders));
            }

            fn told(&mut self) -> Option<Told> {
                Released::from_internal(&self$(.$field)?.status())
            }

            fn changed(&mut self) -> impl Future<Output = bool> + Send {
                Backend::changed(&mut (*self)$(.$field)?)
            }
        }
    };
}

impl_medium!(Bgp);
impl_medium!(ElasticIps, 0);
impl_medium!(Lans, 0);
impl_medium!(Table, 0);
