//! Finds heartbeats, BFD sessions and hold times that do not work, so that a failover would be slow. Performs no I/O.

use std::time::Duration;

use super::lasting::Lasting;
use crate::daemon::status::snapshot::Snapshot;
use vipcast_base::findings::{Code, Finding, Kind, Severity, summarize};
use vipcast_base::message::Message;
use vipcast_base::time::{Instant, PROMISE_INTERVALS};
use vipcast_base::vip::NodeHealth;
use vipcast_ownership_core::election::candidates::GONE_AFTER;
use vipcast_ownership_core::liveness::Evidence;
use vipcast_protocols::bgp::PeerKey;
use vipcast_wire::bfd::State;

const HEARTBEATS_BLOCKED: Code = Code::new("heartbeats_blocked");
const HEARTBEATS_UNAVAILABLE: Code = Code::new("heartbeats_unavailable");
const HEARTBEATS_PAUSED: Code = Code::new("heartbeats_paused");
const BFD_DOWN: Code = Code::new("bfd_down");

/// A node that has lost power remains a candidate for [`GONE_AFTER`], and its silence is no fault of a firewall.
const DELAY: Duration = GONE_AFTER.saturating_add(Duration::from_secs(5));

/// Reports the faults that last.
pub(super) struct DetectionCheck {
    unanswered: Lasting<String>,
    problem: Lasting<Message>,
    bfd: Lasting<PeerKey>,
}

impl DetectionCheck {
    pub(super) const fn new() -> Self {
        Self { unanswered: Lasting::new(DELAY), problem: Lasting::new(DELAY), bfd: Lasting::new(DELAY) }
    }

    pub(super) fn check(&mut self, now: Instant, snapshot: &Snapshot, evidence: &Evidence) -> Vec<Finding> {
        let mut findings = Vec::from_iter(self.check_acknowledgements(now, snapshot));
        findings.extend(self.check_receiver(now, snapshot, evidence));
        findings.extend(check_patience(snapshot));
        findings.extend(self.check_bfd(now, snapshot));
        findings.extend(check_hold_times(snapshot));
        findings
    }

    fn check_acknowledgements(&mut self, now: Instant, snapshot: &Snapshot) -> Option<Finding> {
        // Without the lease store, a node cannot learn that a candidate has gone.
        let is_informed = snapshot.placements.problem.is_none() && snapshot.elections.problem(now).is_none();
        let leases = snapshot.failover.leases.values().filter(|_| is_informed);
        let nodes = self.unanswered.sample(now, leases.flat_map(|lease| lease.unanswered.iter().cloned()));
        nodes.first()?;
        let cause =
            format!("are not acknowledged by {}, so a failover waits for the lease to expire", summarize(nodes));
        let remedy = if snapshot.failover.leases.values().any(|lease| lease.has_other_family) {
            "the nodes use different IP families; give them addresses of the same families, and restart vipcast on \
             those that still differ"
        } else {
            "allow UDP on that port between all nodes, in both directions, or set --heartbeatInterval 0"
        };
        Some(Finding::warning(HEARTBEATS_BLOCKED, Kind::Other.named("heartbeats"), cause, remedy))
    }

    fn check_receiver(&mut self, now: Instant, snapshot: &Snapshot, evidence: &Evidence) -> Option<Finding> {
        // The interval is zero unless the configuration asks for heartbeats. A node without sessions has its own finding.
        let is_expected = !evidence.interval.is_zero() && snapshot.condition.health == NodeHealth::Healthy;
        let problem = if is_expected && !evidence.is_off_lan { evidence.problem.clone() } else { None };
        let Message { cause, remedy, .. } = self.problem.sample(now, problem).pop_first()?;
        let remedy = remedy.as_deref().unwrap_or("give the node a routable address");
        let cause = format!("are not available, so a failover waits for the lease to expire: {cause}");
        let remedy = format!("{remedy}, or set --heartbeatInterval 0");
        Some(Finding::warning(HEARTBEATS_UNAVAILABLE, Kind::Other.named("heartbeats"), cause, remedy))
    }

    fn check_bfd(&mut self, now: Instant, snapshot: &Snapshot) -> Vec<Finding> {
        let mut down = Vec::new();
        for (key, peer) in snapshot.peers.iter().filter(|(_, peer)| peer.established()) {
            if peer.bfd.as_ref().is_some_and(|bfd| bfd.view.state != State::Up) {
                down.push(key.clone());
            }
        }

        let mut findings = Vec::new();
        for key in self.bfd.sample(now, down) {
            let error = snapshot.peers.get(&key).and_then(|peer| peer.bfd.as_ref()?.error.as_ref());
            let detail = error.map(|error| format!(": {error}")).unwrap_or_default();
            let cause = format!("has a BGP session, but BFD is down, so only the hold timer detects a failure{detail}");
            let remedy = "enable BFD for this node on the router, and allow UDP port 3784 (multihop: 4784)";
            findings.push(Finding::warning(BFD_DOWN, Kind::Peer.named(key), cause, remedy));
        }
        findings
    }
}

/// Reports the sessions whose router has rejected the configured hold time.
fn check_hold_times(snapshot: &Snapshot) -> impl Iterator<Item = Finding> {
    snapshot.peers.iter().filter_map(|(key, peer)| peer.session()?.hold_time_finding(&key.to_string(), &peer.names))
}

