//! Restricts traffic for Service addresses to the Services' ports (`--onlyAllowTrafficServicePorts`).

mod ports;
pub(super) mod unbound;

use std::collections::BTreeSet;
use std::time::Duration;

use self::ports::OpenPorts;
use crate::base::clock::{now, sleep_until};
use crate::base::keyed::Set;
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::controller::DesiredServices;
use crate::controller::reconciled::Reconciled;
use crate::host::net::{Allowed, Firewall, Link, Links};

/// Delay before retrying a failed nftables update.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the nftables port filter in sync with the Services.
pub(super) async fn run(
    mut desired: publish::Receiver<DesiredServices>,
    mut reconciled: publish::Receiver<Reconciled>,
    mut announcer: publish::Receiver<AnnouncerState>,
) {
    let mut ports = OpenPorts::default();
    let mut filter = PortFilter::default();
    loop {
        ports.update(&desired.get_and_update(), &announcer.get_and_update().bound_or_retained());
        let has_egress = uses_egress(&reconciled.get());
        let allowed = ports.allowed().clone();
        let rules = Rules { accepts_replies: has_egress && !allowed.is_empty(), allowed };

        let mut needs_retry = false;
        if rules != filter.applied {
            filter.apply(rules).await;
            needs_retry = filter.is_failing;
        }
        tokio::select! {
            changed = desired.changed() => if changed.is_err() { return },
            Ok(_) = reconciled.wait_for(|current| uses_egress(current) != has_egress) => {}
            changed = announcer.changed() => if changed.is_err() { return },
            () = sleep_until(now() + RETRY_INTERVAL), if needs_retry => {}
        }
    }
}

/// Runs `filter` once the node uses IPVS, for which kube-proxy binds the addresses that vipcast does not.
pub(super) async fn with_ipvs(mut links: publish::Receiver<Links>, filter: impl Future<Output = ()>) {
    if links.wait_for(|links| links.values().any(Link::is_for_ipvs)).await.is_ok() {
        filter.await;
    }
}

fn uses_egress(reconciled: &Reconciled) -> bool {
    !reconciled.needs.egress.is_empty()
}

/// What the filter accepts.
#[derive(Default, PartialEq)]
struct Rules {
    allowed: Set<Allowed>,
    /// Replies to egress connections do not arrive on a Service's port, so they need a rule of their own.
    accepts_replies: bool,
}

/// The filter in the kernel.
#[derive(Default)]
struct PortFilter {
    /// `None` until it has been opened.
    firewall: Option<Firewall>,
    applied: Rules,
    /// Whether the last update failed. Only the first failure of a series is logged.
    is_failing: bool,
}

impl PortFilter {
    async fn apply(&mut self, rules: Rules) {
        let ports: BTreeSet<Allowed> = rules.allowed.iter().copied().collect();
        let accepts_replies = rules.accepts_replies;
        let (firewall, result) =
            Firewall::change(self.firewall.take(), move |table| table.filter_ports(&ports, accepts_replies)).await;
        self.firewall = firewall;

        match &result {
            Ok(()) => self.applied = rules,
            Err(_) if self.is_failing => {}
            Err(error) => tracing::error!(
                reason = %error,
                event = "service_firewall_failed",
                "failed to apply --onlyAllowTrafficServicePorts (requires CAP_NET_ADMIN and Linux 5.12); retrying"
            ),
        }
        self.is_failing = result.is_err();
    }
}
