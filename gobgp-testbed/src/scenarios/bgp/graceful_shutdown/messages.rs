//! Peer descriptions in vipcast's log, and shutdown messages in the routers' logs (RFC 9003).

use std::time::Duration;

use anyhow::Result;

use super::{cease_log_line, log_marks, spec, start_routers, wait_clean_exit, wait_paths_on_all};
use crate::events::event;
use crate::expect::{Peering, external, peer_name};
use crate::lab::node_address;
use crate::parts::router::RouterKind;
use crate::site::Site;
use crate::wait::TIMEOUT;

/// The longest shutdown message, in octets.
const MAX_MESSAGE_LENGTH: usize = 255;

/// vipcast logs each peer's description, and each router logs the shutdown message: the default, a short one or the
/// longest possible.
pub(crate) fn run(site: &mut Site) -> Result<()> {
    let routers = start_routers(site, Peering::Ebgp, &[1])?;
    let vipcast = site.vipcast(1, &spec(site, 1, Peering::Ebgp, peer_options))?;
    wait_paths_on_all(&routers, &[external(node_address(1), None)])?;

    let marks = log_marks(&routers)?;
    vipcast.term()?;
    wait_clean_exit(&vipcast)?;
    for (router, mark) in routers.iter().zip(marks) {
        let kind = router.kind();
        router.log()?.wait_line(mark, &[&cease_log_line(kind, &shutdown_text(kind))], TIMEOUT)?;

        // Every line about the session carries the description. The process has exited, so its log is complete.
        let peer = peer_name(kind.address());
        let session_up = event("session_state").field("from", "OpenConfirm").field("to", "Established");
        let session_down = event("session_state").field("to", "Idle");
        for pattern in [session_up, event("route_advertised"), event("route_withdrawn"), session_down] {
            vipcast.wait_log(&pattern.field("peer", &peer).field("description", description(kind)), Duration::ZERO)?;
        }
    }
    Ok(())
}

fn description(kind: RouterKind) -> String {
    format!("spine {kind}")
}

/// Every peer has a description. gobgpd has no message of its own, and so gets the default.
fn peer_options(kind: RouterKind) -> String {
    let description = description(kind);
    if kind == RouterKind::Gobgpd {
        format!("description={description}")
    } else {
        format!("description={description};shutdown-text={}", shutdown_text(kind))
    }
}

/// The message that each router must receive.
fn shutdown_text(kind: RouterKind) -> String {
    match kind {
        RouterKind::Gobgpd => "vipcast is shutting down on this node".to_owned(),
        RouterKind::Openbgpd => "rack 7 moves: ask the night shift".to_owned(),
        RouterKind::Bird | RouterKind::Frr | RouterKind::Exabgp => {
            "back-at-noon.".chars().cycle().take(MAX_MESSAGE_LENGTH).collect()
        }
    }
}
