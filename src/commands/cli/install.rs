//! `install`: creates, changes or rolls back this node's static pod, and restores it if the new one does not work.
//!
//! [`change`] derives the files to write, [`preflight`] checks them, [`store`] writes them and keeps the previous ones,
//! and [`watch`] waits for the pod.

mod change;
mod command;
mod comments;
mod diff;
mod edits;
mod error;
mod options;
mod pod;
mod preflight;
mod store;
mod watch;

use std::io::{IsTerminal as _, Write as _, stderr, stdin};
use std::path::Path;
use std::process::ExitCode;

use super::{fail, print, report, report_errors};
use crate::daemon::status::table;
use change::Change;
use command::DEFAULT_TIMEOUT;
pub(super) use command::{InstallRequest, NAME, command, request};
use error::Error;
use store::{Snapshot, Store};
use vipcast_base::text::escape;
use vipcast_integrations::kube::RANCHER_KUBECONFIGS;
use watch::{Expectation, Process, Program};

/// kubeadm's directory.
const KUBERNETES_DIRECTORY: &str = "/etc/kubernetes";
/// `kubeadm init` and `kubeadm join` write these files. The kubelet does not start without them.
const KUBELET_FILES: [&str; 2] = ["/var/lib/kubelet/config.yaml", "/etc/kubernetes/kubelet.conf"];
/// The exit code for a change, with `--detailed-exitcode`.
const CHANGED: u8 = 2;

/// What the command has done, or would do without `--dry-run`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Changed,
    Unchanged,
}

pub(super) fn run(request: &InstallRequest) -> ExitCode {
    match install(request) {
        Ok(Outcome::Changed) if request.has_detailed_exit_code => ExitCode::from(CHANGED),
        Ok(Outcome::Changed | Outcome::Unchanged) => ExitCode::SUCCESS,
        Err(Error::Options(errors)) => report_errors(&errors),
        Err(error) => fail(error),
    }
}

fn install(request: &InstallRequest) -> Result<Outcome, Error> {
    if !rustix::process::geteuid().is_root() {
        return Err(Error::NotRoot);
    }
    let store = Store::new(Path::new(KUBERNETES_DIRECTORY));
    let _lock = if request.is_dry_run { None } else { Some(store.lock()?) };

    let change = if request.is_rollback { Change::rollback(request, &store)? } else { Change::forward(request)? };
    let checked = preflight::validate(&change)?;
    let mut installation = Installation::new(request, store, change)?;
    installation.restart_for_config_file()?;
    if installation.change.files.is_empty() {
        return installation.confirm_unchanged();
    }

    if let Some(checked) = checked {
        preflight::run(request, &installation, checked)?;
    }
    print(&diff::describe(&installation.change));
    if request.is_dry_run {
        say("dry run: nothing was changed");
        return Ok(Outcome::Changed);
    }
    if installation.is_node_running && !request.is_confirmed {
        ask()?;
    }
    installation.apply()
}

/// Prints a line on stdout. A closed terminal must not stop a change halfway, so errors are ignored.
fn say(line: &str) {
    print(&format!("{}\n", escape(line)));
}

/// Never reads a pipe, which may carry the rest of the caller's script.
fn ask() -> Result<(), Error> {
    if !stdin().is_terminal() {
        return Err(Error::NoTerminal);
    }
    let _ = stderr().write_all(b"Change this running node? [y/N] ");
    let mut answer = String::new();
    // An unreadable answer is a refusal.
    let _ = stdin().read_line(&mut answer);
    if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") { Ok(()) } else { Err(Error::Declined) }
}

/// A change, and the state of the node before it.
struct Installation<'a> {
    request: &'a InstallRequest,
    store: Store,
    change: Change,
    /// What the installed pod runs, and what the new one will.
    old_program: Option<Program>,
    new_program: Program,
    /// The installed pod's process, if it answers.
    process: Option<Process>,
    /// Whether a kubelet will act on the manifest.
    is_node_running: bool,
}

impl<'a> Installation<'a> {
    fn new(request: &'a InstallRequest, store: Store, change: Change) -> Result<Self, Error> {
        let old_program = change.before.as_ref().map(Program::of);
        let new_program = Program::of(&change.after);
        let process = old_program.as_ref().and_then(Program::process);
        let has_kubelet = KUBELET_FILES.into_iter().chain(RANCHER_KUBECONFIGS).any(|file| Path::new(file).exists());
        let is_node_running = has_kubelet || process.is_some();

        let installation = Self { request, store, change, old_program, new_program, process, is_node_running };
        if installation.waits() && installation.new_program == Program::Unobservable {
            return Err(Error::NoSocket);
        }
        Ok(installation)
    }

    fn waits(&self) -> bool {
        self.is_node_running && !self.request.timeout.is_zero()
    }

    /// The daemon reloads its file by itself. The pod is replaced only for an edit that it cannot apply.
    fn restart_for_config_file(&mut self) -> Result<(), Error> {
        if self.request.is_rollback || self.change.replaces_pod() || self.process.is_none() {
            return Ok(());
        }
        let Some(file) = &self.change.config_file else { return Ok(()) };
        watch::allow_reload(file);
        self.process = self.new_program.process();
        if self.process.as_ref().is_some_and(Process::needs_restart) {
            self.change.add_restart("the configuration file has an edit that needs a new pod")?;
        }
        Ok(())
    }

