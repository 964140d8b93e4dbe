//! Configuration reload: re-reads files and provider data, validates them and applies the differences.
//!
//! ```text
//! file change, SIGHUP or provider update
//!   ─► Remake ─► errors: report them and keep the running configuration
//!             └► Config ─► speaker: per-peer changes ─► facts: VIPs and attributes ─► password files, log level
//! ```
//!
//! The speaker is updated first, so nothing has changed if it rejects the configuration. A VIP must never be a
//! session's source address: the speaker avoids new VIPs before they are bound, and removed ones until they are
//! unbound.

mod file;
pub(crate) mod passwords;
pub(crate) mod startup;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::announcer::{State, backends, speaker};
use crate::base::clock::{Timer, now};
use crate::base::publish;
use crate::base::tasks::Error;
use crate::base::time::Instant;
use crate::base::vip::{Facts, Owner, Vip};
use crate::daemon::shutdown::SignalStream;
use crate::daemon::telemetry;
use crate::integrations::provider::Reported;
use crate::ownership::claims;
use crate::protocols::bgp::{Changes, PeerKey, SpeakerConfig, SpeakerHandle};
use crate::settings::{Checked, Config, Features, Finding, Learned, Mistakes, RawConfig};
use file::WatchedFile;

/// The interval between reads of the configuration file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a rejected configuration is retried. The cause may be fixed on the host without a file change.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Rebuilds the configuration from the original flags and environment, re-reading the files that they name.
pub struct ConfigLoader {
    read: Box<Read>,
    /// The configuration file to watch, if any.
    file: Option<PathBuf>,
    /// The features that the daemon starts with. A reload only warns of changes to them.
    features: Features,
}

type Read = dyn Fn(&Learned) -> Result<LoadedConfig, Mistakes> + Send + Sync;

/// The result of one read of all inputs, so that the configuration and the features match.
pub(crate) struct LoadedConfig {
    pub(crate) checked: Checked,
    /// The options from which the features derive. `None`: all features have their defaults.
    pub(crate) options: Option<RawConfig>,
}

impl LoadedConfig {
    fn features(&self) -> Features {
        self.options.as_ref().map(|options| Features::read(options, &self.checked.config)).unwrap_or_default()
    }
}

impl ConfigLoader {
    /// Wraps `read`, which reads files and may block. `features` come from the same read as the configuration that the
    /// daemon starts with.
    pub(crate) fn from_source(
        features: Features,
        read: impl Fn(&Learned) -> Result<LoadedConfig, Mistakes> + Send + Sync + 'static,
    ) -> Self {
        Self { read: Box::new(read), file: None, features }
    }

    /// Sets the configuration file whose changes trigger a reload.
    #[must_use]
    pub fn with_file(self, file: Option<PathBuf>) -> Self {
        Self { file, ..self }
    }

    /// The features that belong to the initial configuration.
    pub(crate) const fn features(&self) -> &Features {
        &self.features
    }

    /// Builds the configuration from the current inputs.
    pub(crate) fn load(&self, learned: &Learned) -> Result<Checked, Mistakes> {
        let loaded_config = (self.read)(learned)?;
        let changed = self.features.differences(&loaded_config.features());
        let LoadedConfig { mut checked, options } = loaded_config;
        if let Some(options) = options {
            let text = "cannot change while vipcast runs; restart it to apply the new value";
            let warning = |spec| Finding { subject: options.name(spec), text: text.to_owned() };
            checked.warnings.extend(changed.into_iter().map(warning));
        }
        Ok(checked)
    }
}

impl fmt::Debug for ConfigLoader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remake").field("file", &self.file).finish_non_exhaustive()
    }
}

/// The reload state, for status output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReloadStatus {
    /// When the running configuration last changed.
    pub(crate) since: Instant,
    /// The sequence number and message of the latest reload event.
    pub(crate) news: (u64, String),
    /// The time and errors of a rejected configuration.
    pub(crate) rejected: Option<(Instant, Vec<String>)>,
    /// The changed settings that require a restart.
    pub(crate) needs_restart: Vec<String>,
}

impl ReloadStatus {
    /// The state at startup.
    pub(crate) const fn first(now: Instant) -> Self {
        Self { since: now, news: (0, String::new()), rejected: None, needs_restart: Vec::new() }
    }

