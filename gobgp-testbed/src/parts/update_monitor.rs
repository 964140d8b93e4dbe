//! Records every update that gobgpd receives for a prefix, in order, including those that polling would miss.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::gobgpd::{API_PORT, MULTI_EXIT_DISC, attribute};
use super::records::complete_lines;
use super::router::{Router, RouterKind};
use crate::json::Lookup as _;
use crate::paths::cached;
use crate::process::Process;
use crate::wait;

/// How long the monitor may take to report the router's current routes.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// An advertisement or a withdrawal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Update {
    /// The peer that sent it.
    pub peer: IpAddr,
    /// The MED (0 if absent), or `None` for a withdrawal.
    pub med: Option<u32>,
}

/// A monitor of gobgpd's received updates. It does not report lost sessions.
#[derive(Debug)]
pub struct UpdateMonitor {
    process: Process,
    prefix: String,
}

impl UpdateMonitor {
    /// Starts monitoring. The router's current routes are reported first.
    ///
    /// # Errors
    /// If the router is not gobgpd or does not respond.
    pub fn start(router: &Router, prefix: &str) -> Result<Self> {
        ensure!(router.kind() == RouterKind::Gobgpd, "only gobgpd can stream received updates");
        let initial_path_count = router.paths(prefix)?.len();
        let process = router.host().spawn("update-monitor", &cached("gobgp")?, |command| {
            command.args(["-j", "-p", API_PORT, "monitor", "adj-in", "--current"]);
        })?;

        let monitor = Self { process, prefix: prefix.to_owned() };
        wait::until("the initial table dump", START_TIMEOUT, || {
            let updates = monitor.updates()?;
            ensure!(updates.len() >= initial_path_count, "{updates:?}");
            Ok(())
        })?;
        Ok(monitor)
    }

    /// All updates so far.
    ///
    /// # Errors
    /// If the monitor exited or its output cannot be parsed.
    pub fn updates(&self) -> Result<Vec<Update>> {
        self.process.alive()?;
        let text = self.process.log().since_last_start();

        let mut updates = Vec::new();
        for line in complete_lines(&text) {
            updates.extend(parse_line(line, &self.prefix)?);
        }
        Ok(updates)
    }

    /// Asserts that no two peers ever advertised at the same time, and that each new peer's MED was the lowest so far.
    ///
    /// # Errors
    /// If the assertion fails. The error lists the offending updates.
    pub fn expect_one_at_a_time(&self) -> Result<()> {
        check_exclusive(&self.updates()?)
    }
}

/// Checks the rules of [`UpdateMonitor::expect_one_at_a_time`] against these updates, oldest first.
fn check_exclusive(updates: &[Update]) -> Result<()> {
    let mut med_by_peer = BTreeMap::new();
    let mut last_advertisement: Option<Update> = None;
    for update in updates {
        let Some(med) = update.med else {
            med_by_peer.remove(&update.peer);
            continue;
        };
        med_by_peer.insert(update.peer, med);

        // A new owner must win against the previous owner's route, which a router may still have.
        let is_preferred = match last_advertisement {
            Some(Update { peer, med: Some(previous_med) }) => {
                // The same owner may repeat its route unchanged.
                let is_repetition = peer == update.peer && med == previous_med;
                med < previous_med || is_repetition
            }
            // The first advertisement has no route to compete with.
            Some(Update { med: None, .. }) | None => true,
        };
        ensure!(is_preferred, "{update:?} does not win against {last_advertisement:?}, in {updates:?}");
        ensure!(med_by_peer.len() <= 1, "two peers advertised at the same time: {med_by_peer:?}, in {updates:?}");
        last_advertisement = Some(*update);
    }
    Ok(())
}

fn parse_line(line: &str, prefix: &str) -> Result<Vec<Update>> {
    let paths: Vec<Value> = serde_json::from_str(line).with_context(|| format!("gobgp printed {line:?}"))?;
    let prefix_paths = paths.iter().filter(|path| path.text_at("/nlri/prefix") == prefix);
    prefix_paths.map(parse_update).collect()
}

fn parse_update(path: &Value) -> Result<Update> {
    // GoBGP 3 has the second name.
    let peer = path.get("peer-address").or(path.get("neighbor-ip"));
    let peer = peer.and_then(Value::as_str).unwrap_or_default();
    let peer = peer.parse().with_context(|| format!("no peer in {path}"))?;
    if path.is_true_at("/withdrawal") {
        return Ok(Update { peer, med: None });
    }

    let med = attribute(path, MULTI_EXIT_DISC).u32_at("/metric").unwrap_or(0);
    Ok(Update { peer, med: Some(med) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(node: u8, med: Option<u32>) -> Update {
        Update { peer: IpAddr::from([10, 77, 0, 10 + node]), med }
    }

    #[test]
    fn parses_gobgp_4_8_updates() {
        let announced = r#"[{"Family":0,"nlri":{"prefix":"10.88.0.40/32"},"age":1,"best":false,
            "attrs":[{"type":1,"value":0},{"type":3,"nexthop":"10.77.0.11"},{"type":4,"metric":5}],"stale":false,
            "peer-id":"10.77.0.11","peer-address":"10.77.0.11","RemoteID":0,"LocalID":0}]"#;
        let withdrawn = r#"[{"Family":0,"nlri":{"prefix":"10.88.0.40/32"},"age":1,"best":false,"attrs":[],
            "withdrawal":true,"peer-id":"10.77.0.11","peer-address":"10.77.0.11"}]"#;
        assert_eq!(parse_line(announced, "10.88.0.40/32").unwrap(), [update(1, Some(5))]);
        assert_eq!(parse_line(withdrawn, "10.88.0.40/32").unwrap(), [update(1, None)]);
        assert_eq!(parse_line(withdrawn, "10.88.0.41/32").unwrap(), []);
    }

    #[test]
    fn detects_overlap_and_losing_med() {
        let handover = [update(1, Some(5)), update(1, Some(5)), update(1, None), update(2, Some(4)), update(2, None)];
        assert!(check_exclusive(&handover).is_ok());

        let overlap = [update(1, Some(5)), update(2, Some(4)), update(1, None)];
        assert!(check_exclusive(&overlap).is_err());
        let successor_with_same_med = [update(1, Some(5)), update(1, None), update(2, Some(5))];
        assert!(check_exclusive(&successor_with_same_med).is_err());
        let same_owner_with_higher_med = [update(1, Some(5)), update(1, None), update(1, Some(6))];
        assert!(check_exclusive(&same_owner_with_higher_med).is_err());
    }
}