    /// A repeat succeeds only for a pod that works, so that a script does not go on to the next node.
    fn confirm_unchanged(&self) -> Result<Outcome, Error> {
        if !self.request.is_dry_run {
            if !self.request.is_rollback && self.unfinished()?.is_some() {
                say("continuing an interrupted change");
                return self.apply();
            }
            if self.waits() {
                let result = self.new_program.wait(&Expectation::default(), self.request.timeout);
                result.map_err(Error::UnchangedButNotReady)?;
            }
        }
        say("nothing changes");
        Ok(Outcome::Unchanged)
    }

    /// The files from before an interrupted change, unless its pod has turned out to work.
    fn unfinished(&self) -> Result<Option<Snapshot>, Error> {
        let Some(snapshot) = self.store.unfinished()? else { return Ok(None) };
        let manifest = &self.change.manifest;
        let was_written = snapshot.pod().as_ref() != self.change.before.as_ref();
        let own_pod = Expectation::started_after(manifest);
        let works = self.process.as_ref().is_some_and(|process| own_pod.check(&process.status).is_ok());
        if snapshot.manifest != *manifest || (was_written && works) {
            self.store.finish()?;
            return Ok(None);
        }
        Ok(Some(snapshot))
    }

    /// Saves the files that the change replaces. Returns those to restore if it fails.
    fn back_up(&self) -> Result<Snapshot, Error> {
        let mut snapshot = Snapshot::read(&self.change.manifest, self.change.files.keys())?;
        let mut backup = self.store.save(&snapshot)?;
        // The target of a rollback stays the same, so a repeat changes nothing.
        if self.request.is_rollback {
            self.store.finish()?;
            return Ok(snapshot);
        }
        if let Some(unfinished) = self.unfinished()? {
            snapshot.files.extend(unfinished.files);
            backup = self.store.save(&snapshot)?;
        }
        self.store.begin(&backup)?;
        Ok(snapshot)
    }

    fn apply(&self) -> Result<Outcome, Error> {
        let previous = self.back_up()?;
        let result = store::write(&self.change.manifest, &self.change.files).and_then(|()| self.wait(&previous));
        if let Err(error) = result {
            report(error);
            return Err(self.restore(&previous));
        }
        self.store.finish()?;

        let action = if self.request.is_rollback { "rolled back" } else { "installed" };
        let start = if self.is_node_running { "" } else { "; the pod starts with `kubeadm init` or `kubeadm join`" };
        say(&format!("{action} {}{start}", self.change.manifest.display()));
        Ok(Outcome::Changed)
    }

    /// Waits for the pod of the written manifest, and prints its status.
    fn wait(&self, previous: &Snapshot) -> Result<(), Error> {
        if !self.waits() {
            return Ok(());
        }
        // An interrupted change may have written only a password, which the running pod reads.
        let is_new = self.change.replaces_pod() || previous.pod().as_ref() != Some(&self.change.after);
        let expectation =
            if is_new { Expectation::started_after(&self.change.manifest) } else { Expectation::default() };
        let expectation = expectation.with_sessions_of(self.process.as_ref());

        let timeout = self.request.timeout;
        say(&format!("waiting up to {} s for the pod", timeout.as_secs()));
        let process =
            self.new_program.wait(&expectation, timeout).map_err(|cause| Error::NotReady { timeout, cause })?;
        if let Some(process) = process {
            print(&format!("\n{}\n", table::render(&process.status)));
        }
        Ok(())
    }

    /// Undoes a change that has failed. Returns the error that says what the node is left with.
    fn restore(&self, previous: &Snapshot) -> Error {
        let was_ready = self.process.as_ref().is_some_and(|process| process.status.is_ready());
        // The operator wants to get away from a pod that has not worked either.
        if self.request.is_rollback && !was_ready {
            return Error::RollbackStays;
        }
        let manifest = &self.change.manifest;
        let new_pod = Expectation::started_after(manifest);
        let has_new_process = self.new_program.process().is_some_and(|process| new_pod.is_new(&process.status));
        if let Err(error) = store::write(manifest, &previous.files).and_then(|()| self.store.finish()) {
            return Error::NotRestored(Box::new(error));
        }

        let Some(pod) = previous.pod() else { return Error::Removed };
        let was_kube_vip = self.old_program == Some(Program::KubeVip);
        if !self.waits() || !(was_ready || was_kube_vip) {
            return Error::Restored;
        }
        say("restored the previous files; waiting for their pod");
        let is_replaced = has_new_process && pod != self.change.after;
        let expectation = if is_replaced { Expectation::started_after(manifest) } else { Expectation::default() };
        match Program::of(&pod).wait(&expectation.with_sessions_of(self.process.as_ref()), DEFAULT_TIMEOUT) {
            Ok(_) => Error::Restored,
            Err(cause) => Error::RestoredButNotReady(cause),
        }
    }
}

#[cfg(test)]
mod tests;
