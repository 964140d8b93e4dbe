//! Builds the expected parts of a status document, in which [`MASKED`] stands for values that differ between runs.

use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::control::{Control, MASKED};
use crate::expect::peer_name;
use crate::lab::NODE_AS;
use crate::parts::router::RouterKind;

/// The width that the `status` table must fit into.
const MAX_COLUMNS: usize = 100;

/// The expected status of an established peer.
pub(crate) fn peer(kind: RouterKind, routes: &[&str]) -> Value {
    json!({
        "peer": peer_name(kind.address()),
        "description": null,
        "peer_as": kind.asn(),
        "local_as": NODE_AS,
        "router": null,
        "state": "Established",
        "since": MASKED,
        "local": MASKED,
        "times_up": 1,
        "hold_time_seconds": 9,
        "bfd": null,
        "last_error": null,
        "last_down": null,
        "last_sent": null,
        "last_received": null,
        "announced": routes,
        "unsendable": [],
    })
}

/// The expected attributes of one route without an election.
pub(crate) fn sent_attributes(kind: RouterKind, route: &str, next_hop: IpAddr) -> Value {
    json!({
        "peer": peer_name(kind.address()),
        "routes": [route],
        "origin": "igp",
        "as_path": [NODE_AS],
        "next_hop": next_hop,
        "med": null,
        "local_pref": null,
        "communities": [],
    })
}

/// Merges `fields` into the object `value`.
pub(crate) fn with(mut value: Value, fields: Value) -> Value {
    if let (Value::Object(all), Value::Object(fields)) = (&mut value, fields) {
        all.extend(fields);
    }
    value
}

/// The expected status of a VIP that is advertised to the routers in `to`.
pub(crate) fn vip(address: &str, to: &[RouterKind]) -> Value {
    let established = |kind: &RouterKind| json!({"peer": peer_name(kind.address()), "since": MASKED});
    json!({
        "address": address,
        "wanted": true,
        "bound": true,
        "announced_to": to.iter().map(established).collect::<Vec<_>>(),
        "withdrawing_from": [],
        "why_not": null,
    })
}

/// The expected status of a node without an election, excluding its peers, VIPs and events.
pub(crate) fn anycast(node: &str) -> Value {
    json!({
        "version": 1,
        "vipcast": MASKED,
        "node": node,
        "time": MASKED,
        "started": MASKED,
        "mode": "anycast",
        "configuration": {"since": MASKED, "refused": null, "needs_restart": []},
        "leadership": null,
        "fitness": {"state": "unchecked", "since": MASKED, "reason": null, "last_error": null},
        "drain": {
            "drained": false, "by_hand": false, "persistent": false, "cordoned": false, "since": null, "done": false,
        },
    })
}

/// Removes the events from the document and returns each as `kind: text`.
pub(crate) fn take_events(document: &mut Value) -> Result<Vec<String>> {
    let events = document.as_object_mut().and_then(|fields| fields.remove("events")).context("no events")?;
    let mut lines = Vec::new();
    for event in events.as_array().context("the events are not a list")? {
        let (Some(Value::String(kind)), Some(Value::String(text))) = (event.get("kind"), event.get("text")) else {
            bail!("malformed event {event}");
        };
        lines.push(format!("{kind}: {text}"));
    }
    Ok(lines)
}

/// Checks that the `status` table fits into [`MAX_COLUMNS`] and contains all `fragments`, then prints it.
pub(crate) fn expect_status_table(control: &Control, fragments: &[&str]) -> Result<()> {
    let output = control.run(&["status"])?;
    ensure!(output.code == 0 && output.err.is_empty(), "the output is {output:?}");
    let wide_lines: Vec<&str> = output.out.lines().filter(|line| line.chars().count() > MAX_COLUMNS).collect();
    ensure!(wide_lines.is_empty(), "too wide: {wide_lines:?}");
    for fragment in fragments {
        ensure!(output.out.contains(fragment), "{fragment:?} is not in\n{}", output.out);
    }

    for line in output.out.lines() {
        println!("    | {line}");
    }
    Ok(())
}
