//! Monitors on one LAN, which see each other's reports after a step.

use std::collections::BTreeSet;

use super::super::report::{Profile, Stored};
use super::super::roster::{ObservedLease, Source};
use super::*;
use crate::election::record::{MicroTime, Version};

const STEP: Duration = Duration::from_millis(20);
const SECOND: Duration = Duration::from_secs(1);
/// The host that is no node.
const ROUTER: usize = 29;
const V4: &str = "10.1.0.1#/24";
const NOBODY: [usize; 0] = [];

struct Node {
    monitor: LinkMonitor,
    role: LinkRole,
    /// The running probe, with its end.
    probe: Option<(Instant, LinkProbeResult)>,
    packets: usize,
    /// Whether the kernel has an entry for the router.
    knows_router: bool,
}

struct Lan {
    now: Instant,
    /// The address of each host, with `#` for its number.
    pattern: &'static str,
    nodes: Vec<Node>,
    roster: Roster,
    /// The hosts that neither send nor receive.
    cut: BTreeSet<usize>,
    /// Whether the switch passes nothing between two nodes.
    isolates_nodes: bool,
    /// The hosts that reach only each other.
    split_off: BTreeSet<usize>,
    /// The nodes whose link has been dead at any time.
    ever_dead: BTreeSet<usize>,
    /// When each address was probed.
    probes: Vec<(Instant, IpAddr)>,
}

impl Lan {
    /// Node 0 is the owner, and only it has talked to the router.
    fn new(count: usize, pattern: &'static str) -> Self {
        let node = |index| Node {
            monitor: LinkMonitor::default(),
            role: if index == 0 { LinkRole::Owner } else { LinkRole::Standby },
            probe: None,
            packets: 0,
            knows_router: index == 0,
        };
        Self {
            now: Instant::from_boot(SECOND * 100),
            pattern,
            nodes: (0..count).map(node).collect(),
            roster: Roster::default(),
            cut: BTreeSet::new(),
            isolates_nodes: false,
            split_off: BTreeSet::new(),
            ever_dead: BTreeSet::new(),
            probes: Vec::new(),
        }
    }

    fn settled(count: usize) -> Self {
        let mut lan = Self::new(count, V4);
        lan.run(&[], SECOND * 5);
        lan
    }

    fn network(&self, host: usize) -> IpNetwork {
        self.pattern.replace('#', &host.to_string()).parse().unwrap()
    }

    fn moment(&self) -> Moment {
        Moment { now: self.now, wall: MicroTime(self.now.since_boot().as_micros().try_into().unwrap()) }
    }

    fn answer(&self, from: usize, probe: &LinkProbe) -> LinkProbeResult {
        let answers = |address: IpAddr| {
            let to = (0..=ROUTER).find(|host| self.network(*host).ip() == address).unwrap();
            let is_split = self.split_off.contains(&from) != self.split_off.contains(&to);
            let is_cut = self.cut.contains(&from) || self.cut.contains(&to);
            !is_cut && !is_split && (to == ROUTER || !self.isolates_nodes)
        };
        // The kernel lists the router last.
        let hosts = (0..self.nodes.len()).chain(self.nodes[from].knows_router.then_some(ROUTER));
        let known = hosts.map(|host| self.network(host).ip()).collect();
        LinkProbeResult { answers: probe.neighbors.iter().map(|ip| (*ip, answers(*ip))).collect(), known }
    }

    fn step(&mut self, index: usize) {
        let (at, name, network) = (self.moment(), format!("n{index}"), self.network(index));
        let node = &mut self.nodes[index];
        if let Some((_, result)) = node.probe.take_if(|(end, _)| at.now >= *end) {
            node.monitor.finish(at, &result);
        }
        let link = ServiceLink { name: "eth1".to_owned(), index: 3, addresses: vec![network], role: node.role };
        node.monitor.update(at.now, &name, vec![link], &self.roster);
        if let Some(probe) = node.monitor.poll(at.now) {
            node.packets += probe.neighbors.len();
            self.probes.extend(probe.neighbors.iter().map(|neighbor| (at.now, *neighbor)));
            self.nodes[index].probe = Some((at.now + PROBE_TIMEOUT, self.answer(index, &probe)));
        }

        let subnet = (Scope::of(network.ip()) != Scope::LinkLocal).then(|| (network.network(), network.prefix()));
        let has_carrier = !self.dead().contains(&index);
        let link = Attachment { names: vec!["eth1".to_owned()], has_carrier, subnets: subnet.into_iter().collect() };
        let link_reports = self.nodes[index].monitor.reports();
        let profile = Profile { links: vec![link], link_reports, ..Profile::default() };
        let report = serde_json::json!({
            "node": name, "instance": name, "epoch": 1, "state": "active", "durationSeconds": 5, "profile": profile,
        });
        let report = Stored { version: Version(at.wall.0.to_string()), value: serde_json::from_value(report).unwrap() };
        self.roster.observe(at, ObservedLease { report, renewed: None }, Source::Event);
    }

