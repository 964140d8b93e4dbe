pub(crate) mod largest;

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::daemon::status::document::{Announced, LastHolder, Role};
use crate::daemon::status::events::{Event, EventKind, Events};
use vipcast_base::findings::{Code, Finding, Kind};
use vipcast_base::keyed::{Map, Set};
use vipcast_base::observed::{AnnouncerState, BindFailure};
use vipcast_base::time::Until;
use vipcast_base::vip::{
    Claim, Condition, Facts, FenceAttributes, Grant, Interface, Leftovers, NodeHealth, Nodes, ObjectName, Owner,
    Preference, Route, Tenure, Via, Vip,
};
use vipcast_controller::reconcile::UnservedReason;
use vipcast_controller::request::ServiceRequest;
use vipcast_controller::{DesiredServices, ServiceVerdict};
use vipcast_ownership::drain::{DrainState, ManualDrain};
use vipcast_ownership::election::groups::{ElectionState, Elections};
use vipcast_ownership_core::election::history::{History, ObservedHolder};
use vipcast_ownership_core::election::{Candidate, Leadership};
use vipcast_protocols::bgp::adj_out::Unsendable as Why;
use vipcast_protocols::bgp::fsm::StateName;
use vipcast_protocols::bgp::{Advertised, PeerKey, PeerStatus};

const MOMENT: Moment = Moment { now: at(500), wall: Duration::from_secs(1_795_277_454) };

const fn at(secs: u64) -> Instant {
    Instant::from_boot(Duration::from_secs(secs))
}

fn vip() -> Vip {
    Vip::new("10.88.0.40".parse().unwrap())
}

fn key(last: u8) -> PeerKey {
    std::net::SocketAddr::from(([10, 77, 0, last], 179)).into()
}

fn peer(state: StateName) -> PeerStatus {
    PeerStatus { state, ..PeerStatus::unknown(at(400), false) }
}

/// A session that has the route.
fn advertised() -> PeerStatus {
    let route = vip().network();
    let advertised = Advertised { since: at(450), term: Some(7) };
    PeerStatus { announced: [(route, advertised)].into(), outstanding: [route].into(), ..peer(StateName::Established) }
}

fn lease() -> ObjectName {
    ObjectName::new("kube-system", "lock")
}

/// A node with one VIP, bound and advertised to one peer.
fn node(grant: Grant, leadership: Option<Leadership>) -> Snapshot {
    let lease = leadership.as_ref().map(|_| lease());
    let nodes = lease.clone().map_or(Nodes::Healthy, Nodes::Holder);
    let candidates = vec![Candidate { node: "n3".to_owned(), instance: "n3/1f".to_owned() }];
    let election = |leadership| ElectionState { leadership, candidates, ..ElectionState::default() };
    let all = lease.clone().zip(leadership.map(election)).into_iter().collect();
    Snapshot {
        facts: Facts {
            control_plane: vec![Claim::new(vip(), nodes.clone())].into(),
            grants: [(nodes, grant)].into(),
            ..Facts::default()
        },
        announcer: AnnouncerState { bound: [vip()].into(), ..AnnouncerState::default() },
        elections: Elections { is_enabled: lease.is_some(), main: lease, all },
        condition: Condition { health: NodeHealth::Healthy, reason: String::new(), ..Condition::default() },
        peers: [(key(1), advertised())].into(),
        ..Snapshot::empty(at(100))
    }
}

fn speaker() -> SpeakerConfig {
    let flags = [("bgppeers", "10.77.0.1:65001"), ("bgpPeerOptions", "*;description=leaf 1")];
    vipcast_announcer::bgp::speaker::settings(&vipcast_settings::testing::config(&flags, &[]), [10, 77, 0, 11].into())
}

impl Snapshot {
    fn report(&self) -> NodeStatus {
        let mut events = Events::default();
        events.push(Event { at: at(490), kind: EventKind::Peer, text: "something".to_owned() });
        let leadership_since = [(lease(), at(480))].into();
        let report = Report {
            has_only_routed_peers: false,
            node: "n1",
            started: at(100),
            snapshot: self,
            log: &EventLog { events, leadership_since, health_since: at(470) },
            speaker: &speaker(),
            netlink_failures: 0,
            moment: MOMENT,
        };
        report.document()
    }

