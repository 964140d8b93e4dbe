//! Publishes the findings about Services, and records them and each announcement as Events.
//!
//! [`notices_of`] decides which Events apply to a Service, and whether this node is the one to record them. A
//! [`Notice`] is an Event that has not been recorded yet. The [`scheduler`] decides when it is recorded.

mod scheduler;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::OptionFuture;

use self::scheduler::{EventScheduler, Round};
use super::diagnosis::{Context, Diagnosis, DrainSurvey, Members, Observations, Sessions, is_certain};
use crate::findings::{INVALID_REQUEST, LAST_NODE_DRAINED, NO_USABLE_POOL, OUTSIDE_POOL, POOL_FULL};
use crate::ipam::ledger::PoolErrors;
use crate::ipam::source::PoolSource;
use crate::reconcile::{Reconciled, ServiceVerdict};
use crate::writer::reporting::Reporting;
use crate::writer::service_api::REQUEST_TIMEOUT;
use crate::writer::view::View;
use crate::writer::{NO_ADDRESS, REFUSED, ServiceWriter};
use vipcast_base::findings::{Finding, Findings, Severity};
use vipcast_base::inventory::Inventory;
use vipcast_integrations::kube::Route;
use vipcast_integrations::kube::events::Notice;
use vipcast_integrations::kube::nodes::NodeAddresses;
use vipcast_ownership::placement::Placements;
use vipcast_ownership::placement::records::Records;
use vipcast_protocols::bgp::fsm::StateName;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::clock::{LazyTimer, now, wall};
use vipcast_runtime::publish;
use vipcast_runtime::publisher::Publisher;
use vipcast_settings::PoolName;

/// The reason of an Event that names the announcing nodes.
const SERVED: &str = "Served";
/// The reason of an Event about a Service whose address is not announced.
const NOT_SERVED: &str = "NotServed";
/// The reason of an Event about a setting that applies, but probably not as intended.
const MISCONFIGURED: &str = "Misconfigured";
/// The reason of an Event about input that has no effect on a working Service.
const IGNORED: &str = "Ignored";

impl ServiceWriter {
    /// Reports each change in the state of a Service, until the process exits.
    pub(crate) async fn report(self, reporting: Reporting, mut inputs: DiagnosisInputs) {
        let mut watch = self.watch_view(&reporting);
        let mut route = self.api.background_route("member survey");
        let mut publisher = Publisher::new(&inputs.findings);
        let mut diagnosis = Diagnosis::default();
        let mut scheduler = EventScheduler::default();
        let mut timer = LazyTimer::default();
        loop {
            let started_at = now();
            if diagnosis.next_survey(&watch.view).is_some_and(|at| at <= started_at) {
                match inputs.survey(&mut route).await {
                    Some(members) => diagnosis.set_members(started_at, &watch.view, members),
                    None => diagnosis.keep_members(started_at, &watch.view),
                }
            }

            let mut changed = watch.update();
            let view = &watch.view;
            diagnosis.update(now(), view, inputs.observe(view), &mut changed);
            publisher.set(diagnosis.findings().clone());
            inputs.drain_survey.set(diagnosis.drain_survey());

            let round = Round {
                now: now(),
                minute: wall().as_secs() / 60,
                view,
                diagnosis: &diagnosis,
                records_shared: reporting.records_shared_events(),
            };
            for notice in scheduler.update(&round, changed) {
                self.notice(notice);
            }

            let wake_at = [scheduler.next(), diagnosis.next(), diagnosis.next_survey(view)].into_iter().flatten().min();
            tokio::select! {
                () = watch.changed() => {}
                () = inputs.changed() => {}
                () = timer.until(wake_at) => {}
            }
        }
    }
}

/// What the diagnosis reads besides the verdicts, and the list to which it publishes.
pub(crate) struct DiagnosisInputs {
    pub(crate) reconciled: publish::Receiver<Reconciled>,
    pub(crate) pools: Option<PoolSource>,
    pub(crate) pool_name: Option<PoolName>,
    pub(crate) pool_errors: publish::Receiver<PoolErrors>,
    pub(crate) inventory: publish::Receiver<Option<Arc<Inventory>>>,
    pub(crate) nodes: publish::Receiver<NodeAddresses>,
    pub(crate) peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// Names the member Leases.
    pub(crate) records: Option<Records>,
    pub(crate) findings: publish::Sender<Findings>,
    /// It is published after the findings that it vouches for.
    pub(crate) drain_survey: publish::Sender<DrainSurvey>,
}

