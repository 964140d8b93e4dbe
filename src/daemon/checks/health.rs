//! Derives the finding about this node's health from the cause of its condition. Performs no I/O.

use super::api_server::{UNLESS_API_VIP, WRONG_API_PORT};
use super::network::INTERFACE_DOWN;
use super::state::{ADDRESS_PROBLEM, BIND_FAILED, ELASTIC_IP_FAILED, starting};
use crate::daemon::status::snapshot::{Snapshot, has_no_api_server};
use vipcast_base::findings::{Code, Finding, Kind, Severity};
use vipcast_base::time::Instant;
use vipcast_base::vip::{HealthCause, NodeHealth};
use vipcast_ownership_core::election::Leadership;
use vipcast_protocols::bgp::PeerStatus;
use vipcast_settings::{Config, HealthTarget};

pub(super) const NODE_UNHEALTHY: Code = Code::new("node_unhealthy");

/// The health endpoints of a Kubernetes API server, which must pass on every node.
const API_SERVER_PATHS: [&str; 3] = ["/readyz", "/livez", "/healthz"];

/// `peers` are the findings about the BGP sessions.
pub(super) fn check_health(config: &Config, snapshot: &Snapshot, peers: &[Finding], now: Instant) -> Option<Finding> {
    let node = &config.node_name;
    if snapshot.is_not_voting {
        return Some(starting(node, "this election member is not voting yet"));
    }
    // A worker serves only Services, so its API server check is expected to fail.
    let is_worker = has_no_api_server(&snapshot.health) && snapshot.for_services.health != NodeHealth::Unknown;
    let condition = if is_worker { &snapshot.for_services } else { &snapshot.condition };
    let reason = &condition.reason;
    let state = match condition.health {
        NodeHealth::Healthy | NodeHealth::Drained => return None,
        NodeHealth::Unknown => return Some(starting(node, reason)),
        NodeHealth::Starting => return Some(starting(node, reason).caused_by(explain_path(snapshot, peers))),
        NodeHealth::Unhealthy => "unhealthy",
        NodeHealth::Disconnected => "degraded",
    };

    let object = Kind::Node.named(node);
    let text = format!("is {state}: {reason}");
    let error = |text: String, remedy: &str| Finding {
        auth_failure: condition.auth_failure,
        ..Finding::error(NODE_UNHEALTHY, object.clone(), text, remedy)
    };
    // A server that has passed the default check is an API server.
    let is_default_check =
        config.health.as_ref().is_some_and(|health| matches!(health.target, HealthTarget::Own { .. }));
    let may_be_application = is_default_check && !snapshot.health.was_good;
    let check_error = |text: String, remedy: &str| {
        if may_be_application { error(text, &format!("{remedy}; {UNLESS_API_VIP}")) } else { error(text, remedy) }
    };
    Some(match condition.cause {
        Some(HealthCause::CheckRefused) => {
            let text = "is unhealthy: nothing accepts connections at the address of its health check".to_owned();
            let remedy = "start the server, or correct --port (port) or --controlPlaneHealthCheckAddress";
            check_error(text, remedy).caused_by(has_no_api_server(&snapshot.health).then_some(WRONG_API_PORT))
        }
        Some(HealthCause::CheckFailed) if may_test_for_primary(config) && has_healthy_leader(snapshot, now) => {
            let text = format!("fails its health check, while the leader passes it: {reason}");
            let remedy = "ignore this on a replica if the check tests for the primary; otherwise repair the server";
            Finding { severity: Severity::Advice, ..error(text, remedy) }
        }
        Some(HealthCause::CheckInvalid) => check_error(text, "correct the settings of the health check"),
        Some(HealthCause::CheckFailed | HealthCause::CheckUnanswered) => check_error(
            text,
            "repair the server, or correct --controlPlaneHealthCheckAddress or --controlPlaneHealthCheckCommand",
        ),
        Some(HealthCause::ElasticIp) => {
            let text = format!("is unable to get an Elastic IP: {reason}");
            let remedy = "check the API token, this node's device and the reservation";
            error(text, remedy).caused_by(Some(ELASTIC_IP_FAILED))
        }
        Some(HealthCause::Addresses) => {
            let remedy = "resolve the findings about its addresses and interfaces";
            error(text, remedy).caused_by(Some(explain_addresses(snapshot)))
        }
        Some(HealthCause::Path) => {
            error(text, "restore this node's links and BGP sessions").caused_by(explain_path(snapshot, peers))
        }
        None => error(text, "run `vipcast check` on this node"),
    })
}

