//! Builds the status document from a snapshot.

mod vips;

use std::collections::BTreeMap;

use crate::base::clock::{now, wall};
use crate::base::time::Instant;
use crate::base::vip::{Condition, Grant, NodeHealth, Nodes, ObjectName};
use crate::daemon::balance::Backend;
use crate::daemon::balance::setup::Balancer;
use crate::daemon::reload::ReloadStatus;
use crate::daemon::status::document::{self, LastHolder, Mode, NodeStatus, Role, Since, VERSION, seconds};
use crate::daemon::status::history::EventLog;
use crate::daemon::status::snapshot::Snapshot;
use crate::daemon::status::timestamps::{Moment, Utc};
use crate::ownership::election::groups::ElectionState;
use crate::ownership::election::history::{History, ObservedHolder};
use crate::ownership::election::{self, Leadership, candidates};
use crate::ownership::health::HealthState;
use crate::protocols::bfd;
use crate::protocols::bgp::adj_out::Unsendable;
use crate::protocols::bgp::{Direction, PeerKey, PeerStatus, StatusMessage};

/// Why a member of the election is not ready.
const NOT_VOTING: &str = "this election member is not voting yet";

fn counts_by_direction<K>(all: &BTreeMap<(Direction, K), u64>, name: fn(&K) -> String) -> document::Counts {
    let mut counts = document::Counts::default();
    for ((direction, key), count) in all {
        let by_name = match direction {
            Direction::Sent => &mut counts.sent,
            Direction::Received => &mut counts.received,
        };
        by_name.insert(name(key), *count);
    }
    counts
}

fn balancer(balancer: &Balancer) -> document::Balancer {
    let servers = balancer.servers.all().iter().map(|server| backend(server)).collect();
    document::Balancer { port: balancer.port, servers }
}

fn backend(server: &Backend) -> document::BalancerServer {
    let [open, total, failures] = server.counts();
    let ready = server.is_ready();
    let reason = if ready { None } else { server.health().last_error.map(|error| error.text) };
    document::BalancerServer { address: server.address.clone(), ready, reason, open, total, failures }
}

fn other_node(other_node: &election::OtherNode) -> document::OtherNode {
    let election::OtherNode { node, condition, page } = other_node.clone();
    let Condition { health, reason, .. } = condition;
    let reason = (!reason.is_empty()).then_some(reason);
    document::OtherNode { node, state: candidates::encode_health(health).to_owned(), reason, page }
}

pub(crate) fn moment() -> Moment {
    Moment { now: now(), wall: wall() }
}

/// The inputs of the status document, apart from failover and the optional features.
pub(crate) struct Report<'a> {
    pub(crate) node: &'a str,
    pub(crate) started: Instant,
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) log: &'a EventLog,
    /// The configured peer descriptions.
    pub(crate) descriptions: &'a BTreeMap<PeerKey, String>,
    pub(crate) netlink_failures: u64,
    /// Whether the peers receive only the routes that claims name, because the flags do not enable BGP.
    pub(crate) has_only_routed_peers: bool,
    pub(crate) moment: Moment,
}

