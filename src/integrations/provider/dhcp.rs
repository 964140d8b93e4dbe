//! Leases an address by DHCP for each VIP that is given by name (`--ddns`).

use std::net::IpAddr;

use futures::future::join_all;

use super::publisher::Publisher;
use vipcast_base::ip_version::IpVersion;
use vipcast_protocols::dhcp::DhcpClient;
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_settings::NamesConfig;

/// Maintains one lease per name and address family on `interface`. Never returns.
pub(super) async fn run(config: NamesConfig, interface: Option<String>, publisher: Publisher) {
    let mut leases = Vec::new();
    for name in &config.names {
        for family in IpVersion::ALL.into_iter().filter(|family| config.mode.has(family.unspecified())) {
            // The name is both the client's identity and its host name, so every node is given the same address.
            let known_address = None;
            let dhcp_client = DhcpClient::new(interface.as_deref(), name, name, family, known_address);
            let dhcp_client = dhcp_client.with_dns_name(name);
            leases.push(maintain_lease(name, dhcp_client, family, publisher.clone()));
        }
    }
    join_all(leases).await;
}

/// Publishes the address of one lease. It stays published while no server responds.
async fn maintain_lease(name: &str, mut dhcp_client: DhcpClient, family: IpVersion, publisher: Publisher) {
    loop {
        let outcome = dhcp_client.ensure_lease().await;
        publisher.change(|reported| {
            let names = &mut reported.learned.names;
            let mut errors = Vec::new();
            match outcome {
                Ok(address) => set_address(names.entry(name.to_owned()).or_default(), family, address),
                Err(error) => {
                    if error.revokes_address()
                        && let Some(addresses) = names.get_mut(name)
                    {
                        remove_family(addresses, family);
                    }
                    errors.push(
                        format!("failed to obtain or renew the {family} DHCP lease for VIP name {name}: {error}")
                            .into(),
                    );
                }
            }
            reported.set_errors(&format!("{family} by DHCP for {name}"), errors);
        });

        sleep_until(now() + dhcp_client.next_attempt_in()).await;
    }
}

/// Replaces the address of one family, and keeps the list sorted.
fn set_address(addresses: &mut Vec<IpAddr>, family: IpVersion, address: IpAddr) {
    remove_family(addresses, family);
    addresses.push(address);
    addresses.sort_unstable();
}

/// Both families share a name's list of addresses, so a lease changes only the address of its own family.
fn remove_family(addresses: &mut Vec<IpAddr>, family: IpVersion) {
    addresses.retain(|address| IpVersion::of(*address) != family);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_changes_only_the_address_of_its_family() {
        let [old, new, v6] = ["10.0.0.2", "10.0.0.1", "fd00::1"].map(|text| text.parse::<IpAddr>().unwrap());
        let mut addresses = vec![old, v6];
        set_address(&mut addresses, IpVersion::V4, new);
        assert_eq!(addresses, [new, v6]);
        remove_family(&mut addresses, IpVersion::V6);
        assert_eq!(addresses, [new]);
    }
}
