//! The thread's steps, called by the test, which can therefore choose the time and inspect the sockets.

use std::net::UdpSocket;

use socket2::SockRef;

use super::*;
use crate::bfd::service::tests::{Scripted, handle, own_address, path, stopped_service};
use crate::bfd::{Service, SessionHandle};
use vipcast_host::namespace::{TIMEOUT, ip, isolate, until};

/// A thread that has sent the first packet of one session.
fn started(local: IpAddr, remote: IpAddr) -> (Thread, Service, SessionHandle) {
    let (service, shared) = stopped_service();
    let handle = handle(&service, path(local, remote));
    let mut thread = Thread::new(shared);
    thread.reconcile();
    thread.run_timers(clock::now());
    (thread, service, handle)
}

/// How often this thread has given up the CPU by itself.
fn voluntary_switches() -> usize {
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")).unwrap().trim().parse().unwrap()
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_thread_pauses_after_each_burst_of_a_flood_and_not_otherwise() {
    const BURSTS: usize = 40;
    isolate();
    let local = own_address();
    let (thread, service, handle) = started(local, own_address());
    let listener = thread.listeners.values().next().unwrap().socket();
    rustix::net::sockopt::set_socket_recv_buffer_size_force(listener, 64 << 20).unwrap();
    let sender = UdpSocket::bind((own_address(), 0)).unwrap();
    for _ in 0..BURSTS * MAX_BURST {
        sender.send_to(&[0], (local, 3784)).unwrap();
    }

    let queue = listener.try_clone().unwrap();
    let shared = thread.shared.clone();
    let running = std::thread::spawn(|| {
        let before = voluntary_switches();
        thread.run();
        voluntary_switches() - before
    });
    until("the flood to be read", || rustix::io::ioctl_fionread(&queue) == Ok(0)).await;
    drop((service, handle));
    until("the thread to exit", || running.is_finished()).await;
    let pauses = running.join().unwrap();
    // The kernel does not count a pause whose timer expires while the thread is preempted.
    assert!((BURSTS / 2..BURSTS * 10).contains(&pauses), "{pauses} pauses");
    assert_eq!(shared.with_table(|table| table.sessions.len()), 0);
}

#[tokio::test]
async fn a_packet_that_changes_nothing_wakes_no_reader() {
    let [local, remote] = [(); 2].map(|()| own_address());
    let peer = Scripted::new(remote, local);
    let (mut thread, _service, mut handle) = started(local, remote);
    let queue = thread.listeners.values().next().unwrap().socket().try_clone().unwrap();
    for is_news in [true, false] {
        handle.status();
        peer.send(State::Down);
        until("the packet", || rustix::io::ioctl_fionread(&queue).unwrap() > 0).await;
        thread.receive(clock::now());
        let wakeup = futures::future::poll_immediate(handle.changed()).await;
        assert_eq!(wakeup.is_some(), is_news);
        assert_eq!(handle.status().view.state, State::Init);
    }
}

#[tokio::test]
async fn only_the_first_discard_is_reported_and_a_periodic_send_wakes_no_reader() {
    let (mut thread, _service, mut handle) = started(own_address(), own_address());
    for reason in ["first", "second"] {
        thread.sessions.values().for_each(|running| running.report_discard(reason));
    }
    assert_eq!(handle.status().discard_reason.as_deref(), Some("first"));
    thread.run_timers(clock::now() + Duration::from_secs(2));
    assert!(futures::future::poll_immediate(handle.changed()).await.is_none());
}

#[test]
fn a_session_that_never_started_is_forgotten() {
    let (service, shared) = stopped_service();
    drop(service.session(BfdSettings::default(), clock::now()));
    Thread::new(shared.clone()).reconcile();
    assert_eq!(shared.with_table(|table| table.sessions.len()), 0);
}

/// Other sessions may share the receive socket.
#[test]
#[ignore = "needs root"]
fn an_unreachable_peer_leaves_the_receive_socket_open() {
    isolate();
    ip("address add 10.0.0.1/32 dev lo");
    let (mut thread, _service, mut handle) = started([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
    assert!(handle.status().error.is_some_and(|error| error.starts_with("failed to send to 10.0.0.2")));
    // A new socket would lack this option.
    let listener = |thread: &Thread| thread.listeners.values().next().unwrap().socket().try_clone().unwrap();
    SockRef::from(&listener(&thread)).set_broadcast(true).unwrap();
    thread.run_timers(clock::now() + Duration::from_secs(2));
    assert!(listener(&thread).broadcast().unwrap());
}

#[test]
fn the_thread_sleeps_until_its_next_timer() {
    let (thread, _service, _handle) = started(own_address(), own_address());
    let due = thread.sessions.values().next().unwrap().next_deadline().unwrap();
    thread.sleep();
    assert!(clock::now() >= due);
}

/// RFC 5881 §4: a session keeps its source port.
#[test]
#[ignore = "needs root"]
fn a_send_error_replaces_the_sockets_only_in_down() {
    isolate();
    ip("address add 10.0.0.1/32 dev lo");
    let (mut thread, _service, _handle) = started([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
    let running = thread.sessions.values_mut().next().unwrap();
    assert!(running.sender.is_none());
    running.session.handle(clock::now(), Input::AdminDown);
    running.run_actions(clock::now(), &mut thread.listeners);
    assert!(running.status.get().error.is_some() && running.sender.is_some());
}

#[test]
fn the_earliest_timer_of_all_sessions_or_a_packet_ends_the_sleep() {
    const HOUR: Duration = Duration::from_secs(3600);
    let (service, shared) = stopped_service();
    let local = own_address();
    let _handles = [(); 2].map(|()| handle(&service, path(local, own_address())));
    let mut thread = Thread::new(shared);
    thread.reconcile();
    thread.run_timers(clock::now());
    // A packet that is sent late postpones the next one.
    let postpone = |thread: &mut Thread, id| {
        let running = thread.sessions.get_mut(&id).unwrap();
        running.session.handle_timeout(clock::now() + HOUR);
    };
    postpone(&mut thread, 1);
    assert!(thread.time_to_next_deadline() <= Duration::from_secs(1));

    postpone(&mut thread, 2);
    UdpSocket::bind((own_address(), 0)).unwrap().send_to(&[0], (local, 3784)).unwrap();
    let (report, woken) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || {
        thread.sleep();
        report.send(())
    });
    woken.recv_timeout(TIMEOUT).expect("the thread still sleeps");
}
