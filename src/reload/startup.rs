//! Waits at start-up until the providers (Node annotations, Equinix Metal, DNS, DHCP) complete the configuration.

use std::time::Duration;

use tokio::sync::watch;

use crate::clock::{now, sleep_until};
use crate::config::{Checked, Config, Finding, Mistakes};
use crate::provider::Reported;
use crate::reload::Remake;
use crate::time::Instant;

/// The interval between attempts, which picks up file changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which an unchanged message is repeated.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum interval between different messages, in case a server returns a new error each time.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(5);
/// How long providers may take for their first response before the wait is worth a warning.
const GRACE: Duration = Duration::from_secs(2);

/// Waits until provider data completes the configuration. Publishes what is missing or invalid to `lacks`.
pub(crate) async fn complete(
    remake: &Remake,
    reported: &mut watch::Receiver<Reported>,
    lacks: &watch::Sender<String>,
) -> Config {
    let mut said = Line::default();
    let warn_from = now() + GRACE;
    loop {
        let now_told = reported.borrow_and_update().clone();
        // This reads files and may block.
        match tokio::task::block_in_place(|| attempt(remake, &now_told)) {
            Ok(Checked { config, warnings, .. }) => {
                for Finding { subject, text } in warnings {
                    tracing::warn!(option = subject, event = "config_warning", "{text}");
                }
                return config;
            }
            Err(lacking) => {
                if now() >= warn_from && said.is_due(now(), &lacking) {
                    tracing::warn!(event = "startup_waiting", "waiting to start: {lacking}");
                }
                lacks.send_replace(lacking);
            }
        }
        tokio::select! {
            Ok(()) = reported.changed() => {}
            () = sleep_until(now() + POLL_INTERVAL) => {}
        }
    }
}

/// Builds the configuration, or describes what is missing.
fn attempt(remake: &Remake, reported: &Reported) -> Result<Checked, String> {
    let mut wrong = reported.troubles();
    match remake.make(&reported.learned) {
        // A host name may resolve to no usable VIP.
        Ok(Checked { config, .. }) if config.names.is_some() && config.vips.is_empty() => {}
        Ok(checked) if checked.config.is_complete(&reported.learned) => return Ok(checked),
        Ok(_) => {}
        Err(Mistakes(mistakes)) => wrong.extend(mistakes.iter().map(ToString::to_string)),
    }
    if wrong.is_empty() {
        wrong.push("no response from the configuration provider yet".to_owned());
    }
    Err(wrong.join("; "))
}

/// Rate-limits a repeated log message.
#[derive(Debug, Default)]
struct Line {
    last: Option<(Instant, String)>,
}

impl Line {
    /// Returns whether to log `text` at `now`, and records it if so.
    fn is_due(&mut self, now: Instant, text: &str) -> bool {
        let pause = |said: &String| if said == text { LOG_INTERVAL } else { MIN_LOG_INTERVAL };
        let is_due = self.last.as_ref().is_none_or(|(at, said)| *at + pause(said) <= now);
        if is_due {
            self.last = Some((now, text.to_owned()));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_written_at_once_each_minute_and_soon_when_it_is_another() {
        let mut line = Line::default();
        let mut is_due = |seconds, text| line.is_due(Instant::from_boot(Duration::from_secs(seconds)), text);
        assert!(is_due(100, "a"));
        assert!(!is_due(101, "a"));
        assert!(!is_due(104, "b"));
        assert!(is_due(105, "b"));
        assert!(!is_due(164, "b"));
        assert!(is_due(165, "b"));
    }
}
