//! Preflight checks of BGP peers: reachability, AS numbers, and sessions of other speakers on this host.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::{Check, Verdict, placeholder};
use crate::daemon::checks::state::OTHER_RACK;
use crate::daemon::status::document::NodeStatus;
use vipcast_announcer::backends;
use vipcast_announcer::bgp::speaker;
use vipcast_host::net::{Identity, router_id};
use vipcast_protocols::bgp::fsm::needed_family;
use vipcast_protocols::bgp::{
    CONFLICT_REMEDY, Error, Mismatch, Obstacle, OtherSpeaker, PeerSettings, Probe, Reach, SpeakerConfig,
    connected_speaker, reach,
};
use vipcast_runtime::clock::now;
use vipcast_settings::{Config, Connect};

/// How long a router may take to answer a SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long GoBGP rejects connections after an aborted one, such as that of a previous check.
const IDLE_HOLD_TIME: Duration = Duration::from_secs(5);
/// The pause between connection attempts during that time, and between searches for another process's connection.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A speaker that has a new connection after each of so many pauses counts as having a session.
const MAX_PAUSES: u8 = 3;

/// Checks the router ID, and probes all peers concurrently.
pub(super) async fn run_checks(config: &Config, running: Option<&NodeStatus>) -> Vec<Check> {
    if !config.bgp.is_on {
        return Vec::new();
    }
    let peers = running.iter().flat_map(|status| &status.peers);
    let established: Vec<&String> = peers.filter(|peer| peer.is_established()).map(|peer| &peer.peer).collect();
    if config.bgp.peers.is_empty() && !established.is_empty() {
        return established.iter().map(|peer| existing_session(format!("peer {peer}"), "vipcast").check).collect();
    }
    if config.bgp.peers.is_empty() {
        let text = "not checked, because a provider supplies the peers at run time";
        return vec![Check::unknown("peers", text)];
    }
    let (id, id_check) = check_router_id(config).await;
    let mut checks = vec![id_check];
    // An OPEN could make a router drop the routes that it keeps for a restarting vipcast.
    let depth = if id.is_some() && config.graceful_restart.is_none() { Probe::Open } else { Probe::Connect };
    let speaker = speaker::settings(config, id.unwrap_or(Ipv4Addr::UNSPECIFIED));
    let peers = speaker.peers.iter().map(async |peer| {
        let subject = format!("peer {}", peer.name());
        if established.contains(&&peer.name()) {
            return existing_session(subject, "vipcast");
        }
        probe(subject, &placeholder::resolve(peer), &speaker, depth).await
    });
    let results = join_all(peers).await;
    checks.extend(downgrade_unreachable(results));
    checks
}

/// The result of checking one peer.
struct PeerCheck {
    check: Check,
    reachability: Reachability,
}

impl PeerCheck {
    /// The result for a peer to which no connection is made.
    fn not_probed(subject: String, reason: &str) -> Self {
        Self { check: Check::unknown(subject, reason), reachability: Reachability::Other }
    }
}

/// Whether this node can have a session with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reachability {
    /// The peer answers, or already has a session that vipcast has or can take over.
    Usable,
    /// The peer does not answer or does not know this node, like the router of another rack.
    Unreachable,
    /// The peer was not probed, or has another problem.
    Other,
}

/// Unreachable peers are only a warning if another peer is usable, because all racks may share one peer list.
fn downgrade_unreachable(peers: Vec<PeerCheck>) -> Vec<Check> {
    let has_usable = peers.iter().any(|peer| peer.reachability == Reachability::Usable);
    let mut checks = Vec::new();
    for PeerCheck { mut check, reachability } in peers {
        if has_usable && reachability == Reachability::Unreachable {
            let remedy = check.remedy.map(|remedy| format!("; otherwise {remedy}")).unwrap_or_default();
            check.remedy = Some(format!("{OTHER_RACK}{remedy}"));
            check.verdict = Verdict::Warning;
        }
        checks.push(check);
    }
    checks
}

