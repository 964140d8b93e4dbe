//! Derives findings from the state that the components publish. Performs no I/O, and visits no healthy address.

use std::collections::BTreeMap;
use std::time::Duration;

use super::health::{NODE_UNHEALTHY, check_health};
use crate::daemon::hooks::Progress;
use crate::daemon::reload::ReloadStatus;
use crate::daemon::status::snapshot::Snapshot;
use vipcast_base::findings::{Code, Finding, Kind, Severity, summarize};
use vipcast_base::message::Message;
use vipcast_base::observed::BindCause;
use vipcast_base::time::Instant;
use vipcast_base::vip::Nodes;
use vipcast_ownership::peering::is_on_this_host;
use vipcast_ownership_core::election::Leadership;
use vipcast_ownership_core::paxos::survey::{Outcome, Survey};
use vipcast_protocols::bgp::adj_out::Unsendable;
use vipcast_protocols::bgp::{Obstacle, PeerKey, PeerStatus};
use vipcast_settings::{Config, Diagnostic, LeaseConfig, advise_on_med};
use vipcast_wire::bgp::error::CEASE_ADMINISTRATIVE_SHUTDOWN;

const CONFIG_WARNING: Code = Code::new("config_warning");
const CONFIG_REJECTED: Code = Code::new("config_rejected");
pub(super) const PROVIDER_FAILING: Code = Code::new("provider_failing");
const RESTART_NEEDED: Code = Code::new("restart_needed");
const ENDPOINT_DROPPED: Code = Code::new("endpoint_dropped");
const NODE_STARTING: Code = Code::new("node_starting");
pub(super) const SESSION_DOWN: Code = Code::new("session_down");
pub(super) const PEER_UNREACHABLE: Code = Code::new("peer_unreachable");
const ROUTE_NOT_SENT: Code = Code::new("route_not_sent");
pub(super) const BIND_FAILED: Code = Code::new("bind_failed");
pub(super) const ADDRESS_PROBLEM: Code = Code::new("address_problem");
pub(super) const ELASTIC_IP_FAILED: Code = Code::new("elastic_ip_failed");
const LEASE_VACANT: Code = Code::new("lease_vacant");
pub(super) const LEASE_FAILING: Code = Code::new("lease_failing");
const LEASE_DURATION: Code = Code::new("lease_duration");
const LEASE_LAPSED: Code = Code::new("lease_lapsed");
const DUPLICATE_NODE: Code = Code::new("duplicate_node");
const INITIAL_HOLDOVER: Code = Code::new("initial_holdover");
const INITIAL_HOLDOVER_BLOCKED: Code = Code::new("initial_holdover_blocked");
const MED_NOT_COMPARED: Code = Code::new("med_not_compared");
const BALANCER_PORT: Code = Code::new("balancer_port");
const BACKEND_DOWN: Code = Code::new("backend_down");
pub(super) const HOOK_FAILING: Code = Code::new("hook_failing");

/// The remedy for a peer that does not answer, while another one does.
pub(crate) const OTHER_RACK: &str = "ignore this if the router serves another rack";
const CHECK_LINK: &str = Obstacle::Lost.remedy(false);
const SHUT_DOWN: Obstacle = Obstacle::Received(CEASE_ADMINISTRATIVE_SHUTDOWN);
const CHECK_STORE: &str = "run `vipcast check` on this node to test the lease store";

/// The lease duration of the recipe for slow disks.
const SLOW_DISK_LEASE: Duration = Duration::from_secs(15);
/// How long after a lapse that recipe is advised.
const LAPSE_ADVICE_TIME: Duration = Duration::from_secs(3600);

/// Whether the finding is a state whose changes have their own log lines and Events, such as `SessionDown`.
pub(crate) fn has_own_events(finding: &Finding) -> bool {
    [NODE_STARTING, NODE_UNHEALTHY, SESSION_DOWN, ADDRESS_PROBLEM, LEASE_VACANT].contains(&finding.code)
}

