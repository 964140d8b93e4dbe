//! Restricts traffic for Service addresses to the Services' ports (`--onlyAllowTrafficServicePorts`).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt as _;
use tokio::sync::watch;

use crate::base::clock::{now, sleep_until};
use crate::base::observed::AnnouncerState;
use crate::base::vip::Vip;
use crate::controller::reconciled::Reconciled;
use crate::controller::{DesiredServices, Port};
use crate::host::net::{Allowed, Firewall};

/// Delay before retrying a failed nftables update.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the nftables port filter in sync with the Services.
pub(super) async fn guard(
    mut desired: watch::Receiver<Arc<DesiredServices>>,
    mut reconciled: watch::Receiver<Arc<Reconciled>>,
    mut served: watch::Receiver<AnnouncerState>,
) {
    let mut firewall = None;
    let mut allowed = BTreeSet::new();
    let mut accepts_replies = false;
    let mut is_reported = false;
    loop {
        let current = desired.borrow_and_update().clone();
        let wanted = allowed_ports(&current, &served.borrow_and_update().bound, &allowed);
        let lacks_egress = reconciled.borrow().needs.egress.is_empty();
        let has_egress = !wanted.is_empty() && !lacks_egress;

        let mut needs_retry = false;
        if wanted != allowed || has_egress != accepts_replies {
            let ports = wanted.clone();
            let result;
            (firewall, result) = Firewall::change(firewall, move |table| table.filter_ports(&ports, has_egress)).await;
            match result {
                Ok(()) => {
                    allowed = wanted;
                    accepts_replies = has_egress;
                    is_reported = false;
                }
                Err(error) => {
                    if !is_reported {
                        tracing::error!(
                            reason = %error,
                            event = "service_firewall_failed",
                            "failed to apply --onlyAllowTrafficServicePorts (requires CAP_NET_ADMIN and Linux 5.12); retrying"
                        );
                    }
                    needs_retry = true;
                    is_reported = true;
                }
            }
        }
        tokio::select! {
            more = desired.changed() => if more.is_err() { return },
            Ok(()) = reconciled.wait_for(|all| all.needs.egress.is_empty() != lacks_egress).map_ok(drop) => {}
            more = served.changed() => if more.is_err() { return },
            () = sleep_until(now() + RETRY_INTERVAL), if needs_retry => {}
        }
    }
}

/// The ports of the Services on this node. An address that is being removed keeps its previous ports until it is
/// unbound.
fn allowed_ports(desired: &DesiredServices, bound: &BTreeSet<Vip>, before: &BTreeSet<Allowed>) -> BTreeSet<Allowed> {
    let mut wanted = BTreeSet::new();
    // A Service that opts out disables the filter for every Service that shares its address.
    let open = desired.verdicts.iter().filter(|verdict| verdict.wanted.is_open).flat_map(|verdict| &verdict.served);
    let open: BTreeSet<IpAddr> = open.copied().collect();
    for verdict in &desired.verdicts {
        for address in verdict.served.iter().copied().filter(|address| !open.contains(address)) {
            let port = |port: &Port| Allowed { address, protocol: port.number(), port: port.port };
            wanted.extend(verdict.wanted.ports.iter().map(port));
        }
    }

    let served: BTreeSet<IpAddr> = wanted.iter().map(|one| one.address).chain(open).collect();
    let is_still_bound = |one: &&Allowed| !served.contains(&one.address) && bound.contains(&Vip::new(one.address));
    wanted.extend(before.iter().filter(is_still_bound));
    wanted
}
