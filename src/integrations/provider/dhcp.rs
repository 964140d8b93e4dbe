//! Leases an address by DHCP for each VIP that is given by name (`--ddns`).

use std::net::IpAddr;

use futures::future::join_all;

use super::publisher::{Publisher, Reported};
use vipcast_base::ip_version::IpVersion;
use vipcast_protocols::dhcp::{DhcpClient, Error};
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

/// Publishes the address of one lease.
async fn maintain_lease(name: &str, mut dhcp_client: DhcpClient, family: IpVersion, publisher: Publisher) {
    loop {
        let outcome = dhcp_client.ensure_lease().await;
        publisher.change(|reported| report(reported, name, family, outcome));
        sleep_until(now() + dhcp_client.next_attempt_in()).await;
    }
}

/// Records the outcome of an attempt. The address stays published while no server responds.
fn report(reported: &mut Reported, name: &str, family: IpVersion, outcome: Result<IpAddr, Error>) {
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
            errors
                .push(format!("failed to obtain or renew the {family} DHCP lease for VIP name {name}: {error}").into());
        }
    }
    reported.set_errors(&format!("{family} by DHCP for {name}"), errors);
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
    fn an_outcome_changes_only_its_own_lease_and_silence_keeps_the_address() {
        use IpVersion::{V4, V6};
        let [old, new, v6, other] = ["10.0.0.2", "10.0.0.1", "fd00::1", "10.0.0.9"].map(|text| text.parse().unwrap());
        let silent = || Err(Error::Silent("eth0".to_owned()));
        let refused = || Err(Error::Refused("no".to_owned()));
        let mut reported = Reported::default();
        report(&mut reported, "other", V4, Ok(other));

        for (step, (family, outcome, addresses, errors)) in [
            (V6, Ok(v6), vec![v6], 0),
            (V4, Ok(old), vec![old, v6], 0),
            (V4, Ok(new), vec![new, v6], 0),
            (V4, silent(), vec![new, v6], 1),
            (V6, refused(), vec![new], 2),
            (V6, Ok(v6), vec![new, v6], 1),
            (V4, refused(), vec![v6], 1),
            (V4, Ok(old), vec![old, v6], 0),
        ]
        .into_iter()
        .enumerate()
        {
            report(&mut reported, "api", family, outcome);
            report(&mut reported, "other", V4, Ok(other));
            let expected = [("api".to_owned(), addresses), ("other".to_owned(), vec![other])].into();
            assert_eq!((&reported.learned.names, reported.errors().len()), (&expected, errors), "step {step}");
        }
    }
}
