use super::*;
use vipcast_base::vip::FenceAttributes;
use vipcast_ownership_core::placement::plan::Phase;

const VIP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 200));
const LIMIT: Duration = Duration::from_secs(300);

fn name(number: u8) -> Node {
    number.to_string().into()
}

fn hop(number: u8) -> Hop {
    Hop { from: VIP, to: [10, 0, 0, number].into() }
}

/// Nodes that see the same plan and each other's records.
struct Cluster {
    now: WallTime,
    ledgers: BTreeMap<u8, Ledger>,
    entries: Map<IpAddr, Entry>,
    /// The nodes that advertise under ECMP.
    advertising: BTreeSet<u8>,
    /// The nodes that have no connection.
    idle: BTreeSet<u8>,
    /// The nodes whose pod has failed.
    podless: BTreeSet<u8>,
    dead: BTreeSet<Hop>,
}

impl Cluster {
    fn new(size: u8) -> Self {
        let ledgers = (0..size).map(|number| (number, Ledger::new(name(number), &Carried::new()))).collect();
        let none = BTreeSet::new;
        Self {
            now: WallTime(1),
            ledgers,
            entries: Map::new(),
            advertising: none(),
            idle: none(),
            podless: none(),
            dead: BTreeSet::new(),
        }
    }

    fn kept(&self, number: u8) -> BTreeMap<IpAddr, Kept> {
        let mut announcement = Announcement::Ecmp { is_advertised_here: self.advertising.contains(&number) };
        let mut addresses = BTreeSet::from([VIP]);
        if !self.entries.is_empty() {
            announcement = Announcement::Placed;
            addresses = self.ledgers[&number].addresses(self.now);
        }
        let can_carry = !self.podless.contains(&number);
        let kept = Kept { ports: [80].into(), clients: BTreeMap::new(), limit: LIMIT, announcement, can_carry };
        addresses.into_iter().map(|address| (address, kept.clone())).collect()
    }

    fn advance(&mut self, duration: Duration) {
        self.now = self.now.plus(duration);
        for number in Vec::from_iter(self.ledgers.keys().copied()) {
            self.ledgers.get_mut(&number).unwrap().follow(self.now, &self.entries);
            let kept = self.kept(number);
            let ledger = self.ledgers.get_mut(&number).unwrap();
            ledger.update(self.now, &kept);
            ledger.set_counts(self.now, &[(VIP, usize::from(!self.idle.contains(&number)))].into());
            let record = ledger.carried(self.now);
            for (_, other) in self.ledgers.iter_mut().filter(|(other, _)| **other != number) {
                other.records.insert(name(number), record.clone());
            }
        }
    }

    fn enter(&mut self, owner: u8, phase: Phase) {
        let fence = FenceAttributes::default();
        self.entries.insert(VIP, Entry { owner: name(owner), term: 1, fence, needs_probe: false, phase });
        self.advance(Duration::from_millis(50));
    }

    fn hand_over(&mut self, from: u8, to: u8) {
        self.enter(from, Phase::Offered { since: 1, to: name(to) });
        self.enter(to, Phase::Settled);
    }

    fn routing(&self, number: u8) -> Routing {
        self.ledgers[&number].route(self.now, &self.kept(number), |node| node.parse().ok().map(hop), &self.dead)
    }

    fn plans(&self) -> Vec<Plan> {
        self.ledgers.keys().map(|number| self.routing(*number).plan).collect()
    }

    fn visited(&self, first: u8) -> BTreeSet<u8> {
        let plans = self.plans();
        walk(first, |number| &plans[usize::from(number)]).unwrap()
    }
}

/// The nodes that see an unknown segment before it is reset. `None` if it is dropped, so that the client sends it again.
fn walk<'a>(first: u8, plan_of: impl Fn(u8) -> &'a Plan) -> Option<BTreeSet<u8>> {
    let mut visited = BTreeSet::from([first]);
    let Some(start) = plan_of(first).starts.keys().next() else { return Some(visited) };
    let mut next = start.hop;
    for _ in 0..start.visits {
        let number = (0..u8::MAX).find(|number| hop(*number) == next).unwrap();
        plan_of(number).received.first()?;
        visited.insert(number);
        let Some(onward) = plan_of(number).onward.keys().next() else { break };
        next = *onward;
    }
    Some(visited)
}

#[test]
fn a_segment_reaches_all_previous_owners_in_any_four_moves_whichever_nodes_lag() {
    const SIZE: u8 = 5;
    for (sequence, pause) in (0..=u8::MAX).flat_map(|sequence| [(sequence, 0), (sequence, 10)]) {
        let mut cluster = Cluster::new(SIZE);
        let mut owner = 0;
        let mut owners = BTreeSet::from([owner]);
        for shift in [0, 2, 4, 6] {
            let next = (owner + 1 + (sequence >> shift) % 4) % SIZE;
            let before = cluster.plans();
            let phases = [
                (owner, Phase::Offered { since: 1, to: name(next) }),
                (next, Phase::Moving { since: 2, from: name(owner) }),
                (next, Phase::Settled),
            ];
            for (holder, phase) in phases {
                cluster.enter(holder, phase);
                let after = cluster.plans();
                // Both nodes receive traffic, but the new owner only once it has its rules.
                for (lagging, first) in (0..1_u8 << SIZE).flat_map(|set| [(set, owner), (set & !(1_u8 << next), next)])
                {
                    let plans_of = |number: u8| if lagging & (1_u8 << number) == 0 { &after } else { &before };
                    let visited = walk(first, |number| &plans_of(number)[usize::from(number)]);
                    let is_harmless = visited.as_ref().is_none_or(|visited| visited.is_superset(&owners));
                    assert!(
                        is_harmless,
                        "{sequence}, {pause} s, {lagging:b}: {first} reaches {visited:?} of {owners:?}"
                    );
                }
            }
            owner = next;
            owners.insert(owner);
            cluster.advance(Duration::from_secs(pause));
            assert_eq!(cluster.visited(owner), owners);
        }
    }
}

