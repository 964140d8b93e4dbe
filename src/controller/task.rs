//! Starts the tasks of the Service controller, and connects them.
//!
//! ```text
//! watches ─► reconciler ─► placement ─┬─► facts, for the announcer
//!                │                    └─► allocator, DHCP client, status and Event writers, port filter
//!                └─► egress, conntrack flushes, VLANs
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use prometheus::Registry;
use tokio::sync::mpsc;

use crate::dataplane::effects::{Effects, Reporter};
use crate::dataplane::locator::Locator;
use crate::dataplane::{connections, egress, firewall, flush, vlan};
use crate::inputs::follow::{lan_interface, new_cache, run_reconciler};
use crate::inputs::host::{HostWatch, Prober, VacancyWatch};
use crate::inputs::reservations::{self, services_lease};
use crate::ipam::ledger::PoolErrors;
use crate::ipam::source::{PoolSource, watch_pool};
use crate::ipam::{Allocator, DhcpLeaser, usage};
use crate::metallb;
use crate::placement::proxy::DataPlane;
use crate::placement::{Channels, PlacementSetup, owners};
use crate::pools::config_map::Pool;
use crate::reconcile::admission::ClusterReserved;
use crate::reconcile::{DesiredServices, HostState, Reconciled};
use crate::report::events::DiagnosisInputs;
use crate::report::neighbours::watch_neighbours;
use crate::report::reported_vips;
use crate::writer::ServiceWriter;
use crate::writer::reporting::Reporting;
use vipcast_base::findings::Findings;
use vipcast_base::keyed::Set;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::peer::{DeclaredPeer, PeerProblems};
use vipcast_base::vip::{Facts, Nodes, ObjectName};
use vipcast_host::net::Links;
use vipcast_integrations::kube::Endpoints;
use vipcast_integrations::kube::context::Kubernetes;
use vipcast_integrations::kube::events::Notice;
use vipcast_integrations::kube::nodes::NodeWatch;
use vipcast_ownership::election::groups::Leases;
use vipcast_ownership::election::store::SharedStore;
use vipcast_ownership::election::store::kubernetes::KubernetesStore;
use vipcast_ownership::election::store::owned::{OwnedStore, Owners};
use vipcast_ownership::liveness::Liveness;
use vipcast_ownership::placement::Placements;
use vipcast_ownership::placement::records::Records;
use vipcast_ownership_core::election::OtherNode;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::publish;
use vipcast_runtime::publisher::Publisher;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::{Config, LeaseConfig, LeaseStoreKind, ServicesConfig};

/// The state of this node that the Service controller reads, and the facts that it adds to.
pub struct ControllerInputs {
    pub facts: publish::Sender<Facts>,
    pub announcer: publish::Receiver<AnnouncerState>,
    pub links: publish::Receiver<Links>,
    pub peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// Like `peers`, but a route wakes nobody.
    pub sessions: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// Like `announcer`, but an advertisement wakes nobody.
    pub bindings: publish::Receiver<AnnouncerState>,
    /// The peers of this node that API objects declare.
    pub declared_peers: publish::Sender<Vec<DeclaredPeer>>,
    /// What the speaker does not honour of them.
    pub peer_problems: publish::Receiver<PeerProblems>,
    /// The virtual IPs of the control plane.
    pub vips: publish::Receiver<Vec<IpAddr>>,
    pub liveness: Liveness,
    pub data_plane: publish::Receiver<DataPlane>,
    pub findings: publish::Sender<Findings>,
}

/// The outputs of the Service controller.
pub struct ControllerOutputs {
    pub desired: publish::Receiver<DesiredServices>,
    pub placements: publish::Receiver<Placements>,
    pub effects: publish::Receiver<Effects>,
    /// The addresses that have left this node, but whose replies it still sends.
    pub carried: publish::Sender<BTreeSet<IpAddr>>,
    pub pool_usage: publish::Sender<usage::Usages>,
    pub drain_survey: publish::Sender<super::report::DrainSurvey>,
    /// The leases that Services need.
    pub leases: publish::Receiver<Leases>,
    /// The other nodes, if no election reports them.
    pub neighbours: Option<publish::Receiver<Vec<OtherNode>>>,
    /// Placement, which starts after the elections. It adds the claims of Services to the facts.
    pub placement: Option<PlacementSetup>,
    /// The owners of this node's Leases and of per-Service leases.
    owners: publish::Receiver<Owners>,
}