    fn why_not(&self) -> Option<String> {
        self.report().vips.remove(0).why_not
    }
}

fn since(secs: u64) -> Since {
    Since::new(at(secs), &MOMENT)
}

fn advertise(until: Until, term: Option<u64>) -> Grant {
    Grant::Advertise { until, term, tenure: Tenure::Settled, preference: Preference::default() }
}

fn holder() -> Snapshot {
    let until = Instant::from_boot(Duration::from_millis(502_300));
    let term = 7;
    let leadership = Leadership::Held { until, term, attributes: FenceAttributes::BEST, successor: None };
    node(advertise(Until::At(until), Some(term)), Some(leadership))
}

fn follower(holder: Option<&str>, leftovers: Leftovers) -> Snapshot {
    let leadership = Leadership::Follower { holder: holder.map(str::to_owned), standby_until: None };
    let peers = [(key(1), peer(StateName::Established))].into();
    Snapshot { announcer: AnnouncerState::default(), peers, ..node(Grant::Withdraw(leftovers), Some(leadership)) }
}

/// The document's entry for [`advertised`].
fn expected_peer() -> document::Peer {
    document::Peer {
        peer: "10.77.0.1:179".to_owned(),
        description: Some("leaf 1".to_owned()),
        peer_as: Some(65001),
        local_as: Some(65000),
        router: None,
        state: "Established".to_owned(),
        since: since(400),
        local: None,
        times_up: 0,
        hold_time_seconds: None,
        bfd: None,
        last_error: None,
        last_down: None,
        last_sent: None,
        last_received: None,
        announced: vec!["10.88.0.40/32".to_owned()],
        unsendable: vec![],
        heard: None,
        messages: document::Counts::default(),
        notifications: document::Counts::default(),
    }
}

#[test]
fn a_holder_whose_peer_has_the_route() {
    let expected = NodeStatus {
        version: 1,
        vipcast: env!("CARGO_PKG_VERSION").to_owned(),
        node: "n1".to_owned(),
        time: "2026-11-21T16:10:54.000Z".to_owned(),
        started: since(100),
        mode: Mode::Lease,
        configuration: document::Configuration { since: since(100), refused: None, needs_restart: vec![] },
        vips: vec![document::Vip {
            address: "10.88.0.40".to_owned(),
            services: vec![],
            wanted: true,
            bound: true,
            announced_to: vec![Announced { peer: "10.77.0.1:179".to_owned(), since: since(450) }],
            withdrawing_from: vec![],
            why_not: None,
        }],
        services: vec![],
        leadership: Some(document::Leadership {
            lease: "kube-system/lock".to_owned(),
            role: Role::Holder,
            holder: Some("n1".to_owned()),
            term: Some(7),
            seconds_left: Some(2.3),
            since: since(480),
            last_holder: None,
            fit_others: vec!["n3".to_owned()],
            handover: None,
            renewed: None,
            changes: 0,
            handovers: 0,
        }),
        other_leases: vec![],
        other_nodes: vec![],
        balancers: vec![],
        health: document::HealthReport {
            state: "unchecked".to_owned(),
            since: since(470),
            reason: None,
            last_error: None,
        },
        drain: document::Drain {
            drained: false,
            by_hand: false,
            persistent: false,
            cordoned: false,
            since: None,
            done: false,
        },
        peers: vec![expected_peer()],
        events: vec![document::Event { at: since(490), kind: EventKind::Peer, text: "something".to_owned() }],
        event_counts: [(EventKind::Peer, 1)].into(),
        netlink_failures: 0,
        ..NodeStatus::default()
    };
    assert_eq!(holder().report(), expected);
}

