//! `--symmetricReturnPath`: sends replies from a VIP out of the network on which the request arrived.
//!
//! This task follows the VIPs, the links and the BGP peers, has [`plan`] choose a gateway for each interface, and keeps
//! the kernel's policy rules in line with that. It repairs them if another program removes them.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use self::plan::{MissingGateway, Topology, Vips, routers};
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::Facts;
use vipcast_host::net::monitor::{Monitor, Subject};
use vipcast_host::net::return_path::{DefaultRoute, Network, ReturnPath, default_routes};
use vipcast_host::net::{Links, MarkMask};
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::clock::{now, sleep_until, timeout_at};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;

/// How often gateways are read and the kernel state is verified, for changes that cause no notification.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Replaces [`RESYNC_INTERVAL`] while a return path is missing.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// The timeout for removing the kernel state at shutdown. What remains has no effect.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state from which the return paths are derived.
pub struct Subscriptions {
    pub facts: publish::Receiver<Facts>,
    pub announcer: publish::Receiver<AnnouncerState>,
    pub links: publish::Receiver<Links>,
    pub peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// The addresses that have left this node, but whose replies it still sends.
    pub carried: publish::Receiver<BTreeSet<IpAddr>>,
}

/// Removes the kernel state on request.
pub struct Handle {
    stop: publish::Sender<()>,
}

impl Handle {
    pub async fn remove(self) {
        // The task drops its receiver when it has removed the state.
        self.stop.send(());
        let completion = timeout_at(now() + REMOVE_TIMEOUT, self.stop.closed()).await;
        if completion.is_none() {
            tracing::warn!(event = "shutdown_return_path_timeout", "timed out removing the return path's policy rules");
        }
    }
}

/// Starts the task. `interface` is the default interface of VIPs.
pub fn start(tasks: &mut Tasks, inputs: Subscriptions, interface: &str, fwmark_mask: u32) -> Handle {
    let (stop, stop_rx) = publish::channel(());
    tasks.spawn("return path", run(inputs, interface.to_owned(), MarkMask::new(fwmark_mask), stop_rx));
    Handle { stop }
}

async fn run(
    mut inputs: Subscriptions,
    interface: String,
    mask: MarkMask,
    mut stop: publish::Receiver<()>,
) -> io::Result<()> {
    let mut reconciler = Reconciler {
        mask,
        kernel: ReturnPath::new(mask),
        defaults: None,
        active: Vec::new(),
        problems: BTreeSet::new(),
    };
    let mut monitor = Monitor::open(Subject::ReturnPath);
    let mut vips = Vips::new(&interface);
    let mut applied_topology = None;
    let mut resync_at = now();

    loop {
        let topology = read_topology(&mut inputs, &mut vips);
        let has_same_uplinks = applied_topology.as_ref().is_some_and(|applied| topology.has_uplinks_of(applied));
        if !has_same_uplinks || now() >= resync_at {
            reconciler.defaults = None;
            resync_at = now() + RESYNC_INTERVAL;
        }
        if reconciler.defaults.is_none() || applied_topology.as_ref() != Some(&topology) {
            reconciler.reconcile(&topology).await?;
            applied_topology = Some(topology);
            if !reconciler.problems.is_empty() {
                resync_at = resync_at.min(now() + RETRY_INTERVAL);
            }
        }
        tokio::select! {
            biased;
            // Applying an empty plan removes the kernel state.
            _ = stop.changed() => return reconciler.apply(Vec::new(), &Topology::default(), BTreeSet::new()).await,
            () = sleep_until(resync_at) => {}
            // Another program has changed the kernel state.
            () = monitor.changed() => resync_at = now(),
            Ok(()) = inputs.facts.changed() => {}
            Ok(()) = inputs.announcer.changed() => {}
            Ok(()) = inputs.links.changed() => {}
            Ok(()) = inputs.peers.changed() => {}
            Ok(()) = inputs.carried.changed() => {}
        }
    }
}

