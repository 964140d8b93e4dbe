//! Waits at start-up until the providers (Node annotations, Equinix Metal, DNS, DHCP) complete the configuration.

use std::fmt;
use std::time::Duration;

use crate::daemon::reload::ConfigLoader;
use vipcast_base::findings::AuthFailure;
use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_integrations::provider::Reported;
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::publish;
use vipcast_settings::{Checked, Config, ConfigErrors, Diagnostic};

/// The interval between attempts, which picks up file changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which an unchanged message is repeated.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum interval between different messages, in case a server returns a new error each time.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(5);
/// How long providers may take for their first response before the wait is worth a warning.
const WARN_AFTER: Duration = Duration::from_secs(2);

/// Waits until provider data completes the configuration. Publishes what is missing or invalid to `wait_reason`.
pub(crate) async fn wait_for_config(
    loader: &ConfigLoader,
    reported: &mut publish::Receiver<Reported>,
    wait_reason: &publish::Sender<WaitReason>,
) -> Config {
    let mut log_throttle = WaitLogThrottle::default();
    let warn_from = now() + WARN_AFTER;
    loop {
        let provider_data = reported.get_and_update();
        // This reads files and may block.
        match tokio::task::block_in_place(|| try_load(loader, &provider_data)) {
            Ok(Checked { config, warnings, .. }) => {
                for Diagnostic { subject, text } in warnings {
                    tracing::warn!(option = subject, event = "config_warning", "{text}");
                }
                return config;
            }
            Err(reason) => {
                if now() >= warn_from {
                    log_waiting(&mut log_throttle, &reason.to_string());
                }
                wait_reason.send(reason);
            }
        }

        tokio::select! {
            Ok(()) = reported.changed() => {}
            () = sleep_until(now() + POLL_INTERVAL) => {}
        }
    }
}

fn log_waiting(throttle: &mut WaitLogThrottle, reason: &str) {
    let should_log = throttle.should_log(now(), reason);
    if should_log {
        tracing::warn!(event = "startup_waiting", "waiting to start: {reason}");
    }
}

/// Why the configuration cannot be used yet: provider errors and validation errors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WaitReason(Vec<Message>);

impl WaitReason {
    pub(crate) fn auth_failures(&self) -> impl Iterator<Item = AuthFailure> {
        self.0.iter().filter_map(|error| error.auth_failure)
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let errors: Vec<String> = self.0.iter().map(Message::to_string).collect();
        f.write_str(&errors.join("; "))
    }
}

/// Builds the configuration from the provider data so far, and checks that nothing is missing. Blocks.
fn try_load(loader: &ConfigLoader, reported: &Reported) -> Result<Checked, WaitReason> {
    let mut errors = reported.errors();
    match loader.load(&reported.learned) {
        // The VIPs are given as host names, and none has resolved to a usable address yet.
        Ok(Checked { config, .. }) if config.names.is_some() && config.vips.is_empty() => {}
        Ok(checked) if checked.config.is_complete(&reported.learned) => return Ok(checked),
        // The configuration is valid so far, but some provider has not supplied its data.
        Ok(_) => {}
        Err(ConfigErrors(invalid)) => errors.extend(invalid.iter().map(|error| Message::plain(error.to_string()))),
    }
    if errors.is_empty() {
        errors.push("no response from the configuration provider yet".into());
    }
    Err(WaitReason(errors))
}

/// Rate-limits the message about the wait. Unlike `LogThrottle`, it repeats an unchanged one as a reminder.
#[derive(Debug, Default)]
struct WaitLogThrottle {
    /// When the last message was logged, and its text.
    last: Option<(Instant, String)>,
}

impl WaitLogThrottle {
    /// Returns whether to log `text` at `now`, and records it if so.
    fn should_log(&mut self, now: Instant, text: &str) -> bool {
        if let Some((logged_at, logged)) = &self.last {
            let interval = if logged == text { LOG_INTERVAL } else { MIN_LOG_INTERVAL };
            if now < *logged_at + interval {
                return false;
            }
        }
        self.last = Some((now, text.to_owned()));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use vipcast_settings::options::{NODE_PRIORITY, named};
    use vipcast_settings::testing;
    use vipcast_settings::{Command, HostFacts, RawConfig, RuntimeInputs, check};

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
        ConfigLoader::new(move |_| {
            if was_read.swap(true, Ordering::Relaxed) {
                return Err(ConfigErrors(vec![Diagnostic { subject: "file".to_owned(), text: "unreadable".into() }]));
            }
            Ok(checked.clone())
        })
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_configuration_comes_from_one_read() {
        let loader = readable_once("200");
        let (_, mut reported) = publish::channel(Reported::default());
        let config = wait_for_config(&loader, &mut reported, &publish::Sender::default()).await;
        assert_eq!(config.priority.value, 200);
    }

    #[test]
    fn a_reload_reads_once_and_a_changed_priority_needs_a_restart() {
        let load = |priority| readable_once(priority).load(&RuntimeInputs::default()).unwrap().config;
        let (_, needs_restart) = load("100").apply_reload(load("200"));
        assert!(matches!(&needs_restart[..], [subject] if subject.contains("--nodePriority")), "{needs_restart:?}");
    }

    #[test]
    fn repeated_messages_are_throttled_more_than_new_ones() {
        let mut throttle = WaitLogThrottle::default();
        let mut should_log =
            |seconds, text| throttle.should_log(Instant::from_boot(Duration::from_secs(seconds)), text);
        assert!(should_log(100, "a"));
        assert!(!should_log(101, "a"));
        // A different text waits for `MIN_LOG_INTERVAL`.
        assert!(!should_log(104, "b"));
        assert!(should_log(105, "b"));
        // The same text waits for `LOG_INTERVAL`.
        assert!(!should_log(164, "b"));
        assert!(should_log(165, "b"));
    }

    #[test]
    fn the_start_waits_for_the_provider_and_gives_its_errors_as_the_reason() {
        let loader =
            ConfigLoader::new(|_| testing::checked(&[("address", "10.88.0.40,vip.invalid")], &[], &testing::facts()));
        let reason = |reported: &Reported| try_load(&loader, reported).err().map(|reason| reason.to_string());
        let mut reported = Reported::default();
        assert_eq!(reason(&reported).as_deref(), Some("no response from the configuration provider yet"));
        reported.errors.insert("DNS".to_owned(), vec![Message::plain("no answer")]);
        assert_eq!(reason(&reported).as_deref(), Some("no answer"));
        reported.learned.names.insert("vip.invalid".to_owned(), Vec::new());
        assert_eq!(reason(&reported), None);
    }
}