impl Report<'_> {
    pub(crate) fn document(&self) -> NodeStatus {
        let Self { snapshot, moment, .. } = self;
        let main = snapshot.elections.main();
        let others = snapshot.elections.all.iter().filter(|(lease, _)| snapshot.elections.main.as_ref() != Some(lease));

        NodeStatus {
            version: VERSION,
            vipcast: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.node.to_owned(),
            time: Utc(moment.wall).to_string(),
            started: Since::new(self.started, moment),
            mode: if snapshot.elections.is_enabled { Mode::Lease } else { Mode::Anycast },
            configuration: configuration(&snapshot.reload, moment),
            vips: self.vips(),
            services: self.services(),
            services_down: self.services_down(),
            leadership: main.map(|(lease, election)| self.leadership(lease, election)),
            other_leases: others.map(|(lease, election)| self.leadership(lease, election)).collect(),
            other_nodes: snapshot.other_nodes.iter().map(other_node).collect(),
            balancers: snapshot.balancers.iter().map(balancer).collect(),
            health: self.health(),
            drain: self.drain(),
            peers: snapshot.peers.iter().map(|(key, peer)| self.peer(key, peer)).collect(),
            events: self.events(),
            event_counts: self.log.events.counts().clone(),
            netlink_failures: self.netlink_failures,
            ..NodeStatus::default()
        }
    }

    fn leadership(&self, lease: &ObjectName, election: &ElectionState) -> document::Leadership {
        let ElectionState { leadership, history, candidates, .. } = election;
        let now = self.moment.now;
        let is_holder_stale = election.is_old(now);

        let standby_until = self.standby_until(lease);
        let holder = self.holder(election);
        let (term, until) = match leadership {
            Leadership::Held { until, term, .. } => (Some(*term), Some(*until)),
            Leadership::Follower { .. } => (None, standby_until),
        };
        let role = self.role(leadership, holder.as_deref(), standby_until);

        // A holder that has stopped renewing is reported as gone since its last renewal.
        let since = match &history.renewed {
            Some(last) if is_holder_stale => last.at,
            Some(_) | None => self.log.leadership_since.get(lease).copied().unwrap_or(self.started),
        };
        let renewed = match &history.renewed {
            Some(last) if role == Role::Holder => Some(Since::new(last.at, &self.moment)),
            Some(_) | None => None,
        };
        let last_holder = if is_holder_stale { &history.holder } else { &history.former };
        let others = candidates.iter().map(|candidate| &candidate.node).filter(|node| Some(*node) != holder.as_ref());

        document::Leadership {
            fit_others: others.cloned().collect(),
            lease: lease.to_string(),
            role,
            holder,
            term,
            seconds_left: until.map(|until| seconds(until - now)),
            since: Since::new(since, &self.moment),
            last_holder: last_holder.as_ref().map(to_last_holder),
            handover: describe_handover(leadership, history),
            renewed,
            changes: history.changes,
            handovers: history.handovers,
        }
    }

    /// The node that is reported as the holder of the lease.
    fn holder(&self, election: &ElectionState) -> Option<String> {
        match &election.leadership {
            Leadership::Held { .. } => Some(self.node.to_owned()),
            // A holder that has stopped renewing is reported as the last holder instead.
            Leadership::Follower { .. } if election.is_old(self.moment.now) => None,
            Leadership::Follower { holder, .. } => holder.clone(),
        }
    }

    /// This node's role in an election.
    fn role(&self, leadership: &Leadership, holder: Option<&str>, standby_until: Option<Instant>) -> Role {
        match leadership {
            Leadership::Held { .. } => Role::Holder,
            Leadership::Follower { .. } if holder == Some(self.node) => Role::Twin,
            Leadership::Follower { .. } if standby_until.is_some() => Role::Standby,
            Leadership::Follower { .. } => Role::Follower,
        }
    }

    /// Until when this node advertises standby routes for the lease, if it does.
    fn standby_until(&self, lease: &ObjectName) -> Option<Instant> {
        let grant = self.snapshot.facts.grant(&Nodes::Holder(lease.clone()));
        let Grant::Advertise { until, term: None, .. } = grant else { return None };
        // A standby whose grant has expired announces nothing.
        until.end().filter(|until| self.moment.now < *until)
    }

    pub(crate) fn health(&self) -> document::HealthReport {
        let reasons = self.health_reasons();
        let error = self.snapshot.health.last_error.as_ref();
        document::HealthReport {
            state: self.health_state(),
            since: Since::new(self.log.health_since, &self.moment),
            reason: (!reasons.is_empty()).then(|| reasons.join("; ")),
            last_error: error.map(|error| document::TimedMessage {
                at: Since::new(error.at, &self.moment),
                text: error.text.clone(),
            }),
        }
    }

    fn health_state(&self) -> String {
        // Not ready, because restarting another member now could break the quorum.
        if self.snapshot.is_not_voting {
            return "waiting".to_owned();
        }

        let checks = &self.snapshot.health;
        // A node on which no API server has run since startup is a worker.
        let is_worker = !checks.was_good && checks.last_error.as_ref().is_some_and(|error| error.is_refused);
        let serves_services = self.snapshot.for_services.health == NodeHealth::Healthy;

        let state = match (self.snapshot.condition.health, checks.state) {
            (NodeHealth::Healthy, HealthState::Off) => "unchecked",
            (NodeHealth::Unhealthy, _) if is_worker && serves_services => "services-only",
            (health, _) => candidates::encode_health(health),
        };
        state.to_owned()
    }

    fn health_reasons(&self) -> Vec<String> {
        let reason = &self.snapshot.condition.reason;
        let mut reasons = Vec::new();
        if self.snapshot.is_not_voting {
            reasons.push(NOT_VOTING.to_owned());
        } else if !reason.is_empty() {
            reasons.push(reason.clone());
        } else if let Some(problem) = &self.snapshot.quorum_problem {
            reasons.push(problem.clone());
        }

        // Lease failures do not change the state: they usually affect all nodes, and must not fail readiness probes.
        reasons.extend(self.snapshot.elections.problem(self.moment.now));
        reasons.extend(self.snapshot.placements.problem.clone());
        reasons.extend(self.snapshot.balancers.iter().filter_map(Balancer::problem));
        reasons
    }

    fn drain(&self) -> document::Drain {
        let drains = &self.snapshot.drains;
        let is_withdrawn = self.snapshot.peers.values().all(|peer| peer.outstanding.is_empty());
        document::Drain {
            drained: drains.is_wanted(),
            by_hand: drains.manual.is_some(),
            persistent: drains.manual.is_some_and(|manual| manual.persistent),
            cordoned: drains.cordoned,
            since: drains.since.map(|since| Since::new(since, &self.moment)),
            done: drains.is_effective && self.snapshot.announcer.bound.is_empty() && is_withdrawn,
        }
    }

    fn peer(&self, key: &PeerKey, peer: &PeerStatus) -> document::Peer {
        let negotiated = peer.session();
        let traffic = peer.traffic.counts();

        document::Peer {
            peer: key.to_string(),
            description: self.descriptions.get(key).cloned(),
            router: peer.found.map(|address| address.to_string()),
            state: peer.state.to_string(),
            since: Since::new(peer.since, &self.moment),
            local: peer.local.map(|local| local.to_string()),
            times_up: peer.established_count,
            hold_time_seconds: negotiated.map(|negotiated| negotiated.hold_time.map_or(0, |hold| hold.as_secs())),
            bfd: peer.bfd.as_ref().map(|bfd| bfd_session(bfd, &self.moment)),
            last_error: peer.last_error.clone(),
            last_down: peer.last_down.as_ref().map(|message| timed_message(message, &self.moment)),
            last_sent: peer.last_sent.as_ref().map(|message| timed_message(message, &self.moment)),
            last_received: peer.last_received.as_ref().map(|message| timed_message(message, &self.moment)),
            announced: peer.announced.keys().map(ToString::to_string).collect(),
            unsendable: unsendable_routes(peer),
            heard: traffic.last_received_at.map(|at| Since::new(at, &self.moment)),
            messages: counts_by_direction(&traffic.messages, |kind| kind.name().to_owned()),
            notifications: counts_by_direction(&traffic.notifications, |(code, subcode)| format!("{code}/{subcode}")),
        }
    }

    fn events(&self) -> Vec<document::Event> {
        let events = self.log.events.iter().map(|event| document::Event {
            at: Since::new(event.at, &self.moment),
            kind: event.kind,
            text: event.text.clone(),
        });
        events.collect()
    }
}