/// All checks of this module that depend only on the snapshot.
pub(super) fn check_all(config: &Config, snapshot: &Snapshot, now: Instant) -> Vec<Finding> {
    let mut findings = check_configuration(&snapshot.reload);
    let peers = check_sessions(&snapshot.peers);
    let addresses = check_addresses(snapshot);
    let health = check_health(config, snapshot, &peers, now);
    let health_code = health.as_ref().map(|finding| finding.code.clone());
    for finding in check_leases(config, snapshot, now) {
        let cause = if finding.code == LEASE_VACANT { health_code.clone() } else { None };
        findings.push(finding.caused_by(cause));
    }
    findings.extend(health.into_iter().chain(peers).chain(addresses));
    findings.extend(check_fence(config, snapshot));
    findings.extend(check_lapses(config, snapshot, now));
    findings.extend(check_balancers(snapshot));
    findings
}

fn check_configuration(reload: &ReloadStatus) -> Vec<Finding> {
    let mut findings = Vec::new();
    for Diagnostic { subject, text } in reload.warnings.iter().cloned() {
        let object = Kind::Setting.named(subject);
        findings.push(text.into_finding(Severity::Warning, CONFIG_WARNING, object, "change or remove the setting"));
    }
    for (address, kubeconfigs) in &reload.kept_endpoints {
        let cause = format!("the configuration has dropped it, but it is the server of {}", summarize(kubeconfigs));
        let remedy = "list it again before the next restart, which ends it; to give it up, first point the kubeconfigs \
                      of all nodes at another address (docs/operate/changes.md#the-vip)";
        findings.push(Finding::warning(ENDPOINT_DROPPED, Kind::Address.named(address), cause, remedy));
    }
    let object = Kind::Setting.named("configuration");
    if let Some(rejection) = &reload.rejected {
        for error in &rejection.errors {
            let from_provider = rejection.provider_errors.iter().find(|message| message.to_string() == *error);
            let finding = if let Some(message) = from_provider {
                let remedy = "repair that source before the next restart; its last valid data still applies";
                message.clone().into_finding(Severity::Error, PROVIDER_FAILING, object.clone(), remedy)
            } else {
                let remedy = "correct it before the next restart; the previous configuration still applies";
                Finding::error(CONFIG_REJECTED, object.clone(), format!("reload failed: {error}"), remedy)
            };
            findings.push(finding);
        }
    }
    if !reload.needs_restart.is_empty() {
        let cause = format!("a restart is needed for {}", reload.needs_restart.join(", "));
        findings.push(Finding::warning(RESTART_NEEDED, object, cause, "restart vipcast, one node at a time"));
    }
    findings
}

/// The finding of a node that cannot serve yet.
pub(crate) fn starting(node: &str, reason: &str) -> Finding {
    let cause = if reason.is_empty() { "is not ready yet".to_owned() } else { format!("is not ready: {reason}") };
    Finding::warning(NODE_STARTING, Kind::Node.named(node), cause, "if this lasts, run `vipcast check` on this node")
}

fn check_sessions(peers: &BTreeMap<PeerKey, PeerStatus>) -> Vec<Finding> {
    let has_session = peers.values().any(PeerStatus::established);
    let severity = if has_session { Severity::Warning } else { Severity::Error };
    let mut findings = Vec::new();
    for (key, peer) in peers.iter().filter(|(_, peer)| !peer.established()) {
        if let Some(mismatch) = peer.mismatch {
            findings.push(mismatch.finding(&key.to_string(), &peer.names));
            continue;
        }
        let error = peer.last_error.clone().unwrap_or_else(|| "waiting for a connection".into());
        let code = if peer.established_count == 0 { PEER_UNREACHABLE } else { SESSION_DOWN };
        if let Some(message) = explain_shutdown(peer, &error) {
            findings.push(message.into_finding(severity, code, Kind::Peer.named(key), SHUT_DOWN.remedy(false)));
            continue;
        }
        // An error without an obstacle has arisen on this node, before any attempt.
        let default = match peer.last_error {
            Some(_) => "correct this node's settings for the peer, and read its log",
            None => "check that the router has this node as a neighbour, with the same port and password",
        };
        let specific = peer.obstacle.map_or(default, |obstacle| obstacle.remedy(peer.has_password));
        let remedy = match peer.obstacle {
            Some(obstacle) if !obstacle.suggests_absent_router() => specific.to_owned(),
            Some(_) if code == SESSION_DOWN => format!("{CHECK_LINK}; if this lasts, {specific}"),
            None if code == SESSION_DOWN => CHECK_LINK.to_owned(),
            Some(_) | None if has_session => format!("{OTHER_RACK}; otherwise {specific}"),
            Some(_) | None => specific.to_owned(),
        };
        findings.push(error.prefixed("no session: ").into_finding(severity, code, Kind::Peer.named(key), &remedy));
    }
    findings
}

