//! Derives the node's condition from the health check, BGP sessions, links and drain state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;

use crate::base::clock::{Timer, now};
use crate::base::tasks::Tasks;
use crate::base::time::{Instant, LogThrottle};
use crate::base::vip::{Condition, Interface, NodeHealth, Owner};
use crate::host::net::{Links, without_carrier};
use crate::integrations::kube::local::is_loopback_api;
use crate::integrations::kube::{HttpProber, ProbeError, ProbeTarget, Vips};
use crate::ownership::health::served;
use crate::ownership::health::vip_port::{VipCheck, VipPort};
use crate::ownership::health::{
    self, Ability, CheckPolicy, CheckResult, ConnectivityTracker, Health, HealthCheck, ServingTracker, Sessions, probe,
};
use crate::ownership::node_state::NodeState;
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::{Config, HealthConfig, HealthTarget, ServicesConfig};

/// How long a rate-limited change of reason is delayed.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(60);

type Statuses = BTreeMap<PeerKey, PeerStatus>;

/// The VIPs that a condition applies to.
struct MonitorScope {
    owners: fn(&Owner) -> bool,
    /// The interface that has them.
    interface: String,
    /// Whether another node may take over.
    is_elected: bool,
    /// Whether changes are logged.
    logs_changes: bool,
}

/// This node's conditions for the control plane and for Services.
pub(crate) struct Conditions {
    pub(crate) for_control_plane: watch::Receiver<Condition>,
    pub(crate) for_services: watch::Receiver<Condition>,
    /// The one of the two that `status` shows.
    pub(crate) shown: watch::Receiver<Condition>,
    /// The state of the API server health check.
    pub(crate) health: watch::Receiver<Health>,
}

/// Starts the health check and the monitors. `interface` carries the VIPs.
pub(crate) fn watch(
    tasks: &mut Tasks,
    config: &Config,
    services_listed: impl Future<Output = ()> + Send + 'static,
    node_state: &NodeState,
    interface: &str,
) -> Conditions {
    let health = check(tasks, config, node_state.vips.clone());
    let for_services = match &config.services {
        Some(services) => watch_for_services(tasks, config, services, services_listed, node_state, interface),
        None => watch::channel(Condition::default()).1,
    };
    let has_control_plane = !config.vips.is_empty();
    let scope = MonitorScope {
        owners: Owner::is_control_plane,
        interface: interface.to_owned(),
        // Without an election no other node can take over.
        is_elected: config.election.is_some(),
        logs_changes: has_control_plane,
    };
    let for_control_plane = spawn_monitor(tasks, config, health.clone(), node_state, scope);
    let shown = if has_control_plane { &for_control_plane } else { &for_services }.clone();
    Conditions { for_control_plane, for_services, shown, health }
}

/// Services do not depend on the local API server, but a node cannot serve them before it has listed them.
fn watch_for_services(
    tasks: &mut Tasks,
    config: &Config,
    services: &ServicesConfig,
    services_listed: impl Future<Output = ()> + Send + 'static,
    node_state: &NodeState,
    default_interface: &str,
) -> watch::Receiver<Condition> {
    let pending =
        health::Failure { at: now(), text: "waiting for the initial list of Services".to_owned(), is_refused: false };
    let (sender, health) = watch::channel(Health { last_error: Some(pending), ..Health::UNKNOWN });
    tokio::spawn(async move {
        services_listed.await;
        sender.send_replace(Health::OFF);
    });
    let interface = match &services.interface {
        Interface::Named(name) => name.to_string(),
        Interface::Usual | Interface::None => default_interface.to_owned(),
    };
    // If the node also serves the control plane, that monitor does the logging.
    let logs_changes = config.vips.is_empty();
    let scope = MonitorScope { owners: Owner::is_service, interface, is_elected: true, logs_changes };
    spawn_monitor(tasks, config, health, node_state, scope)
}

fn spawn_monitor(
    tasks: &mut Tasks,
    config: &Config,
    health: watch::Receiver<Health>,
    node_state: &NodeState,
    scope: MonitorScope,
) -> watch::Receiver<Condition> {
    let (condition_tx, condition) = watch::channel(Condition::default());
    let monitor = Monitor {
        health,
        node_state: node_state.clone(),
        scope,
        session_links: SessionLinks::default(),
        needs_carrier: config.arp.is_some(),
        needs_session: config.bgp.is_on,
        reason_throttle: LogThrottle::default(),
        condition: condition_tx,
    };
    tasks.spawn("node health monitor", monitor.run());
    condition
}

