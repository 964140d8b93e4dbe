//! Scenario 44: status, drain and robustness of the control socket.

mod drain;
mod lease;
mod socket;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::bfd::FAST;
use super::expect::{PREFIX6, external, wait_paths};
use super::monitoring::expect_metrics;
use super::{Run, Scenario, TIMEOUT};
use crate::events::event;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::node_address;
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::parts::{bird, vipcast};
use crate::site::{PREFIX, Site};
use crate::{clock, paths, wait};

/// The scenarios of this module.
pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "44-status",
        description: "`vipcast status` agrees with each router, and reports a wrong password and a route that cannot \
             be sent",
        run: Run::Site(status),
    },
    Scenario {
        name: "44-status-last-words",
        description: "`status` shows BFD and a router's shutdown message; `vipcast log debug` changes the log level",
        run: Run::Site(shutdown_message),
    },
    Scenario {
        name: "44-drain",
        description: "`vipcast drain` marks, withdraws and unbinds the VIP with no session reset or packet loss; \
             undrain restores it",
        run: Run::Site(drain::manual),
    },
    Scenario {
        name: "44-drain-restart",
        description: "only a persistent drain survives a restart; a node that starts drained advertises nothing",
        run: Run::Site(drain::restart),
    },
    Scenario {
        name: "44-drain-lease",
        description: "status of leader and follower; a drained leader hands over and leaves the election until \
             undrained",
        run: Run::Cluster(lease::drain),
    },
    Scenario {
        name: "44-cordon",
        description: "--drainOnCordon follows cordon and uncordon, and reports a missing Node",
        run: Run::Cluster(lease::cordon),
    },
    Scenario {
        name: "44-socket",
        description: "distinct errors for a control socket that is in use, stale, missing or not permitted",
        run: Run::Site(socket::availability),
    },
    Scenario {
        name: "44-socket-garbage",
        description: "malformed, idle and excess control connections affect neither session nor route",
        run: Run::Site(socket::bad_clients),
    },
];

/// A node's control socket.
pub(super) struct Control {
    node: Host,
    socket: PathBuf,
}

/// The exit code, stdout and stderr of a command.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CommandOutput {
    code: i32,
    pub(super) out: String,
    err: String,
}

impl Control {
    /// The control socket of the vipcast on `node`.
    pub(super) fn of(node: &Host) -> Self {
        Self { node: node.clone(), socket: vipcast::socket("vipcast", node) }
    }

    /// Runs `vipcast <args>` on the node.
    pub(super) fn run(&self, args: &[&str]) -> Result<CommandOutput> {
        let mut command = self.node.command(paths::vipcast()?);
        let output = command.args(args).arg("--controlSocket").arg(&self.socket).output()?;
        Ok(CommandOutput {
            code: output.status.code().context("the command was killed by a signal")?,
            out: String::from_utf8(output.stdout)?,
            err: String::from_utf8(output.stderr)?,
        })
    }

    /// Runs a command that must succeed and print a one-line confirmation.
    pub(super) fn run_ok(&self, args: &[&str]) -> Result<()> {
        let output = self.run(args)?;
        ensure!(
            output.code == 0 && output.out.lines().count() == 1 && output.err.is_empty(),
            "vipcast {args:?}: {output:?}"
        );
        Ok(())
    }

    /// Asserts that `vipcast status --ready` succeeds.
    pub(super) fn expect_ready(&self) -> Result<()> {
        let output = self.run(&["status", "--ready"])?;
        ensure!(output.code == 0, "{} is not ready: {output:?}", self.node.name());
        Ok(())
    }

    /// Runs `vipcast drain`, which must not return before the drain is complete.
    pub(super) fn drain(&self) -> Result<()> {
        self.run_ok(&["drain"])?;
        let status = self.status(Duration::ZERO)?;
        ensure!(status.pointer("/drain/done") == Some(&json!(true)), "the drain is incomplete: {status:#}");
        Ok(())
    }