/// The cause if the router has shut the session down. Later attempts fail with an `error` that says less. A note also
/// explains a router that is switched off afterwards.
fn explain_shutdown(peer: &PeerStatus, error: &Message) -> Option<Message> {
    let obstacle = peer.obstacle?;
    let note = peer.shutdown_note.as_ref().map(|note| format!(": {note:?}")).unwrap_or_default();
    let cause = format!("no session: the router has shut it down{note}");
    if obstacle == SHUT_DOWN {
        return Some(Message::plain(cause));
    }
    if peer.shutdown_note.is_none() || !obstacle.suggests_absent_router() {
        return None;
    }
    let remedy = format!("if the router should be back, {}", obstacle.remedy(peer.has_password));
    Some(Message::new(format!("{cause}; the last attempt failed: {error}"), remedy))
}

/// Finds the routes that a working session cannot carry.
pub(super) fn check_routes(peers: &BTreeMap<PeerKey, PeerStatus>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (key, peer) in peers {
        for (prefix, reason) in &peer.unsendable {
            let has_other_peer = peers.values().any(|other| !other.unsendable.contains_key(prefix));
            let remedy = match reason {
                Unsendable::OtherPeers | Unsendable::FamilyNotNegotiated if has_other_peer => continue,
                Unsendable::OtherPeers => "select one of this node's peers for the address",
                Unsendable::FamilyNotNegotiated => {
                    "enable the address family for this node on the router, give the router's interface an address of \
                     that family, and clear the session there"
                }
                Unsendable::NoNextHop | Unsendable::NextHopIsVip | Unsendable::MartianNextHop => {
                    "give this node a routable address of that family, or set the peer's next hop"
                }
            };
            let severity = if has_other_peer { Severity::Warning } else { Severity::Error };
            let cause = format!("not sent to {key}: {reason}");
            findings.push(Finding::new(severity, ROUTE_NOT_SENT, Kind::Address.named(prefix.ip()), cause, remedy));
        }
    }
    findings
}

fn check_addresses(snapshot: &Snapshot) -> Vec<Finding> {
    let remedy = "check that the interface works, and that no other host has the address";
    let mut findings = Vec::new();
    for (vip, failure) in &snapshot.announcer.failures {
        let default = match failure.cause {
            BindCause::Local => "check the interface, its IPv6 settings and the capability NET_ADMIN",
            BindCause::Everywhere => "check that no other host has the address",
            BindCause::Timeout => "check this node's load and the kernel's log",
        };
        let message = failure.text.clone().prefixed("failed to ");
        findings.push(message.into_finding(Severity::Error, BIND_FAILED, Kind::Address.named(vip.address()), default));
    }
    for (vip, warning) in &snapshot.announcer.backend.warnings {
        let object = Kind::Address.named(vip.address());
        findings.push(warning.clone().into_finding(Severity::Error, ADDRESS_PROBLEM, object, remedy));
    }
    for (vip, status) in snapshot.elastic_ips.iter().flatten() {
        let Some(failure) = &status.failure else { continue };
        let remedy = "check the API token, the project and the reservation";
        let message = failure.clone().prefixed("failed to ");
        findings.push(message.into_finding(
            Severity::Error,
            ELASTIC_IP_FAILED,
            Kind::Address.named(vip.address()),
            remedy,
        ));
    }
    findings
}

