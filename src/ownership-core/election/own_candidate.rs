//! Decides what this node publishes in its candidate Lease, and when it writes that again. Pure.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::candidates::{PERIOD, encode_impairment};
use vipcast_base::time::Instant;
use vipcast_base::vip::{Condition, NodeHealth};

/// The range of the factor by which [`PERIOD`] is shortened, so that nodes that started together do not write together.
pub const PERIOD_JITTER: RangeInclusive<f64> = 0.9..=1.0;

/// The condition by which the other candidates choose their successors. `silent_sessions` is the number of established
/// sessions whose router has missed KEEPALIVEs.
pub fn published_condition(condition: &Condition, silent_sessions: usize, is_leaving: bool) -> Condition {
    if is_leaving {
        // A drained node is never offered the lease.
        let reason = "vipcast is shutting down".to_owned();
        return Condition { health: NodeHealth::Drained, reason, ..Condition::default() };
    }
    // Hold timers expire at different times on different nodes. A session whose router is silent stops counting before
    // any of them, so that this node does not look better than a leader with the same fault.
    let established_sessions = condition.established_sessions.saturating_sub(silent_sessions);
    // A change that is not stored must not cause a write.
    let impairment = condition.impairment.filter(|impairment| encode_impairment(*impairment).is_some());
    Condition { established_sessions, impairment, ..condition.clone() }
}

/// When to write again if nothing changes, after a write has ended at `now`. `jitter` is drawn from [`PERIOD_JITTER`].
pub fn next_write_at(now: Instant, is_written: bool, retry_period: Duration, jitter: f64) -> Instant {
    if is_written { now + PERIOD.mul_f64(jitter) } else { now + retry_period }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::vip::HealthImpairment;

    #[test]
    fn silent_sessions_do_not_count_and_a_leaving_node_is_drained() {
        let healthy = Condition { health: NodeHealth::Healthy, established_sessions: 2, ..Condition::default() };
        let published = |silent_sessions, is_leaving| {
            let condition = published_condition(&healthy, silent_sessions, is_leaving);
            (condition.health, condition.established_sessions)
        };
        assert_eq!(published(1, false), (NodeHealth::Healthy, 1));
        assert_eq!(published(3, false), (NodeHealth::Healthy, 0));
        assert_eq!(published(0, true), (NodeHealth::Drained, 0));
    }

    #[test]
    fn a_lost_session_is_published_only_in_the_number_of_sessions() {
        let plain = Condition { health: NodeHealth::Healthy, ..Condition::default() };
        let lost = Condition { impairment: Some(HealthImpairment::LostSession), ..plain.clone() };
        assert_eq!(published_condition(&lost, 0, false), plain);
    }

    #[test]
    fn a_failed_write_is_repeated_after_the_retry_period() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let next = |is_written| next_write_at(at(0), is_written, Duration::from_secs(1), 1.0);
        assert_eq!([next(true), next(false)], [at(12), at(1)]);
    }
}
