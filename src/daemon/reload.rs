//! Configuration reload: re-reads files and provider data, validates them and applies the differences.
//!
//! ```text
//! file change, SIGHUP or provider update
//!   ─► ConfigLoader ─► errors: report them and keep the running configuration
//!                   └► Config ─► speaker: per-peer changes ─► facts: VIPs and attributes ─► password files, log level
//! ```
//!
//! The speaker is updated first, so nothing has changed if it rejects the configuration. A VIP must never be a
//! session's source address: the speaker avoids new VIPs before they are bound, and removed ones until they are
//! unbound.

mod file;
mod loader;
pub(crate) mod passwords;
pub(crate) mod startup;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use crate::announcer::{backends, speaker};
use crate::base::clock::{Timer, now};
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::tasks::Error;
use crate::base::time::Instant;
use crate::base::vip::{Facts, Vip};
use crate::daemon::shutdown::SignalStream;
use crate::daemon::telemetry;
use crate::host::net;
use crate::integrations::provider::Reported;
use crate::ownership::claims;
use crate::protocols::bgp::{self, Changes, SpeakerConfig, SpeakerHandle};
use crate::settings::{Checked, Config, ConfigErrors, Finding};
use file::WatchedFile;
pub(crate) use loader::ConfigLoader;

/// The interval between reads of the configuration file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a rejected configuration is retried. The cause may be fixed on the host without a file change.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The error if a new configuration needs other providers. They start only once, so their data would never arrive.
const PROVIDERS_CHANGED: &str = "a change to --annotations, --metal, VIP host names or node label overrides requires a \
                                 restart; restart vipcast to apply the new configuration";

/// The warning about each changed option that is read only at startup.
const NEEDS_RESTART: &str = "cannot change while vipcast runs; restart it to apply the new value";

/// The reload state, for status output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReloadStatus {
    /// When the running configuration last changed.
    pub(crate) since: Instant,
    pub(crate) last_event: ReloadEvent,
    /// The latest configuration, if it was rejected.
    pub(crate) rejected: Option<Rejection>,
    /// The changed settings that require a restart.
    pub(crate) needs_restart: Vec<String>,
}

/// An entry for the event history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReloadEvent {
    /// Distinguishes consecutive events that have the same text.
    sequence: u64,
    pub(crate) text: String,
}

/// When and why a configuration was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) since: Instant,
    pub(crate) errors: Vec<String>,
}

impl ReloadStatus {
    /// The state at startup.
    pub(crate) fn initial(now: Instant) -> Self {
        Self { since: now, last_event: ReloadEvent::default(), rejected: None, needs_restart: Vec::new() }
    }

    fn record_event(&mut self, text: String) {
        self.last_event.sequence += 1;
        self.last_event.text = text;
    }
}

/// Where a new configuration comes from.
pub(crate) struct ReloadInputs {
    pub(crate) loader: ConfigLoader,
    /// The data of the configuration providers.
    pub(crate) reported: publish::Receiver<Reported>,
    pub(crate) reload_signal: SignalStream,
}

/// The channels through which other components receive changes.
pub(crate) struct ReloadTargets {
    pub(crate) speaker: SpeakerHandle,
    pub(crate) facts: publish::Sender<Facts>,
    /// Publishes the VIPs to clients that must not connect through them.
    pub(crate) vips: publish::Sender<Vec<IpAddr>>,
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    /// The configuration whose password files are watched.
    pub(crate) current: publish::Sender<Config>,
    pub(crate) status: publish::Sender<ReloadStatus>,
}

impl ReloadTargets {
    pub(crate) fn new(
        config: &Config,
        speaker: SpeakerHandle,
        facts: publish::Sender<Facts>,
        vips: publish::Sender<Vec<IpAddr>>,
        announcer: publish::Receiver<AnnouncerState>,
    ) -> Self {
        let current = publish::Sender::new(config.clone());
        let status = publish::Sender::new(ReloadStatus::initial(now()));
        Self { speaker, facts, vips, announcer, current, status }
    }
}

/// Watches all configuration sources and applies their changes.
pub(crate) struct Reloader {
    loader: Arc<ConfigLoader>,
    /// `None` without a configuration file, and while a blocking task reads it.
    file: Option<WatchedFile>,
    reported: publish::Receiver<Reported>,
    reload_signal: SignalStream,
    running: Config,
    router_id: Ipv4Addr,
    targets: ReloadTargets,
    /// The previous warnings, to log each only once.
    logged_warnings: Vec<Finding>,
    /// Removed VIPs that are still bound and must not become source addresses.
    removed_vips: BTreeSet<Vip>,
}

