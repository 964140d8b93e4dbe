//! Decides whether the rejection of a replaced file ends the process. Performs no I/O.

use std::path::PathBuf;
use std::time::Duration;

use super::files::Purpose;
use crate::daemon::checks::lasting::Lasting;
use vipcast_base::message::Message;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Facts, Grant};
use vipcast_protocols::bgp::fsm::StateName;
use vipcast_settings::Config;

/// An API server that starts, or a role binding that is recreated, rejects valid credentials for a few seconds.
const REJECTION_DELAY: Duration = Duration::from_secs(8);
/// A router drops a wrong password silently. One that is down looks the same until its neighbour entry has expired.
const PASSWORD_DELAY: Duration = Duration::from_secs(60);

/// A server's rejection of the content of a replaced file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rejection {
    pub(super) path: PathBuf,
    pub(super) purpose: Purpose,
    pub(super) reason: Message,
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
            lasting.contains(path) || purpose.is_conclusive(reason.auth_failure)
        });
        rejections
    }
}

/// What an exit would cost the Services of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Serving {
    Nothing,
    /// It has routes for which no BGP session is established.
    AwaitsSession,
    Announces,
}

impl Serving {
    /// A grant alone shows nothing, because a node in holdover yields an ARP address that another one announces.
    pub(super) fn of<'a>(
        facts: &Facts,
        announcer: &AnnouncerState,
        peers: impl Iterator<Item = &'a StateName>,
    ) -> Self {
        // A route is outstanding. An ARP address has only its recipient, the LAN.
        let backend = &announcer.backend;
        if !backend.outstanding.is_empty() || !backend.recipients.is_empty() {
            return Self::Announces;
        }
        let mut peers = peers.peekable();
        let lacks_session = peers.peek().is_some() && peers.all(|state| *state != StateName::Established);
        let mut grants = facts.claims().map(|claim| facts.grant(&claim.nodes));
        if lacks_session && grants.any(|grant| matches!(grant, Grant::Advertise { .. })) {
            return Self::AwaitsSession;
        }
        Self::Nothing
    }

    /// Whether the process has to stay for the addresses of Services. They need no API while it runs, but a new process
    /// serves nothing until the current file works, and that may fail too. A control-plane VIP is worth that risk.
    pub(super) fn forbids_exit(self, config: &Config, purpose: Purpose) -> bool {
        if config.has_control_plane() {
            return false;
        }
        match self {
            Self::Nothing => false,
            // The routes return with the session, unless the password is what keeps that down.
            Self::AwaitsSession => purpose != Purpose::BgpPassword,
            Self::Announces => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::findings::AuthFailure;
    use vipcast_base::observed::Recipient;
    use vipcast_base::time::Until;
    use vipcast_base::vip::{Claim, Nodes, Preference, Tenure, Vip};
    use vipcast_settings::testing::config;

    /// The first of these seconds at which a rejection counts. It is observed every 2 s, except at `gap`.
    fn proven_at(purpose: Purpose, failure: AuthFailure, gap: Option<u64>) -> Option<u64> {
        let reason = Message::plain("").with_auth_failure(Some(failure));
        let rejection = Rejection { path: "/file".into(), purpose, reason };
        let mut timers = RejectionTimers::new();
        (0..100).step_by(2).find(|second| {
            let rejections = if gap == Some(*second) { Vec::new() } else { vec![rejection.clone()] };
            !timers.proven(Instant::from_boot(Duration::from_secs(*second)), rejections).is_empty()
        })
    }

    #[test]
    fn a_rejection_counts_only_once_it_has_lasted() {
        assert_eq!(proven_at(Purpose::Api, AuthFailure::ApiAccount, None), Some(8));
        assert_eq!(proven_at(Purpose::Api, AuthFailure::ApiAccount, Some(6)), Some(16));
        assert_eq!(proven_at(Purpose::BgpPassword, AuthFailure::BgpPassword, None), Some(60));
        assert_eq!(proven_at(Purpose::EtcdIdentity, AuthFailure::CertificateAlert, None), Some(0));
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
        let mut answering = AnnouncerState::default();
        let lan = Recipient { name: "LAN of eth0".to_owned(), since: Instant::from_boot(Duration::ZERO) };
        answering.backend.recipients.insert(vip, vec![lan]);

        let [no_peer, up, down] = [&[][..], &[StateName::Idle, StateName::Established], &[StateName::Idle]];
        for (config, facts, announcer, peers, purpose, expected) in [
            (&services, &owner, &announcing, up, Purpose::Api, true),
            (&services, &owner, &answering, no_peer, Purpose::Api, true),
            (&services, &owner, &announcing, up, Purpose::HookHeaders, true),
            (&services, &owner, &answering, down, Purpose::BgpPassword, true),
            (&services, &owner, &silent, down, Purpose::Api, true),
            (&services, &owner, &silent, down, Purpose::BgpPassword, false),
            // Another node has taken the address over.
            (&services, &owner, &silent, no_peer, Purpose::Api, false),
            (&services, &owner, &silent, up, Purpose::Api, false),
            (&services, &follower, &silent, down, Purpose::Api, false),
            (&services, &Facts::default(), &silent, down, Purpose::Api, false),
            (&control_plane, &owner, &announcing, up, Purpose::Api, false),
        ] {
            let serving = Serving::of(facts, announcer, peers.iter());
            assert_eq!(serving.forbids_exit(config, purpose), expected, "{serving:?} {purpose:?} {peers:?}");
        }
    }
}
