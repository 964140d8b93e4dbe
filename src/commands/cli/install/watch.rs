//! Finds the process of the static pod, and waits until it is ready. It needs no API, which the VIP may be part of.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use super::options::Options;
use super::pod::Pod;
use super::store::age;
use crate::commands::cli::processes::SOCKET_OFF;
use crate::daemon::checks::mounts::FILE_REPLACED;
use crate::daemon::control::protocol::{Command, Request};
use crate::daemon::control::{client, location};
use crate::daemon::status::document::NodeStatus;
use vipcast_base::time::Instant;
use vipcast_runtime::clock::now;
use vipcast_settings::options::CONTROL_SOCKET;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A process is ready before it has read the lease, and before the leader knows it as a candidate.
const MIN_UPTIME: Duration = Duration::from_secs(3);
/// Twice the time in which the daemon notices an edited or replaced file.
const RELOAD_TIME: Duration = Duration::from_secs(4);

/// What a pod runs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Program {
    /// vipcast, with this control socket.
    Vipcast(PathBuf),
    /// vipcast without a control socket.
    Unobservable,
    KubeVip,
}

/// A vipcast that has answered.
pub(super) struct Process {
    /// The path at which the node reaches it.
    pub(super) socket: PathBuf,
    pub(super) status: NodeStatus,
}

impl Process {
    /// Whether it does not run with the files that are on the node.
    pub(super) fn needs_restart(&self) -> bool {
        let has_replaced_file = self.status.findings.iter().any(|finding| finding.code == FILE_REPLACED);
        has_replaced_file || !self.status.configuration.needs_restart.is_empty()
    }
}

impl Program {
    pub(super) fn of(pod: &Pod) -> Self {
        if pod.is_kube_vip() {
            return Self::KubeVip;
        }
        let raw = Options::of(pod).map(|options| options.with_file()).unwrap_or_default();
        match raw.get(&CONTROL_SOCKET).text {
            SOCKET_OFF => Self::Unobservable,
            socket => Self::Vipcast(socket.into()),
        }
    }

    /// The socket is inside the container if the pod does not mount its directory, or if SELinux denies that.
    pub(super) fn process(&self) -> Option<Process> {
        let Self::Vipcast(socket) = self else { return None };
        let query = |socket: PathBuf| {
            let status = client::send(&socket, &Request::new(Command::Status)).ok()?;
            Some(Process { socket, status })
        };
        query(socket.clone()).or_else(|| {
            let paths = [socket.clone(), location::fallback_path(socket)];
            let roots = host_processes("vipcast").into_iter().map(|process| process.join("root"));
            let mut sockets =
                roots.flat_map(|root| paths.each_ref().map(|path| root.join(path.strip_prefix("/").unwrap_or(path))));
            sockets.find_map(query)
        })
    }

    /// Waits until the program is ready. The error says what it is still lacking.
    pub(super) fn wait(&self, expectation: &Expectation, timeout: Duration) -> Result<Option<Process>, String> {
        let deadline = now() + timeout;
        loop {
            let result = self.check(expectation);
            if result.is_ok() || now() >= deadline {
                return result;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn check(&self, expectation: &Expectation) -> Result<Option<Process>, String> {
        const NOT_RUNNING: &str = "it does not run; see `crictl ps -a --name kube-vip` and the kubelet's log";
        match self {
            Self::Vipcast(_) => {
                let process = self.process().ok_or(NOT_RUNNING)?;
                expectation.check(&process.status)?;
                if process.status.started.seconds_ago < MIN_UPTIME.as_secs_f64() {
                    return Err("it has only just started".to_owned());
                }
                Ok(Some(process))
            }
            Self::Unobservable => Ok(None),
            // kube-vip has no readiness. The node may also run one for Services, so vipcast must have gone too.
            Self::KubeVip => {
                let has_vipcast = Self::Vipcast(CONTROL_SOCKET.default.into()).process().is_some();
                if has_vipcast || host_processes("kube-vip").is_empty() { Err(NOT_RUNNING.into()) } else { Ok(None) }
            }
        }
    }
}

/// What a process must show, apart from the readiness of `status --ready`.
#[derive(Default)]
pub(super) struct Expectation {
    started_after: Option<Instant>,
    /// The peers that must have a session, if they are still configured.
    sessions: Vec<String>,
}

impl Expectation {
    /// The process must be younger than the manifest.
    pub(super) fn started_after(manifest: &Path) -> Self {
        Self { started_after: Some(now().saturating_sub(age(manifest))), sessions: Vec::new() }
    }

    /// One session makes a node ready, which would hide that a change has broken another.
    pub(super) fn with_sessions_of(self, process: Option<&Process>) -> Self {
        let peers = process.into_iter().flat_map(|process| &process.status.peers);
        let sessions = peers.filter(|peer| peer.is_established()).map(|peer| peer.peer.clone()).collect();
        Self { sessions, ..self }
    }

    pub(super) fn is_new(&self, status: &NodeStatus) -> bool {
        let Some(start) = self.started_after else { return true };
        status.started.seconds_ago < now().saturating_since(start).as_secs_f64()
    }

    pub(super) fn check(&self, status: &NodeStatus) -> Result<(), String> {
        if !self.is_new(status) {
            return Err("the kubelet has not replaced the previous pod; see its log".to_owned());
        }
        let lost = status.peers.iter().find(|peer| !peer.is_established() && self.sessions.contains(&peer.peer));
        let lost = lost.map(|peer| format!("the session with {} has not returned", peer.peer));
        let Some(cause) = status.unready_reason().or(lost) else { return Ok(()) };
        match status.headline() {
            Some((_, finding)) => Err(format!("{cause}; {finding}")),
            None => Err(cause),
        }
    }
}

/// Gives the daemon the time to read a configuration file that has just been written.
pub(super) fn allow_reload(file: &Path) {
    thread::sleep(RELOAD_TIME.saturating_sub(age(file)));
}

/// The procfs directories of root's processes with this name in the node's network, which excludes tenants' pods.
fn host_processes(name: &str) -> Vec<PathBuf> {
    let network = |process: &Path| fs::read_link(process.join("ns/net")).ok();
    let own_network = network(Path::new("/proc/self"));
    let mut processes = Vec::from_iter(fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path()));
    processes.retain(|process| {
        let has_name = fs::read_to_string(process.join("comm")).is_ok_and(|comm| comm.trim_end() == name);
        has_name && fs::metadata(process).is_ok_and(|owner| owner.uid() == 0) && network(process) == own_network
    });
    processes
}
