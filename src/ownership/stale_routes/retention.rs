//! Tells the announcer how long an address stays bound after its route has ended.

use std::collections::BTreeMap;

use ipnetwork::IpNetwork;
use tokio::time::sleep;

use super::sync::{Reachability, RouterSync};
use crate::base::clock::now;
use crate::base::publish::{Receiver, Sender};
use crate::base::vip::{Condition, Facts, RetentionPolicy};
use crate::host::net::{Link, Links};
use crate::ownership::liveness::Evidence;
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::Config;

/// The node's state from which the policy is derived.
pub(crate) struct Subscriptions {
    pub(crate) for_control_plane: Receiver<Condition>,
    pub(crate) for_services: Receiver<Condition>,
    pub(crate) peers: Receiver<BTreeMap<PeerKey, PeerStatus>>,
    pub(crate) links: Receiver<Links>,
    pub(crate) evidence: Receiver<Evidence>,
}

/// Whether addresses are ever retained. With ARP, a bound address attracts traffic by itself.
pub(crate) const fn is_enabled(config: &Config) -> bool {
    config.bgp.is_on && config.arp.is_none()
}

/// Keeps [`Facts::retention`] up to date.
pub(crate) fn watch(config: &Config, mut inputs: Subscriptions, facts: Sender<Facts>) {
    if !is_enabled(config) {
        return;
    }

    let mut sync = RouterSync::new(now(), config.bgp.hold_time);
    let mut policy = RetentionPolicy { subnets: subnets(&inputs.links.get_and_update()), ..RetentionPolicy::default() };
    tokio::spawn(async move {
        loop {
            let now = now();
            sync.update(now, &inputs.peers.get_and_update(), Reachability::of(&inputs.evidence.get_and_update()));
            policy.control_plane = sync.retention(now, inputs.for_control_plane.get_and_update().health);
            policy.services = sync.retention(now, inputs.for_services.get_and_update().health);
            if facts.get().retention != policy {
                facts.update(|facts| facts.retention = policy.clone());
            }

            // This timer needs no descriptor. It stops during a suspend, but the address's lifetime is the limit then.
            let delay = sync.deadline(now).map(|deadline| deadline.saturating_since(now));
            tokio::select! {
                Ok(()) = inputs.peers.changed() => {}
                Ok(()) = inputs.evidence.changed() => {}
                Ok(()) = inputs.for_control_plane.changed() => {}
                Ok(()) = inputs.for_services.changed() => {}
                Ok(()) = inputs.links.changed() => policy.subnets = subnets(&inputs.links.get_and_update()),
                () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
                else => return,
            }
        }
    });
}

fn subnets(links: &Links) -> Vec<IpNetwork> {
    links.values().flat_map(Link::subnet_addresses).collect()
}
