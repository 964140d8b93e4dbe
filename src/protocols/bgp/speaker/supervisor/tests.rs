use secrecy::ExposeSecret as _;

use super::*;
use crate::bgp::fsm::CONNECT_TIMEOUT;
use crate::bgp::speaker::tests::{config, listen, settings};
use vipcast_base::peer::BfdSettings;
use vipcast_host::namespace::exhaust_timers;
use vipcast_host::sockopt;
use vipcast_runtime::captured_log::CapturedLog;

/// Its tasks do not run before the test waits. The senders keep them from stopping.
fn supervisor(config: &SpeakerConfig) -> (Supervisor, impl Sized + use<>) {
    let (stop, stopped) = publish::channel(None);
    let (mark, draining) = publish::channel(false);
    (Supervisor::new(config.clone(), Listener::bind(config).unwrap(), stopped, draining).unwrap(), (stop, mark))
}

#[tokio::test]
async fn a_password_change_during_peer_setup_is_not_missed() {
    let listener = listen();
    sockopt::set_md5_key(&listener, listener.local_addr().unwrap().ip(), &"new".into()).unwrap();
    let peer = PeerSettings { password: Some("old".into()), ..settings(&listener) };
    let (mut supervisor, _senders) = supervisor(&config(vec![peer.clone()]));
    supervisor.passwords.send([(peer.key(), "new".into())].into());
    let (member, task) = supervisor.prepare(&supervisor.sessions, &peer, None).unwrap();
    supervisor.spawn(member, task);
    listener.set_nonblocking(true).unwrap();
    let router = tokio::net::TcpListener::from_std(listener).unwrap();
    tokio::time::timeout(CONNECT_TIMEOUT, router.accept())
        .await
        .expect("the peer connected with the new password")
        .unwrap();
}

#[tokio::test]
async fn a_task_that_fails_is_reported_and_not_replaced() {
    let peer = settings(&listen());
    let (mut supervisor, _senders) = supervisor(&config(vec![peer.clone()]));
    supervisor.start_peers(publish::constant(RouteSet::default()), publish::constant(HostAddresses::new())).unwrap();
    supervisor.tasks.abort_all();
    let exit = supervisor.next_exit().await;
    supervisor.handle_exit(exit, false);
    let error = supervisor.statuses.get()[&peer.key()].last_error.clone().unwrap();
    assert!(error.cause.starts_with("peer task failed: "), "{error}");
    assert!(supervisor.is_idle());
}

/// A second thread could not bind the ports while the first is signaling AdminDown.
#[tokio::test]
async fn all_configurations_share_one_bfd_thread() {
    let log = CapturedLog::start();
    let with_bfd = config(vec![PeerSettings { bfd: Some(BfdSettings::default()), ..settings(&listen()) }]);
    let (mut supervisor, _senders) = supervisor(&with_bfd);
    for next in [config(Vec::new()), with_bfd] {
        supervisor.configure(next).await.unwrap();
    }
    assert_eq!(log.count("bfd_realtime") + log.count("bfd_not_realtime"), 1);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_peer_that_cannot_be_started_fails_a_reload_but_only_itself_if_it_is_declared() {
    let peer = settings(&listen());
    let (mut supervisor, _senders) = supervisor(&config(Vec::new()));
    exhaust_timers();
    assert!(matches!(supervisor.configure(config(vec![peer.clone()])).await, Err(Error::Timer(..))));
    assert!(supervisor.statuses.get().is_empty());

    let SpeakerConfig { local_as, hold_time, keepalive, patience, .. } = config(Vec::new());
    let (name, settings) = ("a".into(), peer.clone());
    let declared = DeclaredPeer {
        name,
        settings,
        local_as,
        router_id: None,
        hold_time,
        keepalive,
        patience,
        graceful_restart: false,
    };
    supervisor.declare(vec![declared]).await;
    let problem = supervisor.problems.get()["a"].to_string();
    assert!(problem.contains("Too many open files"), "{problem}");
    assert_eq!(supervisor.statuses.get()[&peer.key()].last_error.as_ref().map(ToString::to_string), Some(problem));
}

#[tokio::test]
async fn a_change_of_the_declared_peers_keeps_a_rotated_password() {
    let peer = PeerSettings { password: Some("old".into()), ..settings(&listen()) };
    let (mut supervisor, _senders) = supervisor(&config(vec![peer.clone()]));
    supervisor.passwords.send([(peer.key(), "new".into())].into());
    supervisor.declare(Vec::new()).await;
    assert_eq!(supervisor.passwords.get()[&peer.key()].expose_secret(), "new");
}