fn configuration(reload: &ReloadStatus, moment: &Moment) -> document::Configuration {
    let refused = reload.rejected.as_ref();
    document::Configuration {
        since: Since::new(reload.since, moment),
        refused: refused.map(|rejection| document::RejectedConfig {
            since: Since::new(rejection.since, moment),
            mistakes: rejection.errors.clone(),
        }),
        needs_restart: reload.needs_restart.clone(),
    }
}

fn unsendable_routes(peer: &PeerStatus) -> Vec<document::Unsendable> {
    // A route that is meant for other peers is not a problem of this one.
    let unsendable = peer.unsendable.iter().filter(|(_, why)| **why != Unsendable::OtherPeers);
    unsendable.map(|(route, why)| document::Unsendable { route: route.to_string(), why: why.to_string() }).collect()
}

fn to_last_holder(former: &ObservedHolder) -> LastHolder {
    LastHolder { node: former.node.clone(), fenced: former.fenced }
}

fn describe_handover(leadership: &Leadership, history: &History) -> Option<String> {
    match leadership {
        Leadership::Held { successor: Some(successor), .. } => {
            Some(format!("{successor} has acquired the lease; this node announces until it takes over"))
        }
        Leadership::Held { successor: None, .. } => {
            history.offered_to.as_ref().map(|to| format!("handover to {to} in progress"))
        }
        Leadership::Follower { .. } => None,
    }
}

fn timed_message(message: &StatusMessage, moment: &Moment) -> document::TimedMessage {
    document::TimedMessage { at: Since::new(message.at, moment), text: message.text.clone() }
}

fn bfd_session(bfd: &bfd::SessionStatus, moment: &Moment) -> document::Bfd {
    document::Bfd {
        state: bfd.view.state.to_string(),
        since: Since::new(bfd.since, moment),
        detection_ms: bfd.view.detection_time.map(|time| time.as_secs_f64() * 1000.0),
        failures: bfd.failures,
        last_failure: bfd.last_failure.map(|cause| cause.to_string()),
        trouble: bfd.error.clone(),
    }
}

#[cfg(test)]
mod tests;
