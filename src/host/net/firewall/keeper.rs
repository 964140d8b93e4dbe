//! Keeps one nftables table in its desired state. A failed update is retried, and is a finding until it succeeds.

use std::io;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{Firewall, Ruleset};
use vipcast_base::findings::{Code, Finding, Findings, Kind, Severity};
use vipcast_runtime::publish;
use vipcast_runtime::publisher::Publisher;

const NFTABLES_FAILED: Code = Code::new("nftables_failed");

/// The delay doubles with each failure, because a missing capability or module lasts.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The handle of one table. Dropping it removes the table.
#[derive(Debug)]
pub struct Keeper(publish::Sender<Option<Ruleset>>);

impl Keeper {
    /// Starts without a table. Must be called inside a tokio runtime.
    pub fn start(findings: &publish::Sender<Findings>) -> Self {
        let (sender, desired) = publish::channel(None);
        let mut table = Table::default();
        tokio::spawn(keep(desired, Publisher::new(findings), move |rules| table.apply(rules)));
        Self(sender)
    }

    /// Requests these contents, or no table. An edited copy of the last ones costs only as much as has changed.
    pub fn set(&self, rules: Option<Ruleset>) {
        self.0.set(rules);
    }
}

/// Calls `apply` after each change until it succeeds. A commit can be slow, so it runs on a blocking thread.
async fn keep(
    mut desired: publish::Receiver<Option<Ruleset>>,
    findings: Publisher,
    mut apply: impl FnMut(Option<&Ruleset>) -> io::Result<()> + Send + 'static,
) {
    let mut failures = Failures::new(findings);
    loop {
        let retry_delay = failures.retry_delay;
        tokio::select! {
            changed = desired.changed() => if changed.is_err() { return },
            () = sleep(retry_delay.unwrap_or_default()), if retry_delay.is_some() => {}
        }
        let rules = Option::clone(&desired.get_and_update());
        let task = spawn_blocking(move || (apply(rules.as_ref()), rules, apply));
        // The task is cancelled only when the process exits.
        let Ok((result, rules, returned)) = task.await else { return };
        apply = returned;
        failures.record(rules.as_ref(), result);
    }
}

/// Reports the failed updates of one table, and paces their retries.
pub(super) struct Failures {
    findings: Publisher,
    /// `None` unless the last update has failed.
    pub(super) retry_delay: Option<Duration>,
}

impl Failures {
    pub(super) const fn new(findings: Publisher) -> Self {
        Self { findings, retry_delay: None }
    }

    pub(super) fn record(&mut self, rules: Option<&Ruleset>, result: io::Result<()>) {
        let (Err(error), Some(rules)) = (result, rules) else {
            self.findings.set(Findings::new());
            self.retry_delay = None;
            return;
        };
        let finding = diagnose(rules, &error);
        if self.retry_delay.is_none() {
            log_failure(rules, &error, &finding);
        }
        self.findings.set([finding].into());
        self.retry_delay = Some(self.retry_delay.map_or(FIRST_RETRY_DELAY, |delay| MAX_RETRY_DELAY.min(delay * 2)));
    }
}

/// The table in the kernel.
#[derive(Default)]
pub(super) struct Table {
    firewall: Option<Firewall>,
    /// `None` after a failure, so that the next attempt replaces the whole table.
    installed: Option<Ruleset>,
}

impl Table {
    /// Blocks. After an error, the previous rules stay in force.
    pub(super) fn apply(&mut self, rules: Option<&Ruleset>) -> io::Result<()> {
        let installed = self.installed.take();
        let Some(rules) = rules else {
            self.firewall = None;
            return Ok(());
        };
        let firewall = self.firewall.take().map_or_else(Firewall::new, Ok)?;
        let firewall = self.firewall.insert(firewall);
        match installed.and_then(|installed| rules.edit(&firewall.name, &installed)) {
            Some(batch) => firewall.commit(batch)?,
            None => firewall.replace(|batch| rules.add_to(batch))?,
        }
        self.installed = Some(rules.clone());
        Ok(())
    }
}

fn diagnose(rules: &Ruleset, error: &io::Error) -> Finding {
    let (severity, object, impact) = match rules {
        Ruleset::TunnelGuard { .. } => (
            Severity::Warning,
            Kind::Other.named("tunnel guard"),
            "this node's pods may send into the tunnel for open connections",
        ),
        Ruleset::PortFilter { severity, .. } => (
            *severity,
            Kind::Other.named("port filter"),
            "the node's other ports may be open at Service addresses, and new Service ports closed",
        ),
        Ruleset::LoopGuard { .. } => (
            Severity::Warning,
            Kind::Other.named("loop guard"),
            "packets for unused ports of Service addresses may loop via the router",
        ),
        Ruleset::Ping(_) => (Severity::Warning, Kind::Setting.named("--servicesAnswerPing"), "pings may go unanswered"),
        Ruleset::Redirect { from, .. } => (
            Severity::Error,
            Kind::Other.named(format!("redirect of port {from}")),
            "connections to the VIP bypass the load balancer",
        ),
        Ruleset::OriginalPort { from, .. } => (
            Severity::Warning,
            Kind::Other.named(format!("load balancer on port {from}")),
            "a host firewall sees its connections on another port",
        ),
    };
    let cause = format!("failed to update nftables, so {impact}: {error}");
    Finding::new(severity, NFTABLES_FAILED, object, cause, remedy(rules, error))
}

