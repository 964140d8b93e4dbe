//! The tasks that watch and write Services.
//!
//! Preserves these parts of the released `vipcast::services`. [`Writer`] converts to the daemon's `ServiceWriter`,
//! [`Assigner`] to `Allocator`, and [`Leaser`] to `DhcpLeaser`.
//!
//! The released names cannot change. `Asked` is the desired state of all Services, and to *follow* objects is to watch
//! them.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::{mpsc, watch};

use super::{Asked, Host, Services};
use crate::base::findings::Publisher;
use crate::base::publish;
use crate::base::vip::ObjectName;
use crate::compat::config::ServicesConfig;
use crate::compat::convert::Released;
use crate::compat::vip::{Facts, Nodes};
use crate::compat::{self, channel};
use crate::controller::inputs::follow::run_reconciler;
use crate::controller::ipam::source::{PoolSource, watch_pool};
use crate::controller::ipam::{Allocator, DhcpLeaser};
use crate::controller::pools::config_map::Pool;
use crate::controller::reconcile::Reconciled;
use crate::controller::report::events::DiagnosisInputs;
use crate::controller::writer::ServiceWriter;
use crate::controller::writer::reporting::Reporting;
use crate::host::net::Links;
use crate::integrations::kube::Endpoints;
use crate::integrations::kube::events::Notice;
use crate::integrations::kube::nodes::NodeWatch;
use crate::settings::PoolName;

/// The inputs of the tasks that write to Services.
#[derive(Clone, Debug)]
pub struct Writer {
    /// The API servers.
    pub api: Endpoints,
    /// This node's name.
    pub node: String,
    /// The reconciled Services.
    pub asked: watch::Receiver<Arc<Asked>>,
    /// The election state.
    pub facts: watch::Receiver<Facts>,
    /// The Event queue.
    pub notices: mpsc::Sender<Notice>,
}

impl Writer {
    /// Records an Event for each change in the state of a Service, until the process exits.
    pub async fn keep_people_informed(self) {
        self.into_internal().report(Reporting::default(), DiagnosisInputs::default()).await;
    }

    /// Updates Service statuses until the process exits.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn keep_statuses(self) -> io::Result<()> {
        self.into_internal().write_statuses(Reporting::default()).await
    }

    fn into_internal(self) -> ServiceWriter {
        let Self { api, node, asked, facts, notices } = self;
        let desired = channel::import(asked, |asked| Asked::to_internal(asked));
        let facts = channel::import(facts, Facts::to_internal);
        ServiceWriter { api, node, desired, facts, notices }
    }
}

/// The IP allocator.
#[derive(Debug)]
pub struct Assigner {
    /// The lease whose holder allocates.
    pub lease: ObjectName,
    /// Selects the Services to manage.
    pub config: ServicesConfig,
    /// The ConfigMap's data.
    pub pool: watch::Receiver<Pool>,
    /// API access and the reconciled Services.
    pub writer: Writer,
    /// The last allocation error of each Service.
    pub refused: BTreeMap<ObjectName, String>,
}

impl Assigner {
    /// Assigns addresses for as long as the process runs, while this node holds the lease.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(self) -> io::Result<()> {
        let Self { lease, config, pool, writer, mut refused } = self;
        let source = PoolSource::ConfigMap(channel::import(pool, Pool::clone));
        let writer = writer.into_internal();
        let (errors, mut current_errors) = publish::channel(Default::default());
        let allocator = Allocator { lease, config: config.to_internal(), source, writer: writer.clone(), errors };

        // The released allocator records its errors as Events itself.
        let record_errors = async {
            while current_errors.changed().await.is_ok() {
                let reported = std::mem::take(&mut refused);
                refused.extend(current_errors.get().iter().map(|(name, error)| (name.clone(), error.to_string())));
                for (name, text) in refused.iter().filter(|(name, text)| reported.get(*name) != Some(*text)) {
                    if let Some(verdict) = writer.desired.get().verdicts.get(name) {
                        let _ = writer.notices.try_send(Notice::warning(verdict.subject(), "NoAddress", text.clone()));
                    }
                }
            }
        };
        let (result, ()) = tokio::join!(allocator.run(), record_errors);
        result
    }
}

/// Maintains the DHCP leases of Services.
#[derive(Debug)]
pub struct Leaser {
    /// The nodes that maintain the leases.
    pub nodes: Nodes,
    /// The interface for Services that do not name one.
    pub interface: Arc<str>,
    /// Updates Services and records Events.
    pub writer: Writer,
}

impl Leaser {
    /// Runs one task per requested lease until shutdown.
    pub async fn run(self) {
        let Self { nodes, interface, writer } = self;
        DhcpLeaser { nodes: nodes.to_internal(), interface, writer: writer.into_internal() }.run().await;
    }
}

/// Reconciles Services until the process exits. The last known state is kept during an API outage.
///
/// # Errors
/// If a timer cannot be created.
pub async fn follow(
    config: ServicesConfig,
    api: Endpoints,
    host: watch::Receiver<Host>,
    asked: watch::Sender<Arc<Asked>>,
) -> io::Result<()> {
    let (reconciled, mut results) = publish::channel(Reconciled::default());
    let forward = async {
        while results.changed().await.is_ok() {
            let current = Asked::from_internal(&results.get_and_update().desired);
            compat::publish::set(&asked, Arc::new(current));
        }
    };
    let host = channel::import(host, Host::to_internal);
    let links = publish::constant(Links::new());
    let reconciler = run_reconciler(Services::new(config), api, host, links, None, reconciled);
    let (result, ()) = tokio::join!(reconciler, forward);
    result
}

/// Publishes the addresses of all nodes by name, from a watch of its own. They are empty if the account cannot list
/// Nodes.
pub async fn follow_nodes(api: Endpoints, addresses: watch::Sender<Option<BTreeMap<String, Vec<IpAddr>>>>) {
    let (nodes, run) = NodeWatch::new(String::new());
    let mut node_addresses = nodes.addresses(&api);
    let forward = async {
        while node_addresses.changed().await.is_ok() {
            compat::publish::set(&addresses, Option::clone(&node_addresses.get_and_update()));
        }
    };
    tokio::join!(run, forward);
}

/// Watches the pool ConfigMap. A missing ConfigMap is an empty pool.
pub async fn follow_pool(name: PoolName, api: Endpoints, pool: watch::Sender<Pool>) {
    // The released function has no outputs for findings and Events.
    let publisher = Publisher::new(&publish::Sender::default());
    let (notices, _) = mpsc::channel(1);
    watch_pool(name, api, channel::publish_to(pool, Pool::clone, Pool::clone), publisher, notices).await;
}
