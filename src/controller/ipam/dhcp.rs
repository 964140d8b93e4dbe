//! Leases Service addresses by DHCP and records them in annotations. The node that allocates Service addresses
//! maintains the leases. Without such a node, all nodes maintain them under the same client identity.
//!
//! This file starts and stops one [`lease`] task for each Service and IP family.

mod lease;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use self::lease::{LeaseSpec, maintain_lease};
use crate::base::keyed::Map;
use crate::base::vip::{Interface, Nodes, ObjectName};
use crate::controller::writer::ServiceWriter;
use crate::controller::{DhcpRequest, ServiceVerdict};
use crate::integrations::kube::events::Subject;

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
            if without_task.keys().any(|other| other.uid == spec.uid && other.is_v6 == spec.is_v6) {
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
            is_v6: request.is_v6,
            hostname: request.hostname.clone(),
            mac: request.mac,
            interface,
        }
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
