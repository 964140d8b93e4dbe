//! Ends elections: first by a handover, then by a release.

use vipcast_base::time::Instant;
use vipcast_runtime::publish;

/// A shutdown command for one or more elections.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ShutdownCommand {
    /// Keep running.
    Run,
    /// Hand held leases over to a successor.
    HandOver,
    /// Release held leases by this deadline.
    Release(Instant),
}

/// The handle with which the daemon ends an election, or a group of elections.
#[derive(Clone, Debug)]
pub(crate) struct Releaser {
    pub(crate) command: publish::Sender<ShutdownCommand>,
    /// Whether the handover has finished. It closes when the election has ended.
    pub(crate) handed_over: publish::Receiver<bool>,
}

/// The election's end of a [`Releaser`]. Dropping it signals that the election has ended.
#[derive(Debug)]
pub(crate) struct ShutdownListener {
    pub(crate) command: publish::Receiver<ShutdownCommand>,
    /// Set when a requested handover has finished.
    pub(crate) handed_over: publish::Sender<bool>,
}

impl Releaser {
    /// Creates the handle, and the election's end of it.
    pub(crate) fn new() -> (Self, ShutdownListener) {
        let (command, command_rx) = publish::channel(ShutdownCommand::Run);
        let (handed_over, handed_over_rx) = publish::channel(false);
        (Self { command, handed_over: handed_over_rx }, ShutdownListener { command: command_rx, handed_over })
    }

    /// Stops campaigning and offers a held lease to a healthy candidate. Returns when the successor advertises, or when
    /// no candidate accepts; in that case this node keeps renewing the lease.
    pub(crate) async fn hand_over(&mut self) {
        self.command.send(ShutdownCommand::HandOver);
        // An error means that the election has ended, so nothing is left to hand over.
        let _ = self.handed_over.wait_for(|handed_over| *handed_over).await;
    }

    /// Ends the election and releases a held lease, waiting until `deadline` at most. Call it after withdrawing the
    /// VIPs.
    pub(crate) async fn release(mut self, deadline: Instant) {
        self.command.send(ShutdownCommand::Release(deadline));
        // The sender is dropped when the election ends.
        while self.handed_over.changed().await.is_ok() {}
    }
}