fn remedy(rules: &Ruleset, error: &io::Error) -> String {
    let modules = match rules {
        Ruleset::TunnelGuard { .. } | Ruleset::LoopGuard { .. } => "nf_tables",
        Ruleset::PortFilter { .. } => "nf_tables and nft_ct",
        Ruleset::Ping(_) | Ruleset::Redirect { .. } => "nf_tables, nft_nat and nft_chain_nat",
        // A user namespace may not rewrite packets, even with the capability.
        Ruleset::OriginalPort { from, .. } => {
            return format!(
                "if it blocks them, add the input rule \"meta l4proto tcp ct original proto-dst {from} accept\""
            );
        }
    };
    match error.raw_os_error() {
        // Without the capability, the send buffer stays too small for a large table.
        Some(libc::EPERM | libc::EMSGSIZE) => "grant CAP_NET_ADMIN".to_owned(),
        Some(libc::EACCES) => "allow netfilter sockets in the SELinux or AppArmor policy".to_owned(),
        Some(libc::ENOMEM | libc::EMFILE | libc::ENFILE) => {
            "raise vipcast's limits on memory and open files".to_owned()
        }
        _ => format!("use Linux 5.12 or later with {modules}"),
    }
}

fn log_failure(rules: &Ruleset, error: &io::Error, finding: &Finding) {
    match rules {
        Ruleset::PortFilter { severity: Severity::Error, .. } => {
            tracing::error!(reason = %error, event = "service_firewall_failed", "{finding}");
        }
        Ruleset::PortFilter { .. } | Ruleset::TunnelGuard { .. } | Ruleset::LoopGuard { .. } | Ruleset::Ping(_) => {
            tracing::warn!(reason = %error, event = "service_firewall_failed", "{finding}");
        }
        Ruleset::Redirect { .. } => tracing::error!(reason = %error, event = "balancer_redirect_failed", "{finding}"),
        Ruleset::OriginalPort { from: port, .. } => {
            tracing::warn!(port, reason = %error, event = "balancer_firewall_rule_needed", "{finding}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::keyed::Set;
    use vipcast_runtime::captured_log::CapturedLog;

    #[tokio::test]
    async fn a_failure_is_a_finding_until_a_retry_succeeds() {
        let (list, mut findings) = publish::channel(Findings::new());
        let (rules, desired) = publish::channel(None);
        let mut errors = [libc::EPERM, libc::ENOENT].into_iter().map(io::Error::from_raw_os_error);
        tokio::spawn(keep(desired, Publisher::new(&list), move |_| errors.next().map_or(Ok(()), Err)));
        rules.set(Some(Ruleset::Redirect { addresses: Set::new(), from: 6443, to: 40000 }));

        let modules = "use Linux 5.12 or later with nf_tables, nft_nat and nft_chain_nat";
        for expected in [vec!["grant CAP_NET_ADMIN"], vec![modules], vec![]] {
            tokio::time::timeout(MAX_RETRY_DELAY, findings.changed()).await.unwrap().unwrap();
            let remedies: Vec<String> = findings.get().iter().map(|finding| finding.remedy.clone()).collect();
            assert_eq!(remedies, expected);
        }
    }

    #[test]
    fn a_failure_is_an_error_only_if_connections_depend_on_the_table() {
        use Severity::{Error, Warning};
        let filter = |severity| Ruleset::PortFilter { allowed: Set::new(), severity };
        for (rules, severity, event) in [
            (filter(Error), Error, "service_firewall_failed"),
            (filter(Warning), Warning, "service_firewall_failed"),
            (Ruleset::TunnelGuard { nodes: [].into(), port: 7481 }, Warning, "service_firewall_failed"),
            (Ruleset::Redirect { addresses: Set::new(), from: 1, to: 2 }, Error, "balancer_redirect_failed"),
            (Ruleset::OriginalPort { from: 1, to: 2 }, Warning, "balancer_firewall_rule_needed"),
        ] {
            let log = CapturedLog::start();
            let list = publish::Sender::new(Findings::new());
            let mut failures = Failures::new(Publisher::new(&list));
            let delays = [(); 7].map(|()| {
                failures.record(Some(&rules), Err(io::Error::from_raw_os_error(libc::EPERM)));
                failures.retry_delay.unwrap().as_secs()
            });
            assert_eq!(delays, [1, 2, 4, 8, 16, 30, 30]);
            assert_eq!(Vec::from_iter(list.get().iter().map(|finding| finding.severity)), [severity], "{rules:?}");
            assert_eq!(log.values(event, "level"), [if severity == Error { "ERROR" } else { "WARN" }], "{rules:?}");
        }
    }
}