/// Reports the configured router ID, or the one that the daemon would derive.
async fn check_router_id(config: &Config) -> (Option<Ipv4Addr>, Check) {
    let name = "router ID";
    if let Some(id) = config.bgp.router_id {
        return (Some(id), Check::pass(name, id.to_string()));
    }
    let peers: Vec<IpAddr> = config.bgp.peers.iter().filter_map(|peer| peer.host.address()).collect();
    let local_addresses = match backends::addresses(config).await {
        Ok(addresses) => addresses.all().await.unwrap_or_default(),
        Err(_) => Default::default(),
    };
    let identity = Identity::find(&peers, &local_addresses, &config.vip_addresses());
    let id = router_id(identity);
    let check = match id {
        Some(id) => Check::pass(name, format!("{id}, derived from the node's addresses")),
        None => Check::fail(name, "this host has neither an IPv4 nor a global IPv6 address")
            .remedy("set --bgpRouterID (bgp_routerid)"),
    };
    (id, check)
}

/// The result for a peer that has a session with the local process named `owner`.
fn existing_session(subject: String, owner: &str) -> PeerCheck {
    let check = match owner {
        "vipcast" => Check::pass(subject, "has a session with the running vipcast; not probed"),
        "kube-vip" => Check::warning(subject, "has a session with the running kube-vip; not probed")
            .remedy("stop kube-vip before starting vipcast: a router accepts one session per address pair"),
        owner => Check::fail(subject, format!("already has a session with {owner} on this host; not probed"))
            .remedy(format!("a router accepts one session per address, so vipcast would stay down: {CONFLICT_REMEDY}")),
    };
    // vipcast replaces kube-vip, but cannot take over the session of any other speaker.
    let reachability = if check.verdict == Verdict::Error { Reachability::Other } else { Reachability::Usable };
    PeerCheck { check, reachability }
}

/// Finds another process's session with a peer. A connection counts if it outlasts a pause, because a speaker that the
/// router rejects is also connected for a moment. So is the running vipcast, if its settings are outdated.
async fn lasting_session(peer: &PeerSettings, speaker: &SpeakerConfig) -> io::Result<Option<OtherSpeaker>> {
    let mut connection = connected_speaker(peer, speaker)?;
    for _ in 0..MAX_PAUSES {
        let Some(earlier) = connection else { break };
        sleep(RETRY_INTERVAL).await;
        connection = connected_speaker(peer, speaker)?;
        if connection == Some(earlier) {
            break;
        }
    }
    Ok(connection)
}

/// Connects to a peer, unless a process on this host already has a session with it. A peer that closes the connection
/// is retried for [`IDLE_HOLD_TIME`].
async fn probe(subject: String, peer: &PeerSettings, speaker: &SpeakerConfig, depth: Probe) -> PeerCheck {
    if peer.host.address().is_none() {
        return PeerCheck::not_probed(subject, "unnumbered peer, discovered at run time");
    }

    let mut attempt = peer.clone();
    let mut deadline = None;
    let outcome = loop {
        // This precedes every attempt, because a speaker may have connected during the pause.
        match lasting_session(peer, speaker).await {
            Ok(Some(local_speaker)) => {
                let process = local_speaker.process_name();
                return existing_session(subject, process.as_deref().unwrap_or("another process"));
            }
            Ok(None) => {}
            Err(error) => {
                return PeerCheck::not_probed(
                    subject,
                    &format!("not probed, because listing this host's sessions failed: {error}"),
                );
            }
        }
        if peer.connect == Connect::Passive {
            return PeerCheck::not_probed(subject, "passive peer, which connects once vipcast is running");
        }
        // The router's idle time may have begun during the search for a session.
        let retry_until = *deadline.get_or_insert_with(|| now() + IDLE_HOLD_TIME);
        let may_fall_back = peer.chooses_families() && attempt.families == peer.families;
        match reach(&attempt, speaker, depth, CONNECT_TIMEOUT).await {
            // A session would offer other families too.
            Ok(Reach::Mismatch(Mismatch::Capabilities(objection))) if may_fall_back => {
                attempt.families = objection.next_offer(&peer.families, peer.transport());
                deadline = Some(now() + IDLE_HOLD_TIME);
                sleep(RETRY_INTERVAL).await;
            }
            // FRR rejects a family with a Cease that has no subcode.
            Ok(Reach::Rejects(cease)) if cease.error() == (6, 0) && may_fall_back && peer.families.len() > 1 => {
                attempt.families = [needed_family(peer.avoid_source.iter().copied(), peer.host.address())].into();
                deadline = Some(now() + IDLE_HOLD_TIME);
                sleep(RETRY_INTERVAL).await;
            }
            Ok(Reach::Closes) if now() < retry_until => sleep(RETRY_INTERVAL).await,
            outcome => break outcome,
        }
    };
    classify_probe(subject, peer, outcome)
}

