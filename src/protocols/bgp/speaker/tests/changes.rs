//! Adding, removing and changing peers at run time.

use std::net::{Ipv6Addr, SocketAddr};

use secrecy::ExposeSecret as _;

use super::*;
use crate::bgp::{Changes, Error};
use vipcast_base::peer::Connect;
use vipcast_base::vip::Attributes;
use vipcast_wire::bgp::{Communities, Community};

impl Running {
    pub(super) fn set(&self, peers: Vec<PeerSettings>) -> Result<Changes, Error> {
        self.runtime.block_on(self.handle.set_peers(config(peers)))
    }

    /// Waits until the status lists exactly these peers.
    fn wait_for_peers(&self, peers: &[&PeerSettings]) {
        let deadline = clock::now() + TIMEOUT;
        let wanted: Vec<PeerKey> = peers.iter().map(|peer| peer.key()).collect();
        while !self.handle.status().get().keys().eq(&wanted) {
            assert!(clock::now() < deadline, "still {:?}", self.handle.status().get().keys());
            thread::yield_now();
        }
    }

    fn times_up(&self, peer: &PeerSettings) -> u64 {
        self.handle.status().get()[&peer.key()].established_count
    }
}

#[test]
fn adding_and_removing_a_peer_keeps_other_sessions() {
    let listener = listen();
    let other = listen();
    let stays = settings(&listener);
    let comes = settings(&other);
    let running = Running::start(vec![stays.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    let both = vec![stays.clone(), comes.clone()];
    let added = Changes { added: vec![comes.key()], ..Changes::default() };
    assert_eq!(running.set(both.clone()).unwrap(), added);
    let new = Script::with_route(&other);
    assert_eq!(running.set(both).unwrap(), Changes::default());

    let removed = Changes { removed: vec![comes.key()], ..Changes::default() };
    assert_eq!(running.set(vec![stays.clone()]).unwrap(), removed);
    new.expect(&withdrawn());
    new.expect(&notification((6, 3)));
    new.expect_end();
    // The peer stays listed until the router closes its side, because its outstanding routes keep addresses bound.
    assert_eq!(running.handle.status().get().len(), 2);
    drop(new);
    running.wait_for_peers(&[&stays]);
    assert_eq!((script.available(), running.times_up(&stays)), (Vec::<Vec<u8>>::new(), 1));
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect_shutdown("maintenance");
    drop(script);
    running.join();
}

#[test]
fn communities_change_in_the_running_session() {
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    let communities = Communities::default().with(Community::GRACEFUL_SHUTDOWN);
    let with = PeerSettings { attributes: Attributes { communities, ..Attributes::default() }, ..peer.clone() };
    let adjusted = Changes { adjusted: vec![peer.key()], ..Changes::default() };
    assert_eq!(running.set(vec![with]).unwrap(), adjusted);
    script.expect(&graceful_shutdown::marked());
    // The shutdown message is updated too.
    let text = Some("rack 7 moves".to_owned());
    assert_eq!(running.set(vec![PeerSettings { shutdown_text: text, ..peer.clone() }]).unwrap(), adjusted);
    script.expect(&announced());
    assert_eq!(running.times_up(&peer), 1);
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect_shutdown("rack 7 moves");
    drop(script);
    running.join();
}

#[test]
fn only_the_changed_peer_is_reset() {
    let listener = listen();
    let other = listen();
    let changes = settings(&listener);
    let stays = settings(&other);
    let running = Running::start(vec![changes.clone(), stays.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    let untouched = Script::with_route(&other);
    let strict = PeerSettings { require_families: true, ..changes.clone() };
    let restarted = Changes { restarted: vec![changes.key()], ..Changes::default() };
    assert_eq!(running.set(vec![strict, stays.clone()]).unwrap(), restarted);
    script.expect(&notification((6, 6)));
    script.expect_end();
    drop(script);
    drop(Script::with_route(&listener));
    assert_eq!((running.times_up(&changes), running.times_up(&stays)), (2, 1));
    assert_eq!(untouched.available(), Vec::<Vec<u8>>::new());
    drop(untouched);
    running.stop("");
}

#[test]
fn a_removed_peer_has_its_graceful_shutdown_and_may_come_back_meanwhile() {
    let listener = listen();
    let peer = PeerSettings { graceful_shutdown: Some(TIMEOUT * 2), ..settings(&listener) };
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    running.set(vec![]).unwrap();
    script.expect(&graceful_shutdown::marked());
    let added = Changes { added: vec![peer.key()], ..Changes::default() };
    assert_eq!(running.set(vec![peer.clone()]).unwrap(), added);
    script.expect(&announced());
    assert_eq!(running.times_up(&peer), 1);
    // Stopping the speaker skips the rest of the period.
    running.set(vec![]).unwrap();
    script.expect(&graceful_shutdown::marked());
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect(&withdrawn());
    script.expect(&notification((6, 3)));
    script.expect_end();
    drop(script);
    running.join();
}

#[test]
fn a_new_hold_time_resets_all_sessions() {
    let listener = listen();
    let other = listen();
    let peers = vec![settings(&listener), settings(&other)];
    let running = Running::start(peers.clone(), routes(Until::Forever));
    let scripts = [Script::with_route(&listener), Script::with_route(&other)];
    let keepalive = Duration::from_secs(10);
    let change = running.handle.set_peers(SpeakerConfig { keepalive, ..config(peers) });
    assert_eq!(running.runtime.block_on(change).unwrap().restarted.len(), 2);
    for script in scripts {
        script.expect(&notification((6, 6)));
        script.expect_end();
    }
    drop((Script::with_route(&listener), Script::with_route(&other)));
    running.stop("");
}

#[test]
fn an_invalid_configuration_changes_nothing() {
    let listener = listen();
    let other = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    let twice = settings(&other);
    let error = running.set(vec![twice.clone(), twice.clone()]).unwrap_err().to_string();
    assert_eq!(error, format!("peer {} is configured twice: remove one of them", twice.key()));
    // Another socket listens on that port.
    let port = listener.local_addr().unwrap().port();
    let incoming_peer = PeerSettings {
        connect: Connect::Passive,
        ..PeerSettings::new(PeerHost::Address(Ipv4Addr::new(127, 0, 0, 9).into()), 179, Some(65000))
    };
    let conflicting = SpeakerConfig { listen_port: port, ..config(vec![incoming_peer]) };
    let error = running.runtime.block_on(running.handle.set_peers(conflicting)).unwrap_err();
    assert!(matches!(error, Error::PortInUse(_)), "{error}");
    running.wait_for_peers(&[&peer]);
    assert_eq!((script.available(), running.times_up(&peer)), (Vec::<Vec<u8>>::new(), 1));
    assert_eq!(running.handle.config().get().peers.len(), 1);
    drop(script);
    running.stop("");
}

#[test]
fn an_invalid_configuration_keeps_the_listener_keys() {
    let unused = listen();
    let passive = |peer: PeerSettings| PeerSettings { connect: Connect::Passive, ..peer };
    let incoming_peer = passive(PeerSettings { password: Some("first".into()), ..settings(&unused) });
    let of_v6 = passive(PeerSettings::new(PeerHost::Address(Ipv6Addr::LOCALHOST.into()), 179, Some(65000)));
    let running = Running::start(vec![incoming_peer.clone(), of_v6.clone()], routes(Until::Forever));
    let dial = |password| Script::try_dial(Ipv4Addr::LOCALHOST, end_v4(&running), Some(password));
    let script = dial("first").unwrap();
    script.come_up();
    running.handle.change_password(&incoming_peer.key(), "now".into());
    let deadline = clock::now() + TIMEOUT;
    while dial("now").is_err() {
        assert!(clock::now() < deadline, "the new password is not taken");
    }
    let unnumbered = PeerSettings::new(PeerHost::Interface("lo".to_owned()), 179, Some(65000));
    let unnumbered = passive(PeerSettings { password: Some("GG".into()), ..unnumbered });
    let other = PeerSettings { password: Some("next".into()), ..incoming_peer };
    let error = running.set(vec![other, of_v6, unnumbered.clone()]).unwrap_err();
    assert!(matches!(&error, Error::AwaitedUnnumbered(key) if *key == unnumbered.key()), "{error}");
    assert!(dial("next").is_err());
    dial("now").unwrap();
    drop(script);
    running.stop("");
}

fn end_v4(running: &Running) -> SocketAddr {
    let end = running.handle.listen_addresses().into_iter().find(SocketAddr::is_ipv4).unwrap();
    SocketAddr::new(Ipv4Addr::LOCALHOST.into(), end.port())
}

#[test]
fn a_configuration_that_is_sent_again_keeps_newer_passwords() {
    let unused = listen();
    let first = PeerSettings { password: Some("first".into()), ..settings(&unused) };
    let open = PeerSettings { password: None, ..settings(&listen()) };
    let running = Running::start(vec![first.clone(), open.clone()], routes(Until::Forever));
    running.handle.change_password(&first.key(), "now".into());
    running.handle.change_password(&open.key(), "none".into());
    let passwords_of = |config: &SpeakerConfig| -> Vec<Option<String>> {
        let password = |peer: &PeerSettings| peer.password.as_ref().map(|secret| secret.expose_secret().to_owned());
        config.peers.iter().map(password).collect()
    };
    let now = [Some("now".to_owned()), None];
    let again = running.handle.with_current_passwords(config(vec![first.clone(), open.clone()]));
    assert_eq!(passwords_of(&again), now);
    running.set(again.peers).unwrap();
    assert_eq!(passwords_of(&running.handle.config().get()), now);
    // The speaker has not reverted to the previous password.
    assert_eq!(passwords_of(&running.handle.with_current_passwords(config(vec![first, open]))), now);
    running.stop("");
}

#[test]
fn listeners_and_keys_follow_the_passive_peers() {
    let unused = listen();
    let active = settings(&unused);
    let incoming_peer = PeerSettings { connect: Connect::Passive, password: Some("GG".into()), ..settings(&unused) };
    let running = Running::start(vec![], routes(Until::Forever));
    assert_eq!(running.handle.listen_addresses(), []);
    running.set(vec![incoming_peer.clone()]).unwrap();
    let to = incoming::end_of(&running);
    let script = Script::try_dial(Ipv4Addr::LOCALHOST, to, Some("GG")).unwrap();
    script.come_up();
    // A connection needs the key, and a new key applies to the next connection.
    assert!(Script::try_dial(Ipv4Addr::LOCALHOST, to, None).is_err());
    // Switching to active mode resets the session and closes the listener.
    running.set(vec![active.clone()]).unwrap();
    script.expect(&notification((6, 6)));
    script.expect_end();
    drop(script);
    assert_eq!(running.handle.listen_addresses(), []);
    assert!(Script::try_dial(Ipv4Addr::LOCALHOST, to, None).is_err());
    drop(Script::with_route(&unused));
    assert_eq!(running.times_up(&active), 2);
    running.set(vec![]).unwrap();
    running.wait_for_peers(&[]);
    // Back to passive mode, first on one address and then on all.
    let source = LocalEnd::Address(Ipv4Addr::LOCALHOST.into());
    running.set(vec![PeerSettings { source, password: None, ..incoming_peer.clone() }]).unwrap();
    assert!(incoming::end_of(&running).ip().is_loopback());
    running.set(vec![PeerSettings { password: None, ..incoming_peer }]).unwrap();
    let script = Script::dial(incoming::end_of(&running));
    script.come_up();
    drop(script);
    running.stop("");
}

#[test]
fn a_changed_password_is_rotated_in_place() {
    let listener = listen();
    let host = listener.local_addr().unwrap().ip();
    sockopt::set_md5_key(&listener, host, &"old".into()).unwrap();
    let old = PeerSettings { password: Some("old".into()), ..settings(&listener) };
    let running = Running::start(vec![old.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    let new = PeerSettings { password: Some("new".into()), ..old.clone() };
    let adjusted = Changes { adjusted: vec![old.key()], ..Changes::default() };
    assert_eq!(running.set(vec![new]).unwrap(), adjusted);
    // The session continues until the peer accepts the new password.
    assert_eq!(running.times_up(&old), 1);
    sockopt::set_md5_key(&listener, host, &"new".into()).unwrap();
    let probe = Script::accept(&listener);
    assert_eq!(probe.recv(), Err(ErrorKind::ConnectionReset));
    script.expect(&notification((6, 6)));
    script.expect_end();
    drop(script);
    drop(Script::with_route(&listener));
    running.stop("");
}

#[test]
fn a_thousand_changes_leave_no_task_behind() {
    const CHANGES: usize = 1_000;
    let listener = listen();
    let other = listen();
    let one = settings(&listener);
    let two = settings(&other);
    let incoming_peer = PeerSettings { connect: Connect::Both, password: Some("GG".into()), ..two.clone() };
    let interval = Duration::from_millis(300);
    let bfd = Some(BfdSettings { tx: interval, rx: interval, multiplier: 3, strict: false });
    let steps = [
        vec![one.clone()],
        vec![one.clone(), two.clone()],
        vec![PeerSettings { bfd, ..one.clone() }, two],
        vec![one, incoming_peer.clone()],
        vec![incoming_peer],
        vec![],
    ];
    let running = Running::start(vec![], routes(Until::Forever));
    running.set(vec![]).unwrap();
    let tasks = || running.runtime.metrics().num_alive_tasks();
    let before = tasks();
    for step in (0..CHANGES).map(|n| &steps[n % steps.len()]) {
        running.set(step.clone()).unwrap();
    }
    running.set(vec![]).unwrap();
    running.wait_for_peers(&[]);
    let deadline = clock::now() + TIMEOUT;
    while tasks() != before {
        assert!(clock::now() < deadline, "{} tasks, {before} before", tasks());
        thread::yield_now();
    }
    running.stop("");
}

#[test]
fn settings_that_change_in_place_also_apply_to_later_sessions() {
    let listener = listen();
    let peer = PeerSettings { connect_retry: Some(TIMEOUT * 10), ..settings(&listener) };
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    let communities = Communities::default().with(Community::GRACEFUL_SHUTDOWN);
    let attributes = Attributes { communities, ..Attributes::default() };
    let peer = PeerSettings { connect_retry: None, ..peer };
    running.set(vec![PeerSettings { attributes, ..peer.clone() }]).unwrap();
    script.expect(&graceful_shutdown::marked());
    drop(script);
    running.wait(&peer, |status| status.state == StateName::OpenSent);
    let script = Script::establish(&listener);
    for frame in [graceful_shutdown::marked(), end_of_rib_v4(), end_of_rib_v6()] {
        script.expect(&frame);
    }

    let graceful = PeerSettings { graceful_shutdown: Some(TIMEOUT * 10), ..peer };
    running.set(vec![graceful.clone()]).unwrap();
    script.expect(&announced());
    running.set(vec![]).unwrap();
    script.expect(&graceful_shutdown::marked());
    // A peer that returns with another session does not wait for the end of the period.
    running.set(vec![PeerSettings { require_families: true, graceful_shutdown: None, ..graceful }]).unwrap();
    script.expect(&withdrawn());
    drop((script, listener));
    running.stop("");
}

#[test]
fn a_session_whose_source_becomes_a_vip_is_reset() {
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    drop(listener);
    running.set(vec![PeerSettings { avoid_source: vec![Ipv4Addr::LOCALHOST.into()], ..peer }]).unwrap();
    script.expect(&notification((6, 6)));
    drop(script);
    running.stop("");
}

#[test]
fn a_passive_peer_is_accepted_after_a_change_and_rejected_after_its_removal() {
    let peer = PeerSettings { connect: Connect::Passive, ..settings(&listen()) };
    let stays = PeerSettings { host: PeerHost::Address(Ipv4Addr::new(127, 0, 0, 9).into()), ..peer.clone() };
    let running = Running::start(vec![peer.clone(), stays.clone()], routes(Until::Forever));
    let old = Script::dial(end_v4(&running));
    old.come_up();

    // The router reconnects before it closes the old connection.
    running.set(vec![PeerSettings { require_families: true, ..peer }, stays.clone()]).unwrap();
    old.expect(&notification((6, 6)));
    let new = Script::dial(end_v4(&running));
    drop(old);
    new.come_up();

    running.set(vec![stays]).unwrap();
    Script::dial(end_v4(&running)).expect(&notification((6, 5)));
    drop(new);
    running.stop("");
}

#[test]
fn a_passive_peer_keeps_its_session_through_a_reload_and_is_rejected_once_it_is_active() {
    let listener = listen();
    let peer = PeerSettings { connect: Connect::Passive, ..settings(&listener) };
    let stays = PeerSettings { host: PeerHost::Address(Ipv4Addr::new(127, 0, 0, 9).into()), ..peer.clone() };
    let running = Running::start(vec![peer.clone(), stays.clone()], routes(Until::Forever));
    let old = Script::dial(end_v4(&running));
    old.come_up();
    running.set(vec![peer.clone(), stays.clone()]).unwrap();
    running.routes.send(RouteSet::default());
    old.expect(&withdrawn());

    running.set(vec![settings(&listener), stays]).unwrap();
    old.expect(&notification((6, 6)));
    Script::dial(end_v4(&running)).expect(&notification((6, 5)));
    drop(old);
    let new = Script::accept(&listener);
    Script::dial(end_v4(&running)).expect(&notification((6, 5)));
    drop((new, listener));
    running.stop("");
}

#[test]
fn the_status_follows_a_first_password_and_a_removed_peer_leaves_none_behind() {
    let listener = listen();
    let plain = settings(&listener);
    let signed = PeerSettings { password: Some("first".into()), ..plain.clone() };
    drop(listener);
    let running = Running::start(vec![plain], RouteSet::default());
    running.set(vec![signed.clone()]).unwrap();
    running.wait(&signed, |status| status.has_password);
    running.set(vec![]).unwrap();
    running.wait_for_peers(&[]);
    let again = PeerSettings { password: Some("second".into()), ..signed };
    let config = running.handle.with_current_passwords(config(vec![again]));
    assert_eq!(config.peers[0].password.as_ref().unwrap().expose_secret(), "second");
    running.stop("");
}

#[test]
fn a_passive_peer_that_comes_back_during_its_graceful_shutdown_is_accepted_again() {
    let peer = PeerSettings { connect: Connect::Passive, graceful_shutdown: Some(TIMEOUT * 2), ..settings(&listen()) };
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let old = Script::dial(end_v4(&running));
    old.come_up();
    running.set(vec![]).unwrap();
    old.expect(&graceful_shutdown::marked());
    running.set(vec![peer]).unwrap();
    // Its task has lost the queue of connections, so another replaces it.
    old.expect(&withdrawn());
    drop(old);
    Script::dial(end_v4(&running)).come_up();
    running.stop("");
}
