//! Holds the sources to the documents: to the import table of docs/architecture.md, as modules never import their neighbour in the
//! flow, and to the names that docs/monitoring.md promises for the log.

#![expect(clippy::unwrap_used, reason = "a test may panic, and says where")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Utilities that every module may import.
const UTILITIES: &[&str] = &["backoff", "clock", "dns", "files", "memory", "publish", "tasks", "text", "time"];

/// The other modules that each module may import.
const TABLE: &[(&str, &str)] = &[
    ("announce", "bgp config net provider vip"),
    (
        "app",
        "announce balance bgp claims config control drain election health hooks http kube listen liveness net node_state preflight provider reload return_path services shutdown sockopt status vip",
    ),
    ("backoff", ""),
    ("balance", "announce config health kube listen names net node_state"),
    ("bfd", "sockopt wire"),
    ("bgp", "bfd net sockopt vip wire"),
    ("claims", "config services vip"),
    ("cli", "app cluster config control kube net preflight reload sockopt status telemetry"),
    ("clock", ""),
    ("cluster", "config election kube services status"),
    ("config", "bgp vip wire"),
    ("control", "bgp config drain http net shutdown status telemetry vip"),
    ("dhcp", "net wire"),
    ("dns", ""),
    ("drain", "bgp config kube"),
    ("election", "announce claims config health kube liveness node_state paxos vip"),
    ("files", ""),
    ("health", "announce bgp config kube liveness net node_state services vip"),
    ("hooks", "config kube node_state vip"),
    ("http", "listen"),
    ("kube", "config"),
    ("listen", ""),
    // Only its simulation imports the elector.
    ("liveness", "bgp config election net sockopt vip"),
    ("memory", ""),
    ("names", ""),
    ("net", "wire"),
    ("node_state", "announce bgp config liveness net vip"),
    ("paxos", "config listen names"),
    ("preflight", "control announce bgp config election health hooks kube net services"),
    ("provider", "config dhcp kube"),
    ("publish", ""),
    ("reload", "announce bgp claims config net provider shutdown telemetry vip"),
    ("return_path", "bgp net node_state vip"),
    ("services", "announce bgp config dhcp election kube liveness net node_state vip"),
    ("shutdown", "telemetry"),
    ("sockopt", ""),
    (
        "status",
        "announce balance bfd bgp config drain election health hooks kube liveness node_state paxos reload services telemetry vip",
    ),
    ("tasks", ""),
    ("telemetry", "config"),
    ("text", ""),
    ("time", ""),
    ("vip", "wire"),
    ("wire", ""),
];

/// Modules that must stay free of clocks and sockets.
const PURE: &[&str] = &[
    "src/time",
    "src/time.rs",
    "src/wire",
    "src/vip",
    "src/config",
    "src/bgp/fsm",
    "src/bgp/gtsm.rs",
    "src/bgp/adj_out.rs",
    "src/backoff.rs",
    "src/bgp/changes.rs",
    "src/bfd/session",
    "src/bfd/session.rs",
    "src/bgp/keys.rs",
    "src/bgp/lookup.rs",
    "src/bgp/md5.rs",
    "src/bgp/next_hops.rs",
    "src/bgp/settings.rs",
    "src/dhcp/machine.rs",
    "src/liveness/contact.rs",
    "src/liveness/detector",
    "src/liveness/detector.rs",
    "src/liveness/evidence.rs",
    "src/liveness/guard.rs",
    "src/liveness/holdover.rs",
    "src/liveness/message.rs",
    "src/liveness/rack.rs",
    "src/election/recovery.rs",
    "src/election/priority.rs",
    "src/election/rivalry.rs",
    "src/hooks/schedule.rs",
    "src/status/extras.rs",
    "src/services/placement/agent",
    "src/services/placement/succession.rs",
    "src/paxos.rs",
    "src/paxos/opening.rs",
    "src/election/access.rs",
    "src/election/candidates",
    "src/election/candidates.rs",
    "src/election/spread.rs",
    "src/claims.rs",
    "src/cluster/discovery.rs",
    "src/cluster/overview.rs",
    "src/cluster/pools.rs",
    "src/cluster/table.rs",
    "src/services/admission.rs",
    "src/net/egress/plan.rs",
    "src/services/annotations.rs",
    "src/services/egress.rs",
    "src/services/egress/plan.rs",
    "src/services/hints.rs",
    "src/services/names.rs",
    "src/services/needs.rs",
    "src/services/reconcile/needs.rs",
    "src/services/placement/agent.rs",
    "src/services/placement/choice.rs",
    "src/services/placement/duties.rs",
    "src/services/placement/eligibility.rs",
    "src/services/placement/fencing.rs",
    "src/services/placement/grace.rs",
    "src/services/placement/membership.rs",
    "src/services/placement/output.rs",
    "src/services/placement/plan.rs",
    "src/services/placement/planner.rs",
    "src/services/placement/recovery.rs",
    "src/services/placement/roster.rs",
    "src/services/reconcile/verdict.rs",
    "src/services/reconcile.rs",
    "src/services/ipam/pool.rs",
    "src/services/ipam/record.rs",
    "src/services/readiness.rs",
    "src/services/request.rs",
    "src/election/mandate.rs",
    "src/election/elector",
    "src/election/elector.rs",
    "src/election/fence",
    "src/election/fence.rs",
    "src/election/record.rs",
    "src/election/history.rs",
    "src/provider/metal/answers",
    "src/provider/metal/answers.rs",
    "src/provider/metal/fault.rs",
    "src/announce/cadence.rs",
    "src/announce/eip.rs",
    "src/announce/schedule.rs",
    "src/announce/sharing.rs",
    "src/provider/annotations",
    "src/provider/annotations.rs",
    "src/health/gate",
    "src/health/gate.rs",
    "src/health/connectivity.rs",
    "src/health/serving.rs",
    "src/status/events.rs",
    "src/control/protocol.rs",
    "src/status/document.rs",
    "src/status/service_features.rs",
    "src/status/table.rs",
    "src/status/timestamps.rs",
];

