//! Each node's watch on the Lease. It starts with a list, and delivers changes in order, but late or not at all.

use vipcast::election::elector::Input;
use vipcast::election::record::{INSTANCE, OFFER, Record, Version};

use crate::Defect;
use crate::clock::Ms;
use crate::event::Event;
use crate::scenario::NODES;
use crate::world::World;

/// The longest lag of a watch without a fault.
const MAX_NORMAL_LAG: Ms = 10;
/// The longest time that a list takes.
const MAX_LIST_LATENCY: Ms = 50;

impl World {
    /// Sends the current Lease to every watch, in order and with each node's lag.
    pub(crate) fn notify_watches(&mut self) {
        self.update_holder();
        for node in 0..NODES {
            if self.now < self.nodes[node].watches_stalled_until {
                continue;
            }
            let host = &mut self.nodes[node];
            let max_lag = if self.now < host.watch_lags_until { host.max_lag } else { MAX_NORMAL_LAG };
            let lag = host.random.below(max_lag);
            let version = self.api.version();
            let record = self.api.object.clone();
            self.send_watch_event(node, lag, version, record);
        }
    }

    /// Passes a watch event to the checker and to the elector.
    pub(crate) fn receive_watch_event(
        &mut self,
        node: usize,
        incarnation: u32,
        version: Version,
        record: Option<Record>,
    ) {
        let record = record.map(|record| self.apply_offer_defect(record));
        if self.nodes[node].incarnation == incarnation {
            self.entitle_standby(node, record.as_ref());
        }
        self.call_elector(node, incarnation, |elector, at| elector.handle(at, Input::Seen { version, record }));
    }

    /// The record that an elector receives. With [`Defect::StaleOffer`], any offer in it is current.
    pub(crate) fn apply_offer_defect(&self, record: Record) -> Record {
        if self.defect == Some(Defect::StaleOffer) { as_if_offered(record) } else { record }
    }

    /// Delivers the list with which a watch begins. It has the object's own version.
    pub(crate) fn list_lease(&mut self, node: usize) {
        if self.scenario.uses_members {
            self.list_from_members(node);
            return;
        }
        let record = self.api.object.clone();
        let version = record.as_ref().map_or_else(|| self.api.version(), |record| record.version.clone());
        let lag = self.nodes[node].random.below(MAX_LIST_LATENCY);
        self.send_watch_event(node, lag, version, record);
    }

    /// Schedules an event after `lag`, but not before the previous one.
    fn send_watch_event(&mut self, node: usize, lag: Ms, version: Version, record: Option<Record>) {
        let host = &mut self.nodes[node];
        if host.has_any_process() {
            host.last_watch_event_at = host.last_watch_event_at.max(self.now + lag);
            let at = host.last_watch_event_at;
            let incarnation = host.incarnation;
            self.schedule_at(at, Event::Watch { node, incarnation, version, record: record.map(Box::new) });
        }
    }
}

/// Injects [`Defect::StaleOffer`]: rewrites an old offer as if the holder had made it in this record.
#[must_use]
pub fn as_if_offered(mut record: Record) -> Record {
    let Some(offer) = record.annotations.get(OFFER) else { return record };
    // An offer is the term, the renewal time and the successor's instance, separated by spaces.
    let to = offer.rsplit(' ').next().unwrap_or_default();
    let Some(term) = record.term() else { return record };
    let Some(renewed) = record.spec.renew_time else { return record };
    let Some(holder) = record.spec.holder() else { return record };
    let offer = format!("{term} {} {to}", renewed.0);

    // An offer counts only in a record that vipcast wrote.
    if !record.is_of_vipcast() {
        let instance = format!("{holder}/stale");
        record.annotations.insert(INSTANCE.to_owned(), instance);
    }
    record.annotations.insert(OFFER.to_owned(), offer);
    record
}