/// What triggered a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trigger {
    /// Picks up changes made before the reloader started.
    Start,
    File,
    Sighup,
    Provider,
    /// The previous configuration was rejected.
    Retry,
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Start => "start",
            Self::File => "the configuration file changed",
            Self::Sighup => "SIGHUP",
            Self::Provider => "provider data changed",
            Self::Retry => "retry of a failed reload",
        })
    }
}

impl Reloader {
    /// `running` is the configuration that the process started with.
    pub(crate) fn new(inputs: ReloadInputs, running: Config, router_id: Ipv4Addr, targets: ReloadTargets) -> Self {
        let ReloadInputs { loader, reported, reload_signal } = inputs;
        let file = loader.file.clone().map(WatchedFile::new);
        let loader = Arc::new(loader);
        Self {
            loader,
            file,
            reported,
            reload_signal,
            running,
            router_id,
            targets,
            logged_warnings: Vec::new(),
            removed_vips: BTreeSet::new(),
        }
    }

    /// Handles reload triggers until the process exits.
    pub(crate) async fn run(mut self) -> Result<(), Error> {
        let mut timer = Timer::new()?;
        let mut providers_closed = false;
        let mut retry_at = self.reload(Trigger::Start).await;
        loop {
            // A retry waits for the next poll. An earlier read would make a half-written file look settled.
            let wake_at = if self.file.is_some() { Some(now() + POLL_INTERVAL) } else { retry_at };
            let cause = tokio::select! {
                () = self.reload_signal.next() => Trigger::Sighup,
                changed = self.reported.changed(), if !providers_closed => {
                    if changed.is_err() {
                        providers_closed = true;
                        continue;
                    }
                    Trigger::Provider
                }
                Ok(()) = self.targets.announcer.changed(), if !self.removed_vips.is_empty() => {
                    self.release_removed_vips().await;
                    continue;
                }
                () = timer.until(wake_at) => match self.poll(retry_at).await {
                    Some(cause) => cause,
                    None => continue,
                },
            };
            retry_at = self.reload(cause).await;
        }
    }

    /// Checks whether the file has changed or a retry is due.
    async fn poll(&mut self, retry_at: Option<Instant>) -> Option<Trigger> {
        if self.has_file_changed().await {
            return Some(Trigger::File);
        }
        // A retry must not read a half-written file.
        let is_due = retry_at.is_some_and(|at| at <= now()) && !self.is_being_written();
        is_due.then_some(Trigger::Retry)
    }

    fn is_being_written(&self) -> bool {
        self.file.as_ref().is_some_and(WatchedFile::is_being_written)
    }

    async fn has_file_changed(&mut self) -> bool {
        let Some(mut file) = self.file.take() else { return false };
        // A hung network file system must not block a runtime worker.
        let polling = tokio::task::spawn_blocking(move || {
            let has_changed = file.has_changed();
            (file, has_changed)
        });
        let Ok((file, has_changed)) = polling.await else { return false };
        self.file = Some(file);
        has_changed
    }

    /// Reloads the configuration. Returns the retry time if it was rejected.
    async fn reload(&mut self, cause: Trigger) -> Option<Instant> {
        self.load_and_apply(cause).await;
        let is_rejected = self.targets.status.get().rejected.is_some();
        if is_rejected { Some(now() + RETRY_INTERVAL) } else { None }
    }

    async fn load_and_apply(&mut self, cause: Trigger) {
        let reported = self.reported.get_and_update();
        let learned = reported.learned.clone();
        let loader = self.loader.clone();
        let mut file = self.file.take();
        let loading = tokio::task::spawn_blocking(move || {
            // Record the content first, so that a concurrent write is detected as a change.
            if cause == Trigger::Sighup
                && let Some(file) = &mut file
            {
                file.mark_loaded();
            }
            (file, loader.load(&learned))
        });
        let Ok((file, result)) = loading.await else {
            return self.reject(cause, vec!["the configuration reader failed; please report this bug".to_owned()]);
        };
        self.file = file;

        let provider_errors = reported.errors();
        match result {
            Ok(checked) if checked.config.is_complete(&reported.learned) => {
                self.apply(cause, checked, provider_errors).await
            }
            Ok(checked) if !checked.config.has_same_providers(&self.running) => {
                self.reject(cause, vec![PROVIDERS_CHANGED.to_owned()])
            }
            // Provider data is incomplete, so keep the running configuration.
            Ok(_) => {}
            Err(ConfigErrors(errors)) => {
                let errors = errors.iter().map(ToString::to_string);
                self.reject(cause, provider_errors.into_iter().chain(errors).collect());
            }
        }
    }