/// Starts the health check, if there is one.
fn check(tasks: &mut Tasks, config: &Config, vips: Vips) -> watch::Receiver<Health> {
    let (tx, health) = watch::channel(Health::OFF);
    let Some(check) = config.health.clone() else {
        // The sender is dropped, so the state stays `Off`.
        return health;
    };
    tx.send_replace(Health::UNKNOWN);
    let vip_port = VipPort::new(config, vips.clone());
    let check_with_vips = VipCheck { check: HttpProber::new(probe_target(&check, config, vips)), vip_port };
    let rules = CheckPolicy { period: check.period, fall: check.fall, rise: check.rise };
    let timeout = check.timeout;
    tasks.spawn("health check", probe(rules, timeout, check_with_vips, tx, None));
    health
}

pub(crate) fn probe_target(check: &HealthConfig, config: &Config, vips: Vips) -> ProbeTarget {
    let kubeconfig = match &check.target {
        HealthTarget::Own { .. } => Some(config.kubeconfig.clone()),
        HealthTarget::Url(url) => is_loopback_api(url, config.api_port).then(|| config.kubeconfig.clone()),
    };
    ProbeTarget {
        url: check.target.url(),
        server_name: check.server_name.clone(),
        ca: check.ca.clone(),
        kubeconfig,
        vips,
    }
}

impl HealthCheck for HttpProber {
    async fn run(&mut self) -> CheckResult {
        match self.check().await {
            Ok(()) => CheckResult::Good,
            Err(ProbeError::Failed(text)) => CheckResult::Failed(text),
            Err(ProbeError::Refused(text)) => CheckResult::Refused(text),
            Err(ProbeError::Fault(text)) => CheckResult::Fault(text),
        }
    }
}

/// The task that derives one condition from the node's state.
struct Monitor {
    health: watch::Receiver<Health>,
    node_state: NodeState,
    scope: MonitorScope,
    session_links: SessionLinks,
    /// Whether ARP mode needs carrier on the interface.
    needs_carrier: bool,
    /// Whether a BGP session is required.
    needs_session: bool,
    /// Rate-limits changes of the reason alone.
    reason_throttle: LogThrottle,
    condition: watch::Sender<Condition>,
}

impl Monitor {
    async fn run(mut self) -> std::io::Result<()> {
        let mut connectivity = ConnectivityTracker::new(now());
        let mut serving = ServingTracker::default();
        let mut timer = Timer::new()?;
        let mut evidence = self.node_state.liveness.evidence.clone();
        loop {
            let outage = evidence.borrow_and_update().outage();
            let condition = self.evaluate(&mut connectivity, &mut serving);
            let is_published = self.publish(condition);

            let republish_at = (!is_published).then(|| now() + REPUBLISH_INTERVAL);
            let deadlines = [connectivity.next_deadline(now()), serving.next_deadline(now()), republish_at];
            let deadline = deadlines.into_iter().flatten().min();
            tokio::select! {
                Ok(()) = self.health.changed() => {}
                Ok(()) = self.node_state.peers.changed() => {}
                Ok(()) = self.node_state.links.changed() => {}
                Ok(()) = self.node_state.drained.changed() => {}
                true = async { evidence.wait_for(|evidence| evidence.outage() != outage).await.is_ok() } => {}
                Ok(()) = self.node_state.facts.changed(), if self.scope.is_elected => {}
                Ok(()) = self.node_state.served.changed(), if self.scope.is_elected => {}
                () = timer.until(deadline) => {}
            }
        }
    }

    fn evaluate(&mut self, tracker: &mut ConnectivityTracker, serving: &mut ServingTracker) -> Condition {
        tracker.update(now(), &self.sessions());
        let connectivity = tracker.connectivity(now());
        let drained = *self.node_state.drained.borrow_and_update();
        let ability = self.ability(serving);
        let mut health = self.health.borrow_and_update().clone();
        // Without an election, draining takes precedence over the health check.
        if drained && !self.scope.is_elected {
            health = Health::OFF;
        }

        let mut condition = health::condition(&health, ability, connectivity, drained);
        condition.heard_by = self.node_state.peers.borrow().values().filter(|peer| peer.established()).count();
        condition
    }

