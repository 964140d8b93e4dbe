//! Assertions on vipcast's log: the state changes of a BGP session, candidates, and secrets.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::network::peer_name;
use crate::clock;
use crate::events::{event, field};
use crate::parts::router::BGP_PORT;
use crate::process::Process;
use crate::wait::{self, TIMEOUT};

/// The value of `--log` for the debug level.
pub(crate) const DEBUG_LEVEL: i8 = -4;

/// Tracks the state changes of one BGP session in vipcast's log, from a given position on.
pub(crate) struct SessionWatch<'a> {
    vipcast: &'a Process,
    /// The peer's name in the log.
    peer: String,
    /// The log offset from which lines count.
    mark: u64,
    /// Wall-clock start of the watch. Logging is asynchronous, so an older line can be written after `mark`.
    since: Duration,
}

impl<'a> SessionWatch<'a> {
    /// Watches the session with the peer at `address`, on the default port, from now on.
    pub(crate) fn new(vipcast: &'a Process, address: IpAddr) -> Self {
        Self { vipcast, peer: peer_name(address), mark: vipcast.log().mark(), since: clock::wall() }
    }

    /// Watches the session with an unnumbered peer, from the start of the process.
    pub(crate) fn on_interface(vipcast: &'a Process, name: &str) -> Self {
        Self { vipcast, peer: format!("{name}:{BGP_PORT}"), mark: vipcast.start_offset(), since: Duration::ZERO }
    }

    /// Like [`SessionWatch::new`], but from the start of the process.
    pub(crate) fn from_start(vipcast: &'a Process, address: IpAddr) -> Self {
        Self { mark: vipcast.start_offset(), since: Duration::ZERO, ..Self::new(vipcast, address) }
    }

    /// Watches the peer on `port` instead of the default port.
    pub(crate) fn on_port(self, port: u16) -> Self {
        let host = self.peer.rsplit_once(':').map_or(self.peer.as_str(), |(host, _)| host);
        Self { peer: format!("{host}:{port}"), ..self }
    }

    /// Returns one log line for each state change, so that even a short flap is visible.
    pub(crate) fn changes(&self) -> Vec<String> {
        let mut lines = self.vipcast.logged_since(self.mark, &event("session_state").field("peer", &self.peer));
        lines.retain(|line| {
            let time = field(line, "timestamp").and_then(|time| clock::parse(&time).ok());
            time.is_none_or(|time| time >= self.since)
        });
        lines
    }

    /// Fails if the session changed at all. A router reports a new session before vipcast does, so the last steps of
    /// the handshake do not count.
    pub(crate) fn expect_unchanged(&self) -> Result<()> {
        let changes: Vec<String> = self.changes().into_iter().skip_while(|line| completes_handshake(line)).collect();
        ensure!(changes.is_empty(), "the session with {} changed state: {changes:#?}", self.peer);
        Ok(())
    }

    /// Fails if the session was ever up.
    pub(crate) fn never_up(&self) -> Result<()> {
        let mut lines = self.changes();
        lines.retain(|line| line.contains("to=Established"));
        ensure!(lines.is_empty(), "the session with {} was up: {lines:#?}", self.peer);
        Ok(())
    }

    /// Waits for a state change whose log line contains all `fragments`, and returns the line.
    pub(crate) fn wait_change(&self, fragments: &[&str]) -> Result<String> {
        wait::until(&format!("the session with {} to change: {fragments:?}", self.peer), TIMEOUT, || {
            let changes = self.changes();
            let change = changes.iter().find(|line| fragments.iter().all(|fragment| line.contains(fragment)));
            change.cloned().with_context(|| format!("the changes so far are {changes:#?}"))
        })
    }

    /// Waits for the next failed attempt and returns its reason.
    pub(crate) fn wait_failure(&self) -> Result<String> {
        wait::until(&format!("an attempt to reach {} to fail", self.peer), TIMEOUT, || {
            let failure = self.changes().into_iter().find(|line| line.contains("to=Idle"));
            let line = failure.context("no attempt has failed yet")?;
            field(&line, "reason").context(line)
        })
    }
}

/// Whether a `session_state` line is one of the last two steps of a handshake.
fn completes_handshake(line: &str) -> bool {
    field(line, "to").is_some_and(|state| state == "OpenConfirm" || state == "Established")
}

/// Fails if the API has denied a request of this process. Its log also has the processes of earlier scenarios.
pub(crate) fn expect_not_denied(vipcast: &Process) -> Result<()> {
    let output = vipcast.output();
    let denial = output.lines().find(|line| line.contains("(403 "));
    ensure!(denial.is_none(), "a request was denied: {denial:?}");
    Ok(())
}

/// Fails if the log contains one of the secrets. The command line, which the testbed writes to the log, is ignored.
pub(crate) fn expect_not_logged(vipcast: &Process, secrets: &[&str]) -> Result<()> {
    let text = vipcast.log().text();
    let mut lines = text.lines().filter(|line| !line.starts_with("# "));
    let leak = lines.find(|line| secrets.iter().any(|secret| line.contains(secret)));
    ensure!(leak.is_none(), "a secret is in the log: {leak:?}");
    Ok(())
}

/// Waits until a node sees `count` other healthy candidates.
pub(crate) fn wait_candidates(vipcast: &Process, count: usize) -> Result<()> {
    wait::until(&format!("vipcast to see {count} healthy candidates"), TIMEOUT, || {
        let nodes = vipcast.candidates();
        ensure!(nodes.len() == count, "it sees {nodes:?}");
        Ok(())
    })
}