impl ControllerOutputs {
    /// Completes once the first lists have been reconciled.
    pub fn listed(&self) -> impl Future<Output = ()> + use<> {
        let mut desired = self.desired.clone();
        async move {
            let _ = desired.wait_for(|desired| !desired.is_incomplete).await;
        }
    }

    /// Makes `store` set owner references if it is the Kubernetes API.
    pub fn with_owners(&self, config: &Config, store: SharedStore) -> SharedStore {
        if config.lease_store != LeaseStoreKind::Kubernetes || self.placement.is_none() {
            return store;
        }
        Arc::new(OwnedStore::new(store.session("lease"), self.owners.clone()))
    }
}

/// Publishes the addresses of this host that no Service may have, if the process has a Lease for them.
fn spawn_reservation(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: &Kubernetes,
    inputs: &ControllerInputs,
    owners: publish::Receiver<Owners>,
) {
    let Some(lease) = own_lease(config) else { return };
    let (links, peers, vips) = (inputs.links.clone(), inputs.sessions.clone(), inputs.vips.clone());
    let task = reservations::publish_host(config, &lease, &kubernetes.api, owners, links, peers, vips);
    tasks.spawn("address reservation", task);
}

/// Starts the controller if Services are enabled. `interface` is the default interface. A `registry` takes the metrics
/// of only one controller.
pub fn start(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    nodes: &NodeWatch,
    inputs: ControllerInputs,
    interface: &str,
    registry: &Registry,
) -> ControllerOutputs {
    // The outputs exist even if Services are disabled, and then stay empty.
    let is_incomplete = config.services.is_some() && kubernetes.is_some();
    let initial = DesiredServices { is_incomplete, ..DesiredServices::default() };
    let desired = publish::Sender::new(initial.clone());
    let placements = publish::Sender::default();
    let leases = publish::Sender::default();
    let (owners, owners_rx) = publish::channel(Owners::new());
    let effects = publish::Sender::new(Effects::default());
    let mut outputs = ControllerOutputs {
        effects: effects.subscribe(),
        carried: publish::Sender::default(),
        pool_usage: publish::Sender::default(),
        drain_survey: publish::Sender::default(),
        desired: desired.subscribe(),
        placements: placements.subscribe(),
        leases: leases.subscribe(),
        neighbours: None,
        placement: None,
        owners: owners_rx,
    };
    if let Some(kubernetes) = kubernetes {
        spawn_reservation(tasks, config, kubernetes, &inputs, owners.subscribe());
    }
    let (Some(services), Some(Kubernetes { api, notices })) = (&config.services, kubernetes.cloned()) else {
        return outputs;
    };

    let controller = Controller { config, services, api: &api, nodes, inputs: &inputs, interface, registry };
    outputs.neighbours = controller.neighbours();
    let pool = controller.watch_pools(tasks, &notices);
    let writer = controller.writer(&outputs, &notices);
    let reconciled = controller.spawn_reconciler(tasks, initial, pool.clone(), &outputs.placements, &writer);

    let reporter = Reporter::new(config.node_name.clone(), effects.clone(), notices, inputs.findings.clone());
    controller.spawn_feature_tasks(tasks, &reconciled, &outputs, reporter);

    let lease = services_lease(config, services);
    controller.spawn_writers(tasks, pool, writer, &reconciled, &outputs, &lease);

    // Placement is only prepared here, because it needs the elections, which start later.
    let inventory = nodes.inventory(&api);
    let store = Arc::new(OwnedStore::new(Box::new(KubernetesStore::new(api.clone())), outputs.owners.clone()));
    let record_lease = Records::new(&lease, services).connections(&config.node_name);
    let connections = controller.keep_connections(tasks, &record_lease, store.clone(), &reconciled, effects, &outputs);
    let channels = Channels {
        connections,
        reconciled,
        inventory: inventory.clone(),
        desired,
        placements,
        leases,
        facts: inputs.facts.clone(),
        announcer: inputs.announcer.clone(),
        links: inputs.links.clone(),
        peers: inputs.peers.clone(),
        sessions: inputs.sessions.clone(),
        liveness: inputs.liveness.clone(),
        data_plane: inputs.data_plane.clone(),
        findings: inputs.findings.clone(),
    };
    let setup = PlacementSetup::new(config, services, &lease, interface, store, channels);
    let own_leases = vec![setup.member_lease(), record_lease, reservations::lease_name(&lease, &config.node_name)];
    tasks.spawn("Lease owners", owners::follow(config, own_leases, inventory, outputs.desired.clone(), owners));
    outputs.placement = Some(setup);
    outputs
}