#[test]
fn the_last_holder_and_the_handover_are_reported() {
    let former = Some(ObservedHolder { node: "n2".to_owned(), fenced: false });
    let history = History { former, offered_to: Some("n3".to_owned()), ..History::default() };
    let reported = |leadership: Leadership, history: History| {
        let mut node = holder();
        node.elections.all.insert(lease(), ElectionState { leadership, history, ..ElectionState::default() });
        node.report().leadership.map(|leadership| (leadership.last_holder, leadership.handover)).unwrap()
    };
    let held = |successor: Option<&str>| Leadership::Held {
        until: at(600),
        term: 7,
        attributes: FenceAttributes::BEST,
        successor: successor.map(str::to_owned),
    };
    let unfenced = || Some(LastHolder { node: "n2".to_owned(), fenced: false });
    assert_eq!(reported(held(None), history.clone()), (unfenced(), Some("handover to n3 in progress".to_owned())));
    let taken = "n3 has acquired the lease; this node announces until it takes over".to_owned();
    assert_eq!(reported(held(Some("n3")), history.clone()), (unfenced(), Some(taken)));
    assert_eq!(reported(Leadership::UNKNOWN, history), (unfenced(), None));
    assert_eq!(reported(held(None), History::default()), (None, None));
}

#[test]
fn an_unwanted_vip_has_a_reason() {
    assert_eq!(follower(Some("n2"), Leftovers::Remove).why_not().as_deref(), Some("n2 holds the lease"));
    assert_eq!(follower(None, Leftovers::Remove).why_not().as_deref(), Some("this node is shutting down"));
    let unknown = follower(None, Leftovers::Keep).why_not();
    assert_eq!(unknown.as_deref(), Some("the lease has no known holder"));
    let twin = follower(Some("n1"), Leftovers::Foreign);
    assert_eq!(twin.why_not().as_deref(), Some("another process on this node holds the lease under this node's name"));
    let anycast = |health, reason: &str, leftovers| {
        let condition = Condition { health, reason: reason.to_owned(), ..Condition::default() };
        Snapshot { condition, ..node(Grant::Withdraw(leftovers), None) }.why_not()
    };
    assert_eq!(
        anycast(NodeHealth::Unhealthy, "503", Leftovers::Remove).as_deref(),
        Some("this node is unhealthy: 503")
    );
    assert_eq!(anycast(NodeHealth::Healthy, "", Leftovers::Remove).as_deref(), Some("this node is shutting down"));
    let unchecked = anycast(NodeHealth::Unknown, "no health check is over yet", Leftovers::Keep);
    assert_eq!(unchecked.as_deref(), Some("no health check is over yet"));
    let mut late = holder();
    late.facts.grants.insert(Nodes::Holder(lease()), advertise(Until::At(at(500)), Some(7)));
    assert_eq!(late.why_not().as_deref(), Some("the lease was not renewed in time"));
}

#[test]
fn each_vip_follows_its_own_lease() {
    let mut node = holder();
    let other = ObjectName::new("kube-system", "other");
    let leadership = follower(Some("n2"), Leftovers::Remove);
    let second = Vip::new("10.88.0.41".parse().unwrap());
    let first = node.facts.control_plane[0].clone();
    node.facts.control_plane = vec![first, Claim::new(second, Nodes::Holder(other.clone()))].into();
    node.facts.grants.insert(Nodes::Holder(other.clone()), Grant::Withdraw(Leftovers::Remove));
    node.elections.all.insert(other, leadership.elections.all[&lease()].clone());
    let status = node.report();
    let whys: Vec<Option<&str>> = status.vips.iter().map(|vip| vip.why_not.as_deref()).collect();
    assert_eq!(whys, [None, Some("n2 holds the lease")]);
    let leases = status.leadership.iter().chain(&status.other_leases);
    let holders: Vec<(&str, Option<&str>)> = leases.map(|l| (l.lease.as_str(), l.holder.as_deref())).collect();
    assert_eq!(holders, [("kube-system/lock", Some("n1")), ("kube-system/other", Some("n2"))]);
}

fn verdict(name: &str, created: i64) -> ServiceVerdict {
    ServiceVerdict {
        pool_request: None,
        evidence: vipcast_controller::request::evidence::Evidence::default(),
        name: ObjectName::new("a", name),
        request: Arc::new(ServiceRequest { created, ..ServiceRequest::default() }),
        addresses: vec![[10, 0, 0, 9].into()],
        interface: Interface::None,
        nodes: Nodes::All,
        served: Vec::new(),
        unserved_reason: Some(UnservedReason::NodeLocal("reason".to_owned())),
        awaits_cleanup: false,
        refusals: Vec::new(),
        is_status_wrong: false,
        is_served_here: false,
        has_local_endpoint: false,
        needs_address: false,
    }
}

