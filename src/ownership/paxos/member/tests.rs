use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::*;
use vipcast_host::namespace::closed_port;
use vipcast_ownership_core::paxos::replica::MAX_CLOCK_LEAD_MICROS;
use vipcast_ownership_core::paxos::voting::{VotingState, founders};
use vipcast_ownership_core::paxos::{Operation, Reply, Request};
use vipcast_runtime::clock::now;

const LEASE: Duration = Duration::from_secs(2);
const LIMIT: Duration = Duration::from_secs(5);
const SECRET: &[u8] = b"thirty-two bytes that nobody else knows";

/// Members at a loopback address that no other test uses. The ports are below the ephemeral range, so that no outgoing
/// connection takes one while its member restarts.
fn configs<const N: usize>(host: impl Into<IpAddr>) -> [MemberConfig; N] {
    let host = host.into().to_string();
    let mut number = 0;
    std::array::from_fn(|_| {
        number += 1;
        MemberConfig { id: format!("n{number}"), host: host.clone(), port: 10_000 + number }
    })
}

fn start(all: &[MemberConfig], own: usize, secret: Option<&[u8]>) -> (Member, JoinHandle<()>) {
    let others = all.iter().filter(|other| **other != all[own]).cloned().collect();
    let config = MembersConfig { own: all[own].clone(), others, leads: own == 0, key_file: None };
    let (member, run) = Member::create(config, secret, LEASE, true).unwrap();
    (member, tokio::spawn(run))
}

async fn wait_for_vote(member: &Member) {
    let mut votes = member.0.votes.subscribe();
    let result = timeout(LIMIT, votes.wait_for(|votes| *votes)).await;
    assert!(result.unwrap().is_ok());
}

fn write(expected: Option<u64>, number: u64) -> Operation<Value> {
    Operation::Replace(expected, Versioned { number, value: json!({ "number": number }) })
}

async fn number(member: &Member, operation: Operation<Value>) -> Result<Option<u64>, ProposalError> {
    member.propose("a", operation, LIMIT).await.map(|value| value.map(|value| value.number))
}

#[tokio::test]
async fn a_majority_keeps_a_value_and_a_restarted_member_waits() {
    let all = configs::<3>([127, 1, 0, 1]);
    let [one, two, three] = [0, 1, 2].map(|own| start(&all, own, Some(SECRET)));
    assert_eq!(number(&one.0, write(None, 1)).await, Ok(Some(1)));
    assert_eq!(number(&two.0, write(None, 2)).await, Err(ProposalError::Mismatch));
    assert_eq!(number(&three.0, write(Some(1), 3)).await, Ok(Some(3)));
    let mut learned = two.0.learned();
    let received = timeout(LIMIT, learned.wait_for(|learned| learned["a"].1.number == 3)).await;
    assert!(received.unwrap().is_ok());
    // The quorum survives the loss of one member, but not of two.
    three.1.abort();
    assert_eq!(number(&one.0, write(Some(3), 4)).await, Ok(Some(4)));
    two.1.abort();
    let alone = one.0.propose("a", Operation::Read, Duration::from_secs(1)).await;
    assert!(matches!(alone, Err(ProposalError::NoMajority { needed: 2, members: 3, .. })), "{alone:?}");
    // A restarted member votes only after one lease duration.
    let began = now();
    let (restarted, _run) = start(&all, 2, Some(SECRET));
    assert_eq!(number(&restarted, Operation::Read).await, Ok(Some(4)));
    assert!(now() >= began + LEASE);
}

#[tokio::test]
async fn five_members_tolerate_the_loss_of_two() {
    let all = configs::<5>(Ipv6Addr::LOCALHOST);
    let [one, _two, three, four, five] = [0, 1, 2, 3, 4].map(|own| start(&all, own, None));
    assert_eq!(number(&one.0, write(None, 1)).await, Ok(Some(1)));
    four.1.abort();
    five.1.abort();
    assert_eq!(number(&one.0, write(Some(1), 2)).await, Ok(Some(2)));
    three.1.abort();
    let two_left = one.0.propose("a", Operation::Read, Duration::from_secs(1)).await;
    assert!(matches!(two_left, Err(ProposalError::NoMajority { needed: 3, members: 5, .. })), "{two_left:?}");
}

