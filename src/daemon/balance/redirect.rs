//! The nftables rules for a load balancer on the control-plane VIPs.
//!
//! The local API server usually holds the load balancer's port on all addresses. So the load balancer listens on an
//! ephemeral *internal* port, and connections to a VIP are redirected to it while this node has that VIP bound.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::base::clock::now;
use crate::base::keyed::Set;
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::time::LogThrottle;
use crate::base::vip::Vip;
use crate::host::net::Firewall;
use crate::integrations::kube::Vips;

/// Delay before retrying a failed nftables update.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the redirect rules in sync with the VIPs that are bound on this node.
pub(super) async fn sync_redirects(
    port: u16,
    internal_port: u16,
    mut vips: Vips,
    mut announcer: publish::Receiver<AnnouncerState>,
) {
    // The nftables table, which the first change creates.
    let mut firewall = None;
    let mut bound_vips = BoundVips::default();
    // The VIPs that the installed rules cover.
    let mut redirected_vips = Set::new();
    let mut log_throttle = LogThrottle::default();
    loop {
        let bound = bound_vips.update(vips.get_and_update(), &announcer.get_and_update().bound_or_retained());
        let mut needs_retry = false;
        if bound != redirected_vips {
            let addresses: BTreeSet<IpAddr> = bound.iter().copied().collect();
            let (table, result) =
                Firewall::change(firewall, move |table| table.redirect(&addresses, port, internal_port)).await;
            firewall = table;
            match result {
                Ok(()) => redirected_vips = bound,
                Err(error) => {
                    needs_retry = true;
                    log_redirect_failure(&mut log_throttle, &error);
                }
            }
        }

        tokio::select! {
            changed = announcer.changed() => if changed.is_err() { return },
            changed = vips.changed() => if changed.is_err() { return },
            () = sleep(RETRY_INTERVAL), if needs_retry => {}
        }
    }
}

fn log_redirect_failure(throttle: &mut LogThrottle, error: &impl Display) {
    let should_log = throttle.should_log(now(), &error.to_string());
    if !should_log {
        return;
    }
    tracing::error!(
        reason = %error,
        event = "balancer_redirect_failed",
        "failed to redirect VIP traffic to the load balancer (requires CAP_NET_ADMIN and Linux 5.12); retrying"
    );
}

/// Makes a host firewall's rules for `port` apply to the redirected connections, until the returned table is dropped.
pub(super) async fn filter_by_original_port(port: u16, internal_port: u16) -> Option<Firewall> {
    let (table, result) = Firewall::change(None, move |table| table.filter_by_original_port(port, internal_port)).await;
    if let Err(error) = result {
        tracing::warn!(
            port,
            reason = %error,
            event = "balancer_firewall_rule_needed",
            "failed to install nftables rules, so a host firewall sees load balancer connections on port \
             {internal_port}; if it blocks them, add the input rule \
             \"meta l4proto tcp ct original proto-dst {port} accept\""
        );
    }
    table
}

/// Tracks which VIPs of the control plane are bound, without visiting the addresses that have not changed.
#[derive(Default)]
struct BoundVips {
    /// The VIPs of the control plane.
    configured: Arc<Vec<IpAddr>>,
    /// The same addresses as `configured`.
    configured_set: BTreeSet<IpAddr>,
    /// All bound addresses at the last update, including those of Services.
    last_bound: Set<Vip>,
    /// The configured addresses that are bound.
    bound: Set<IpAddr>,
}

impl BoundVips {
    /// Returns those of the `configured` VIPs that are in `all_bound`.
    fn update(&mut self, configured: Arc<Vec<IpAddr>>, all_bound: &Set<Vip>) -> Set<IpAddr> {
        // After a reload, start over so that every bound address is checked against the new list.
        if !Arc::ptr_eq(&configured, &self.configured) {
            *self = Self { configured_set: configured.iter().copied().collect(), configured, ..Self::default() };
        }
        for vip in all_bound.changed_keys(&self.last_bound) {
            if self.configured_set.contains(&vip.address()) {
                self.bound.put(vip.address(), all_bound.contains(vip));
            }
        }
        self.last_bound = all_bound.clone();
        self.bound.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bound_vips_of_the_control_plane_are_redirected() {
        let [first, second, service] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
        let configured = Arc::new(vec![first, second]);
        let mut tracker = BoundVips::default();
        let mut bound = Set::from([Vip::new(first), Vip::new(service)]);
        assert_eq!(tracker.update(configured.clone(), &bound), [first].into());
        bound.insert(Vip::new(second));
        bound.remove(&Vip::new(first));
        assert_eq!(tracker.update(configured, &bound), [second].into());
        assert_eq!(tracker.update(Arc::new(vec![first, service]), &bound), [service].into());
    }
}
