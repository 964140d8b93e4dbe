//! Stores the edits of Services, and carries them to each node through its own watch.

use super::{Event, World};
use crate::churn::{Edit, Services};
use crate::process::{Input, ServiceEvent};
use crate::trace::Level;
use vipcast_base::time::Instant;

impl World {
    pub(crate) fn add_edit(&mut self, edit: Edit) {
        self.schedule(Instant::from_boot(edit.at), Event::Edit(edit.result));
    }

    pub(super) fn services(&self) -> &Services {
        self.service_versions.last().unwrap()
    }

    pub(super) fn store_services(&mut self, services: Services) {
        let version = self.service_versions.len();
        self.trace.write(Level::Events, self.now, format_args!("SERVICES {version}: {:?}", services.0));
        self.checker.note_edit(&services);
        self.service_versions.push(services);
        self.must_observe = true;
        for node in 0..self.nodes.len() {
            let arrival = self.now + self.api_delay(node);
            self.schedule(arrival, Event::ServiceWatch { node, version });
        }
    }

    pub(super) fn list_services(&mut self, node: usize) {
        self.deliver_services(node, self.service_versions.len() - 1, ServiceEvent::List);
    }

    /// Delivers the edits up to `version` in their order. It retries while the watch is stalled.
    pub(super) fn advance_service_watch(&mut self, node: usize, version: usize) {
        // A later list includes the edit.
        let Some(delivered) = self.nodes[node].service_version else { return };
        if !self.can_watch(node) {
            let retry_at = self.now + self.retry_delay();
            return self.schedule(retry_at, Event::ServiceWatch { node, version });
        }
        for next in delivered + 1..=version {
            self.deliver_services(node, next, ServiceEvent::Edit);
        }
    }

    fn deliver_services(&mut self, node: usize, version: usize, event: fn(Services) -> ServiceEvent) {
        let services = self.service_versions[version].clone();
        self.trace.write(Level::Details, self.now, format_args!("n{node} receives the Services {version}"));
        self.checker.note_delivery(self.now.since_boot(), node, Some(&services));
        self.nodes[node].service_version = Some(version);
        self.nodes[node].push(self.now, Input::Services(event(services)));
    }
}
