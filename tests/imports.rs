//! Checks the sources against the documents: the controller's stages and the pure code of docs/architecture.md, and the
//! log keys of docs/reference/metrics.md.

#![expect(clippy::unwrap_used, reason = "a test may panic, and says where")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The stages of the controller, and the modules that they share. Each imports only those before it.
const STAGES: &str =
    "findings index request pools reconcile writer ipam inputs metallb dataplane placement report task";

/// The crates without I/O. In the others, a file's header says whether it is pure.
const PURE_CRATES: [&str; 4] = ["wire", "base", "settings", "ownership-core"];
/// The libraries that the pure crates may use outside their tests. None needs a runtime, a socket or a clock.
const PURE_LIBRARIES: &str = "base64 dhcproto granit-parser imbl ipnetwork secrecy serde serde_json strsim thiserror";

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
fn controller_stages_import_only_the_stages_before_them() {
    let position = |stage: &str| STAGES.split(' ').position(|listed| listed == stage);
    let mut violations = vec![];
    for (name, text) in sources(Path::new("src/controller")) {
        let path = name.trim_start_matches("src/controller/");
        // A test may drive several stages.
        if path == "lib.rs" || path.contains("/tests") {
            continue;
        }
        let code = text.split("mod tests {").next().unwrap();
        let stage = path.split(['/', '.']).next().unwrap();
        let own = position(stage).unwrap_or_else(|| panic!("{name}: stage {stage} is not in the list"));
        for root in ["crate::".to_owned(), "super::".repeat(path.split('/').count())] {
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
    "runtime::clock",
    "runtime::publish",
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
        let is_in_pure_crate = PURE_CRATES.iter().any(|area| name.starts_with(&format!("src/{area}/")));
        if is_in_pure_crate || claims_purity(&text) {
            let without_tests = text.split("\nmod tests {").next().unwrap();
            files.insert(name, without_tests.to_owned());
        }
    }

    let mut wrong = vec![];
    for (name, text) in files.iter().filter(|(name, _)| !name.ends_with("tests.rs") && !name.contains("/tests/")) {
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        for word in IMPURE {
            if code.clone().any(|line| line.contains(word)) {
                wrong.push(format!("{name} mentions {word}"));
            }
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}

#[test]
fn the_pure_crates_depend_only_on_pure_code() {
    let mut wrong = vec![];
    for area in PURE_CRATES {
        let manifest = fs::read_to_string(format!("src/{area}/Cargo.toml")).unwrap();
        let (_, dependencies) = manifest.split_once("[dependencies]\n").unwrap();
        for line in dependencies.lines().take_while(|line| !line.is_empty()) {
            let name = line.split(['.', ' ']).next().unwrap();
            let is_pure = match name.strip_prefix("vipcast-") {
                Some(other) => PURE_CRATES.contains(&other),
                None => PURE_LIBRARIES.split(' ').any(|library| library == name),
            };
            if !is_pure {
                wrong.push(format!("{area} depends on {name}"));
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
