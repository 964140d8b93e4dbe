use super::super::tests::{config, listen, settings};
use super::*;
use crate::host::sockopt;
use crate::protocols::bgp::fsm::CONNECT_TIMEOUT;

#[tokio::test]
async fn a_password_change_during_peer_setup_is_not_missed() {
    let listener = listen();
    sockopt::set_md5_key(&listener, listener.local_addr().unwrap().ip(), &"new".into()).unwrap();
    let peer = PeerSettings { password: Some("old".into()), ..settings(&listener) };
    let config = config(vec![peer.clone()]);
    let (_stop, stopped) = watch::channel(None);
    let (_mark, draining) = watch::channel(false);
    let mut supervisor = Supervisor::new(config.clone(), Listener::bind(&config).unwrap(), stopped, draining).unwrap();
    supervisor.passwords.send_modify(|passwords| drop(passwords.insert(peer.key(), "new".into())));
    let (member, task) = supervisor.prepare(&config, &peer, None).unwrap();
    supervisor.spawn(member, task);
    listener.set_nonblocking(true).unwrap();
    let dialled = tokio::net::TcpListener::from_std(listener).unwrap();
    tokio::time::timeout(CONNECT_TIMEOUT, dialled.accept()).await.expect("it was dialled with the new one").unwrap();
}
