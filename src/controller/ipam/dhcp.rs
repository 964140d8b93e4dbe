//! Leases Service addresses by DHCP and records them in annotations. The node that allocates Service addresses
//! maintains the leases. Without such a node, all nodes maintain them under the same client identity.
//!
//! [`DhcpLeaser`] starts and stops one task for each Service and IP family. That task obtains and renews the lease, and
//! keeps its address in the Service's annotation.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use crate::reconcile::ServiceVerdict;
use crate::request::{DhcpRequest, LEASED};
use crate::writer::service_api::{Part, REQUEST_TIMEOUT, edit_service};
use crate::writer::{NO_ADDRESS, ServiceWriter};
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::keyed::Map;
use vipcast_base::vip::{Interface, Nodes, ObjectName};
use vipcast_integrations::kube::Route;
use vipcast_integrations::kube::events::{Notice, Subject};
use vipcast_protocols::dhcp::DhcpClient;
use vipcast_runtime::clock::{now, sleep_until};

/// Gives all nodes time to unbind an address before its lease is released.
const RELEASE_DELAY: Duration = Duration::from_secs(10);

/// Maintains the DHCP leases of Services.
#[derive(Debug)]
pub(crate) struct DhcpLeaser {
    /// The nodes that maintain the leases.
    pub(crate) nodes: Nodes,
    /// The interface for Services that do not name one.
    pub(crate) interface: Arc<str>,
    /// Updates Services and records Events.
    pub(crate) writer: ServiceWriter,
}

impl DhcpLeaser {
    /// Runs one task per requested lease until shutdown.
    pub(crate) async fn run(mut self) {
        let mut tasks: BTreeMap<LeaseSpec, LeaseTask> = BTreeMap::new();
        let mut terms = self.writer.watch_terms();
        let mut verdicts = Map::new();
        let mut requesters = BTreeMap::new();
        // Whether `tasks` may differ from the leases that `requesters` request.
        let mut is_stale = true;
        loop {
            let desired = self.writer.desired.get_and_update();
            is_stale |= update_requesters(&mut requesters, &desired.verdicts, &verdicts);
            verdicts = desired.verdicts.clone();

            if !terms.current().contains_key(&self.nodes) {
                // Another node takes over, so the leases are not released.
                for (_, task) in tasks.extract_if(.., |_, task| task.is_active()) {
                    task.handle.abort();
                }
                is_stale = true;
            } else if is_stale && !desired.is_incomplete {
                self.update_tasks(&mut tasks, &requesters);
                is_stale = false;
            }

            tokio::select! {
                Ok(()) = self.writer.desired.changed() => {}
                Ok(()) = terms.changed() => {}
                else => return,
            }
        }
    }

    /// Starts a task for each new lease, and ends those that no Service requests any more.
    fn update_tasks(
        &self,
        tasks: &mut BTreeMap<LeaseSpec, LeaseTask>,
        requesters: &BTreeMap<ObjectName, Arc<ServiceVerdict>>,
    ) {
        let mut without_task = BTreeMap::new();
        for verdict in requesters.values() {
            for request in &verdict.request.dhcp_requests {
                let start = LeaseStart { address: request.preferred_address, subject: verdict.subject() };
                without_task.insert(self.lease_spec(verdict, request), start);
            }
        }

        tasks.retain(|spec, task| {
            if task.is_active() && without_task.contains_key(spec) {
                without_task.remove(spec);
                return true;
            }
            // The Service still needs a lease, so a new task replaces this one without a release.
            if without_task.keys().any(|other| other.uid == spec.uid && other.family == spec.family) {
                task.handle.abort();
                return false;
            }
            // The task stays listed until it ends, so that a new request can still cancel the release.
            task.start_release();
            !task.handle.is_finished()
        });

        for (spec, LeaseStart { address, subject }) in without_task {
            let (keep_alive, removed) = oneshot::channel();
            let task = tokio::spawn(maintain_lease(spec.clone(), address, self.writer.clone(), subject, removed));
            tasks.insert(spec, LeaseTask { handle: task.abort_handle(), keep_alive: Some(keep_alive) });
        }
    }

    fn lease_spec(&self, verdict: &ServiceVerdict, request: &DhcpRequest) -> LeaseSpec {
        let interface = match &verdict.interface {
            Interface::Named(name) => name.clone(),
            Interface::Usual | Interface::None => self.interface.clone(),
        };
        LeaseSpec {
            service: verdict.name.clone(),
            uid: verdict.request.uid.clone(),
            family: request.family,
            hostname: request.hostname.clone(),
            mac: request.mac,
            interface,
        }
    }
}

/// What the task of a lease starts with. A change of it does not replace the task.
struct LeaseStart {
    /// The leased or requested address.
    address: Option<IpAddr>,
    /// The Service, for Events.
    subject: Subject,
}

/// The task that maintains one lease.
struct LeaseTask {
    handle: AbortHandle,
    /// Dropping it makes the task release its lease.
    keep_alive: Option<oneshot::Sender<()>>,
}

impl LeaseTask {
    /// Whether the task maintains its lease, and is not releasing it.
    const fn is_active(&self) -> bool {
        self.keep_alive.is_some()
    }

    fn start_release(&mut self) {
        self.keep_alive = None;
    }
}

