//! Validates the lease timers, and adapts them to the mode.
//!
//! The timers are those of client-go's leader election, which kube-vip uses: the lease duration, the deadline for a
//! renewal, and the period between attempts.

use std::time::Duration;

use super::reader::{Invalid, Reader, Validated};
use super::{enabled, members};
use crate::options::{ARP, LEASE_DURATION, RENEW_DEADLINE, RETRY_PERIOD, Spec};

/// The times that a lease runs with. Unlike the options, they can be fractions of a second.
pub(super) struct LeaseTimes {
    pub(crate) duration: Duration,
    pub(crate) renew_deadline: Duration,
    pub(crate) retry_period: Duration,
}

/// Default lease times of the member election in ARP mode; short because members respond from memory. BGP keeps the
/// longer defaults, so that the AS-path fence record outlives stale routes (see `docs/design/election.md`).
const MEMBER_DEFAULTS: LeaseTimes = LeaseTimes {
    duration: Duration::from_secs(2),
    renew_deadline: Duration::from_millis(1600),
    retry_period: Duration::from_millis(400),
};

/// The values of the timer options, in seconds.
#[derive(Clone, Copy)]
pub(super) struct Timers {
    duration: u64,
    renew_deadline: u64,
    retry_period: u64,
}

impl Timers {
    /// The defaults of kube-vip since v1.1.0.
    const KUBE_VIP: Self = Self { duration: 15, renew_deadline: 10, retry_period: 2 };

    /// client-go's first rule: the leader must give up before its lease expires.
    const fn withdraws_in_time(self) -> bool {
        self.renew_deadline < self.duration
    }

    /// client-go's second rule: the deadline must exceed a retry period with its jitter factor of 1.2.
    const fn allows_retry(self) -> bool {
        const JITTER_PERCENT: u64 = 120;
        self.renew_deadline * 100 > self.retry_period * JITTER_PERCENT
    }

    const fn are_consistent(self) -> bool {
        self.withdraws_in_time() && self.allows_retry()
    }
}

static TIMER_OPTIONS: [&Spec; 3] = [&LEASE_DURATION, &RENEW_DEADLINE, &RETRY_PERIOD];

/// Parses each timer option on its own.
pub(super) fn read_timers(reader: &mut Reader<'_>) -> Validated<Timers> {
    let duration = reader.number(&LEASE_DURATION);
    let renew_deadline = reader.number(&RENEW_DEADLINE);
    let retry_period = reader.number(&RETRY_PERIOD);
    Ok(Timers { duration: duration?, renew_deadline: renew_deadline?, retry_period: retry_period? })
}

/// Chooses the defaults for the unset timers, and checks the timers against each other.
pub(super) fn resolve_times(reader: &mut Reader<'_>, timers: Timers) -> Validated<LeaseTimes> {
    let are_unset = TIMER_OPTIONS.into_iter().all(|spec| reader.is_default(spec));
    if are_unset && members::is_selected(reader) && !enabled::has_bgp(reader) {
        return Ok(MEMBER_DEFAULTS);
    }

    let mut timers = with_compatible_defaults(reader, timers);
    check_consistency(reader, timers)?;
    check_arp_duration(reader, timers.duration)?;

    // ARP mode has no routes to withdraw, so its leader keeps the VIP for almost the whole lease duration.
    if enabled::has_arp(reader) {
        timers.renew_deadline = timers.renew_deadline.max(timers.duration - timers.retry_period);
    }

    Ok(LeaseTimes {
        duration: Duration::from_secs(timers.duration),
        renew_deadline: Duration::from_secs(timers.renew_deadline),
        retry_period: Duration::from_secs(timers.retry_period),
    })
}

/// Uses kube-vip's defaults (15, 10 and 2 s) for unset timers if vipcast's conflict with the others. A kube-vip
/// manifest may set one timer and rely on its defaults for the rest.
fn with_compatible_defaults(reader: &mut Reader<'_>, configured: Timers) -> Timers {
    let mut timers = configured;
    if reader.is_default(&LEASE_DURATION) {
        timers.duration = Timers::KUBE_VIP.duration;
    }
    if reader.is_default(&RENEW_DEADLINE) {
        timers.renew_deadline = Timers::KUBE_VIP.renew_deadline;
    }
    if reader.is_default(&RETRY_PERIOD) {
        timers.retry_period = Timers::KUBE_VIP.retry_period;
    }

    // If kube-vip's defaults do not help, the error should quote vipcast's.
    if configured.are_consistent() || !timers.are_consistent() {
        return configured;
    }

    if let Some(explicit_option) = TIMER_OPTIONS.into_iter().find(|spec| !reader.is_default(spec)) {
        let Timers { duration, renew_deadline, retry_period } = timers;
        let text = format!(
            "conflicts with the defaults of 5, 3 and 1 s, so unset timers use the defaults of kube-vip v1.1.0: lease \
             {duration} s, renew deadline {renew_deadline} s, retry period {retry_period} s"
        );
        reader.warn(explicit_option, text);
    }
    timers
}

/// Reports each of client-go's rules that the timers violate.
fn check_consistency(reader: &mut Reader<'_>, timers: Timers) -> Validated<()> {
    let Timers { duration, renew_deadline: renew, retry_period: retry } = timers;
    if !timers.withdraws_in_time() {
        let lease = reader.name(&LEASE_DURATION);
        let text = format!(
            "{renew} s is not shorter than the {duration} s of {lease}: the leader would announce after its lease \
             expires"
        );
        reader.error(&RENEW_DEADLINE, text);
    }
    if !timers.allows_retry() {
        let retry_name = reader.name(&RETRY_PERIOD);
        let text = format!(
            "{renew} s is not longer than 1.2 times the {retry} s of {retry_name}: a failed renewal could not be \
             retried"
        );
        reader.error(&RENEW_DEADLINE, text);
    }
    if timers.are_consistent() { Ok(()) } else { Err(Invalid) }
}

/// Enforces ARP mode's minimum duration. Kernel address lifetimes are in whole seconds and expire imprecisely.
fn check_arp_duration(reader: &mut Reader<'_>, duration: u64) -> Validated<()> {
    const MIN_SECONDS: u64 = 3;
    if !enabled::has_arp(reader) || duration >= MIN_SECONDS {
        return Ok(());
    }
    let arp = reader.name(&ARP);
    reader.reject(&LEASE_DURATION, format!("{duration} s is too short with {arp}; expected {MIN_SECONDS} or more"))
}
