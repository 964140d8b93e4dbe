//! Node drain: tracks drain requests and withdraws the node's VIPs gracefully.
//!
//! `vipcast drain` or a cordon starts a drain. If the node advertises routes, it first marks them for graceful shutdown
//! (RFC 8326) and waits for the configured period. Then it leaves the elections and withdraws its VIPs.

pub mod cordon;
mod marker;

use std::path::Path;
use std::time::Duration;

use marker::Marker;
pub(crate) use marker::MarkerError;
use vipcast_base::time::Instant;
use vipcast_protocols::bgp::{PeerStatus, SpeakerHandle};
use vipcast_runtime::clock::{Timer, now};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Error;

/// Why the node is drained, and how far the drain has progressed. The node is drained while either request is active.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainState {
    /// A request by `vipcast drain`.
    pub manual: Option<ManualDrain>,
    /// Whether the Node is cordoned.
    pub cordoned: bool,
    /// When the current drain began.
    pub since: Option<Instant>,
    /// Whether the graceful shutdown period has passed, so that routes are withdrawn.
    pub is_effective: bool,
}

/// A manual drain request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ManualDrain {
    /// Whether the drain survives a restart.
    pub persistent: bool,
}

impl DrainState {
    /// Whether a drain is requested, manually or by a cordon. It may not be effective yet.
    pub const fn is_wanted(&self) -> bool {
        self.manual.is_some() || self.cordoned
    }

    /// Whether a manual drain is requested that a restart would end.
    pub fn is_temporary(&self) -> bool {
        self.manual.is_some_and(|manual| !manual.persistent)
    }

    /// Applies a change of the requests, and returns whether the state differs. The first request starts a new
    /// graceful shutdown period, and the end of the last one ends the drain.
    fn update(&mut self, at: Instant, change: impl FnOnce(&mut Self)) -> bool {
        let previous = self.clone();
        change(self);
        if self.is_wanted() != previous.is_wanted() {
            self.since = if self.is_wanted() { Some(at) } else { None };
            self.is_effective = false;
        }
        *self != previous
    }

    /// When a pending drain takes effect. Without advertised routes, no traffic has to move first.
    fn effective_at<'a>(&self, mut peers: impl Iterator<Item = &'a PeerStatus>, period: Duration) -> Option<Instant> {
        let since = self.since.filter(|_| !self.is_effective)?;
        let has_routes = peers.any(|peer| !peer.announced.is_empty());
        Some(if has_routes { since + period } else { since })
    }

    /// Makes the drain that began at `since` effective, unless it was cancelled meanwhile. Returns whether it did.
    fn take_effect(&mut self, since: Option<Instant>) -> bool {
        let is_still_pending = self.since == since && !self.is_effective;
        if is_still_pending {
            self.is_effective = true;
        }
        is_still_pending
    }
}

/// The handle behind `vipcast drain` and `vipcast undrain`.
#[derive(Debug)]
pub struct DrainControl {
    /// The state that [`run`] executes and the status reports.
    state: publish::Sender<DrainState>,
    /// The file that records a persistent drain. `None` without a control socket.
    marker: Option<Marker>,
}

impl DrainControl {
    /// Restores a persistent drain from the marker beside the control socket.
    pub fn new(socket: Option<&Path>) -> Self {
        let marker = socket.map(Marker::beside);
        let mut state = DrainState::default();
        if marker.as_ref().is_some_and(Marker::is_present_at_startup) {
            state.update(now(), |state| state.manual = Some(ManualDrain { persistent: true }));
            // No routes are advertised yet, so there is no graceful shutdown to wait for.
            state.is_effective = true;
        }
        Self { state: publish::Sender::new(state), marker }
    }

    /// The channel on which the [`DrainState`] is published.
    pub fn drains(&self) -> publish::Sender<DrainState> {
        self.state.clone()
    }

    /// Starts a manual drain. A persistent drain stays persistent until it is ended.
    pub fn drain(&self, persistent: bool) -> Result<(), MarkerError> {
        // The marker comes first, so that a drain which cannot be made persistent does not start.
        if persistent && let Some(marker) = &self.marker {
            marker.create()?;
        }
        self.update_requests(|state| {
            let persistent = persistent || state.manual.is_some_and(|manual| manual.persistent);
            state.manual = Some(ManualDrain { persistent });
        });
        Ok(())
    }

