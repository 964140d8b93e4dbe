//! The supervisor's handle to one peer's task, through which it updates or ends the task.

use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::Id;

use crate::base::publish;
use crate::protocols::bgp::changes::{Effect, classify_change};
use crate::protocols::bgp::declared::{SessionOptions, Sessions};
use crate::protocols::bgp::listener::Listener;
use crate::protocols::bgp::peer::{DesiredPeer, ExitReason};
use crate::protocols::bgp::settings::{PeerSettings, SpeakerConfig};

/// A running or prepared peer task.
#[derive(Debug)]
pub(super) struct PeerTask {
    /// Sends new settings, or the request to exit, to the task.
    pub(super) desired: publish::Sender<DesiredPeer>,
    /// The speaker configuration that the task started with, against which changes are compared.
    pub(super) initial_config: SpeakerConfig,
    /// The peer settings that the task started with.
    pub(super) initial_settings: PeerSettings,
    pub(super) initial_options: SessionOptions,
    /// `None` until the task is spawned.
    pub(super) id: Option<Id>,
    /// The queue of incoming connections for the replacement task.
    pub(super) incoming: Option<mpsc::Receiver<TcpStream>>,
}

impl PeerTask {
    /// Updates the task's desired state. It is asked to exit if the new settings need a new session.
    pub(super) fn update(&mut self, sessions: &Sessions, settings: &PeerSettings, listener: &Listener) {
        let options = sessions.options_of(&settings.key());
        let config = options.speaker_config(&sessions.config);
        let effect = classify_change(&self.initial_config, &self.initial_settings, &config, settings);
        let needs_reset = effect == Effect::Restarted || self.initial_options.needs_reset(&options);
        // A task that was asked to exit has lost its connection queue, so it cannot resume.
        let has_lost_queue = self.desired.get().exit_reason.is_some() && settings.accepts_incoming();
        let must_exit = needs_reset || has_lost_queue;

        if must_exit {
            self.redirect_incoming(settings, listener);
        }
        let exit_reason = if must_exit { Some(ExitReason::Changed) } else { None };
        self.desired.send(DesiredPeer { settings: settings.clone(), options, exit_reason });
    }

    /// Takes incoming connections away from the exiting task: they are queued for its replacement, or else rejected.
    fn redirect_incoming(&mut self, settings: &PeerSettings, listener: &Listener) {
        if settings.accepts_incoming() {
            self.incoming = Some(listener.register(settings));
        } else {
            listener.unregister(&settings.key());
            self.incoming = None;
        }
    }

    /// Asks the task to withdraw its routes and exit, because its peer is no longer configured.
    pub(super) fn remove(&mut self, listener: &Listener) {
        let key = self.initial_settings.key();
        listener.unregister(&key);
        self.incoming = None;
        self.desired.update_if(|desired| {
            let has_changed = desired.exit_reason != Some(ExitReason::Removed);
            desired.exit_reason = Some(ExitReason::Removed);
            has_changed
        });
    }
}
