//! Checks that a node advertises only while it is entitled to, and that no two nodes serve the VIP at once.
//!
//! A leader's entitlement follows from its stored writes (see `lease_writes`), and that of a standby from the records
//! that have reached it.

use vipcast::election::record::Record;

use crate::checker::{Invariant, MAX_WATCH_LAG, ProcessId, WITHDRAWAL_TOLERANCE};
use crate::clock::{Ms, millis};
use crate::lan::ArpState;
use crate::node::Announcement;
use crate::scenario::{KUBE_VIP, NODES, node_name};
use crate::world::World;

/// How long a resumed process needs to run each of its tasks once.
const RESUME_TIME: Ms = 50;

impl World {
    /// Checks that a node that advertises a route is entitled to.
    pub(crate) fn check_advertisement(&mut self, node: usize, announcement: Announcement) {
        let host = &self.nodes[node];
        let now = host.clock.now(self.now);
        let term = announcement.term;
        if announcement.standby {
            if host.standby_until.is_none_or(|until| now >= until) {
                self.report_violation(
                    Invariant::AdvertisedOnlyIfEntitled,
                    format!("node-{node} advertises a standby route without an entitlement"),
                );
            }
            return;
        }
        if host.entitlement.is_none_or(|entitlement| now >= entitlement.until) {
            self.report_violation(
                Invariant::AdvertisedOnlyIfEntitled,
                format!("node-{node} advertises in term {term} without an entitlement"),
            );
        }
    }

    /// Applies a record that has reached a node. A new record of another holder entitles it to a standby route.
    pub(crate) fn entitle_standby(&mut self, node: usize, record: Option<&Record>) {
        if !self.scenario.has_standby || !self.nodes[node].has_any_process() {
            return;
        }

        let lease = &self.scenario.lease;
        let host = &mut self.nodes[node];
        let record_of_other_holder = record.filter(|record| is_held_by_other(record, node));
        let Some(record) = record_of_other_holder else {
            host.seen_record = None;
            return;
        };

        // Only a renewal changes the spec, so an equal one is the same record again.
        let first_seen = match host.seen_record.take() {
            Some((spec, first_seen)) if spec == record.spec => first_seen,
            Some(_) | None => self.now,
        };
        host.seen_record = Some((record.spec.clone(), first_seen));

        // The same record must not prolong the standby route forever. It counts again only soon after its first
        // arrival, because the elector may need a read to confirm a watch event. There is no such limit after an object
        // fault, or while responses may be late or lost.
        let is_undisturbed = self.checker.object_fault_at.is_none() && self.now >= host.api.degraded_until;
        let confirmed_by = first_seen + MAX_WATCH_LAG + millis(lease.retry_period) * 2;
        if is_undisturbed && self.now > confirmed_by {
            return;
        }

        // The standby route must last until the lease has expired and a successor has claimed it.
        let duration = record.spec.duration().unwrap_or_default().max(lease.duration) + lease.retry_period;
        let until = host.clock.now(self.now) + duration;
        host.standby_until = Some(until);
        self.schedule_check_after(node, until + WITHDRAWAL_TOLERANCE);
    }

    /// Checks that every process that can run has withdrawn its expired routes.
    pub(crate) fn check_deadlines(&mut self) {
        for node in 0..NODES {
            let host = &self.nodes[node];
            let now = host.clock.now(self.now);
            // A frozen process cannot withdraw anything. A hung one can, through its watchdog.
            if self.now < host.frozen_until + RESUME_TIME {
                continue;
            }

            let has_entitlement_ended =
                host.entitlement.is_none_or(|entitlement| now >= entitlement.until + WITHDRAWAL_TOLERANCE);
            let has_standby_ended = host.standby_until.is_none_or(|until| now >= until + WITHDRAWAL_TOLERANCE);
            let leads_too_long = host.advertises_as_leader() && has_entitlement_ended;
            let stands_by_too_long = host.advertises_standby() && has_standby_ended;

            if leads_too_long {
                self.report_violation(
                    Invariant::WithdrawnByDeadline,
                    format!("node-{node} still advertises after its entitlement expired"),
                );
            }
            if stands_by_too_long {
                self.report_violation(
                    Invariant::WithdrawnByDeadline,
                    format!("node-{node} advertises a standby route after its deadline"),
                );
            }
        }
    }

    /// Whether the process cannot keep its deadline: it is frozen, or its clock has stopped since its last renewal.
    pub(crate) fn cannot_keep_deadline(&self, node: usize) -> bool {
        let host = &self.nodes[node];
        self.now < host.frozen_until + RESUME_TIME
            || host.entitlement.is_some_and(|entitlement| !host.clock.has_run_since(entitlement.sent))
    }

    /// Checks that at most one node advertises as leader, apart from those that the design excuses.
    pub(crate) fn check_single_advertiser(&mut self) {
        // This runs after every event, so the list is allocated only for a violation.
        let vipcast_nodes = (0..NODES).filter(|&node| self.counts_as_advertiser(node));
        let count = vipcast_nodes.clone().count() + usize::from(self.kube_vip.is_advertising);
        if count <= 1 || self.is_after_object_fault() {
            return;
        }

        let mut advertisers: Vec<usize> = vipcast_nodes.collect();
        if self.kube_vip.is_advertising {
            advertisers.push(KUBE_VIP);
        }
        self.report_violation(Invariant::SingleAdvertiser, format!("several nodes advertise: {advertisers:?}"));
    }

    /// A handover overlaps by design, and a suspended process cannot withdraw in time, so both are excused.
    fn counts_as_advertiser(&self, node: usize) -> bool {
        self.nodes[node].advertises_as_leader() && !self.cannot_keep_deadline(node) && !self.has_handed_over(node)
    }

    /// Checks that at most one kernel has the address in ARP mode, whether or not its process runs.
    pub(crate) fn check_single_binding(&mut self) {
        let owners: Vec<usize> = (0..NODES).filter(|&node| self.counts_as_owner(node)).collect();
        if owners.len() > 1 && !self.is_after_object_fault() {
            self.report_violation(Invariant::SingleBinding, format!("dual ownership: {owners:?}"));
        }
    }

    /// A handover overlaps by design, and a stopped clock delays the address's expiry, so both are excused.
    fn counts_as_owner(&self, node: usize) -> bool {
        let ArpState { bound_by, entitled_at, .. } = self.nodes[node].arp;
        let has_handed_over = self.checker.former_holders.contains(&ProcessId { node, incarnation: bound_by });
        self.has_address(node) && !has_handed_over && self.nodes[node].clock.has_run_since(entitled_at)
    }

    /// Whether the record shows that this process has handed the lease over.
    pub(crate) fn has_handed_over(&self, node: usize) -> bool {
        self.checker.former_holders.contains(&ProcessId { node, incarnation: self.nodes[node].incarnation })
    }
}

fn is_held_by_other(record: &Record, node: usize) -> bool {
    record.spec.holder().is_some_and(|holder| holder != node_name(node))
}
