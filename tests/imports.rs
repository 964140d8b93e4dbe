//! Checks the sources against the documents: the areas and the pure core of docs/architecture.md, and the log keys of
//! docs/reference/metrics.md.

#![expect(clippy::unwrap_used, reason = "a test may panic, and says where")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The areas that each area may import. No area imports one that is listed before it.
const AREAS: &[(&str, &str)] = &[
    ("simulation", "controller ownership announcer integrations settings protocols host base wire"),
    ("commands", "daemon controller ownership announcer integrations settings protocols host base wire"),
    ("daemon", "controller ownership announcer integrations settings protocols host base wire"),
    ("controller", "ownership announcer integrations settings protocols host base wire"),
    ("ownership", "integrations settings protocols host base wire"),
    ("announcer", "integrations settings protocols host base wire"),
    ("integrations", "settings protocols host base wire"),
    ("settings", "base wire"),
    ("protocols", "host base wire"),
    ("host", "base wire"),
    ("base", "wire"),
    ("wire", ""),
];

/// The stages of the controller, and the modules that they share. Each imports only those before it.
const STAGES: &str =
    "findings index request pools reconcile writer ipam inputs metallb dataplane placement report task";

/// Modules that must stay free of clocks and sockets, in addition to the files whose headers say so.
const PURE: &[&str] = &[
    "src/announcer/arp/announcements.rs",
    "src/announcer/arp/cadence.rs",
    "src/announcer/arp/conflict.rs",
    "src/announcer/desired.rs",
    "src/announcer/elastic_ip/assignment.rs",
    "src/announcer/elastic_ip/health.rs",
    "src/announcer/operation.rs",
    "src/announcer/reconciler",
    "src/announcer/reconciler.rs",
    "src/announcer/schedule.rs",
    "src/announcer/unbinding.rs",
    "src/base/backoff.rs",
    "src/base/keyed.rs",
    "src/base/peer.rs",
    "src/base/schedule.rs",
    "src/base/time.rs",
    "src/base/vip",
    "src/base/vip.rs",
    "src/commands/cluster/address.rs",
    "src/commands/cluster/data.rs",
    "src/commands/cluster/discovery.rs",
    "src/commands/cluster/overview",
    "src/commands/cluster/overview.rs",
    "src/commands/cluster/pod.rs",
    "src/commands/cluster/pools.rs",
    "src/commands/cluster/table.rs",
    "src/controller/dataplane/egress/plan.rs",
    "src/controller/dataplane/egress/reachability.rs",
    "src/controller/findings.rs",
    "src/controller/index.rs",
    "src/controller/ipam/ledger.rs",
    "src/controller/ipam/usage.rs",
    "src/controller/ipam/usage/metrics.rs",
    "src/controller/metallb/advertisements.rs",
    "src/controller/metallb/bfd.rs",
    "src/controller/metallb/communities.rs",
    "src/controller/metallb/forecast.rs",
    "src/controller/metallb/peers.rs",
    "src/controller/metallb/pools.rs",
    "src/controller/metallb/report.rs",
    "src/controller/metallb/schema.rs",
    "src/controller/metallb/specs.rs",
    "src/controller/metallb/store.rs",
    "src/controller/metallb/translate.rs",
    "src/controller/placement/local.rs",
    "src/controller/placement/output",
    "src/controller/placement/output.rs",
    "src/controller/placement/placer.rs",
    "src/controller/placement/settings.rs",
    "src/controller/pools",
    "src/controller/pools.rs",
    "src/controller/reconcile",
    "src/controller/reconcile.rs",
    "src/controller/report/diagnosis",
    "src/controller/report/diagnosis.rs",
    "src/controller/report/status/queue.rs",
    "src/controller/request",
    "src/controller/request.rs",
    "src/controller/writer/terms.rs",
    "src/controller/writer/view.rs",
    "src/daemon/checks/cilium/conflicts.rs",
    "src/daemon/control/protocol.rs",
    "src/daemon/hooks/owned.rs",
    "src/daemon/hooks/schedule.rs",
    "src/daemon/status/document.rs",
    "src/daemon/status/events.rs",
    "src/daemon/status/features",
    "src/daemon/status/features.rs",
    "src/daemon/status/sent_attributes.rs",
    "src/daemon/status/service_features.rs",
    "src/daemon/status/table",
    "src/daemon/status/table.rs",
    "src/daemon/status/timestamps.rs",
    "src/host/net/egress/plan.rs",
    "src/integrations/kube/policy",
    "src/integrations/kube/policy.rs",
    "src/integrations/provider/annotations",
    "src/integrations/provider/annotations.rs",
    "src/integrations/provider/metal/error.rs",
    "src/integrations/provider/metal/paging.rs",
    "src/integrations/provider/metal/responses",
    "src/integrations/provider/metal/responses.rs",
    "src/ownership/claims.rs",
    "src/ownership/election/access.rs",
    "src/ownership/election/candidates",
    "src/ownership/election/candidates.rs",
    "src/ownership/election/directory.rs",
    "src/ownership/election/elector",
    "src/ownership/election/elector.rs",
    "src/ownership/election/fence",
    "src/ownership/election/fence.rs",
    "src/ownership/election/grant.rs",
    "src/ownership/election/history.rs",
    "src/ownership/election/holder.rs",
    "src/ownership/election/initial_holdover.rs",
    "src/ownership/election/lapse.rs",
    "src/ownership/election/own_candidate.rs",
    "src/ownership/election/participant.rs",
    "src/ownership/election/policy.rs",
    "src/ownership/election/presence.rs",
    "src/ownership/election/priority.rs",
    "src/ownership/election/record.rs",
    "src/ownership/election/recovery.rs",
    "src/ownership/election/response.rs",
    "src/ownership/election/rivalry.rs",
    "src/ownership/health/connectivity.rs",
    "src/ownership/health/coverage.rs",
    "src/ownership/health/gate",
    "src/ownership/health/gate.rs",
    "src/ownership/health/path.rs",
    "src/ownership/health/serving.rs",
    "src/ownership/health/timeout.rs",
    "src/ownership/health/tracker.rs",
    "src/ownership/kube_vip/holder.rs",
    "src/ownership/election/spread.rs",
    "src/ownership/liveness/announce_mode.rs",
    "src/ownership/liveness/contact.rs",
    "src/ownership/liveness/detector",
    "src/ownership/liveness/detector.rs",
    "src/ownership/liveness/evidence.rs",
    "src/ownership/liveness/guard.rs",
    "src/ownership/liveness/holdover.rs",
    "src/ownership/liveness/message.rs",
    "src/ownership/liveness/rack.rs",
    "src/ownership/liveness/store_health.rs",
    "src/ownership/paxos.rs",
    "src/ownership/paxos/message.rs",
    "src/ownership/paxos/proposal.rs",
    "src/ownership/paxos/replica.rs",
    "src/ownership/paxos/startup.rs",
    "src/ownership/paxos/survey.rs",
    "src/ownership/paxos/voting.rs",
    "src/ownership/placement/agent",
    "src/ownership/placement/agent.rs",
    "src/ownership/placement/choice.rs",
    "src/ownership/placement/demand.rs",
    "src/ownership/placement/duties.rs",
    "src/ownership/placement/eligibility.rs",
    "src/ownership/placement/fencing.rs",
    "src/ownership/placement/grace.rs",
    "src/ownership/placement/hints.rs",
    "src/ownership/placement/membership.rs",
    "src/ownership/placement/plan",
    "src/ownership/placement/plan.rs",
    "src/ownership/placement/planner",
    "src/ownership/placement/planner.rs",
    "src/ownership/placement/progress.rs",
    "src/ownership/placement/recovery.rs",
    "src/ownership/placement/roster.rs",
    "src/ownership/placement/storage",
    "src/ownership/placement/storage.rs",
    "src/ownership/placement/succession",
    "src/ownership/placement/succession.rs",
    "src/ownership/placement/units.rs",
    "src/ownership/session",
    "src/ownership/session.rs",
    "src/ownership/shutdown_order.rs",
    "src/ownership/stale_routes/sync.rs",
    "src/protocols/bfd/session",
    "src/protocols/bfd/session.rs",
    "src/protocols/bgp/adj_out",
    "src/protocols/bgp/adj_out.rs",
    "src/protocols/bgp/changes.rs",
    "src/protocols/bgp/fsm",
    "src/protocols/bgp/fsm.rs",
    "src/protocols/bgp/gtsm.rs",
    "src/protocols/bgp/keys.rs",
    "src/protocols/bgp/lookup.rs",
    "src/protocols/bgp/md5.rs",
    "src/protocols/bgp/next_hops.rs",
    "src/protocols/bgp/peer/deferral.rs",
    "src/protocols/bgp/route_set.rs",
    "src/protocols/bgp/settings.rs",
    "src/protocols/dhcp/machine.rs",
    "src/settings",
    "src/wire",
];

