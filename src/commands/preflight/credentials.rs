//! Preflight check of the credentials for the Kubernetes API.

use std::time::Duration;

use super::Check;
use super::host::is_root;
use crate::integrations::kube::{Validity, validity};
use crate::settings::Config;

/// A certificate that expires within this time causes a warning.
const EXPIRY_WARNING: Duration = Duration::from_secs(30 * SECONDS_PER_DAY);
const SECONDS_PER_HOUR: u64 = 3600;
const SECONDS_PER_DAY: u64 = 24 * SECONDS_PER_HOUR;
const RENEW_COMMAND: &str = "kubeadm certs renew admin.conf";

/// Checks the kubeconfig and the validity period of its client certificate.
pub(super) fn run_check(config: &Config) -> Check {
    let name = "credentials";
    let subject = format!("the client certificate of {}", config.kubeconfig.display());
    match validity(&config.kubeconfig) {
        // A kubeconfig is usually readable only by root, so the daemon may succeed where this user fails.
        Err(error) if !is_root() => Check::unknown(name, format!("failed to {error}")),
        Err(error) => Check::warning(name, format!("failed to {error}")).remedy(
            "vipcast will wait for credentials, because a static pod can start before kubeadm has written them",
        ),
        Ok(None) => Check::pass(name, "found, without a client certificate"),
        Ok(Some(Validity::Over { ago })) => Check::fail(name, format!("{subject} expired {} ago", format_days(ago)))
            .remedy("renew the certificate")
            .command(RENEW_COMMAND),
        Ok(Some(Validity::NotYet { until })) => {
            Check::fail(name, format!("{subject} becomes valid in {}", format_days(until)))
                .remedy("correct this host's clock")
        }
        Ok(Some(Validity::For { left })) if left < EXPIRY_WARNING => {
            Check::warning(name, format!("{subject} expires in {}", format_days(left)))
                .remedy("renew the certificate; vipcast reloads it automatically")
                .command(RENEW_COMMAND)
        }
        Ok(Some(Validity::For { left })) => Check::pass(name, format!("{subject} is valid for {}", format_days(left))),
    }
}

fn format_days(time: Duration) -> String {
    match time.as_secs() / SECONDS_PER_DAY {
        0 => format!("{} hours", time.as_secs() / SECONDS_PER_HOUR),
        1 => "1 day".to_owned(),
        days => format!("{days} days"),
    }
}
