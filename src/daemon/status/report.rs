//! Builds the status document from a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::clock::{now, wall};
use crate::base::time::{Instant, Until};
use crate::base::vip::{
    Announcement, Claim, Condition, DesiredVip, Leftovers, Mandate, NodeHealth, Nodes, ObjectName, Owner, Vip, VipSet,
    desired,
};
use crate::controller::ServiceVerdict;
use crate::daemon::balance::Backend;
use crate::daemon::balance::setup::Balancer;
use crate::daemon::reload::ReloadStatus;
use crate::daemon::status::document::{self, Announced, LastHolder, Mode, NodeStatus, Role, Since, VERSION, seconds};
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

/// Why a VIP is not announced under the bootstrap rule.
const BOOTSTRAP: &str = "access to the lease is forbidden, so the VIP is bound for local use only (bootstrap)";
/// Why a member of the election is not ready.
const NOT_VOTING: &str = "this election member is not voting yet";

fn counts<K>(all: &BTreeMap<(Direction, K), u64>, name: fn(&K) -> String) -> document::Counts {
    let in_direction = |wanted| {
        let matching = all.iter().filter(move |((direction, _), _)| *direction == wanted);
        matching.map(|((_, key), count)| (name(key), *count)).collect()
    };
    document::Counts { sent: in_direction(Direction::Sent), received: in_direction(Direction::Received) }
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

fn neighbour(neighbour: &election::OtherNode) -> document::OtherNode {
    let election::OtherNode { node, condition: Condition { fitness, reason, .. }, page } = neighbour.clone();
    let reason = (!reason.is_empty()).then_some(reason);
    document::OtherNode { node, state: candidates::encode_health(fitness).to_owned(), reason, page }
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
            leadership: main.map(|(lease, election)| self.leadership(lease, election)),
            other_leases: others.map(|(lease, election)| self.leadership(lease, election)).collect(),
            other_nodes: snapshot.neighbours.iter().map(neighbour).collect(),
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

    fn vips(&self) -> Vec<document::Vip> {
        let (wanted, _) = desired(&self.snapshot.facts, self.moment.now);
        let claims = &self.snapshot.facts.claims;
        let mut services = BTreeMap::<Vip, Vec<String>>::new();
        for claim in claims {
            if let Owner::Service(name) = &claim.owner {
                services.entry(claim.vip).or_default().push(name.to_string());
            }
        }

        // Several Services may share a VIP. It gets one entry, based on its first claim.
        let mut seen = BTreeSet::new();
        let mut vips = Vec::new();
        for claim in claims {
            if seen.insert(claim.vip) {
                let services = services.remove(&claim.vip).unwrap_or_default();
                vips.push(document::Vip { services, ..self.vip(claim.vip, Some(claim), &wanted) });
            }
        }
        // An address that is still bound stays visible after its last claim has gone.
        for vip in self.snapshot.served.bound.difference(&seen) {
            vips.push(self.vip(*vip, None, &wanted));
        }
        vips
    }

    /// The Services that are not served or have rejected settings.
    fn services(&self) -> Vec<document::Service> {
        let of = |verdict: &ServiceVerdict| document::Service {
            name: verdict.name.to_string(),
            addresses: verdict.addresses.iter().map(ToString::to_string).collect(),
            why_not: verdict.why_not.clone(),
            refused: verdict.refusals.clone(),
        };
        let services = self.snapshot.services.verdicts.iter().map(of);
        services.filter(|service| service.why_not.is_some() || !service.refused.is_empty()).collect()
    }

    /// A VIP's status, without its Services. `claim` is `None` if the VIP is no longer configured.
    fn vip(&self, vip: Vip, claim: Option<&Claim>, wanted: &VipSet) -> document::Vip {
        let peers = &self.snapshot.peers;
        let route = vip.network();
        let wish = wanted.get(&vip);
        let bound = self.snapshot.served.bound.contains(&vip);
        let advertised = peers.iter().filter_map(|(key, peer)| {
            let since = Since::new(peer.announced.get(&route)?.since, &self.moment);
            Some(Announced { peer: key.to_string(), since })
        });
        let others = self.snapshot.served.backend.recipients.get(&vip).into_iter().flatten();
        let others = others
            .map(|audience| Announced { peer: audience.name.clone(), since: Since::new(audience.since, &self.moment) });
        let is_withdrawing =
            |peer: &PeerStatus| peer.outstanding.contains(&route) && !peer.announced.contains_key(&route);
        let withdrawing = peers.iter().filter(|(_, peer)| is_withdrawing(peer) && wish.is_none());
        document::Vip {
            address: vip.address().to_string(),
            services: Vec::new(),
            wanted: wish.is_some(),
            bound,
            announced_to: advertised.chain(others).collect(),
            withdrawing_from: withdrawing.map(|(key, _)| key.to_string()).collect(),
            why_not: match (wish, claim) {
                (Some(DesiredVip::Bind { .. }), _) => Some(BOOTSTRAP.to_owned()),
                (Some(wish @ DesiredVip::Announce(announcement)), _) => {
                    self.why_incomplete(vip, announcement, bound || !wish.is_bound())
                }
                (None, None) if self.snapshot.facts.is_incomplete => {
                    Some("left by a previous vipcast process; waiting for the Service list".to_owned())
                }
                (None, None) => Some("no longer requested".to_owned()),
                (None, Some(claim)) => Some(self.why_unwanted(claim)),
            },
        }
    }

    /// Why this node should not announce the VIP.
    fn why_unwanted(&self, claim: &Claim) -> String {
        let snapshot = self.snapshot;
        if claim.nodes.is_placed() {
            return match snapshot.placements.owners.get(&claim.vip.address()) {
                Some(owner) if **owner != *self.node => format!("assigned to {owner}"),
                Some(_) => "assigned to this node, which is not yet or no longer entitled to announce it".to_owned(),
                None => "not assigned to any node".to_owned(),
            };
        }
        let election = claim.nodes.lease().and_then(|lease| snapshot.elections.all.get(lease));
        let holder = election.and_then(|election| match &election.leadership {
            Leadership::Follower { holder, .. } => holder.as_deref(),
            Leadership::Held { .. } => None,
        });
        let is_old = election.is_some_and(|election| election.is_old(self.moment.now));
        let Condition { fitness, reason, .. } = &snapshot.condition;
        if snapshot.drains.is_wanted() && holder.is_none() {
            return "this node is drained".to_owned();
        }
        match (snapshot.facts.mandate(&claim.nodes), holder) {
            (Mandate::Silent(Leftovers::Remove), Some(_)) if is_old => "the lease has no known holder".to_owned(),
            (Mandate::Silent(Leftovers::Foreign), _) => {
                "another process on this node holds the lease under this node's name".to_owned()
            }
            (Mandate::Silent(Leftovers::Remove), Some(holder)) => format!("{holder} holds the lease"),
            (Mandate::Silent(Leftovers::Remove), None)
                if claim.nodes == Nodes::Fit && *fitness == NodeHealth::Unfit =>
            {
                format!("this node is unhealthy: {reason}")
            }
            (Mandate::Silent(Leftovers::Remove), None) => "this node is shutting down".to_owned(),
            (Mandate::Silent(Leftovers::Keep), _) if claim.nodes.lease().is_none() => reason.clone(),
            (Mandate::Silent(Leftovers::Keep), _) => "the lease has no known holder".to_owned(),
            (Mandate::Speak { until: Until::Forever, .. }, _) => "announcement pending".to_owned(),
            (Mandate::Speak { term: Some(_), .. }, _) => "the lease was not renewed in time".to_owned(),
            (Mandate::Speak { term: None, .. }, _) => "the leader has not renewed the lease in time".to_owned(),
            (Mandate::Bind { .. }, _) => "access to the lease is forbidden".to_owned(),
        }
    }

    /// Why the VIP is not fully announced. `None` if it is.
    fn why_incomplete(
        &self,
        vip: Vip,
        Announcement { term, attributes, .. }: &Announcement,
        bound: bool,
    ) -> Option<String> {
        if !bound {
            return Some(match self.snapshot.served.failures.get(&vip) {
                Some(error) => format!("failed to bind the VIP: {error}"),
                None => "binding the VIP".to_owned(),
            });
        }
        if let Some(moves) = &self.snapshot.moves {
            let moved = moves.get(&vip).cloned().unwrap_or_default();
            let is_here = term.map_or(moved.here == Some(true), |term| moved.is_here_in(term));
            let failed = moved.failure.map(|error| format!("failed to {error}"));
            return failed.or_else(|| (!is_here).then(|| "the Elastic IP is being assigned to this device".to_owned()));
        }
        let route = vip.network();
        let peers = || self.snapshot.peers.iter().filter(|(key, _)| attributes.is_for(&key.host));
        if peers().next().is_none() && !self.snapshot.peers.is_empty() {
            return Some("the VIP's peers option matches none of this node's peers".to_owned());
        }
        let is_advertised = peers().any(|(_, peer)| peer.announced.contains_key(&route));
        let mut reasons = Vec::new();
        for (key, peer) in peers() {
            // A peer list that all racks share has routers that this node never reaches.
            let is_unused = is_advertised && !peer.established() && peer.established_count == 0;
            if is_unused || peer.announced.contains_key(&route) {
                continue;
            }
            reasons.push(why_not_advertised(vip, key, peer));
        }
        reasons.extend(self.snapshot.served.backend.warnings.get(&vip).cloned());
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    fn leadership(&self, lease: &ObjectName, election: &ElectionState) -> document::Leadership {
        let ElectionState { leadership, history, candidates, .. } = election;
        let now = self.moment.now;
        let is_old = election.is_old(now);
        let standby = match self.snapshot.facts.mandate(&Nodes::Holder(lease.clone())) {
            // A standby whose mandate has expired announces nothing.
            Mandate::Speak { until, term: None, .. } => until.end().filter(|until| now < *until),
            Mandate::Speak { .. } | Mandate::Bind { .. } | Mandate::Silent(_) => None,
        };
        let (holder, term, until) = match leadership {
            Leadership::Held { until, term, .. } => (Some(self.node.to_owned()), Some(*term), Some(*until)),
            // A holder that has stopped renewing is reported as the last holder instead.
            Leadership::Follower { .. } if is_old => (None, None, standby),
            Leadership::Follower { holder, .. } => (holder.clone(), None, standby),
        };
        let role = match (leadership, &holder) {
            (Leadership::Held { .. }, _) => Role::Holder,
            (Leadership::Follower { .. }, Some(holder)) if holder == self.node => Role::Twin,
            (Leadership::Follower { .. }, _) if standby.is_some() => Role::Standby,
            (Leadership::Follower { .. }, _) => Role::Follower,
        };
        let since = self.log.leadership_since.get(lease).copied().unwrap_or(self.started);
        let since = match &history.renewed {
            Some(last) if is_old => last.at,
            Some(_) | None => since,
        };
        let renewed = match &history.renewed {
            Some(last) if role == Role::Holder => Some(Since::new(last.at, &self.moment)),
            Some(_) | None => None,
        };
        let last_holder = if is_old { &history.holder } else { &history.former };
        let others = candidates.iter().map(|candidate| &candidate.node).filter(|node| Some(*node) != holder.as_ref());
        document::Leadership {
            fit_others: others.cloned().collect(),
            lease: lease.to_string(),
            role,
            holder,
            term,
            seconds_left: until.map(|until| seconds(until - now)),
            since: Since::new(since, &self.moment),
            last_holder: last_holder.as_ref().map(former),
            handover: handover(leadership, history),
            renewed,
            changes: history.changes,
            handovers: history.handovers,
        }
    }

    fn health(&self) -> document::HealthReport {
        let Condition { fitness, reason, .. } = &self.snapshot.condition;
        let health = &self.snapshot.health;
        // A node on which no API server has run since startup is a worker.
        let is_worker = !health.was_good && health.last_error.as_ref().is_some_and(|error| error.is_refused);
        let serves_services = self.snapshot.for_services.fitness == NodeHealth::Fit;
        let is_not_voting = self.snapshot.is_not_voting;
        let state = match (fitness, health.state) {
            // Not ready, because restarting another member now could break the quorum.
            _ if is_not_voting => "waiting",
            (NodeHealth::Fit, HealthState::Off) => "unchecked",
            (NodeHealth::Unfit, _) if is_worker && serves_services => "services-only",
            (fitness, _) => candidates::encode_health(*fitness),
        };

        let mut reasons = Vec::new();
        if is_not_voting {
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

        let error = health.last_error.as_ref();
        document::HealthReport {
            state: state.to_owned(),
            since: Since::new(self.log.health_since, &self.moment),
            reason: (!reasons.is_empty()).then(|| reasons.join("; ")),
            last_error: error.map(|error| document::TimedMessage {
                at: Since::new(error.at, &self.moment),
                text: error.text.clone(),
            }),
        }
    }

    fn drain(&self) -> document::Drain {
        let drains = &self.snapshot.drains;
        let holds_nothing = self.snapshot.peers.values().all(|peer| peer.outstanding.is_empty());
        document::Drain {
            drained: drains.is_wanted(),
            by_hand: drains.manual.is_some(),
            persistent: drains.manual.is_some_and(|hand| hand.persistent),
            cordoned: drains.cordoned,
            since: drains.since.map(|since| Since::new(since, &self.moment)),
            done: drains.is_effective && self.snapshot.served.bound.is_empty() && holds_nothing,
        }
    }

    fn peer(&self, key: &PeerKey, peer: &PeerStatus) -> document::Peer {
        let negotiated = peer.session();
        let message =
            |message: &Option<StatusMessage>| message.as_ref().map(|message| timed_message(message, &self.moment));
        let traffic = peer.traffic.counts();
        let unsendable = peer.unsendable.iter().filter(|(_, why)| **why != Unsendable::OtherPeers);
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
            last_down: message(&peer.last_down),
            last_sent: message(&peer.last_sent),
            last_received: message(&peer.last_received),
            announced: peer.announced.keys().map(ToString::to_string).collect(),
            unsendable: unsendable
                .map(|(route, why)| document::Unsendable { route: route.to_string(), why: why.to_string() })
                .collect(),
            heard: traffic.heard.map(|at| Since::new(at, &self.moment)),
            messages: counts(&traffic.messages, |kind| kind.name().to_owned()),
            notifications: counts(&traffic.notifications, |(code, subcode)| format!("{code}/{subcode}")),
        }
    }

    fn events(&self) -> Vec<document::Event> {
        let event = |event: &crate::daemon::status::events::Event| document::Event {
            at: Since::new(event.at, &self.moment),
            kind: event.kind,
            text: event.text.clone(),
        };
        self.log.events.iter().map(event).collect()
    }
}

/// Why a peer does not have the route of a VIP.
fn why_not_advertised(vip: Vip, key: &PeerKey, peer: &PeerStatus) -> String {
    if !peer.established() {
        return match &peer.last_error {
            Some(error) => format!("{key} is {}: {error}", peer.state),
            None => format!("{key} is {}", peer.state),
        };
    }
    match peer.unsendable.get(&vip.network()) {
        Some(reason) => format!("not sent to {key}: {reason}"),
        None => format!("advertising to {key}"),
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

fn former(former: &ObservedHolder) -> LastHolder {
    LastHolder { node: former.node.clone(), fenced: former.fenced }
}

fn handover(leadership: &Leadership, history: &History) -> Option<String> {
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
        trouble: bfd.trouble.clone(),
    }
}

#[cfg(test)]
mod tests;