type Verdicts = Map<ObjectName, Arc<ServiceVerdict>>;

/// Keeps `requesters` to the Services that request DHCP. Returns whether one of them differs from its `earlier`
/// verdict.
fn update_requesters(
    requesters: &mut BTreeMap<ObjectName, Arc<ServiceVerdict>>,
    current: &Verdicts,
    earlier: &Verdicts,
) -> bool {
    let mut is_changed = false;
    for change in current.changes_since(earlier) {
        if requesters.remove(change.key).is_some() {
            is_changed = true;
        }
        if let Some(verdict) = change.new
            && !verdict.request.dhcp_requests.is_empty()
        {
            requesters.insert(change.key.clone(), verdict.clone());
            is_changed = true;
        }
    }
    is_changed
}

/// The parameters of one lease. A change of any of them replaces its task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LeaseSpec {
    service: ObjectName,
    uid: String,
    family: IpVersion,
    /// The hostname that is sent to the DHCP server.
    hostname: String,
    /// The configured MAC address. `None` for a generated one.
    mac: Option<[u8; 6]>,
    interface: Arc<str>,
}

/// Maintains one lease until the sender of `removed` is dropped, then releases it.
async fn maintain_lease(
    spec: LeaseSpec,
    initial_address: Option<IpAddr>,
    writer: ServiceWriter,
    subject: Subject,
    mut removed: oneshot::Receiver<()>,
) {
    let mut route = writer.api.background_route("DHCP address allocation");
    // The UID distinguishes Services of the same name in other clusters on this LAN.
    let name = format!("{} {}", spec.service, spec.uid);
    let dhcp_client = DhcpClient::new(Some(&spec.interface), &name, &spec.hostname, spec.family, initial_address);
    let mut dhcp_client = dhcp_client.with_mac(spec.mac);
    let mut last_error = None;
    loop {
        // Set if the annotation could not be written. Otherwise the DHCP client decides when to continue.
        let mut retry_at = None;
        match dhcp_client.ensure_recorded_lease(|| recorded_address(&writer, &spec)).await {
            Ok(address) => match write_annotation(&mut route, &spec, Some(address)).await {
                Ok(is_changed) => {
                    last_error = None;
                    if is_changed {
                        report_assignment(&writer, &spec, &subject, address);
                    }
                }
                Err(error) => {
                    log_write_failure(&spec, address, &error);
                    retry_at = Some(route.back_off());
                }
            },
            Err(error) => {
                // Nodes announce the address for as long as it is in the annotation.
                if error.revokes_address() {
                    let _ = write_annotation(&mut route, &spec, None).await;
                }
                let text = format!("Failed to obtain or renew the DHCP lease: {error}");
                if last_error.as_ref() != Some(&text) {
                    writer.notice(Notice::warning(subject.clone(), NO_ADDRESS, text.clone()));
                    last_error = Some(text);
                }
            }
        }

        tokio::select! {
            () = sleep_until(retry_at.unwrap_or_else(|| now() + dhcp_client.next_attempt_in())) => {}
            _ = &mut removed => break,
        }
    }

    // If the Service still exists, it no longer requests DHCP.
    let _ = write_annotation(&mut route, &spec, None).await;
    sleep(RELEASE_DELAY).await;
    dhcp_client.release().await;
}

fn report_assignment(writer: &ServiceWriter, spec: &LeaseSpec, subject: &Subject, address: IpAddr) {
    tracing::info!(
        service = %spec.service,
        vip = %address,
        event = "dhcp_assigned",
        "assigned a DHCP address to the Service"
    );
    let text = format!("Assigned {address} from DHCP");
    writer.notice(Notice::normal(subject.clone(), "AddressAssigned", text));
}

/// Logs a failed write unless it was a conflict.
fn log_write_failure(spec: &LeaseSpec, address: IpAddr, error: &CallError) {
    if *error == CallError::Rejected(Rejection::Conflict) {
        return;
    }
    tracing::warn!(
        service = %spec.service,
        vip = %address,
        reason = %error,
        event = "dhcp_write_failed",
        "failed to record the DHCP address in the Service; retrying"
    );
}

/// The address in the Service's annotations, which another node may have written.
fn recorded_address(writer: &ServiceWriter, spec: &LeaseSpec) -> Option<IpAddr> {
    let desired = writer.desired.get();
    let verdict = desired.verdicts.get(&spec.service).filter(|verdict| verdict.request.uid == spec.uid)?;
    verdict.request.dhcp_requests.iter().find(|request| request.family == spec.family)?.preferred_address
}

/// Sets or removes the address annotation. Returns whether it changed.
async fn write_annotation(route: &mut Route, spec: &LeaseSpec, address: Option<IpAddr>) -> Result<bool, CallError> {
    let [v4, v6] = LEASED;
    let key = if spec.family.is_v6() { v6 } else { v4 };
    let text = address.map(|address| address.to_string());
    edit_service(route, REQUEST_TIMEOUT, &spec.service, &spec.uid, Part::Object, move |service| {
        let annotations = service.metadata.annotations.get_or_insert_default();
        let before = match &text {
            Some(text) => annotations.insert(key.to_owned(), text.clone()),
            None => annotations.remove(key),
        };
        before != text
    })
    .await
}
