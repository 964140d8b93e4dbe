//! A common interface to all router implementations.
//!
//! A [`Router`] passes each call to the driver for its [`RouterKind`], which renders the [`RouterConfig`] in that
//! program's syntax and parses the output of its CLI. [`bulk`], [`super::bfd`] and [`super::router_commands`] add
//! further methods.

mod bulk;
mod conf;
mod kind;

use std::cell::{Ref, RefCell};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

pub use super::neighbor::Neighbor;
pub use super::path::{BgpPath, Origin, Session};
use super::{bird, exabgp, frr, gobgpd, openbgpd};
use crate::host::Host;
use crate::outcome::SetupFailed;
use crate::process::{Log, Process};
use crate::wait;

pub(crate) use conf::{BGP_PORT, DEFAULT_HOLD, MAX_PATH_LENGTH};
pub use conf::{Family, RouterConfig};
pub use kind::{Generation, RouterKind};

/// How long a router may take to load its configuration.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a daemon may take to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A passive neighbor that never connects.
const ABSENT_PEER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 99);

/// A running router.
#[derive(Debug)]
pub struct Router {
    kind: RouterKind,
    host: Host,
    /// The configuration for the next start or reload, which [`Router::set_password`] can change.
    conf: RefCell<RouterConfig>,
    /// The router's daemons in the order of their start. Empty while it is stopped.
    processes: RefCell<Vec<Process>>,
}

impl Router {
    /// Starts the program and waits until its CLI responds.
    ///
    /// # Errors
    /// If the program is missing, fails to start or does not respond.
    pub fn start(kind: RouterKind, host: &Host, conf: RouterConfig) -> Result<Self> {
        let router = Self { kind, host: host.clone(), conf: RefCell::new(conf), processes: RefCell::default() };
        router.launch().context(SetupFailed)?;
        Ok(router)
    }

    /// Starts the daemons, and waits until the router lists all of its configured peers.
    fn launch(&self) -> Result<()> {
        let conf = self.conf.borrow().clone();
        let processes = match self.kind {
            RouterKind::Gobgpd => vec![gobgpd::start(&self.host, &conf)?],
            RouterKind::Bird => vec![bird::start(&self.host, &conf)?],
            RouterKind::Frr => frr::start(&self.host, &conf)?,
            RouterKind::Openbgpd => vec![openbgpd::start(&self.host, &conf)?],
            RouterKind::Exabgp => vec![exabgp::start(&self.host, &conf)?],
        };
        self.processes.replace(processes);

        wait::until(&format!("{} to load its configuration", self.kind), START_TIMEOUT, || {
            self.processes.borrow().iter().try_for_each(Process::alive)?;
            if conf.text.is_some() {
                // The peers of a literal configuration are unknown, so only check that the CLI responds.
                return self.paths("0.0.0.0/0").map(drop);
            }
            let peers = self.sessions()?.len();
            ensure!(peers == conf.neighbors.len(), "it has {peers} peers");
            Ok(())
        })
    }

    /// The router's implementation.
    #[must_use]
    pub fn kind(&self) -> RouterKind {
        self.kind
    }

