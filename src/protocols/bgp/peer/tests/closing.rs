//! Connections that fail, and those that are still closing while the state machine has moved on.

use super::*;

impl Connected {
    /// Sends a Cease and requests the next attempt. The router has an hour to close its side.
    fn reset(&mut self) {
        self.peer.fsm.handle_both(clock::now(), &Input::Reset(Reset::ConfigChange));
        self.peer.run_actions(clock::now());
        self.link().close_deadline = Some(clock::now() + HOUR);
    }
}

#[tokio::test]
async fn an_error_of_the_socket_ends_the_session_and_is_named() {
    let mut session = Connected::advertising(Until::Forever, |peer| peer.connect_retry = Some(HOUR)).await;
    sockopt::reset(&session.router).unwrap();
    session.peer.links.outgoing.event().await;
    session.peer.read(clock::now(), Side::Outgoing);
    session.peer.run_ready_work();
    assert!(session.last_error().is_some_and(|error| error.starts_with("read: ")), "{:?}", session.last_error());
    assert_eq!(session.status().local, None);

    let mut session = Connected::advertising(Until::Forever, |_| ()).await;
    session.peer.handle_read(clock::now(), Side::Outgoing, Err(ErrorKind::TimedOut.into()));
    session.peer.run_actions(clock::now());
    assert_eq!(session.last_error().as_deref(), Some("timed out waiting for a TCP acknowledgement"));

    let mut session = Connected::advertising(Until::Forever, |_| ()).await;
    session.peer.on_event(Side::Outgoing, Event::Failed(io::Error::other("cannot poll")));
    session.peer.run_actions(clock::now());
    assert_eq!(session.last_error().as_deref(), Some("cannot poll"));
}

#[tokio::test]
async fn routes_count_as_lost_only_if_there_were_any() {
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |_| ()).await;
    session.establish(0).await;
    session.peer.reset_link(Side::Outgoing);
    assert_eq!((session.status().routes_lost_at, session.status().local), (None, None));
}

#[tokio::test]
async fn a_closing_connection_gets_no_further_routes_and_keeps_no_input() {
    let mut session = Connected::advertising(Until::Forever, |_| ()).await;
    session.reset();
    let queued = session.link().connection.queued_offset();
    session.routes.send(host_routes(2, Until::Forever));
    session.peer.routes_changed = true;
    session.peer.queue_updates(clock::now(), Side::Outgoing);
    assert_eq!(session.link().connection.queued_offset(), queued);

    session.router.write_all(&encode(&Outgoing::Keepalive, &Session::default())).unwrap();
    session.socket().set_nonblocking(false).unwrap();
    session.socket().peek(&mut [std::mem::MaybeUninit::uninit()]).unwrap();
    let result = session.link().connection.read_now();
    session.peer.handle_read(clock::now(), Side::Outgoing, result);
    assert!(session.link().connection.next_input(StateName::Established, &Session::default()).is_none());
}

#[tokio::test]
async fn the_cease_waits_behind_pending_output_and_the_fin_behind_the_cease() {
    let mut session = Connected::blocked().await;
    session.reset();
    session.peer.check_closing(Side::Outgoing);
    assert!(!session.link().is_write_shut_down);

    let mut router = session.router.try_clone().unwrap();
    let reader = std::thread::spawn(move || {
        let mut received = Vec::new();
        router.read_to_end(&mut received).map(|_| received)
    });
    let has_sent_fin = |peer: &Peer| matches!(&peer.links.outgoing, Link::Connected(link) if link.is_write_shut_down);
    run_until(&mut session.peer, has_sent_fin).await;
    let cease = encode(&Outgoing::Notification(Notification::plain((6, 6))), &Session::default());
    assert!(reader.join().unwrap().unwrap().ends_with(&cease));
}

#[tokio::test]
async fn a_stop_cancels_the_next_attempt_and_limits_the_close_that_it_has_waited_for() {
    let mut session = Connected::advertising(Until::Forever, |_| ()).await;
    session.reset();
    assert!(session.peer.dial_pending);
    session.link().close_deadline = Some(clock::now() + HOUR * 2);
    session.stop(Routes::Withdraw);
    session.peer.finish_shutdown(clock::now());
    session.peer.run_actions(clock::now());
    assert!(!session.peer.dial_pending);
    assert!(session.link().close_deadline <= Some(clock::now() + HOUR));
}

#[tokio::test]
async fn a_route_that_expires_during_the_close_does_not_fail_the_next_attempt() {
    let until = clock::now() + HOUR / 2;
    let mut session = Connected::advertising(Until::At(until), |_| ()).await;
    session.reset();
    session.peer.reset_if_expired(until, Side::Outgoing);
    assert_eq!(session.peer.fsm.side(Side::Outgoing).name(), StateName::Connect);
    assert!(matches!(session.peer.links.outgoing, Link::Dialing(_)));
}

#[tokio::test]
async fn the_routes_of_a_closing_connection_count_beside_those_of_the_next_session() {
    let mut old = Connected::advertising(Until::Forever, |_| ()).await;
    let mut new = Connected::open("127.0.0.1", Side::Incoming, |_| ()).await;
    new.routes.send(host_routes(2, Until::Forever));
    new.establish(0).await;
    run_until(&mut new.peer, |peer| peer.links.incoming.is_synchronized()).await;
    old.reset();
    old.peer.links.incoming = std::mem::take(&mut new.peer.links.incoming);

    let mut status = old.status();
    exchange::copy_routes(&old.peer.links, &mut status);
    assert_eq!([status.outstanding.len(), status.announced.len(), status.paths.len()], [2; 3]);
    old.peer.reset_link(Side::Outgoing);
    assert_eq!(old.status().routes_lost_at, None);
}

#[tokio::test]
async fn a_new_incoming_connection_waits_until_the_previous_one_has_closed() {
    let mut session = Connected::open("127.0.0.1", Side::Incoming, |_| ()).await;
    session.establish(0).await;
    session.reset();
    assert!(!session.peer.can_admit(clock::now()));
    session.peer.finish_close(clock::now(), Side::Incoming);
    assert!(session.peer.can_admit(clock::now()));
}
