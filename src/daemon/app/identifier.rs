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
