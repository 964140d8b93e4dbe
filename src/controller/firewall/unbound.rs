//! Handles the packets for unbound Service addresses that the data plane does not translate.
//!
//! kube-proxy translates only the ports of Services, and the node forwards all other packets. For an address in one of
//! its subnets they end there. For any other they follow the default route, and the router sends them back, so they are
//! dropped. With `--servicesAnswerPing`, the node answers echo requests instead.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;

use crate::base::clock::{now, sleep_until};
use crate::base::keyed::Set;
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::vip::{Claim, Interface, Nodes, Owner, Role, Vip};
use crate::controller::DesiredServices;
use crate::controller::host::GATEWAY_POLL_INTERVAL;
use crate::host::net::{Firewall, Link, Links, UnboundRules, is_routable, uplinks};

/// The least time between two updates, each of which visits all addresses.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);

/// The networks that may reach an address. If there are none, every client may.
type Clients = BTreeSet<IpNetwork>;

/// The task that keeps the rules in step with the addresses, and its inputs.
pub(in crate::controller) struct UnboundTask {
    pub(in crate::controller) answers_ping: bool,
    pub(in crate::controller) desired: publish::Receiver<DesiredServices>,
    pub(in crate::controller) announcer: publish::Receiver<AnnouncerState>,
    pub(in crate::controller) links: publish::Receiver<Links>,
    pub(in crate::controller) control_plane: publish::Receiver<Vec<IpAddr>>,
}

impl UnboundTask {
    pub(in crate::controller) async fn run(mut self) {
        // The tables are separate, so that a kernel without NAT still stops the loop.
        let mut guard = Table::default();
        let mut ping = Table::default();
        loop {
            let desired = self.desired.get_and_update();
            let announcer = self.announcer.get_and_update();
            let links = self.links.get_and_update();
            let mut addresses = unbound_addresses(&desired, &announcer.bound);
            for vip in self.control_plane.get().iter() {
                addresses.remove(vip);
            }

            let rules = loop_guard(outside_subnets(&addresses, &links), &links).await;
            let impact = "packets for unused ports of Service addresses may loop via the router; dropping them \
                          requires CAP_NET_ADMIN and Linux 5.12 with nftables";
            guard.update(rules, impact).await;
            if self.answers_ping {
                let impact = "failed to apply --servicesAnswerPing; it requires CAP_NET_ADMIN and Linux 5.12 with \
                              nftables and nft_nat";
                ping.update(ping_redirect(&addresses, &links), impact).await;
            }

            sleep_until(now() + UPDATE_INTERVAL).await;
            let result = tokio::select! {
                result = self.desired.changed() => result,
                result = self.announcer.changed() => result,
                result = self.links.changed() => result,
                // A routing daemon can change the default route. This also retries a failed update.
                () = sleep_until(now() + GATEWAY_POLL_INTERVAL), if !addresses.is_empty() => Ok(()),
            };
            if result.is_err() {
                return;
            }
        }
    }
}

/// An nftables table that exists only while it has rules.
#[derive(Default)]
struct Table {
    firewall: Option<Firewall>,
    applied: Option<UnboundRules>,
    has_warned: bool,
}

impl Table {
    /// `impact` is logged with the first failure.
    async fn update(&mut self, rules: Option<UnboundRules>, impact: &str) {
        if rules == self.applied {
            return;
        }
        match self.replace(rules.clone()).await {
            Ok(()) => self.applied = rules,
            Err(_) if self.has_warned => {}
            Err(error) => {
                self.has_warned = true;
                tracing::warn!(reason = %error, event = "service_firewall_failed", "{impact}");
            }
        }
    }

    async fn replace(&mut self, rules: Option<UnboundRules>) -> io::Result<()> {
        let existing = self.firewall.take();
        let Some(rules) = rules else {
            // Removing a table can be slow too.
            return tokio::task::spawn_blocking(|| drop(existing)).await.map_err(io::Error::other);
        };
        let (firewall, result) = Firewall::change(existing, move |table| table.handle_unbound(&rules)).await;
        self.firewall = firewall;
        result
    }
}

/// The addresses whose traffic this node may attract without binding them. `present` has those that it answers for.
fn unbound_addresses(desired: &DesiredServices, present: &Set<Vip>) -> BTreeMap<IpAddr, Clients> {
    let mut addresses = BTreeMap::new();
    for (vip, claims) in &desired.claims {
        let is_unbound = |claim: &Claim| if claim.via.is_lan() { present.contains(vip) } else { is_routed(claim) };
        if claims.iter().any(is_unbound) {
            addresses.insert(vip.address(), clients(desired, claims));
        }
    }
    addresses
}

/// Whether this node may advertise the address of a claim without binding it.
fn is_routed(claim: &Claim) -> bool {
    let is_idle = matches!(&claim.nodes, Nodes::Placed(assignment) if assignment.role == Role::Idle);
    claim.interface == Interface::None && !is_idle
}

/// The clients that any Service at an address admits.
fn clients(desired: &DesiredServices, claims: &[Claim]) -> Clients {
    let mut all = Clients::new();
    for claim in claims {
        let Owner::Service(name) = &claim.owner else { continue };
        let Some(verdict) = desired.verdicts.get(name) else { continue };
        // As in kube-proxy, the ranges of one family do not restrict the other.
        let is_ipv4 = claim.vip.address().is_ipv4();
        let ranges: Clients =
            verdict.request.source_ranges.iter().copied().filter(|range| range.is_ipv4() == is_ipv4).collect();
        if ranges.is_empty() {
            return ranges;
        }
        all.extend(ranges);
    }
    all
}

