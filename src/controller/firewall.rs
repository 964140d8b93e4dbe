//! Restricts traffic for Service addresses to the Services' ports (`--onlyAllowTrafficServicePorts`).

mod ports;

use std::collections::BTreeSet;
use std::time::Duration;

use self::ports::OpenPorts;
use crate::base::clock::{now, sleep_until};
use crate::base::keyed::Set;
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::controller::DesiredServices;
use crate::controller::reconciled::Reconciled;
use crate::host::net::{Allowed, Firewall};

/// Delay before retrying a failed nftables update.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the nftables port filter in sync with the Services.
pub(super) async fn guard(
    mut desired: publish::Receiver<DesiredServices>,
    mut reconciled: publish::Receiver<Reconciled>,
    mut announcer: publish::Receiver<AnnouncerState>,
) {
    let mut firewall = None;
    let mut ports = OpenPorts::default();
    let mut applied = Set::new();
    let mut accepts_replies = false;
    let mut is_reported = false;
    loop {
        ports.update(&desired.get_and_update(), &announcer.get_and_update().bound);
        let wanted = ports.allowed().clone();
        // Replies to egress connections do not arrive on a Service's port, so the filter has to accept them too.
        let lacks_egress = reconciled.get().needs.egress.is_empty();
        let needs_replies = !wanted.is_empty() && !lacks_egress;

        let mut needs_retry = false;
        if wanted != applied || needs_replies != accepts_replies {
            let ports: BTreeSet<Allowed> = wanted.iter().copied().collect();
            let result;
            (firewall, result) =
                Firewall::change(firewall, move |table| table.filter_ports(&ports, needs_replies)).await;
            match result {
                Ok(()) => {
                    applied = wanted;
                    accepts_replies = needs_replies;
                    is_reported = false;
                }
                Err(error) => {
                    if !is_reported {
                        tracing::error!(
                            reason = %error,
                            event = "service_firewall_failed",
                            "failed to apply --onlyAllowTrafficServicePorts (requires CAP_NET_ADMIN and Linux 5.12); \
                             retrying"
                        );
                    }
                    needs_retry = true;
                    is_reported = true;
                }
            }
        }
        tokio::select! {
            more = desired.changed() => if more.is_err() { return },
            Ok(_) = reconciled.wait_for(|current| current.needs.egress.is_empty() != lacks_egress) => {}
            more = announcer.changed() => if more.is_err() { return },
            () = sleep_until(now() + RETRY_INTERVAL), if needs_retry => {}
        }
    }
}