    /// Runs `vipcast undrain` and waits for the status to confirm it.
    pub(super) fn undrain(&self) -> Result<()> {
        self.run_ok(&["undrain"])?;
        self.wait(Duration::ZERO, "/drain/drained", &json!(false)).map(drop)
    }

    /// Returns the status document with its timestamps masked. Fails if a timestamp is older than `started`.
    pub(super) fn status(&self, started: Duration) -> Result<Value> {
        let output = self.run(&["status", "--json"])?;
        ensure!(output.code == 0 && output.err.is_empty(), "vipcast status: {output:?}");
        let mut document = serde_json::from_str(&output.out)?;
        mask(&mut document, clock::since(started) + Duration::from_secs(1))?;
        Ok(document)
    }

    /// Waits until the status has `expected` at `pointer`, and returns the whole document.
    pub(super) fn wait(&self, started: Duration, pointer: &str, expected: &Value) -> Result<Value> {
        wait::until(&format!("{pointer} of the status to be {expected}"), TIMEOUT, || {
            let document = self.status(started)?;
            let part = document.pointer(pointer);
            ensure!(part == Some(expected), "{part:?} in {document:#}");
            Ok(document)
        })
    }
}

/// The placeholder for timestamps, ports, terms and versions.
pub(super) const MASKED: &str = "*";

/// Fields that can differ between two requests, such as counters. Scenarios 72 and 73 check `failover`.
const VOLATILE_FIELDS: [&str; 10] = [
    "failover",
    "heard",
    "messages",
    "notifications",
    "event_counts",
    "renewed",
    "changes",
    "handovers",
    "netlink_failures",
    "other_nodes",
];

/// Fields whose value differs between runs, but whose presence is checked.
const MASKED_FIELDS: [&str; 5] = ["time", "local", "term", "seconds_left", "vipcast"];

