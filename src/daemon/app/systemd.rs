//! sd_notify(3) messages for a systemd service of `Type=notify`. Without systemd, nothing is sent.

use std::convert::Infallible;
use std::time::Duration;

use sd_notify::{NotifyState, notify, watchdog_enabled};

use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::tasks::Tasks;

/// Reports that start-up has succeeded, and starts feeding the watchdog so that systemd restarts a hung runtime.
pub(super) fn ready(tasks: &mut Tasks) {
    send(NotifyState::Ready);
    if let Some(timeout) = watchdog_enabled() {
        // Three pings per timeout, so that one late ping does not cause a restart.
        tasks.spawn("systemd watchdog", feed_watchdog(timeout / 3));
    }
}

async fn feed_watchdog(interval: Duration) -> Infallible {
    loop {
        send(NotifyState::Watchdog);
        sleep_until(now() + interval).await;
    }
}

/// Reports that shutdown has begun.
pub(super) fn stopping() {
    send(NotifyState::Stopping);
}

fn send(state: NotifyState<'_>) {
    if let Err(error) = notify(&[state]) {
        tracing::warn!(reason = %error, event = "sd_notify_failed", "failed to notify systemd");
    }
}
