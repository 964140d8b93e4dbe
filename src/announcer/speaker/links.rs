//! Watches the host's interfaces, and tells the speaker which addresses may be next hops.

use std::time::Duration;

use tokio::time::sleep;

use crate::base::clock::now;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::time::LogThrottle;
use crate::host::net::{LinkWatch, Links};
use crate::protocols::bgp::HostAddresses;

/// The pause after the kernel did not list the links.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the link watch, retrying until it succeeds, and publishes the host's addresses for the speaker.
pub(crate) async fn watch_links(tasks: &mut Tasks) -> (publish::Receiver<Links>, publish::Receiver<HostAddresses>) {
    let (watch, links_rx) = open_link_watch().await;
    tasks.spawn("link watch", watch.run());

    let mut links = links_rx.clone();
    let (sender, addresses) = publish::channel(host_addresses(&links.get_and_update()));
    tasks.spawn("address watch", async move {
        while links.changed().await.is_ok() {
            let current = host_addresses(&links.get_and_update());
            sender.set(current);
        }
    });
    (links_rx, addresses)
}

/// Retries until the kernel lists the links.
async fn open_link_watch() -> (LinkWatch, publish::Receiver<Links>) {
    let mut log_throttle = LogThrottle::default();
    loop {
        let error = match LinkWatch::new().await {
            Ok(opened) => return opened,
            Err(error) => error,
        };
        if log_throttle.should_log(now(), &error.to_string()) {
            tracing::warn!(
                reason = %error,
                event = "link_watch_failed",
                "failed to list network interfaces; retrying every second"
            );
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// The addresses that may be next hops. `links` does not list this node's VIPs. In IPVS mode, kube-proxy binds every
/// Service address to one interface, which is left out so that a new Service does not make each peer reselect its next
/// hops.
fn host_addresses(links: &Links) -> HostAddresses {
    let eligible = links.values().filter(|link| !link.is_for_ipvs());
    eligible.map(|link| (link.name.clone(), link.addresses())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::net::Link;

    #[test]
    fn the_service_addresses_of_ipvs_are_no_host_addresses() {
        let own = "10.0.0.1/24".parse().unwrap();
        let ipvs = Link::new("kube-ipvs0", false, &["10.96.0.1/32".parse().unwrap()]);
        let links = [(1, Link::new("eth0", true, &[own])), (2, ipvs)].into();
        assert_eq!(host_addresses(&links), [("eth0".to_owned(), vec![own])].into());
    }
}
