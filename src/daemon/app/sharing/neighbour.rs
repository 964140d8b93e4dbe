//! Finds out what the node's control-plane process needs: from its relay, its status, or its TCP connection.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::Request;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::daemon::control::client;
use crate::daemon::control::protocol::{self, Command, MAX_RESPONSE_BYTES};
use crate::daemon::http::DEFAULT_PORT;
use crate::daemon::status::document::{NodeStatus, Peer, health_state};
use vipcast_announcer::bgp::speaker;
use vipcast_base::peer::LocalEnd;
use vipcast_integrations::http::Client;
use vipcast_protocols::bgp::SessionProbe;
use vipcast_settings::Config;
use vipcast_settings::options::CONTROL_SOCKET;

const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

/// How far this process has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Its peers may not be known yet.
    Unconfigured,
    /// It is about to open its sessions.
    Starting,
    Running,
}

/// The status of the control-plane process, if one answers and has started.
pub(super) async fn status(config: &Config) -> Option<NodeStatus> {
    let default_name = Path::new(CONTROL_SOCKET.default).file_name()?;
    let socket = config.control_socket.as_ref().map(|own| own.with_file_name(default_name));
    let status = match status_at(socket.filter(|socket| Some(socket) != config.control_socket.as_ref())).await {
        Some(status) => status,
        None => status_from_http(config).await?,
    };
    let has_control_plane = status.vips.iter().any(|vip| vip.services.is_empty());
    let is_waiting = status.peers.is_empty() && status.health.state == health_state::WAITING;
    (has_control_plane && !is_waiting).then_some(status)
}

async fn status_at(socket: Option<PathBuf>) -> Option<NodeStatus> {
    let socket = socket?;
    spawn_blocking(move || client::send(&socket, &protocol::Request::new(Command::Status))).await.ok()?.ok()
}

/// With SELinux, or a manifest from kube-vip, the pods share only the network.
async fn status_from_http(config: &Config) -> Option<NodeStatus> {
    if config.http.is_some_and(|own| own.port() == DEFAULT_PORT) {
        return None;
    }
    let client = Client::for_origin(&format!("http://{}:{DEFAULT_PORT}", Ipv4Addr::LOCALHOST), None).ok()?;
    let request = Request::get("/status").body(Vec::new()).ok()?;
    let reply = timeout(HTTP_TIMEOUT, client.send(request, MAX_RESPONSE_BYTES)).await.ok()?.ok()?;
    serde_json::from_slice(&reply.body).ok()
}

/// Whether the process with this status serves Services, if that shows.
pub(super) fn serves_services(status: &NodeStatus) -> Option<bool> {
    if status.ignores_services {
        return Some(false);
    }
    let knows_services = !status.services.is_empty() || status.vips.iter().any(|vip| !vip.services.is_empty());
    // Only a process with Services has names to hide.
    (knows_services || status.pool.is_some() || status.names_hidden.is_some()).then_some(true)
}

/// Whether the control plane needs the session with each peer, if that shows. A process that `defers` also
/// counts an unknown speaker that has one of the sessions, and a session whose source is unknown.
pub(super) async fn sessions(
    config: &Config,
    status: Option<&NodeStatus>,
    stage: Stage,
    defers: bool,
) -> Vec<(String, Option<bool>)> {
    // No OPEN is sent with these settings, so they need no router ID.
    let speaker = speaker::settings(config, Ipv4Addr::UNSPECIFIED);
    let mut verdicts = Vec::new();
    let mut has_other_announcer = false;
    for peer in &speaker.peers {
        let probe = SessionProbe { peer, config: &speaker };
        let is_needed = probe.is_hosted().await.or_else(|| is_needed_by(status?, probe, stage, defers));
        if is_needed.is_none() && defers && probe.has_other_announcer() {
            has_other_announcer = true;
        }
        verdicts.push((peer.name(), is_needed));
    }

    // Such a speaker does not show its other routers, which may only be down at the moment.
    if has_other_announcer && !has_predecessor(config).await {
        for (_, is_needed) in &mut verdicts {
            is_needed.get_or_insert(true);
        }
    }
    verdicts
}

/// Judges a control-plane process that has no relay, or one that this process cannot reach.
fn is_needed_by(status: &NodeStatus, probe: SessionProbe<'_>, stage: Stage, defers: bool) -> Option<bool> {
    let name = probe.peer.name();
    let Some(theirs) = status.peers.iter().find(|peer| peer.peer == name) else { return Some(false) };
    if let Some(local) = theirs.local.as_ref().and_then(|local| local.parse::<SocketAddr>().ok()) {
        return Some(probe.is_from(local.ip()));
    }
    // Without a connection, its source address is unknown. If it has never had one, this process may be the cause.
    let may_conflict = defers && !matches!(probe.peer.source, LocalEnd::Address(_));
    (may_conflict && (stage == Stage::Starting || theirs.times_up == 0)).then_some(true)
}

/// Whether the process at this one's control socket has a session, as the previous pod does during a surge.
async fn has_predecessor(config: &Config) -> bool {
    status_at(config.control_socket.clone()).await.is_some_and(|status| status.peers.iter().any(Peer::is_established))
}