    /// Reports new errors and keeps the running configuration.
    fn reject(&self, cause: Trigger, errors: Vec<String>) {
        let mut status = self.status();
        if status.rejected.as_ref().is_some_and(|rejected| rejected.errors == errors) {
            // Retries stay quiet, but an operator who sends SIGHUP expects a response.
            if cause == Trigger::Sighup {
                tracing::error!(
                    mistake = errors.first(),
                    event = "reload_still_invalid",
                    "the configuration is still invalid; keeping the previous one"
                );
            }
            return;
        }

        for error in &errors {
            tracing::error!(%cause, mistake = error, event = "reload_invalid", "cannot apply the configuration");
        }
        tracing::error!(
            count = errors.len(),
            event = "reload_failed",
            "reload failed; keeping the previous configuration"
        );

        let first = errors.first().cloned().unwrap_or_default();
        let more = match errors.len() {
            0 | 1 => String::new(),
            count => format!(" (and {} more)", count - 1),
        };
        status.record_event(format!("reload failed: {first}{more}"));
        status.rejected = Some(Rejection { since: now(), errors });
        self.targets.status.set(status);
    }

    /// A copy of the published status. Only this task changes it.
    fn status(&self) -> ReloadStatus {
        ReloadStatus::clone(&self.targets.status.get())
    }

    /// Applies a valid configuration. If there are `provider_errors`, it has the last valid provider data.
    async fn apply(&mut self, cause: Trigger, checked: Checked, provider_errors: Vec<String>) {
        let Checked { config, mut warnings, .. } = checked;
        let (next, needs_restart) = self.running.apply_reload(config);

        // The steps that can fail come first, so that a rejected configuration changes nothing.
        if let Err(error) = self.check_new_vips(&next).await {
            return self.reject(cause, vec![format!("failed to {error}")]);
        }
        let changes = match self.targets.speaker.set_peers(self.speaker_config(&next)).await {
            Ok(changes) => changes,
            // The speaker is shutting down, which is no fault of the configuration.
            Err(bgp::Error::Ending) => return,
            Err(error) => return self.reject(cause, vec![error.to_string()]),
        };

        for option in &needs_restart {
            warnings.push(Finding { subject: option.clone(), text: NEEDS_RESTART.to_owned() });
        }
        self.log_new_warnings(cause, warnings);

        let differences = describe_changes(&self.running, &next, &changes);
        self.switch_to(next);

        self.report_applied(cause, &differences, needs_restart, provider_errors.is_empty());
        if !provider_errors.is_empty() {
            self.reject(cause, provider_errors);
        }
    }

    /// Makes `next` the running configuration, and passes it to the components other than the speaker.
    fn switch_to(&mut self, next: Config) {
        self.removed_vips.extend(without(&self.running.vips, &next.vips));
        let claims = claims::of_control_plane(&next);
        self.targets.facts.update(|facts| facts.control_plane = claims.into());
        self.targets.vips.set(next.vip_addresses());

        // Preserve a level set through the control socket unless the configured one changed.
        if next.log.level != self.running.log.level {
            telemetry::set_level(next.log.level);
        }
        self.targets.current.send(next.clone());
        self.running = next;
    }

    /// Rejects a new VIP that is one of the node's own addresses, which vipcast would later remove.
    async fn check_new_vips(&self, next: &Config) -> Result<(), net::Error> {
        let new: BTreeSet<IpAddr> = without(&next.vips, &self.running.vips).map(Vip::address).collect();
        if new.is_empty() {
            return Ok(());
        }
        let host = backends::addresses(&self.running).await?;
        // Only the error matters: the lookup fails if one of the addresses is the node's own.
        host.leftovers(&new).await?;
        Ok(())
    }

    /// The speaker configuration. Bound VIPs are also excluded as source addresses.
    fn speaker_config(&self, next: &Config) -> SpeakerConfig {
        let mut settings = speaker::settings(next, next.bgp.router_id.unwrap_or(self.router_id));
        let bound: Vec<Vip> = self.targets.announcer.get().bound.iter().copied().collect();
        let other_bound: Vec<IpAddr> = without(&bound, &next.vips).map(Vip::address).collect();
        for peer in &mut settings.peers {
            peer.avoid_source.extend(&other_bound);
        }
        settings
    }

