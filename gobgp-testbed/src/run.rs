//! The directory and namespaces of one testbed run, and their cleanup.
//!
//! A run's ID is part of the names of its namespaces (`vc-<id>-<host>`) and its directory. The *reaper*, a copy of this
//! program in its own session, holds the other end of a pipe. If the run dies for any reason, including SIGKILL, the
//! pipe closes and the reaper cleans up.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};

use crate::host::capture;
use crate::{paths, wait};

const NAMESPACE_PREFIX: &str = "vc-";
/// Per-namespace files that `ip netns exec` mounts over those in /etc.
pub(crate) const NETNS_FILES: &str = "/etc/netns";
/// Sent to the reaper before a clean exit. Anything else indicates a crash.
const CLEAN_EXIT: &[u8] = b"end";
/// How long killed processes may take to leave their namespace or control group.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// A run in progress. Dropping it cleans up; [`Run::keep_logs`] preserves the directory.
#[derive(Debug)]
pub struct Run {
    id: String,
    dir: PathBuf,
    /// A file that is locked while this process runs, so that `clean` skips the run.
    _lock: File,
    /// The reaper. Its standard input is the pipe that closes when this process dies.
    reaper: Child,
    logs: Logs,
}

/// What cleanup does with a run's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Logs {
    Keep,
    Remove,
}

impl Run {
    /// Checks privileges, creates the directory and starts the reaper.
    ///
    /// # Errors
    /// If root or network namespaces are unavailable.
    pub fn begin() -> Result<Self> {
        ensure!(rustix::process::geteuid().is_root(), "the testbed creates network namespaces: run it as root (sudo)");

        let id = format!("{:x}", std::process::id());
        let dir = base_dir().join(&id);
        fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        // Daemons that drop their privileges (FRR, OpenBGPD) keep their sockets here, so all users may enter it.
        fs::set_permissions(&dir, Permissions::from_mode(0o755))?;

        let lock = File::create(dir.join("lock"))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)?;

        // Its own session protects it from Ctrl-C and a closing terminal.
        let reaper = Command::new("setsid")
            .arg(paths::current_exe()?)
            .args(["reap", &id])
            .stdin(Stdio::piped())
            .spawn()
            .context("failed to start the reaper")?;
        Ok(Self { id, dir, _lock: lock, reaper, logs: Logs::Remove })
    }

    /// The run's ID, part of all its names.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The run's directory: logs, configurations, keys.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The namespace of a host of this run.
    #[must_use]
    pub fn namespace(&self, host: &str) -> String {
        format!("{NAMESPACE_PREFIX}{}-{host}", self.id)
    }

    /// Keeps the directory and its logs after the run.
    pub fn keep_logs(&mut self) {
        self.logs = Logs::Keep;
    }

    /// Stops the reaper, so that running processes outlive this one until `testbed clean`. The caller must leak the
    /// owners of the hosts and processes.
    pub fn leave_running(&mut self) {
        self.stop_reaper();
    }

    /// Makes the reaper exit without cleaning up, and waits for it.
    fn stop_reaper(&mut self) {
        if let Some(mut pipe) = self.reaper.stdin.take() {
            // Fails only if the reaper has already exited.
            let _ = pipe.write_all(CLEAN_EXIT);
        }
        let _ = self.reaper.wait();
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if let Err(error) = tear_down(&self.id, self.logs) {
            eprintln!("testbed: cleanup failed: {error:#}; try `testbed clean`");
        }
        self.stop_reaper();
    }
}

/// The main function of the reaper: waits for run `id` to end, and cleans up if it crashed.
///
/// # Errors
/// If something cannot be removed.
pub fn reap(id: &str) -> Result<()> {
    let mut message = Vec::new();
    std::io::stdin().read_to_end(&mut message)?;
    if message != CLEAN_EXIT {
        tear_down(id, Logs::Remove)?;
        eprintln!("testbed: the run ended early; its namespaces, processes and files are removed");
    }
    Ok(())
}