/// Reports that a false alarm has slowed the failover of a lease that this node holds.
fn check_patience(snapshot: &Snapshot) -> Option<Finding> {
    let patience = snapshot.failover.leases.values().filter_map(|lease| lease.patience).max()?;
    let cause = format!(
        "have paused although the owner had not failed, so successors wait {:.1} s until ten minutes after the last pause",
        patience.as_secs_f64()
    );
    let interval = (patience / PROMISE_INTERVALS).as_millis().next_multiple_of(50);
    let remedy =
        format!("if such pauses are normal here, set --heartbeatInterval {interval} to tolerate the first one too");
    Some(Finding::new(Severity::Advice, HEARTBEATS_PAUSED, Kind::Other.named("heartbeats"), cause, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_ownership_core::liveness::Protection;
    use vipcast_protocols::bfd::SessionStatus;
    use vipcast_protocols::bgp::fsm::StateName;
    use vipcast_protocols::bgp::{PeerHost, PeerStatus};

    /// The codes at the end of each phase. A phase has a duration in seconds, and the node that does not answer.
    fn codes_after(phases: &[(u64, &str)], evidence: &Evidence) -> Vec<Vec<Code>> {
        let mut now = Instant::from_boot(Duration::ZERO);
        let mut check = DetectionCheck::new();
        let mut snapshot = Snapshot::empty(now);
        snapshot.condition.health = NodeHealth::Healthy;
        let mut results = Vec::new();
        for (seconds, node) in phases {
            let unanswered = node.split_whitespace().map(str::to_owned).collect();
            snapshot.failover.leases.insert("lock".to_owned(), Protection { unanswered, ..Protection::default() });
            let mut findings = Vec::new();
            for _ in 0..*seconds {
                now = now + Duration::from_secs(1);
                findings = check.check(now, &snapshot, evidence);
            }
            results.push(findings.into_iter().map(|finding| finding.code).collect());
        }
        results
    }

    #[test]
    fn nodes_that_reboot_in_turn_are_no_firewall() {
        let phases = [(26, "n2"), (26, "n3"), (5, "n3"), (1, "")];
        assert_eq!(codes_after(&phases, &Evidence::default()), [vec![], vec![], vec![HEARTBEATS_BLOCKED], vec![]]);
    }

    #[test]
    fn heartbeats_that_are_off_are_no_finding() {
        let off = Evidence { problem: Some("no address".into()), ..Evidence::default() };
        assert_eq!(codes_after(&[(40, "")], &off), [vec![]]);
        let on = Evidence { interval: Duration::from_millis(100), ..off };
        assert_eq!(codes_after(&[(20, ""), (20, "")], &on), [vec![], vec![HEARTBEATS_UNAVAILABLE]]);
    }

    #[test]
    fn an_interface_without_a_lan_gets_no_advice_on_heartbeats() {
        let interval = Duration::from_millis(100);
        let on_lo = Evidence { problem: Some("no LAN".into()), is_off_lan: true, interval, ..Evidence::default() };
        assert_eq!(codes_after(&[(40, "")], &on_lo), [vec![]]);
    }

    #[test]
    fn bfd_that_does_not_come_up_beside_a_session_is_a_finding() {
        let start = Instant::from_boot(Duration::ZERO);
        let cases: [(_, _, &[Code]); 6] = [
            (StateName::Established, Some(State::Down), &[BFD_DOWN]),
            (StateName::Established, Some(State::Init), &[BFD_DOWN]),
            (StateName::Established, Some(State::AdminDown), &[BFD_DOWN]),
            (StateName::Established, Some(State::Up), &[]),
            (StateName::Established, None, &[]),
            (StateName::Idle, Some(State::Down), &[]),
        ];
        for (state, bfd_state, expected) in cases {
            let bfd = bfd_state.map(|state| {
                let mut status = SessionStatus::new(start);
                status.view.state = state;
                status
            });
            let key = PeerKey { host: PeerHost::Address([10, 0, 0, 1].into()), port: 179 };
            let mut snapshot = Snapshot::empty(start);
            snapshot.peers = [(key, PeerStatus { state, bfd, ..PeerStatus::unknown(start, false) })].into();

            let mut check = DetectionCheck::new();
            assert_eq!(check.check_bfd(start, &snapshot), []);
            let times = (1..40).map(|second| start + Duration::from_secs(second));
            let rounds: Vec<_> = times.map(|now| check.check_bfd(now, &snapshot)).collect();
            let codes: Vec<Code> = rounds.last().unwrap().iter().map(|finding| finding.code.clone()).collect();
            assert_eq!(codes, expected, "{state:?} {bfd_state:?}");
        }
    }

    #[test]
    fn another_family_is_no_firewall() {
        let blames_firewall = |has_other_family| {
            let start = Instant::from_boot(Duration::ZERO);
            let mut snapshot = Snapshot::empty(start);
            let lease = Protection { unanswered: vec!["n2".to_owned()], has_other_family, ..Protection::default() };
            snapshot.failover.leases.insert("lock".to_owned(), lease);
            let mut check = DetectionCheck::new();
            let mut times = (0..40).map(|second| start + Duration::from_secs(second));
            times.find_map(|now| check.check_acknowledgements(now, &snapshot)).unwrap().remedy.contains("allow UDP")
        };
        assert_eq!([false, true].map(blames_firewall), [true, false]);
    }

    #[test]
    fn patience_is_advice_that_names_an_interval() {
        let mut snapshot = Snapshot::empty(Instant::from_boot(Duration::ZERO));
        let patience = Some(Duration::from_millis(1420));
        snapshot.failover.leases.insert("lock".to_owned(), Protection { patience, ..Protection::default() });
        let finding = check_patience(&snapshot).unwrap();
        assert!(finding.is_advice() && finding.remedy.contains("--heartbeatInterval 300 "), "{finding}");
    }
}
