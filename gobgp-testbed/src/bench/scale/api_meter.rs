//! Measures the CPU time of the API servers, which also shows when a program has finished its requests.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use super::START_LIMIT;
use crate::bench::usage::CpuMeter;
use crate::clock;
use crate::parts::apiserver::ApiServer;

/// Measures the CPU time of all API servers, without etcd, from the time of its creation.
pub(super) struct ApiMeter<'a>(Vec<CpuMeter<'a>>);

impl<'a> ApiMeter<'a> {
    pub(super) fn new(servers: &'a [ApiServer]) -> Result<Self> {
        let meters = servers.iter().map(|server| CpuMeter::new(server.process()?));
        Ok(Self(meters.collect::<Result<_>>()?))
    }

    /// Samples the servers, and returns their CPU time since the meter was created.
    pub(super) fn total(&mut self) -> Result<Duration> {
        self.0.iter_mut().map(CpuMeter::read).sum()
    }

    /// Waits until the servers are idle, and returns since when. Returns `None` if they are still busy at `deadline`.
    pub(super) fn wait_idle(&mut self, deadline: Duration) -> Result<Option<Duration>> {
        const INTERVAL: Duration = Duration::from_secs(1);
        /// The most CPU time in one interval that counts as idle. It is about three times what the servers use on their
        /// own.
        const IDLE_CPU: Duration = Duration::from_millis(150);

        loop {
            let from = clock::now();
            let before = self.total()?;
            sleep(INTERVAL);
            if self.total()?.saturating_sub(before) < IDLE_CPU {
                return Ok(Some(from));
            }
            if clock::now() >= deadline {
                return Ok(None);
            }
        }
    }
}

/// Describes how long after `started` the API servers were idle, given the result of [`ApiMeter::wait_idle`].
pub(super) fn describe_idle(started: Duration, idle_at: Option<Duration>) -> String {
    match idle_at {
        Some(at) => format!("API at rest after {:.1} s", at.saturating_sub(started).as_secs_f64()),
        None => format!("API still busy after {} s", START_LIMIT.as_secs()),
    }
}
