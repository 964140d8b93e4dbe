//! Reports the result of a reload in the log and in the status. A retry repeats no message.

use std::fmt;

use super::apply::vips_not_in;
use super::status::{Rejection, ReloadStatus};
use super::{Reloader, Trigger};
use crate::daemon::endpoint::Endpoints;
use vipcast_base::message::Message;
use vipcast_base::vip::Vip;
use vipcast_protocols::bgp::Changes;
use vipcast_runtime::clock::now;
use vipcast_settings::{Config, Diagnostic};

impl Reloader {
    /// Reports new errors and keeps the running configuration.
    pub(super) fn reject(&self, cause: Trigger, errors: Vec<String>) {
        self.report_errors(cause, Vec::new(), errors);
    }

    /// Reports the errors of the providers and those in the settings, if they are new.
    pub(super) fn report_errors(&self, cause: Trigger, provider_errors: Vec<Message>, setting_errors: Vec<String>) {
        let errors: Vec<String> = provider_errors.iter().map(Message::to_string).chain(setting_errors).collect();
        let mut status = self.status();
        let is_repeated = status.rejected.as_ref().is_some_and(|rejection| rejection.errors == errors);
        if is_repeated {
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

        let first_error = errors.first().cloned().unwrap_or_default();
        let more = match errors.len() {
            0 | 1 => String::new(),
            count => format!(" (and {} more)", count - 1),
        };
        status.record_event(format!("reload failed: {first_error}{more}"));
        status.rejected = Some(Rejection { since: now(), errors, provider_errors });
        self.targets.status.set(status);
    }

    /// Logs and publishes what a reload has changed. A rejection ends only when the providers work again too.
    pub(super) fn report_applied(
        &self,
        cause: Trigger,
        differences: &[String],
        needs_restart: Vec<String>,
        provider_errors: &[Message],
    ) {
        let mut status = self.status();
        let has_recovered = provider_errors.is_empty() && status.rejected.is_some();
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
        // Every later reload finds the same options again, so only a different list is reported.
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

    /// Publishes the warnings, and logs those that the previous configuration did not have.
    pub(super) fn log_new_warnings(&self, cause: Trigger, warnings: Vec<Diagnostic>) {
        let status = self.status();
        // The initial warnings were logged at startup.
        if cause != Trigger::Start {
            for Diagnostic { subject, text } in warnings.iter().filter(|warning| !status.warnings.contains(warning)) {
                tracing::warn!(option = subject, event = "reload_warning", "{text}");
            }
        }
        self.targets.status.set(ReloadStatus { warnings, ..status });
    }

    pub(super) fn report_kept_endpoints(&self, kept_endpoints: Endpoints) {
        self.targets.status.set(ReloadStatus { kept_endpoints, ..self.status() });
    }

    /// A copy of the published status. Only this task changes it.
    fn status(&self) -> ReloadStatus {
        ReloadStatus::clone(&self.targets.status.get())
    }
}

/// Describes each change. Empty if nothing changed.
pub(super) fn describe_changes(before: &Config, after: &Config, changes: &Changes) -> Vec<String> {
    let mut descriptions = Vec::new();

    let added = vips_not_in(&after.vips, &before.vips);
    descriptions.extend(describe_change("added the VIP", added.map(Vip::address)));
    let removed = vips_not_in(&before.vips, &after.vips);
    descriptions.extend(describe_change("removed the VIP", removed.map(Vip::address)));
    if before.vip_attributes != after.vip_attributes {
        descriptions.push("VIP route attributes".to_owned());
    }

    descriptions.extend(describe_change("added the peer", &changes.added));
    descriptions.extend(describe_change("removed the peer", &changes.removed));
    descriptions.extend(describe_change("reset the session with", &changes.restarted));
    descriptions.extend(describe_change("updated the session with", &changes.adjusted));

    if before.log.level != after.log.level {
        descriptions.push(format!("log level {:?}", after.log.level).to_lowercase());
    }
    descriptions
}

/// Lists the items that a change affects. `None` if there are none.
fn describe_change<T: fmt::Display>(change: &str, items: impl IntoIterator<Item = T>) -> Option<String> {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() {
        return None;
    }
    Some(format!("{change} {}", items.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_protocols::bgp::{PeerHost, PeerKey};

    fn key(last: u8) -> PeerKey {
        PeerKey { host: PeerHost::Address([10, 0, 0, last].into()), port: 179 }
    }

    #[test]
    fn each_kind_of_change_has_one_description() {
        assert_eq!(describe_change("added the peer", std::iter::empty::<PeerKey>()), None);
        let keys = [key(1), key(2)].map(|key| key.to_string());
        let expected = "added the peer 10.0.0.1:179, 10.0.0.2:179";
        assert_eq!(describe_change("added the peer", keys).as_deref(), Some(expected));
    }
}