fn sources(root: &Path) -> Vec<(String, String)> {
    if root.is_file() {
        return vec![(root.display().to_string(), fs::read_to_string(root).unwrap())];
    }
    let Ok(entries) = fs::read_dir(root) else { return vec![] };
    entries.flat_map(|entry| sources(&entry.unwrap().path())).filter(|(name, _)| name.ends_with(".rs")).collect()
}

/// The first path segments after `prefix` in code, doc comments left out.
fn imports(text: &str, prefix: &str) -> BTreeSet<String> {
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.flat_map(|line| line.split(prefix).skip(1))
        .map(|rest| rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect())
        .filter(|word: &String| !word.is_empty())
        .collect()
}

#[test]
fn areas_import_only_the_areas_below_them() {
    let table: BTreeMap<_, _> = AREAS.iter().copied().collect();
    let mut violations = vec![];
    for (name, text) in sources(Path::new("src")) {
        let area = name.trim_start_matches("src/").split(['/', '.']).next().unwrap();
        if ["build", "lib", "main"].contains(&area) {
            continue;
        }
        let allowed = table.get(area).unwrap_or_else(|| panic!("{name}: area {area} is not in the table"));
        assert!(!text.contains("use crate::{"), "{name} groups imports, which this test does not read");
        for import in imports(&text, "crate::") {
            let is_allowed = import == area || allowed.split_whitespace().any(|name| name == import);
            if !is_allowed {
                violations.push(format!("{name} imports crate::{import}"));
            }
        }
    }
    assert_eq!(violations, Vec::<String>::new());
}