#[tokio::test]
async fn a_connection_from_an_unknown_address_is_closed() {
    let all = configs::<3>([127, 2, 0, 1]);
    let members = [0, 1, 2].map(|own| start(&all, own, None));
    // After a successful write the members are listening.
    assert_eq!(number(&members[0].0, write(None, 1)).await, Ok(Some(1)));
    let is_closed = async |from: [u8; 4]| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((from, 0).into()).unwrap();
        let mut stream = socket.connect(([127, 2, 0, 1], all[0].port).into()).await.unwrap();
        timeout(Duration::from_secs(1), stream.read_u8()).await.is_ok()
    };
    assert_eq!((is_closed([127, 2, 0, 2]).await, is_closed([127, 2, 0, 1]).await), (true, false));
}

#[tokio::test]
async fn members_with_different_keys_form_no_quorum() {
    let all = configs::<3>([127, 3, 0, 1]);
    let members = [(0, Some(SECRET)), (1, Some(&b"another secret that is as long as the other one"[..])), (2, None)]
        .map(|(own, secret)| start(&all, own, secret));
    let no_quorum = |voting| Err(ProposalError::NoMajority { needed: 2, members: 3, voting });
    for (member, _) in &members {
        let found = member.propose("a", Operation::Read, LEASE + Duration::from_secs(2)).await;
        assert!(found == no_quorum(0) || found == no_quorum(1), "{found:?}");
    }
}

#[tokio::test]
async fn the_write_of_a_failed_proposer_is_completed() {
    let all = configs::<3>([127, 4, 0, 1]);
    let members = [0, 1, 2].map(|own| start(&all, own, None));
    assert_eq!(number(&members[0].0, write(None, 1)).await, Ok(Some(1)));
    let ballot = Ballot { round: wall_micros() + 1000, by: 9 };
    let new = Versioned { number: 2, value: json!(2) };
    let response = members[1].0.handle(MemberRequest::Paxos("a".to_owned(), Request::Accept(ballot, new)));
    assert!(matches!(response, MemberResponse::Reply(Reply::Accepted)), "{response:?}");
    let mut learned = members[2].0.learned();
    let is_known = |learned: &Learned| learned.get("a").is_some_and(|(_, value)| value.number == 2);
    assert!(timeout(LIMIT, learned.wait_for(is_known)).await.is_ok());
}

#[tokio::test]
async fn a_burst_of_requests_stays_within_the_connection_limit() {
    let all = configs::<3>([127, 8, 0, 1]);
    let members = [0, 1, 2].map(|own| start(&all, own, None));
    // All members are listening once the first has had a response from both others.
    let first = &members[0].0;
    let listening = async {
        while !first.probe_members().await.is_empty() {
            tokio::task::yield_now().await;
        }
    };
    timeout(LIMIT, listening).await.unwrap();

    let link = &first.0.links[0];
    let responses = join_all((0..40).map(|_| link.call(&MemberRequest::Greet))).await;
    assert!(responses.iter().all(Result::is_ok), "{responses:?}");
}

/// The one-way delay between slow members.
const LATENCY: Duration = Duration::from_millis(60);

/// Returns an address that leads to `member` with [`LATENCY`].
async fn behind_slow_link(member: &MemberConfig) -> MemberConfig {
    let host: IpAddr = member.host.parse().unwrap();
    let target = (host, member.port).into();
    let listener = TcpListener::bind((host, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind((host, 0).into()).unwrap();
            let Ok(server) = socket.connect(target).await else { continue };
            let (from_client, to_client) = client.into_split();
            let (from_server, to_server) = server.into_split();
            tokio::spawn(forward_late(from_client, to_server));
            tokio::spawn(forward_late(from_server, to_client));
        }
    });
    MemberConfig { port, ..member.clone() }
}

