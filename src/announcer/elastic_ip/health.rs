//! Decides when failed requests make this node yield to another. Performs no I/O.
//!
//! Every node polls the API, so a failure that they share makes all of them degraded and moves nothing. A node that has
//! an address needs no API to keep it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipcast_base::message::Message;
use vipcast_base::provider::{AssignmentProgress, ProviderAccess, ProviderStatus, ProviderStatuses};
use vipcast_base::time::Instant;
use vipcast_base::vip::Vip;

/// The maximum interval between two polls.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(32);
/// How long a leader withholds a new failure of the API. By then every other node has polled, and shares it or not.
const LEADER_GRACE: Duration = POLL_INTERVAL.saturating_add(Duration::from_secs(5));
/// How many consecutive refusals are tolerated. The API may reject an address that has only just been unassigned.
const TOLERATED_REFUSALS: u32 = 2;

/// The state of an address for which this node holds the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holding {
    /// The assignment to this device was confirmed in the current term.
    Confirmed,
    Unconfirmed,
}

/// The addresses for which this node holds the lease.
pub(super) type Holdings = BTreeMap<Vip, Holding>;

/// The result of the latest round for one kind of address.
#[derive(Clone, Debug, Default)]
enum Access {
    #[default]
    Untested,
    Working,
    Failing {
        /// When a leader reports the failure. Other nodes do so at once.
        report_at: Instant,
        reason: Message,
    },
}

impl Access {
    fn record_failure(&mut self, now: Instant, reason: Message, holdings: &Holdings) {
        let report_at = match self {
            Self::Failing { report_at, .. } => *report_at,
            Self::Working if !holdings.is_empty() => now + LEADER_GRACE,
            // No node is healthy before its first success, so a failure at startup needs no grace.
            Self::Working | Self::Untested => now,
        };
        *self = Self::Failing { report_at, reason };
    }

    fn status(&self, now: Instant, holdings: &Holdings) -> ProviderAccess {
        if has_confirmed(holdings) {
            return ProviderAccess::Available;
        }
        match self {
            Self::Untested => ProviderAccess::Pending,
            Self::Failing { report_at, reason } if holdings.is_empty() || now >= *report_at => {
                ProviderAccess::Unavailable(reason.clone())
            }
            Self::Working | Self::Failing { .. } => ProviderAccess::Available,
        }
    }

    fn next_deadline(&self, now: Instant) -> Option<Instant> {
        match self {
            Self::Failing { report_at, .. } if now < *report_at => Some(*report_at),
            Self::Untested | Self::Working | Self::Failing { .. } => None,
        }
    }
}

fn has_confirmed(holdings: &Holdings) -> bool {
    holdings.values().any(|holding| *holding == Holding::Confirmed)
}

/// Consecutive failures to move one address to this device.
#[derive(Clone, Debug)]
struct Refusals {
    count: u32,
    last_reason: Message,
}

/// The failed requests that concern this node's health.
#[derive(Clone, Debug)]
pub(super) struct ProviderHealth {
    /// The addresses of the control plane. All others are those of Services.
    control_plane_vips: BTreeSet<Vip>,
    control_plane: Access,
    services: Access,
    refusals: BTreeMap<Vip, Refusals>,
}

impl ProviderHealth {
    pub(super) fn new(control_plane_vips: &[Vip]) -> Self {
        Self {
            control_plane_vips: control_plane_vips.iter().copied().collect(),
            control_plane: Access::Untested,
            services: Access::Untested,
            refusals: BTreeMap::new(),
        }
    }

    pub(super) fn is_control_plane(&self, vip: &Vip) -> bool {
        self.control_plane_vips.contains(vip)
    }

    /// Records a round that has failed as a whole.
    pub(super) fn record_failed_round(&mut self, now: Instant, reason: impl Into<Message>, holdings: &Holdings) {
        let reason = reason.into();
        let (control_plane, services) = self.split(holdings);
        self.control_plane.record_failure(now, reason.clone(), &control_plane);
        self.services.record_failure(now, reason, &services);
    }