fn check_leases(config: &Config, snapshot: &Snapshot, now: Instant) -> Vec<Finding> {
    let node = &config.node_name;
    let services_lease = config.services.as_ref().and_then(|services| services.lease.as_ref());
    let mut findings = Vec::new();
    for problem in snapshot.quorum_problem.iter().map(Message::plain).chain(snapshot.placements.problem.clone()) {
        findings.push(problem.into_finding(Severity::Error, LEASE_FAILING, Kind::Node.named(node), CHECK_STORE));
    }

    for (lease, election) in &snapshot.elections.all {
        // The lease of a Service is vacant while no node has an endpoint.
        let needs_holder = snapshot.elections.main.as_ref() == Some(lease) && !snapshot.drains.is_wanted();
        let is_vacant = matches!(election.leadership, Leadership::Follower { holder: None, .. });
        let lacks_holder = election.is_old(now) || (is_vacant && needs_holder);

        if let Some(failure) = &election.failure {
            let severity = if lacks_holder { Severity::Error } else { Severity::Warning };
            findings.push(failure.cause().into_finding(severity, LEASE_FAILING, Kind::Lease.named(lease), CHECK_STORE));
        } else if lacks_holder {
            let remedy = "make one node healthy; `vipcast status --cluster` shows why none is";
            findings.push(Finding::error(LEASE_VACANT, Kind::Lease.named(lease), "has no known holder", remedy));
        } else if let Leadership::Follower { holder: Some(holder), .. } = &election.leadership {
            if holder == node {
                let cause = format!("is held by another process with this node's name, {node}");
                let remedy = "stop one of them, or give each node its own --nodeName";
                findings.push(Finding::error(DUPLICATE_NODE, Kind::Lease.named(lease), cause, remedy));
            }
            let own = config.election.iter().chain(services_lease).find(|own| own.lease() == *lease);
            let stored = election.history.renewed.as_ref().and_then(|renewal| renewal.duration);
            findings.extend(own.zip(stored).and_then(|(own, stored)| check_lease_duration(own, holder, stored)));
        }
    }
    findings
}

/// Advises longer timers if a slow lease store has recently cost this node a lease.
fn check_lapses(config: &Config, snapshot: &Snapshot, now: Instant) -> Option<Finding> {
    let lapsed_at = snapshot.elections.all.values().filter_map(|election| election.slow_lapse_at).max()?;
    let services_lease = config.services.as_ref().and_then(|services| services.lease.as_ref());
    let duration = config.election.as_ref().or(services_lease)?.duration;
    if duration >= SLOW_DISK_LEASE || now >= lapsed_at + LAPSE_ADVICE_TIME {
        return None;
    }
    let cause =
        format!("a lease of {} s has lapsed, because the lease store did not answer in time", duration.as_secs());
    let remedy = "if the API or etcd is slow, set --leaseDuration 15 --leaseRenewDuration 10 --leaseRetry 2 \
                  --heartbeatInterval 100 on all nodes";
    let object = Kind::Setting.named("--leaseDuration (vip_leaseduration)");
    Some(Finding::new(Severity::Advice, LEASE_LAPSED, object, cause, remedy))
}

/// Gives advice if failover relies on MED, although routers cannot compare this node's with another candidate's.
fn check_fence(config: &Config, snapshot: &Snapshot) -> Option<Finding> {
    let node = snapshot.elections.all.values().find_map(|election| election.incomparable_node.as_ref())?;
    let has_local_daemon = snapshot.peers.iter().any(|(key, peer)| is_on_this_host(key, peer));
    let hold_times = snapshot.peers.values().filter_map(|peer| peer.session()?.hold_time);
    let (wait, remedies) = advise_on_med(config, has_local_daemon, hold_times.max())?;
    let cause = format!(
        "routers cannot compare this node's MED with that of {node}, so after a power loss clients wait {wait}"
    );
    let remedy = format!("use {remedies} on all nodes, unless their routers exchange these routes by iBGP");
    Some(Finding::new(Severity::Advice, MED_NOT_COMPARED, Kind::Setting.named("--bgpFence (bgp_fence)"), cause, remedy))
}

