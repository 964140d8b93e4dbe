//! Restricts traffic for Service addresses to the Services' ports (`--onlyAllowTrafficServicePorts`).

mod ports;
pub(crate) mod unbound;

use self::ports::OpenPorts;
use crate::base::findings::Findings;
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::controller::reconcile::{DesiredServices, Reconciled};
use crate::host::net::{Keeper, Link, Links, Ruleset};

/// Keeps the nftables port filter in sync with the Services.
pub(crate) async fn run(
    mut desired: publish::Receiver<DesiredServices>,
    mut reconciled: publish::Receiver<Reconciled>,
    mut announcer: publish::Receiver<AnnouncerState>,
    findings: publish::Sender<Findings>,
) {
    let mut ports = OpenPorts::default();
    let filter = Keeper::start(&findings);
    loop {
        ports.update(&desired.get_and_update(), &announcer.get_and_update().bound_or_retained());
        let has_egress = uses_egress(&reconciled.get());
        let allowed = ports.allowed().clone();
        if allowed.is_empty() {
            filter.set(None);
        } else {
            // Replies to egress connections do not arrive on a Service's port, so they need a rule of their own.
            filter.set(Some(Ruleset::PortFilter { allowed, accepts_replies: has_egress }));
        }
        tokio::select! {
            changed = desired.changed() => if changed.is_err() { return },
            Ok(_) = reconciled.wait_for(|current| uses_egress(current) != has_egress) => {}
            changed = announcer.changed() => if changed.is_err() { return },
        }
    }
}

/// Runs `filter` once the node uses IPVS, for which kube-proxy binds the addresses that vipcast does not.
pub(crate) async fn with_ipvs(mut links: publish::Receiver<Links>, filter: impl Future<Output = ()>) {
    if links.wait_for(|links| links.values().any(Link::is_for_ipvs)).await.is_ok() {
        filter.await;
    }
}

fn uses_egress(reconciled: &Reconciled) -> bool {
    !reconciled.needs.egress.is_empty()
}