/// Leaves the diagnosis with the verdicts alone.
impl Default for DiagnosisInputs {
    fn default() -> Self {
        Self {
            reconciled: publish::constant(Reconciled::default()),
            pools: None,
            pool_name: None,
            pool_errors: publish::constant(PoolErrors::new()),
            inventory: publish::constant(None),
            nodes: publish::constant(None),
            peers: publish::constant(BTreeMap::new()),
            records: None,
            findings: publish::Sender::default(),
            drain_survey: publish::Sender::default(),
        }
    }
}

impl DiagnosisInputs {
    fn observe(&mut self, view: &View) -> Observations {
        let context = Context {
            pools: self.pools.as_mut().and_then(PoolSource::get_and_update),
            pool_name: self.pool_name.clone(),
            inventory: Option::clone(&self.inventory.get_and_update()).unwrap_or_default(),
            sessions: sessions(&self.peers.get_and_update(), &self.nodes.get_and_update(), &view.node),
            nodes: self.nodes.get(),
            is_disconnected: view.placements.is_disconnected,
            is_drained: view.placements.is_drained,
        };
        let reconciled = Reconciled::clone(&self.reconciled.get_and_update());
        Observations { reconciled, pool_errors: PoolErrors::clone(&self.pool_errors.get_and_update()), context }
    }

    /// Waits for a change. Cancel safe.
    async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.reconciled.changed() => {}
            Some(Ok(())) = OptionFuture::from(self.pools.as_mut().map(PoolSource::changed)) => {}
            Ok(()) = self.pool_errors.changed() => {}
            Ok(()) = self.inventory.changed() => {}
            Ok(()) = self.nodes.changed() => {}
            Ok(()) = self.peers.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Lists the members. `None` if that fails, which placement reports.
    async fn survey(&self, route: &mut Route) -> Option<Members> {
        let records = self.records.as_ref()?;
        let leases = route.call(REQUEST_TIMEOUT, |client| records.clone().list_members(client)).await;
        Some(Members::new(leases.ok()?, wall()))
    }
}

fn sessions(peers: &BTreeMap<PeerKey, PeerStatus>, nodes: &NodeAddresses, own_name: &str) -> Sessions {
    if peers.values().any(|peer| peer.state == StateName::Established) {
        return Sessions::Established;
    }
    let addresses: Vec<_> = peers.keys().map(|key| key.host.address()).collect();
    Sessions::down(&addresses, nodes.as_ref().unwrap_or(&BTreeMap::new()), own_name)
}

/// A notice that applies to a Service.
pub(super) struct ServiceNotice {
    pub(super) notice: Notice,
    /// Whether it is about an error in the request, which must not wait behind other Events.
    is_urgent: bool,
}

/// The notices that this node records for a Service.
pub(super) fn notices_of(verdict: &ServiceVerdict, view: &View, diagnosis: &Diagnosis) -> Vec<ServiceNotice> {
    let term = view.terms.get(&verdict.nodes).copied();
    // With policy Local and no endpoint, no election is held, so there may be no leader to report that.
    let may_lack_leader = verdict.request.is_local && !view.placements.services.contains_key(&verdict.name);

    let mut notices = Vec::new();
    for finding in diagnosis.findings_of(&verdict.name) {
        // This concerns only the operator who drains the node.
        if finding.code == LAST_NODE_DRAINED && finding.is_advice() {
            continue;
        }
        if term.is_some() || (may_lack_leader && finding.severity == Severity::Error) {
            // Alerts commonly select Warning Events.
            let notice = if finding.is_advice() { Notice::normal } else { Notice::warning };
            let notice = notice(verdict.subject(), reason_of(finding, verdict), finding.message());
            notices.push(ServiceNotice { notice, is_urgent: is_certain(finding) });
        }
    }

    // Without an election, only a session shows that anything is announced.
    if let Some(term) = term
        && (term.is_some() || !diagnosis.sessions().are_down())
        && let Some(notice) = announcement_notice(verdict, term, &view.node, &view.placements)
    {
        notices.push(ServiceNotice { notice, is_urgent: false });
    }
    notices
}