    /// Records a completed round, with the errors of the addresses that it could not look up.
    pub(super) fn record_round(&mut self, now: Instant, lookup_errors: &BTreeMap<Vip, String>, holdings: &Holdings) {
        self.services = Access::Working;
        let errors: Vec<&String> = self.control_plane_vips.iter().filter_map(|vip| lookup_errors.get(vip)).collect();
        match errors.first() {
            Some(reason) if errors.len() == self.control_plane_vips.len() => {
                let (control_plane, _) = self.split(holdings);
                self.control_plane.record_failure(now, Message::plain(*reason), &control_plane);
            }
            Some(_) | None => self.control_plane = Access::Working,
        }
    }

    /// Records a failure to move an address to this device.
    pub(super) fn record_refusal(&mut self, vip: Vip, reason: impl Into<Message>) {
        let earlier = self.refusals.get(&vip).map_or(0, |refusals| refusals.count);
        self.refusals.insert(vip, Refusals { count: earlier.saturating_add(1), last_reason: reason.into() });
    }

    /// Forgets the refusals of the addresses that this node has got, or no longer needs.
    pub(super) fn forget_settled(&mut self, holdings: &Holdings) {
        self.refusals.retain(|vip, _| holdings.get(vip) == Some(&Holding::Unconfirmed));
    }

    pub(super) fn statuses(&self, now: Instant, holdings: &Holdings) -> ProviderStatuses {
        let (control_plane, services) = self.split(holdings);
        ProviderStatuses {
            control_plane: ProviderStatus {
                access: self.control_plane.status(now, &control_plane),
                assignments: self.progress(&control_plane),
            },
            services: ProviderStatus { access: self.services.status(now, &services), ..ProviderStatus::default() },
        }
    }

    /// When [`Self::statuses`] may next change without a new round.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        [&self.control_plane, &self.services].into_iter().filter_map(|access| access.next_deadline(now)).min()
    }

    fn progress(&self, holdings: &Holdings) -> AssignmentProgress {
        let refusals: Vec<&Refusals> = holdings.keys().filter_map(|vip| self.refusals.get(vip)).collect();
        let persistent = refusals.iter().find(|refusals| refusals.count > TOLERATED_REFUSALS);
        match (persistent, has_confirmed(holdings)) {
            (Some(refusals), true) => AssignmentProgress::SomeRefused(refusals.last_reason.clone()),
            (Some(refusals), false) => AssignmentProgress::AllRefused(refusals.last_reason.clone()),
            (None, true) if refusals.is_empty() => AssignmentProgress::Complete,
            (None, _) => AssignmentProgress::Incomplete,
        }
    }

    /// The holdings of the control plane, and those of Services.
    fn split(&self, holdings: &Holdings) -> (Holdings, Holdings) {
        holdings.iter().map(|(vip, holding)| (*vip, *holding)).partition(|(vip, _)| self.is_control_plane(vip))
    }
}

#[cfg(test)]
mod tests {
    use super::Holding::{Confirmed, Unconfirmed};
    use super::*;

    const FIRST: u8 = 1;
    const SECOND: u8 = 2;
    const SERVICE: u8 = 9;

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn holding(addresses: &[(u8, Holding)]) -> Holdings {
        addresses.iter().map(|(last, holding)| (vip(*last), *holding)).collect()
    }

    fn working() -> ProviderHealth {
        let mut health = ProviderHealth::new(&[vip(FIRST), vip(SECOND)]);
        health.record_round(at(0), &BTreeMap::new(), &Holdings::new());
        health
    }

    /// The access for the control plane, and for Services.
    fn access(health: &ProviderHealth, seconds: u64, holdings: &Holdings) -> [ProviderAccess; 2] {
        let statuses = health.statuses(at(seconds), holdings);
        [statuses.control_plane.access, statuses.services.access]
    }

    fn down() -> ProviderAccess {
        ProviderAccess::Unavailable("down".into())
    }

