//! vipcast and kube-vip never lead at once.

use super::server::State;
use super::*;
use crate::election::store::{RENEWALS, open};
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::{Config, LeaseStoreKind};

const LOCK: &str = "plndr-cp-lock";
/// The directories of kube-vip 1.2 and of its older releases.
const DIRECTORIES: [&str; 2] = ["kube-system-plndr-cp-lock", LOCK];
/// The etcd lease of the kube-vip on the node `old`.
const KUBE_VIP: i64 = 0x1f;
const CONFLICT: Result<Lease, CallError> = Err(CallError::Rejected(Rejection::Conflict));
const EXISTS: Result<Lease, CallError> = Err(CallError::Rejected(Rejection::AlreadyExists));

fn settings(server: &Server) -> Config {
    let flags = [("leaderElection", "true"), ("leaseDuration", "30"), ("namespace", NAMESPACE)];
    Config { lease_store: LeaseStoreKind::Etcd(config(server)), ..vipcast_settings::testing::config(&flags, &[]) }
}

/// The session of a new process.
fn process(server: &Server) -> Box<dyn LeaseStore> {
    store_with(&config(server), settings(server).election.as_ref()).session(RENEWALS)
}

fn join(state: &mut State, directory: &str) {
    state.put(&format!("{directory}/{KUBE_VIP:x}"), "old", KUBE_VIP);
}

fn guards(server: &Server) -> Vec<KeyValue> {
    let state = server.state();
    let guard = |directory| state.get(&format!("{directory}/vipcast.{NAMESPACE}")).cloned();
    DIRECTORIES.into_iter().filter_map(guard).collect()
}

async fn current(store: &mut dyn LeaseStore) -> Lease {
    store.get(object(LOCK), TIMEOUT).await.unwrap().unwrap()
}

#[tokio::test]
async fn a_leading_kube_vip_holds_the_control_plane_lease_and_no_other() {
    for directory in DIRECTORIES {
        let server = Server::start(None).await;
        server.edit(|state| join(state, directory));
        let vips = publish::constant(Vec::new());
        let (store, _) = open(&mut Tasks::default(), &settings(&server), None, &vips, true).unwrap();
        let mut session = store.unwrap().session(RENEWALS);

        let claim = session.put(new_lease(LOCK, "n1"), TIMEOUT).await;
        assert!(matches!(claim, Err(CallError::Rejected(_))), "{directory}: {claim:?}");
        assert_eq!((holder(&current(session.as_mut()).await), guards(&server)), ("old", Vec::new()));
        process(&server).put(new_lease("plndr-svcs-lock", "n1"), TIMEOUT).await.unwrap();
    }
}

#[tokio::test]
async fn a_kube_vip_that_has_left_gets_one_more_lease_to_withdraw() {
    let server = Server::start(None).await;
    server.edit(|state| join(state, LOCK));
    let mut store = process(&server);
    assert_eq!(store.put(new_lease(LOCK, "n1"), TIMEOUT).await, EXISTS);
    let mut claim = async || {
        let lease = held_by(&current(store.as_mut()).await, "n1");
        let is_granted = store.put(lease, TIMEOUT).await.is_ok();
        (is_granted, holder(&current(store.as_mut()).await).to_owned())
    };
    assert_eq!(claim().await, (false, "old".to_owned()));

    server.edit(|state| state.expire(KUBE_VIP));
    assert_eq!(claim().await, (false, "kube-vip".to_owned()));
    assert_eq!(claim().await, (true, "n1".to_owned()));
}

#[tokio::test]
async fn a_kube_vip_that_joins_during_a_claim_wins() {
    let server = Server::start(None).await;
    server.after_next_read(|state| join(state, LOCK));
    assert_eq!(process(&server).put(new_lease(LOCK, "n1"), TIMEOUT).await, EXISTS);
    assert_eq!(guards(&server), []);
}

#[tokio::test]
async fn a_waiting_kube_vip_stays_behind_the_guards_until_a_release() {
    let server = Server::start(None).await;
    let mut first = process(&server);
    let created = first.put(new_lease(LOCK, "n1"), TIMEOUT).await.unwrap();
    let original = guards(&server);
    assert_eq!(original.len(), 2);
    let first_lease = original[0].lease;
    server.edit(|state| join(state, LOCK));

    // Each renewal restarts the guards' TTL, which is the lease duration.
    server.edit(|state| state.leases.get_mut(&first_lease).unwrap().0 = 1);
    let renewed = first.put(created.clone(), TIMEOUT).await.unwrap();
    assert_eq!(server.state().leases[&first_lease], (30, 30));

    // A successor inherits their age, but only together with the Lease.
    let mut second = process(&server);
    assert_eq!(second.put(held_by(&created, "n2"), TIMEOUT).await, CONFLICT);
    assert_eq!(guards(&server), original);
    let taken = second.put(held_by(&renewed, "n2"), TIMEOUT).await.unwrap();
    server.edit(|state| state.expire(first_lease));
    let ages = |guards: &[KeyValue]| Vec::from_iter(guards.iter().map(|guard| guard.create_revision));
    assert_eq!(ages(&guards(&server)), ages(&original));

    assert_eq!(first.put(held_by(&renewed, ""), TIMEOUT).await, CONFLICT);
    assert_eq!(guards(&server).len(), 2);
    second.put(held_by(&taken, ""), TIMEOUT).await.unwrap();
    assert_eq!(guards(&server), []);
}

#[tokio::test]
async fn a_leader_whose_guards_have_expired_yields_to_kube_vip() {
    let server = Server::start(None).await;
    let mut store = process(&server);
    let lease = store.put(new_lease(LOCK, "n1"), TIMEOUT).await.unwrap();
    let guard_lease = guards(&server)[0].lease;
    server.edit(|state| {
        join(state, LOCK);
        state.expire(guard_lease);
    });
    assert_eq!(store.put(lease, TIMEOUT).await, CONFLICT);
    assert_eq!(holder(&current(store.as_mut()).await), "old");
}

#[tokio::test]
async fn the_preflight_check_finds_kube_vip_and_needs_its_directories_but_writes_nothing() {
    let server = Server::start(None).await;
    server.edit(|state| join(state, LOCK));
    let store = store_with(&config(&server), settings(&server).election.as_ref());
    let leader = async || store.probe(TIMEOUT).await.remove(0).1.map(|probe| probe.kube_vip_leader);
    assert_eq!(leader().await, Ok(Some("old".to_owned())));
    assert!(store.prefixes().iter().all(|prefix| server.state().get(prefix).is_none()));

    for directory in DIRECTORIES {
        server.edit(|state| state.read_only = Some(directory));
        assert!(leader().await.is_err(), "{directory}");
    }
}
