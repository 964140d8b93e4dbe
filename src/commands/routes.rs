//! `vipcast routes`: which prefix each BGP peer was sent, and with which attributes. Pure.
//!
//! It only rearranges the status of the processes, so it follows the status's access rules and reads earlier releases.

use std::collections::{BTreeMap, HashMap};

use serde::Serialize;

use crate::daemon::status::document::{ESTABLISHED, NodeStatus, Peer, Unsendable, VERSION};
use crate::daemon::status::page::pluralize;
use crate::daemon::status::sent_attributes::{SentAttributes, describe_as_path};
use crate::daemon::status::table::Text;
use vipcast_base::findings::summarize;
use vipcast_wire::bgp::Origin;

const COLUMNS: [&str; 9] =
    ["NODE", "PEER", "PREFIX", "NEXT HOP", "MED", "LOCAL_PREF", "AS PATH", "ORIGIN", "COMMUNITIES"];

/// The JSON document. Field names and values are a versioned interface.
#[derive(Debug, Serialize)]
pub(crate) struct Routes<'a> {
    version: u32,
    sessions: Vec<Session<'a>>,
    /// What could not be read.
    warnings: &'a [String],
}

/// One BGP session of one process. The fields are those of a peer in the status.
#[derive(Debug, Serialize)]
struct Session<'a> {
    node: &'a str,
    local: Option<&'a str>,
    local_as: Option<u32>,
    peer: &'a str,
    peer_as: Option<u32>,
    description: Option<&'a str>,
    state: &'a str,
    routes: Vec<Route<'a>>,
    unsendable: &'a [Unsendable],
}

#[derive(Debug, Serialize)]
struct Route<'a> {
    prefix: &'a str,
    /// Omitted if the process hides them from a client without its key.
    #[serde(flatten)]
    attributes: Option<Attributes<'a>>,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Attributes<'a> {
    next_hop: &'a str,
    med: Option<u32>,
    local_pref: Option<u32>,
    as_path: &'a [u32],
    origin: Origin,
    communities: &'a [String],
}

impl<'a> From<&'a SentAttributes> for Attributes<'a> {
    fn from(sent: &'a SentAttributes) -> Self {
        let SentAttributes { next_hop, med, local_pref, as_path, origin, communities, .. } = sent;
        Self { next_hop, med: *med, local_pref: *local_pref, as_path, origin: *origin, communities }
    }
}

impl<'a> Routes<'a> {
    pub(crate) fn new(statuses: impl IntoIterator<Item = &'a NodeStatus>, warnings: &'a [String]) -> Self {
        let mut sessions = Vec::new();
        for status in statuses {
            sessions.extend(status.peers.iter().map(|peer| Session::new(status, peer)));
        }
        sessions.sort_by_key(|session| session.node);
        Self { version: VERSION, sessions, warnings }
    }

    /// One row for each route, so that a search for a prefix finds all its peers.
    pub(crate) fn render(&self) -> String {
        let mut text = Text::default();
        if !self.sessions.is_empty() {
            text.rows(&COLUMNS, self.sessions.iter().flat_map(Session::rows));
            text.remarks(self.sessions.iter().flat_map(Session::remarks));
            text.blank();
        }
        for warning in self.warnings {
            text.field("warning", warning);
        }
        text.line("", &self.summary());
        text.0
    }

    fn summary(&self) -> String {
        if self.sessions.is_empty() {
            return "no BGP peers; `vipcast status` shows where the VIPs are announced".to_owned();
        }
        let routes = self.sessions.iter().map(|session| session.routes.len()).sum();
        let established = self.sessions.iter().filter(|session| session.state == ESTABLISHED).count();
        format!("{} sent; {established} of {} sessions established", pluralize(routes, "route"), self.sessions.len())
    }
}

impl<'a> Session<'a> {
    fn new(status: &'a NodeStatus, peer: &'a Peer) -> Self {
        let mut attributes = HashMap::new();
        for sent in status.sent_attributes.iter().filter(|sent| sent.peer == peer.peer) {
            attributes.extend(sent.routes.iter().map(|prefix| (prefix, Attributes::from(sent))));
        }
        let routes = peer.announced.iter().map(|prefix| Route { prefix, attributes: attributes.get(prefix).copied() });
        Self {
            node: &status.node,
            local: peer.local.as_deref(),
            local_as: peer.local_as,
            peer: &peer.peer,
            peer_as: peer.peer_as,
            description: peer.description.as_deref(),
            state: &peer.state,
            routes: routes.collect(),
            unsendable: &peer.unsendable,
        }
    }