    fn tell(&mut self, news: String) {
        self.news = (self.news.0 + 1, news);
    }
}

/// The channels through which other components receive changes.
pub(crate) struct ReloadTargets {
    pub(crate) speaker: SpeakerHandle,
    pub(crate) facts: watch::Sender<Facts>,
    /// Publishes the VIPs to clients that must not connect through them.
    pub(crate) vips: watch::Sender<Vec<IpAddr>>,
    pub(crate) served: watch::Receiver<State>,
    /// The configuration whose password files are watched.
    pub(crate) current: watch::Sender<Config>,
    pub(crate) loaded: watch::Sender<ReloadStatus>,
}

/// Watches all configuration sources and applies their changes.
pub(crate) struct Reloader {
    loader: Arc<ConfigLoader>,
    file: Option<WatchedFile>,
    reported: watch::Receiver<Reported>,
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
    Refused,
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Start => "start",
            Self::File => "the configuration file changed",
            Self::Sighup => "SIGHUP",
            Self::Provider => "provider data changed",
            Self::Refused => "retry of a failed reload",
        })
    }
}

impl Reloader {
    /// `running` is the configuration that the process started with.
    pub(crate) fn new(
        loader: ConfigLoader,
        reported: watch::Receiver<Reported>,
        reload_signal: SignalStream,
        (running, router_id): (Config, Ipv4Addr),
        targets: ReloadTargets,
    ) -> Self {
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
        let mut retry_at = self.take_up(Trigger::Start).await;
        loop {
            let look = self.file.is_some().then(|| now() + POLL_INTERVAL);
            let cause = tokio::select! {
                () = self.reload_signal.next() => Trigger::Sighup,
                more = self.reported.changed(), if !providers_closed => match more {
                    Ok(()) => Trigger::Provider,
                    Err(_) => {
                        providers_closed = true;
                        continue;
                    }
                },
                Ok(()) = self.targets.served.changed(), if !self.removed_vips.is_empty() => {
                    self.release_removed_vips().await;
                    continue;
                }
                () = timer.until([look, retry_at].into_iter().flatten().min()) => match self.has_file_changed().await {
                    true => Trigger::File,
                    false if retry_at.is_some_and(|at| at <= now()) && !self.is_being_written() => Trigger::Refused,
                    false => continue,
                },
            };
            retry_at = self.take_up(cause).await;
        }
    }

    fn is_being_written(&self) -> bool {
        self.file.as_ref().is_some_and(WatchedFile::is_being_written)
    }

    async fn has_file_changed(&mut self) -> bool {
        let Some(mut file) = self.file.take() else { return false };
        // A hung network file system must not block a runtime worker.
        let looked = tokio::task::spawn_blocking(move || {
            let has_changed = file.has_changed();
            (file, has_changed)
        });
        let Ok((file, has_changed)) = looked.await else { return false };
        self.file = Some(file);
        has_changed
    }

    /// Reloads the configuration. Returns the retry time if it was rejected.
    async fn take_up(&mut self, cause: Trigger) -> Option<Instant> {
        self.loader(cause).await;
        self.targets.loaded.borrow().rejected.is_some().then(|| now() + RETRY_INTERVAL)
    }

    async fn loader(&mut self, cause: Trigger) {
        let reported = self.reported.borrow_and_update().clone();
        let (learned, provider_errors) = (reported.learned.clone(), reported.troubles());
        let (loader, mut file) = (self.loader.clone(), self.file.take());
        let made = tokio::task::spawn_blocking(move || {
            // Record the content first, so that a concurrent write is detected as a change.
            if let (Some(file), Trigger::Sighup) = (&mut file, cause) {
                file.take_up();
            }
            let made = loader.make(&learned);
            (file, made.map(|checked| (checked.config.is_complete(&learned), checked)))
        });
        let Ok((file, made)) = made.await else {
            return self.reject(cause, vec!["the configuration reader failed; please report this bug".to_owned()]);
        };
        self.file = file;
        match made {
            Ok((true, checked)) => self.apply(cause, checked, provider_errors).await,
            Ok((false, checked)) if !checked.config.learns_as(&self.running) => {
                self.reject(
                    cause,
                    vec![
                        "a change to --annotations, --metal, VIP host names or node label overrides requires a \
                         restart; restart vipcast to apply the new configuration"
                            .to_owned(),
                    ],
                );
            }
            // Provider data is incomplete, so keep the running configuration.
            Ok((false, _)) => {}
            Err(Mistakes(errors)) => {
                let errors = errors.iter().map(ToString::to_string);
                self.reject(cause, provider_errors.into_iter().chain(errors).collect());
            }
        }
    }