/// What the controller's tasks are built from.
struct Controller<'a> {
    config: &'a Config,
    services: &'a ServicesConfig,
    api: &'a Endpoints,
    nodes: &'a NodeWatch,
    inputs: &'a ControllerInputs,
    /// The default interface.
    interface: &'a str,
    registry: &'a Registry,
}

impl Controller<'_> {
    fn writer(&self, outputs: &ControllerOutputs, notices: &mpsc::Sender<Notice>) -> ServiceWriter {
        ServiceWriter {
            api: self.api.clone(),
            node: self.config.node_name.clone(),
            desired: outputs.desired.clone(),
            facts: self.inputs.facts.subscribe(),
            notices: notices.clone(),
        }
    }

    /// Starts the watch of the other nodes, unless an election reports them.
    fn neighbours(&self) -> Option<publish::Receiver<Vec<OtherNode>>> {
        if self.config.election.is_some() || self.services.lease.is_some() {
            return None;
        }
        Some(watch_neighbours(self.config, self.nodes.addresses(self.api)))
    }

    /// Starts the tasks that keep open connections through a move. `lease` holds this node's record of them.
    fn keep_connections(
        &self,
        tasks: &mut Tasks,
        lease: &ObjectName,
        store: SharedStore,
        reconciled: &publish::Receiver<Reconciled>,
        effects: publish::Sender<Effects>,
        outputs: &ControllerOutputs,
    ) -> connections::Handle {
        let Self { config, api, nodes, inputs, .. } = *self;
        if config.keeps_connections() {
            tokio::spawn(connections::report_kernel(Publisher::new(&inputs.findings)));
        }
        let inputs = connections::Inputs {
            config: config.keep_connections,
            has_return_path: config.symmetric_return_path,
            carried: outputs.carried.clone(),
            node: config.node_name.clone(),
            api: api.clone(),
            lease: lease.clone(),
            store,
            peers: inputs.peers.clone(),
            reconciled: reconciled.clone(),
            announcer: inputs.announcer.clone(),
            links: inputs.links.clone(),
            nodes: nodes.addresses(api),
            inventory: nodes.inventory(api),
            effects,
            findings: inputs.findings.clone(),
        };
        connections::Handle::start(tasks, inputs)
    }

    /// Starts the watch of the address pools, if there are any.
    fn watch_pools(&self, tasks: &mut Tasks, notices: &mpsc::Sender<Notice>) -> Option<PoolSource> {
        if let Some(namespace) = &self.config.metallb_namespace {
            let inputs = metallb::Inputs {
                namespace: namespace.clone(),
                honors_exclude_label: self.config.honors_exclude_label,
                api: self.api.clone(),
                nodes: self.nodes.clone(),
                notices: notices.clone(),
                peers: self.inputs.declared_peers.clone(),
                peer_problems: self.inputs.peer_problems.clone(),
                findings: self.inputs.findings.clone(),
            };
            return Some(PoolSource::Objects(metallb::start(tasks, inputs)));
        }

        let name = self.services.pool.clone()?;
        let (pool_tx, pool) = publish::channel(Pool::default());
        let publisher = Publisher::new(&self.inputs.findings);
        tasks.spawn("address pool watch", watch_pool(name, self.api.clone(), pool_tx, publisher, notices.clone()));
        Some(PoolSource::ConfigMap(pool))
    }

    /// Starts reconciliation and the watch of this host's state.
    fn spawn_reconciler(
        &self,
        tasks: &mut Tasks,
        initial: DesiredServices,
        pool: Option<PoolSource>,
        placements: &publish::Receiver<Placements>,
        writer: &ServiceWriter,
    ) -> publish::Receiver<Reconciled> {
        let (cluster_tx, cluster) = publish::channel(None);
        let lease = services_lease(self.config, self.services);
        let inventory = self.nodes.inventory(self.api);
        tasks.spawn("reserved addresses", reservations::follow(self.config, &lease, self.api, inventory, cluster_tx));
        let publisher = Publisher::new(&self.inputs.findings);
        let check = reported_vips::check_control_plane(self.nodes.addresses(self.api), cluster.clone(), publisher);
        tasks.spawn("Node address check", check);

        let probes_tx = publish::Sender::default();
        let probes = probes_tx.subscribe();
        if self.probes_lan() {
            let prober = Prober {
                inputs: writer.watch_view(&Reporting::new(placements.clone())),
                links: self.inputs.links.clone(),
                cluster: cluster.clone(),
                burst_rate: self.config.arp_burst_rate as usize,
            };
            tasks.spawn("address prober", prober.run(probes_tx));
        }

        let (host_tx, host) = publish::channel(HostState::default());
        let host_watch = HostWatch {
            api: self.api.clone(),
            nodes: self.nodes.addresses(self.api),
            placements: placements.clone(),
            announcer: self.inputs.bindings.clone(),
            links: self.inputs.links.clone(),
            peers: self.inputs.sessions.clone(),
            vips: self.inputs.vips.clone(),
            vacant_vips: self.watch_vacancy(tasks, &cluster, placements),
            cluster,
            probes,
            kube_vip_masks: self.config.kube_vip_masks.clone(),
        };
        tasks.spawn("host address watch", host_watch.run(self.config.node_name.clone(), host_tx));

        let (reconciled_tx, reconciled) = publish::channel(Reconciled { desired: initial, ..Reconciled::default() });
        let links = self.inputs.links.clone();
        let mut cache = new_cache(self.config, self.services);
        cache.admission.probes_lan = self.probes_lan();
        cache.interfaces.default_lan = lan_interface(self.config, self.interface);
        let reconciler =
            run_reconciler(cache, self.api.clone(), host, links, pool, reconciled_tx, self.registry.clone());
        tasks.spawn("Service watch", reconciler);
        reconciled
    }

    /// Starts the probes of the addresses that `--address` names for another process, if there are any.
    fn watch_vacancy(
        &self,
        tasks: &mut Tasks,
        cluster: &publish::Receiver<Option<ClusterReserved>>,
        placements: &publish::Receiver<Placements>,
    ) -> publish::Receiver<Option<Set<IpAddr>>> {
        if self.services.reserved.is_empty() {
            return publish::constant(Some(Set::new()));
        }
        let watch = VacancyWatch {
            addresses: self.services.reserved.clone(),
            port: self.config.api_port,
            cluster: cluster.clone(),
            placements: placements.clone(),
            announcer: self.inputs.bindings.clone(),
        };
        let (vacant_tx, vacant) = publish::channel(None);
        tasks.spawn("VIP vacancy", watch.run(vacant_tx));
        vacant
    }

    /// Whether the status waits for a conflict probe. With MetalLB's objects it is the record of the allocation.
    fn probes_lan(&self) -> bool {
        let detects_conflicts = self.config.arp.as_ref().is_some_and(|arp| !arp.take_address);
        detects_conflicts && self.services.writes_status && self.config.metallb_namespace.is_none()
    }

    /// Starts the port filter, and the tasks for egress, conntrack flushes and VLANs. They sleep until a Service
    /// requests one.
    fn spawn_feature_tasks(
        &self,
        tasks: &mut Tasks,
        reconciled: &publish::Receiver<Reconciled>,
        outputs: &ControllerOutputs,
        reporter: Reporter,
    ) {
        let Self { config, services, api, nodes, inputs, .. } = *self;
        // Installations on one host differ in the Services that they select, so that identifies their kernel state.
        let selection = ObjectName::new(services.namespace.as_deref().unwrap_or_default(), &services.class.name);
        let instance = selection.hash_with("");

        let filter = firewall::FilterTask {
            mode: services.port_filter,
            binding: firewall::Binding::of(config, services),
            guard: firewall::guard(config, services, instance),
            desired: outputs.desired.clone(),
            announcer: inputs.announcer.clone(),
            links: inputs.links.clone(),
            findings: Publisher::new(&inputs.findings),
        };
        tasks.spawn("Service firewall", filter.run());
        if !services.binds_addresses(config) {
            let unbound = firewall::unbound::UnboundTask {
                answers_ping: config.answers_ping,
                desired: outputs.desired.clone(),
                announcer: inputs.bindings.clone(),
                links: inputs.links.clone(),
                control_plane: inputs.vips.clone(),
                peers: inputs.sessions.clone(),
                findings: inputs.findings.clone(),
            };
            tasks.spawn("unbound addresses", unbound.run());
        }

        let facts = inputs.facts.subscribe();
        let locator = Locator::new(&config.node_name, reconciled, &outputs.placements, facts, inputs.announcer.clone());

        let vlans = vlan::run(instance, locator.clone(), inputs.links.clone(), reporter.clone());
        tasks.spawn("VLANs", vlans);
        tasks.spawn("conntrack flush", flush::run(locator.clone(), reporter.clone()));

        let egress = egress::EgressTask {
            config: config.egress.clone(),
            locator,
            inventory: nodes.inventory(api),
            nodes: nodes.addresses(api),
            links: inputs.links.clone(),
            reporter,
        };
        tasks.spawn("egress", egress.run());
    }

    /// Starts the tasks that write addresses, statuses and Events.
    fn spawn_writers(
        &self,
        tasks: &mut Tasks,
        pool: Option<PoolSource>,
        writer: ServiceWriter,
        reconciled: &publish::Receiver<Reconciled>,
        outputs: &ControllerOutputs,
        lease: &LeaseConfig,
    ) {
        let services = self.services;
        let nodes = services.for_all().map_or(Nodes::All, |lease| Nodes::Holder(lease.lease()));
        let leaser = DhcpLeaser { nodes, interface: self.interface.into(), writer: writer.clone() };
        tasks.spawn("Service DHCP client", leaser.run());

        let (errors, pool_errors) = publish::channel(PoolErrors::new());
        if let (Some(source), Some(lease)) = (pool.clone(), &services.lease) {
            self.spawn_usage(tasks, &source, lease, &writer, &outputs.pool_usage);
            let allocator =
                Allocator { lease: lease.lease(), config: services.clone(), source, writer: writer.clone(), errors };
            tasks.spawn("IP allocator", allocator.run());
        }

        let reporting = Reporting::new(outputs.placements.clone());
        let inputs = DiagnosisInputs {
            reconciled: reconciled.clone(),
            pools: pool,
            pool_name: services.pool.clone(),
            pool_errors,
            inventory: self.nodes.inventory(self.api),
            nodes: self.nodes.addresses(self.api),
            peers: self.inputs.sessions.clone(),
            records: Some(Records::new(lease, services)),
            findings: self.inputs.findings.clone(),
            drain_survey: outputs.drain_survey.clone(),
        };
        tasks.spawn("Service Event recorder", writer.clone().report(reporting.clone(), inputs));
        if services.writes_status {
            tasks.spawn("Service status writer", writer.write_statuses(reporting));
        }
    }

    /// Starts the tasks that report the usage of pools and MetalLB's statuses.
    fn spawn_usage(
        &self,
        tasks: &mut Tasks,
        source: &PoolSource,
        lease: &LeaseConfig,
        writer: &ServiceWriter,
        usage: &publish::Sender<usage::Usages>,
    ) {
        if let Some(namespace) = &self.config.metallb_namespace {
            let statuses = metallb::StatusWriter {
                namespace: namespace.clone(),
                lease: lease.lease(),
                writer: writer.clone(),
                announcer: self.inputs.announcer.clone(),
                peers: self.inputs.declared_peers.subscribe(),
                usage: usage.subscribe(),
                inventory: self.nodes.inventory(self.api),
            };
            tasks.spawn("MetalLB status writer", statuses.run());
        }
        let task =
            usage::task::run(source.clone(), writer.clone(), lease.lease(), usage.clone(), self.registry.clone());
        tasks.spawn("pool usage", task);
    }
}

/// The lease that tells this process from another one on its node. `None` if it keeps no Leases in Kubernetes.
fn own_lease(config: &Config) -> Option<LeaseConfig> {
    match &config.services {
        Some(services) => Some(services_lease(config, services)),
        None => config.lease_in_kubernetes().cloned(),
    }
}

#[cfg(test)]
pub(crate) mod tests;
