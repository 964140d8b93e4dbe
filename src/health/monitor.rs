//! From the health check, the sessions, the links and the operator to one word: is this node fit.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::bgp::{PeerKey, PeerStatus};
use crate::clock::{Timer, now};
use crate::config::{Config, HealthConfig, HealthTarget, ServicesConfig};
use crate::health::served;
use crate::health::{self, Ability, Ask, Health, Heard, Outcome, Rules, Serving, Sessions, probe};
use crate::kube::local::is_loopback_api;
use crate::kube::{Asker, Question, Trouble, Vips};
use crate::net::{Links, without_carrier};
use crate::node_state::NodeState;
use crate::services::Asked;
use crate::tasks::Tasks;
use crate::time::{Instant, Said};
use crate::vip::{Condition, Fitness, Interface, Owner};

/// When a reason is published that came too soon after another one.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(60);

type Statuses = BTreeMap<PeerKey, PeerStatus>;

/// Whose virtual IPs this node may be fit for.
struct Scope {
    owners: fn(&Owner) -> bool,
    /// The interface that has them.
    interface: String,
    /// Whether another node may take over.
    is_elected: bool,
    /// Whether the log hears of it.
    is_told: bool,
}

/// What this node is fit for.
pub(crate) struct Conditions {
    pub(crate) for_control_plane: watch::Receiver<Condition>,
    pub(crate) for_services: watch::Receiver<Condition>,
    /// What people are told of the two.
    pub(crate) shown: watch::Receiver<Condition>,
    /// The verdict on the API server.
    pub(crate) health: watch::Receiver<Health>,
}

/// Starts all that decides it. `interface`: the one that has the VIPs.
pub(crate) fn watch(
    tasks: &mut Tasks,
    config: &Config,
    asked: watch::Receiver<Arc<Asked>>,
    node_state: &NodeState,
    interface: &str,
) -> Conditions {
    let health = check(tasks, config, node_state.vips.clone());
    let for_services = match &config.services {
        Some(services) => watch_for_services(tasks, config, services, asked, node_state, interface),
        None => watch::channel(Condition::default()).1,
    };
    let is_asked = !config.vips.is_empty();
    let scope = Scope {
        owners: Owner::is_control_plane,
        interface: interface.to_owned(),
        // Without election nobody takes over what this node cannot serve.
        is_elected: config.election.is_some(),
        is_told: is_asked,
    };
    let for_control_plane = join(tasks, config, health.clone(), node_state, scope);
    let shown = if is_asked { &for_control_plane } else { &for_services }.clone();
    Conditions { for_control_plane, for_services, shown, health }
}

/// No API server stands behind Services; who has not read them cannot serve them.
fn watch_for_services(
    tasks: &mut Tasks,
    config: &Config,
    services: &ServicesConfig,
    mut asked: watch::Receiver<Arc<Asked>>,
    node_state: &NodeState,
    usual: &str,
) -> watch::Receiver<Condition> {
    let unread = health::Failure { at: now(), text: "Services are not read yet".to_owned(), is_refused: false };
    let (read, health) = watch::channel(Health { last_error: Some(unread), ..Health::UNKNOWN });
    tokio::spawn(async move {
        let _ = asked.wait_for(|asked| !asked.is_incomplete).await;
        read.send_replace(Health::OFF);
    });
    let interface = match &services.interface {
        Interface::Named(name) => name.to_string(),
        Interface::Usual | Interface::None => usual.to_owned(),
    };
    // Where this node looks after the control plane, too, the log hears of that.
    let is_told = config.vips.is_empty();
    join(tasks, config, health, node_state, Scope { owners: Owner::is_service, interface, is_elected: true, is_told })
}

fn join(
    tasks: &mut Tasks,
    config: &Config,
    health: watch::Receiver<Health>,
    node_state: &NodeState,
    scope: Scope,
) -> watch::Receiver<Condition> {
    let (condition_tx, condition) = watch::channel(Condition::default());
    let join = Join {
        health,
        node_state: node_state.clone(),
        scope,
        roads: Roads::default(),
        needs_neighbours: config.arp.is_some(),
        needs_routers: config.bgp.is_on,
        reason: Said::default(),
        condition: condition_tx,
    };
    tasks.spawn("the watch over this node's fitness", join.run());
    condition
}

/// Starts the health check, if there is one.
fn check(tasks: &mut Tasks, config: &Config, vips: Vips) -> watch::Receiver<Health> {
    let (tx, health) = watch::channel(Health::OFF);
    let Some(check) = config.health.clone() else {
        // Nobody writes it: it stays so.
        return health;
    };
    tx.send_replace(Health::UNKNOWN);
    let asker = Asker::new(question(&check, config, vips));
    let rules = Rules { period: check.period, fall: check.fall, rise: check.rise };
    let timeout = check.timeout;
    tasks.spawn("the health check", probe(rules, timeout, asker, tx, None));
    health
}

