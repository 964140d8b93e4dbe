//! Sessions with ttl-security (GTSM, RFC 5082).

use super::*;
use socket2::SockRef;
use vipcast_base::peer::{Connect, Hops};

fn secured(listener: &TcpListener) -> PeerSettings {
    PeerSettings { hops: Hops::Security(1), ..settings(listener) }
}

#[test]
fn a_session_is_established_with_ttl_255() {
    for address in ["127.0.0.1:0", "[::1]:0"] {
        let listener = TcpListener::bind(address).unwrap();
        let local = listener.local_addr().unwrap().ip();
        let socket = SockRef::from(&listener);
        if local.is_ipv4() { socket.set_ttl_v4(255) } else { socket.set_unicast_hops_v6(255) }.unwrap();
        // The peer enforces the minimum too, so the speaker must send TTL 255.
        sockopt::set_min_ttl(&listener, local, 255).unwrap();
        let running = Running::start(vec![secured(&listener)], routes(Until::Forever));
        drop(Script::with_route(&listener));
        running.stop("");
    }
}

#[test]
fn a_lower_ttl_times_out_with_a_diagnosis() {
    let listener = listen();
    let peer = secured(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let status = running.wait(&peer, |status| status.last_error.is_some());
    let error = status.last_error.unwrap().to_string();
    let words: Vec<&str> = error.split(' ').filter(|word| *word == "255" || word.parse::<u32>().is_err()).collect();
    assert_eq!(
        words.join(" "),
        "connection timed out after s; ttl-security is on: segments with a TTL below 255 were dropped: the peer does \
         not use ttl-security, or is not directly connected, or its port is closed (a reset has the default TTL)"
    );
    running.stop("");
}

#[test]
fn an_accepted_connection_drops_segments_with_a_lower_ttl() {
    for address in ["127.0.0.1:0", "[::1]:0"] {
        let unused = TcpListener::bind(address).unwrap();
        let local = unused.local_addr().unwrap().ip();
        let peer = PeerSettings { connect: Connect::Passive, hops: Hops::Security(2), ..settings(&unused) };
        let running = Running::start(vec![peer], RouteSet::default());
        let port = running.handle.listen_addresses()[0].port();

        for (ttl, answer) in [(254, Ok(KEEPALIVE.to_vec())), (253, Err(ErrorKind::TimedOut))] {
            let script = Script { stream: TcpStream::connect((local, port)).unwrap() };
            script.stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            let socket = SockRef::from(&script.stream);
            if local.is_ipv4() { socket.set_ttl_v4(ttl) } else { socket.set_unicast_hops_v6(ttl) }.unwrap();
            script.expect(&our_open());
            if answer.is_err() {
                // The kernel acknowledges what it accepts, however slow the speaker is.
                socket.set_tcp_user_timeout(Some(Duration::from_millis(500))).unwrap();
            }
            script.send(&peer_open());
            assert_eq!(script.recv(), answer, "{address}, TTL {ttl}");
        }
        running.handle.stop("", clock::now());
        running.join();
    }
}