#[test]
fn controller_stages_import_only_the_stages_before_them() {
    let position = |stage: &str| STAGES.split(' ').position(|listed| listed == stage);
    let mut violations = vec![];
    for (name, text) in sources(Path::new("src/controller")) {
        let path = name.trim_start_matches("src/controller/");
        // A test may drive several stages.
        if path == "mod.rs" || path.contains("/tests") {
            continue;
        }
        let code = text.split("mod tests {").next().unwrap();
        let stage = path.split(['/', '.']).next().unwrap();
        let own = position(stage).unwrap_or_else(|| panic!("{name}: stage {stage} is not in the list"));
        for root in ["crate::controller::".to_owned(), "super::".repeat(path.split('/').count())] {
            assert!(!code.contains(&format!("{root}{{")), "{name} groups imports, which this test does not read");
            for import in imports(code, &root) {
                // A re-export of the controller's root would hide its stage.
                if position(&import).is_none_or(|imported| imported > own) {
                    violations.push(format!("{name} imports controller::{import}"));
                }
            }
        }
    }
    assert_eq!(violations, Vec::<String>::new());
}

/// What pure code must not mention.
const IMPURE: &[&str] = &[
    "base::clock",
    "base::publish",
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
];

/// Whether the header calls the file itself pure, and not only a module that it drives.
fn claims_purity(text: &str) -> bool {
    let header: String = text.lines().filter_map(|line| line.strip_prefix("//!")).collect();
    let claims =
        ["Pure.", "Pure:", "Pure;", "Pure,", "module is pure", "Performs no I/O", "performs no I/O", "does no I/O"];
    claims.iter().any(|claim| header.contains(claim))
}

#[test]
fn a_header_claims_purity_only_for_its_own_file() {
    assert!(claims_purity("//! Ranks nodes. Pure.\n"));
    assert!(claims_purity("//! Ranks nodes. Performs no\n//! I/O.\n"));
    assert!(!claims_purity("//! Drives the pure planner.\n\n/// Pure.\nfn rank() {}\n"));
}

#[test]
fn the_pure_core_uses_no_clock_and_no_async() {
    let mut files = BTreeMap::new();
    for (name, text) in sources(Path::new("src")) {
        if claims_purity(&text) {
            let without_tests = text.split("\nmod tests {").next().unwrap();
            files.insert(name, without_tests.to_owned());
        }
    }
    for path in PURE {
        assert!(Path::new(path).exists(), "{path} is in the list of the pure part, but not there");
        files.extend(sources(Path::new(path)));
    }

    let mut wrong = vec![];
    for (name, text) in files.iter().filter(|(name, _)| !name.ends_with("tests.rs")) {
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        for word in IMPURE {
            if code.clone().any(|line| line.contains(word)) {
                wrong.push(format!("{name} mentions {word}"));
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
fn every_log_key_is_documented() {
    let documents = include_str!("../docs/reference/metrics.md");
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
