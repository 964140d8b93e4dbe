//! Connects the elector to the failure detector and to the other candidates' sessions.

use tokio::sync::watch;

use super::{LeaseElection, moment};
use crate::base::clock::now;
use crate::base::publish;
use crate::base::vip::{Condition, Mandate, Peering};
use crate::ownership::election::candidacy::{Rival, Rivals};
use crate::ownership::election::elector::{Event, Loss};
use crate::ownership::election::priority::{Contender, Failback};
use crate::ownership::election::recovery::{Health, Recovery};
use crate::ownership::election::rivalry::Rivalry;
use crate::ownership::election::{Candidate, Leadership};
use crate::ownership::health::Health as ApiHealth;
use crate::ownership::liveness::{AnnounceMode, Client, Contact, Incident, Liveness};

/// How an election fails over, apart from its timers.
#[derive(Clone, Debug)]
pub(crate) struct Policy {
    pub(crate) liveness: Liveness,
    pub(crate) rivals: watch::Receiver<Rivals>,
    pub(crate) peering: watch::Receiver<Option<Peering>>,
    /// The health check of the local API server, if the lease depends on it.
    pub(crate) api_health: Option<watch::Receiver<ApiHealth>>,
    pub(crate) announce_mode: AnnounceMode,
    pub(crate) wants_holdover: bool,
    /// Whether a leader that loses some BGP sessions hands over.
    pub(crate) compares_sessions: bool,
    /// This node's priority, if priorities apply to the lease.
    pub(crate) priority: Option<u8>,
}

/// The leadership and the holdover mandate. They are published together, so that there is no gap between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Authority {
    pub(crate) leadership: Leadership,
    pub(crate) holdover: Option<Mandate>,
    pub(crate) failback: Option<Failback>,
}

#[derive(Debug)]
pub(super) struct Failover {
    client: Client,
    rivals: watch::Receiver<Rivals>,
    peering: watch::Receiver<Option<Peering>>,
    api_health: Option<watch::Receiver<ApiHealth>>,
    recovery: Recovery,
    rivalry: Option<Rivalry>,
    priority: Option<u8>,
    authority: watch::Sender<Authority>,
}

impl Failover {
    /// Without heartbeats.
    pub(super) fn new(lease: String) -> Self {
        Self {
            client: Liveness::default().client(lease),
            rivals: watch::channel(Rivals::default()).1,
            peering: watch::channel(None).1,
            api_health: None,
            recovery: Recovery::default(),
            rivalry: None,
            priority: None,
            authority: watch::Sender::new(Authority {
                leadership: Leadership::UNKNOWN,
                holdover: None,
                failback: None,
            }),
        }
    }

    pub(super) fn rivals(&mut self) -> Rivals {
        self.rivals.borrow_and_update().clone()
    }

    /// Waits for a change of the evidence or the candidates. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.client.liveness.evidence.changed() => {}
            Ok(()) = self.rivals.changed() => {}
            Ok(()) = self.peering.changed() => {}
            else => std::future::pending().await,
        }
    }
}

impl LeaseElection {
    pub(crate) fn with_policy(mut self, policy: Policy) -> Self {
        self.elector.set_announce_mode(policy.announce_mode, policy.wants_holdover);
        self.failover.client = policy.liveness.client(self.config.lease().to_string());
        self.failover.priority = policy.priority;
        self.failover.peering = policy.peering;
        self.failover.api_health = policy.api_health;
        self.failover.rivals = policy.rivals;
        self.failover.rivalry = policy.compares_sessions.then(Rivalry::default);
        self
    }

    pub(crate) fn authority(&self) -> watch::Receiver<Authority> {
        self.failover.authority.subscribe()
    }

    pub(super) fn update_role(&mut self) {
        let is_worker = self.failover.api_health.as_ref().is_some_and(|health| health.borrow().is_worker());
        self.elector.set_worker(is_worker);
    }

    /// Turns the AS-path fence on if routers could not compare this node's MED with that of some candidate.
    pub(super) fn update_fence(&mut self, rivals: &Rivals) {
        let Some(own) = self.failover.peering.borrow_and_update().clone() else { return };
        let differs = |rival: &Rival| rival.peering.as_ref().is_some_and(|theirs| own.needs_path_fence(theirs));
        let Some((node, _)) = rivals.iter().find(|(_, rival)| differs(rival)) else { return };
        if self.elector.require_fence() {
            tracing::info!(
                lease = self.config.lease().to_string(),
                node,
                event = "path_fence_enabled",
                "routers cannot compare MED between this node and another candidate; enabling the AS path fence"
            );
        }
    }

