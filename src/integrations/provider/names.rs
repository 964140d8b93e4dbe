//! Resolves the DNS names of virtual IPs and tracks changes to their records.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::publisher::Publisher;
use crate::base::clock::now;
use crate::base::time::Instant;
use crate::protocols::dns;
use crate::settings::{DnsMode, NamesConfig, is_valid_vip};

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
            reported.set_errors(SOURCE, errors);
        });
    })
    .await;
}

/// Updates the addresses of `name`. Returns an error message if none of its `records` can be used.
fn apply_lookup(name: &str, addresses: &mut NameAddresses, mode: DnsMode, records: &[IpAddr]) -> Option<String> {
    let (valid, invalid): (Vec<IpAddr>, Vec<IpAddr>) =
        records.iter().copied().partition(|address| is_valid_vip(*address));
    addresses.update(now(), mode, &valid);

    match (valid.first(), invalid.first()) {
        (None, Some(invalid)) => Some(format!(
            "VIP name {name} resolves to {invalid}, which cannot be a VIP; correct it in DNS or /etc/hosts"
        )),
        (Some(other), _) if addresses.current.is_empty() => Some(format!(
            "VIP name {name} resolves to {other}, but --dnsMode (dns_mode) selects the other address family"
        )),
        (Some(_), _) | (None, None) => None,
    }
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
        let mut new = records.to_vec();
        for current in &self.current {
            let has_family = records.iter().any(|address| address.is_ipv6() == current.is_ipv6());
            if !has_family {
                new.push(*current);
            }
        }

        new.retain(|address| mode.has(*address));
        new.sort_unstable();
        new.dedup();
        if mode == DnsMode::First {
            // Name servers rotate records, so all nodes choose the lowest address.
            new.truncate(1);
        }
        if new.is_empty() || new == self.current {
            return;
        }

        let replaced = self.current.iter().filter(|address| !new.contains(address));
        self.previous.extend(replaced.map(|address| (*address, now + GRACE_PERIOD)));
        self.previous.retain(|(address, _)| !new.contains(address));
        self.current = new;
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
    use super::*;

    #[test]
    fn a_new_address_is_served_beside_the_old_one_for_a_while() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let a = ip("10.0.0.1");
        let b = ip("10.0.0.2");
        let six = ip("fd00::1");
        let mut known = NameAddresses::default();
        known.update(at(0), DnsMode::First, &[a, b]);
        known.update(at(3), DnsMode::First, &[b, a]);
        assert_eq!(known.prune_and_list(at(3)), [a]);
        known.update(at(6), DnsMode::First, &[b]);
        assert_eq!([known.prune_and_list(at(65)), known.prune_and_list(at(66))], [vec![b, a], vec![b]]);
        // No usable address for a moment.
        known.update(at(70), DnsMode::Ipv6, &[b]);
        assert_eq!(known.prune_and_list(at(70)), [b]);
        known.update(at(73), DnsMode::Dual, &[six, a]);
        assert_eq!(known.prune_and_list(at(200)), [a, six]);
    }

    #[test]
    fn an_address_stays_until_one_of_its_family_replaces_it() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let a = ip("10.0.0.1");
        let b = ip("10.0.0.2");
        let six = ip("fd00::1");
        for (mode, expected) in [(DnsMode::Dual, vec![b, six]), (DnsMode::First, vec![b])] {
            let mut known = NameAddresses::default();
            known.update(at(0), mode, &[six, a]);
            known.update(at(3), mode, &[b]);
            assert_eq!(known.prune_and_list(at(200)), expected, "{mode:?}");
        }
    }
}