    /// Ends a manual drain.
    pub fn undrain(&self) -> Result<(), MarkerError> {
        if let Some(marker) = &self.marker {
            marker.remove()?;
        }
        self.update_requests(|state| state.manual = None);
        Ok(())
    }

    fn update_requests(&self, change: impl FnOnce(&mut DrainState)) {
        self.state.update_if(|state| state.update(now(), change));
    }
}

/// Records whether the Node is cordoned.
pub(crate) fn set_cordoned(state: &publish::Sender<DrainState>, cordoned: bool) {
    state.update_if(|state| state.update(now(), |state| state.cordoned = cordoned));
}

/// Executes drains: marks routes for graceful shutdown, waits for the configured period, then sets `drained`.
pub async fn run(
    state: publish::Sender<DrainState>,
    speaker: SpeakerHandle,
    drained: publish::Sender<bool>,
) -> Result<(), Error> {
    let mut changes = state.subscribe();
    let mut timer = Timer::new()?;
    loop {
        let current = changes.get_and_update();
        speaker.set_draining(current.is_wanted());
        drained.set(current.is_effective);

        let effective_at = current.effective_at(speaker.status().get().values(), speaker.graceful_shutdown());

        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return Ok(()) },
            () = timer.until(effective_at) => {
                state.update_if(|state| state.take_effect(current.since));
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
    use vipcast_host::namespace::{closed_port, expect};
    use vipcast_protocols::bgp::{Advertised, PeerHost, PeerSettings, Speaker, SpeakerConfig};

    const PERSISTENT: ManualDrain = ManualDrain { persistent: true };
    const TEMPORARY: ManualDrain = ManualDrain { persistent: false };

    /// A temporary directory for the control socket and the marker.
    struct SocketDir(PathBuf);

    impl SocketDir {
        fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("vipcast-drain-{name}-{}", std::process::id()));
            fs::create_dir(&path).unwrap();
            Self(path)
        }

        /// The control of a process that has just started.
        fn start(&self) -> DrainControl {
            DrainControl::new(Some(&self.0.join("vipcast.sock")))
        }
    }

    impl Drop for SocketDir {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn manual_drain(control: &DrainControl) -> Option<ManualDrain> {
        control.state.get().manual
    }

    #[test]
    fn only_a_persistent_drain_survives_a_restart() {
        let dir = SocketDir::new("restart");
        let control = dir.start();
        assert_eq!(manual_drain(&control), None);
        assert_eq!(control.state.get().since, None);

        control.drain(TEMPORARY.persistent).unwrap();
        assert_eq!(manual_drain(&control), Some(TEMPORARY));
        assert_eq!(manual_drain(&dir.start()), None);

        control.drain(PERSISTENT.persistent).unwrap();
        // A later request without `--persistent` leaves the drain persistent.
        control.drain(TEMPORARY.persistent).unwrap();
        let restarted = dir.start();
        assert_eq!(manual_drain(&control), Some(PERSISTENT));
        assert_eq!(manual_drain(&restarted), Some(PERSISTENT));
        assert!(restarted.state.get().is_effective, "a restored drain must take effect before any advertisement");

        control.undrain().unwrap();
        // It is no error that the marker is gone already.
        control.undrain().unwrap();
        assert_eq!(manual_drain(&control), None);
        assert_eq!(manual_drain(&dir.start()), None);
    }

    #[test]
    fn a_drain_does_not_start_if_its_marker_cannot_be_written() {
        let dir = SocketDir::new("lost");
        let control = DrainControl::new(Some(&dir.0.join("gone").join("vipcast.sock")));
        let expected_error = format!(
            "create the drain marker {}: No such file or directory (os error 2); nothing was changed",
            dir.0.join("gone/vipcast.drained").display()
        );
        assert_eq!(control.drain(PERSISTENT.persistent).unwrap_err().to_string(), expected_error);
        assert_eq!(manual_drain(&control), None);

        // A temporary drain needs no marker.
        control.drain(TEMPORARY.persistent).unwrap();
        assert_eq!(manual_drain(&control), Some(TEMPORARY));
        control.undrain().unwrap();
    }

    #[test]
    fn a_drain_lasts_from_the_first_request_until_the_last_one_ends() {
        let at = |secs| Instant::from_boot(Duration::from_secs(secs));
        let mut state = DrainState::default();
        assert!(state.update(at(1), |state| state.cordoned = true));
        state.is_effective = true;
        assert!(state.update(at(2), |state| state.manual = Some(TEMPORARY)));
        assert!(state.update(at(3), |state| state.cordoned = false));
        assert_eq!((state.since, state.is_effective), (Some(at(1)), true));
        assert!(!state.update(at(4), |state| state.cordoned = false));
        assert!(state.update(at(5), |state| state.manual = None));
        assert_eq!(state, DrainState::default());
    }

    #[test]
    fn a_drain_does_not_end_while_its_marker_would_restore_it() {
        let dir = SocketDir::new("stuck");
        // A directory cannot be removed like a file.
        fs::create_dir(dir.0.join("vipcast.drained")).unwrap();
        let control = dir.start();
        assert!(matches!(control.undrain(), Err(MarkerError::Remove(..))));
        assert_eq!(manual_drain(&control), Some(PERSISTENT));
    }

    #[test]
    fn the_timer_of_a_cancelled_drain_does_not_shorten_the_next() {
        let at = |secs| Some(Instant::from_boot(Duration::from_secs(secs)));
        let mut state = DrainState { cordoned: true, since: at(2), ..DrainState::default() };
        assert_eq!((state.take_effect(at(1)), state.is_effective), (false, false));
        assert_eq!((state.take_effect(at(2)), state.is_effective), (true, true));
    }

    #[test]
    fn a_drain_waits_for_the_graceful_shutdown_if_any_peer_has_a_route() {
        let at = |secs| Instant::from_boot(Duration::from_secs(secs));
        let idle = PeerStatus::unknown(at(0), false);
        let route = ("192.0.2.1/32".parse().unwrap(), Advertised { since: at(0), term: None });
        let advertising = PeerStatus { announced: [route].into(), ..idle.clone() };
        let pending = DrainState { cordoned: true, since: Some(at(2)), ..DrainState::default() };
        let effective = DrainState { is_effective: true, ..pending.clone() };

        for (state, peers, expected) in [
            (&pending, vec![&idle, &advertising], Some(at(7))),
            (&pending, vec![&idle], Some(at(2))),
            (&pending, vec![], Some(at(2))),
            (&effective, vec![&advertising], None),
            (&DrainState::default(), vec![&advertising], None),
        ] {
            assert_eq!(state.effective_at(peers.into_iter(), Duration::from_secs(5)), expected, "{state:?}");
        }
    }

    #[tokio::test]
    async fn without_routes_a_drain_takes_effect_at_once_and_the_speaker_follows_it() {
        // The speaker does not run, so it connects to nobody.
        let (_reservation, router) = closed_port();
        let peer = PeerSettings::new(PeerHost::Address(router.ip()), router.port(), Some(65001));
        let config = SpeakerConfig {
            local_as: 65000,
            router_id: [192, 0, 2, 1].into(),
            hold_time: Duration::from_secs(9),
            keepalive: Duration::from_secs(3),
            patience: None,
            listen_port: 0,
            peers: vec![PeerSettings { graceful_shutdown: Some(Duration::from_secs(3600)), ..peer }],
        };
        let (_speaker, handle) = Speaker::new(config).unwrap();
        let control = DrainControl::new(None);
        let (drained_tx, mut drained) = publish::channel(false);
        tokio::spawn(run(control.drains(), handle.clone(), drained_tx));

        control.drain(TEMPORARY.persistent).unwrap();
        expect("the drain", drained.wait_for(|is_drained| *is_drained)).await.unwrap();
        assert!(handle.is_draining() && control.state.get().is_temporary());
        control.undrain().unwrap();
        expect("its end", drained.wait_for(|is_drained| !*is_drained)).await.unwrap();
        assert!(!handle.is_draining());
    }
}
