//! Node drain: tracks drain requests and withdraws the node's VIPs gracefully.
//!
//! `vipcast drain` or a cordon starts a drain. If the node advertises routes, it first marks them for graceful shutdown
//! (RFC 8326) and waits for the configured period. Then it leaves the elections and withdraws its VIPs.

pub(crate) mod cordon;
mod marker;

use std::path::Path;
use std::time::Duration;

use crate::base::clock::{Timer, now};
use crate::base::publish;
use crate::base::tasks::Error;
use crate::base::time::Instant;
use crate::protocols::bgp::SpeakerHandle;
use marker::Marker;
pub(crate) use marker::MarkerError;

/// Why the node is drained, and how far the drain has progressed. The node is drained while either request is active.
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
    /// Whether a drain is requested, manually or by a cordon. It may not be effective yet.
    pub(crate) const fn is_wanted(&self) -> bool {
        self.manual.is_some() || self.cordoned
    }

    /// Applies a change of the requests, and returns whether the state differs. The first request starts a new
    /// graceful shutdown period, and the end of the last one ends the drain.
    fn update(&mut self, at: Instant, change: impl FnOnce(&mut Self)) -> bool {
        let before = self.clone();
        change(self);
        if self.is_wanted() != before.is_wanted() {
            self.since = if self.is_wanted() { Some(at) } else { None };
            self.is_effective = false;
        }
        *self != before
    }
}

/// The handle behind `vipcast drain` and `vipcast undrain`.
#[derive(Debug)]
pub(crate) struct DrainControl {
    /// The state that [`run`] executes and the status reports.
    drains: publish::Sender<DrainState>,
    /// The file that records a persistent drain. `None` without a control socket.
    marker: Option<Marker>,
}

impl DrainControl {
    /// Restores a persistent drain from the marker beside the control socket.
    pub(crate) fn new(socket: Option<&Path>) -> Self {
        let marker = socket.map(Marker::beside);
        let mut drains = DrainState::default();
        if marker.as_ref().is_some_and(Marker::is_present_at_startup) {
            drains.update(now(), |drains| drains.manual = Some(ManualDrain { persistent: true }));
            // No routes are advertised yet, so there is no graceful shutdown to wait for.
            drains.is_effective = true;
        }
        Self { drains: publish::Sender::new(drains), marker }
    }

    /// The channel of drain requests.
    pub(crate) fn drains(&self) -> publish::Sender<DrainState> {
        self.drains.clone()
    }

    /// Starts a manual drain. A persistent drain stays persistent until it is ended.
    pub(crate) fn drain(&self, persistent: bool) -> Result<(), MarkerError> {
        // The marker comes first, so that a drain which cannot be made persistent does not start.
        if persistent && let Some(marker) = &self.marker {
            marker.create()?;
        }
        self.update_requests(|drains| {
            let persistent = persistent || drains.manual.is_some_and(|manual| manual.persistent);
            drains.manual = Some(ManualDrain { persistent });
        });
        Ok(())
    }

    /// Ends a manual drain.
    pub(crate) fn undrain(&self) -> Result<(), MarkerError> {
        if let Some(marker) = &self.marker {
            marker.remove()?;
        }
        self.update_requests(|drains| drains.manual = None);
        Ok(())
    }

    fn update_requests(&self, change: impl FnOnce(&mut DrainState)) {
        self.drains.update_if(|drains| drains.update(now(), change));
    }
}

/// Records whether the Node is cordoned.
pub(crate) fn set_cordoned(drains: &publish::Sender<DrainState>, cordoned: bool) {
    drains.update_if(|drains| drains.update(now(), |drains| drains.cordoned = cordoned));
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
        let grace_period = if has_routes { speaker.graceful_shutdown() } else { Duration::ZERO };
        let pending_since = if current.is_effective { None } else { current.since };
        let effective_at = pending_since.map(|since| since + grace_period);

        tokio::select! {
            changed = requests.changed() => if changed.is_err() { return Ok(()) },
            () = timer.until(effective_at) => {
                drains.update_if(|drains| {
                    // The drain may have been cancelled in the meantime.
                    let is_still_pending = drains.since == pending_since && !drains.is_effective;
                    if is_still_pending {
                        drains.is_effective = true;
                    }
                    is_still_pending
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;
    use std::time::Duration;

    use super::*;

    struct Dir(PathBuf);

    impl Dir {
        fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("vipcast-drain-{name}-{}", std::process::id()));
            fs::create_dir(&path).unwrap();
            Self(path)
        }

        fn control(&self) -> DrainControl {
            DrainControl::new(Some(&self.0.join("vipcast.sock")))
        }
    }

    impl Drop for Dir {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn manual(control: &DrainControl) -> Option<bool> {
        control.drains.get().manual.map(|manual| manual.persistent)
    }

    #[test]
    fn only_a_persistent_drain_survives_a_restart() {
        let dir = Dir::new("restart");
        let control = dir.control();
        assert_eq!((manual(&control), control.drains.get().since), (None, None));
        control.drain(false).unwrap();
        assert_eq!((manual(&control), manual(&dir.control())), (Some(false), None));
        control.drain(true).unwrap();
        // A later request without `--persistent` leaves the drain persistent.
        control.drain(false).unwrap();
        let restarted = dir.control();
        assert_eq!((manual(&control), manual(&restarted)), (Some(true), Some(true)));
        assert!(restarted.drains.get().is_effective, "a restored drain must take effect before any advertisement");
        control.undrain().unwrap();
        control.undrain().unwrap();
        assert_eq!((manual(&control), manual(&dir.control())), (None, None));
    }

    #[test]
    fn a_drain_does_not_start_if_its_marker_cannot_be_written() {
        let dir = Dir::new("lost");
        let control = DrainControl::new(Some(&dir.0.join("gone").join("vipcast.sock")));
        let error = format!(
            "create the drain marker {}: No such file or directory (os error 2); nothing was changed",
            dir.0.join("gone/vipcast.drained").display()
        );
        assert_eq!((control.drain(true).map_err(|error| error.to_string()), manual(&control)), (Err(error), None));
        control.drain(false).unwrap();
        assert_eq!(manual(&control), Some(false));
        control.undrain().unwrap();
    }

    #[test]
    fn a_drain_lasts_from_the_first_request_until_the_last_one_ends() {
        let at = |secs| Instant::from_boot(Duration::from_secs(secs));
        let mut drains = DrainState::default();
        assert!(drains.update(at(1), |drains| drains.cordoned = true));
        drains.is_effective = true;
        assert!(drains.update(at(2), |drains| drains.manual = Some(ManualDrain { persistent: false })));
        assert!(drains.update(at(3), |drains| drains.cordoned = false));
        assert_eq!((drains.since, drains.is_effective), (Some(at(1)), true));
        assert!(!drains.update(at(4), |drains| drains.cordoned = false));
        assert!(drains.update(at(5), |drains| drains.manual = None));
        assert_eq!(drains, DrainState::default());
    }
}
