//! Keeps what is not for a port of a Service away from its addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::announce::State;
use crate::clock::{now, sleep_until};
use crate::net::{Allowed, Firewall};
use crate::services::{Asked, Port};
use crate::vip::Vip;

/// When what failed is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Follows what Services have, for as long as the process runs.
pub(crate) async fn guard(mut asked: watch::Receiver<Arc<Asked>>, mut served: watch::Receiver<State>) {
    let (mut firewall, mut allowed, mut is_said) = (None, BTreeSet::new(), false);
    loop {
        let wanted = wanted(&asked.borrow_and_update(), &served.borrow_and_update().bound, &allowed);
        let mut again = false;
        if wanted != allowed {
            let result;
            let allowed_now = wanted.clone();
            (firewall, result) = Firewall::change(firewall, move |table| table.allow(&allowed_now)).await;
            match result {
                Ok(()) => (allowed, is_said) = (wanted, false),
                Err(error) => {
                    if !is_said {
                        tracing::error!(
                            reason = %error,
                            event = "service_firewall_failed",
                            "failed to close the other ports of Services' addresses (onlyAllowTrafficServicePorts); it takes \
                             CAP_NET_ADMIN and Linux 5.12; trying again"
                        );
                    }
                    (again, is_said) = (true, true);
                }
            }
        }
        tokio::select! {
            more = asked.changed() => if more.is_err() { return },
            more = served.changed() => if more.is_err() { return },
            () = sleep_until(now() + RETRY_INTERVAL), if again => {}
        }
    }
}

/// The ports of Services that are served here; and of an address that goes the former ones, for as long as it is bound.
fn wanted(asked: &Asked, bound: &BTreeSet<Vip>, before: &BTreeSet<Allowed>) -> BTreeSet<Allowed> {
    let mut wanted = BTreeSet::new();
    // One that asks for no such thing opens the address for all that share it.
    let open = asked.verdicts.iter().filter(|verdict| verdict.wanted.is_open).flat_map(|verdict| &verdict.served);
    let open: BTreeSet<IpAddr> = open.copied().collect();
    for verdict in &asked.verdicts {
        for address in verdict.served.iter().copied().filter(|address| !open.contains(address)) {
            let port = |port: &Port| Allowed { address, protocol: port.number(), port: port.port };
            wanted.extend(verdict.wanted.ports.iter().map(port));
        }
    }
    let served: BTreeSet<IpAddr> = wanted.iter().map(|one| one.address).chain(open).collect();
    let goes = |one: &&Allowed| !served.contains(&one.address) && bound.contains(&Vip::new(one.address));
    wanted.extend(before.iter().filter(goes));
    wanted
}
