//! The documented limits and exceptions for one address. Those for a round assume the default lease.

use std::time::Duration;

use super::Exception;
use crate::fault::{DeletedLease, Fault, FaultKind};
use crate::scenario::{CONTROL_PLANE, Fabric, LeaseStore, Protocol, Schedule, Topology};

/// The share of the lease duration for which a renewal entitles a leader.
const MAX_ENTITLEMENT: f64 = 0.95;
/// The true seconds that a second takes on the fastest clock and on the slowest.
const FAST_SECOND: f64 = 0.99;
const SLOW_SECOND: f64 = 1.0102;
/// After three takeovers within 45 s, a leader stays for 10 s. Nodes measure both late and on drifting clocks.
const FLAP_WINDOW: Duration = Duration::from_secs(40);
const MIN_DWELL: Duration = Duration::from_millis(9800);
/// A node reports failing binds after this time, and retries them once per retry period.
const BIND_GRACE: Duration = Duration::from_secs(2);

/// docs/concepts/failover.md: a shorter pause or loss of frames justifies no move.
const MIN_PATH_FAULT: Duration = Duration::from_millis(300);
/// docs/design/testing.md: a shorter API partition justifies no move.
const MIN_API_PARTITION: Duration = Duration::from_millis(1400);

/// How long a node may announce an address after its Service has gone. The unbind can wait for a conflict probe.
const WITHDRAWAL_TIME: Duration = Duration::from_millis(100);

// How long two nodes may respond for one address.
/// With BGP, from the successor's confirmation.
const ROUTE_OVERLAP: Duration = Duration::from_millis(1500);
/// The API requests that a handover of routes may take in addition.
const HANDOVER_REQUESTS: u32 = 4;
const ARP_OVERLAP: Duration = Duration::from_millis(300);
/// After several faults, or if the old owner's process was stopped and so cannot yield.
const LENIENT_ARP_OVERLAP: Duration = Duration::from_millis(1300);

// How long an address may be unserved.
const EARLY_TAKEOVER: Duration = Duration::from_millis(700);
const INBOUND_LOSS_FAILOVER: Duration = Duration::from_millis(1100);
/// From the return of the carrier, for an owner in holdover.
const FLAP_RECOVERY: Duration = Duration::from_millis(100);
/// A longer loss of carrier is no flap.
const MAX_FLAP: Duration = Duration::from_millis(300);
/// The API requests that a failover may take in addition, after one fault and after several.
const ONE_FAULT_REQUESTS: u32 = 8;
const SEVERAL_FAULTS_REQUESTS: u32 = 12;

/// When an outage or an overlap must have ended.
#[derive(Clone, Copy)]
pub(super) enum Deadline {
    Strict(Duration),
    /// An exception moves it from `regular` to `extended`.
    Extended {
        regular: Duration,
        extended: Duration,
        exception: Exception,
    },
}

impl Deadline {
    /// The deadline that has passed at `now`, and the exception that allows for it.
    pub(super) fn missed_at(self, now: Duration) -> Option<(Duration, Option<Exception>)> {
        match self {
            Self::Strict(at) | Self::Extended { extended: at, .. } if now > at => Some((at, None)),
            Self::Extended { regular, exception, .. } if now > regular => Some((regular, Some(exception))),
            Self::Strict(_) | Self::Extended { .. } => None,
        }
    }
}

/// Derives the deadlines and the permitted moves of one address from the faults so far.
pub(super) struct Rules<'a> {
    pub(super) topology: &'a Topology,
    /// The faults that have begun.
    pub(super) faults: &'a [Fault],
    pub(super) address: usize,
}