pub(crate) fn question(check: &HealthConfig, config: &Config, vips: Vips) -> Question {
    let kubeconfig = match &check.target {
        HealthTarget::Own { .. } => Some(config.kubeconfig.clone()),
        HealthTarget::Url(url) => is_loopback_api(url, config.api_port).then(|| config.kubeconfig.clone()),
    };
    Question { url: check.target.url(), server_name: check.server_name.clone(), ca: check.ca.clone(), kubeconfig, vips }
}

impl Ask for Asker {
    async fn ask(&mut self) -> Outcome {
        match Self::ask(self).await {
            Ok(()) => Outcome::Good,
            Err(Trouble::Failed(text)) => Outcome::Failed(text),
            Err(Trouble::Refused(text)) => Outcome::Refused(text),
            Err(Trouble::Fault(text)) => Outcome::Fault(text),
        }
    }
}

/// Joins all that is known.
struct Join {
    health: watch::Receiver<Health>,
    node_state: NodeState,
    scope: Scope,
    roads: Roads,
    /// Whether neighbours on the interface must hear this node.
    needs_neighbours: bool,
    /// Whether a router must.
    needs_routers: bool,
    /// The last one that was published.
    reason: Said,
    condition: watch::Sender<Condition>,
}

impl Join {
    async fn run(mut self) -> std::io::Result<()> {
        let (mut heard, mut serving) = (Heard::new(now()), Serving::default());
        let mut timer = Timer::new()?;
        loop {
            heard.see(now(), &self.sessions());
            let hearing = heard.hearing(now());
            let drained = *self.node_state.drained.borrow_and_update();
            let ability = self.ability(&mut serving);
            let health = self.health.borrow_and_update().clone();
            // What it is fit for does not matter where nobody else hangs on it.
            let health = if drained && !self.scope.is_elected { Health::OFF } else { health };
            let heard_by = self.node_state.peers.borrow().values().filter(|peer| peer.established()).count();
            let condition = health::condition(&health, ability, hearing, drained);
            let is_told = self.publish(Condition { heard_by, ..condition });
            let again = (!is_told).then(|| now() + REPUBLISH_INTERVAL);
            let deadline =
                heard.next_deadline(now()).into_iter().chain(serving.next_deadline(now())).chain(again).min();
            tokio::select! {
                Ok(()) = self.health.changed() => {}
                Ok(()) = self.node_state.peers.changed() => {}
                Ok(()) = self.node_state.links.changed() => {}
                Ok(()) = self.node_state.drained.changed() => {}
                Ok(()) = self.node_state.facts.changed(), if self.scope.is_elected => {}
                Ok(()) = self.node_state.served.changed(), if self.scope.is_elected => {}
                () = timer.until(deadline) => {}
            }
        }
    }

    /// Who can hear this node.
    fn sessions(&mut self) -> Sessions {
        let links = self.node_state.links.borrow_and_update();
        if self.needs_neighbours {
            let name = &self.scope.interface;
            let lacks = match links.iter().find(|(_, link)| link.is_named(name)) {
                Some((index, _)) => without_carrier(&links, *index).map(|dark| format!("no carrier on {dark}")),
                None => Some(format!("there is no interface {name}")),
            };
            if let Some(lacks) = lacks {
                return Sessions::Dark(format!("{lacks}, whose neighbours are to hear of the virtual IPs"));
            }
        }
        let established = established(&self.node_state.peers.borrow_and_update());
        if self.needs_routers { self.roads.sessions(&established, &links) } else { Sessions::Some }
    }

    fn ability(&mut self, serving: &mut Serving) -> Ability {
        if !self.scope.is_elected {
            return Ability::Able;
        }
        if let Some(served) = served::look(&mut self.node_state, self.scope.owners, now()) {
            serving.see(now(), served);
        }
        serving.ability(now())
    }

    /// Whether it is known now; if not, it is to be tried again.
    fn publish(&mut self, condition: Condition) -> bool {
        let before = self.condition.borrow().clone();
        if !is_news(&mut self.reason, now(), &before, &condition) {
            return before == condition;
        }
        match (before.fitness, condition.fitness) {
            _ if !self.scope.is_told => {}
            (_, Fitness::Unheard) => tracing::warn!(
                reason = condition.reason,
                event = "serving_degraded",
                "this node cannot serve as it should"
            ),
            (Fitness::Unheard, Fitness::Fit) => {
                tracing::info!(event = "serving_recovered", "this node can serve again")
            }
            _ => {}
        }
        self.condition.send_replace(condition);
        true
    }
}

/// Whether it is to be published at `now`. Each change is a write to the API: a reason that differs with every check must not be
/// one.
fn is_news(reason: &mut Said, now: Instant, before: &Condition, condition: &Condition) -> bool {
    let is_other = (before.fitness, before.heard_by) != (condition.fitness, condition.heard_by);
    if is_other {
        *reason = Said::default();
    }
    before != condition && (reason.is_news(now, &condition.reason) || is_other)
}