/// Compares the duration that `holder` has stored with this node's.
pub(crate) fn check_lease_duration(config: &LeaseConfig, holder: &str, stored: Duration) -> Option<Finding> {
    let theirs = stored.as_secs();
    let ours = config.duration.as_secs();
    if theirs == ours {
        return None;
    }
    let cause = format!(
        "is held by {holder} with a duration of {theirs} s, but this node uses {ours} s; failover waits for the \
         longer one"
    );
    let remedy = format!("set --leaseDuration (vip_leaseduration) to {theirs} on this node, or to {ours} on {holder}");
    Some(Finding::warning(LEASE_DURATION, Kind::Lease.named(config.lease()), cause, remedy))
}

/// Only a leader sends requests to all members regularly, so a follower's errors may be out of date.
pub(super) fn check_members(snapshot: &Snapshot, errors: &[String]) -> Option<Finding> {
    let (lease, election) = snapshot.elections.main()?;
    if errors.is_empty() || !matches!(election.leadership, Leadership::Held { .. }) {
        return None;
    }
    let cause = format!("members are unreachable: {}", errors.join("; "));
    let remedy = "start vipcast on them, with synchronised clocks and the same --memberKeyFile";
    Some(Finding::warning(LEASE_FAILING, Kind::Lease.named(lease), cause, remedy))
}

/// Reports that `--startAsLeader` is in effect, or each member that prevents it.
pub(super) fn check_initial_holdover(snapshot: &Snapshot, survey: &Survey) -> Vec<Finding> {
    let Some(lease) = &snapshot.elections.main else { return Vec::new() };
    // Members that start together have their quorum by the time that they vote.
    if survey.has_had_quorum() || snapshot.is_not_voting {
        return Vec::new();
    }

    let nodes = Nodes::Holder(lease.clone());
    let mut claims = snapshot.facts.claims().filter(|claim| claim.nodes == nodes);
    let is_bound = claims.any(|claim| snapshot.announcer.bound.contains(&claim.vip));
    if is_bound && snapshot.facts.grant(&nodes).is_initial_holdover() {
        let cause = "has had no quorum yet, so this node serves the VIP because of --startAsLeader";
        let remedy = "start the other members; until then the VIP cannot fail over";
        return vec![Finding::warning(INITIAL_HOLDOVER, Kind::Lease.named(lease), cause, remedy)];
    }

    let mut findings = Vec::new();
    for (member, outcome) in survey.outcomes() {
        let (cause, remedy) = match outcome {
            Outcome::Refused => continue,
            Outcome::Greeted(_) => ("is running".to_owned(), "start a majority of the members, or stop this one"),
            Outcome::Failed(error) => (
                format!("neither responds nor refuses the connection ({error})"),
                "boot its host and open the member port in its firewall, or correct --remotePeers",
            ),
        };
        let cause = format!("{cause}, so --startAsLeader does not let this node serve without a quorum");
        let object = Kind::Other.named(format!("member {member}"));
        findings.push(Finding::warning(INITIAL_HOLDOVER_BLOCKED, object, cause, remedy));
    }
    findings
}

fn check_balancers(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings = Vec::new();
    for balancer in snapshot.balancers.iter() {
        if let Some(problem) = balancer.problem() {
            let object = Kind::Setting.named(format!("port {}", balancer.port));
            findings.push(problem.into_finding(Severity::Error, BALANCER_PORT, object, "free the port"));
        }

        let servers = balancer.servers.all();
        let severity = if servers.iter().any(|server| server.is_ready()) { Severity::Warning } else { Severity::Error };
        for server in servers.iter().filter(|server| !server.is_ready()) {
            let Some(error) = server.health().last_error else { continue };
            let object = Kind::Other.named(format!("backend {}", server.address));
            findings.push(Finding::new(severity, BACKEND_DOWN, object, error.text, "repair or remove the server"));
        }
    }
    findings
}

