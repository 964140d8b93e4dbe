//! The steps by which a terminating process gives up its placed addresses.
//!
//! The daemon requests each [`ShutdownStage`] in turn through a [`ShutdownHandle`], and the placement task replies with
//! its [`ShutdownProgress`].

use std::time::Duration;

use vipcast_runtime::clock::{now, timeout_at};
use vipcast_runtime::publish;

/// The timeout of the steps that need no other node.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The step of the shutdown that the daemon requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownStage {
    /// No shutdown has been requested.
    Run,
    /// Move the addresses to other nodes, and keep serving until then.
    HandOver,
    /// Decide whether the remaining addresses stay bound for the next process.
    Stop,
    /// End this node's membership, so that its remaining addresses can be reassigned at once.
    Release,
}

/// The last stage that placement has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownProgress {
    Running,
    HandedOver,
    Stopped {
        /// Whether addresses without a successor stay bound until they expire.
        stays_bound: bool,
    },
    /// Addresses stay bound, so nothing is released, and the other nodes know the open connections.
    Lingering,
    Released,
}

/// The daemon's handle on placement.
#[derive(Debug)]
pub struct ShutdownHandle {
    stage: publish::Sender<ShutdownStage>,
    reply: publish::Receiver<ShutdownProgress>,
    handover_timeout: Duration,
}

impl ShutdownHandle {
    /// Also returns the placement task's ends of the two channels.
    pub fn new(
        handover_timeout: Duration,
    ) -> (Self, publish::Receiver<ShutdownStage>, publish::Sender<ShutdownProgress>) {
        let (stage, stage_rx) = publish::channel(ShutdownStage::Run);
        let (reply_tx, reply) = publish::channel(ShutdownProgress::Running);
        (Self { stage, reply, handover_timeout }, stage_rx, reply_tx)
    }

    /// Waits until every address that has a successor has moved.
    pub async fn hand_over(&mut self) {
        self.enter(ShutdownStage::HandOver, self.handover_timeout, |reply| *reply == ShutdownProgress::HandedOver)
            .await;
    }

    /// Returns whether addresses without a successor stay bound for their remaining lifetime, so that a restart causes
    /// no outage. If so, no lease that covers them may be released.
    pub async fn stop(&mut self) -> bool {
        use ShutdownProgress::{Lingering, Stopped};
        self.enter(ShutdownStage::Stop, STEP_TIMEOUT, |reply| {
            matches!(reply, Stopped { stays_bound: false } | Lingering)
        })
        .await;
        matches!(*self.reply.get(), Stopped { stays_bound: true } | Lingering)
    }

    /// Ends this node's epoch. Call it after unbinding.
    pub async fn release(&mut self) {
        self.enter(ShutdownStage::Release, STEP_TIMEOUT, |reply| *reply == ShutdownProgress::Released).await;
    }

    /// Requests `stage`, and waits up to `timeout` for a reply that passes `is_done`.
    async fn enter(&mut self, stage: ShutdownStage, timeout: Duration, is_done: fn(&ShutdownProgress) -> bool) {
        self.stage.send(stage);
        // The shutdown continues even if placement does not reply in time or has exited.
        let _ = timeout_at(now() + timeout, self.reply.wait_for(is_done)).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::future::poll_immediate;

    use super::ShutdownProgress::{HandedOver, Lingering, Released, Stopped};
    use super::*;

    #[tokio::test]
    async fn the_handover_lasts_until_placement_has_finished_and_no_longer() {
        let (mut handle, stage, reply) = ShutdownHandle::new(Duration::from_secs(3600));
        let mut handover = std::pin::pin!(handle.hand_over());
        assert_eq!((poll_immediate(&mut handover).await, *stage.get()), (None, ShutdownStage::HandOver));
        reply.send(HandedOver);
        assert_eq!(poll_immediate(&mut handover).await, Some(()));
    }

    #[tokio::test]
    async fn later_stages_end_with_their_reply_or_with_placement() {
        let (mut handle, stage, reply) = ShutdownHandle::new(Duration::ZERO);
        for (progress, stays_bound) in [(Stopped { stays_bound: false }, false), (Lingering, true)] {
            reply.send(progress);
            assert_eq!((poll_immediate(handle.stop()).await, *stage.get()), (Some(stays_bound), ShutdownStage::Stop));
        }
        reply.send(Released);
        assert_eq!((poll_immediate(handle.release()).await, *stage.get()), (Some(()), ShutdownStage::Release));

        // The addresses stay bound even if placement never gets as far as `Lingering`.
        reply.send(Stopped { stays_bound: true });
        drop(reply);
        assert!(handle.stop().await);
    }
}