/// The sessions that are up, each with our end of it.
fn established(statuses: &Statuses) -> BTreeMap<PeerKey, SocketAddr> {
    let up = statuses.iter().filter(|(_, status)| status.established());
    up.filter_map(|(key, status)| Some((key.clone(), status.local?))).collect()
}

/// Which link each session runs over: the one that has our end's address. One that is taken down loses its addresses:
/// then it is the one that had it last. Sessions without any run over none.
#[derive(Debug, Default)]
struct Roads(BTreeMap<PeerKey, (SocketAddr, u32)>);

impl Roads {
    fn sessions(&mut self, established: &BTreeMap<PeerKey, SocketAddr>, links: &Links) -> Sessions {
        self.0.retain(|key, (local, _)| established.get(key) == Some(&*local));
        let mut dark = BTreeSet::new();
        let mut is_heard = false;
        for (key, local) in established {
            if let Some(index) = link_of(local, links) {
                self.0.insert(key.clone(), (*local, index));
            }
            match self.0.get(key).and_then(|(_, index)| without_carrier(links, *index)) {
                Some(link) => drop(dark.insert(link)),
                None => is_heard = true,
            }
        }
        match dark.is_empty() {
            _ if is_heard => Sessions::Some,
            true => Sessions::None,
            false => {
                let links = dark.into_iter().collect::<Vec<_>>().join(", ");
                Sessions::Dark(format!("no carrier on {links}, which the BGP sessions run over"))
            }
        }
    }
}

/// The index of the link that has our end of a session now. A link-local address says itself which.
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
    use crate::bgp::PeerHost;
    use crate::net::Link;

    fn key(last: u8) -> PeerKey {
        PeerKey { host: PeerHost::Address([10, 0, 0, last].into()), port: 179 }
    }

    fn local(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, last, 1], 40000))
    }

    fn dark(links: &str) -> Sessions {
        Sessions::Dark(format!("no carrier on {links}, which the BGP sessions run over"))
    }

    /// A link with the end of the session with this peer.
    fn link(name: &str, last: u8, has_carrier: bool) -> Link {
        Link::new(name, has_carrier, &[IpNetwork::new(local(last).ip(), 24).unwrap()])
    }

    #[test]
    fn a_reason_that_changes_with_every_check_is_published_once_a_minute() {
        let (mut said, mut published) = (Said::default(), Condition::default());
        let mut tell = |seconds, fitness, reason: &str| {
            let condition = Condition { fitness, reason: reason.to_owned(), ..Condition::default() };
            let is_news = is_news(&mut said, Instant::from_boot(Duration::from_secs(seconds)), &published, &condition);
            if is_news {
                published = condition;
            }
            is_news
        };
        assert!(!tell(0, Fitness::Unknown, ""));
        assert!(tell(1, Fitness::Unfit, "expired 1 seconds ago"));
        assert!(!tell(2, Fitness::Unfit, "expired 2 seconds ago"));
        assert!(!tell(3, Fitness::Unfit, "no answer"));
        assert!(tell(61, Fitness::Unfit, "no answer"));
        assert!(!tell(62, Fitness::Unfit, "500"));
        assert!(tell(63, Fitness::Fit, ""));
        assert!(tell(64, Fitness::Unfit, "500"));
    }

    #[test]
    fn a_session_is_dark_when_its_link_is() {
        let sees = |peers: &[u8], links: &[(u32, Link)]| {
            let established = peers.iter().map(|n| (key(*n), local(*n))).collect();
            Roads::default().sessions(&established, &links.iter().cloned().collect())
        };
        let both = |one, two| [(1, link("eth0", 1, one)), (2, link("eth1", 2, two))];
        assert_eq!(sees(&[], &both(true, true)), Sessions::None);
        assert_eq!(sees(&[1, 2], &both(false, true)), Sessions::Some);
        assert_eq!(sees(&[1], &both(false, true)), dark("eth0"));
        assert_eq!(sees(&[1, 2], &both(false, false)), dark("eth0, eth1"));
        // Nobody knows over which link the third runs.
        assert_eq!(sees(&[1, 2, 3], &both(false, false)), Sessions::Some);
    }

    #[test]
    fn a_link_that_is_made_anew_carries_its_sessions_again() {
        let mut roads = Roads::default();
        let mut sees =
            |links: &[(u32, Link)]| roads.sessions(&[(key(1), local(1))].into(), &links.iter().cloned().collect());
        let bare = |has_carrier| Link::new("eth0", has_carrier, &[]);
        assert_eq!(sees(&[(1, link("eth0", 1, true))]), Sessions::Some);
        assert_eq!(sees(&[(1, bare(false))]), dark("eth0"));
        assert_eq!(sees(&[]), dark("the link with index 1"));
        assert_eq!(sees(&[(7, bare(true))]), dark("the link with index 1"));
        assert_eq!(sees(&[(7, link("eth0", 1, true))]), Sessions::Some);
        assert_eq!(sees(&[(7, bare(false))]), dark("eth0"));
    }
}
