use std::net::{IpAddr, Ipv6Addr};

use serde_json::json;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpSocket;
use tokio::task::JoinHandle;

use super::*;
use crate::settings::MemberConfig;

const LEASE: Duration = Duration::from_secs(2);
const LIMIT: Duration = Duration::from_secs(5);
const SECRET: &[u8] = b"thirty-two bytes that nobody else knows";

/// Members on this host, which each test has for itself: 127.N.0.1. No connection of others is given one of these ports,
/// as could happen to a free one while its member is restarted.
fn places<const N: usize>(host: impl Into<IpAddr>) -> [MemberConfig; N] {
    let (mut number, host) = (0, host.into().to_string());
    std::array::from_fn(|_| {
        number += 1;
        MemberConfig { id: format!("n{number}"), host: host.clone(), port: 10_000 + number }
    })
}

fn start(all: &[MemberConfig], own: usize, secret: Option<&[u8]>) -> (Member, JoinHandle<()>) {
    let others = all.iter().filter(|other| **other != all[own]).cloned().collect();
    let config = MembersConfig { own: all[own].clone(), others, leads: own == 0, key_file: None };
    let (member, run) = Member::new(config, secret, LEASE, true).unwrap();
    (member, tokio::spawn(run))
}

fn write(over: Option<u64>, number: u64) -> Wish<Value> {
    Wish::Replace(over, Numbered { number, value: json!({ "number": number }) })
}

async fn number(member: &Member, wish: Wish<Value>) -> Result<Option<u64>, Trouble> {
    member.propose("a", wish, LIMIT).await.map(|value| value.map(|value| value.number))
}

#[tokio::test]
async fn a_majority_keeps_a_value_and_who_forgot_it_waits() {
    let all = places::<3>([127, 1, 0, 1]);
    let [one, two, three] = [0, 1, 2].map(|own| start(&all, own, Some(SECRET)));
    assert_eq!(number(&one.0, write(None, 1)).await, Ok(Some(1)));
    assert_eq!(number(&two.0, write(None, 2)).await, Err(Trouble::Differs));
    assert_eq!(number(&three.0, write(Some(1), 3)).await, Ok(Some(3)));
    let mut learned = two.0.learned();
    let told = timeout(LIMIT, learned.wait_for(|learned| learned["a"].1.number == 3)).await;
    assert!(told.unwrap().is_ok());
    // One that is gone is no loss; two are.
    three.1.abort();
    assert_eq!(number(&one.0, write(Some(3), 4)).await, Ok(Some(4)));
    two.1.abort();
    let alone = one.0.propose("a", Wish::Read, Duration::from_secs(1)).await;
    assert!(matches!(alone, Err(Trouble::NoMajority { needed: 2, members: 3, .. })), "{alone:?}");
    // A new process votes when nothing hangs on what it forgot, and not before.
    let began = now();
    let (anew, _run) = start(&all, 2, Some(SECRET));
    assert_eq!(number(&anew, Wish::Read).await, Ok(Some(4)));
    assert!(now() >= began + LEASE);
}

#[tokio::test]
async fn five_members_bear_the_loss_of_two() {
    let all = places::<5>(Ipv6Addr::LOCALHOST);
    let [one, _two, three, four, five] = [0, 1, 2, 3, 4].map(|own| start(&all, own, None));
    assert_eq!(number(&one.0, write(None, 1)).await, Ok(Some(1)));
    four.1.abort();
    five.1.abort();
    assert_eq!(number(&one.0, write(Some(1), 2)).await, Ok(Some(2)));
    three.1.abort();
    let two_left = one.0.propose("a", Wish::Read, Duration::from_secs(1)).await;
    assert!(matches!(two_left, Err(Trouble::NoMajority { needed: 3, members: 5, .. })), "{two_left:?}");
}

#[tokio::test]
async fn a_connection_from_a_strangers_address_is_closed() {
    let all = places::<3>([127, 2, 0, 1]);
    let members = [0, 1, 2].map(|own| start(&all, own, None));
    // By then they listen.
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
async fn whoever_does_not_know_the_secret_is_no_member() {
    let all = places::<3>([127, 3, 0, 1]);
    let members = [(0, Some(SECRET)), (1, Some(&b"another secret that is as long as the other one"[..])), (2, None)]
        .map(|(own, secret)| start(&all, own, secret));
    let trouble = |voting| Err(Trouble::NoMajority { needed: 2, members: 3, voting });
    for (member, _) in &members {
        let found = member.propose("a", Wish::Read, LEASE + Duration::from_secs(2)).await;
        assert!(found == trouble(0) || found == trouble(1), "{found:?}");
    }
}

#[tokio::test]
async fn what_a_proposer_began_that_is_gone_is_finished() {
    let all = places::<3>([127, 4, 0, 1]);
    let members = [0, 1, 2].map(|own| start(&all, own, None));
    assert_eq!(number(&members[0].0, write(None, 1)).await, Ok(Some(1)));
    let (ballot, new) = (Ballot { round: micros() + 1000, by: 9 }, Numbered { number: 2, value: json!(2) });
    let answer = members[1].0.answer(Question::On("a".to_owned(), Request::Accept(ballot, new)));
    assert!(matches!(answer, Answer::Reply(Reply::Accepted)), "{answer:?}");
    let mut learned = members[2].0.learned();
    let is_known = |learned: &Learned| learned.get("a").is_some_and(|(_, value)| value.number == 2);
    assert!(timeout(LIMIT, learned.wait_for(is_known)).await.is_ok());
}

#[tokio::test]
async fn whose_clock_is_far_ahead_is_in_nobodys_way() {
    let all = places::<3>([127, 6, 0, 1]);
    let members = [0, 1, 2].map(|own| start(&all, own, None));
    let mut ahead = Acceptor::default();
    ahead.answer(Request::Prepare(Ballot { round: micros() + 2 * MAX_CLOCK_LEAD_MICROS, by: 9 }));
    members[0].0.0.acceptors.lock().unwrap().insert("a".to_owned(), ahead);
    assert_eq!(number(&members[1].0, write(None, 1)).await, Ok(Some(1)));
    assert_eq!(number(&members[2].0, write(Some(1), 2)).await, Ok(Some(2)));
    // Its clock was set right.
    assert_eq!([members[0].0.reset_after_clock_step(), members[0].0.reset_after_clock_step()], [true, false]);
    assert!(!members[0].0.votes() && members[1].0.votes());
    // It was new with the others, and is not any more: it waits for a lease.
    let [own, other] = [0, 1].map(|one| match members[one].0.answer(Question::Greet) {
        Answer::Greeting(greeting, _) => greeting,
        other => panic!("{other:?}"),
    });
    assert_eq!(founders(&own, &[other], 3), None);
}

#[tokio::test]
async fn who_was_told_a_value_is_not_new() {
    let (member, _run) = start(&places::<3>([127, 5, 0, 1]), 0, None);
    let is = |state| matches!(member.answer(Question::Greet), Answer::Greeting(greeting, _) if greeting.state == state);
    assert!(is(State::New));
    let (ballot, value) = (Ballot { round: 1, by: 9 }, Numbered { number: 1, value: json!(1) });
    assert!(matches!(member.answer(Question::Learn("a".to_owned(), ballot, value)), Answer::Learned));
    assert!(is(State::Waiting));
}
