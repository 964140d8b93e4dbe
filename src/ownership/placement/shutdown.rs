//! The steps by which a terminating process gives up its placed addresses.

use std::time::Duration;

use tokio::sync::watch;

use crate::base::clock::{now, sleep_until};

/// The timeout of the steps that need no other node.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// What the daemon asks of placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Run,
    HandOver,
    Stop,
    Release,
}

/// How far placement has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Running,
    HandedOver,
    Stopped { lingers: bool },
    Released,
}

/// The daemon's handle on placement.
#[derive(Debug)]
pub(crate) struct Handle {
    stage: watch::Sender<Stage>,
    reply: watch::Receiver<Reply>,
    handover_timeout: Duration,
}

impl Handle {
    pub(crate) fn new(handover_timeout: Duration) -> (Self, watch::Receiver<Stage>, watch::Sender<Reply>) {
        let (stage, stage_rx) = watch::channel(Stage::Run);
        let (reply_tx, reply) = watch::channel(Reply::Running);
        (Self { stage, reply, handover_timeout }, stage_rx, reply_tx)
    }

    /// Waits until every address that has a successor has moved.
    pub(crate) async fn hand_over(&mut self) {
        self.enter(Stage::HandOver, self.handover_timeout, |reply| *reply == Reply::HandedOver).await;
    }

    /// Returns whether addresses without a successor stay bound for their remaining lifetime, so that a restart causes
    /// no outage. If so, no lease that covers them may be released.
    pub(crate) async fn stop(&mut self) -> bool {
        self.enter(Stage::Stop, STEP_TIMEOUT, |reply| matches!(reply, Reply::Stopped { .. })).await;
        *self.reply.borrow() == Reply::Stopped { lingers: true }
    }

    /// Ends this node's epoch. Call it after unbinding.
    pub(crate) async fn release(&mut self) {
        self.enter(Stage::Release, STEP_TIMEOUT, |reply| *reply == Reply::Released).await;
    }

    async fn enter(&mut self, stage: Stage, timeout: Duration, is_done: fn(&Reply) -> bool) {
        self.stage.send_replace(stage);
        tokio::select! {
            _ = self.reply.wait_for(is_done) => {}
            () = sleep_until(now() + timeout) => {}
        }
    }
}