/// Removes the leftovers of `--keep` and of runs whose reaper was killed. Skips runs in progress.
///
/// # Errors
/// If something cannot be removed.
pub fn clean() -> Result<()> {
    // A run can leave namespaces without a directory, or the reverse.
    let mut ids: BTreeSet<String> = list_namespaces()?.iter().filter_map(|namespace| run_id(namespace)).collect();
    if let Ok(entries) = fs::read_dir(base_dir()) {
        ids.extend(entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()));
    }

    for id in &ids {
        if is_in_progress(id) {
            println!("run {id} is still in progress; skipped");
        } else {
            tear_down(id, Logs::Remove)?;
            println!("run {id} removed");
        }
    }
    if ids.is_empty() {
        println!("nothing to remove");
    }
    Ok(())
}

/// The ID of the run that a namespace belongs to.
fn run_id(namespace: &str) -> Option<String> {
    let (id, _host) = namespace.strip_prefix(NAMESPACE_PREFIX)?.split_once('-')?;
    Some(id.to_owned())
}

fn base_dir() -> PathBuf {
    std::env::temp_dir().join("vipcast-testbed")
}

/// Whether the process of this run still holds the lock on its directory.
fn is_in_progress(id: &str) -> bool {
    let lock = File::open(base_dir().join(id).join("lock"));
    lock.is_ok_and(|lock| flock(&lock, FlockOperation::NonBlockingLockShared).is_err())
}

fn list_namespaces() -> Result<Vec<String>> {
    let list = capture(Command::new("ip").args(["netns", "list"]))?;
    let names = list.lines().filter_map(|line| line.split_whitespace().next());
    Ok(names.map(str::to_owned).collect())
}

/// Removes a run's namespaces with their processes, its control groups and, unless the logs are kept, its directory.
fn tear_down(id: &str, logs: Logs) -> Result<()> {
    let prefix = format!("{NAMESPACE_PREFIX}{id}-");
    let run_namespaces = list_namespaces()?.into_iter().filter(|name| name.starts_with(&prefix));
    // A namespace that cannot be removed must not block the others.
    let mut errors = Vec::new();
    for namespace in run_namespaces {
        if let Err(error) = remove_namespace(&namespace) {
            errors.push(format!("{error:#}"));
        }
    }
    ensure!(errors.is_empty(), "{}", errors.join("; "));

    remove_control_groups(&prefix)?;
    if logs == Logs::Keep {
        return Ok(());
    }
    match fs::remove_dir_all(base_dir().join(id)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => Ok(result?),
    }
}

/// Removes the cgroups that kubelets created. The kernel can be slow to report them as empty.
fn remove_control_groups(prefix: &str) -> Result<()> {
    let pattern = format!("*/{prefix}*");
    wait::until("empty control groups", REMOVAL_TIMEOUT, || {
        capture(Command::new("find").args(["/sys/fs/cgroup", "-depth", "-type", "d", "-path", &pattern, "-delete"]))
            .map(drop)
    })
}

/// Kills everything in a namespace of the testbed, then deletes it.
///
/// # Errors
/// If the namespace does not belong to the testbed, a process does not exit, or `ip` fails.
pub fn remove_namespace(namespace: &str) -> Result<()> {
    if !namespace.starts_with(NAMESPACE_PREFIX) {
        bail!("namespace {namespace} does not belong to the testbed");
    }
    wait::until(&format!("an empty namespace {namespace}"), REMOVAL_TIMEOUT, || {
        let pids = capture(Command::new("ip").args(["netns", "pids", namespace]))?;
        for pid in pids.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
            // Fails only if the process has already exited.
            let _ = kill_process(pid, Signal::KILL);
        }
        ensure!(pids.trim().is_empty(), "remaining processes: {pids:?}");
        Ok(())
    })?;

    // Most namespaces have no such directory.
    let _ = fs::remove_dir_all(Path::new(NETNS_FILES).join(namespace));
    capture(Command::new("ip").args(["netns", "del", namespace])).map(drop)
}