    /// Reports new errors and keeps the running configuration.
    fn reject(&self, cause: Trigger, errors: Vec<String>) {
        self.targets.loaded.send_if_modified(|loaded| {
            if loaded.rejected.as_ref().is_some_and(|(_, known)| *known == errors) {
                if cause == Trigger::Sighup {
                    let mistake = errors.first();
                    tracing::error!(
                        mistake,
                        event = "reload_still_invalid",
                        "the configuration is still invalid; keeping the previous one"
                    );
                }
                return false;
            }
            for mistake in &errors {
                tracing::error!(%cause, mistake, event = "reload_invalid", "cannot apply the configuration");
            }
            tracing::error!(
                count = errors.len(),
                event = "reload_failed",
                "reload failed; keeping the previous configuration"
            );
            let more = match errors.len() {
                0 | 1 => String::new(),
                count => format!(" (and {} more)", count - 1),
            };
            let first = errors.first().cloned().unwrap_or_default();
            loaded.tell(format!("reload failed: {first}{more}"));
            loaded.rejected = Some((now(), errors));
            true
        });
    }

    /// Applies a valid configuration. `provider_errors` are provider errors; `config` then has the last valid provider data.
    async fn apply(&mut self, cause: Trigger, Checked { config, warnings, .. }: Checked, provider_errors: Vec<String>) {
        let (next, needs_restart) = self.running.taking_up(config);
        if let Err(why) = self.check_new_vips(&next).await {
            return self.reject(cause, vec![why]);
        }
        let changes = match self.targets.speaker.set_peers(self.settings(&next)).await {
            Ok(changes) => changes,
            Err(crate::protocols::bgp::Error::Ending) => return,
            Err(error) => return self.reject(cause, vec![error.to_string()]),
        };
        self.warn(cause, warnings);
        let news = difference(&self.running, &next, &changes);
        self.removed_vips.extend(without(&self.running.vips, &next.vips));
        let claims = claims::of_control_plane(&next);
        self.targets.facts.send_if_modified(|facts| facts.replace(Owner::is_control_plane, claims));
        publish::set(&self.targets.vips, next.vip_addresses());
        // Preserve a level set through the control socket unless the configured one changed.
        if next.log.level != self.running.log.level {
            telemetry::set_level(next.log.level);
        }
        self.targets.current.send_replace(next.clone());
        self.running = next;
        self.tell(cause, &news, needs_restart, provider_errors.is_empty());
        if !provider_errors.is_empty() {
            self.reject(cause, provider_errors);
        }
    }

    /// Rejects a new VIP that is one of the node's own addresses, which vipcast would later remove.
    async fn check_new_vips(&self, next: &Config) -> Result<(), String> {
        let new: BTreeSet<IpAddr> = without(&next.vips, &self.running.vips).map(Vip::address).collect();
        if new.is_empty() {
            return Ok(());
        }
        let failed = |error: crate::host::net::Error| format!("failed to {error}");
        let host = backends::addresses(&self.running).await.map_err(failed)?;
        host.leftovers(&new).await.map(|_| ()).map_err(failed)
    }

    /// The speaker configuration. Bound VIPs are also excluded as source addresses.
    fn settings(&self, next: &Config) -> SpeakerConfig {
        let mut settings = speaker::settings(next, next.bgp.router_id.unwrap_or(self.router_id));
        let bound: Vec<Vip> = self.targets.served.borrow().bound.iter().copied().collect();
        let more: Vec<IpAddr> = without(&bound, &next.vips).map(Vip::address).collect();
        for peer in &mut settings.peers {
            peer.avoid_source.extend(&more);
        }
        settings
    }