    /// The state of the links and sessions that advertise the VIPs.
    fn sessions(&mut self) -> Sessions {
        // The links are read twice, so that no lock is held while another channel is read. A change in between wakes
        // the monitor again.
        self.node_state.links.mark_unchanged();
        if self.needs_carrier
            && let Some(error) = interface_error(&self.node_state.links.borrow(), &self.scope.interface)
        {
            return Sessions::LinkDown(format!("{error}; cannot advertise the virtual IPs by ARP or NDP"));
        }
        let outage = self.node_state.liveness.evidence.borrow().outage();
        if let Some(reason) = outage {
            return Sessions::LinkDown(reason.to_owned());
        }

        let established = established(&self.node_state.peers.borrow_and_update());
        if !self.needs_session {
            return Sessions::Established;
        }
        self.session_links.sessions(&established, &self.node_state.links.borrow())
    }

    fn ability(&mut self, serving: &mut ServingTracker) -> Ability {
        if !self.scope.is_elected {
            return Ability::Able;
        }
        if let Some(served) = served::current(&mut self.node_state, self.scope.owners, now()) {
            serving.update(now(), served);
        }
        serving.ability_at(now())
    }

    /// Returns whether the published condition is current. If not, the caller retries later.
    fn publish(&mut self, condition: Condition) -> bool {
        let before = self.condition.borrow().clone();
        if !should_publish(&mut self.reason_throttle, now(), &before, &condition) {
            return before == condition;
        }
        match (before.fitness, condition.fitness) {
            _ if !self.scope.logs_changes => {}
            (_, NodeHealth::Unheard) => {
                tracing::warn!(reason = condition.reason, event = "serving_degraded", "node is degraded")
            }
            (NodeHealth::Unheard, NodeHealth::Fit) => {
                tracing::info!(event = "serving_recovered", "node is no longer degraded")
            }
            _ => {}
        }
        self.condition.send_replace(condition);
        true
    }
}

/// Whether to publish `condition`. Each change causes an API write, so changes of the reason alone are rate-limited.
fn should_publish(throttle: &mut LogThrottle, now: Instant, before: &Condition, condition: &Condition) -> bool {
    if before == condition {
        return false;
    }
    // Other nodes act on these two fields, so a change in them is never delayed.
    let is_urgent = before.fitness != condition.fitness || before.heard_by != condition.heard_by;
    if is_urgent {
        *throttle = LogThrottle::default();
    }
    let is_reason_due = throttle.should_log(now, &condition.reason);
    is_urgent || is_reason_due
}

/// Why the named interface cannot send.
fn interface_error(links: &Links, name: &str) -> Option<String> {
    match links.iter().find(|(_, link)| link.is_named(name)) {
        Some((index, _)) => without_carrier(links, *index).map(|link| format!("no carrier on {link}")),
        None => Some(format!("interface {name} does not exist")),
    }
}

/// The established sessions and their local addresses.
fn established(statuses: &Statuses) -> BTreeMap<PeerKey, SocketAddr> {
    let up = statuses.iter().filter(|(_, status)| status.established());
    up.filter_map(|(key, status)| Some((key.clone(), status.local?))).collect()
}

/// The link that has each session's local address. It is remembered, because a link that goes down can lose its
/// addresses.
#[derive(Debug, Default)]
struct SessionLinks(BTreeMap<PeerKey, (SocketAddr, u32)>);

impl SessionLinks {
    fn sessions(&mut self, established: &BTreeMap<PeerKey, SocketAddr>, links: &Links) -> Sessions {
        self.0.retain(|key, (local, _)| established.get(key) == Some(&*local));
        let mut link_down = BTreeSet::new();
        let mut has_working_session = false;
        for (key, local) in established {
            if let Some(index) = link_of(local, links) {
                self.0.insert(key.clone(), (*local, index));
            }
            match self.0.get(key).and_then(|(_, index)| without_carrier(links, *index)) {
                Some(link) => {
                    link_down.insert(link);
                }
                // This includes a session whose link is unknown.
                None => has_working_session = true,
            }
        }

        if has_working_session {
            return Sessions::Established;
        }
        if link_down.is_empty() {
            return Sessions::None;
        }
        let links = link_down.into_iter().collect::<Vec<_>>().join(", ");
        Sessions::LinkDown(format!("no carrier on {links}, used by the BGP sessions"))
    }
}

