//! Tracks whether the account may read the lease, and decides when the kubeadm bootstrap rule applies. Pure.
//!
//! The API denies the lease (403) until the `kubeadm:cluster-admins` binding exists, and kubeadm 1.29 to 1.33 create
//! that binding through the VIP. No node can hold the lease yet, but kubeadm runs locally and only needs the address to
//! be bound. So a node whose API server is ready and has always denied the lease binds the VIPs without advertising
//! them.

use std::time::Duration;

use vipcast_base::time::Instant;

/// How long the API must deny the lease before the rule applies. A kubeadm that creates the binding promptly never
/// needs it.
const BOOTSTRAP_DELAY: Duration = Duration::from_secs(5);
/// The longest time the rule applies in the life of a process: kubeadm gives up before.
const MAX_BOOTSTRAP_TIME: Duration = Duration::from_secs(600);

/// The API's responses to reads of the lease so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Access {
    /// No read has been answered.
    #[default]
    Unknown,
    /// Every read was forbidden (403).
    Denied {
        /// When the first denied request was sent.
        first: Instant,
        /// When the latest denied request was sent.
        last: Instant,
    },
    /// A read succeeded. Later denials do not change this state.
    Granted,
}

impl Access {
    /// Records the response to a read sent at `sent`. `is_denied` is true for a 403, and false for a success.
    pub(crate) fn record_read(&mut self, sent: Instant, is_denied: bool) {
        *self = match *self {
            Self::Unknown if is_denied => Self::Denied { first: sent, last: sent },
            Self::Denied { first, .. } if is_denied => Self::Denied { first, last: sent },
            Self::Unknown | Self::Denied { .. } | Self::Granted => Self::Granted,
        };
    }

    /// When the bootstrap rule expires for a node that has been healthy since `healthy_since`. A denial is valid for
    /// `renew_deadline`, like a lease renewal.
    pub(crate) fn bootstrap_until(self, healthy_since: Instant, renew_deadline: Duration) -> Option<Instant> {
        let Self::Denied { first, last } = self else { return None };
        // A server that is not ready denies all requests, so only a denial since then counts.
        let is_denied_while_healthy = last >= healthy_since;
        let has_persisted = last.saturating_since(first) >= BOOTSTRAP_DELAY;
        if !is_denied_while_healthy || !has_persisted {
            return None;
        }
        Some((last + renew_deadline).min(first + MAX_BOOTSTRAP_TIME))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn bootstrap(access: Access, healthy_since: u64) -> Option<Instant> {
        access.bootstrap_until(at(healthy_since), Duration::from_secs(3))
    }

    #[test]
    fn one_successful_read_ends_the_rule_for_good() {
        let mut access = Access::Unknown;
        for (sent, is_denied, expected) in [
            (1, true, Access::Denied { first: at(1), last: at(1) }),
            (9, true, Access::Denied { first: at(1), last: at(9) }),
            (10, false, Access::Granted),
            (11, true, Access::Granted),
        ] {
            access.record_read(at(sent), is_denied);
            assert_eq!(access, expected);
        }
    }

    #[test]
    fn rule_applies_after_five_seconds_of_denials_and_for_ten_minutes() {
        let denied = |first, last| Access::Denied { first: at(first), last: at(last) };
        assert_eq!(bootstrap(Access::Unknown, 0), None);
        assert_eq!(bootstrap(Access::Granted, 0), None);
        assert_eq!(bootstrap(denied(10, 14), 0), None);
        assert_eq!(bootstrap(denied(10, 15), 0), Some(at(18)));
        assert_eq!(bootstrap(denied(10, 15), 15), Some(at(18)));
        // The denials came from a server that was not ready, and so denied all requests.
        assert_eq!(bootstrap(denied(10, 15), 16), None);
        assert_eq!(bootstrap(denied(10, 609), 0), Some(at(610)));
    }
}