    /// Returns those of the `healthy` candidates that can serve, best first, and sets the elector's grace.
    pub(super) fn assess_candidates(
        &mut self,
        own: &Condition,
        mut healthy: Vec<Candidate>,
        rivals: &Rivals,
    ) -> Vec<Candidate> {
        let recovery = &mut self.failover.recovery;
        let others = rivals.values().map(|it| (&it.instance, Health { fitness: it.fitness, sessions: it.sessions }));
        recovery.update(now(), Health { fitness: own.fitness, sessions: own.heard_by }, others);
        self.elector.set_grace(recovery.grace_until(healthy.iter().map(|one| one.instance.as_str())));

        healthy.retain(|one| !recovery.is_failing(&one.instance));
        // A node in a rack without uplink is still healthy until the loss has been confirmed.
        let contact = |one: &Candidate| rivals.get(&one.node).and_then(|rival| rival.contact.as_ref());
        healthy.sort_by_key(|one| contact(one).is_some_and(Contact::has_lost_uplink));
        healthy
    }

    /// Passes the evidence and the `healthy` candidates to the elector.
    pub(super) fn update_failover(&mut self, own: &Condition, healthy: &[Candidate], rivals: &Rivals) {
        let Failover { client, rivalry, priority, .. } = &mut self.failover;
        let best = healthy.first().and_then(|one| rivals.get(&one.node)).map_or(0, |rival| rival.sessions);
        let outranked_at = rivalry.as_mut().and_then(|rivalry| rivalry.update(now(), own.heard_by, best));
        self.elector.set_outranked(outranked_at);

        let evidence = client.liveness.evidence.borrow_and_update().clone();
        if let Some(priority) = *priority {
            let contenders = healthy.iter().filter_map(|candidate| {
                let Rival { contact, sessions, priority, written, .. } = rivals.get(&candidate.node)?;
                let answers = contact.as_ref().is_some_and(|contact| evidence.promises.contains_key(&contact.key));
                Some(Contender { candidate, priority: *priority, sessions: *sessions, answers, written: *written })
            });
            self.elector.ranking().update(now(), priority, own.heard_by, &contenders.collect::<Vec<_>>());
        }

        let contacts = healthy.iter().filter_map(|one| rivals.get(&one.node)?.contact.clone()).collect();
        self.elector.set_evidence(moment(), evidence, contacts);
    }

    /// Publishes the elector's state. The fence comes first, because it decides whether unbinding resets connections.
    pub(super) fn publish_failover(&mut self, leadership: Leadership) {
        let at = now();
        self.failover.client.report(self.elector.protection(at));

        let mut interest = self.elector.interest(at);
        // A store that rejects requests is reachable.
        if self.rejection.is_some() {
            interest.is_store_failing = false;
        }
        self.failover.client.set_interest(interest);

        let holdover = self.elector.holdover(at);
        let failback = self.elector.failback();
        publish::set(&self.failover.authority, Authority { leadership, holdover, failback });
    }

    /// Records what an event means for failover. Returns whether that replaces its usual log message.
    pub(super) fn log_failover(&mut self, event: &Event) -> bool {
        let is_fenced = self.elector.protection(now()).is_some_and(|protection| protection.is_fenced);
        match event {
            Event::BecameHolder { .. } if self.elector.take_early_takeover() => {
                self.failover.client.record(Incident::EarlyTakeover, None);
                false
            }
            Event::Lost(Loss::Expired) if is_fenced => {
                let reason = "no successor acknowledged a heartbeat in time";
                publish::change(&self.history, |history| history.lost = Some(reason.to_owned()));
                let lease = self.config.lease().to_string();
                tracing::warn!(lease, reason, event = "lease_lost", "lease lost");
                true
            }
            Event::Offered { to } if self.elector.failback().is_some() => {
                let lease = self.config.lease().to_string();
                let reason = "fail-back to a higher priority";
                tracing::info!(lease, to, reason, event = "handover_offered", "offering the lease to a successor");
                true
            }
            _ => false,
        }
    }
}