    #[test]
    fn a_node_that_never_reached_its_device_reports_that_at_once() {
        let leader = holding(&[(FIRST, Unconfirmed)]);
        let mut health = ProviderHealth::new(&[vip(FIRST)]);
        assert_eq!(access(&health, 0, &leader), [ProviderAccess::Pending, ProviderAccess::Pending]);
        health.record_failed_round(at(1), "down", &leader);
        assert_eq!(access(&health, 1, &leader), [down(), down()]);
        health.record_round(at(2), &BTreeMap::new(), &leader);
        assert_eq!(access(&health, 2, &leader), [ProviderAccess::Available, ProviderAccess::Available]);
    }

    #[test]
    fn a_leader_reports_an_outage_only_after_the_followers_have_polled() {
        let leader = holding(&[(FIRST, Unconfirmed)]);
        let mut health = working();
        health.record_failed_round(at(10), "down", &leader);
        health.record_failed_round(at(41), "down", &leader);
        assert_eq!(health.next_deadline(at(41)), Some(at(47)));
        assert_eq!(access(&health, 46, &leader), [ProviderAccess::Available, down()]);
        assert_eq!(access(&health, 47, &leader), [down(), down()]);

        // A follower reports it at once, and a lease does not make it healthy.
        let mut health = working();
        health.record_failed_round(at(10), "down", &Holdings::new());
        assert_eq!(access(&health, 10, &Holdings::new()), [down(), down()]);
        assert_eq!(access(&health, 11, &leader), [down(), down()]);
    }

    #[test]
    fn a_node_keeps_the_addresses_that_it_has_during_an_outage() {
        let mut health = working();
        health.record_failed_round(at(10), "down", &Holdings::new());
        let leader = holding(&[(FIRST, Confirmed), (SECOND, Unconfirmed)]);
        assert_eq!(access(&health, 999, &leader), [ProviderAccess::Available, down()]);
        assert_eq!(access(&health, 999, &holding(&[(SERVICE, Confirmed)])), [down(), ProviderAccess::Available]);
    }

    #[test]
    fn missing_reservations_count_only_if_the_control_plane_has_none() {
        let after_round = |unreserved: &[u8]| {
            let mut health = working();
            let errors = unreserved.iter().map(|last| (vip(*last), "down".to_owned())).collect();
            health.record_round(at(1), &errors, &Holdings::new());
            access(&health, 1, &Holdings::new())
        };
        assert_eq!(after_round(&[FIRST, SERVICE]), [ProviderAccess::Available, ProviderAccess::Available]);
        assert_eq!(after_round(&[FIRST, SECOND]), [down(), ProviderAccess::Available]);
    }

    #[test]
    fn only_repeated_refusals_of_a_control_plane_address_count() {
        let none = holding(&[(FIRST, Unconfirmed), (SECOND, Unconfirmed), (SERVICE, Unconfirmed)]);
        let one = holding(&[(FIRST, Unconfirmed), (SECOND, Confirmed), (SERVICE, Unconfirmed)]);
        let both = holding(&[(FIRST, Confirmed), (SECOND, Confirmed), (SERVICE, Unconfirmed)]);
        let progress = |health: &ProviderHealth, holdings| health.statuses(at(1), holdings).control_plane.assignments;

        let mut health = working();
        for _ in 0..=TOLERATED_REFUSALS {
            assert_eq!(progress(&health, &none), AssignmentProgress::Incomplete);
            health.record_refusal(vip(FIRST), "no");
            health.record_refusal(vip(SERVICE), "no");
        }
        assert_eq!(progress(&health, &none), AssignmentProgress::AllRefused("no".into()));
        assert_eq!(progress(&health, &one), AssignmentProgress::SomeRefused("no".into()));
        assert_eq!(health.statuses(at(1), &none).services, ProviderStatus::default());

        health.forget_settled(&both);
        assert_eq!(progress(&health, &both), AssignmentProgress::Complete);
    }
}