/// Whether the health check may be meant to pass on only one node, such as the primary of a database.
fn may_test_for_primary(config: &Config) -> bool {
    match config.health.as_ref().map(|health| &health.target) {
        Some(HealthTarget::Command(_)) => true,
        Some(HealthTarget::Url(url)) => !API_SERVER_PATHS.iter().any(|path| url.contains(path)),
        Some(HealthTarget::Own { .. } | HealthTarget::Tcp(_)) | None => false,
    }
}

/// Whether another node renews the main lease, and reports that it is healthy.
fn has_healthy_leader(snapshot: &Snapshot, now: Instant) -> bool {
    let Some((_, election)) = snapshot.elections.main() else { return false };
    let Leadership::Follower { holder: Some(holder), .. } = &election.leadership else { return false };
    let leader = snapshot.other_nodes.iter().find(|other| other.node == *holder);
    !election.is_old(now) && leader.is_some_and(|leader| leader.condition.health == NodeHealth::Healthy)
}

/// The code of the finding that explains why the node is not connected.
fn explain_path(snapshot: &Snapshot, peers: &[Finding]) -> Option<Code> {
    if snapshot.peers.is_empty() || snapshot.peers.values().any(PeerStatus::established) {
        return Some(INTERFACE_DOWN);
    }
    peers.first().map(|finding| finding.code.clone())
}

