//! Leases Service addresses by DHCP and records them in annotations. The node that allocates Service addresses maintains
//! the leases. Without such a node, all nodes maintain them under the same client identity.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use crate::base::clock::{now, sleep_until};
use crate::base::vip::{Interface, Nodes, ObjectName};
use crate::controller::request::LEASED;
use crate::controller::status::{REQUEST_TIMEOUT, revise};
use crate::controller::writer::{self, Writer, terms};
use crate::controller::{ByDhcp, Verdict};
use crate::integrations::kube::events::{Notice, Subject};
use crate::integrations::kube::{CallError, Refusal, Route};
use crate::protocols::dhcp::Keeper;

/// The retry delays after a failed Service update and after an update conflict.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const CONFLICT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Gives all nodes time to unbind an address before its lease is released.
const RELEASE_DELAY: Duration = Duration::from_secs(10);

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

/// The parameters of one lease.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LeaseSpec {
    service: ObjectName,
    uid: String,
    is_v6: bool,
    host: String,
    mac: Option<[u8; 6]>,
    interface: Arc<str>,
}

impl Leaser {
    /// Runs one task per requested lease until shutdown.
    pub async fn run(mut self) {
        // A task whose sender has been dropped is about to release its lease.
        let mut tasks: BTreeMap<LeaseSpec, (AbortHandle, Option<oneshot::Sender<()>>)> = BTreeMap::new();
        loop {
            let terms = terms(&self.writer.facts.borrow());
            let asked = self.writer.asked.borrow_and_update().clone();
            if !terms.contains_key(&self.nodes) {
                // Another node takes over, so the leases are not released.
                tasks.extract_if(.., |_, (_, active)| active.is_some()).for_each(|(_, (task, _))| task.abort());
            } else if !asked.is_incomplete {
                let specs = asked.verdicts.iter().flat_map(|verdict| self.specs(verdict));
                let mut wanted: BTreeMap<LeaseSpec, (Option<IpAddr>, Subject)> = specs.collect();
                tasks.retain(|spec, (task, active)| {
                    if active.is_some() && wanted.remove(spec).is_some() {
                        return true;
                    }
                    // The Service still needs a lease, so a new task replaces this one without a release.
                    if wanted.keys().any(|other| (&other.uid, other.is_v6) == (&spec.uid, spec.is_v6)) {
                        task.abort();
                        return false;
                    }
                    *active = None;
                    !task.is_finished()
                });
                for (spec, (known, subject)) in wanted {
                    let (active, removed) = oneshot::channel();
                    let task =
                        tokio::spawn(maintain_lease(spec.clone(), known, (self.writer.clone(), subject), removed));
                    tasks.insert(spec, (task.abort_handle(), Some(active)));
                }
            }
            tokio::select! {
                Ok(()) = self.writer.asked.changed() => {}
                Ok(_) = self.writer.facts.wait_for(|facts| writer::terms(facts) != terms) => {}
                else => return,
            }
        }
    }

    fn specs(&self, verdict: &Verdict) -> impl Iterator<Item = (LeaseSpec, (Option<IpAddr>, Subject))> {
        let interface = match &verdict.interface {
            Interface::Named(name) => name.clone(),
            Interface::Usual | Interface::None => self.interface.clone(),
        };
        verdict.wanted.by_dhcp.iter().map(move |ByDhcp { is_v6, host, mac, known }| {
            let (service, uid, interface) = (verdict.name.clone(), verdict.wanted.uid.clone(), interface.clone());
            let spec = LeaseSpec { service, uid, is_v6: *is_v6, host: host.clone(), mac: *mac, interface };
            (spec, (*known, verdict.subject()))
        })
    }
}

/// Maintains one lease until the sender of `removed` is dropped, then releases it.
async fn maintain_lease(
    spec: LeaseSpec,
    known: Option<IpAddr>,
    (writer, subject): (Writer, Subject),
    mut removed: oneshot::Receiver<()>,
) {
    let (mut route, mut last_error) = (writer.api.route("DHCP address allocation"), None);
    // The UID distinguishes Services of the same name in other clusters on this LAN.
    let name = format!("{} {}", spec.service, spec.uid);
    let keeper = Keeper::new(Some(&spec.interface), &name, &spec.host, spec.is_v6, known);
    let mut keeper = keeper.with_mac(spec.mac);
    loop {
        let mut rest = None;
        match keeper.ask_with_record(|| recorded(&writer, &spec)).await {
            Ok(address) => match write(&mut route, &spec, Some(address)).await {
                Ok(changed) => {
                    last_error = None;
                    if changed {
                        tracing::info!(service = %spec.service, vip = %address, event = "dhcp_assigned", "assigned a DHCP address to the Service");
                        let text = format!("Assigned {address} from DHCP");
                        writer.notice(Notice::normal(subject.clone(), "AddressAssigned", text));
                    }
                }
                Err(CallError::Answer(Refusal::Conflict)) => rest = Some(CONFLICT_RETRY_INTERVAL),
                Err(error) => {
                    tracing::warn!(service = %spec.service, vip = %address, reason = %error, event = "dhcp_write_failed", "failed to record the DHCP address in the Service; retrying");
                    rest = Some(RETRY_INTERVAL);
                }
            },
            Err(error) => {
                if error.takes_away() {
                    let _ = write(&mut route, &spec, None).await;
                }
                let error = format!("Failed to obtain or renew the DHCP lease: {error}");
                if last_error.as_ref() != Some(&error) {
                    writer.notice(Notice::warning(subject.clone(), "NoAddress", error.clone()));
                    last_error = Some(error);
                }
            }
        }
        tokio::select! {
            () = sleep_until(now() + rest.unwrap_or_else(|| keeper.rest())) => {}
            _ = &mut removed => break,
        }
    }
    // If the Service still exists, it no longer requests DHCP.
    let _ = write(&mut route, &spec, None).await;
    sleep(RELEASE_DELAY).await;
    keeper.release().await;
}

/// The address in the Service's annotations, which another node may have written.
fn recorded(writer: &Writer, spec: &LeaseSpec) -> Option<IpAddr> {
    let asked = writer.asked.borrow();
    let verdict = asked.verdicts.iter().find(|verdict| verdict.wanted.uid == spec.uid)?;
    verdict.wanted.by_dhcp.iter().find(|family| family.is_v6 == spec.is_v6)?.known
}

/// Sets or removes the address annotation. Returns whether it changed.
async fn write(route: &mut Route, spec: &LeaseSpec, address: Option<IpAddr>) -> Result<bool, CallError> {
    let [v4, v6] = LEASED;
    let (key, text) = (if spec.is_v6 { v6 } else { v4 }, address.map(|address| address.to_string()));
    revise(route, REQUEST_TIMEOUT, (&spec.service, &spec.uid), move |service| {
        let annotations = service.metadata.annotations.get_or_insert_default();
        let before = match &text {
            Some(text) => annotations.insert(key.to_owned(), text.clone()),
            None => annotations.remove(key),
        };
        before != text
    })
    .await
}
