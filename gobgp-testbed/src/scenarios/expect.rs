//! Shared assertions on router tables and vipcast's session log.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::TIMEOUT;
use crate::cluster::Cluster;
use crate::events::{event, field};
use crate::host::Host;
use crate::lab::{NODE_AS, node_address};
use crate::parts::router::{Kind, Origin, Path, Router};
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

/// The IPv6 VIP as routers see it.
pub(super) const PREFIX6: &str = "fd88::40/128";

/// The community for routes that are about to be withdrawn (RFC 8326).
pub(super) const GRACEFUL_SHUTDOWN: &str = "65535:0";

/// The fencing metrics for a lease term. With each term the MED decreases and the `LOCAL_PREF` increases.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fence {
    pub(super) med: u32,
    pub(super) local_pref: u32,
}

/// Returns the fencing metrics for the Lease's current term.
pub(super) fn fence(cluster: &Cluster) -> Result<Fence> {
    let lease = cluster.lease()?.context("there is no Lease")?;
    let term: u32 = lease.annotation("vipcast.io/term").context("a Lease without term")?.parse()?;
    Ok(Fence { med: u32::MAX - term, local_pref: term })
}

/// A node's route to the IPv4 VIP, as an eBGP peer sees it.
pub(super) fn external(next_hop: IpAddr, med: Option<u32>) -> Path {
    Path {
        prefix: PREFIX.to_owned(),
        next_hop,
        as_path: vec![NODE_AS],
        origin: Origin::Igp,
        med,
        local_pref: None,
        communities: BTreeSet::new(),
        best: true,
    }
}

/// Returns `path` as a router of this kind displays it: with defaults for the attributes that were not sent, and with
/// `LOCAL_PREF` 0 during a graceful shutdown.
fn as_displayed(kind: Kind, path: &Path) -> Path {
    let mut path = path.clone();
    if kind.obeys_graceful_shutdown() && path.communities.contains(GRACEFUL_SHUTDOWN) {
        path.local_pref = Some(0);
    }
    if kind.shows_local_pref() {
        path.local_pref = path.local_pref.or(Some(100));
    }
    if kind == Kind::Openbgpd {
        path.med = path.med.or(Some(0));
    }
    path
}

/// Waits until the router has exactly these paths to `prefix`, in any order.
pub(super) fn wait_paths(router: &Router, prefix: &str, expected: &[Path]) -> Result<()> {
    wait::until(&format!("{} to have {expected:?}", router.kind()), TIMEOUT, || {
        let paths = router.paths(prefix)?;
        expect_same_paths(router.kind(), paths, expected)
    })
}

/// Waits until the router has the IPv4 VIP from exactly these nodes with equal attributes, as in anycast mode.
///
/// One of the paths must be the best, but it may be any.
pub(super) fn wait_equal(router: &Router, nodes: &[u8]) -> Result<()> {
    wait::until(&format!("{} to have {PREFIX} from {nodes:?}", router.kind()), TIMEOUT, || {
        let mut paths = router.paths(PREFIX)?;
        ensure!(paths.iter().any(|path| path.best), "no best path: {paths:?}");
        for path in &mut paths {
            path.best = true;
        }
        let expected: Vec<Path> = nodes.iter().map(|number| external(node_address(*number), None)).collect();
        expect_same_paths(router.kind(), paths, &expected)
    })
}

fn expect_same_paths(kind: Kind, mut paths: Vec<Path>, expected: &[Path]) -> Result<()> {
    let mut expected: Vec<Path> = expected.iter().map(|path| as_displayed(kind, path)).collect();
    expected.sort_by_key(|path| path.next_hop);
    paths.sort_by_key(|path| path.next_hop);
    ensure!(paths == expected, "{paths:?} instead of {expected:?}");
    Ok(())
}

/// Tracks the state changes of one BGP session in vipcast's log, from a given position on.
pub(super) struct Watch<'a> {
    vipcast: &'a Process,
    /// The peer's name in the log.
    peer: String,
    mark: u64,
    /// Wall-clock start of the watch. Logging is asynchronous, so an older line can be written after `mark`.
    since: Duration,
}

impl<'a> Watch<'a> {
    /// Watches the session with the peer at `address`, port 179, from now on.
    pub(super) fn new(vipcast: &'a Process, address: IpAddr) -> Self {
        Self {
            vipcast,
            peer: SocketAddr::new(address, 179).to_string(),
            mark: vipcast.log().mark(),
            since: clock::wall(),
        }
    }

    /// Watches the session with an unnumbered peer, from the start of the process.
    pub(super) fn on_interface(vipcast: &'a Process, name: &str) -> Self {
        Self { vipcast, peer: format!("{name}:179"), mark: vipcast.start_offset(), since: Duration::ZERO }
    }