async fn forward_late(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> io::Result<()> {
    let mut chunk = [0; 4096];
    loop {
        let length = from.read(&mut chunk).await?;
        if length == 0 {
            return Ok(());
        }
        sleep(LATENCY).await;
        to.write_all(&chunk[..length]).await?;
    }
}

#[tokio::test]
async fn slow_members_settle_after_many_unfinished_writes() {
    let all = configs::<3>([127, 7, 0, 1]);
    let proxies = join_all(all.iter().map(behind_slow_link)).await;
    let members = [0, 1, 2].map(|own| {
        let mut seen = proxies.clone();
        seen[own] = all[own].clone();
        start(&seen, own, None)
    });
    for (member, _) in &members {
        wait_for_vote(member).await;
    }

    // Duelling proposers have left each member with values that no other has accepted.
    let value = Versioned { number: 1, value: json!(1) };
    let first_round = wall_micros();
    for round in first_round..first_round + 10 {
        for (by, (member, _)) in (1..).zip(&members) {
            member.handle(MemberRequest::Paxos("a".to_owned(), Request::Accept(Ballot { round, by }, value.clone())));
        }
    }

    for (member, _) in &members {
        let mut learned = member.learned();
        assert!(timeout(LIMIT, learned.wait_for(|learned| learned.contains_key("a"))).await.is_ok());
    }
    for version in 1..6 {
        let renewal = members[0].0.propose("a", write(Some(version), version + 1), LEASE).await;
        assert!(renewal.is_ok(), "version {version}: {renewal:?}");
    }
}

#[tokio::test]
async fn a_clock_that_is_far_ahead_blocks_no_other_member() {
    let all = configs::<3>([127, 6, 0, 1]);
    let members = [0, 1, 2].map(|own| start(&all, own, None));
    wait_for_vote(&members[0].0).await;
    let ahead = wall_micros() + 2 * MAX_CLOCK_LEAD_MICROS;
    let prepare = MemberRequest::Paxos("a".to_owned(), Request::Prepare(Ballot { round: ahead, by: 9 }));
    let (promise, _) = members[0].0.with_replica(|replica| replica.handle(ahead, prepare));
    assert_eq!(promise, MemberResponse::Reply(Reply::Current(None)));
    assert_eq!(number(&members[1].0, write(None, 1)).await, Ok(Some(1)));
    assert_eq!(number(&members[2].0, write(Some(1), 2)).await, Ok(Some(2)));
    // Its clock has been corrected.
    assert_eq!([members[0].0.reset_after_clock_step(), members[0].0.reset_after_clock_step()], [true, false]);
    assert!(!members[0].0.votes() && members[1].0.votes());
    // After the reset it is no longer a founder, so it waits for one lease duration.
    let [own, other] = [0, 1].map(|one| match members[one].0.handle(MemberRequest::Greet) {
        MemberResponse::Greeting(greeting, _) => greeting,
        other => panic!("{other:?}"),
    });
    assert_eq!(founders(&own, &[other], 3), None);
}

#[tokio::test]
async fn a_member_that_has_learned_a_value_is_not_new() {
    let (member, _run) = start(&configs::<3>([127, 5, 0, 1]), 0, None);
    let is = |state| matches!(member.handle(MemberRequest::Greet), MemberResponse::Greeting(greeting, _) if greeting.state == state);
    assert!(is(VotingState::New));
    let ballot = Ballot { round: 1, by: 9 };
    let value = Versioned { number: 1, value: json!(1) };
    assert!(matches!(member.handle(MemberRequest::Learn("a".to_owned(), ballot, value)), MemberResponse::Learned));
    assert!(is(VotingState::Waiting));
}

/// A member that does not run, whose `count` other members refuse connections at the returned sockets.
fn among_closed_ports(count: usize, is_clean: bool) -> (Member, Vec<TcpSocket>) {
    let (sockets, addresses): (Vec<_>, Vec<_>) = (0..=count).map(|_| closed_port()).unzip();
    let member = |(number, address): (usize, &SocketAddr)| MemberConfig {
        id: format!("n{number}"),
        host: address.ip().to_string(),
        port: address.port(),
    };
    let mut others: Vec<_> = addresses.iter().enumerate().map(member).collect();
    let config = MembersConfig { own: others.remove(0), others, leads: false, key_file: None };
    (Member::create(config, None, LEASE, is_clean).unwrap().0, sockets)
}

#[tokio::test]
async fn a_member_whose_node_still_has_a_vip_is_not_new() {
    let state = |is_clean| among_closed_ports(2, is_clean).0.greeting().state;
    assert_eq!([true, false].map(state), [VotingState::New, VotingState::Waiting]);
}

#[tokio::test]
async fn a_missing_quorum_is_reported_with_the_unreachable_members() {
    let (member, _sockets) = among_closed_ports(2, true);
    member.0.links[0].greet().await;
    assert_eq!((member.link_errors().len(), member.quorum_error()), (1, None));

    let failures = member.probe_members().await;
    assert_eq!(Vec::from_iter(failures.iter().map(|(member, _)| member.id.as_str())), ["n1", "n2"]);
    let refused = &failures[0].1;
    let expected = format!("no quorum: 2 of 3 election members must be reachable; n1: {refused}; n2: {refused}");
    assert_eq!(member.quorum_error(), Some(expected));
}

#[tokio::test]
async fn one_member_alone_cannot_list_the_registers() {
    let (member, _sockets) = among_closed_ports(2, true);
    member.vote_after_waiting(LEASE);
    assert_eq!(member.try_list_names().await, Err(ProposalError::no_majority(3, 1)));
}
