//! Streams gobgpd's best-path changes with millisecond timestamps.

use std::io::{BufRead, BufReader, Read};
use std::net::IpAddr;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::gobgpd::{NEXT_HOP, attribute, run_cli};
use super::router::{Router, RouterKind};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::{clock, paths, wait};

/// A prefix that is added and deleted until the monitor reports it, which proves that the monitor is ready.
const MARKER: &str = "192.0.2.1/32";
/// How long the monitor may take to subscribe to gobgpd.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// One change of the best path to a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// When gobgpd reported it.
    pub at: Duration,
    /// The prefix in CIDR notation, such as `10.88.0.40/32`.
    pub prefix: String,
    /// The next hop of the new path, or of the withdrawn one.
    pub next_hop: Option<IpAddr>,
    /// Whether the prefix was withdrawn.
    pub is_withdrawal: bool,
}

/// A running `gobgp monitor global rib`.
#[derive(Debug)]
pub struct Rib {
    child: Child,
    /// All changes so far, oldest first. A thread appends them as the monitor prints them.
    changes: Arc<Mutex<Vec<Change>>>,
}

impl Rib {
    /// Starts watching a gobgpd.
    ///
    /// # Errors
    /// If the router is not gobgpd or the monitor does not start.
    pub fn watch(router: &Router) -> Result<Self> {
        ensure!(router.kind() == RouterKind::Gobgpd, "only gobgpd's table can be watched");
        let mut command = router.host().command(paths::cached("gobgp")?);
        command.args(["-j", "monitor", "global", "rib"]).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn().context("failed to start gobgp monitor")?;

        let changes = Arc::default();
        let output = child.stdout.take().context("gobgp monitor has no output")?;
        let rib = Self { child, changes: Arc::clone(&changes) };
        thread::spawn(move || record_changes(output, &changes));

        rib.wait_ready(router.host())?;
        Ok(rib)
    }

    /// Adds and deletes [`MARKER`] until the monitor reports it, because changes before its subscription are lost.
    fn wait_ready(&self, host: &Host) -> Result<()> {
        wait::until("gobgp monitor to report changes", START_TIMEOUT, || {
            run_cli(host, &["global", "rib", "add", MARKER])?;
            run_cli(host, &["global", "rib", "del", MARKER])?;
            let has_marker = self.changes().iter().any(|change| change.prefix == MARKER && change.is_withdrawal);
            ensure!(has_marker, "no update yet");
            Ok(())
        })
    }

    fn changes(&self) -> MutexGuard<'_, Vec<Change>> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the first matching change after `from`.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait(
        &self,
        description: &str,
        from: Duration,
        within: Duration,
        matches: impl Fn(&Change) -> bool,
    ) -> Result<Change> {
        wait::until(&format!("{description} in gobgpd's table"), within, || {
            let changes = self.changes();
            let first_match = changes.iter().find(|change| change.at >= from && matches(change));
            first_match.cloned().with_context(|| format!("the last change is {:?}", changes.last()))
        })
    }
}

impl Drop for Rib {
    fn drop(&mut self) {
        // Both can fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Timestamps each line of the monitor as it arrives, until the monitor exits.
fn record_changes(output: impl Read, changes: &Mutex<Vec<Change>>) {
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        let at = clock::now();
        changes.lock().unwrap_or_else(PoisonError::into_inner).extend(parse_line(&line, at));
    }
}

/// Parses a JSON array of paths. Any other line yields no changes.
fn parse_line(line: &str, at: Duration) -> Vec<Change> {
    let paths: Value = serde_json::from_str(line).unwrap_or_default();
    paths.as_array().into_iter().flatten().filter_map(|path| parse_change(path, at)).collect()
}

fn parse_change(path: &Value, at: Duration) -> Option<Change> {
    let prefix = path.pointer("/nlri/prefix")?.as_str()?.to_owned();
    let next_hop = attribute(path, NEXT_HOP).text_at("/nexthop").parse().ok();
    Some(Change { at, prefix, next_hop, is_withdrawal: path.is_true_at("/withdrawal") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_gobgp_4_8_changes() {
        let at = Duration::from_secs(1);
        let line = |end: &str| {
            format!(
                r#"[{{"Family":0,"nlri":{{"prefix":"10.88.0.40/32"}},"age":1,"best":false,"attrs":[{{"type":1,"value":2}},{{"type":3,"nexthop":"10.77.0.11"}}],"stale":false{end}}}]"#
            )
        };
        let change = |is_withdrawal| {
            let next_hop = Some(IpAddr::from([10, 77, 0, 11]));
            vec![Change { at, prefix: "10.88.0.40/32".to_owned(), next_hop, is_withdrawal }]
        };
        assert_eq!(parse_line(&line(""), at), change(false));
        assert_eq!(parse_line(&line(r#","withdrawal":true"#), at), change(true));
        assert_eq!(parse_line("[ROUTE] 10.88.0.40/32", at), []);
    }
}
