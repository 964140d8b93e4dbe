//! Preflight checks of the VIPs: whether they are in use, and whether their subnet suits the mode.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Check;
use crate::announcer::backends;
use crate::host::net::Addresses;
use crate::protocols::bgp::is_directly_connected;
use crate::settings::Config;

/// How long to wait for another host to respond at the VIP.
const TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn run_checks(config: &Config) -> Vec<Check> {
    let vips: BTreeSet<IpAddr> = config.vip_addresses().into_iter().collect();
    let addresses = match backends::addresses(config).await {
        Ok(addresses) => addresses,
        Err(error) => return vec![Check::wrong("addresses", format!("failed to {error}"))],
    };
    let (all, leftovers) = match (addresses.all().await, addresses.leftovers(&vips).await) {
        (Ok(all), Ok(leftovers)) => (all, leftovers),
        (Err(error), _) | (_, Err(error)) => {
            return vec![Check::wrong("addresses", format!("failed to {error}"))];
        }
    };
    let mut checks = Vec::new();
    for vip in vips {
        checks.push(check_vip(config, &addresses, vip, all.contains(&vip) || leftovers.contains(&vip)).await);
    }
    checks
}

async fn check_vip(config: &Config, addresses: &Addresses, vip: IpAddr, is_local: bool) -> Check {
    let check = format!("VIP {vip}");
    if is_local {
        return Check::warning(check, "is already bound on this host, by a running or previous vipcast or kube-vip")
            .remedy("vipcast adopts the address if it is on the configured interface");
    }
    if config.arp.is_some() && !addresses.is_near(vip).await.unwrap_or(true) {
        let finding = format!("is outside the subnets of {}", addresses.interface());
        return Check::warning(check, finding).remedy(
            "clients need an on-link route to reach it; choose an address in the LAN's subnet, change --interface \
             (vip_interface), or add --bgp",
        );
    }
    if config.arp.is_none() && is_directly_connected(vip).unwrap_or_default() {
        return Check::warning(check, "is in a directly connected subnet, where hosts resolve it by ARP or NDP")
            .remedy("choose an address outside this host's subnets, because BGP routes do not reach on-link hosts");
    }
    let target = SocketAddr::new(vip, config.api_port);
    match timeout(TIMEOUT, TcpStream::connect(target)).await {
        Ok(Ok(_)) if config.election.is_some() => Check::good(
            check,
            format!("answers on port {}, presumably from the leader (see the lease below)", config.api_port),
        ),
        Ok(Ok(_)) => Check::warning(check, format!("answers on port {} from another host", config.api_port))
            .remedy("unless another node of this cluster announces it, the address is already in use"),
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => Check::warning(
            check,
            format!("another host has the address and refuses connections on port {}", config.api_port),
        )
        .remedy("the address is already in use, unless that host is a cluster node whose API server is down"),
        Ok(Err(_)) | Err(_) => Check::good(check, "no host answers at this address"),
    }
}