    fn rows(&self) -> impl Iterator<Item = Vec<String>> {
        self.routes.iter().map(|route| {
            let mut row = vec![self.node.to_owned(), self.peer.to_owned(), route.prefix.to_owned()];
            match &route.attributes {
                Some(attributes) => row.extend(attributes.cells()),
                None => row.push("(hidden)".to_owned()),
            }
            row
        })
    }

    /// Why the peer has no rows, or lacks some.
    fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        if self.state != ESTABLISHED {
            remarks.push(format!("the session is {}", self.state));
        }
        let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
        for Unsendable { route, why } in self.unsendable {
            by_reason.entry(why).or_default().push(route);
        }
        remarks.extend(by_reason.iter().map(|(why, routes)| format!("{} not sent: {why}", summarize(routes))));
        remarks.into_iter().map(|remark| format!("{} to {}: {remark}", self.node, self.peer)).collect()
    }
}

impl Attributes<'_> {
    fn cells(&self) -> [String; 6] {
        let number = |value: Option<u32>| value.map_or_else(|| "-".to_owned(), |value| value.to_string());
        [
            self.next_hop.to_owned(),
            number(self.med),
            number(self.local_pref),
            describe_as_path(self.as_path),
            self.origin.to_string(),
            self.communities.join(" "),
        ]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::daemon::status::anonymous::AnonymousView;
    use crate::daemon::status::document::tests::example;

    /// The first peer has two routes with different attributes, and cannot get a third. The second peer is down.
    fn status(node: &str) -> NodeStatus {
        let mut status = NodeStatus { node: node.to_owned(), ..example() };
        status.peers[0].announced = vec!["10.88.0.9/32".to_owned(), "10.88.0.40/32".to_owned()];
        let sent = json!([
            {"peer": "10.77.0.1:179", "routes": ["10.88.0.40/32"], "origin": Origin::Igp, "as_path": [65000],
             "next_hop": "10.77.0.11", "med": 8, "local_pref": null, "communities": ["65000:1", "no-export"]},
            {"peer": "10.77.0.1:179", "routes": ["10.88.0.9/32"], "origin": Origin::Egp, "as_path": [65000, 65000],
             "next_hop": "10.77.0.11", "med": null, "local_pref": null, "communities": []},
        ]);
        NodeStatus { sent_attributes: serde_json::from_value(sent).unwrap(), ..status }
    }

    #[test]
    fn each_route_has_its_own_attributes_unless_the_process_hides_them() {
        let statuses = [AnonymousView::default().status(status("n2")), status("n1")];
        let warnings = ["n3 is unreachable".to_owned()];
        let routes = Routes::new(&statuses, &warnings);
        let expected = "\
NODE  PEER           PREFIX         NEXT HOP    MED  LOCAL_PREF  AS PATH    ORIGIN  COMMUNITIES
n1    10.77.0.1:179  10.88.0.9/32   10.77.0.11  -    -           65000 x 2  egp
n1    10.77.0.1:179  10.88.0.40/32  10.77.0.11  8    -           65000      igp     65000:1 no-export
n2    10.77.0.1:179  10.88.0.9/32   (hidden)
n2    10.77.0.1:179  10.88.0.40/32  (hidden)
  n1 to 10.77.0.1:179: fd88::40/128 not sent: the peer did not negotiate this address family
  n1 to 10.77.0.2:179: the session is Idle
  n2 to 10.77.0.1:179: fd88::40/128 not sent: the peer did not negotiate this address family
  n2 to 10.77.0.2:179: the session is Idle

warning n3 is unreachable
4 routes sent; 2 of 4 sessions established
";
        assert_eq!(routes.render(), expected);

        let document = serde_json::to_value(&routes).unwrap();
        let route = json!({
            "prefix": "10.88.0.40/32", "next_hop": "10.77.0.11", "med": 8, "local_pref": null, "as_path": [65000],
            "origin": Origin::Igp, "communities": ["65000:1", "no-export"],
        });
        assert_eq!(document["sessions"][0]["routes"][1], route);
        assert_eq!(document["sessions"][2]["routes"][1], json!({"prefix": "10.88.0.40/32"}));
    }

    #[test]
    fn a_node_without_bgp_has_no_table() {
        let text = Routes::new([&NodeStatus::default()], &[]).render();
        assert_eq!(text, "no BGP peers; `vipcast status` shows where the VIPs are announced\n");
    }
}
