//! Injects and heals the faults. Most of them act only through `Network`; the others also change a node or the API.

use super::World;
use crate::simulation::api::{LeaseName, Purpose};
use crate::simulation::fault::{DeletedLease, Fault, FaultKind};
use crate::simulation::trace::Level;

impl World {
    pub(super) fn inject(&mut self, fault: Fault) {
        self.trace.write(Level::Events, self.now, format_args!("FAULT {:?}", fault.kind));
        self.network.faults.push(fault);
        self.checker.add_fault(fault);
        self.must_observe = true;
        match fault.kind {
            FaultKind::Kill(node) => self.stop(node),
            FaultKind::PowerLoss(node) => {
                self.stop(node);
                self.nodes[node].host.addresses.clear();
                self.nodes[node].boots += 1;
            }
            FaultKind::CarrierLoss(node) => self.update_carrier(node),
            FaultKind::ApiRestart { .. } => self.restart_all_watches(),
            FaultKind::RouterRestart { .. } => self.close_all_sessions(),
            FaultKind::Deletion(lease) => self.delete(match lease {
                DeletedLease::ControlPlane => LeaseName::Election(Purpose::ControlPlane),
                DeletedLease::Services => LeaseName::Election(Purpose::Services),
                DeletedLease::Plan => LeaseName::Plan,
                DeletedLease::Member(node) => LeaseName::Member(node),
                DeletedLease::Candidate(node) => LeaseName::Candidate(Purpose::ControlPlane, node),
            }),
            // The other faults act through `Network`.
            _ => {}
        }
    }

    pub(super) fn heal(&mut self, fault: Fault) {
        self.trace.write(Level::Events, self.now, format_args!("HEALED {:?}", fault.kind));
        self.network.faults.retain(|other| *other != fault);
        self.must_observe = true;
        match fault.kind {
            FaultKind::Kill(node) | FaultKind::PowerLoss(node) => {
                let is_still_down =
                    self.network.has(FaultKind::Kill(node)) || self.network.has(FaultKind::PowerLoss(node));
                if !is_still_down {
                    self.start(node);
                }
            }
            FaultKind::CarrierLoss(node) => self.update_carrier(node),
            // The other faults have left nothing to undo.
            _ => {}
        }
    }

    fn update_carrier(&mut self, node: usize) {
        self.nodes[node].host.has_carrier = !self.network.has(FaultKind::CarrierLoss(node));
        self.notify_of_kernel_change(node);
    }

    fn close_all_sessions(&mut self) {
        for index in 0..self.nodes.len() {
            let node = &mut self.nodes[index];
            node.host.session.received.clear();
            if node.process.is_some() {
                node.host.session.close(Some(self.now));
            }
            self.notify_of_kernel_change(index);
        }
    }
}