#[test]
fn a_carrier_ends_with_its_limit_its_connections_or_its_host() {
    let mut cluster = Cluster::new(5);
    for from in 0..4 {
        cluster.hand_over(from, from + 1);
        cluster.advance(LIMIT / 5);
    }
    cluster.advance(LIMIT / 5);
    assert_eq!(cluster.visited(4), [1, 2, 3, 4].into());
    cluster.idle.insert(2);
    cluster.advance(Duration::ZERO);
    assert_eq!(cluster.visited(4), [1, 3, 4].into());
    cluster.dead.insert(hop(3));
    assert_eq!((cluster.visited(4), cluster.routing(4).unreachable), ([1, 4].into(), [name(3)].into()));
    cluster.advance(LIMIT);
    assert!((0..5).all(|number| cluster.routing(number).plan == Plan::default()));
}

#[test]
fn a_failover_or_a_move_without_connections_records_nothing() {
    let mut cluster = Cluster::new(3);
    cluster.enter(0, Phase::Settled);
    cluster.enter(1, Phase::Starting { since: 1 });
    assert!((0..3).all(|number| cluster.kept(number).is_empty()));
    cluster.idle.insert(1);
    cluster.hand_over(1, 2);
    assert!(!cluster.ledgers[&1].is_relied_on(cluster.now));
    cluster.advance(RECORD_DELAY);
    assert_eq!(cluster.visited(2), [2].into());
}

#[test]
fn a_carrier_keeps_its_rules_while_it_cannot_update_its_record() {
    let mut cluster = Cluster::new(2);
    cluster.hand_over(0, 1);
    let ledger = cluster.ledgers.get_mut(&0).unwrap();
    ledger.stored = ledger.carried(cluster.now);
    cluster.idle.insert(0);
    for has_rules in [true, true, false] {
        cluster.advance(LIMIT * 2 / 5);
        assert_eq!(!cluster.routing(0).plan.received.is_empty(), has_rules);
        assert_eq!(cluster.ledgers[&0].draining(cluster.now).count(), 0);
    }
}

#[test]
fn a_restart_keeps_the_deadline() {
    let mut cluster = Cluster::new(2);
    cluster.hand_over(0, 1);
    let record = cluster.ledgers[&0].carried(cluster.now);
    assert_eq!(serde_json::json!(record).to_string(), r#"{"192.0.2.200":{"since":51,"until":300051}}"#);
    cluster.ledgers = [(0, Ledger::new(name(0), &record)), (1, Ledger::new(name(1), &Carried::new()))].into();
    cluster.advance(LIMIT / 2);
    assert_eq!((cluster.visited(1), cluster.ledgers[&0].carried(cluster.now)), ([0, 1].into(), record));
}

#[test]
fn with_ecmp_each_node_reaches_all_others_up_to_the_limit() {
    let mut cluster = Cluster::new(18);
    cluster.advertising.extend(0..16);
    cluster.advance(Duration::ZERO);
    cluster.advertising.remove(&7);
    cluster.advance(Duration::ZERO);
    assert!((0..16).all(|first| cluster.visited(first) == (0..16).collect()));
    cluster.advance(LIMIT);
    assert_eq!(cluster.visited(0), cluster.advertising);
    cluster.advertising.extend(0..18);
    cluster.advance(Duration::ZERO);
    assert_eq!(cluster.routing(0).crowded, [VIP]);
}

#[test]
fn a_node_whose_pod_fails_before_or_after_the_move_is_no_carrier() {
    let mut cluster = Cluster::new(3);
    cluster.podless.insert(0);
    cluster.hand_over(0, 1);
    assert_eq!(cluster.ledgers[&0].draining(cluster.now).count(), 0);
    cluster.hand_over(1, 2);
    cluster.advance(RECORD_DELAY);
    assert_eq!(cluster.visited(2), [1, 2].into());

    let ledger = cluster.ledgers.get_mut(&1).unwrap();
    ledger.stored = ledger.carried(cluster.now);
    assert!(!ledger.has_abandoned(cluster.now));
    cluster.podless.insert(1);
    cluster.advance(Duration::ZERO);
    assert!(cluster.ledgers[&1].has_abandoned(cluster.now));

    // A new pod does not have the connections.
    cluster.podless.clear();
    cluster.advance(Duration::ZERO);
    assert_eq!(cluster.visited(2), [2].into());
}

#[test]
fn with_ecmp_a_tunnel_is_left_only_while_another_node_advertises() {
    let mut cluster = Cluster::new(2);
    cluster.advertising.extend(0..2);
    cluster.advance(Duration::ZERO);
    for (number, is_relied_on) in [(0, true), (1, false)] {
        cluster.advertising.remove(&number);
        cluster.advance(Duration::ZERO);
        assert_eq!(cluster.ledgers[&number].is_relied_on(cluster.now), is_relied_on);
    }
}