fn with_services(verdicts: impl IntoIterator<Item = ServiceVerdict>) -> Snapshot {
    let verdicts = verdicts.into_iter().map(|verdict| (verdict.name.clone(), Arc::new(verdict))).collect();
    Snapshot { services: Arc::new(DesiredServices { verdicts, ..DesiredServices::default() }), ..holder() }
}

#[test]
fn vips_and_services_are_listed_oldest_first() {
    let [low, middle, high] = [1, 2, 3].map(|last| std::net::IpAddr::from([10, 0, 0, last]));
    let verdicts = [
        ServiceVerdict { addresses: vec![low], ..verdict("new", 2) },
        ServiceVerdict { addresses: vec![high, middle], ..verdict("old", 1) },
    ];
    let mut node = with_services(verdicts.clone());
    for verdict in verdicts {
        for address in verdict.addresses {
            let claim =
                Claim { owner: Owner::Service(verdict.name.clone()), ..Claim::new(Vip::new(address), Nodes::All) };
            node.facts.services.insert(claim.vip, [claim].into());
        }
    }
    let status = node.report();
    let addresses: Vec<&str> = status.vips.iter().map(|vip| vip.address.as_str()).collect();
    assert_eq!(addresses, ["10.88.0.40", "10.0.0.3", "10.0.0.2", "10.0.0.1"]);
    let names: Vec<&str> = status.services.iter().map(|service| service.name.as_str()).collect();
    assert_eq!(names, ["a/old", "a/new"]);
}

#[test]
fn a_service_is_down_if_it_has_an_error() {
    let mut node = with_services([verdict("old", 1), verdict("new", 2), verdict("warned", 3), verdict("elsewhere", 4)]);
    let error = |name, cause| Finding::error(Code::new("test"), Kind::Service.named(name), cause, "");
    let warning = Finding::warning(Code::new("test"), Kind::Service.named("a/warned"), "", "");
    node.findings = Arc::new([error("a/new", "first"), error("a/new", "second"), error("a/old", ""), warning].into());
    assert_eq!(node.report().services_down, ["a/old", "a/new"]);
}

#[test]
fn a_missing_route_has_a_reason() {
    let with =
        |peer: PeerStatus| Snapshot { peers: [(key(1), advertised()), (key(2), peer)].into(), ..holder() }.why_not();
    let lost = |state| PeerStatus { established_count: 1, ..peer(state) };
    let idle = PeerStatus { last_error: Some("connect: refused".into()), ..lost(StateName::Idle) };
    let unsendable = [(vip().network(), Why::NoNextHop)].into();
    let cases = [
        (advertised(), None),
        (idle, Some("10.77.0.2:179 is Idle: connect: refused")),
        (lost(StateName::Connect), Some("10.77.0.2:179 is Connect")),
        (peer(StateName::Established), Some("advertising to 10.77.0.2:179")),
        (
            PeerStatus { unsendable, ..peer(StateName::Established) },
            Some("not sent to 10.77.0.2:179: the session has no next hop for this address family"),
        ),
    ];
    for (peer, why) in cases {
        assert_eq!(with(peer).as_deref(), why);
    }
    let unbound = |failures| {
        Snapshot { announcer: AnnouncerState { failures, ..AnnouncerState::default() }, ..holder() }.why_not()
    };
    assert_eq!(unbound(Map::new()).as_deref(), Some("binding the VIP"));
    let failure = [(vip(), BindFailure::local("no such device"))].into();
    assert_eq!(unbound(failure).as_deref(), Some("failed to bind the VIP: no such device"));
}

