//! Chooses this node's BGP Identifier, or router ID (RFC 4271 §4.2).

use std::net::{IpAddr, Ipv4Addr};

use super::Error;
use vipcast_host::net::{Addresses, Identity, router_id};
use vipcast_settings::Config;

/// The configured router ID, or else the IPv4 address of the configured interface, or else one derived from the
/// host's addresses.
pub(super) async fn choose_router_id(
    config: &Config,
    addresses: &Addresses,
    vips: &[IpAddr],
) -> Result<Ipv4Addr, Error> {
    let peers: Vec<IpAddr> = config.bgp.peers.iter().filter_map(|peer| peer.host.address()).collect();
    let identity = Identity::find(&peers, &addresses.all().await?, vips);

    if let Some(id) = config.bgp.router_id {
        return Ok(id);
    }
    if let Some(name) = &config.bgp.router_interface {
        return router_id_of_interface(addresses, name, vips).await;
    }
    if let Some(id) = router_id(identity) {
        return Ok(id);
    }

    // Without BGP the router ID is never sent, so a placeholder is enough.
    let may_peer = config.bgp.is_on || config.metallb_namespace.is_some();
    if may_peer { Err(Error::NoRouterId) } else { Ok(Ipv4Addr::LOCALHOST) }
}

/// The IPv4 address of an interface that the configuration names for our BGP Identifier.
async fn router_id_of_interface(addresses: &Addresses, name: &str, vips: &[IpAddr]) -> Result<Ipv4Addr, Error> {
    let address = addresses.ipv4_of(name, vips).await?;
    address.ok_or_else(|| Error::NoRouterInterface { name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_announcer::backends;
    use vipcast_host::namespace::{ip, isolate};

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_router_id_is_the_configured_one_or_an_address_that_is_no_vip() {
        isolate();
        let mut config = vipcast_settings::testing::config(&[("interface", "lo")], &[]);
        let addresses = backends::addresses(&config).await.unwrap();
        let vips = config.vip_addresses();
        let choose =
            async |config: &Config| choose_router_id(config, &addresses, &vips).await.map(|id| id.to_string()).ok();
        ip("link add lan type veth peer name uplink");
        ip("address add 10.88.0.40/32 dev lan");
        assert_eq!(choose(&config).await, None);

        ip("address add 10.0.0.11/24 dev lan");
        assert_eq!(choose(&config).await.as_deref(), Some("10.0.0.11"));
        config.bgp.router_interface = Some("uplink".to_owned());
        assert_eq!(choose(&config).await, None);
        ip("address add 192.0.2.11/24 dev uplink");
        assert_eq!(choose(&config).await.as_deref(), Some("192.0.2.11"));
        config.bgp.router_id = Some(Ipv4Addr::new(1, 1, 1, 1));
        assert_eq!(choose(&config).await.as_deref(), Some("1.1.1.1"));
    }
}
