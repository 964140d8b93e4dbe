//! The table of BGP peers in `vipcast status`, and the remarks below it. Pure.

use super::age;
use super::text::Text;
use crate::daemon::status::document::{Bfd, Peer, TimedMessage};
use crate::daemon::status::sent_attributes::SentAttributes;

/// The number of attribute sets that are listed for each peer.
const MAX_ATTRIBUTE_SETS: usize = 5;

/// Adds one row for each peer, followed by the remarks on all of them.
pub(super) fn add_peers(text: &mut Text, peers: &[Peer], sent: &[SentAttributes]) {
    text.rows(&["PEER", "STATE", "SINCE", "HOLD", "BFD", "ROUTES", "NAME"], peers.iter().map(peer_row));
    for peer in peers {
        add_sent_attributes(text, peer, sent);
        add_peer_remarks(text, peer);
    }
}

fn add_sent_attributes(text: &mut Text, peer: &Peer, sent: &[SentAttributes]) {
    let mut sets = sent.iter().filter(|set| set.peer == peer.peer);
    for set in sets.by_ref().take(MAX_ATTRIBUTE_SETS) {
        text.line("  ", &format!("{}: {}", peer.peer, set.describe()));
    }
    let hidden: usize = sets.map(|set| set.routes.len()).sum();
    if hidden > 0 {
        text.line("  ", &format!("{}: {hidden} more sent with other attributes; use --json for all", peer.peer));
    }
}

fn peer_row(peer: &Peer) -> Vec<String> {
    let hold = match peer.hold_time_seconds {
        None => "-".to_owned(),
        // A hold time of 0 disables the timer.
        Some(0) => "none".to_owned(),
        Some(seconds) => format!("{seconds} s"),
    };
    let bfd = match &peer.bfd {
        None => "-".to_owned(),
        Some(Bfd { state, detection_ms: None, .. }) => state.clone(),
        Some(Bfd { state, detection_ms: Some(ms), .. }) => format!("{state} {ms} ms"),
    };
    let name = peer.description.clone().unwrap_or_default();
    let since = age(&peer.since);
    vec![peer.peer.clone(), peer.state.clone(), since, hold, bfd, peer.announced.len().to_string(), name]
}

/// Adds the peer details that are not in its table row.
fn add_peer_remarks(text: &mut Text, peer: &Peer) {
    let mut remarks: Vec<String> = Vec::new();
    // The error of an earlier attempt no longer matters once the session is up.
    let error = if peer.is_established() { None } else { peer.last_error.as_ref() };
    if let Some(error) = error {
        remarks.push(format!("last failure: {error}"));
    }
    if let Some(down) = &peer.last_down {
        let remark = timed_remark("last down", down);
        let repeats_error = error.is_some_and(|error| remark.ends_with(error.as_str()));
        if !repeats_error {
            remarks.push(remark);
        }
    }

    if let Some(notification) = &peer.last_sent {
        remarks.push(timed_remark("sent", notification));
    }
    if let Some(notification) = &peer.last_received {
        remarks.push(timed_remark("received", notification));
    }

    if let Some(bfd) = &peer.bfd {
        if let Some(reason) = &bfd.last_failure {
            remarks.push(format!("BFD failed {}, last: {reason}", format_occurrences(bfd.failures)));
        }
        if let Some(error) = &bfd.trouble {
            remarks.push(format!("BFD: {error}"));
        }
    }
    for route in &peer.unsendable {
        remarks.push(format!("{} is not sent: {}", route.route, route.why));
    }

    for remark in remarks {
        text.line("  ", &format!("{}: {remark}", peer.peer));
    }
}

fn timed_remark(label: &str, message: &TimedMessage) -> String {
    format!("{label} {} ago: {}", age(&message.at), message.text)
}

fn format_occurrences(count: u64) -> String {
    if count == 1 { "once".to_owned() } else { format!("{count} times") }
}