/// The result for a peer that has been probed.
fn classify_probe(subject: String, peer: &PeerSettings, outcome: Result<Reach, Error>) -> PeerCheck {
    let is_unreachable = matches!(
        outcome,
        Ok(Reach::Closes | Reach::Rejects(_) | Reach::Refused | Reach::TimedOut | Reach::OutOfReach | Reach::Failed(_))
    );
    let check = describe_probe(subject, peer, outcome);
    let reachability = match check.verdict {
        Verdict::Pass => Reachability::Usable,
        Verdict::Unknown | Verdict::Warning | Verdict::Error if is_unreachable => Reachability::Unreachable,
        Verdict::Unknown | Verdict::Warning | Verdict::Error => Reachability::Other,
    };
    PeerCheck { check, reachability }
}

/// The finding and the remedy for each outcome of a connection attempt.
fn describe_probe(subject: String, peer: &PeerSettings, outcome: Result<Reach, Error>) -> Check {
    let remedy = |obstacle: Obstacle| obstacle.remedy(peer.password.is_some());
    match outcome {
        Ok(Reach::Answers { asn: Some(asn), .. }) if peer.asn.is_some_and(|expected| expected != asn) => {
            Check::from_finding(Mismatch::PeerAs { actual: asn, expected: peer.asn }.finding(&peer.name(), &[].into()))
        }
        Ok(Reach::Mismatch(mismatch)) => Check::from_finding(mismatch.finding(&peer.name(), &[].into())),
        Ok(Reach::Answers { from, asn: Some(asn) }) => {
            Check::pass(subject, format!("is reachable from {}, and is in AS {asn}", from.ip()))
        }
        Ok(Reach::Answers { from, asn: None }) => Check::pass(subject, format!("is reachable from {}", from.ip())),
        Ok(Reach::Rejects(notification)) => Check::fail(subject, format!("rejected the session: {notification}"))
            .remedy(remedy(Obstacle::Received(notification.error()))),
        Ok(Reach::Closes) => {
            Check::fail(subject, "accepted the connection and closed it immediately").remedy(remedy(Obstacle::Closed))
        }
        Ok(Reach::OutOfReach) => Check::fail(subject, "is not directly connected, and multihop is off (TTL 1)")
            .remedy(remedy(Obstacle::OutOfReach)),
        Ok(Reach::Refused) => Check::fail(subject, "connection refused").remedy(remedy(Obstacle::Refused)),
        Ok(Reach::TimedOut) if placeholder::is_used_by(peer) => placeholder::unanswered(subject),
        Ok(Reach::TimedOut) => {
            let finding = format!("connection timed out after {} s", CONNECT_TIMEOUT.as_secs());
            Check::fail(subject, finding).remedy(remedy(Obstacle::TimedOut))
        }
        Ok(Reach::Failed(reason)) => Check::fail(subject, format!("cannot be reached: {reason}")),
        Err(error) => Check::fail(subject, error.sentence()),
    }
}

#[cfg(test)]
mod tests;
