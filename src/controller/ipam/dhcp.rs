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
use crate::controller::writer::{self, ServiceWriter, terms};
use crate::controller::{DhcpRequest, ServiceVerdict};
use crate::integrations::kube::events::{Notice, Subject};
use crate::integrations::kube::{CallError, Rejection, Route};
use crate::protocols::dhcp::DhcpClient;

/// The retry delays after a failed Service update and after an update conflict.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const CONFLICT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Gives all nodes time to unbind an address before its lease is released.
const RELEASE_DELAY: Duration = Duration::from_secs(10);

/// Maintains the DHCP leases of Services.
#[derive(Debug)]
pub struct DhcpLeaser {
    /// The nodes that maintain the leases.
    pub nodes: Nodes,
    /// The interface for Services that do not name one.
    pub interface: Arc<str>,
    /// Updates Services and records Events.
    pub writer: ServiceWriter,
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

/// The task that maintains one lease.
struct LeaseTask {
    handle: AbortHandle,
    /// Dropping it makes the task release its lease.
    keep: Option<oneshot::Sender<()>>,
}

impl DhcpLeaser {
    /// Runs one task per requested lease until shutdown.
    pub async fn run(mut self) {
        let mut tasks: BTreeMap<LeaseSpec, LeaseTask> = BTreeMap::new();
        loop {
            let terms = terms(&self.writer.facts.borrow());
            let desired = self.writer.asked.borrow_and_update().clone();
            if !terms.contains_key(&self.nodes) {
                // Another node takes over, so the leases are not released.
                for (_, task) in tasks.extract_if(.., |_, task| task.keep.is_some()) {
                    task.handle.abort();
                }
            } else if !desired.is_incomplete {
                self.update_tasks(&mut tasks, &desired.verdicts);
            }

            tokio::select! {
                Ok(()) = self.writer.asked.changed() => {}
                Ok(_) = self.writer.facts.wait_for(|facts| writer::terms(facts) != terms) => {}
                else => return,
            }
        }
    }

    /// Starts a task for each new lease, and ends those that no Service requests any more.
    fn update_tasks(&self, tasks: &mut BTreeMap<LeaseSpec, LeaseTask>, verdicts: &[ServiceVerdict]) {
        let mut missing: BTreeMap<_, _> = verdicts.iter().flat_map(|verdict| self.specs(verdict)).collect();
        tasks.retain(|spec, task| {
            if task.keep.is_some() && missing.remove(spec).is_some() {
                return true;
            }
            // The Service still needs a lease, so a new task replaces this one without a release.
            if missing.keys().any(|other| other.uid == spec.uid && other.is_v6 == spec.is_v6) {
                task.handle.abort();
                return false;
            }
            task.keep = None;
            !task.handle.is_finished()
        });

        for (spec, (known, subject)) in missing {
            let (keep, removed) = oneshot::channel();
            let task = tokio::spawn(maintain_lease(spec.clone(), known, self.writer.clone(), subject, removed));
            tasks.insert(spec, LeaseTask { handle: task.abort_handle(), keep: Some(keep) });
        }
    }

    fn specs(&self, verdict: &ServiceVerdict) -> impl Iterator<Item = (LeaseSpec, (Option<IpAddr>, Subject))> {
        let interface = match &verdict.interface {
            Interface::Named(name) => name.clone(),
            Interface::Usual | Interface::None => self.interface.clone(),
        };
        verdict.wanted.by_dhcp.iter().map(move |DhcpRequest { is_v6, host, mac, known }| {
            let service = verdict.name.clone();
            let uid = verdict.wanted.uid.clone();
            let interface = interface.clone();
            let spec = LeaseSpec { service, uid, is_v6: *is_v6, host: host.clone(), mac: *mac, interface };
            (spec, (*known, verdict.subject()))
        })
    }
}

/// Maintains one lease until the sender of `removed` is dropped, then releases it.
async fn maintain_lease(
    spec: LeaseSpec,
    known: Option<IpAddr>,
    writer: ServiceWriter,
    subject: Subject,
    mut removed: oneshot::Receiver<()>,
) {
    let mut route = writer.api.route("DHCP address allocation");
    let mut last_error = None;
    // The UID distinguishes Services of the same name in other clusters on this LAN.
    let name = format!("{} {}", spec.service, spec.uid);
    let dhcp_client = DhcpClient::new(Some(&spec.interface), &name, &spec.host, spec.is_v6, known);
    let mut dhcp_client = dhcp_client.with_mac(spec.mac);
    loop {
        let mut retry_delay = None;
        match dhcp_client.ensure_recorded_lease(|| recorded(&writer, &spec)).await {
            Ok(address) => match write(&mut route, &spec, Some(address)).await {
                Ok(changed) => {
                    last_error = None;
                    if changed {
                        tracing::info!(service = %spec.service, vip = %address, event = "dhcp_assigned", "assigned a DHCP address to the Service");
                        let text = format!("Assigned {address} from DHCP");
                        writer.notice(Notice::normal(subject.clone(), "AddressAssigned", text));
                    }
                }
                Err(CallError::Answer(Rejection::Conflict)) => retry_delay = Some(CONFLICT_RETRY_INTERVAL),
                Err(error) => {
                    tracing::warn!(service = %spec.service, vip = %address, reason = %error, event = "dhcp_write_failed", "failed to record the DHCP address in the Service; retrying");
                    retry_delay = Some(RETRY_INTERVAL);
                }
            },
            Err(error) => {
                if error.revokes_address() {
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
            () = sleep_until(now() + retry_delay.unwrap_or_else(|| dhcp_client.next_attempt_in())) => {}
            _ = &mut removed => break,
        }
    }

    // If the Service still exists, it no longer requests DHCP.
    let _ = write(&mut route, &spec, None).await;
    sleep(RELEASE_DELAY).await;
    dhcp_client.release().await;
}

/// The address in the Service's annotations, which another node may have written.
fn recorded(writer: &ServiceWriter, spec: &LeaseSpec) -> Option<IpAddr> {
    let desired = writer.asked.borrow().clone();
    let verdict = desired.verdicts.iter().find(|verdict| verdict.wanted.uid == spec.uid)?;
    verdict.wanted.by_dhcp.iter().find(|family| family.is_v6 == spec.is_v6)?.known
}

/// Sets or removes the address annotation. Returns whether it changed.
async fn write(route: &mut Route, spec: &LeaseSpec, address: Option<IpAddr>) -> Result<bool, CallError> {
    let [v4, v6] = LEASED;
    let key = if spec.is_v6 { v6 } else { v4 };
    let text = address.map(|address| address.to_string());
    revise(route, REQUEST_TIMEOUT, &spec.service, &spec.uid, move |service| {
        let annotations = service.metadata.annotations.get_or_insert_default();
        let before = match &text {
            Some(text) => annotations.insert(key.to_owned(), text.clone()),
            None => annotations.remove(key),
        };
        before != text
    })
    .await
}