/// The addresses that are in none of the node's subnets.
fn outside_subnets(addresses: &BTreeMap<IpAddr, Clients>, links: &Links) -> BTreeSet<IpAddr> {
    let subnets: Vec<_> = links.values().flat_map(Link::subnet_addresses).collect();
    addresses.keys().copied().filter(|address| !subnets.iter().any(|subnet| subnet.contains(*address))).collect()
}

async fn loop_guard(addresses: BTreeSet<IpAddr>, links: &Links) -> Option<UnboundRules> {
    if addresses.is_empty() {
        return None;
    }
    let indexes = uplinks().await;
    let uplinks = indexes.iter().filter_map(|index| links.get(index)).map(|link| link.name.clone()).collect();
    Some(UnboundRules::LoopGuard { addresses, uplinks })
}

fn ping_redirect(addresses: &BTreeMap<IpAddr, Clients>, links: &Links) -> Option<UnboundRules> {
    if addresses.is_empty() {
        return None;
    }
    let mut by_clients = BTreeMap::<Clients, BTreeSet<IpAddr>>::new();
    for (address, clients) in addresses {
        by_clients.entry(clients.clone()).or_default().insert(*address);
    }

    // Any address of the node will do, because the reply is translated back.
    let usable = links.values().filter(|link| link.has_carrier && !link.is_for_ipvs());
    let own: Vec<IpAddr> = usable.flat_map(Link::addresses).map(|network| network.ip()).filter(is_routable).collect();
    let ipv4 = own.iter().find(|address| address.is_ipv4());
    let ipv6 = own.iter().find(|address| address.is_ipv6());
    Some(UnboundRules::Ping { by_clients, targets: ipv4.into_iter().chain(ipv6).copied().collect() })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::base::vip::{Assignment, Via};
    use crate::controller::reconcile::tests::{host, object, services};
    use crate::controller::request::ExtraSpec;
    use crate::settings::Election;

    fn networks(texts: &[&str]) -> Vec<IpNetwork> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn address() -> IpAddr {
        [10, 0, 0, 1].into()
    }

    /// Two Services in BGP mode that share [`address`], each with its source ranges.
    fn desired(web: &[&str], ssh: &[&str]) -> DesiredServices {
        let mut cache = services(Election::None, &[], &[("web", &["n1"]), ("ssh", &["n1"])]);
        let extra = |ranges: &[&str]| ExtraSpec { source_ranges: networks(ranges), ..ExtraSpec::default() };
        cache.apply_labelled(&object("web", 1, 1, 80, "Cluster"), BTreeMap::new(), extra(web));
        cache.apply_labelled(&object("ssh", 2, 1, 22, "Cluster"), BTreeMap::new(), extra(ssh));
        cache.reconcile(&host()).desired
    }

    #[test]
    fn a_client_may_ping_an_address_if_any_of_its_services_admits_it() {
        let clients = |web: &[&str], ssh: &[&str]| {
            Vec::from_iter(unbound_addresses(&desired(web, ssh), &Set::new()).remove(&address()).unwrap())
        };
        assert_eq!(clients(&["10.1.0.0/16"], &["10.2.0.0/16", "fd00::/8"]), networks(&["10.1.0.0/16", "10.2.0.0/16"]));
        assert_eq!(clients(&["10.1.0.0/16"], &[]), networks(&[]));
        assert_eq!(clients(&["10.1.0.0/16"], &["fd00::/8"]), networks(&[]));
    }

    #[test]
    fn only_an_unbound_address_that_the_node_may_attract_gets_rules() {
        let vip = Vip::new(address());
        let routed = Claim { interface: Interface::None, ..Claim::new(vip, Nodes::All) };
        let placed = |role| Claim { nodes: Nodes::Placed(Assignment::passive(role)), ..routed.clone() };
        let answered = Claim { via: Via::Lan(Arc::default()), ..Claim::new(vip, Nodes::All) };
        let cases = [
            (routed.clone(), Set::new(), 1),
            (placed(Role::Standby), Set::new(), 1),
            (placed(Role::Idle), Set::new(), 0),
            (Claim::new(vip, Nodes::All), Set::from([vip]), 0),
            (answered.clone(), Set::from([vip]), 1),
            (answered, Set::new(), 0),
        ];
        for (claim, present, count) in cases {
            let mut desired = DesiredServices::default();
            desired.claims.insert(vip, vec![claim.clone()].into());
            assert_eq!(unbound_addresses(&desired, &present).len(), count, "{claim:?}");
        }
    }

    #[test]
    fn pings_go_to_an_address_of_the_node_and_only_other_subnets_loop() {
        let links = Links::from([
            (1, Link::new("lo", true, &networks(&["127.0.0.1/8", "::1/128"]))),
            (2, Link::new("kube-ipvs0", true, &networks(&["10.96.0.1/32"]))),
            (3, Link::new("eth0", false, &networks(&["10.3.0.11/24"]))),
            (4, Link::new("eth1", true, &networks(&["10.0.0.11/24", "fe80::1/64", "fd00::11/64"]))),
        ]);
        let routed = IpAddr::from([10, 88, 0, 1]);
        let addresses = BTreeMap::from([(address(), Clients::new()), (routed, Clients::new())]);
        assert_eq!(outside_subnets(&addresses, &links), BTreeSet::from([routed]));

        let by_clients = BTreeMap::from([(Clients::new(), BTreeSet::from([address(), routed]))]);
        let targets = vec!["10.0.0.11".parse().unwrap(), "fd00::11".parse().unwrap()];
        assert_eq!(ping_redirect(&addresses, &links), Some(UnboundRules::Ping { by_clients, targets }));
        assert_eq!(ping_redirect(&BTreeMap::new(), &links), None);
    }
}
