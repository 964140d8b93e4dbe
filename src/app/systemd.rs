//! What systemd hears of a service of `Type=notify`: that it runs, that it is alive, that it leaves. Without systemd
//! nothing is said.

use std::convert::Infallible;
use std::time::Duration;

use sd_notify::{NotifyState, notify, watchdog_enabled};

use crate::clock::{now, sleep_until};
use crate::tasks::Tasks;

/// Says that this process runs, and then again and again that it is alive: one whose runtime hangs is started anew.
pub(crate) fn greet(tasks: &mut Tasks) {
    say(NotifyState::Ready);
    if let Some(limit) = watchdog_enabled() {
        tasks.spawn("the signs of life for systemd", say_again(limit / 3));
    }
}

async fn say_again(every: Duration) -> Infallible {
    loop {
        say(NotifyState::Watchdog);
        sleep_until(now() + every).await;
    }
}

/// Says that it ends.
pub(crate) fn take_leave() {
    say(NotifyState::Stopping);
}

fn say(state: NotifyState<'_>) {
    if let Err(error) = notify(&[state]) {
        tracing::warn!(reason = %error, event = "sd_notify_failed", "systemd does not hear this process");
    }
}
