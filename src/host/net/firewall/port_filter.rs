//! The port filter: its rules, and the two tables that hold them.
//!
//! One table belongs to the process, so no other program can delete it. An address can outlast the process, so the
//! *guard* has the same rules in a table without an owner.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::InetHookNumber::PreRouting;

use super::batch::{Batch, ChainType, KeyType};
use super::expr::{Field, IP_CT_DIR_ORIGINAL, in_family, in_set, octets, verdict};
use super::keeper::{Failures, Table};
use super::rules::{BEFORE_KUBE_PROXY, icmp};
use super::sets::{add_addresses, family_set_name, port_key, put_address};
use super::{Allowed, Firewall, Ruleset};
use vipcast_base::findings::Severity;
use vipcast_base::ip_version::IpVersion;
use vipcast_base::keyed::Set;
use vipcast_base::time::Instant;
use vipcast_runtime::clock::now;
use vipcast_runtime::publisher::Publisher;

const CHAIN: &str = "services";
// The sets.
const PORTS: &str = "ports";
const ADDRESSES: &str = "addresses";

/// How often the guard is replaced. That renews its addresses, and restores it after a reload of the host's firewall.
/// Each transaction makes a running `iptables-nft-restore` start again, so this is longer than a slow one takes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The table that outlasts the process. All methods block.
#[derive(Debug)]
pub struct Guard {
    name: String,
    /// After this time without a refresh, it filters nothing. A program that takes vipcast's place would not update it.
    lifetime: Option<Duration>,
}

impl Guard {
    /// The next process of the same `instance` takes the table over. It filters for at least `outlasts` after an exit,
    /// or forever.
    pub fn new(instance: u64, outlasts: Option<Duration>) -> Self {
        let name = format!("vipcast-ports-{:08x}", instance >> u32::BITS);
        Self { name, lifetime: outlasts.map(|time| time + REFRESH_INTERVAL) }
    }

    pub fn remove(&self) {
        // Without nftables this fails, and there is nothing to remove.
        if let Err(error) = Firewall::remove_table(NetfilterProtoFamily::Inet, &self.name) {
            tracing::debug!(event = "port_filter_cleanup_failed", "failed to remove the table {}: {error}", self.name);
        }
    }

    fn replace(&self, allowed: &Set<Allowed>) -> io::Result<()> {
        Firewall::replace_persistent(&self.name, |batch| add_rules(batch, allowed, self.lifetime))
    }

    fn edit(&self, old: &Set<Allowed>, new: &Set<Allowed>) -> io::Result<()> {
        let mut batch = Batch::begin(&self.name);
        edit_sets(&mut batch, old, new);
        Firewall::new()?.commit(batch)
    }
}

/// Both tables. All methods block. A failed update is a finding until a retry succeeds.
pub struct FilterTables {
    own: Table,
    guard: Guard,
    severity: Severity,
    failures: Failures,
    /// The contents that were last requested.
    requested: Option<Set<Allowed>>,
    /// When the guard is to be replaced, or a failed update retried. `None` while there are no tables.
    refresh_at: Option<Instant>,
    /// Whether the guard may still be that of an earlier process.
    is_inherited: bool,
}

impl FilterTables {
    /// `severity` is that of a failed update.
    pub fn new(guard: Guard, severity: Severity, findings: Publisher) -> Self {
        let failures = Failures::new(findings);
        Self { own: Table::default(), guard, severity, failures, requested: None, refresh_at: None, is_inherited: true }
    }

    /// When [`Self::apply`] has work without a change.
    pub const fn deadline(&self) -> Option<Instant> {
        self.refresh_at
    }

    /// Whether [`Self::apply`] would do anything. Does not block.
    pub fn is_outdated(&self, allowed: Option<&Set<Allowed>>) -> bool {
        self.is_inherited || self.is_due() || self.requested.as_ref() != allowed
    }

