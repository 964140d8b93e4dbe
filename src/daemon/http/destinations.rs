//! Keeps an HTTP server that listens on all addresses from answering at a VIP.

use std::future::pending;
use std::net::IpAddr;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};

use vipcast_base::vip::KubeVipMasks;
use vipcast_host::net::{DestinationFilter, Links};
use vipcast_runtime::publish;
use vipcast_settings::Config;

/// The node's own addresses. They are no VIP of any vipcast process or of kube-vip, and no Service address of IPVS.
#[derive(Debug)]
pub(crate) struct NodeAddresses {
    links: publish::Receiver<Links>,
    /// The control-plane VIPs. Another program may have bound one like an address of the node.
    vips: publish::Receiver<Vec<IpAddr>>,
    /// The control-plane VIPs of another process.
    reserved: Vec<IpAddr>,
    kube_vip_masks: KubeVipMasks,
}

impl NodeAddresses {
    pub(crate) fn new(config: &Config, links: publish::Receiver<Links>, vips: publish::Receiver<Vec<IpAddr>>) -> Self {
        let reserved = config.services.iter().flat_map(|services| &services.reserved).copied().collect();
        Self { links, vips, reserved, kube_vip_masks: config.kube_vip_masks.clone() }
    }

    fn filter(&mut self) -> DestinationFilter {
        let links = self.links.get_and_update();
        let vips = self.vips.get_and_update();
        let own = links.values().flat_map(|link| link.without_vips(&self.kube_vip_masks));
        DestinationFilter::new(own.filter(|address| !vips.contains(address) && !self.reserved.contains(address)))
    }

    async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.links.changed() => {}
            Ok(()) = self.vips.changed() => {}
            else => pending().await,
        }
    }
}

/// Keeps a wildcard listener from answering at any other address than the node's own.
#[derive(Debug)]
pub(super) struct Restriction {
    addresses: NodeAddresses,
    filter: DestinationFilter,
}

impl Restriction {
    pub(super) fn new(listener: &TcpListener, mut addresses: NodeAddresses) -> Self {
        let filter = addresses.filter();
        attach(&filter, listener);
        Self { addresses, filter }
    }

    /// Waits for the next change of the host, and applies it. Cancel-safe.
    pub(super) async fn update(&mut self, listener: &TcpListener) {
        self.addresses.changed().await;
        let filter = self.addresses.filter();
        if filter != self.filter {
            attach(&filter, listener);
            self.filter = filter;
        }
    }

    /// Applies the filter to a connection that the kernel has accepted without it.
    pub(super) fn allows(&self, stream: &TcpStream) -> bool {
        stream.local_addr().is_ok_and(|address| self.filter.allows(address.ip()))
    }
}

fn attach(filter: &DestinationFilter, listener: &TcpListener) {
    if let Err(error) = filter.attach(&SockRef::from(listener)) {
        tracing::info!(
            reason = %error,
            event = "status_filter_failed",
            "cannot filter the status port in the kernel; connections to a VIP are accepted and closed instead"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_host::namespace::{expect, ip, isolate};
    use vipcast_host::net::LinkWatch;

    #[tokio::test]
    #[ignore = "needs root"]
    async fn only_the_addresses_of_the_node_are_served_and_a_new_vip_is_excluded() {
        isolate();
        let [own, vip, reserved] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
        ip("link add lan type veth peer name other");
        for address in [own, vip, reserved] {
            ip(&format!("address add {address}/24 dev lan"));
        }
        let (_watch, links) = LinkWatch::new().await.unwrap();
        let vips = publish::Sender::new(Vec::new());
        let mut config = vipcast_settings::testing::config(&[("services", "true")], &[]);
        config.services.as_mut().unwrap().reserved.extend([reserved]);
        let listener = TcpListener::bind("0.0.0.0:0").await.unwrap();
        let mut restriction = Restriction::new(&listener, NodeAddresses::new(&config, links, vips.subscribe()));
        let allowed =
            |restriction: &Restriction| [own, vip, reserved].map(|address| restriction.filter.allows(address));
        assert_eq!(allowed(&restriction), [true, true, false]);

        let _client = TcpStream::connect((vip, listener.local_addr().unwrap().port())).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        assert!(restriction.allows(&accepted));
        vips.send(vec![vip]);
        expect("the new filter", restriction.update(&listener)).await;
        assert_eq!(allowed(&restriction), [true, false, false]);
        assert!(!restriction.allows(&accepted));
    }
}