/// The index of the link that has `local`. A link-local address carries it as its scope.
fn link_of(local: &SocketAddr, links: &Links) -> Option<u32> {
    match local {
        SocketAddr::V6(local) if local.scope_id() != 0 => Some(local.scope_id()),
        _ => {
            let owners = links.iter().filter(|(_, link)| link.has(local.ip()));
            owners.max_by_key(|(_, link)| link.has_carrier).map(|(index, _)| *index)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ipnetwork::IpNetwork;

    use super::*;
    use crate::host::net::Link;
    use crate::protocols::bgp::PeerHost;

    fn key(last: u8) -> PeerKey {
        PeerKey { host: PeerHost::Address([10, 0, 0, last].into()), port: 179 }
    }

    fn local(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, last, 1], 40000))
    }

    fn link_down(links: &str) -> Sessions {
        Sessions::LinkDown(format!("no carrier on {links}, used by the BGP sessions"))
    }

    /// A link that has the local address of the session with this peer.
    fn link(name: &str, last: u8, has_carrier: bool) -> Link {
        Link::new(name, has_carrier, &[IpNetwork::new(local(last).ip(), 24).unwrap()])
    }

    #[test]
    fn a_reason_that_changes_with_every_check_is_published_once_a_minute() {
        let mut throttle = LogThrottle::default();
        let mut published = Condition::default();
        let mut publish = |seconds, fitness, reason: &str| {
            let condition = Condition { fitness, reason: reason.to_owned(), ..Condition::default() };
            let is_published =
                should_publish(&mut throttle, Instant::from_boot(Duration::from_secs(seconds)), &published, &condition);
            if is_published {
                published = condition;
            }
            is_published
        };
        assert!(!publish(0, NodeHealth::Unknown, ""));
        assert!(publish(1, NodeHealth::Unfit, "expired 1 seconds ago"));
        assert!(!publish(2, NodeHealth::Unfit, "expired 2 seconds ago"));
        assert!(!publish(3, NodeHealth::Unfit, "no answer"));
        assert!(publish(61, NodeHealth::Unfit, "no answer"));
        assert!(!publish(62, NodeHealth::Unfit, "500"));
        assert!(publish(63, NodeHealth::Fit, ""));
        assert!(publish(64, NodeHealth::Unfit, "500"));
    }

    #[test]
    fn a_session_is_down_if_its_link_has_no_carrier() {
        let sessions_with = |peers: &[u8], links: &[(u32, Link)]| {
            let established = peers.iter().map(|n| (key(*n), local(*n))).collect();
            SessionLinks::default().sessions(&established, &links.iter().cloned().collect())
        };
        let both = |one, two| [(1, link("eth0", 1, one)), (2, link("eth1", 2, two))];
        assert_eq!(sessions_with(&[], &both(true, true)), Sessions::None);
        assert_eq!(sessions_with(&[1, 2], &both(false, true)), Sessions::Established);
        assert_eq!(sessions_with(&[1], &both(false, true)), link_down("eth0"));
        assert_eq!(sessions_with(&[1, 2], &both(false, false)), link_down("eth0, eth1"));
        // The link of the third session is unknown.
        assert_eq!(sessions_with(&[1, 2, 3], &both(false, false)), Sessions::Established);
    }

    #[test]
    fn a_recreated_link_carries_its_sessions_again() {
        let mut session_links = SessionLinks::default();
        let mut sessions_with = |links: &[(u32, Link)]| {
            session_links.sessions(&[(key(1), local(1))].into(), &links.iter().cloned().collect())
        };
        let bare = |has_carrier| Link::new("eth0", has_carrier, &[]);
        assert_eq!(sessions_with(&[(1, link("eth0", 1, true))]), Sessions::Established);
        assert_eq!(sessions_with(&[(1, bare(false))]), link_down("eth0"));
        assert_eq!(sessions_with(&[]), link_down("the link with index 1"));
        assert_eq!(sessions_with(&[(7, bare(true))]), link_down("the link with index 1"));
        assert_eq!(sessions_with(&[(7, link("eth0", 1, true))]), Sessions::Established);
        assert_eq!(sessions_with(&[(7, bare(false))]), link_down("eth0"));
    }
}
