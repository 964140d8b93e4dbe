//! Keeps packets for an address that is answered for, but not bound, from looping between this node and its router.
//!
//! kube-proxy translates only the ports of Services, and the node forwards all other packets. For an address in one of
//! its subnets they end there. For any other they follow the default route, and the router sends them back.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use crate::base::clock::{now, sleep_until};
use crate::base::keyed::Set;
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::vip::Vip;
use crate::host::net::{Firewall, Link, Links};

/// The least time between two updates, each of which visits all addresses.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps an nftables table in step with the addresses. It exists only while one of them needs it.
pub(in crate::controller) async fn run(
    mut announcer: publish::Receiver<AnnouncerState>,
    mut links: publish::Receiver<Links>,
    control_plane: publish::Receiver<Vec<IpAddr>>,
) {
    let mut firewall = None;
    let mut has_warned = false;
    loop {
        let present = announcer.get_and_update().bound.clone();
        let addresses = outside_subnets(&present, &links.get_and_update(), &control_plane.get());
        if let Err(error) = Firewall::keep_from_uplinks(&mut firewall, addresses).await
            && !has_warned
        {
            has_warned = true;
            tracing::warn!(
                reason = %error,
                event = "service_firewall_failed",
                "packets for unused ports of Service addresses may loop via the router; dropping them requires \
                 Linux 5.12 with nftables"
            );
        }

        sleep_until(now() + UPDATE_INTERVAL).await;
        tokio::select! {
            changed = announcer.changed() => if changed.is_err() { return },
            changed = links.changed() => if changed.is_err() { return },
        }
    }
}

/// The Service addresses that are in none of the node's subnets.
fn outside_subnets(present: &Set<Vip>, links: &Links, control_plane: &[IpAddr]) -> BTreeSet<IpAddr> {
    let subnets: Vec<_> = links.values().flat_map(Link::subnet_addresses).collect();
    let services = present.iter().map(|vip| vip.address()).filter(|address| !control_plane.contains(address));
    services.filter(|address| !subnets.iter().any(|subnet| subnet.contains(*address))).collect()
}