    /// Allows removed VIPs as source addresses once they are unbound. Keeps the current passwords, because password
    /// files may be newer than the configuration.
    async fn release_removed_vips(&mut self) {
        let announcer = self.targets.announcer.get_and_update();
        // One VIP that is still bound is enough to keep waiting, so the others are checked later.
        while self.removed_vips.first().is_some_and(|vip| !announcer.bound.contains(vip)) {
            self.removed_vips.pop_first();
        }
        if !self.removed_vips.is_empty() {
            return;
        }

        let settings = self.targets.speaker.with_current_passwords(self.speaker_config(&self.running));
        if let Err(error) = self.targets.speaker.set_peers(settings).await {
            tracing::debug!(
                reason = %error,
                event = "reload_speaker_failed",
                "failed to notify the BGP speaker of removed VIPs"
            );
        }
        // Make the password watcher reapply any change that raced with this update.
        self.targets.current.send(self.running.clone());
    }

    fn log_new_warnings(&mut self, cause: Trigger, warnings: Vec<Finding>) {
        // The initial warnings were logged at startup.
        if cause != Trigger::Start {
            for Finding { subject, text } in warnings.iter().filter(|warning| !self.logged_warnings.contains(warning)) {
                tracing::warn!(option = subject, event = "reload_warning", "{text}");
            }
        }
        self.logged_warnings = warnings;
    }

    /// Logs and publishes what a reload has changed. A rejection ends only when the providers work again too.
    fn report_applied(&self, cause: Trigger, differences: &[String], needs_restart: Vec<String>, providers_work: bool) {
        let mut status = self.status();
        let has_recovered = providers_work && status.rejected.is_some();
        if has_recovered {
            status.rejected = None;
        }

        let mut events = Vec::new();
        if !differences.is_empty() {
            let text = format!("configuration reloaded: {}", differences.join("; "));
            tracing::info!(%cause, event = "reload_applied", "{text}");
            status.since = now();
            events.push(text);
        } else if has_recovered {
            let text = "the configuration is valid again and matches the running one";
            tracing::info!(%cause, event = "reload_recovered", "{text}");
            events.push(text.to_owned());
        } else if cause == Trigger::Sighup && needs_restart.is_empty() {
            tracing::info!(%cause, event = "reload_unchanged", "configuration reloaded without changes");
        }
        if !needs_restart.is_empty() && needs_restart != status.needs_restart {
            let text = format!("a restart is needed for {}", needs_restart.join(", "));
            tracing::warn!(%cause, event = "reload_needs_restart", "configuration partly applied; {text}");
            events.push(text);
        }

        if !events.is_empty() {
            status.record_event(events.join("; "));
        }
        status.needs_restart = needs_restart;
        self.targets.status.set(status);
    }
}

/// Describes each change. Empty if nothing changed.
fn describe_changes(before: &Config, after: &Config, changes: &Changes) -> Vec<String> {
    let mut descriptions = Vec::new();

    let added = without(&after.vips, &before.vips);
    descriptions.extend(describe("added the VIP", added.map(Vip::address)));
    let removed = without(&before.vips, &after.vips);
    descriptions.extend(describe("removed the VIP", removed.map(Vip::address)));
    if before.vip_attributes != after.vip_attributes {
        descriptions.push("VIP route attributes".to_owned());
    }

    descriptions.extend(describe("added the peer", &changes.added));
    descriptions.extend(describe("removed the peer", &changes.removed));
    descriptions.extend(describe("reset the session with", &changes.restarted));
    descriptions.extend(describe("updated the session with", &changes.adjusted));

    if before.log.level != after.log.level {
        descriptions.push(format!("log level {:?}", after.log.level).to_lowercase());
    }
    descriptions
}

/// The `vips` that are not in `others`. Both lists may have thousands of entries.
fn without<'a>(vips: &'a [Vip], others: &[Vip]) -> impl Iterator<Item = Vip> + use<'a> {
    let others: BTreeSet<Vip> = others.iter().copied().collect();
    vips.iter().copied().filter(move |vip| !others.contains(vip))
}

/// Lists the items that a change affects. `None` if there are none.
fn describe<T: fmt::Display>(change: &str, items: impl IntoIterator<Item = T>) -> Option<String> {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    (!items.is_empty()).then(|| format!("{change} {}", items.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocols::bgp::{PeerHost, PeerKey};

    fn key(last: u8) -> PeerKey {
        PeerKey { host: PeerHost::Address([10, 0, 0, last].into()), port: 179 }
    }

    #[test]
    fn each_kind_of_change_has_one_description() {
        assert_eq!(describe("added the peer", std::iter::empty::<PeerKey>()), None);
        let keys = [key(1), key(2)].map(|key| key.to_string());
        let expected = "added the peer 10.0.0.1:179, 10.0.0.2:179";
        assert_eq!(describe("added the peer", keys).as_deref(), Some(expected));
    }
}
