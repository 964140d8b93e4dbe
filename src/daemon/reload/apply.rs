//! Applies a valid configuration to the running components.
//!
//! The speaker is updated first, so nothing has changed if it rejects the configuration. A VIP must never be a
//! session's source address: the speaker avoids new VIPs before they are bound, and removed ones until they are
//! unbound.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::endpoint::{Guard, resolved_addresses};
use super::report::describe_changes;
use super::{Reloader, Trigger};
use crate::daemon::endpoint::{Endpoints, kubeconfigs};
use crate::daemon::telemetry;
use vipcast_announcer::backends;
use vipcast_announcer::bgp::speaker;
use vipcast_base::vip::Vip;
use vipcast_host::net;
use vipcast_integrations::provider::Reported;
use vipcast_ownership::claims;
use vipcast_protocols::bgp::{self, SpeakerConfig};
use vipcast_settings::{Checked, Config, Diagnostic};

/// The warning about each changed option that is read only at startup.
const NEEDS_RESTART: (&str, &str) = ("cannot change while vipcast runs", "restart it to apply the new value");

impl Reloader {
    /// Applies a valid configuration. If a provider has errors, it has the last valid `provider_data`.
    pub(super) async fn apply(&mut self, cause: Trigger, checked: Checked, provider_data: &Reported) {
        let Checked { config, mut warnings, .. } = checked;
        let (mut next, needs_restart) = self.running.apply_reload(config);
        let resolved = resolved_addresses(&provider_data.learned);
        let kept_endpoints = self.keep_endpoints(&mut next, &resolved).await;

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
            warnings.push(Diagnostic { subject: option.clone(), text: NEEDS_RESTART.into() });
        }
        self.log_new_warnings(cause, warnings);

        let differences = describe_changes(&self.running, &next, &changes);
        self.switch_to(next);
        self.resolved = resolved;

        let provider_errors = provider_data.errors();
        self.report_kept_endpoints(kept_endpoints);
        self.report_applied(cause, &differences, needs_restart, &provider_errors);
        if !provider_errors.is_empty() {
            self.report_errors(cause, provider_errors, Vec::new());
        }
    }

    /// Puts the cluster's endpoints back into `next`. `resolved` has the current addresses of the VIPs' host names.
    async fn keep_endpoints(&self, next: &mut Config, resolved: &BTreeSet<IpAddr>) -> Endpoints {
        let status = self.targets.status.get();
        let expired = &self.resolved - resolved;
        let guard = Guard { kubeconfigs: kubeconfigs(&self.running), kept: &status.kept_endpoints, expired };
        guard.restore(&self.running, next).await
    }

    /// Makes `next` the running configuration, and passes it to the components other than the speaker.
    fn switch_to(&mut self, next: Config) {
        self.removed_vips.extend(vips_not_in(&self.running.vips, &next.vips));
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
        let added_addresses: BTreeSet<IpAddr> = vips_not_in(&next.vips, &self.running.vips).map(Vip::address).collect();
        if added_addresses.is_empty() {
            return Ok(());
        }
        let host = backends::addresses(&self.running).await?;
        // Only the error matters: the lookup fails if one of the addresses is the node's own.
        host.leftovers(&added_addresses).await?;
        Ok(())
    }

    /// The speaker configuration. Bound VIPs are also excluded as source addresses.
    fn speaker_config(&self, next: &Config) -> SpeakerConfig {
        let mut settings = speaker::settings(next, next.bgp.router_id.unwrap_or(self.router_id));
        let bound: Vec<Vip> = self.targets.announcer.get().bound_or_retained().iter().copied().collect();
        let other_bound: Vec<IpAddr> = vips_not_in(&bound, &next.vips).map(Vip::address).collect();
        for peer in &mut settings.peers {
            peer.avoid_source.extend(&other_bound);
        }
        settings
    }

    /// Allows removed VIPs as source addresses once they are unbound. Keeps the current passwords, because password
    /// files may be newer than the configuration.
    pub(super) async fn release_removed_vips(&mut self) {
        let announcer = self.targets.announcer.get_and_update();
        // One VIP that is still bound is enough to keep waiting, so the others are checked later.
        let bound = announcer.bound_or_retained();
        while self.removed_vips.first().is_some_and(|vip| !bound.contains(vip)) {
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
}

/// The `vips` that are not in `others`. Both lists may have thousands of entries.
pub(super) fn vips_not_in<'a>(vips: &'a [Vip], others: &[Vip]) -> impl Iterator<Item = Vip> + use<'a> {
    let others: BTreeSet<Vip> = others.iter().copied().collect();
    vips.iter().copied().filter(move |vip| !others.contains(vip))
}
