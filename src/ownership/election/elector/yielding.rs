//! An unhealthy leader without a known vipcast successor (among kube-vip nodes, or without permission for candidate
//! Leases) withdraws and releases the lease. It runs again when it recovers, or if no other node takes over.

use std::time::Duration;

use super::types::{Event, Holding, Loss, Moment};
use super::{DWELL, Elector, Leaving, View};
use crate::base::time::Instant;
use crate::base::vip::Fitness;

/// How long to wait for withdrawal and unbinding before releasing the lease anyway.
const SILENCE: Duration = Duration::from_secs(1);

impl Elector {
    /// Records that all VIPs are withdrawn and unbound.
    pub fn silent(&mut self, at: Moment) {
        self.expire(at.now);
        if let View::Ours(Holding { gives_way: Some(by), .. }) = &mut self.view {
            *by = at.now.min(*by);
        }
        self.plan(at);
    }

    /// When [`Self::give_way`] ends our entitlement. An outage of the lease store silences the other candidates too, so
    /// they get the dwell time to reappear.
    pub(super) fn give_way_at(&self) -> Option<Instant> {
        let View::Ours(held) = &self.view else { return None };
        let is_in_the_way = self.others.are_unknown && self.others.fit.is_empty() && self.fitness == Fitness::Unfit;
        let stands = self.live && self.leaving == Leaving::No && held.offer.is_none() && !held.is_last_resort;
        (is_in_the_way && stands).then_some(held.unbroken_since + DWELL)
    }

    /// Steps down if this node must yield. The lease is released after the VIPs are withdrawn.
    pub(super) fn give_way(&mut self, now: Instant) {
        if self.give_way_at().is_none_or(|at| now < at) {
            return;
        }
        self.end(Loss::GivesWay);
        if let View::Ours(held) = &mut self.view {
            held.gives_way = Some(now + SILENCE);
        }
    }

    /// Records a release after which this node remains a candidate.
    pub(super) fn gave_way(&mut self) {
        self.last_holder = None;
        self.report(Event::GaveWay);
    }
}
