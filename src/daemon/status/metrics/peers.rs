//! The metrics of the BGP and BFD sessions, with one series for each peer.

use super::{INFO, Sample, Scrape, from_bool, from_u64, from_usize};
use crate::daemon::status::document::{Counts, Peer};

/// The prefixes of kube-vip's session state labels. Older releases use none.
const SESSION_STATE_PREFIXES: [&str; 2] = ["", "SESSION_STATE_"];
const SESSION_STATES: [&str; 6] = ["IDLE", "CONNECT", "ACTIVE", "OPENSENT", "OPENCONFIRM", "ESTABLISHED"];

pub(super) fn add_peers(scrape: &Scrape, peers: &[Peer]) {
    let states = peers.iter().flat_map(session_state_samples);
    let help = "1 for the current state of the BGP session.";
    scrape.gauge("kube_vip_manager_bgp_session_info", help, &["state", "peer"], states);

    let names = peers.iter().filter_map(|peer| Some((vec![peer.peer.clone(), peer.description.clone()?], INFO)));
    scrape.gauge("vipcast_bgp_peer_info", "The configured description of the peer.", &["peer", "description"], names);

    let establishments = peer_samples(peers, |peer| Some(from_u64(peer.times_up)));
    scrape.counter(
        "vipcast_bgp_sessions_total",
        "Number of times the BGP session was established.",
        &["peer"],
        establishments,
    );

    let routes = peer_samples(peers, |peer| Some(from_usize(peer.announced.len())));
    scrape.gauge("vipcast_bgp_routes", "Number of routes advertised to the peer.", &["peer"], routes);

    let hold_times_left = peer_samples(peers, hold_seconds_left);
    scrape.gauge("vipcast_bgp_hold_left_seconds", "Seconds until the hold timer expires.", &["peer"], hold_times_left);

    add_bfd(scrape, peers);
    add_messages(scrape, peers);
}

fn add_bfd(scrape: &Scrape, peers: &[Peer]) {
    let is_up = peer_samples(peers, |peer| Some(from_bool(peer.bfd.as_ref()?.state == "Up")));
    scrape.gauge("vipcast_bfd_up", "Whether the BFD session is up.", &["peer"], is_up);

    let failures = peer_samples(peers, |peer| Some(from_u64(peer.bfd.as_ref()?.failures)));
    scrape.counter("vipcast_bfd_failures_total", "Number of path failures detected by BFD.", &["peer"], failures);
}

fn add_messages(scrape: &Scrape, peers: &[Peer]) {
    let messages = peers.iter().flat_map(|peer| message_samples(peer, &peer.messages));
    let labels = ["peer", "direction", "type"];
    scrape.counter("vipcast_bgp_messages_total", "Messages sent to the peer and received from it.", &labels, messages);

    let notifications = peers.iter().flat_map(|peer| message_samples(peer, &peer.notifications));
    let labels = ["peer", "direction", "code"];
    scrape.counter("vipcast_bgp_notifications_total", "NOTIFICATIONs by code and subcode.", &labels, notifications);
}

/// One sample for each peer that has a value.
fn peer_samples(peers: &[Peer], value: fn(&Peer) -> Option<f64>) -> Vec<Sample> {
    peers.iter().filter_map(|peer| Some((vec![peer.peer.clone()], value(peer)?))).collect()
}

/// As in kube-vip, each state has a series, which is 1 for the current state and 0 for the others.
fn session_state_samples(peer: &Peer) -> Vec<Sample> {
    let mut samples = Vec::new();
    for prefix in SESSION_STATE_PREFIXES {
        for state in SESSION_STATES {
            let is_current = peer.state.eq_ignore_ascii_case(state);
            samples.push((vec![format!("{prefix}{state}"), peer.peer.clone()], from_bool(is_current)));
        }
    }
    samples
}

fn hold_seconds_left(peer: &Peer) -> Option<f64> {
    // A hold time of 0 disables the timer.
    let hold = peer.hold_time_seconds.filter(|seconds| *seconds > 0)?;
    let last_received = peer.heard.as_ref()?;
    Some((from_u64(hold) - last_received.seconds_ago).max(0.0))
}

fn message_samples(peer: &Peer, Counts { sent, received }: &Counts) -> Vec<Sample> {
    let mut samples = Vec::new();
    for (direction, counts) in [("sent", sent), ("received", received)] {
        for (kind, number) in counts {
            samples.push((vec![peer.peer.clone(), direction.to_owned(), kind.clone()], from_u64(*number)));
        }
    }
    samples
}