/// The code of the finding that explains why the node does not serve its addresses.
fn explain_addresses(snapshot: &Snapshot) -> Code {
    if snapshot.announcer.failures.values().any(|failure| !failure.is_everywhere()) {
        BIND_FAILED
    } else if snapshot.announcer.backend.lan_errors.is_empty() {
        INTERFACE_DOWN
    } else {
        ADDRESS_PROBLEM
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use vipcast_base::vip::{Condition, ObjectName};
    use vipcast_ownership::election::groups::ElectionState;
    use vipcast_ownership_core::election::OtherNode;
    use vipcast_ownership_core::health::{Failure, Health};
    use vipcast_settings::testing::config;

    const NOW: Instant = Instant::from_boot(Duration::ZERO);

    fn unhealthy(cause: HealthCause) -> Snapshot {
        let reason = "Connection refused (os error 111)".to_owned();
        let condition = Condition { health: NodeHealth::Unhealthy, reason, cause: Some(cause), ..Condition::default() };
        Snapshot { condition, ..Snapshot::empty(NOW) }
    }

    #[test]
    fn the_cause_selects_the_remedy_whatever_the_reason_says() {
        for (cause, remedy) in [
            (HealthCause::CheckRefused, "start the server"),
            (HealthCause::CheckFailed, "repair the server"),
            (HealthCause::ElasticIp, "check the API token"),
            (HealthCause::Addresses, "resolve the findings"),
            (HealthCause::Path, "restore this node's links"),
        ] {
            let finding = check_health(&config(&[], &[]), &unhealthy(cause), &[], NOW).unwrap();
            assert!(finding.remedy.starts_with(remedy), "{cause:?}: {finding}");
        }
    }

    #[test]
    fn turning_the_check_off_is_offered_only_if_the_default_check_has_never_passed() {
        use HealthCause::{Addresses, CheckFailed, CheckInvalid, CheckRefused, CheckUnanswered};

        let is_offered = |flags: &[(&'static str, &'static str)], cause, was_good| {
            let mut snapshot = unhealthy(cause);
            snapshot.health = Health { was_good, ..Health::UNKNOWN };
            let finding = check_health(&config(flags, &[]), &snapshot, &[], NOW).unwrap();
            finding.remedy.ends_with("control_plane_health_check_address=off")
        };
        for cause in [CheckRefused, CheckFailed, CheckInvalid, CheckUnanswered] {
            assert!(is_offered(&[], cause, false), "{cause:?}");
            assert!(is_offered(&[("leaderElection", "true")], cause, false), "{cause:?}");
            assert!(!is_offered(&[], cause, true), "{cause:?}");
            assert!(
                !is_offered(&[("controlPlaneHealthCheckAddress", "tcp://127.0.0.1:80")], cause, false),
                "{cause:?}"
            );
        }
        assert!(!is_offered(&[], Addresses, false));
    }

    #[test]
    fn a_replica_gets_advice_only_while_a_healthy_node_leads() {
        use HealthCause::{CheckFailed, CheckInvalid, CheckRefused, CheckUnanswered};
        use NodeHealth::{Healthy, Unhealthy};

        let command = ("controlPlaneHealthCheckCommand", "/usr/local/bin/is-primary");
        let url = |url| ("controlPlaneHealthCheckAddress", url);
        for (flag, cause, leader, health, expected) in [
            (command, CheckFailed, Some("n2"), Healthy, Severity::Advice),
            (command, CheckFailed, Some("n2"), Unhealthy, Severity::Error),
            (command, CheckFailed, Some("n3"), Healthy, Severity::Error),
            (command, CheckUnanswered, Some("n2"), Healthy, Severity::Error),
            (url("https://127.0.0.1:8008/primary"), CheckInvalid, Some("n2"), Healthy, Severity::Error),
            (command, CheckFailed, None, Healthy, Severity::Error),
            (url("http://127.0.0.1:8008/primary"), CheckFailed, Some("n2"), Healthy, Severity::Advice),
            (url("http://127.0.0.1:8008/primary"), CheckRefused, Some("n2"), Healthy, Severity::Error),
            (url("https://127.0.0.1:6443/livez"), CheckFailed, Some("n2"), Healthy, Severity::Error),
            (("port", "6443"), CheckFailed, Some("n2"), Healthy, Severity::Error),
        ] {
            let mut election = ElectionState::default();
            let Leadership::Follower { holder, .. } = &mut election.leadership else { panic!("it leads") };
            *holder = leader.map(str::to_owned);
            let lease = ObjectName::new("kube-system", "lock");
            let mut snapshot = unhealthy(cause);
            snapshot.elections.all.insert(lease.clone(), election);
            snapshot.elections.main = Some(lease);
            let condition = Condition { health, ..Condition::default() };
            snapshot.other_nodes.push(OtherNode { node: "n2".to_owned(), condition, page: None });

            let config = config(&[("leaderElection", "true"), flag], &[]);
            let finding = check_health(&config, &snapshot, &[], NOW).unwrap();
            assert_eq!(finding.severity, expected, "{flag:?} {cause:?} {leader:?} {health:?}");
        }
    }

    #[test]
    fn a_worker_is_judged_by_its_health_for_services() {
        let check = |was_good, for_services| {
            let refused = Failure { at: NOW, text: "refused".to_owned(), is_refused: true, auth_failure: None };
            let mut snapshot = unhealthy(HealthCause::CheckRefused);
            snapshot.health = Health { was_good, last_error: Some(refused), ..Health::UNKNOWN };
            snapshot.for_services.health = for_services;
            check_health(&config(&[], &[]), &snapshot, &[], NOW).map(|finding| (finding.severity, finding.code))
        };
        let error = Some((Severity::Error, NODE_UNHEALTHY));
        assert_eq!(check(false, NodeHealth::Healthy), None);
        assert_eq!(check(false, NodeHealth::Drained), None);
        assert_eq!(check(false, NodeHealth::Disconnected), error);
        // Services are off, or the node had an API server.
        assert_eq!(check(false, NodeHealth::Unknown), error);
        assert_eq!(check(true, NodeHealth::Healthy), error);
    }
}