impl Rules<'_> {
    fn is_control_plane(&self) -> bool {
        self.address == CONTROL_PLANE
    }

    fn is_arp(&self) -> bool {
        self.topology.protocol == Protocol::Arp
    }

    const fn lease_duration(&self) -> Duration {
        self.topology.timers.lease_duration()
    }

    const fn retry_period(&self) -> Duration {
        self.topology.timers.retry_period()
    }

    /// The true time after which a record can have expired.
    pub(super) fn shortest_lease(&self) -> Duration {
        self.lease_duration().mul_f64(FAST_SECOND)
    }

    /// Whether the checker gets the writes and reads of the address's Lease.
    fn is_lease_known(&self) -> bool {
        self.is_control_plane() && self.topology.store != LeaseStore::Members
    }

    /// The longest round-trip time of an API request so far.
    fn api_latency(&self) -> Duration {
        let latency = |fault: &Fault| match fault.kind {
            FaultKind::SlowApi { latency } => latency,
            _ => Duration::ZERO,
        };
        self.faults.iter().map(latency).fold(self.topology.api_latency, Duration::max)
    }

    /// When the last of the relevant faults ends. Zero if there is none.
    fn last_fault_end(&self, is_relevant: impl Fn(FaultKind) -> bool) -> Duration {
        self.faults.iter().filter(|fault| is_relevant(fault.kind)).map(Fault::end).max().unwrap_or_default()
    }

    /// Whether the fault keeps some node from the API.
    fn blocks_api(&self, kind: FaultKind) -> bool {
        let breaks_link = kind.broken_link().is_some() || kind == FaultKind::AllLinksDead;
        let is_partition = matches!(kind, FaultKind::ApiPartition(_));
        kind.is_api_outage() || is_partition || (breaks_link && self.topology.is_api_in_band)
    }

    /// Whether the fault deletes or restores a Lease that records the address's owner.
    fn loses_record(&self, kind: FaultKind) -> bool {
        match kind {
            FaultKind::Deletion(DeletedLease::ControlPlane) | FaultKind::Restore => {
                self.is_control_plane() && self.topology.store != LeaseStore::Members
            }
            FaultKind::Deletion(DeletedLease::Plan) => !self.is_control_plane(),
            _ => false,
        }
    }

    /// Whether the last term and the set of stale routes may be lost. Members lose them if one restarts, and
    /// forms a majority with one that has missed a write.
    pub(super) fn may_have_lost_record(&self, now: Duration) -> bool {
        let is_member_storm = self.topology.store == LeaseStore::Members && self.topology.schedule == Schedule::Storm;
        self.faults.iter().any(|fault| {
            let is_restart =
                matches!(fault.kind, FaultKind::Kill(_) | FaultKind::PowerLoss(_) | FaultKind::Shutdown(_));
            let is_lost = if self.topology.store == LeaseStore::Members {
                is_member_storm && is_restart
            } else {
                self.loses_record(fault.kind) && now >= fault.end()
            };
            is_lost && now < self.repaired_at(fault)
        })
    }

    /// When a new record must have replaced a lost one. The nodes take a lease duration and a retry period to notice
    /// the loss, and as long to elect a holder. A further fault in that time can delay both, or leave a stale route.
    fn repaired_at(&self, loss: &Fault) -> Duration {
        let repair_time = (self.lease_duration() + self.retry_period()) * 2;
        let mut calm_from = loss.end();
        for fault in self.faults {
            if fault.start < calm_from + repair_time {
                calm_from = calm_from.max(fault.end());
            }
        }
        calm_from + repair_time
    }

    /// Whether the node may still rely on a deadline from before its clock stopped.
    pub(super) fn has_outdated_clock(&self, now: Duration, node: usize) -> bool {
        let mut suspensions = self.faults.iter().filter(|fault| fault.kind == FaultKind::Suspend(node));
        suspensions.any(|fault| now < fault.end() + self.lease_duration())
    }

    /// The exception under which the terms and routes of `holders` may rest on outdated state.
    pub(super) fn outdated_state(&self, now: Duration, holders: &[usize]) -> Option<Exception> {
        if holders.iter().any(|node| self.has_outdated_clock(now, *node)) {
            return Some(Exception::StoppedClock);
        }
        self.may_have_lost_record(now).then_some(Exception::LostRecord)
    }

    /// Whether a coordinator has just resumed with a stopped clock, and has stored a plan from its outdated set of
    /// stale routes. `plan_writes` has the time of each node's last plan.
    pub(super) fn may_have_outdated_fence(&self, now: Duration, plan_writes: &[Duration]) -> bool {
        let is_outdated_coordinator = |fault: &Fault| match fault.kind {
            FaultKind::Suspend(node) => plan_writes[node] >= fault.end() && self.has_outdated_clock(now, node),
            _ => false,
        };
        !self.is_control_plane() && self.faults.iter().any(is_outdated_coordinator)
    }

    /// Whether a leader must have stopped, if it sent its last stored write at `renewed`.
    pub(super) fn has_expired(&self, now: Duration, renewed: Duration) -> bool {
        let entitlement = self.lease_duration().mul_f64(MAX_ENTITLEMENT * SLOW_SECOND);
        self.is_lease_known() && now > renewed + entitlement
    }

    /// Whether a standby must have withdrawn, if the last new record reached it at `seen`.
    pub(super) fn has_standby_expired(&self, now: Duration, node: usize, seen: Duration) -> bool {
        let lifetime = (self.lease_duration() + self.retry_period()).mul_f64(SLOW_SECOND);
        self.is_lease_known() && now > self.read_at(node, seen) + lifetime
    }

    /// When a node must have stopped announcing, if the deletion of the Service reached it at `delivered`.
    pub(super) fn withdrawal_deadline(&self, node: usize, delivered: Duration) -> Duration {
        self.read_at(node, delivered) + WITHDRAWAL_TIME
    }

    /// A process that is stuck reads what was delivered when it resumes.
    fn read_at(&self, node: usize, delivered: Duration) -> Duration {
        let stops = [FaultKind::Pause(node), FaultKind::Suspend(node), FaultKind::Hang(node)];
        delivered.max(self.last_fault_end(|kind| stops.contains(&kind)))
    }

    pub(super) fn is_within_dwell_time(&self, now: Duration, takeovers: &[Duration]) -> bool {
        let [.., first, _, last] = *takeovers else { return false };
        self.topology.schedule == Schedule::Flapping && last - first < FLAP_WINDOW && now - last < MIN_DWELL
    }

    /// The exception under which all of `holders` may rely on a lease.
    pub(super) fn second_holder(&self, now: Duration, holders: &[usize]) -> Option<Exception> {
        if holders.iter().filter(|node| !self.has_outdated_clock(now, **node)).count() <= 1 {
            return Some(Exception::StoppedClock);
        }

        // A leader notices within a renew deadline, two retry periods and the watch lag.
        let overlap = self.topology.timers.renew_deadline() + self.retry_period() * 2 + self.api_latency();
        let mut losses = self.faults.iter().filter(|fault| self.loses_record(fault.kind)).map(Fault::end);
        let follows_loss = self.is_control_plane() && losses.any(|at| (at..at + overlap).contains(&now));
        follows_loss.then_some(Exception::ReplacedLease)
    }

    /// When all but one of `responders`, which have overlapped from `since`, must have stopped.
    pub(super) fn single_responder_deadline(&self, since: Duration, responders: &[usize]) -> Deadline {
        if self.topology.schedule == Schedule::Storm {
            return Deadline::Strict(self.overlap_deadline_in_storm(since, responders));
        }
        if !self.is_arp() {
            // The old owner withdraws 0.75 s after the API has shown it the successor's confirmation.
            let confirmed_from = since.max(self.last_fault_end(|kind| self.blocks_api(kind)));
            return Deadline::Strict(confirmed_from + ROUTE_OVERLAP + self.api_latency() * HANDOVER_REQUESTS);
        }

        // Two nodes that are partitioned from each other may both answer until the partition heals.
        let healed_at = self.last_fault_end(|kind| match kind {
            FaultKind::OneWayPartition { from, to } => responders.contains(&from) && responders.contains(&to),
            _ => false,
        });
        let stops_process = |fault: &Fault| matches!(fault.kind, FaultKind::Kill(_) | FaultKind::Pause(_));
        let is_lenient = self.faults.len() > 1 || self.faults.iter().any(stops_process);
        let regular = since.max(healed_at) + if is_lenient { LENIENT_ARP_OVERLAP } else { ARP_OVERLAP };
        let extended = responders.iter().filter_map(|node| self.unattended_until(*node)).fold(regular, Duration::max);
        Deadline::Extended { regular, extended, exception: Exception::UnattendedHost }
    }

    /// docs/design/failover.md: a host whose process is stopped while another node replaces it can answer until the
    /// address expires. `None` for any other host.
    fn unattended_until(&self, node: usize) -> Option<Duration> {
        let stops = [FaultKind::Kill(node), FaultKind::Pause(node)];
        let stop = self.faults.iter().find(|fault| stops.contains(&fault.kind))?;
        let cause = self.faults.iter().find(|fault| match fault.kind {
            FaultKind::OneWayPartition { from, to } => from == node || to == node,
            FaultKind::ApiPartition(other) | FaultKind::Shutdown(other) | FaultKind::Drain(other) => other == node,
            kind => kind.broken_link() == Some(node),
        })?;
        if cause.end() < stop.start || stop.end() < cause.start {
            return None;
        }
        let expiry = stop.start + self.lease_duration() + self.topology.expiry_delay;
        Some(expiry.min(stop.end() + LENIENT_ARP_OVERLAP))
    }

    fn overlap_deadline_in_storm(&self, since: Duration, responders: &[usize]) -> Duration {
        // Holdover lasts for as long as the faults do. Without it, every address and route expires with its lease.
        let delays_expiry = |kind| match kind {
            _ if !self.is_control_plane() => true,
            FaultKind::Suspend(node) => responders.contains(&node),
            _ => self.loses_record(kind),
        };
        since.max(self.last_fault_end(delays_expiry)) + self.lease_duration()
    }

    /// When an address that has been unserved from `since` must be served again. `owner` served it last.
    pub(super) fn recovery_deadline(&self, since: Duration, owner: Option<usize>) -> Deadline {
        // The cluster is starting.
        let Some(owner) = owner else { return Deadline::Strict(since + self.lease_duration()) };
        if self.faults.is_empty() || matches!(self.topology.schedule, Schedule::Planned | Schedule::Flapping) {
            let extended = since + self.handover_gap();
            return Deadline::Extended { regular: since, extended, exception: Exception::HandoverGap };
        }

        // docs/concepts/failover.md: routers that restart gracefully interrupt nothing.
        if self.faults.iter().all(|fault| matches!(fault.kind, FaultKind::GracefulRestart { .. })) {
            return Deadline::Strict(since);
        }

        let deadline = match self.faults {
            _ if self.topology.schedule == Schedule::Storm => self.deadline_in_storm(since),
            [fault] if self.is_quick_reboot(fault, owner) => {
                let regular = self.deadline_for_one_fault(since, owner, fault);
                let extended = self.lease_expiry(fault);
                return Deadline::Extended { regular, extended, exception: Exception::QuickReboot };
            }
            [fault] => self.deadline_for_one_fault(since, owner, fault),
            [first, second] if self.is_flap_in_holdover(first, second) => since.max(second.end()) + FLAP_RECOVERY,
            _ => self.deadline_for_any_faults(since),
        };
        Deadline::Strict(deadline)
    }

    pub(super) fn deadline_in_storm(&self, since: Duration) -> Duration {
        self.deadline_for_any_faults(since.max(self.last_fault_end(|_| true)))
    }

    /// A kernel that is back before the takeover answers probes, as after SIGKILL.
    fn is_quick_reboot(&self, fault: &Fault, owner: usize) -> bool {
        self.is_arp() && fault.kind == FaultKind::PowerLoss(owner) && fault.duration < EARLY_TAKEOVER
    }

    /// When a failover that waits for the lease timer is complete.
    fn lease_expiry(&self, fault: &Fault) -> Duration {
        fault.start + self.lease_duration() + self.retry_period() + self.api_latency() * ONE_FAULT_REQUESTS
    }

    /// Where MED does not decide and the other fences are exhausted, routers use the old owner's route until they have
    /// applied its withdrawal.
    const fn handover_gap(&self) -> Duration {
        match self.topology.fabric {
            Fabric::Router | Fabric::Ibgp => Duration::ZERO,
            Fabric::MixedAs | Fabric::LeafSpine => self.topology.router_delay,
        }
    }

    /// docs/concepts/failover.md gives a bound for each single fault.
    fn deadline_for_one_fault(&self, since: Duration, owner: usize, fault: &Fault) -> Duration {
        let request_time = self.api_latency() * ONE_FAULT_REQUESTS;
        let early_takeover = since + EARLY_TAKEOVER + request_time;
        let lease_expiry = self.lease_expiry(fault);
        match fault.kind {
            FaultKind::PowerLoss(node)
            | FaultKind::Suspend(node)
            | FaultKind::CarrierLoss(node)
            | FaultKind::DeadLink(node)
            | FaultKind::OutboundLoss(node)
                if node == owner =>
            {
                early_takeover
            }
            // The leader's heartbeats arrive until it has fenced itself.
            FaultKind::InboundLoss(node) if node == owner => since + INBOUND_LOSS_FAILOVER + request_time,
            // With ARP, the kernel keeps answering until the address expires.
            FaultKind::Kill(node) | FaultKind::Pause(node) if node == owner && self.is_arp() => lease_expiry,
            FaultKind::Kill(node) | FaultKind::Pause(node) if node == owner => early_takeover,
            FaultKind::ApiPartition(node) if node == owner => lease_expiry,
            FaultKind::BindFailure(node) if node == owner => since + BIND_GRACE + self.retry_period() + request_time,
            FaultKind::Deletion(DeletedLease::ControlPlane) if self.is_control_plane() => lease_expiry,
            FaultKind::Deletion(DeletedLease::Member(node)) if node == owner && !self.is_control_plane() => {
                lease_expiry
            }
            FaultKind::RouterRestart { .. } => fault.end() + self.retry_period(),
            // An owner probes its path once a second, and waits two retry periods for a successor that does not answer.
            FaultKind::AllLinksDead => fault.end() + self.retry_period() * 3 + request_time,
            // Only Services have holdover.
            kind if kind.is_api_outage() && self.is_control_plane() => {
                fault.end() + self.retry_period() * 2 + request_time
            }
            // No other single fault may interrupt the address.
            _ => since,
        }
    }

    /// docs/concepts/overview.md: during an API outage, an owner keeps its addresses through a carrier loss.
    fn is_flap_in_holdover(&self, first: &Fault, second: &Fault) -> bool {
        let is_flap = matches!(second.kind, FaultKind::CarrierLoss(_)) && second.duration < MAX_FLAP;
        self.is_arp() && !self.is_control_plane() && first.kind == FaultKind::ApiStall && is_flap
    }

    /// The bound that always applies, from when a failover is possible.
    fn deadline_for_any_faults(&self, since: Duration) -> Duration {
        let last_start = self.faults.iter().map(|fault| fault.start).fold(since, Duration::max);
        let stops_all = |kind| matches!(kind, FaultKind::AllLinksDead | FaultKind::RouterRestart { .. });
        let possible_from = last_start.max(self.last_fault_end(|kind| kind.is_api_outage() || stops_all(kind)));

        // The Services lease and then the owner's epoch expire, and each node gets two retry periods after an outage.
        // A slow API adds five renewals of the coordinator, and the requests of both takeovers.
        possible_from
            + self.lease_duration() * 2
            + self.retry_period() * 2
            + self.api_latency() * SEVERAL_FAULTS_REQUESTS
    }

    /// Whether a fault justifies that the address leaves the node `from`. See the table of the soak test in
    /// docs/design/testing.md.
    pub(super) fn justifies_move(&self, from: usize) -> bool {
        // Nodes start in any order, and the first one back does not keep all Services.
        if self.faults.is_empty() {
            return true;
        }

        // A node that is cut off from two others may have lost both successors.
        let is_cut_from = |other: usize| {
            let directions =
                [FaultKind::OneWayPartition { from, to: other }, FaultKind::OneWayPartition { from: other, to: from }];
            self.faults.iter().any(|fault| directions.contains(&fault.kind))
        };
        let is_cut_from_two = (0..self.topology.nodes).filter(|other| is_cut_from(*other)).count() >= 2;
        is_cut_from_two || self.faults.iter().any(|fault| self.causes_move(fault, from))
    }

    /// Whether the node `to` may take a Service back, because it has been replaced while the API was too slow for the
    /// coordinator to confirm that. See "Takeover during an outage" in docs/design/failover.md.
    pub(super) fn may_resume(&self, to: usize) -> bool {
        let [first, second] = self.faults else { return false };
        let is_api_slow = matches!(first.kind, FaultKind::SlowApi { .. }) && second.start <= first.end();
        self.is_arp() && !self.is_control_plane() && is_api_slow && second.kind.broken_link() == Some(to)
    }

    /// Whether this fault alone justifies that the address leaves the node `from`.
    fn causes_move(&self, fault: &Fault, from: usize) -> bool {
        match fault.kind {
            // A node knows of its lost carrier at once, and cannot know for how long.
            FaultKind::PowerLoss(node) | FaultKind::Kill(node) | FaultKind::CarrierLoss(node) => node == from,
            FaultKind::Shutdown(node) | FaultKind::Drain(node) | FaultKind::BindFailure(node) => node == from,
            FaultKind::NetlinkFailure(node) => node == from && self.is_arp(),
            FaultKind::Suspend(node)
            | FaultKind::Pause(node)
            | FaultKind::Hang(node)
            | FaultKind::DeadLink(node)
            | FaultKind::InboundLoss(node)
            | FaultKind::OutboundLoss(node) => node == from && fault.duration >= MIN_PATH_FAULT,
            FaultKind::ErraticApi(node) | FaultKind::ApiPartition(node) | FaultKind::MemberPortRejected(node) => {
                node == from && fault.duration >= MIN_API_PARTITION
            }
            FaultKind::SessionLoss(node) => node == from,
            FaultKind::DeadSecondLink(node) => node == from && !self.is_control_plane(),
            FaultKind::LocalApiRestart(node) | FaultKind::FrozenServer(node) | FaultKind::SecondSessionLoss(node) => {
                node == from && self.is_control_plane()
            }
            // The restart of the only router is a fault of all nodes.
            FaultKind::GracefulRestart { node, .. } => {
                self.topology.fabric == Fabric::LeafSpine && self.topology.shares_router(node, from)
            }
            FaultKind::Restore | FaultKind::Deletion(DeletedLease::ControlPlane) => self.is_control_plane(),
            FaultKind::Deletion(DeletedLease::Member(node)) => node == from && !self.is_control_plane(),
            FaultKind::Deletion(DeletedLease::Services | DeletedLease::Plan | DeletedLease::Candidate(_))
            | FaultKind::OneWayPartition { .. }
            | FaultKind::AllLinksDead
            | FaultKind::HeartbeatsBlocked
            | FaultKind::WallClockStep(_)
            | FaultKind::WatchStall(_)
            | FaultKind::CandidatesDenied
            | FaultKind::ElectionWritesRejected
            | FaultKind::Annotation
            | FaultKind::ApiStall
            | FaultKind::EtcdElection
            | FaultKind::SlowServer { .. }
            | FaultKind::ApiRestart { .. }
            | FaultKind::SlowApi { .. }
            | FaultKind::RouterRestart { .. } => false,
        }
    }
}
