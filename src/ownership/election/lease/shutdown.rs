//! Ends elections: first by a handover, then by a release.

use crate::base::publish;
use crate::base::time::Instant;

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

impl Releaser {
    /// Also returns the election's ends of the channels: the commands, and the signal that the handover has finished.
    pub(crate) fn new() -> (Self, publish::Receiver<ShutdownCommand>, publish::Sender<bool>) {
        let (command, command_rx) = publish::channel(ShutdownCommand::Run);
        let (handed_over, handed_over_rx) = publish::channel(false);
        (Self { command, handed_over: handed_over_rx }, command_rx, handed_over)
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