    /// Gives the tables these contents, or removes them.
    pub fn apply(&mut self, allowed: Option<&Set<Allowed>>) {
        let previous = std::mem::replace(&mut self.requested, allowed.cloned());
        self.is_inherited = false;
        let rules = allowed.map(|allowed| Ruleset::PortFilter { allowed: allowed.clone(), severity: self.severity });
        let own_result = self.own.apply(rules.as_ref());
        // The guard is tried after a failure too, because it needs no table with an owner.
        let guard_result = self.update_guard(previous, allowed);

        self.failures.record(rules.as_ref(), own_result.and(guard_result));
        if let Some(delay) = self.failures.retry_delay {
            self.refresh_at = Some(now() + delay);
        }
    }

    fn update_guard(&mut self, previous: Option<Set<Allowed>>, allowed: Option<&Set<Allowed>>) -> io::Result<()> {
        let Some(allowed) = allowed else {
            self.guard.remove();
            self.refresh_at = None;
            return Ok(());
        };
        let can_edit = !self.is_due() && self.failures.retry_delay.is_none();
        // An edit fails if another program has deleted the table.
        if can_edit
            && let Some(previous) = previous
            && self.guard.edit(&previous, allowed).is_ok()
        {
            return Ok(());
        }
        self.refresh_at = Some(now() + REFRESH_INTERVAL);
        self.guard.replace(allowed)
    }

    fn is_due(&self) -> bool {
        self.refresh_at.is_some_and(|time| now() >= time)
    }

    /// Prepares for the exit of the process. The guard stays only if it has an address that stays bound.
    pub fn leave(&mut self, stays_bound: impl Fn(IpAddr) -> bool) {
        let Some(allowed) = self.requested.clone() else { return };
        if allowed.iter().any(|entry| stays_bound(entry.address)) {
            self.refresh_at = Some(now());
            self.apply(Some(&allowed));
        } else {
            self.guard.remove();
        }
    }
}

/// Accepts the allowed ports, then drops everything else for their addresses except ICMP and replies. With a `lifetime`,
/// the addresses expire. The ports do not, because an address without them would be closed to its Services too.
///
/// Recognizing replies turns on connection tracking, which also reassembles fragments before the ports are read.
pub(super) fn add_rules(batch: &mut Batch, allowed: &Set<Allowed>, lifetime: Option<Duration>) {
    let allowed: BTreeSet<Allowed> = allowed.iter().copied().collect();
    let addresses: BTreeSet<IpAddr> = allowed.iter().map(|entry| entry.address).collect();
    batch.add_chain(CHAIN, ChainType::Filter, PreRouting, BEFORE_KUBE_PROXY);
    for family in IpVersion::ALL {
        accept_allowed_ports(batch, CHAIN, PORTS, family, &allowed);

        let set = &family_set_name(ADDRESSES, family);
        add_addresses(batch, set, family, addresses.iter(), lifetime);
        let is_for_service = in_set(&[Field::Destination(family)], set);
        // A packet without a conntrack entry has no direction, so the drop rule cannot test for it.
        let is_reply = Field::Direction.is_not(&[IP_CT_DIR_ORIGINAL]);
        batch.add_rule(CHAIN, [in_family(family), is_for_service.clone(), is_reply, verdict(libc::NF_ACCEPT)]);
        let not_icmp = Field::Protocol.is_not(&[icmp(family)]);
        batch.add_rule(CHAIN, [in_family(family), is_for_service, not_icmp, verdict(libc::NF_DROP)]);
    }
}

/// Changes the sets from `old` to `new`.
pub(super) fn edit_sets(batch: &mut Batch, old: &Set<Allowed>, new: &Set<Allowed>) {
    let mut addresses = BTreeSet::new();
    for entry in new.changed_keys(old) {
        let set = family_set_name(PORTS, IpVersion::of(entry.address));
        batch.put_element(&set, &allowed_key(entry), new.contains(entry));
        addresses.insert(entry.address);
    }
    for address in addresses {
        let first = Allowed { address, protocol: u8::MIN, port: u16::MIN };
        let is_filtered = new.range(first..).next().is_some_and(|entry| entry.address == address);
        put_address(batch, ADDRESSES, address, is_filtered);
    }
}