    /// Like [`Watch::new`], but from the start of the process.
    pub(super) fn from_start(vipcast: &'a Process, address: IpAddr) -> Self {
        Self { mark: vipcast.start_offset(), since: Duration::ZERO, ..Self::new(vipcast, address) }
    }

    /// Watches the peer on `port` instead of 179.
    pub(super) fn on_port(self, port: u16) -> Self {
        let host = self.peer.rsplit_once(':').map_or(self.peer.as_str(), |(host, _)| host);
        Self { peer: format!("{host}:{port}"), ..self }
    }

    /// Returns one log line for each state change, so that even a short flap is visible.
    pub(super) fn changes(&self) -> Vec<String> {
        let mut lines = self.vipcast.logged_since(self.mark, &event("session_state").field("peer", &self.peer));
        lines.retain(|line| {
            let time = field(line, "timestamp").and_then(|time| clock::parse(&time).ok());
            time.is_none_or(|time| time >= self.since)
        });
        lines
    }

    /// Fails if the session changed at all. A router reports a new session before vipcast does, so the last steps of
    /// the handshake do not count.
    pub(super) fn expect_unchanged(&self) -> Result<()> {
        let is_handshake =
            |line: &String| field(line, "to").is_some_and(|to| to == "OpenConfirm" || to == "Established");
        let changes: Vec<String> = self.changes().into_iter().skip_while(is_handshake).collect();
        ensure!(changes.is_empty(), "the session with {} changed state: {changes:#?}", self.peer);
        Ok(())
    }

    /// Fails if the session was ever up.
    pub(super) fn never_up(&self) -> Result<()> {
        let up: Vec<String> = self.changes().into_iter().filter(|line| line.contains("to=Established")).collect();
        ensure!(up.is_empty(), "the session with {} was up: {up:#?}", self.peer);
        Ok(())
    }

    /// Waits for a state change whose log line contains all `fragments`, and returns the line.
    pub(super) fn wait_change(&self, fragments: &[&str]) -> Result<String> {
        wait::until(&format!("the session with {} to change: {fragments:?}", self.peer), TIMEOUT, || {
            let changes = self.changes();
            let found = changes.iter().find(|line| fragments.iter().all(|fragment| line.contains(fragment))).cloned();
            found.with_context(|| format!("{changes:#?}"))
        })
    }

    /// Waits for the next failed attempt and returns its reason.
    pub(super) fn wait_failure(&self) -> Result<String> {
        wait::until(&format!("an attempt to reach {} to fail", self.peer), TIMEOUT, || {
            let failed = self.changes().into_iter().find(|line| line.contains("to=Idle"));
            let line = failed.context("no attempt has failed yet")?;
            field(&line, "reason").context(line)
        })
    }
}

/// Fails if the log contains one of the secrets. The command line, which the testbed writes to the log, is ignored.
pub(super) fn expect_not_logged(vipcast: &Process, secrets: &[&str]) -> Result<()> {
    let text = vipcast.log().text();
    let mut lines = text.lines().filter(|line| !line.starts_with("# "));
    let leak = lines.find(|line| secrets.iter().any(|secret| line.contains(secret)));
    ensure!(leak.is_none(), "a secret is in the log: {leak:?}");
    Ok(())
}

/// A change to a host's network that is reverted on drop.
pub(super) struct Undo(Option<Box<dyn FnOnce() -> Result<()>>>);

impl Undo {
    /// Runs `ip <add>` now and `ip <remove>` on drop.
    pub(super) fn ip(host: &Host, add: &str, remove: &str) -> Result<Self> {
        host.ip(add)?;
        let host = host.clone();
        let remove = remove.to_owned();
        Ok(Self(Some(Box::new(move || host.ip(&remove).map(drop)))))
    }

    /// Adds an nftables table with these chains, and deletes it on drop.
    pub(super) fn table(host: &Host, chains: &str) -> Result<Self> {
        host.nft(&format!("table inet scenario {{ {chains}; }}"))?;
        let host = host.clone();
        Ok(Self(Some(Box::new(move || host.nft("delete table inet scenario")))))
    }
}

impl Drop for Undo {
    fn drop(&mut self) {
        let Some(undo) = self.0.take() else { return };
        if let Err(error) = undo() {
            println!("    cleanup failed: {error:#}");
        }
    }
}

/// Prints a measured duration. It is for information only and asserts nothing.
pub(super) fn print_timing(what: &str, value: Duration) {
    println!("    figure: {what}: {} ms", value.as_millis());
}

/// Runs `action` and then `wait`. Prints and returns their total duration.
pub(super) fn timed(
    what: &str,
    action: impl FnOnce() -> Result<()>,
    wait: impl FnOnce() -> Result<()>,
) -> Result<Duration> {
    let start = clock::now();
    action()?;
    wait()?;
    let took = clock::since(start);
    print_timing(what, took);
    Ok(took)
}
