use std::io::{ErrorKind, Read as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::process::Command;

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

#[tokio::test]
#[ignore = "needs root"]
async fn a_peer_that_has_a_session_with_this_host_gets_no_connection() {
    let (_router, listener) = router().await;
    let config = config(&[("interface", "lo")], &[]);
    let running = NodeStatus { peers: vec![peer("10.0.0.1:179", "Established")], ..status("fit") };
    assert_eq!(verdicts(&run_checks(&config, Some(&running)).await), [Verdict::Pass; 2]);

    // Another process has the connection, and ends with it.
    let connection = OwnedFd::from(TcpStream::connect("10.0.0.1:179").unwrap());
    let mut other_speaker = Command::new("cat").stdin(connection).spawn().unwrap();
    let session = listener.accept().unwrap();
    let checks = run_checks(&config, None).await;
    drop(session);
    other_speaker.wait().unwrap();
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