    /// Allows removed VIPs as source addresses once they are unbound. Keeps the current passwords, because password
    /// files may be newer than the configuration.
    async fn release_removed_vips(&mut self) {
        let served = self.targets.served.borrow_and_update().clone();
        self.removed_vips.retain(|vip| served.bound.contains(vip));
        if !self.removed_vips.is_empty() {
            return;
        }
        let settings = self.targets.speaker.with_passwords_of_now(self.settings(&self.running));
        if let Err(error) = self.targets.speaker.set_peers(settings).await {
            tracing::debug!(reason = %error, event = "reload_speaker_failed", "failed to notify the BGP speaker of removed VIPs");
        }
        // Make the password watcher reapply any change that raced with this update.
        self.targets.current.send_replace(self.running.clone());
    }

    /// Logs new warnings.
    fn warn(&mut self, cause: Trigger, warnings: Vec<Finding>) {
        if cause != Trigger::Start {
            for Finding { subject, text } in warnings.iter().filter(|warning| !self.logged_warnings.contains(warning)) {
                tracing::warn!(option = subject, event = "reload_warning", "{text}");
            }
        }
        self.logged_warnings = warnings;
    }

    fn tell(&self, cause: Trigger, news: &[String], needs_restart: Vec<String>, is_good: bool) {
        self.targets.loaded.send_if_modified(|loaded| {
            let before = loaded.clone();
            let was_rejected = is_good && loaded.rejected.take().is_some();
            let mut events = Vec::new();
            if !news.is_empty() {
                let text = format!("configuration reloaded: {}", news.join("; "));
                tracing::info!(%cause, event = "reload_applied", "{text}");
                loaded.since = now();
                events.push(text);
            } else if was_rejected {
                let text = "the configuration is valid again and matches the running one";
                tracing::info!(%cause, event = "reload_recovered", "{text}");
                events.push(text.to_owned());
            } else if cause == Trigger::Sighup && needs_restart.is_empty() {
                tracing::info!(%cause, event = "reload_unchanged", "configuration reloaded without changes");
            }
            if !needs_restart.is_empty() && needs_restart != loaded.needs_restart {
                let text = format!("a restart is needed for {}", needs_restart.join(", "));
                tracing::warn!(%cause, event = "reload_needs_restart", "configuration partly applied; {text}");
                events.push(text);
            }
            if !events.is_empty() {
                loaded.tell(events.join("; "));
            }
            loaded.needs_restart = needs_restart;
            *loaded != before
        });
    }
}

/// Describes each change. Empty if nothing changed.
fn difference(before: &Config, after: &Config, changes: &Changes) -> Vec<String> {
    let peers = |what: &str, keys: &[PeerKey]| phrase(what, keys.iter().map(ToString::to_string));
    let (come, gone) = (without(&after.vips, &before.vips), without(&before.vips, &after.vips));
    let address = |vip: Vip| vip.address().to_string();
    let level =
        (before.log.level != after.log.level).then(|| format!("log level {:?}", after.log.level).to_lowercase());
    let attributes = (before.vip_attributes != after.vip_attributes).then(|| "VIP route attributes".to_owned());
    let phrases = [
        phrase("added the VIP", come.map(address)),
        phrase("removed the VIP", gone.map(address)),
        attributes,
        peers("added the peer", &changes.added),
        peers("removed the peer", &changes.removed),
        peers("reset the session with", &changes.restarted),
        peers("updated the session with", &changes.adjusted),
        level,
    ];
    phrases.into_iter().flatten().collect()
}

/// The `vips` that are not in `others`. Both lists may have thousands of entries.
fn without<'a>(vips: &'a [Vip], others: &[Vip]) -> impl Iterator<Item = Vip> + use<'a> {
    let others: BTreeSet<Vip> = others.iter().copied().collect();
    vips.iter().copied().filter(move |vip| !others.contains(vip))
}

fn phrase(what: &str, items: impl Iterator<Item = String>) -> Option<String> {
    let items: Vec<String> = items.collect();
    (!items.is_empty()).then(|| format!("{what} {}", items.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocols::bgp::PeerHost;

    fn key(last: u8) -> PeerKey {
        PeerKey { host: PeerHost::Address([10, 0, 0, last].into()), port: 179 }
    }

    #[test]
    fn what_changed_is_said_in_one_phrase_each() {
        assert_eq!(phrase("added the peer", std::iter::empty()), None);
        let keys = [key(1), key(2)].map(|key| key.to_string());
        let expected = "added the peer 10.0.0.1:179, 10.0.0.2:179";
        assert_eq!(phrase("added the peer", keys.into_iter()).as_deref(), Some(expected));
    }
}