pub(super) fn accept_allowed_ports(
    batch: &mut Batch,
    chain: &str,
    set: &str,
    family: IpVersion,
    allowed: &BTreeSet<Allowed>,
) {
    let set = &family_set_name(set, family);
    let fields = [Field::Destination(family), Field::Protocol, Field::DestinationPort];
    let key = KeyType::address_protocol_and_port(family);

    let entries = allowed.iter().filter(|entry| IpVersion::of(entry.address) == family);
    let elements: Vec<_> = entries.map(allowed_key).collect();
    batch.add_set(set, key, &elements);
    batch.add_rule(chain, [in_family(family), in_set(&fields, set), verdict(libc::NF_ACCEPT)]);
}

/// `address . protocol . port`, each part padded to whole registers.
fn allowed_key(entry: &Allowed) -> Vec<u8> {
    [octets(entry.address), port_key(entry.protocol, entry.port)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{isolate, run, until};
    use vipcast_base::findings::Findings;
    use vipcast_runtime::publish;

    const GUARD: &str = "table inet vipcast-ports-00000007";

    fn tables(lifetime: Option<Duration>) -> (FilterTables, publish::Receiver<Findings>) {
        let (list, findings) = publish::channel(Findings::new());
        let guard = Guard { lifetime, ..Guard::new(7 << 32, None) };
        (FilterTables::new(guard, Severity::Warning, Publisher::new(&list)), findings)
    }

    fn ports(ports: &[u16]) -> Set<Allowed> {
        ports.iter().map(|&port| Allowed { address: [10, 0, 0, 1].into(), protocol: 6, port }).collect()
    }

    fn guard_set(name: &str) -> String {
        run("nft", &format!("list set inet vipcast-ports-00000007 {name}"))
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_guard_outlasts_the_process_only_for_a_bound_address_and_then_expires() {
        isolate();
        let (mut unbound, _) = tables(None);
        unbound.apply(Some(&ports(&[80])));
        unbound.leave(|_| false);
        assert!(!run("nft", "list tables").contains(GUARD));

        let (mut bound, _) = tables(Some(Duration::from_millis(100)));
        bound.apply(Some(&ports(&[80])));
        run("nft", "flush ruleset");
        bound.leave(|_| true);
        drop(bound);
        until("the address to expire", || !guard_set("addresses4").contains("10.0.0.1")).await;
        assert!(guard_set("ports4").contains("10.0.0.1 . tcp . 80"));
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_guard_follows_edits_and_returns_after_a_flush_without_a_finding() {
        isolate();
        let (mut tables, findings) = tables(None);
        tables.apply(Some(&ports(&[80])));
        assert!(!tables.is_outdated(Some(&ports(&[80]))));
        tables.apply(Some(&ports(&[443])));
        assert!(guard_set("ports4").contains("{ 10.0.0.1 . tcp . 443 }"));

        run("nft", "flush ruleset");
        tables.apply(Some(&ports(&[53])));
        assert!(guard_set("ports4").contains("{ 10.0.0.1 . tcp . 53 }"));

        run("nft", "flush ruleset");
        tables.refresh_at = Some(now());
        assert!(tables.is_outdated(Some(&ports(&[53]))));
        tables.apply(Some(&ports(&[53])));
        assert!(guard_set("addresses4").contains("{ 10.0.0.1 }"));
        assert!(tables.deadline() > Some(now()));
        assert_eq!(*findings.get(), Findings::new());
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_guard_of_an_earlier_process_stays_until_the_first_update() {
        isolate();
        tables(None).0.apply(Some(&ports(&[80])));
        let (mut next, _) = tables(None);
        next.leave(|_| false);
        assert!(run("nft", "list tables").contains(GUARD));

        assert!(next.is_outdated(None));
        next.apply(None);
        assert!(!run("nft", "list tables").contains(GUARD));
        assert_eq!((next.is_outdated(None), next.deadline()), (false, None));
    }
}
