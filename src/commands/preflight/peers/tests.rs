use std::io::{ErrorKind, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::process::{Child, Command};

use futures::future::poll_immediate;

use super::*;
use crate::daemon::testing::{peer, status};
use vipcast_host::namespace::{Neighbor, ip, isolate};
use vipcast_settings::testing::config;

fn verdicts(checks: &[Check]) -> Vec<Verdict> {
    checks.iter().map(|check| check.verdict).collect()
}

/// The result for a peer that is expected in AS 65001.
fn probed(outcome: Reach) -> PeerCheck {
    classify_probe(String::new(), &config(&[], &[]).bgp.peers[0], Ok(outcome))
}

fn answer(asn: Option<u32>) -> PeerCheck {
    probed(Reach::Answers { from: ([10, 0, 0, 11], 40000).into(), asn })
}

#[test]
fn an_unreachable_peer_is_an_error_unless_another_one_is_usable() {
    use Verdict::{Error, Pass, Warning};
    let others: [(fn() -> PeerCheck, _); 7] = [
        (|| answer(Some(65001)), [Warning, Pass]),
        (|| answer(None), [Warning, Pass]),
        (|| answer(Some(65002)), [Error, Error]),
        (|| probed(Reach::Refused), [Error, Error]),
        (|| existing_session(String::new(), "vipcast"), [Warning, Pass]),
        (|| existing_session(String::new(), "kube-vip"), [Warning, Warning]),
        (|| existing_session(String::new(), "bird"), [Error, Error]),
    ];
    for (other, expected) in others {
        for outcome in [Reach::Refused, Reach::TimedOut, Reach::Closes, Reach::OutOfReach] {
            let checks = downgrade_unreachable(vec![probed(outcome), other()]);
            assert_eq!(verdicts(&checks), expected, "{checks:?}");
        }
    }
}

#[test]
fn a_peer_in_another_as_stays_an_error() {
    let checks = downgrade_unreachable(vec![answer(Some(65001)), answer(Some(65002))]);
    assert_eq!(verdicts(&checks), [Verdict::Pass, Verdict::Error]);
}

/// Isolates the test, and cables it to a router at 10.0.0.1.
async fn router() -> (Neighbor, TcpListener) {
    isolate();
    let router = Neighbor::new();
    router.cable("lan").await;
    ip("address add 10.0.0.11/24 dev lan");
    router.ip("address add 10.0.0.1/24 dev lan");
    let listener = router.enter(|| TcpListener::bind("10.0.0.1:179").unwrap());
    (router, listener)
}

/// A connection with the router that belongs to another process. Dropping it closes it from the router's side.
struct OtherConnection {
    process: Child,
    accepted: TcpStream,
}

impl OtherConnection {
    fn open(listener: &TcpListener) -> Self {
        let connection = OwnedFd::from(TcpStream::connect("10.0.0.1:179").unwrap());
        let process = Command::new("cat").stdin(connection).spawn().unwrap();
        let (accepted, _) = listener.accept().unwrap();
        Self { process, accepted }
    }
}

impl Drop for OtherConnection {
    fn drop(&mut self) {
        self.accepted.shutdown(Shutdown::Both).unwrap();
        self.process.wait().unwrap();
    }
}

/// Checks the router while another process has one connection after another. Each lasts for so many of the check's
/// searches, and only the very last search may conclude it. Returns the finding.
async fn check_beside(searches: &[u8]) -> String {
    let (_router, listener) = router().await;
    let speaker = speaker::settings(&config(&[("interface", "lo")], &[]), Ipv4Addr::new(10, 0, 0, 11));
    let mut check = pin!(probe(String::new(), &speaker.peers[0], &speaker, Probe::Connect));
    let mut result = None;
    for count in searches {
        let _connection = OtherConnection::open(&listener);
        for _ in 0..*count {
            assert!(result.is_none(), "the check has ended too early");
            // The check advances only when it is polled, so each poll is one search.
            result = poll_immediate(&mut check).await;
            sleep(RETRY_INTERVAL).await;
        }
    }
    match result {
        Some(result) => result.check.finding,
        None => check.await.check.finding,
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_peer_is_probed_after_it_has_rejected_another_process() {
    assert_eq!(check_beside(&[1]).await, "is reachable from 10.0.0.11");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_peer_is_probed_after_three_rejections() {
    assert_eq!(check_beside(&[1, 1, 1]).await, "is reachable from 10.0.0.11");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_session_that_follows_a_rejection_is_left_alone() {
    let finding = check_beside(&[1, 2]).await;
    assert!(finding.starts_with("already has a session"), "{finding}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_speaker_that_always_has_a_new_connection_is_left_alone() {
    let finding = check_beside(&[1, 1, 1, 1]).await;
    assert!(finding.starts_with("already has a session"), "{finding}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_peer_that_has_a_session_with_this_host_gets_no_connection() {
    let (_router, listener) = router().await;
    let config = config(&[("interface", "lo")], &[]);
    let running = NodeStatus { peers: vec![peer("10.0.0.1:179", "Established")], ..status("fit") };
    assert_eq!(verdicts(&run_checks(&config, Some(&running)).await), [Verdict::Pass; 2]);

    let _session = OtherConnection::open(&listener);
    let checks = run_checks(&config, None).await;
    assert!(checks[1].finding.ends_with("not probed"), "{checks:?}");

    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_router_that_may_keep_routes_for_a_restart_gets_no_open() {
    let (_router, listener) = router().await;
    let flags = [("controlplane", "false"), ("address", ""), ("services", "true"), ("bgpGracefulRestart", "120")];
    let config = config(&flags, &[]);
    let received = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        // The probe ends with a reset.
        stream.read(&mut [0; 19]).unwrap_or_default()
    });
    assert_eq!(verdicts(&run_checks(&config, None).await), [Verdict::Pass; 2]);
    assert_eq!(received.join().unwrap(), 0);
}