pub(super) fn check_hooks(progress: &Progress) -> impl Iterator<Item = Finding> {
    progress.failing.values().map(|hook| {
        let cause = hook.reason.clone().prefixed(format!("the {} hook failed: ", hook.event.name()));
        let remedy = "repair the hook; `vipcast log debug` shows its output";
        cause.into_finding(Severity::Error, HOOK_FAILING, Kind::Address.named(hook.vip.address()), remedy)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::reload::Rejection;
    use vipcast_base::findings::AuthFailure;
    use vipcast_base::observed::BindFailure;
    use vipcast_base::vip::{Condition, FenceAttributes, NodeHealth, ObjectName, Vip};
    use vipcast_ownership::election::groups::ElectionState;
    use vipcast_ownership_core::paxos::voting::{Greeting, VotingState};
    use vipcast_protocols::bgp::fsm::StateName;
    use vipcast_protocols::bgp::{CONFLICT_REMEDY, Mismatch, PeerHost};

    const NOW: Instant = Instant::from_boot(Duration::ZERO);

    fn down() -> PeerStatus {
        PeerStatus { last_error: Some("connection reset".into()), ..PeerStatus::unknown(NOW, false) }
    }

    fn up() -> PeerStatus {
        PeerStatus { state: StateName::Established, established_count: 1, ..down() }
    }

    fn peers<const N: usize>(statuses: [PeerStatus; N]) -> BTreeMap<PeerKey, PeerStatus> {
        (1..).map(|port| PeerKey { host: PeerHost::Address([10, 0, 0, 1].into()), port }).zip(statuses).collect()
    }

    fn codes(findings: impl IntoIterator<Item = Finding>) -> Vec<(Severity, Code)> {
        findings.into_iter().map(|finding| (finding.severity, finding.code)).collect()
    }

    #[test]
    fn a_session_that_is_down_is_an_error_unless_another_is_up() {
        assert_eq!(codes(check_sessions(&peers([up()]))), []);
        assert_eq!(codes(check_sessions(&peers([down()]))), [(Severity::Error, PEER_UNREACHABLE)]);
        let lost = PeerStatus { established_count: 1, ..down() };
        assert_eq!(codes(check_sessions(&peers([up(), lost]))), [(Severity::Warning, SESSION_DOWN)]);
    }

    #[test]
    fn a_lost_session_gets_the_remedy_for_its_failing_attempts() {
        let remedy = |obstacle| {
            let lost = PeerStatus { established_count: 1, obstacle, ..down() };
            check_sessions(&peers([lost])).remove(0).remedy
        };
        assert_eq!(remedy(None), CHECK_LINK);
        assert!(remedy(Some(Obstacle::Closed)).ends_with(Obstacle::Closed.remedy(false)));
    }

    #[test]
    fn a_notification_is_not_blamed_on_the_link_or_on_another_rack() {
        for established_count in [0, 1] {
            for obstacle in [Obstacle::Received((6, 0)), Obstacle::Received((6, 2)), Obstacle::Sent((2, 6))] {
                let peer = PeerStatus { established_count, obstacle: Some(obstacle), ..down() };
                assert_eq!(check_sessions(&peers([peer, up()])).remove(0).remedy, obstacle.remedy(false));
            }
        }
    }

    #[test]
    fn a_routers_note_is_the_cause_until_it_reports_another() {
        let finding = |note: Option<&str>, obstacle| {
            let shutdown_note = note.map(str::to_owned);
            let peer = PeerStatus { established_count: 1, obstacle: Some(obstacle), shutdown_note, ..down() };
            check_sessions(&peers([peer, up()])).remove(0)
        };
        let note = Some("CHG-7\n");
        let noted = r#"no session: the router has shut it down: "CHG-7\n""#;
        assert_eq!(finding(note, SHUT_DOWN).cause, noted);
        assert_eq!(finding(None, SHUT_DOWN).cause, "no session: the router has shut it down");

        let switched_off = finding(note, Obstacle::TimedOut);
        assert_eq!(switched_off.cause, format!("{noted}; the last attempt failed: connection reset"));
        assert!(switched_off.remedy.ends_with(Obstacle::TimedOut.remedy(false)));

        assert_eq!(finding(None, Obstacle::TimedOut).cause, "no session: connection reset");
        assert_eq!(finding(note, Obstacle::Received((2, 6))).cause, "no session: connection reset");
    }

    #[test]
    fn a_later_reset_does_not_hide_the_wrong_as() {
        let mismatch = Mismatch::LocalAs(65009);
        let rejected = PeerStatus { mismatch: Some(mismatch), ..down() };
        assert_eq!(check_sessions(&peers([rejected, up()])), [mismatch.finding("10.0.0.1:1", &[].into())]);
    }

    #[test]
    fn a_conflict_with_another_speaker_keeps_its_own_remedy() {
        let blocked = PeerStatus {
            last_error: Some(("bird has a session", CONFLICT_REMEDY).into()),
            obstacle: Some(Obstacle::OtherSpeaker),
            ..down()
        };
        let finding = check_sessions(&peers([blocked])).remove(0);
        assert_eq!([finding.cause, finding.remedy], ["no session: bird has a session", CONFLICT_REMEDY]);
    }

    #[test]
    fn a_semicolon_in_a_setting_does_not_start_the_remedy() {
        use vipcast_settings::testing::{checked, facts};
        let parts = |flags: &[(&str, &str)], variables: &[(&str, &str)]| {
            let warnings = checked(flags, variables, &facts()).unwrap().warnings;
            let finding = check_configuration(&ReloadStatus { warnings, ..ReloadStatus::initial(NOW) }).remove(0);
            [finding.cause, finding.remedy]
        };
        let cause = "bgp_as is \"65000\" and --localAS is \"a; b\", which is ignored: a variable takes precedence over \
                     a flag, as in kube-vip";
        assert_eq!(parts(&[("localAS", "a; b")], &[("bgp_as", "65000")]), [cause, "change or remove the setting"]);
        let remedy = "expected first, ipv4, ipv6 or dual (using the default instead)";
        assert_eq!(parts(&[("dnsMode", "a; b")], &[]), ["\"a; b\" is not a valid mode", remedy]);
    }

    #[test]
    fn a_semicolon_in_a_foreign_error_does_not_start_the_remedy() {
        let vip = Vip::new([192, 0, 2, 1].into());
        let mut snapshot = Snapshot::empty(NOW);
        snapshot.announcer.failures.insert(vip, BindFailure::everywhere("bind: a; b"));
        snapshot.announcer.backend.warnings.insert(vip, "send: a; b".into());
        let findings = check_addresses(&snapshot).into_iter().map(|finding| [finding.cause, finding.remedy]);
        let expected = [
            ["failed to bind: a; b", "check that no other host has the address"],
            ["send: a; b", "check that the interface works, and that no other host has the address"],
        ];
        assert_eq!(findings.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_finding_has_the_auth_failure_of_its_error() {
        let auth_failure = Some(AuthFailure::UnknownCa);
        let error = Message::plain("untrusted").with_auth_failure(auth_failure);
        let mut snapshot = Snapshot::empty(NOW);
        let errors = vec![error.to_string()];
        snapshot.reload.rejected = Some(Rejection { since: NOW, errors, provider_errors: vec![error.clone()] });
        snapshot.condition = Condition { health: NodeHealth::Unhealthy, auth_failure, ..Condition::default() };
        snapshot.peers = peers([PeerStatus { last_error: Some(error.clone()), ..down() }]);
        let vip = Vip::new([192, 0, 2, 1].into());
        snapshot.elastic_ips.get_or_insert_default().entry(vip).or_default().failure = Some(error.clone());
        std::sync::Arc::make_mut(&mut snapshot.placements).problem = Some(error);

        let findings = check_all(&vipcast_settings::testing::config(&[], &[]), &snapshot, NOW);
        let blaming = findings.into_iter().filter(|finding| finding.auth_failure == auth_failure);
        let expected = [PROVIDER_FAILING, LEASE_FAILING, NODE_UNHEALTHY, PEER_UNREACHABLE, ELASTIC_IP_FAILED];
        assert_eq!(codes(blaming), expected.map(|code| (Severity::Error, code)));
    }

    #[test]
    fn a_route_needs_only_one_peer_of_its_family() {
        let without = |reason| PeerStatus { unsendable: [("fd00::9/128".parse().unwrap(), reason)].into(), ..up() };
        let ipv4_only = without(Unsendable::FamilyNotNegotiated);
        assert_eq!(codes(check_routes(&peers([ipv4_only.clone(), up()]))), []);
        assert_eq!(codes(check_routes(&peers([ipv4_only]))), [(Severity::Error, ROUTE_NOT_SENT)]);
        let broken = without(Unsendable::NoNextHop);
        assert_eq!(codes(check_routes(&peers([broken, up()]))), [(Severity::Warning, ROUTE_NOT_SENT)]);
    }

    #[test]
    fn only_the_leader_reports_an_unreachable_member() {
        let check = |leadership| {
            let lease = ObjectName::new("kube-system", "lock");
            let mut snapshot = Snapshot::empty(NOW);
            snapshot.elections.all.insert(lease.clone(), ElectionState { leadership, ..ElectionState::default() });
            snapshot.elections.main = Some(lease);
            codes(check_members(&snapshot, &["n3: timed out".to_owned()]))
        };
        let held = Leadership::Held { until: NOW, term: 1, attributes: FenceAttributes::BEST, successor: None };
        assert_eq!(check(held), [(Severity::Warning, LEASE_FAILING)]);
        assert_eq!(check(Leadership::UNKNOWN), []);
    }

    #[test]
    fn each_member_that_prevents_the_initial_holdover_is_named_until_the_first_quorum() {
        let mut snapshot = Snapshot::empty(NOW);
        snapshot.elections.main = Some(ObjectName::new("kube-system", "lock"));
        let running = Outcome::Greeted(Greeting { process: 2, state: VotingState::New, leads: false });
        let mut survey = Survey::default();
        survey.record_outcomes(NOW, &[running, Outcome::Refused, Outcome::Failed("timed out".to_owned())]);

        let findings = check_initial_holdover(&snapshot, &survey);
        let objects: Vec<String> = findings.iter().map(|finding| finding.object.to_string()).collect();
        assert_eq!(objects, ["member n2", "member n4"]);
        assert_eq!(codes(findings), vec![(Severity::Warning, INITIAL_HOLDOVER_BLOCKED); 2]);

        survey.record_quorum();
        assert_eq!(check_initial_holdover(&snapshot, &survey), []);
    }

    #[test]
    fn advice_on_the_fence_needs_a_fabric_and_an_operator_who_has_not_chosen() {
        let advice = |node: Option<&str>, flags: &[(&str, &str)]| {
            let config = vipcast_settings::testing::config(&[&[("leaderElection", "true")], flags].concat(), &[]);
            let election = ElectionState { incomparable_node: node.map(str::to_owned), ..ElectionState::default() };
            let mut snapshot = Snapshot::empty(NOW);
            snapshot.elections.all.insert(ObjectName::new("kube-system", "lock"), election);
            check_fence(&config, &snapshot).map(|advice| (advice.severity, advice.message()))
        };
        let message = "routers cannot compare this node's MED with that of n2, so after a power loss clients wait up to \
                       24.1 s (twice the hold time of 12 s); use BFD or --bgpFence origin on all nodes, unless their \
                       routers exchange these routes by iBGP";
        assert_eq!(advice(Some("n2"), &[]), Some((Severity::Advice, message.to_owned())));
        assert_eq!(advice(None, &[]), None);
        let choices = [("bgpFence", "origin"), ("bgpFence", "none"), ("bgpOrigin", "igp"), ("bgpASPathFence", "3")];
        for flag in choices.into_iter().chain([("bgpPeerOptions", "*;bfd")]) {
            assert_eq!(advice(Some("n2"), &[flag]), None, "{flag:?}");
        }
    }

    #[test]
    fn a_slow_lapse_of_a_short_lease_gets_advice_for_an_hour() {
        let advice = |slow_lapse_at, duration, seconds_later| {
            let config =
                vipcast_settings::testing::config(&[("leaderElection", "true"), ("leaseDuration", duration)], &[]);
            let election = ElectionState { slow_lapse_at, ..ElectionState::default() };
            let mut snapshot = Snapshot::empty(NOW);
            snapshot.elections.all.insert(ObjectName::new("kube-system", "lock"), election);
            codes(check_lapses(&config, &snapshot, NOW + Duration::from_secs(seconds_later)))
        };
        assert_eq!(advice(Some(NOW), "5", 3599), [(Severity::Advice, LEASE_LAPSED)]);
        assert_eq!(advice(Some(NOW), "5", 3600), []);
        assert_eq!(advice(Some(NOW), "15", 0), []);
        assert_eq!(advice(None, "5", 0), []);
    }
}
