//! Resolves the DNS names of virtual IPs and tracks changes to their records.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::publisher::Publisher;
use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_protocols::dns;
use vipcast_runtime::clock::now;
use vipcast_settings::{DnsMode, NamesConfig, is_valid_vip};

/// How long a previous address is served beside the new one, for clients that have cached it.
const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// The key under which this provider reports errors.
const SOURCE: &str = "names";

/// Publishes the addresses of the names. The last known addresses stay in use while a name does not resolve.
pub(super) async fn run(config: NamesConfig, publisher: Publisher) {
    let mut by_name: BTreeMap<String, NameAddresses> = BTreeMap::new();
    dns::watch(&config.names, |results| {
        let mut errors = Vec::new();
        for (name, result) in config.names.iter().zip(results) {
            match result {
                Ok(records) => {
                    let addresses = by_name.entry(name.clone()).or_default();
                    errors.extend(apply_lookup(name, addresses, config.mode, &records));
                }
                Err(error) => errors.push(format!("failed to resolve VIP name {name}: {error}")),
            }
        }

        let addresses =
            by_name.iter_mut().map(|(name, addresses)| (name.clone(), addresses.prune_and_list(now()))).collect();
        publisher.change(|reported| {
            reported.learned.names = addresses;
            reported.set_errors(SOURCE, errors.into_iter().map(Message::plain).collect());
        });
    })
    .await;
}

/// Updates the addresses of `name`. Returns an error message if none of its `records` can be used.
fn apply_lookup(name: &str, addresses: &mut NameAddresses, mode: DnsMode, records: &[IpAddr]) -> Option<String> {
    let valid_records: Vec<IpAddr> = records.iter().copied().filter(|address| is_valid_vip(*address)).collect();
    addresses.update(now(), mode, &valid_records);

    let Some(valid_record) = valid_records.first() else {
        let record = records.first()?;
        return Some(format!(
            "VIP name {name} resolves to {record}, which cannot be a VIP; correct it in DNS or /etc/hosts"
        ));
    };
    // No address remains only if all valid records are of the wrong family.
    if addresses.current.is_empty() {
        return Some(format!(
            "VIP name {name} resolves to {valid_record}, but --dnsMode (dns_mode) selects the other address family"
        ));
    }
    None
}

/// The addresses of one name.
#[derive(Debug, Default, PartialEq, Eq)]
struct NameAddresses {
    /// The usable addresses of the last successful lookup, sorted.
    current: Vec<IpAddr>,
    /// Replaced addresses, each with the end of its grace period.
    previous: Vec<(IpAddr, Instant)>,
}

impl NameAddresses {
    /// Applies a lookup, and starts the grace period of each address that it replaces.
    fn update(&mut self, now: Instant, mode: DnsMode, records: &[IpAddr]) {
        // If only one of the A and AAAA queries fails, the lookup succeeds. Keep the addresses of the missing family.
        let mut new_addresses = records.to_vec();
        for current in &self.current {
            let has_family = records.iter().any(|address| address.is_ipv6() == current.is_ipv6());
            if !has_family {
                new_addresses.push(*current);
            }
        }

        new_addresses.retain(|address| mode.has(*address));
        new_addresses.sort_unstable();
        new_addresses.dedup();
        if mode == DnsMode::First {
            // Name servers rotate records, so all nodes choose the lowest address.
            new_addresses.truncate(1);
        }
        // A lookup without a usable address must not withdraw the VIP.
        if new_addresses.is_empty() || new_addresses == self.current {
            return;
        }

        let replaced = self.current.iter().filter(|address| !new_addresses.contains(address));
        self.previous.extend(replaced.map(|address| (*address, now + GRACE_PERIOD)));
        self.previous.retain(|(address, _)| !new_addresses.contains(address));
        self.current = new_addresses;
    }

    /// Drops the replaced addresses whose grace period has ended, and returns all addresses that remain.
    fn prune_and_list(&mut self, now: Instant) -> Vec<IpAddr> {
        self.previous.retain(|(_, until)| now < *until);
        let previous = self.previous.iter().map(|(address, _)| address);
        self.current.iter().chain(previous).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    const LOW_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
    const HIGH_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));
    const V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1));

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    #[test]
    fn a_new_address_is_served_beside_the_old_one_for_a_while() {
        let mut addresses = NameAddresses::default();
        addresses.update(at(0), DnsMode::First, &[LOW_V4, HIGH_V4]);
        addresses.update(at(3), DnsMode::First, &[HIGH_V4, LOW_V4]);
        assert_eq!(addresses.prune_and_list(at(3)), [LOW_V4]);
        // The grace period of the replaced address ends at 66 s.
        addresses.update(at(6), DnsMode::First, &[HIGH_V4]);
        assert_eq!(
            [addresses.prune_and_list(at(65)), addresses.prune_and_list(at(66))],
            [vec![HIGH_V4, LOW_V4], vec![HIGH_V4]]
        );
        // No usable address for a moment.
        addresses.update(at(70), DnsMode::Ipv6, &[HIGH_V4]);
        assert_eq!(addresses.prune_and_list(at(70)), [HIGH_V4]);
        addresses.update(at(73), DnsMode::Dual, &[V6, LOW_V4]);
        assert_eq!(addresses.prune_and_list(at(200)), [LOW_V4, V6]);
    }

    #[test]
    fn an_address_stays_until_one_of_its_family_replaces_it() {
        for (mode, expected) in [(DnsMode::Dual, vec![HIGH_V4, V6]), (DnsMode::First, vec![HIGH_V4])] {
            let mut addresses = NameAddresses::default();
            addresses.update(at(0), mode, &[V6, LOW_V4]);
            addresses.update(at(3), mode, &[HIGH_V4]);
            assert_eq!(addresses.prune_and_list(at(200)), expected, "{mode:?}");
        }
    }

    /// An address and a name in the localhost domain resolve without a name server.
    #[tokio::test]
    async fn a_name_that_is_unusable_does_not_affect_the_others() {
        let names = ["api.localhost", "10.0.0.1"].map(str::to_owned);
        let (publisher, mut reported) = Publisher::new();
        tokio::spawn(run(NamesConfig { names: names.to_vec(), mode: DnsMode::Dual, by_dhcp: false }, publisher));
        reported.changed().await.unwrap();

        let reported = reported.get();
        assert_eq!(reported.learned.names, names.into_iter().zip([vec![], vec![LOW_V4]]).collect());
        let errors = Vec::from_iter(reported.errors().iter().map(Message::to_string));
        let cause = "VIP name api.localhost resolves to 127.0.0.1, which cannot be a VIP";
        assert_eq!(errors, [format!("{cause}; correct it in DNS or /etc/hosts")]);
    }

    #[test]
    fn a_record_that_cannot_be_a_vip_is_never_served() {
        let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
        for (mode, records, served, problem) in [
            (DnsMode::Dual, &[loopback, LOW_V4][..], &[LOW_V4][..], None),
            (DnsMode::Dual, &[loopback], &[], Some("127.0.0.1, which cannot be a VIP")),
            (DnsMode::Ipv6, &[LOW_V4], &[], Some("selects the other address family")),
        ] {
            let mut addresses = NameAddresses::default();
            let error = apply_lookup("vip.test", &mut addresses, mode, records);
            assert_eq!((addresses.current.as_slice(), error.is_some()), (served, problem.is_some()));
            assert!(error.unwrap_or_default().contains(problem.unwrap_or_default()), "{records:?}");
        }
    }
}
