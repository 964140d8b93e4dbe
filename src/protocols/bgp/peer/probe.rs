//! A TCP probe: connects, sends no data and closes with a reset.
//!
//! It shows whether the peer accepts a SYN with a given TCP-MD5 key, or with none, without disturbing the session.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::task::JoinSet;

use super::link::connect_result;
use crate::base::clock::{now, sleep_until};
use crate::host::sockopt;
use crate::protocols::bgp::fsm::CONNECT_TIMEOUT;
use crate::protocols::bgp::md5::ProbeResult;
use crate::protocols::bgp::socket::Target;

/// The probe timeout, which allows one SYN retransmission after a second.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// The delay from the start of a connection attempt to its probe, which then finishes just before the attempt.
pub(super) const PROBE_DELAY: Duration = Duration::from_millis(3000);

const _: () = assert!(PROBE_DELAY.as_millis() + TIMEOUT.as_millis() < CONNECT_TIMEOUT.as_millis());

/// A probe in progress, cancelled on drop.
#[derive(Debug)]
pub(super) struct Probe(JoinSet<ProbeResult>);

impl Probe {
    /// Starts a probe after `delay`. `is_vip` matches addresses that must not be used as the source.
    pub(super) fn start(
        target: Target,
        delay: Duration,
        is_vip: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    ) -> Self {
        let mut task = JoinSet::new();
        task.spawn(async move {
            sleep_until(now() + delay).await;
            tokio::select! {
                result = connect(target, is_vip) => result,
                () = sleep_until(now() + TIMEOUT) => ProbeResult::Silence,
            }
        });
        Self(task)
    }

    /// Takes the result, if available.
    pub(super) fn take_result(&mut self) -> Option<ProbeResult> {
        self.0.try_join_next()?.ok()
    }

    /// Waits for the result. Cancel-safe. Never completes once the result has been taken.
    pub(super) async fn wait(&mut self) -> ProbeResult {
        match self.0.join_next().await {
            Some(Ok(result)) => result,
            Some(Err(_)) => ProbeResult::Silence,
            None => std::future::pending().await,
        }
    }
}

async fn connect(target: Target, is_vip: impl Fn(IpAddr) -> bool + Send + Sync) -> ProbeResult {
    let Ok(stream) = target.connect(&is_vip) else { return ProbeResult::Silence };
    match connect_result(&stream).await {
        Ok(()) => {
            // After a FIN, the connection would remain in the peer's accept queue and look like a real attempt.
            let _ = sockopt::reset(&stream);
            ProbeResult::Accepted
        }
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => ProbeResult::Refused,
        Err(_) => ProbeResult::Silence,
    }
}
