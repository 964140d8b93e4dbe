//! What may and may not interrupt a shutdown, and what a Graceful Restart waits for.

use super::*;
use crate::bgp::other_speaker::Endpoints;

async fn with_graceful_shutdown() -> Connected {
    Connected::advertising(Until::Forever, |peer| peer.graceful_shutdown = Some(HOUR)).await
}

#[tokio::test]
async fn nothing_but_its_end_interrupts_the_graceful_shutdown_of_a_stop() {
    type Interruption = fn(&mut Peer);
    let interruptions: [Interruption; 3] = [
        |peer| peer.on_desired_state(clock::now()),
        |peer| {
            peer.settings.avoid_source.push(Ipv4Addr::LOCALHOST.into());
            peer.reset_if_source_is_vip(clock::now());
        },
        |peer| {
            let endpoints = Endpoints { local: peer.links.outgoing.local().unwrap(), remote: peer.dialer.target.peer };
            peer.on_watch_result(clock::now(), Ok(WatchResult::Rejected(endpoints)));
        },
    ];
    for (index, interrupt) in interruptions.into_iter().enumerate() {
        let log = CapturedLog::start();
        let mut session = with_graceful_shutdown().await;
        session.stop(Routes::Withdraw);
        interrupt(&mut session.peer);
        assert!(session.peer.shutdown.as_ref().is_some_and(Shutdown::is_draining), "case {index}");
        assert_eq!(session.peer.fsm.state().name(), StateName::Established, "case {index}");
        assert_eq!(log.values("graceful_shutdown", "seconds"), ["3600.0"]);
    }
}

#[tokio::test]
async fn a_removal_is_not_cancelled_or_prolonged_once_the_withdrawal_has_begun() {
    let log = CapturedLog::start();
    let mut session = with_graceful_shutdown().await;
    let now = clock::now();
    session.peer.stop_peer(now, ExitReason::Removed);
    assert_eq!(log.count("graceful_shutdown"), 1);
    session.peer.end_drain(now + HOUR);
    let deadline = session.peer.shutdown.as_ref().unwrap().next_deadline();
    session.peer.cancel_removal();
    session.peer.stop_peer(now + HOUR * 2, ExitReason::Changed);
    assert_eq!(session.peer.shutdown.as_ref().and_then(Shutdown::next_deadline), deadline);
}

impl Connected {
    fn enable_restart(&mut self, state: Loading) -> publish::Sender<Loading> {
        let (sender, loading) = publish::channel(state);
        self.peer.restart = Some(Restart::new(GracefulRestart { time: HOUR, loading }));
        sender
    }
}

#[tokio::test]
async fn the_end_of_loading_wakes_the_session_and_the_last_routes_precede_the_marker() {
    let mut session = Connected::advertising(Until::Forever, |_| ()).await;
    let loading = session.enable_restart(Loading::Incomplete);
    loading.send(Loading::Complete);
    tokio::time::timeout(TIMEOUT, Restart::changed(&mut session.peer.restart)).await.expect("no wakeup");

    // The session has not seen the notification of this change.
    session.routes.send(host_routes(2, Until::Forever));
    session.peer.run_ready_work();
    assert_eq!(session.status().outstanding.len(), 2);
}

#[tokio::test]
async fn a_restart_waits_until_the_router_has_the_pending_updates() {
    let mut session = Connected::blocked().await;
    let _loading = session.enable_restart(Loading::Complete);
    session.stop(Routes::Retain);
    session.peer.run_ready_work();
    assert!(session.peer.shutdown.as_ref().is_some_and(Shutdown::is_restarting));
}

#[tokio::test]
async fn a_router_without_graceful_restart_and_a_leased_route_are_each_logged_once() {
    let log = CapturedLog::start();
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |_| ()).await;
    let _loading = session.enable_restart(Loading::Complete);
    let (restart, settings) = (session.peer.restart.as_mut().unwrap(), &session.peer.settings);
    let mut helper = router_open(65000, 0);
    helper.offer_graceful_restart(HOUR, RestartState::Running);
    for (open, warnings) in [(helper, 0), (router_open(65000, 0), 1), (router_open(65000, 0), 1)] {
        restart.record_peer_open(&open, settings);
        assert_eq!(log.count("graceful_restart_unsupported"), warnings);
    }
    for hours in [1, 2] {
        restart.without_leased_routes(&host_routes(1, Until::At(clock::now() + HOUR * hours)), settings);
    }
    assert_eq!(log.values("route_not_advertised", "prefix"), ["10.64.0.0/32"]);
    // The router may still have the routes of an earlier process.
    assert!(session.peer.may_retain_routes());
}