fn reason_of(finding: &Finding, verdict: &ServiceVerdict) -> &'static str {
    match finding.severity {
        _ if [INVALID_REQUEST, OUTSIDE_POOL].contains(&finding.code) => REFUSED,
        _ if [POOL_FULL, NO_USABLE_POOL].contains(&finding.code) => NO_ADDRESS,
        Severity::Error if verdict.addresses.is_empty() => NO_ADDRESS,
        Severity::Error => NOT_SERVED,
        Severity::Warning => MISCONFIGURED,
        Severity::Advice => IGNORED,
    }
}

/// The notice that names who announces a Service, once it is announced. `term` is `None` if there is no election.
fn announcement_notice(
    verdict: &ServiceVerdict,
    term: Option<u64>,
    node: &str,
    placements: &Placements,
) -> Option<Notice> {
    // The plan decides about a placed Service, which may have no owner yet.
    if let Some(placement) = placements.services.get(&verdict.name) {
        let (owner, owner_term) = placement.as_ref()?;
        return Some(served_notice(verdict, owner, Some(*owner_term)));
    }
    // Without a BGP session or carrier, this node cannot tell that anything is announced.
    if placements.is_disconnected {
        return None;
    }
    // If all nodes announce the Service, do not wait for the local binding.
    let is_announced_by_all = term.is_none() && !verdict.served.is_empty();
    if verdict.is_served_here || is_announced_by_all { Some(served_notice(verdict, node, term)) } else { None }
}

fn served_notice(verdict: &ServiceVerdict, node: &str, term: Option<u64>) -> Notice {
    let announcers = match term {
        Some(_) => format!("announced by node {node}"),
        // This node knows only its own sessions. The text names no node, so that the API merges the Events of all.
        None if verdict.request.is_local => "announced by at least one node with a ready endpoint".to_owned(),
        None => "announced by at least one node".to_owned(),
    };
    let addresses = verdict.served.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let text = format!("{addresses} {announcers}");
    // With the term as the occasion, each new leader records an Event, even if the text is the same.
    Notice { occasion: term.unwrap_or_default(), ..Notice::normal(verdict.subject(), SERVED, text) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::tests::{name, numbered_services};

    #[test]
    fn a_node_vouches_only_for_a_placed_owner_or_for_what_it_can_announce() {
        let desired = numbered_services(1).desired;
        let verdict = desired.verdicts.get(&name("web-0")).unwrap();
        let bound = ServiceVerdict { is_served_here: true, ..ServiceVerdict::clone(verdict) };
        let unbound = ServiceVerdict { is_served_here: false, ..bound.clone() };
        let unserved = ServiceVerdict { served: Vec::new(), ..unbound.clone() };

        let connected = Placements::default();
        let disconnected = Placements { is_disconnected: true, ..Placements::default() };
        let mut ownerless = connected.clone();
        ownerless.services.insert(name("web-0"), None);
        let mut placed = disconnected.clone();
        placed.services.insert(name("web-0"), Some(("n2".into(), 9)));

        let served = |announcer: &str, occasion| {
            let text = format!("10.1.0.0 announced by {announcer}");
            Some(Notice { occasion, ..Notice::normal(verdict.subject(), SERVED, text) })
        };
        for (case, verdict, term, placements, expected) in [
            ("leader", &bound, Some(3), &connected, served("node n1", 3)),
            ("leader that has not bound", &unbound, Some(3), &connected, None),
            ("disconnected leader", &bound, Some(3), &disconnected, None),
            ("no election", &unbound, None, &connected, served("at least one node", 0)),
            ("no election, nothing to serve", &unserved, None, &connected, None),
            ("no election, disconnected", &bound, None, &disconnected, None),
            ("placed, without an owner", &bound, Some(3), &ownerless, None),
            ("placed on another node", &unbound, Some(3), &placed, served("node n2", 9)),
        ] {
            assert_eq!(announcement_notice(verdict, term, "n1", placements), expected, "{case}");
        }
    }
}
