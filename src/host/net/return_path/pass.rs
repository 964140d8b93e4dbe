//! Sends the changes of one synchronization to the kernel.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::rule::RuleMessage;

use super::slot::{Claim, Slot};
use crate::net::StepError;
use crate::net::netlink::Socket;
use crate::net::step::ignore_missing;
use vipcast_base::ip_version::IpVersion;

/// One pass over the routes, rules and sysctls. It continues after a failed change, and collects the errors.
pub(super) struct SyncPass<'a> {
    pub(super) socket: Socket,
    pub(super) errors: &'a mut Vec<StepError>,
    /// The slots that this process has claimed.
    pub(super) own_slots: BTreeSet<Slot>,
}

impl SyncPass<'_> {
    /// Keeps the error of a failed change, which does not end the pass. `step` describes the change.
    pub(super) fn record(&mut self, step: String, result: io::Result<()>) {
        if let Err(error) = result {
            self.errors.push(StepError::routing(step)(error));
        }
    }

    /// Adds a rule, and returns whether it exists afterwards. A rule that already exists is no error, because several
    /// processes may restore the same rule at once.
    pub(super) fn add_rule(&mut self, version: IpVersion, rule: RuleMessage) -> bool {
        match self.socket.create(RouteNetlinkMessage::NewRule(rule)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                self.errors.push(StepError::routing(format!("add an {version} policy rule"))(error));
                false
            }
            Ok(()) | Err(_) => true,
        }
    }

    /// Sends a removal, which also succeeds if the object is already gone.
    pub(super) fn remove(&mut self, step: String, message: RouteNetlinkMessage) {
        let result = ignore_missing(self.socket.execute(message));
        self.record(step, result);
    }

    /// Removes an object of `slot`, unless another running process has claimed that slot.
    pub(super) fn remove_unless_foreign(&mut self, slot: Slot, step: String, message: RouteNetlinkMessage) {
        // The claim is held during the removal, so that no other process starts to use the slot meanwhile.
        let claim = Claim::new(slot);
        if self.own_slots.contains(&slot) || claim.is_ok() {
            self.remove(step, message);
        }
    }
}