    /// The router's host.
    #[must_use]
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// The router's processes. Empty while it is stopped.
    #[must_use]
    pub fn processes(&self) -> Ref<'_, [Process]> {
        Ref::map(self.processes.borrow(), Vec::as_slice)
    }

    /// Enables real-time scheduling; see [`Process::set_realtime`].
    ///
    /// # Errors
    /// If real-time scheduling is not permitted.
    pub fn set_realtime(&self) -> Result<()> {
        self.processes.borrow().iter().try_for_each(Process::set_realtime)
    }

    /// The router's log. For FRR, this is bgpd's.
    ///
    /// # Errors
    /// If the router is not running.
    pub fn log(&self) -> Result<Log> {
        let processes = self.processes.borrow();
        let daemon = processes.last().with_context(|| format!("{} is not running", self.kind))?;
        Ok(daemon.log().clone())
    }

    /// Stops the router gracefully with SIGTERM, so that its peers receive a Cease.
    ///
    /// # Errors
    /// If it does not exit within 10 s.
    pub fn stop(&self) -> Result<()> {
        // FRR's bgpd was started last, and stops before the daemons that it uses.
        let processes = self.processes.take();
        for process in processes.iter().rev() {
            process.term()?;
            process.wait_exit(STOP_TIMEOUT)?;
        }
        Ok(())
    }

    /// Kills the router with SIGKILL.
    pub fn kill(&self) {
        // Dropping a process kills it.
        self.processes.take();
    }

    /// Freezes the router with SIGSTOP. Its TCP connections stay open.
    ///
    /// # Errors
    /// If a process is not running.
    pub fn freeze(&self) -> Result<()> {
        self.processes.borrow().iter().try_for_each(Process::freeze)
    }

    /// Undoes [`Router::freeze`].
    ///
    /// # Errors
    /// If a process is not running.
    pub fn thaw(&self) -> Result<()> {
        self.processes.borrow().iter().try_for_each(Process::thaw)
    }

    /// Starts the router again after [`Router::stop`] or [`Router::kill`].
    ///
    /// # Errors
    /// As [`Router::start`].
    pub fn restart(&self) -> Result<()> {
        self.launch().context(SetupFailed)
    }

    /// Kills only the BGP daemon. With [`RouterConfig::restarts_gracefully`], the host keeps forwarding.
    pub fn crash_bgp(&self) {
        self.processes.borrow_mut().pop();
    }

    /// Starts the BGP daemon after [`Router::crash_bgp`]. It defers route selection for `deferral`, because it waits for
    /// a peer that is down.
    ///
    /// # Errors
    /// If the router is neither BIRD nor FRR, or cannot be started.
    pub fn recover(&self, deferral: Duration) -> Result<()> {
        let mut conf = self.conf.borrow().clone();
        conf.neighbors.push(Neighbor { multihop: Some(2), ..Neighbor::new(ABSENT_PEER.into()) });
        let daemon = match self.kind {
            RouterKind::Bird => bird::recover(&self.host, &conf, deferral)?,
            RouterKind::Frr => frr::recover(&self.host, &conf, deferral)?,
            RouterKind::Gobgpd | RouterKind::Openbgpd | RouterKind::Exabgp => bail!("{} cannot recover", self.kind),
        };
        self.processes.borrow_mut().push(daemon);
        Ok(())
    }

    /// All paths to a prefix, if any.
    ///
    /// # Errors
    /// If the CLI fails or prints unexpected output.
    pub fn paths(&self, prefix: &str) -> Result<Vec<BgpPath>> {
        match self.kind {
            RouterKind::Gobgpd => gobgpd::paths(&self.host, prefix),
            RouterKind::Bird => bird::paths(&self.host, prefix),
            RouterKind::Frr => frr::paths(&self.host, prefix),
            RouterKind::Openbgpd => openbgpd::paths(&self.host, prefix),
            RouterKind::Exabgp => exabgp::paths(&self.host, prefix),
        }
        .with_context(|| format!("failed to read the table of {}", self.kind))
    }

    /// The best path to a prefix.
    ///
    /// # Errors
    /// As [`Router::paths`].
    pub fn best(&self, prefix: &str) -> Result<Option<BgpPath>> {
        Ok(self.paths(prefix)?.into_iter().find(|path| path.best))
    }

    /// All sessions.
    ///
    /// # Errors
    /// If the CLI fails or prints unexpected output.
    pub fn sessions(&self) -> Result<Vec<Session>> {
        match self.kind {
            RouterKind::Gobgpd => gobgpd::sessions(&self.host),
            RouterKind::Bird => bird::sessions(&self.host),
            RouterKind::Frr => frr::sessions(&self.host),
            RouterKind::Openbgpd => openbgpd::sessions(&self.host),
            RouterKind::Exabgp => exabgp::sessions(&self.host, &self.conf.borrow().neighbors),
        }
        .with_context(|| format!("failed to read the sessions of {}", self.kind))
    }

    /// The session with one peer.
    ///
    /// # Errors
    /// If there is no such peer.
    pub fn session(&self, peer: IpAddr) -> Result<Session> {
        let session = self.sessions()?.into_iter().find(|session| session.peer == peer);
        session.with_context(|| format!("{} has no peer {peer}", self.kind))
    }

    /// An opaque value that changes whenever the session with a peer is re-established.
    ///
    /// # Errors
    /// If there is no such session, or the router does not report this (OpenBGPD, ExaBGP).
    pub fn session_marker(&self, peer: IpAddr) -> Result<String> {
        match self.kind {
            RouterKind::Gobgpd => gobgpd::session_marker(&self.host, peer),
            RouterKind::Bird => bird::session_marker(&self.host, peer),
            RouterKind::Frr => frr::session_marker(&self.host, peer),
            RouterKind::Openbgpd | RouterKind::Exabgp => bail!("{} does not report session restarts", self.kind),
        }
    }

    /// Waits until the best path to `prefix` points at `next_hop`, and returns it.
    ///
    /// # Errors
    /// If the wait times out. The error lists the paths.
    pub fn wait_best(&self, prefix: &str, next_hop: IpAddr, within: Duration) -> Result<BgpPath> {
        wait::until(&format!("{prefix} via {next_hop} in {}", self.kind), within, || {
            let paths = self.paths(prefix)?;
            let best = paths.iter().find(|path| path.best && path.next_hop == next_hop);
            best.cloned().with_context(|| format!("{paths:?}"))
        })
    }

    /// Waits until there is no path to `prefix` through `next_hop`, or none at all if that is `None`.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_gone(&self, prefix: &str, next_hop: Option<IpAddr>, within: Duration) -> Result<()> {
        wait::until(&format!("{prefix} to be removed from {}", self.kind), within, || {
            let paths = self.paths(prefix)?;
            let has_path = paths.iter().any(|path| next_hop.is_none_or(|hop| hop == path.next_hop));
            ensure!(!has_path, "{paths:?}");
            Ok(())
        })
    }

    /// Waits until the session with `peer` is established.
    ///
    /// # Errors
    /// If the wait times out. The error includes the session's state.
    pub fn wait_established(&self, peer: IpAddr, within: Duration) -> Result<()> {
        wait::until(&format!("{} to have a session with {peer}", self.kind), within, || {
            let session = self.session(peer)?;
            ensure!(session.established, "{session:?}");
            Ok(())
        })
    }

    /// Changes a neighbor's password without restarting the router.
    ///
    /// # Errors
    /// If the router is gobgpd or `ExaBGP`, or rejects the change.
    pub fn set_password(&self, neighbor: IpAddr, password: &str) -> Result<()> {
        let mut conf = self.conf.borrow_mut();
        let entry = conf.neighbors.iter_mut().find(|entry| entry.address == neighbor);
        let entry = entry.with_context(|| format!("{} has no peer {neighbor}", self.kind))?;
        entry.password = Some(password.to_owned());

        match self.kind {
            RouterKind::Bird => bird::reload(&self.host, &conf),
            RouterKind::Frr => frr::set_password(&self.host, &conf, neighbor, password),
            RouterKind::Openbgpd => openbgpd::reload(&self.host, &conf),
            RouterKind::Gobgpd | RouterKind::Exabgp => bail!("{} cannot change a password at runtime", self.kind),
        }
    }

    /// The router's AS number.
    #[must_use]
    pub fn asn(&self) -> u32 {
        self.conf.borrow().asn
    }

    /// Diagnostics for a failed scenario: the sessions and the paths to a prefix.
    #[must_use]
    pub fn report(&self, prefix: &str) -> String {
        if self.processes.borrow().is_empty() {
            return format!("{}: not running", self.kind);
        }
        let mut lines = vec![format!("{}:", self.kind)];
        match self.sessions() {
            Ok(sessions) => lines.extend(sessions.iter().map(|session| format!("  {session:?}"))),
            Err(error) => lines.push(format!("  {error:#}")),
        }
        match self.paths(prefix) {
            Ok(paths) => lines.extend(paths.iter().map(|path| format!("  {path:?}"))),
            Err(error) => lines.push(format!("  {error:#}")),
        }
        lines.join("\n")
    }
}