    /// Runs with these hosts cut off, and returns the nodes whose link is dead then.
    fn run(&mut self, cut: &[usize], time: Duration) -> Vec<usize> {
        self.cut = cut.iter().copied().collect();
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + STEP;
            (0..self.nodes.len()).for_each(|index| self.step(index));
            self.ever_dead.extend(self.dead());
        }
        self.dead()
    }

    fn dead(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| self.nodes[*index].monitor.dead_links().count() > 0).collect()
    }
}

#[test]
fn a_cut_link_is_dead_until_it_works_again() {
    for pattern in [V4, "fd00::1#/64", "fe80::1#/64"] {
        for count in [2, 3, 5] {
            let mut lan = Lan::new(count, pattern);
            lan.run(&[], SECOND * 5);
            assert_eq!(lan.run(&[0], SECOND * 3 / 2), [0], "{pattern} {count}");
            assert_eq!(lan.run(&[0], SECOND * 60), [0]);
            assert_eq!(lan.run(&[], SECOND * 3 / 2), NOBODY);
            assert_eq!(lan.ever_dead, [0].into());
        }
    }
}

#[test]
fn an_owner_that_reaches_the_router_keeps_its_link_in_a_split_lan() {
    for count in [3, 4, 5, 8] {
        let mut lan = Lan::settled(count);
        lan.split_off = (1..count).collect();
        lan.run(&[], SECOND * 60);
        assert_eq!(lan.ever_dead, BTreeSet::new(), "{count}");
    }
}

#[test]
fn no_host_has_to_answer_more_probes_than_arp_inspection_allows() {
    const LIMIT: usize = 15;
    // In the second case, nobody can confirm the owner's silence, so all members go on probing.
    for (cut, dead) in [(&[0][..], &[0][..]), (&[1, 2, ROUTER], &[])] {
        let mut lan = Lan::settled(20);
        lan.probes.clear();
        assert_eq!(lan.run(cut, SECOND * 2), dead);
        lan.run(cut, SECOND * 8);
        for (start, target) in &lan.probes {
            let in_second = lan.probes.iter().filter(|(at, to)| to == target && (*start..*start + SECOND).contains(at));
            assert!(in_second.count() < LIMIT, "{target} with {cut:?}");
        }
    }
}

#[test]
fn neighbors_that_are_switched_off_are_no_fault_of_the_owner() {
    for off in [&[1][..], &[ROUTER], &[1, ROUTER], &[1, 2], &[1, 2, ROUTER]] {
        let mut lan = Lan::settled(3);
        lan.run(off, SECOND * 60);
        assert!(!lan.ever_dead.contains(&0), "{off:?}");
    }
}

#[test]
fn a_fault_of_the_whole_lan_kills_no_link_that_returns_in_time() {
    for duration in [300, 700, 900, 1100, 1500, 30_000].map(Duration::from_millis) {
        let mut lan = Lan::settled(3);
        lan.run(&[0, 1, 2], duration);
        if duration > SECOND * 2 {
            lan.run(&[0], SECOND * 10);
        }
        lan.run(&[], SECOND * 20);
        assert_eq!(lan.ever_dead, [].into(), "{duration:?}");
    }
}

#[test]
fn a_link_that_does_not_return_with_the_others_is_dead() {
    let mut lan = Lan::settled(3);
    lan.run(&[0, 1, 2], SECOND * 30);
    assert_eq!(lan.run(&[0], SECOND * 15), [0]);
}

