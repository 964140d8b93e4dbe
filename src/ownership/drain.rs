//! Node drain: tracks drain requests and withdraws the node's VIPs gracefully.
//!
//! `vipcast drain` or a cordon starts a drain. If the node advertises routes, it first marks them for graceful shutdown
//! (RFC 8326) and waits for the configured period. Then it leaves the elections and withdraws its VIPs.

pub(crate) mod cordon;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::base::clock::{Timer, now};
use crate::base::publish;
use crate::base::tasks::Error;
use crate::base::time::Instant;
use crate::protocols::bgp::SpeakerHandle;

/// Extension of the persistent drain marker, which is stored beside the control socket.
const EXTENSION: &str = "drained";

/// Why the marker of a persistent drain could not be changed. The text completes "failed to ".
#[derive(Debug, thiserror::Error)]
pub(crate) enum MarkerError {
    #[error("create the drain marker {}: {}; nothing was changed", .0.display(), .1)]
    Create(PathBuf, io::Error),
    #[error("remove {}: {}; nothing was changed", .0.display(), .1)]
    Remove(PathBuf, io::Error),
}

/// The active drain requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DrainState {
    /// A request by `vipcast drain`.
    pub(crate) manual: Option<ManualDrain>,
    /// Whether the Node is cordoned.
    pub(crate) cordoned: bool,
    /// When the current drain began.
    pub(crate) since: Option<Instant>,
    /// Whether the graceful shutdown period has passed, so that routes are withdrawn.
    pub(crate) is_effective: bool,
}

/// A manual drain request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ManualDrain {
    /// Whether the drain survives a restart.
    pub(crate) persistent: bool,
}

impl DrainState {
    pub(crate) const fn is_wanted(&self) -> bool {
        self.manual.is_some() || self.cordoned
    }

    /// Applies `change` and returns whether the state changed.
    fn change(&mut self, at: Instant, change: impl FnOnce(&mut Self)) -> bool {
        let before = self.clone();
        change(self);
        if self.is_wanted() != before.is_wanted() {
            self.since = self.is_wanted().then_some(at);
            self.is_effective = false;
        }
        *self != before
    }
}

/// The handle behind `vipcast drain` and `vipcast undrain`.
#[derive(Debug)]
pub(crate) struct DrainControl {
    drains: publish::Sender<DrainState>,
    /// The persistent drain marker; `None` without a control socket.
    file: Option<PathBuf>,
}

impl DrainControl {
    /// Restores a persistent drain from the marker beside the control socket.
    pub(crate) fn new(socket: Option<&Path>) -> Self {
        let file = socket.map(|socket| socket.with_extension(EXTENSION));
        let mut drains = DrainState::default();
        if file.as_deref().is_some_and(has_marker) {
            drains.change(now(), |drains| drains.manual = Some(ManualDrain { persistent: true }));
            // No routes are advertised yet, so there is no graceful shutdown to wait for.
            drains.is_effective = true;
        }
        Self { drains: publish::Sender::new(drains), file }
    }

    /// The channel of drain requests.
    pub(crate) fn drains(&self) -> publish::Sender<DrainState> {
        self.drains.clone()
    }

    /// Starts a manual drain. A persistent drain stays persistent until it is ended.
    pub(crate) fn drain(&self, persistent: bool) -> Result<(), MarkerError> {
        // The marker comes first, so that a drain which cannot be made persistent does not start.
        if persistent && let Some(file) = &self.file {
            create_marker(file).map_err(|error| MarkerError::Create(file.clone(), error))?;
        }
        self.set(|drains| {
            let persistent = persistent || drains.manual.is_some_and(|manual| manual.persistent);
            drains.manual = Some(ManualDrain { persistent });
        });
        Ok(())
    }

    /// Ends a manual drain.
    pub(crate) fn undrain(&self) -> Result<(), MarkerError> {
        if let Some(file) = &self.file {
            match fs::remove_file(file) {
                // A read-only file system refuses the removal even if there is no file.
                Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem && !file.exists() => {}
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
                Err(error) => return Err(MarkerError::Remove(file.clone(), error)),
                Ok(()) => {}
            }
        }
        self.set(|drains| drains.manual = None);
        Ok(())
    }

    fn set(&self, change: impl FnOnce(&mut DrainState)) {
        self.drains.update_if(|drains| drains.change(now(), change));
    }
}

/// Checks for the marker at startup, and warns if it exists or is unreadable. An unreadable one counts as absent.
fn has_marker(file: &Path) -> bool {
    let exists = fs::exists(file);
    let path = file.display();
    match &exists {
        Ok(true) => {
            tracing::warn!(
                %path,
                event = "drain_restored",
                "restored a persistent drain; run `vipcast undrain` to return this node to service"
            );
        }
        Ok(false) => {}
        Err(error) => {
            tracing::warn!(
                %path,
                reason = %error,
                event = "drain_restore_failed",
                "failed to read the drain marker; starting undrained; run `vipcast drain --persistent` to drain this \
                 node again"
            );
        }
    }
    exists.unwrap_or_default()
}

