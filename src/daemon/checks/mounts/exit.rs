//! Decides whether the rejection of a replaced file ends the process. Performs no I/O.

use std::path::PathBuf;
use std::time::Duration;

use super::files::Purpose;
use crate::base::observed::AnnouncerState;
use crate::base::time::Instant;
use crate::base::vip::{Facts, Grant};
use crate::daemon::checks::lasting::Lasting;
use crate::settings::Config;

/// An API server that starts, or a role binding that is recreated, rejects valid credentials for a few seconds.
const REJECTION_DELAY: Duration = Duration::from_secs(8);
/// A router drops a wrong password silently. One that is down looks the same until its neighbour entry has expired.
const PASSWORD_DELAY: Duration = Duration::from_secs(60);

/// A server's rejection of the content of a replaced file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rejection {
    pub(super) path: PathBuf,
    pub(super) purpose: Purpose,
    pub(super) reason: String,
}

/// Measures for how long each file has been rejected.
pub(super) struct RejectionTimers {
    credentials: Lasting<PathBuf>,
    passwords: Lasting<PathBuf>,
}

impl RejectionTimers {
    pub(super) const fn new() -> Self {
        Self { credentials: Lasting::new(REJECTION_DELAY), passwords: Lasting::new(PASSWORD_DELAY) }
    }

    /// Records the current `rejections`, and returns those that show that a file does not work.
    pub(super) fn proven(&mut self, now: Instant, mut rejections: Vec<Rejection>) -> Vec<Rejection> {
        let paths = rejections.iter().map(|rejection| rejection.path.clone());
        let credentials = self.credentials.sample(now, paths.clone());
        let passwords = self.passwords.sample(now, paths);
        rejections.retain(|Rejection { path, purpose, reason }| {
            let lasting = if *purpose == Purpose::BgpPassword { &passwords } else { &credentials };
            lasting.contains(path) || purpose.is_conclusive(reason)
        });
        rejections
    }
}

/// Whether the process has to stay for the addresses of Services. They need no API while it runs, but a new process
/// serves nothing until the current file works, and that may fail too. A control-plane VIP is worth that risk.
pub(super) fn must_stay(config: &Config, facts: &Facts, announcer: &AnnouncerState, purpose: Purpose) -> bool {
    if config.has_control_plane() {
        return false;
    }
    if !announcer.backend.outstanding.is_empty() {
        return true;
    }
    // The routes return with the session, unless the password is what keeps that down.
    let mut grants = facts.claims().map(|claim| facts.grant(&claim.nodes));
    purpose != Purpose::BgpPassword && grants.any(|grant| matches!(grant, Grant::Advertise { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::Until;
    use crate::base::vip::{Claim, Nodes, Preference, Tenure, Vip};
    use crate::settings::tests::config;

    /// The first of these seconds at which a rejection counts. It is observed every 2 s, except at `gap`.
    fn proven_at(purpose: Purpose, reason: &str, gap: Option<u64>) -> Option<u64> {
        let rejection = Rejection { path: "/file".into(), purpose, reason: reason.to_owned() };
        let mut timers = RejectionTimers::new();
        (0..100).step_by(2).find(|second| {
            let rejections = if gap == Some(*second) { Vec::new() } else { vec![rejection.clone()] };
            !timers.proven(Instant::from_boot(Duration::from_secs(*second)), rejections).is_empty()
        })
    }

    #[test]
    fn a_rejection_counts_only_once_it_has_lasted() {
        assert_eq!(proven_at(Purpose::Api, "", None), Some(8));
        assert_eq!(proven_at(Purpose::Api, "", Some(6)), Some(16));
        assert_eq!(proven_at(Purpose::BgpPassword, "", None), Some(60));
        assert_eq!(proven_at(Purpose::EtcdIdentity, "received fatal alert: CertificateExpired", None), Some(0));
    }

    #[test]
    fn only_a_process_without_a_control_plane_vip_stays_for_its_addresses() {
        let control_plane = config(&[], &[]);
        let services = Config { vips: Vec::new(), ..control_plane.clone() };
        let vip = Vip::new([10, 0, 0, 1].into());
        let mut follower = Facts::default();
        follower.services.insert(vip, [Claim::new(vip, Nodes::All)].into());
        let mut owner = follower.clone();
        let preference = Preference::default();
        let grant = Grant::Advertise { until: Until::Forever, term: None, tenure: Tenure::Settled, preference };
        owner.grants.insert(Nodes::All, grant);
        let silent = AnnouncerState::default();
        let mut announcing = AnnouncerState::default();
        announcing.backend.outstanding.insert(vip);

        for (config, facts, announcer, purpose, expected) in [
            (&services, &owner, &announcing, Purpose::Api, true),
            (&services, &owner, &announcing, Purpose::HookHeaders, true),
            (&services, &owner, &announcing, Purpose::BgpPassword, true),
            (&services, &owner, &silent, Purpose::Api, true),
            (&services, &owner, &silent, Purpose::BgpPassword, false),
            (&services, &follower, &silent, Purpose::Api, false),
            (&services, &Facts::default(), &silent, Purpose::Api, false),
            (&control_plane, &owner, &announcing, Purpose::Api, false),
        ] {
            assert_eq!(must_stay(config, facts, announcer, purpose), expected, "{purpose:?} {facts:?} {announcer:?}");
        }
    }
}