fn sources(root: &Path) -> Vec<(String, String)> {
    if root.is_file() {
        return vec![(root.display().to_string(), fs::read_to_string(root).unwrap())];
    }
    let Ok(entries) = fs::read_dir(root) else { return vec![] };
    entries.flat_map(|entry| sources(&entry.unwrap().path())).filter(|(name, _)| name.ends_with(".rs")).collect()
}

/// The first path segments after `crate::` in code, doc comments left out.
fn imports(text: &str) -> BTreeSet<String> {
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.flat_map(|line| line.split("crate::").skip(1))
        .map(|rest| rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect())
        .filter(|word: &String| !word.is_empty())
        .collect()
}

#[test]
fn modules_import_only_what_the_table_allows() {
    let table: BTreeMap<_, _> = TABLE.iter().copied().collect();
    let mut wrong = vec![];
    for (name, text) in sources(Path::new("src")) {
        let module = name.trim_start_matches("src/").split(['/', '.']).next().unwrap().to_owned();
        if ["lib", "main"].contains(&module.as_str()) {
            continue;
        }
        let allowed =
            table.get(module.as_str()).unwrap_or_else(|| panic!("{name}: module {module} is not in the table"));
        assert!(!text.contains("use crate::{"), "{name} groups imports, which this test does not read");
        for import in imports(&text) {
            let fine = import == module
                || UTILITIES.contains(&import.as_str())
                || allowed.split_whitespace().any(|name| name == import);
            if !fine {
                wrong.push(format!("{name} imports crate::{import}"));
            }
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}

#[test]
fn the_pure_part_knows_no_clock_and_no_async() {
    let mut wrong = vec![];
    for path in PURE {
        assert!(Path::new(path).exists(), "{path} is in the list of the pure part, but not there");
        for (name, text) in sources(Path::new(path)) {
            if name.ends_with("tests.rs") {
                continue;
            }
            let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
            for word in [
                "crate::clock",
                "crate::publish",
                "tokio",
                "async ",
                "rustix",
                "socket2",
                "std::thread",
                "rand::",
                "std::net::Tcp",
                "TcpStream",
                "TcpListener",
                "UdpSocket",
            ] {
                if code.clone().any(|line| line.contains(word)) {
                    wrong.push(format!("{name} mentions {word}"));
                }
            }
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}

/// The fields of one call of a macro that logs: `name = value`, `%name` or `name`, before the message.
fn fields(call: &str) -> impl Iterator<Item = &str> {
    let (fields, _) = call.split_once('"').unwrap_or_default();
    let names = fields.split([',', '\n']).map(|field| field.split(" = ").next().unwrap_or_default());
    names.map(|name| name.trim_matches([' ', '%', '?'])).filter(|name| !name.is_empty())
}

#[test]
fn the_log_has_no_names_that_are_not_documented() {
    let documents = include_str!("../docs/monitoring.md");
    let (_, documented) = documents.split_once("## Logs").unwrap();
    let mut wrong = BTreeSet::new();
    for (name, text) in sources(Path::new("src")) {
        for level in ["debug", "info", "warn", "error"] {
            for call in text.split(&format!("tracing::{level}!(")).skip(1) {
                let unknown = fields(call).filter(|field| !documented.contains(&format!("`{field}`")));
                wrong.extend(unknown.map(|field| format!("{name}: {field}")));
            }
        }
    }
    assert_eq!(wrong, BTreeSet::new());
}
