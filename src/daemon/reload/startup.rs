//! Waits at start-up until the providers (Node annotations, Equinix Metal, DNS, DHCP) complete the configuration.

use std::time::Duration;

use tokio::sync::watch;

use crate::base::clock::{now, sleep_until};
use crate::base::time::Instant;
use crate::daemon::reload::{ConfigLoader, LoadedConfig};
use crate::integrations::provider::Reported;
use crate::settings::{Checked, Config, ConfigErrors, Finding};

/// The interval between attempts, which picks up file changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which an unchanged message is repeated.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum interval between different messages, in case a server returns a new error each time.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(5);
/// How long providers may take for their first response before the wait is worth a warning.
const WARN_AFTER: Duration = Duration::from_secs(2);

/// Waits until provider data completes the configuration. Publishes what is missing or invalid to `missing`.
/// `loader` gets the features of the completed configuration.
pub(crate) async fn complete(
    loader: &mut ConfigLoader,
    reported: &mut watch::Receiver<Reported>,
    missing: &watch::Sender<String>,
) -> Config {
    let mut logged = WaitLog::default();
    let warn_from = now() + WARN_AFTER;
    loop {
        let provided = reported.borrow_and_update().clone();
        // This reads files and may block.
        match tokio::task::block_in_place(|| attempt(loader, &provided)) {
            Ok(loaded) => {
                loader.features = loaded.features();
                let Checked { config, warnings, .. } = loaded.checked;
                for Finding { subject, text } in warnings {
                    tracing::warn!(option = subject, event = "config_warning", "{text}");
                }
                return config;
            }
            Err(incomplete) => {
                let reason = incomplete.to_string();
                if now() >= warn_from && logged.is_due(now(), &reason) {
                    tracing::warn!(event = "startup_waiting", "waiting to start: {reason}");
                }
                missing.send_replace(reason);
            }
        }
        tokio::select! {
            Ok(()) = reported.changed() => {}
            () = sleep_until(now() + POLL_INTERVAL) => {}
        }
    }
}

/// Why the configuration cannot be used yet.
#[derive(Debug, thiserror::Error)]
enum Incomplete {
    #[error("no response from the configuration provider yet")]
    NoResponse,
    /// Provider errors and validation errors.
    #[error("{}", .0.join("; "))]
    Errors(Vec<String>),
}

fn attempt(loader: &ConfigLoader, reported: &Reported) -> Result<LoadedConfig, Incomplete> {
    let mut errors = reported.errors();
    match (loader.read)(&reported.learned) {
        // A host name may resolve to no usable VIP.
        Ok(LoadedConfig { checked: Checked { config, .. }, .. })
            if config.names.is_some() && config.vips.is_empty() => {}
        Ok(loaded) if loaded.checked.config.is_complete(&reported.learned) => return Ok(loaded),
        Ok(_) => {}
        Err(ConfigErrors(invalid)) => errors.extend(invalid.iter().map(ToString::to_string)),
    }
    if errors.is_empty() {
        return Err(Incomplete::NoResponse);
    }
    Err(Incomplete::Errors(errors))
}

/// Rate-limits a repeated log message.
#[derive(Debug, Default)]
struct WaitLog {
    last: Option<(Instant, String)>,
}

impl WaitLog {
    /// Returns whether to log `text` at `now`, and records it if so.
    fn is_due(&mut self, now: Instant, text: &str) -> bool {
        let pause = |logged: &String| if logged == text { LOG_INTERVAL } else { MIN_LOG_INTERVAL };
        let is_due = self.last.as_ref().is_none_or(|(at, logged)| *at + pause(logged) <= now);
        if is_due {
            self.last = Some((now, text.to_owned()));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::settings::options::{NODE_PRIORITY, named};
    use crate::settings::{Command, Features, HostFacts, RawConfig, RuntimeInputs, check};

    /// A source with this node priority, which is unreadable after its first read.
    fn readable_once(priority: &str) -> ConfigLoader {
        let variables = [
            ("address", "192.0.2.40"),
            ("cp_enable", "true"),
            ("vip_arp", "true"),
            ("vip_interface", "eth0"),
            ("vip_leaderelection", "true"),
            ("vip_nodename", "n1"),
        ];
        let mut flags = variables.map(|(name, value)| (named(name).unwrap(), value.to_owned())).to_vec();
        flags.push((&NODE_PRIORITY, priority.to_owned()));
        let options = RawConfig::new(flags, Vec::new());
        let checked = check(&options, Command::Manager, &HostFacts::elsewhere(&options)).unwrap();
        let was_read = AtomicBool::new(false);
        ConfigLoader::from_source(Features::default(), move |_| {
            if was_read.swap(true, Ordering::Relaxed) {
                return Err(ConfigErrors(vec![Finding { subject: "file".to_owned(), text: "unreadable".to_owned() }]));
            }
            Ok(LoadedConfig { checked: checked.clone(), options: Some(options.clone()) })
        })
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_features_come_from_the_same_read_as_the_configuration() {
        let mut loader = readable_once("200");
        complete(&mut loader, &mut watch::channel(Reported::default()).1, &watch::Sender::default()).await;
        assert_eq!(loader.features().priority.value, 200);
    }

    #[test]
    fn a_reload_reads_once_and_warns_of_changed_features() {
        let warnings = readable_once("200").load(&RuntimeInputs::default()).unwrap().warnings;
        let changed = warnings.iter().filter(|warning| warning.text.starts_with("cannot change"));
        let subjects: Vec<&str> = changed.map(|warning| warning.subject.as_str()).collect();
        assert!(matches!(subjects[..], [subject] if subject.contains("--nodePriority")), "{warnings:?}");
    }

    #[test]
    fn repeated_messages_are_throttled_more_than_new_ones() {
        let mut line = WaitLog::default();
        let mut is_due = |seconds, text| line.is_due(Instant::from_boot(Duration::from_secs(seconds)), text);
        assert!(is_due(100, "a"));
        assert!(!is_due(101, "a"));
        assert!(!is_due(104, "b"));
        assert!(is_due(105, "b"));
        assert!(!is_due(164, "b"));
        assert!(is_due(165, "b"));
    }
}