#[test]
fn the_last_node_with_answers_confirms_two_others() {
    let mut lan = Lan::settled(3);
    assert_eq!(lan.run(&[0, 1], SECOND * 3), [0, 1]);
}

#[test]
fn a_node_that_has_recovered_confirms_the_next_silence_at_once() {
    let mut lan = Lan::settled(2);
    lan.nodes[1].role = LinkRole::Owner;
    lan.nodes[1].knows_router = true;
    assert_eq!(lan.run(&[0], SECOND * 5), [0]);
    assert_eq!(lan.run(&[], SECOND * 2), NOBODY);
    assert_eq!(lan.run(&[1], SECOND * 3 / 2), [1]);
}

#[test]
fn a_standby_finds_its_dead_link_before_it_gets_an_address() {
    assert_eq!(Lan::settled(3).run(&[2], SECOND * 32), [2]);
}

#[test]
fn isolated_ports_use_the_router() {
    let mut lan = Lan::new(3, V4);
    lan.isolates_nodes = true;
    lan.run(&[], SECOND * 10);
    assert_eq!(lan.run(&[ROUTER], SECOND * 10), NOBODY);
    assert_eq!(lan.run(&[], SECOND * 5), NOBODY);
    assert_eq!(lan.run(&[0], SECOND * 2), [0]);
}

#[test]
fn a_node_that_never_had_an_answer_keeps_its_link() {
    assert_eq!(Lan::new(3, V4).run(&[0], SECOND * 60), NOBODY);
}

#[test]
fn a_restarted_process_finds_its_link_dead_again() {
    let mut lan = Lan::settled(3);
    lan.run(&[0], SECOND * 5);
    let previous = std::mem::take(&mut lan.nodes[0].monitor).reports();
    lan.nodes[0].probe = None;
    lan.nodes[0].role = LinkRole::Standby;
    assert_eq!(lan.run(&[0], SECOND), NOBODY);
    lan.nodes[0].monitor.inherit(&previous);
    assert_eq!(lan.run(&[0], SECOND * 2), [0]);
}

#[test]
fn restarted_processes_probe_a_host_that_the_kernel_has_forgotten() {
    for pattern in [V4, "fd00::1#/64", "fe80::1#/64"] {
        for role in [LinkRole::Owner, LinkRole::Standby] {
            // The only other member needs the router to confirm the silence.
            let mut lan = Lan::new(2, pattern);
            lan.run(&[], SECOND * 5);
            assert_eq!(lan.run(&[0], SECOND * 5), [0]);
            lan.nodes[0].knows_router = false;
            lan.nodes[0].role = role;
            for restart in 1..=2 {
                let previous = std::mem::take(&mut lan.nodes[0].monitor).reports();
                lan.nodes[0].probe = None;
                assert_eq!(lan.run(&[0], SECOND), NOBODY);
                lan.nodes[0].monitor.inherit(&previous);
                assert_eq!(lan.run(&[0], SECOND * 2), [0], "{pattern} {role:?}, restart {restart}");
            }
            assert_eq!(lan.run(&[], SECOND * 2), NOBODY);
        }
    }
}

#[test]
fn a_node_with_heartbeats_on_the_link_only_probes_for_others() {
    let mut lan = Lan::new(2, V4);
    lan.nodes[1].role = LinkRole::Heartbeats;
    lan.run(&[], SECOND * 10);
    assert_eq!((lan.nodes[1].packets, lan.nodes[1].monitor.reports().len()), (0, 0));
    assert_eq!(lan.run(&[0], SECOND * 3 / 2), [0]);
}

#[test]
fn probes_stay_below_the_limit_of_arp_inspection() {
    let mut lan = Lan::settled(5);
    let mut count_packets = |cut: &[usize]| {
        lan.nodes.iter_mut().for_each(|node| node.packets = 0);
        lan.run(cut, SECOND * 60);
        [lan.nodes[0].packets, lan.nodes[1].packets]
    };
    assert_eq!(count_packets(&[]), [120, 2]);
    let in_outage = count_packets(&[0, 1, 2, 3, 4]);
    assert!(in_outage.iter().all(|packets| *packets <= 60 * 5), "{in_outage:?}");
}
