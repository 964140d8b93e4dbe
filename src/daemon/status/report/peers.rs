//! The BGP sessions and what they were sent, for the status document.

use std::collections::{BTreeMap, HashMap};

use super::Report;
use crate::daemon::status::document::{self, Since};
use crate::daemon::status::sent_attributes::SentAttributes;
use crate::daemon::status::timestamps::Moment;
use vipcast_protocols::bfd;
use vipcast_protocols::bgp::adj_out::{Path, Unsendable};
use vipcast_protocols::bgp::{Direction, PeerKey, PeerStatus, StatusMessage};

impl Report<'_> {
    pub(super) fn peer(&self, key: &PeerKey, peer: &PeerStatus) -> document::Peer {
        document::Peer {
            announced: peer.announced.keys().map(ToString::to_string).collect(),
            unsendable: unsendable_routes(peer),
            ..self.session(key, peer)
        }
    }

    /// A peer without its routes.
    pub(super) fn session(&self, key: &PeerKey, peer: &PeerStatus) -> document::Peer {
        let negotiated = peer.session();
        let traffic = peer.traffic.counts();
        let settings = self.speaker.peers.iter().find(|settings| settings.key() == *key);

        document::Peer {
            peer: key.to_string(),
            description: settings.and_then(|settings| settings.description.clone()),
            peer_as: settings.and_then(|settings| settings.asn).or_else(|| peer.remote_as()),
            local_as: settings.map(|settings| self.speaker.for_peer(settings).local_as),
            router: peer.found.map(|address| address.to_string()),
            state: peer.state.to_string(),
            since: Since::new(peer.since, &self.moment),
            local: peer.local.map(|local| local.to_string()),
            times_up: peer.established_count,
            hold_time_seconds: negotiated.map(|negotiated| negotiated.hold_time.map_or(0, |hold| hold.as_secs())),
            bfd: peer.bfd.as_ref().map(|bfd| bfd_session(bfd, &self.moment)),
            last_error: peer.last_error.as_ref().map(ToString::to_string),
            last_down: peer.last_down.as_ref().map(|message| timed_message(message, &self.moment)),
            last_sent: peer.last_sent.as_ref().map(|message| timed_message(message, &self.moment)),
            last_received: peer.last_received.as_ref().map(|message| timed_message(message, &self.moment)),
            announced: Vec::new(),
            unsendable: Vec::new(),
            heard: traffic.last_received_at.map(|at| Since::new(at, &self.moment)),
            messages: counts_by_direction(&traffic.messages, |kind| kind.name().to_owned()),
            notifications: counts_by_direction(&traffic.notifications, |(code, subcode)| format!("{code}/{subcode}")),
        }
    }
}

/// Groups the routes that a peer was sent by their attributes, in the order of each group's first prefix.
pub(super) fn sent_attributes(key: &PeerKey, peer: &PeerStatus) -> Vec<SentAttributes> {
    let mut groups: Vec<SentAttributes> = Vec::new();
    let mut positions: HashMap<&Path, usize> = HashMap::new();
    for (prefix, path) in peer.paths.iter() {
        let position = *positions.entry(path).or_insert(groups.len());
        match groups.get_mut(position) {
            Some(group) => group.routes.push(prefix.to_string()),
            None => groups.push(SentAttributes {
                peer: key.to_string(),
                routes: vec![prefix.to_string()],
                origin: path.origin,
                as_path: path.as_path.clone(),
                next_hop: path.next_hop.address().to_string(),
                med: path.med,
                local_pref: path.local_pref,
                communities: path.communities.iter().map(|community| community.to_string()).collect(),
            }),
        }
    }
    groups
}

/// Splits counters into sent and received ones. `name` turns a key into its name in the document.
fn counts_by_direction<K>(all: &BTreeMap<(Direction, K), u64>, name: fn(&K) -> String) -> document::Counts {
    let mut counts = document::Counts::default();
    for ((direction, key), count) in all {
        let by_name = match direction {
            Direction::Sent => &mut counts.sent,
            Direction::Received => &mut counts.received,
        };
        by_name.insert(name(key), *count);
    }
    counts
}

fn unsendable_routes(peer: &PeerStatus) -> Vec<document::Unsendable> {
    // A route that is meant for other peers is not a problem of this one.
    let unsendable = peer.unsendable.iter().filter(|(_, why)| **why != Unsendable::OtherPeers);
    unsendable.map(|(route, why)| document::Unsendable { route: route.to_string(), why: why.to_string() }).collect()
}

fn timed_message(message: &StatusMessage, moment: &Moment) -> document::TimedMessage {
    document::TimedMessage { at: Since::new(message.at, moment), text: message.text.clone() }
}

fn bfd_session(bfd: &bfd::SessionStatus, moment: &Moment) -> document::Bfd {
    document::Bfd {
        state: bfd.view.state.to_string(),
        since: Since::new(bfd.since, moment),
        detection_ms: bfd.view.detection_time.map(|time| time.as_secs_f64() * 1000.0),
        failures: bfd.failures,
        last_failure: bfd.last_failure.map(|cause| cause.to_string()),
        trouble: bfd.error.clone(),
    }
}
