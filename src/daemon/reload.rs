//! Configuration reload: re-reads files and provider data, validates them and applies the differences.
//!
//! ```text
//! file change, SIGHUP or provider update
//!   ─► ConfigLoader ─► errors: report them and keep the running configuration
//!                   └► Config ─► speaker: per-peer changes ─► facts: VIPs and attributes ─► password files, log level
//! ```

mod apply;
mod endpoint;
mod file;
mod loader;
pub(crate) mod passwords;
mod report;
pub(crate) mod startup;
mod status;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use crate::daemon::shutdown::SignalStream;
use file::WatchedFile;
pub(crate) use loader::ConfigLoader;
#[cfg(test)]
pub(crate) use status::Rejection;
pub(crate) use status::{ReloadEvent, ReloadStatus};
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Facts, Vip};
use vipcast_integrations::provider::Reported;
use vipcast_protocols::bgp::SpeakerHandle;
use vipcast_runtime::clock::{Timer, now};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Error;
use vipcast_settings::{Config, ConfigErrors};

/// The interval between reads of the configuration file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a rejected configuration is retried. The cause may be fixed on the host without a file change.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The error if a new configuration needs other providers. They start only once, so their data would never arrive.
const PROVIDERS_CHANGED: &str = "a change to --annotations, --metal, VIP host names or node label overrides requires a \
                                 restart; restart vipcast to apply the new configuration";

/// Where a new configuration comes from.
pub(crate) struct ReloadInputs {
    pub(crate) loader: ConfigLoader,
    /// The data of the configuration providers.
    pub(crate) reported: publish::Receiver<Reported>,
    pub(crate) reload_signal: SignalStream,
}

/// The channels through which other components receive changes.
pub(crate) struct ReloadTargets {
    /// Receives the new list of peers.
    pub(crate) speaker: SpeakerHandle,
    /// Receives the new control-plane VIPs.
    pub(crate) facts: publish::Sender<Facts>,
    /// Publishes the VIPs to clients that must not connect through them.
    pub(crate) vips: publish::Sender<Vec<IpAddr>>,
    /// Shows when a removed VIP has been unbound.
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    /// The configuration whose password files are watched.
    pub(crate) current: publish::Sender<Config>,
    /// Publishes the result of each reload.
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
    /// The data of the configuration providers, such as Node annotations and DNS, and their errors.
    reported: publish::Receiver<Reported>,
    reload_signal: SignalStream,
    /// The configuration that is in effect.
    running: Config,
    /// The router ID that was chosen at startup. It applies unless the configuration names one.
    router_id: Ipv4Addr,
    targets: ReloadTargets,
    /// Removed VIPs that are still bound and must not become source addresses.
    removed_vips: BTreeSet<Vip>,
    /// The addresses of the VIPs' host names in the running configuration.
    resolved: BTreeSet<IpAddr>,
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
        let resolved = endpoint::resolved_addresses(&reported.get().learned);
        let removed_vips = BTreeSet::new();
        Self { loader, file, reported, reload_signal, running, router_id, targets, removed_vips, resolved }
    }

    /// Handles reload triggers until the process exits.
    pub(crate) async fn run(mut self) -> Result<(), Error> {
        let mut timer = Timer::new()?;
        let mut providers_closed = false;
        let mut retry_at = self.reload(Trigger::Start).await;
        loop {
            let wake_at = next_poll(now(), self.file.as_ref(), retry_at);
            let cause = tokio::select! {
                () = self.reload_signal.next() => Trigger::Sighup,
                changed = self.reported.changed(), if !providers_closed => {
                    if changed.is_err() {
                        providers_closed = true;
                        continue;
                    }
                    Trigger::Provider
                }
                // No reload: a removed VIP may have been unbound, and is then a valid source address again.
                Ok(()) = self.targets.announcer.changed(), if !self.removed_vips.is_empty() => {
                    self.release_removed_vips().await;
                    continue;
                }
                () = timer.until(wake_at) => match self.poll_trigger(retry_at).await {
                    Some(cause) => cause,
                    None => continue,
                },
            };
            retry_at = self.reload(cause).await;
        }
    }

    /// Checks whether the file has changed or a retry is due.
    async fn poll_trigger(&mut self, retry_at: Option<Instant>) -> Option<Trigger> {
        let has_changed = self.poll_file().await;
        if has_changed {
            return Some(Trigger::File);
        }
        if is_retry_due(now(), self.file.as_ref(), retry_at) { Some(Trigger::Retry) } else { None }
    }

    /// Reads the file, and returns whether it has new, settled content. That content then counts as loaded.
    async fn poll_file(&mut self) -> bool {
        let Some(mut file) = self.file.take() else { return false };
        // A hung network file system must not block a runtime worker.
        let task = tokio::task::spawn_blocking(move || {
            let has_changed = file.poll_change();
            (file, has_changed)
        });
        let Ok((file, has_changed)) = task.await else { return false };
        self.file = Some(file);
        has_changed
    }

    /// Reloads the configuration. Returns the retry time if it was rejected.
    async fn reload(&mut self, cause: Trigger) -> Option<Instant> {
        self.load_and_apply(cause).await;
        let is_rejected = self.targets.status.get().rejected.is_some();
        if is_rejected { Some(now() + RETRY_INTERVAL) } else { None }
    }

    /// Loads the configuration on a blocking thread, and applies or rejects it.
    async fn load_and_apply(&mut self, cause: Trigger) {
        let provider_data = self.reported.get_and_update();
        let runtime_inputs = provider_data.learned.clone();
        let loader = self.loader.clone();
        let mut file = self.file.take();
        let task = tokio::task::spawn_blocking(move || {
            // SIGHUP does not wait for the poll, which must not reload the same content again. Record the content
            // before loading it, so that a concurrent write is detected as a change.
            if cause == Trigger::Sighup
                && let Some(file) = &mut file
            {
                file.mark_loaded();
            }
            (file, loader.load(&runtime_inputs))
        });
        let Ok((file, result)) = task.await else {
            return self.reject(cause, vec!["the configuration reader failed; please report this bug".to_owned()]);
        };
        self.file = file;

        match result {
            Ok(checked) if checked.config.is_complete(&provider_data.learned) => {
                self.apply(cause, checked, &provider_data).await
            }
            // Data is missing, and none of the running providers will supply it.
            Ok(checked) if !checked.config.has_same_providers(&self.running) => {
                self.reject(cause, vec![PROVIDERS_CHANGED.to_owned()])
            }
            // Provider data is incomplete, so keep the running configuration.
            Ok(_) => {}
            Err(ConfigErrors(errors)) => {
                let errors = errors.iter().map(ToString::to_string);
                self.report_errors(cause, provider_data.errors(), errors.collect());
            }
        }
    }
}

/// When to check the file and the retry next. With a file, a retry waits for the regular poll, because an earlier read
/// would make a half-written file look settled.
fn next_poll(now: Instant, file: Option<&WatchedFile>, retry_at: Option<Instant>) -> Option<Instant> {
    if file.is_some() { Some(now + POLL_INTERVAL) } else { retry_at }
}

/// Whether a rejected configuration is to be loaded again. A retry must not read a half-written file.
fn is_retry_due(now: Instant, file: Option<&WatchedFile>, retry_at: Option<Instant>) -> bool {
    let is_being_written = file.is_some_and(WatchedFile::is_being_written);
    retry_at.is_some_and(|at| at <= now) && !is_being_written
}

#[cfg(test)]
mod tests;