/// The kernel state and what was last logged about it.
struct Reconciler {
    /// The bits of the firewall mark that the policy rules may use.
    mask: MarkMask,
    /// The installed policy rules and routes.
    kernel: ReturnPath,
    /// The default routes as last listed. Listing them visits every route, which a change of the VIPs does not need.
    defaults: Option<Vec<DefaultRoute>>,
    /// The networks whose return path is installed.
    active: Vec<Network>,
    /// The current problems, which have been logged.
    problems: BTreeSet<Problem>,
}

impl Reconciler {
    /// Plans with the current default routes, and applies the result.
    async fn reconcile(&mut self, topology: &Topology) -> io::Result<()> {
        let defaults = match self.defaults.take() {
            Some(defaults) => Ok(defaults),
            None => default_routes().await,
        };
        match defaults {
            Ok(defaults) => {
                let (networks, missing_gateways) = topology.plan(&defaults);
                self.defaults = Some(defaults);
                let problems = missing_gateways.into_iter().map(Problem::NoGateway).collect();
                self.apply(networks, topology, problems).await
            }
            Err(error) => {
                self.set_problems([Problem::Kernel(error.to_string())].into());
                Ok(())
            }
        }
    }

    /// Installs the return paths of `networks`, and reports its own errors together with `problems`.
    async fn apply(
        &mut self,
        networks: Vec<Network>,
        topology: &Topology,
        mut problems: BTreeSet<Problem>,
    ) -> io::Result<()> {
        // The requests block, so the kernel state moves to a thread and back.
        let mut kernel = std::mem::replace(&mut self.kernel, ReturnPath::new(self.mask));
        let desired_networks = networks.clone();
        let vips = topology.vips.iter().copied().collect();
        let task = tokio::task::spawn_blocking(move || {
            let errors = kernel.apply(&desired_networks, &vips);
            (kernel, errors)
        });
        let (kernel, errors) = task.await.map_err(io::Error::other)?;
        self.kernel = kernel;

        // After an error no network counts as installed, so each is logged again on recovery.
        let active_networks = if errors.is_empty() { networks } else { Vec::new() };
        for network in active_networks.iter().filter(|network| !self.active.contains(network)) {
            log_active(network);
        }
        self.active = active_networks;

        problems.extend(errors.iter().map(|error| Problem::Kernel(error.to_string())));
        self.set_problems(problems);
        Ok(())
    }

    /// Replaces the known problems, and logs the new ones.
    fn set_problems(&mut self, problems: BTreeSet<Problem>) {
        for problem in problems.difference(&self.problems) {
            match problem {
                Problem::NoGateway(MissingGateway { interface, version }) => tracing::warn!(
                    interface,
                    family = %version,
                    event = "return_path_no_gateway",
                    "--symmetricReturnPath found no {version} gateway on {interface}, so only clients on that link get \
                     replies through it; add one with: ip route add default via GATEWAY dev {interface} metric 2000"
                ),
                Problem::Kernel(reason) => {
                    tracing::error!(reason, event = "return_path_failed", "--symmetricReturnPath failed to {reason}");
                }
            }
        }
        self.problems = problems;
    }
}

/// Why a return path is missing.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    NoGateway(MissingGateway),
    /// A fragment that fits after "failed to ".
    Kernel(String),
}

fn read_topology(inputs: &mut Subscriptions, vips: &mut Vips) -> Topology {
    vips.update(&inputs.facts.get_and_update(), &inputs.announcer.get_and_update(), &inputs.carried.get_and_update());
    let routers = routers(&inputs.peers.get_and_update());
    Topology::new(vips, &routers, &inputs.links.get_and_update())
}

fn log_active(network: &Network) {
    let Network { name, gateways, .. } = network;
    for (family, gateway) in gateways {
        let next_hop = gateway.map(tracing::field::display);
        tracing::info!(
            interface = name,
            %family,
            next_hop,
            event = "return_path_active",
            "replies to requests from this interface leave through it"
        );
    }
}