/// Replaces the values that differ between runs with [`MASKED`].
fn mask(value: &mut Value, max_age: Duration) -> Result<()> {
    match value {
        Value::Object(fields) => {
            if let Some(ago) = fields.get("seconds_ago").and_then(Value::as_f64) {
                ensure!((0.0..=max_age.as_secs_f64()).contains(&ago), "{fields:?} is older than {max_age:?}");
                let time = fields.get("time").and_then(Value::as_str).context("a timestamp without a time field")?;
                clock::parse(time)?;
                *value = json!(MASKED);
                return Ok(());
            }
            fields.retain(|name, _| !VOLATILE_FIELDS.contains(&name.as_str()));
            for name in MASKED_FIELDS {
                if let Some(field) = fields.get_mut(name).filter(|field| !field.is_null()) {
                    *field = json!(MASKED);
                }
            }
            fields.values_mut().try_for_each(|field| mask(field, max_age))
        }
        Value::Array(items) => items.iter_mut().try_for_each(|item| mask(item, max_age)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(()),
    }
}

/// The expected status of an established peer.
pub(super) fn peer(kind: Kind, routes: &[&str]) -> Value {
    json!({
        "peer": format!("{}:179", kind.address()),
        "description": null,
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

/// Merges `fields` into the object `value`.
pub(super) fn with(mut value: Value, fields: Value) -> Value {
    if let (Value::Object(all), Value::Object(fields)) = (&mut value, fields) {
        all.extend(fields);
    }
    value
}

/// The expected status of a VIP that is advertised to the routers in `to`.
pub(super) fn vip(address: &str, to: &[Kind]) -> Value {
    let established = |kind: &Kind| json!({"peer": format!("{}:179", kind.address()), "since": MASKED});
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
pub(super) fn anycast(node: &str) -> Value {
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
pub(super) fn take_events(document: &mut Value) -> Result<Vec<String>> {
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

/// Checks the routers' own view: only those in `up` have a session with node 1, and each has exactly the listed routes.
fn expect_routers(routers: &[&Router], up: &[(Kind, &[&str])]) -> Result<()> {
    for router in routers {
        let routes = up.iter().find(|(kind, _)| *kind == router.kind()).map(|(_, routes)| *routes);
        let session = router.session(node_address(1))?;
        ensure!(session.established == routes.is_some(), "{} has {session:?}", router.kind());
        for prefix in [PREFIX, PREFIX6] {
            let paths = router.paths(prefix)?;
            let expected = usize::from(routes.is_some_and(|routes| routes.contains(&prefix)));
            ensure!(paths.len() == expected, "{} has {paths:?} to {prefix}", router.kind());
        }
    }
    Ok(())
}

const MD5_TIMEOUT: &str = "connection timed out after 5 s; MD5: no SYN was answered, signed or not: password mismatch, \
     or the peer is down or filtered";

/// Three routers: one receives both routes, one does not negotiate IPv6, and one has a different password.
fn status(site: &mut Site) -> Result<()> {
    let started = clock::now();
    let node = node_address(1);
    let gobgpd = site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let bird = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let neighbors = vec![Neighbor { password: Some("another-one".to_owned()), ..Neighbor::new(node) }];
    let frr = site.router(Kind::Frr, Conf { neighbors, ..Conf::new(Kind::Frr) })?;

    let spec = site
        .spec(1, &[&gobgpd, &bird])
        .flag("address", "10.88.0.40,fd88::40")
        .flag(
            "bgpPeerOptions",
            format!("{};description=spine 1,{};families=ipv4", gobgpd.kind().address(), bird.kind().address()),
        )
        .md5_peer(frr.kind().address(), frr.asn(), "the-right-one");
    site.vipcast(1, &spec)?;
    let control = Control::of(site.node(1)?);

    let mut document = control.wait(started, "/peers/2/last_error", &json!(MD5_TIMEOUT))?;
    let both = [PREFIX, PREFIX6];
    expect_routers(&[&gobgpd, &bird, &frr], &[(Kind::Gobgpd, &both), (Kind::Bird, &[PREFIX])])?;

    // The session is either between two attempts or in one.
    let state = document.text_at("/peers/2/state").to_owned();
    ensure!(["Idle", "Connect"].contains(&state.as_str()), "the session with FRR is {state}");

    let unsent = format!("not sent to {}:179: the peer did not negotiate this address family", bird.kind().address());
    let no_session = json!({
        "state": state, "times_up": 0, "hold_time_seconds": null, "last_error": MD5_TIMEOUT, "local": null,
    });
    let unsendable = json!([{"route": "fd88::40/128", "why": "the peer did not negotiate this address family"}]);
    let expected = with(
        anycast("n1"),
        json!({
            "vips": [
                // A peer that was never established does not count against a VIP.
                vip("10.88.0.40", &[Kind::Gobgpd, Kind::Bird]),
                with(vip("fd88::40", &[Kind::Gobgpd]), json!({"why_not": unsent})),
            ],
            "peers": [
                with(peer(Kind::Gobgpd, &both), json!({"description": "spine 1"})),
                with(peer(Kind::Bird, &[PREFIX]), json!({"unsendable": unsendable})),
                with(peer(Kind::Frr, &[]), no_session),
            ],
        }),
    );

    let text = document.to_string();
    ensure!(
        !["the-right-one", "another-one"].iter().any(|password| text.contains(password)),
        "a password is in {text}"
    );
    let events = take_events(&mut document)?;
    ensure!(document == expected, "{document:#} instead of {expected:#}");

    expect_startup_events(events)?;
    expect_status_table(
        &control,
        &["10.77.0.1:179 spine 1", "none: every node announces (anycast)", "fd88::40/128 is not sent"],
    )
}

/// Checks the events that the [`status`] scenario records during startup, in any order.
fn expect_startup_events(mut events: Vec<String>) -> Result<()> {
    events.sort();
    let to = |kind: Kind| format!("{}:179", kind.address());
    let expected = [
        "address: bound 10.88.0.40, fd88::40".to_owned(),
        "fitness: this node is healthy".to_owned(),
        format!("peer: the session with {} came up", to(Kind::Gobgpd)),
        format!("peer: the session with {} came up", to(Kind::Bird)),
        format!("route: announced 10.88.0.40/32 to {}", to(Kind::Bird)),
        format!("route: announced 10.88.0.40/32, fd88::40/128 to {}", to(Kind::Gobgpd)),
    ];
    ensure!(events == expected, "{events:#?} instead of {expected:#?}");
    Ok(())
}

/// Checks that the `status` table fits into 100 columns and contains all `fragments`, then prints it.
fn expect_status_table(control: &Control, fragments: &[&str]) -> Result<()> {
    let output = control.run(&["status"])?;
    ensure!(output.code == 0 && output.err.is_empty(), "{output:?}");
    let wide: Vec<&str> = output.out.lines().filter(|line| line.chars().count() > 100).collect();
    ensure!(wide.is_empty(), "too wide: {wide:?}");
    for fragment in fragments {
        ensure!(output.out.contains(fragment), "{fragment:?} is not in\n{}", output.out);
    }

    for line in output.out.lines() {
        println!("    | {line}");
    }
    Ok(())
}

/// BIRD's operator shuts the session down with a message, then enables it again.
fn shutdown_message(site: &mut Site) -> Result<()> {
    const MESSAGE: &str = "rack 7 is being moved";
    let started = clock::now();
    let neighbors = vec![Neighbor { bfd: Some(FAST), ..Neighbor::new(node_address(1)) }];
    let bird = site.router(Kind::Bird, Conf { neighbors, ..Conf::new(Kind::Bird) })?;
    let spec = site.spec(1, &[&bird]).flag("bgpPeerOptions", "*;bfd;bfd-rx=50;bfd-tx=50;bfd-multiplier=3");
    let vipcast = site.vipcast(1, &spec)?;
    let control = Control::of(site.node(1)?);
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    control.wait(started, "/vips/0", &vip("10.88.0.40", &[Kind::Bird]))?;

    let bfd = json!({
        "state": "Up", "since": MASKED, "detection_ms": 150.0, "failures": 0, "last_failure": null, "trouble": null,
    });
    let with_bfd = with(peer(Kind::Bird, &[PREFIX]), json!({"bfd": bfd}));
    control.wait(started, "/peers/0", &with_bfd)?;

    bird.shut_down(node_address(1), MESSAGE)?;
    let text = format!("Cease/Administrative Shutdown (6/2): \"{MESSAGE}\"");
    let received = json!({"at": MASKED, "text": text});
    let document = control.wait(started, "/peers/0/last_received", &received)?;
    ensure!(!bird.session(node_address(1))?.established, "the session is up");
    let down = json!({"at": MASKED, "text": format!("received NOTIFICATION: {text}")});
    let peer = document.pointer("/peers/0").context("no peer")?;
    ensure!(peer.get("last_down") == Some(&down) && peer.get("announced") == Some(&json!([])), "{peer:#}");
    ensure!(document.pointer("/vips/0/announced_to") == Some(&json!([])), "{document:#}");
    vipcast.alive()?;

    control.run_ok(&["log", "debug"])?;
    bird::query(bird.host(), &["enable", "peer0"])?;
    wait_paths(&bird, PREFIX, &[external(node_address(1), None)])?;
    vipcast.wait_log(&event("end_of_rib").level("DEBUG"), TIMEOUT)?;
    let mut document = control.wait(started, "/peers/0/times_up", &json!(2))?;

    let peer_event = |text: String| format!("peer: the session with {}:179 {text}", Kind::Bird.address());
    let mut events = take_events(&mut document)?;
    events.retain(|event| event.starts_with("peer: "));
    let up = peer_event("came up".to_owned());
    let expected = [up.clone(), peer_event(format!("went down: received NOTIFICATION: {text}")), up];
    ensure!(events == expected, "{events:#?} instead of {expected:#?}");

    let notifications = r#"vipcast_bgp_notifications_total{code="6/2",direction="received",peer="10.77.0.2:179"} 1"#;
    expect_metrics(site.node(1)?, &[notifications, r#"vipcast_bgp_sessions_total{peer="10.77.0.2:179"} 2"#])
}
