//! Which addresses can stay bound after their route has ended.

use ipnetwork::IpNetwork;

use vipcast_host::net::{Link, Links};
use vipcast_settings::Config;

/// Whether addresses are ever retained. With ARP, a bound address attracts traffic by itself.
pub const fn is_enabled(config: &Config) -> bool {
    config.bgp.is_on && config.arp.is_none()
}

/// The node's subnets, in which no address is retained.
pub(super) fn subnets(links: &Links) -> Vec<IpNetwork> {
    links.values().flat_map(Link::subnet_addresses).collect()
}
