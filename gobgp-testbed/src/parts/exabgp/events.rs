//! Reconstructs routes and sessions by replaying `ExaBGP`'s JSON events, because it has no RIB to query.

use std::net::IpAddr;

use anyhow::{Context, Result};
use serde_json::Value;

use super::event_log;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::parts::communities;
use crate::parts::records::complete_lines;
use crate::parts::router::{BgpPath, Family, Neighbor, Origin, Session};

/// All events so far, except for an incomplete last line.
fn read_events(host: &Host) -> Result<Vec<Value>> {
    let text = std::fs::read_to_string(event_log(host))?;
    let mut events = Vec::new();
    for line in complete_lines(&text) {
        events.push(serde_json::from_str(line).with_context(|| format!("exabgp wrote {line:?}"))?);
    }
    Ok(events)
}

fn event_peer(event: &Value) -> Option<IpAddr> {
    event.pointer("/neighbor/address/peer")?.as_str()?.parse().ok()
}

pub(in crate::parts) fn paths(host: &Host, prefix: &str) -> Result<Vec<BgpPath>> {
    replay_paths(&read_events(host)?, prefix)
}

/// Returns the latest path from each peer that is not withdrawn. `ExaBGP` selects no best path, so all count as best.
fn replay_paths(events: &[Value], prefix: &str) -> Result<Vec<BgpPath>> {
    let mut table: Vec<(IpAddr, BgpPath)> = Vec::new();
    for event in events {
        let Some(peer) = event_peer(event) else { continue };
        let update = event.pointer("/neighbor/message/update").unwrap_or(&Value::Null);
        let is_session_down = event.text_at("/neighbor/state") == "down";
        let next_hop = announced_next_hop(update, prefix);

        // A new announcement replaces the peer's earlier path, too.
        if withdraws(update, prefix) || is_session_down || next_hop.is_some() {
            table.retain(|(from, _)| *from != peer);
        }
        if let Some(next_hop) = next_hop {
            let attributes = update.get("attribute").unwrap_or(&Value::Null);
            table.push((peer, parse_path(prefix, next_hop, attributes)?));
        }
    }
    Ok(table.into_iter().map(|(_, path)| path).collect())
}

/// The key under which an update lists the prefixes of this prefix's family.
fn family_key(prefix: &str) -> String {
    format!("{} unicast", Family::of_prefix(prefix).keyword())
}

fn withdraws(update: &Value, prefix: &str) -> bool {
    let withdrawals = update.pointer(&format!("/withdraw/{}", family_key(prefix)));
    withdrawals.is_some_and(|list| contains_prefix(list, prefix))
}

/// The next hop with which an update announces `prefix`, if it does.
fn announced_next_hop<'a>(update: &'a Value, prefix: &str) -> Option<&'a str> {
    let prefixes_by_next_hop = update.pointer(&format!("/announce/{}", family_key(prefix)))?.as_object()?;
    let (next_hop, _) = prefixes_by_next_hop.iter().find(|(_, list)| contains_prefix(list, prefix))?;
    Some(next_hop)
}

fn contains_prefix(list: &Value, prefix: &str) -> bool {
    list.items_at("").iter().any(|entry| entry.text_at("/nlri") == prefix)
}

fn parse_path(prefix: &str, next_hop: &str, attributes: &Value) -> Result<BgpPath> {
    let asns = attributes.items_at("/as-path").iter();
    Ok(BgpPath {
        prefix: prefix.to_owned(),
        next_hop: next_hop.parse().with_context(|| format!("exabgp wrote the next hop {next_hop:?}"))?,
        as_path: asns.filter_map(|asn| u32::try_from(asn.as_u64()?).ok()).collect(),
        origin: Origin::from_name(attributes.text_at("/origin"))?,
        med: attributes.u32_at("/med"),
        local_pref: attributes.u32_at("/local-preference"),
        communities: communities::from_exabgp(attributes)?,
        best: true,
    })
}

pub(in crate::parts) fn sessions(host: &Host, neighbors: &[Neighbor]) -> Result<Vec<Session>> {
    let events = read_events(host)?;
    Ok(neighbors.iter().map(|neighbor| replay_session(&events, neighbor.address)).collect())
}

/// The session's state and last error after these events.
fn replay_session(events: &[Value], address: IpAddr) -> Session {
    let mut state = "";
    let mut last_error = "";
    for event in events {
        if event_peer(event) != Some(address) || event.text_at("/type") != "state" {
            continue;
        }
        state = event.text_at("/neighbor/state");
        if let Some(Value::String(reason)) = event.pointer("/neighbor/reason") {
            last_error = reason;
        }
    }
    Session { peer: address, established: state == "up", state: state.to_owned(), last_error: last_error.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: &str, rest: &str) -> Value {
        let text = format!(
            r#"{{"exabgp":"4.0.1","type":"{kind}","neighbor":{{"address":{{"local":"10.77.0.5","peer":"10.77.0.11"}},
            "asn":{{"local":65005,"peer":65000}},{rest}}}}}"#
        );
        serde_json::from_str(&text).unwrap()
    }

    fn announced() -> Value {
        event(
            "update",
            r#""direction":"receive","message":{"update":{"attribute":{"origin":"igp","as-path":[65000],
            "confederation-path":[],"med":7,"community":[[65000,1]]},"announce":{"ipv4 unicast":{"10.77.0.11":[{"nlri":"10.88.0.40/32"}]}}}}"#,
        )
    }

    #[test]
    fn replays_exabgp_4_2_events() {
        let withdrawn =
            event("update", r#""message":{"update":{"withdraw":{"ipv4 unicast":[{"nlri":"10.88.0.40/32"}]}}}"#);
        let down = event("state", r#""state":"down","reason":"peer reset""#);
        let expected = BgpPath {
            prefix: "10.88.0.40/32".to_owned(),
            next_hop: [10, 77, 0, 11].into(),
            as_path: vec![65000],
            origin: Origin::Igp,
            med: Some(7),
            local_pref: None,
            communities: ["65000:1".to_owned()].into(),
            best: true,
        };
        assert_eq!(replay_paths(&[announced(), announced()], "10.88.0.40/32").unwrap(), [expected]);
        assert_eq!(replay_paths(&[announced()], "10.88.0.41/32").unwrap(), []);
        assert_eq!(replay_paths(&[announced(), withdrawn], "10.88.0.40/32").unwrap(), []);
        assert_eq!(replay_paths(&[announced(), down], "10.88.0.40/32").unwrap(), []);
    }

    #[test]
    fn parses_session_and_last_error() {
        let up = event("state", r#""state":"up""#);
        let down = event("state", r#""state":"down","reason":"peer reset""#);
        let peer = IpAddr::from([10, 77, 0, 11]);
        let session_of = |events: &[Value]| replay_session(events, peer);
        let expected = Session { peer, established: true, state: "up".to_owned(), last_error: "peer reset".to_owned() };
        assert_eq!(session_of(&[down.clone(), up, announced()]), expected);
        let expected = Session { established: false, state: "down".to_owned(), ..expected };
        assert_eq!(session_of(&[down]), expected);
    }
}