/// Creates the marker and syncs it and its directory, so that an acknowledged drain survives a power loss.
fn create_marker(file: &Path) -> io::Result<()> {
    File::create(file)?.sync_all()?;
    if let Some(directory) = file.parent() {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}

/// Records whether the Node is cordoned.
pub(crate) fn set_cordoned(drains: &publish::Sender<DrainState>, cordoned: bool) {
    drains.update_if(|drains| drains.change(now(), |drains| drains.cordoned = cordoned));
}

/// Executes drains: marks routes for graceful shutdown, waits for the configured period, then sets `drained`.
pub(crate) async fn run(
    drains: publish::Sender<DrainState>,
    speaker: SpeakerHandle,
    drained: publish::Sender<bool>,
) -> Result<(), Error> {
    let mut requests = drains.subscribe();
    let mut timer = Timer::new()?;
    loop {
        let current = requests.get_and_update();
        speaker.set_draining(current.is_wanted());
        drained.set(current.is_effective);

        // Without advertised routes no traffic has to move first.
        let has_routes = speaker.status().get().values().any(|status| !status.announced.is_empty());
        let pending_since = if current.is_effective { None } else { current.since };
        let due = pending_since.map(|since| if has_routes { since + speaker.graceful_shutdown() } else { since });

        tokio::select! {
            changed = requests.changed() => if changed.is_err() { return Ok(()) },
            () = timer.until(due) => {
                drains.update_if(|drains| {
                    // The drain may have been cancelled in the meantime.
                    let is_due = drains.since == pending_since && !drains.is_effective;
                    if is_due {
                        drains.is_effective = true;
                    }
                    is_due
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    struct Dir(PathBuf);

    impl Dir {
        fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("vipcast-drain-{name}-{}", std::process::id()));
            fs::create_dir(&path).unwrap();
            Self(path)
        }

        fn switch(&self) -> DrainControl {
            DrainControl::new(Some(&self.0.join("vipcast.sock")))
        }
    }

    impl Drop for Dir {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn manual(switch: &DrainControl) -> Option<bool> {
        switch.drains.get().manual.map(|manual| manual.persistent)
    }

    #[test]
    fn only_a_persistent_drain_survives_a_restart() {
        let dir = Dir::new("restart");
        let switch = dir.switch();
        assert_eq!((manual(&switch), switch.drains.get().since), (None, None));
        switch.drain(false).unwrap();
        assert_eq!((manual(&switch), manual(&dir.switch())), (Some(false), None));
        switch.drain(true).unwrap();
        // A later request without `--persistent` leaves the drain persistent.
        switch.drain(false).unwrap();
        let restarted = dir.switch();
        assert_eq!((manual(&switch), manual(&restarted)), (Some(true), Some(true)));
        assert!(restarted.drains.get().is_effective, "a restored drain must take effect before any advertisement");
        switch.undrain().unwrap();
        switch.undrain().unwrap();
        assert_eq!((manual(&switch), manual(&dir.switch())), (None, None));
    }

    #[test]
    fn a_drain_does_not_start_if_its_marker_cannot_be_written() {
        let dir = Dir::new("lost");
        let switch = DrainControl::new(Some(&dir.0.join("gone").join("vipcast.sock")));
        let error = format!(
            "create the drain marker {}: No such file or directory (os error 2); nothing was changed",
            dir.0.join("gone/vipcast.drained").display()
        );
        assert_eq!((switch.drain(true).map_err(|error| error.to_string()), manual(&switch)), (Err(error), None));
        switch.drain(false).unwrap();
        assert_eq!(manual(&switch), Some(false));
        switch.undrain().unwrap();
    }

    #[test]
    fn a_drain_lasts_from_the_first_request_until_the_last_one_ends() {
        let at = |secs| Instant::from_boot(Duration::from_secs(secs));
        let mut drains = DrainState::default();
        assert!(drains.change(at(1), |drains| drains.cordoned = true));
        drains.is_effective = true;
        assert!(drains.change(at(2), |drains| drains.manual = Some(ManualDrain { persistent: false })));
        assert!(drains.change(at(3), |drains| drains.cordoned = false));
        assert_eq!((drains.since, drains.is_effective), (Some(at(1)), true));
        assert!(!drains.change(at(4), |drains| drains.cordoned = false));
        assert!(drains.change(at(5), |drains| drains.manual = None));
        assert_eq!(drains, DrainState::default());
    }
}
