use super::*;
use crate::host::sockopt;
use crate::protocols::bgp::fsm::CONNECT_TIMEOUT;
use crate::protocols::bgp::speaker::tests::{config, listen, settings};

#[tokio::test]
async fn a_password_change_during_peer_setup_is_not_missed() {
    let listener = listen();
    sockopt::set_md5_key(&listener, listener.local_addr().unwrap().ip(), &"new".into()).unwrap();
    let peer = PeerSettings { password: Some("old".into()), ..settings(&listener) };
    let config = config(vec![peer.clone()]);
    let (_stop, stopped) = publish::channel(None);
    let (_mark, draining) = publish::channel(false);
    let mut supervisor = Supervisor::new(config.clone(), Listener::bind(&config).unwrap(), stopped, draining).unwrap();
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
