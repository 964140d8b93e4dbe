//! Injects and heals the faults. Most of them act only through `Network`; the others also change a node or the API.

use std::rc::Rc;

use super::World;
use crate::api::{Content, LeaseName, Purpose, Request};
use crate::fault::{DeletedLease, Fault, FaultKind};
use crate::process::Input;
use crate::scenario::ApiModel;
use crate::trace::Level;
use vipcast_base::time::Instant;

const CONTROL_PLANE_LEASE: LeaseName = LeaseName::Election(Purpose::ControlPlane);
const WALL_STEP_MICROS: i64 = 20_000_000;

impl World {
    pub(crate) fn inject(&mut self, fault: Fault) {
        self.trace.write(Level::Events, self.now, format_args!("FAULT {:?}", fault.kind));
        self.network.faults.push(fault);
        self.checker.add_fault(fault);
        self.wake_all();
        match fault.kind {
            FaultKind::Kill(node) => self.stop(node),
            FaultKind::PowerLoss(node) => {
                self.stop(node);
                self.nodes[node].host.addresses.clear();
                self.nodes[node].boots += 1;
            }
            FaultKind::CarrierLoss(node) => self.update_carrier(node),
            FaultKind::Suspend(node) => self.nodes[node].host.clock.stop(self.now, Instant::from_boot(fault.end())),
            FaultKind::WallClockStep(node) => self.nodes[node].host.clock.wall_offset_micros -= WALL_STEP_MICROS,
            FaultKind::Shutdown(node) => self.nodes[node].push(self.now, Input::Terminate),
            FaultKind::Drain(node) | FaultKind::SecondSessionLoss(node) => self.notify_of_kernel_change(node),
            FaultKind::BindFailure(node) => {
                self.nodes[node].host.addresses.clear();
                self.notify_of_kernel_change(node);
            }
            // The node's watches end with their server, and resume at another one after a consistent read.
            FaultKind::LocalApiRestart(node) if self.topology.api_model == ApiModel::PerServer => {
                let duration = self.network.api_latency();
                self.add_fault(Fault { kind: FaultKind::WatchStall(node), start: fault.start, duration });
            }
            FaultKind::Annotation => self.annotate(),
            FaultKind::Restore => self.backup = self.store.get(CONTROL_PLANE_LEASE),
            FaultKind::ApiRestart { .. } => self.restart_all_watches(),
            FaultKind::SessionLoss(node) => self.close_sessions(|index| index == node),
            FaultKind::RouterRestart { .. } => self.close_sessions(|_| true),
            FaultKind::GracefulRestart { node, .. } => self.begin_graceful_restart(node),
            FaultKind::Deletion(lease) => self.delete(match lease {
                DeletedLease::ControlPlane => CONTROL_PLANE_LEASE,
                DeletedLease::Services => LeaseName::Election(Purpose::Services),
                DeletedLease::Plan => LeaseName::Plan,
                DeletedLease::Member(node) => LeaseName::Member(node),
                DeletedLease::Candidate(node) => LeaseName::Candidate(Purpose::ControlPlane, node),
            }),
            // The other faults act through `Network`.
            _ => {}
        }
    }

    pub(crate) fn heal(&mut self, fault: Fault) {
        self.trace.write(Level::Events, self.now, format_args!("HEALED {:?}", fault.kind));
        self.network.faults.retain(|other| *other != fault);
        self.wake_all();
        match fault.kind {
            FaultKind::Kill(node) | FaultKind::PowerLoss(node) | FaultKind::Shutdown(node) => self.start(node),
            FaultKind::WallClockStep(node) => self.nodes[node].host.clock.wall_offset_micros += WALL_STEP_MICROS,
            FaultKind::Drain(node) | FaultKind::SecondSessionLoss(node) => self.notify_of_kernel_change(node),
            FaultKind::Restore => {
                if let Some(lease) = self.backup.take() {
                    self.store.restore(lease);
                    self.restart_all_watches();
                }
            }
            FaultKind::CarrierLoss(node) => self.update_carrier(node),
            FaultKind::GracefulRestart { node, sends_end_of_rib, .. } => {
                self.frozen_hops.fill(None);
                if sends_end_of_rib {
                    self.send_end_of_rib(node);
                }
            }
            // The other faults have left nothing to undo.
            _ => {}
        }
    }

    /// The fault of this kind that is in force.
    #[cfg(test)]
    pub(crate) fn fault_of(&self, kind: FaultKind) -> Fault {
        *self.network.faults.iter().find(|fault| fault.kind == kind).unwrap()
    }

    fn wake_all(&mut self) {
        self.must_observe = true;
        for node in &mut self.nodes {
            node.wake_at = Some(self.now);
        }
    }

    fn annotate(&mut self) {
        let Some(lease) = self.store.get(CONTROL_PLANE_LEASE) else { return };
        let Content::Election(record) = &*lease.content else { panic!("{lease:?} is no election Lease") };
        let mut record = record.clone();
        record.annotations.insert("example.com/note".to_owned(), lease.version.0.clone());
        let content = Rc::new(Content::Election(record));
        self.store.execute(Request::Put { name: lease.name, version: Some(lease.version), content }).unwrap();
        self.notify_watches(lease.name.selector());
    }

    fn update_carrier(&mut self, node: usize) {
        self.nodes[node].host.has_carrier = !self.network.has(FaultKind::CarrierLoss(node));
        self.notify_of_kernel_change(node);
    }

    fn begin_graceful_restart(&mut self, node: usize) {
        let topology = self.topology;
        for address in 0..topology.addresses() {
            self.frozen_hops[address] = self.local_hop(node, address);
        }
        self.close_sessions(|index| topology.shares_router(node, index));
    }

    fn send_end_of_rib(&mut self, node: usize) {
        for index in 0..self.nodes.len() {
            if self.topology.shares_router(node, index) {
                self.nodes[index].host.session.is_deferring = false;
                self.notify_of_kernel_change(index);
            }
        }
    }

    fn close_sessions(&mut self, is_affected: impl Fn(usize) -> bool) {
        for index in (0..self.nodes.len()).filter(|index| is_affected(*index)) {
            self.nodes[index].host.session.reset(self.now);
            self.notify_of_kernel_change(index);
        }
    }
}
