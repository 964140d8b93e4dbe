//! Publishes the findings about Services, and records them and each announcement as Events.
//!
//! [`notices`] decides which Events this node records, and [`scheduler`] when.

pub(super) mod notices;
mod scheduler;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::OptionFuture;

use self::scheduler::{EventScheduler, Round};
use super::ServiceVerdict;
use super::diagnosis::{Context, Diagnosis, Members, Observations, Sessions};
use super::ipam::ledger::PoolErrors;
use super::ipam::source::PoolSource;
use super::reconciled::Reconciled;
use super::reporting::Reporting;
use super::service_api::REQUEST_TIMEOUT;
use super::writer::ServiceWriter;
use super::writer::view::View;
use crate::base::clock::{now, sleep_until, wall};
use crate::base::findings::{Findings, Publisher};
use crate::base::publish;
use crate::integrations::kube::Route;
use crate::integrations::kube::events::Subject;
use crate::integrations::kube::inventory::Inventory;
use crate::integrations::kube::nodes::NodeAddresses;
use crate::ownership::placement::records::Records;
use crate::protocols::bgp::fsm::StateName;
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::PoolName;

/// What the diagnosis reads besides the verdicts, and the list to which it publishes.
pub(crate) struct DiagnosisInputs {
    pub(super) reconciled: publish::Receiver<Reconciled>,
    pub(super) pools: Option<PoolSource>,
    pub(super) pool_name: Option<PoolName>,
    pub(super) pool_errors: publish::Receiver<PoolErrors>,
    pub(super) inventory: publish::Receiver<Option<Arc<Inventory>>>,
    pub(super) nodes: publish::Receiver<NodeAddresses>,
    pub(super) peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// Names the member Leases.
    pub(super) records: Option<Records>,
    pub(super) findings: publish::Sender<Findings>,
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
        }
    }
}

impl DiagnosisInputs {
    fn observe(&mut self, view: &View) -> Observations {
        let context = Context {
            pools: self.pools.as_mut().and_then(PoolSource::get_and_update),
            pool_name: self.pool_name.clone(),
            inventory: Option::clone(&self.inventory.get_and_update()).unwrap_or_default(),
            sessions: sessions(&self.peers.get(), &self.nodes.get_and_update(), &view.node),
            is_disconnected: view.placements.is_disconnected,
        };
        let reconciled = Reconciled::clone(&self.reconciled.get_and_update());
        Observations { reconciled, pool_errors: PoolErrors::clone(&self.pool_errors.get_and_update()), context }
    }

    /// Waits for a change. Cancel safe.
    async fn changed(&mut self, last_sessions: Sessions, node: &str) {
        let nodes = self.nodes.get();
        tokio::select! {
            Ok(()) = self.reconciled.changed() => {}
            Some(Ok(())) = OptionFuture::from(self.pools.as_mut().map(PoolSource::changed)) => {}
            Ok(()) = self.pool_errors.changed() => {}
            Ok(()) = self.inventory.changed() => {}
            Ok(()) = self.nodes.changed() => {}
            Ok(_) = self.peers.wait_for(|peers| sessions(peers, &nodes, node) != last_sessions) => {}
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

impl ServiceVerdict {
    /// The Service as the involved object of an Event.
    pub(crate) fn subject(&self) -> Subject {
        let (namespace, name) = self.name.parts();
        Subject::service(namespace, name, &self.request.uid)
    }
}

impl ServiceWriter {
    /// Reports each change in the state of a Service, until the process exits.
    pub(crate) async fn report(self, reporting: Reporting, mut inputs: DiagnosisInputs) {
        let mut watch = self.watch_view(&reporting);
        let mut route = self.api.route("member survey");
        let mut publisher = Publisher::new(&inputs.findings);
        let mut diagnosis = Diagnosis::default();
        let mut scheduler = EventScheduler::default();
        loop {
            let started_at = now();
            if diagnosis.next_survey(&watch.view).is_some_and(|at| at <= started_at) {
                let members = inputs.survey(&mut route).await.unwrap_or_else(|| diagnosis.members().clone());
                diagnosis.set_members(started_at, &watch.view, members);
            }

            let mut changed = watch.update();
            let view = &watch.view;
            diagnosis.update(now(), view, inputs.observe(view), &mut changed);
            publisher.set(diagnosis.findings().clone());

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
                () = inputs.changed(diagnosis.sessions(), &self.node) => {}
                Some(()) = OptionFuture::from(wake_at.map(sleep_until)) => {}
            }
        }
    }
}