#[test]
fn a_peer_that_was_never_established_counts_only_while_no_peer_has_the_route() {
    let with = |first| Snapshot { peers: [(key(1), first), (key(2), peer(StateName::Connect))].into(), ..holder() };
    let status = with(advertised()).report();
    let states: Vec<&str> = status.peers.iter().map(|peer| peer.state.as_str()).collect();
    assert_eq!((&status.vips[0].why_not, states), (&None, vec!["Established", "Connect"]));
    let why_not = with(peer(StateName::Idle)).why_not();
    assert_eq!(why_not.as_deref(), Some("10.77.0.1:179 is Idle; 10.77.0.2:179 is Connect"));
}

#[test]
fn a_member_that_does_not_vote_yet_is_not_ready() {
    let status = Snapshot { is_not_voting: true, ..holder() }.report();
    let reported = "n1 is not ready (state: waiting): this election member is not voting yet";
    assert_eq!((status.is_ready(), status.unready_message().as_str()), (false, reported));
}

#[test]
fn a_drain_is_done_when_no_peer_holds_anything_and_nothing_is_bound() {
    let by_hand = Some(ManualDrain { persistent: true });
    let drains = DrainState { manual: by_hand, cordoned: false, since: Some(at(495)), is_effective: true };
    let node = |peer: PeerStatus, bound: Set<Vip>| Snapshot {
        announcer: AnnouncerState { bound, ..AnnouncerState::default() },
        peers: [(key(1), peer)].into(),
        drains: drains.clone(),
        condition: Condition {
            health: NodeHealth::Drained,
            reason: "drained by its operator".to_owned(),
            ..Condition::default()
        },
        ..node(Grant::Withdraw(Leftovers::Remove), None)
    };
    let gone = || peer(StateName::Established);
    let going = PeerStatus { outstanding: [vip().network()].into(), ..gone() };
    let status = node(going, [vip()].into()).report();
    assert_eq!((status.drain.done, status.health.state.as_str()), (false, "drained"));
    let expected = document::Vip {
        address: "10.88.0.40".to_owned(),
        services: vec![],
        wanted: false,
        bound: true,
        announced_to: vec![],
        withdrawing_from: vec!["10.77.0.1:179".to_owned()],
        why_not: Some("this node is drained".to_owned()),
    };
    assert_eq!(status.vips, [expected]);
    assert!(!node(gone(), [vip()].into()).report().drain.done);
    let done = node(gone(), Set::new()).report().drain;
    let expected = document::Drain {
        drained: true,
        by_hand: true,
        persistent: true,
        cordoned: false,
        since: Some(since(495)),
        done: true,
    };
    assert_eq!(done, expected);
    // For example, graceful shutdown has not been signalled yet.
    let waiting = DrainState { is_effective: false, ..drains.clone() };
    assert!(!Snapshot { drains: waiting, ..node(gone(), Set::new()) }.report().drain.done);
}

#[test]
fn an_address_is_advertised_to_the_selected_peers_that_have_its_aggregate() {
    let route = Route {
        prefix_length: 24,
        peers: Some(Arc::new(["leaf".into()].into())),
        communities: vipcast_wire::bgp::Communities::default(),
        local_pref: None,
        prepend: None,
    };
    let prefix = route.prefix(vip());
    let mut snapshot = node(advertise(Until::Forever, None), None);
    let via = Via::Routes([route].into());
    snapshot.facts.control_plane = vec![Claim { via, ..Claim::new(vip(), Nodes::Healthy) }].into();
    snapshot.announcer = AnnouncerState::default();
    snapshot.peers = [(key(2), peer(StateName::Idle))].into();
    assert_eq!(snapshot.why_not().as_deref(), Some("the BGPAdvertisements select none of this node's peers"));

    let mut leaf = PeerStatus { names: Arc::new(["leaf".into()].into()), ..peer(StateName::Established) };
    snapshot.peers.insert(key(1), leaf.clone());
    assert_eq!(snapshot.why_not().as_deref(), Some("advertising to 10.77.0.1:179"));

    leaf.announced.insert(prefix, Advertised { since: at(450), term: None });
    snapshot.peers.insert(key(1), leaf);
    let vip = snapshot.report().vips.remove(0);
    let announced_to = vec![Announced { peer: "10.77.0.1:179".to_owned(), since: since(450) }];
    assert_eq!((vip.wanted, vip.bound, vip.announced_to, vip.why_not), (true, false, announced_to, None));
}
