//! What elections rely on in every store, and what only the Kubernetes store does.

use futures::StreamExt as _;
use k8s_openapi::api::coordination::v1::LeaseSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::json;

use super::kubernetes::KubernetesStore;
use super::owned::OwnedStore;
use super::*;
use vipcast_host::namespace::{TIMEOUT, expect};
use vipcast_integrations::kube::Selector;
use vipcast_integrations::kube::mock::{Etcd, ServerMode};
use vipcast_runtime::captured_log::CapturedLog;

pub(super) const NAMESPACE: &str = "kube-system";

pub(super) fn object(name: &str) -> ObjectName {
    ObjectName::new(NAMESPACE, name)
}

/// A Lease that has not been stored.
pub(super) fn new_lease(name: &str, holder: &str) -> Lease {
    let metadata = json!({"namespace": NAMESPACE, "name": name, "labels": {"name": name}});
    held_by(&serde_json::from_value(json!({"metadata": metadata})).unwrap(), holder)
}

/// The write that replaces `lease` with one of this holder.
pub(super) fn held_by(lease: &Lease, holder: &str) -> Lease {
    let spec = LeaseSpec { holder_identity: Some(holder.to_owned()), ..LeaseSpec::default() };
    Lease { spec: Some(spec), ..lease.clone() }
}

pub(super) fn holder(lease: &Lease) -> &str {
    lease.spec.as_ref().unwrap().holder_identity.as_deref().unwrap()
}

/// Of two writers with the same version, only the first succeeds.
pub(super) async fn check_compare_and_swap(store: &mut dyn LeaseStore) {
    assert_eq!(store.get(object("lock"), TIMEOUT).await, Ok(None));
    let created = store.put(new_lease("lock", "n1"), TIMEOUT).await.unwrap();
    let again = store.put(new_lease("lock", "n2"), TIMEOUT).await;
    assert_eq!(again, Err(CallError::Rejected(Rejection::AlreadyExists)));
    assert_eq!(store.get(object("lock"), TIMEOUT).await.unwrap().as_ref(), Some(&created));

    let replaced = store.put(held_by(&created, "n2"), TIMEOUT).await.unwrap();
    assert_eq!((holder(&replaced), &replaced.metadata.uid), ("n2", &created.metadata.uid));
    assert_eq!(store.put(held_by(&created, "n3"), TIMEOUT).await, Err(CallError::Rejected(Rejection::Conflict)));
    assert_eq!(store.get(object("lock"), TIMEOUT).await, Ok(Some(replaced)));
}

pub(super) fn watch(store: Box<dyn LeaseStore>, select: Selector) -> BoxStream<'static, WatchUpdate<Lease>> {
    let scope = WatchScope { namespace: NAMESPACE.to_owned(), select };
    store.watch(scope, TIMEOUT, publish::constant(Duration::from_secs(3600)))
}

pub(super) async fn next_list(updates: &mut BoxStream<'static, WatchUpdate<Lease>>) -> Vec<Lease> {
    match expect("a list", updates.next()).await {
        Some(WatchUpdate::Listed { items, .. }) => items,
        other => panic!("{other:?}"),
    }
}

/// A watch lists the selected Lease, and then reports its changes and no others.
pub(super) async fn check_watch(open: impl Fn() -> Box<dyn LeaseStore>) {
    let mut store = open();
    let mut other = store.put(new_lease("watched-too", "n1"), TIMEOUT).await.unwrap();
    let mut watched = store.put(new_lease("watched", "n1"), TIMEOUT).await.unwrap();
    for select in [Selector::Named("watched".to_owned()), Selector::Labels("name=watched".to_owned())] {
        let mut updates = watch(open(), select);
        let listed = next_list(&mut updates).await;
        assert_eq!(listed, [watched.clone()]);

        other = store.put(held_by(&other, "n2"), TIMEOUT).await.unwrap();
        watched = store.put(held_by(&watched, "n2"), TIMEOUT).await.unwrap();
        loop {
            let update = expect("the change", updates.next()).await;
            let Some(WatchUpdate::Modified(lease)) = update else { panic!("{update:?}") };
            // A store may repeat what it has listed.
            if !listed.contains(&lease) {
                assert_eq!(lease, watched);
                break;
            }
        }
    }
}

/// An API server in memory.
struct Cluster {
    etcd: Etcd,
    mode: publish::Sender<ServerMode>,
    endpoints: Endpoints,
}

impl Cluster {
    async fn start() -> Self {
        let etcd = Etcd::empty();
        let mode = publish::Sender::new(ServerMode::Serves);
        let endpoints = Endpoints::fixed(vec![etcd.serve(mode.subscribe()).await]);
        Self { etcd, mode, endpoints }
    }

    /// A session that sends no second copy of a slow request.
    fn store(&self) -> Box<dyn LeaseStore> {
        KubernetesStore::background_session(self.endpoints.clone(), "test")
    }
}

#[tokio::test]
async fn kubernetes_compares_and_swaps_and_reports_changes() {
    let cluster = Cluster::start().await;
    check_compare_and_swap(cluster.store().as_mut()).await;
    check_watch(|| cluster.store()).await;
}

#[tokio::test]
async fn a_lease_that_cannot_be_read_does_not_count_as_absent() {
    let cluster = Cluster::start().await;
    cluster.mode.send(ServerMode::Unavailable);
    assert!(matches!(cluster.store().get(object("lock"), TIMEOUT).await, Err(CallError::Unavailable(_))));
}

#[tokio::test]
async fn only_a_renewal_is_repeated_before_a_long_retry_after_has_passed() {
    // A call fails if it has to wait for more than half of this, and other lease calls wait for 10 s.
    const RENEW_DEADLINE: Duration = Duration::from_secs(12);
    let succeeds_after_throttling = async |purpose, timeout| {
        let cluster = Cluster::start().await;
        // The wrapper must pass the purpose on.
        let store = KubernetesStore::new(cluster.endpoints.clone());
        let mut session = OwnedStore::new(Box::new(store), publish::constant(Default::default())).session(purpose);
        let lease = cluster.store().put(new_lease("lock", "n1"), TIMEOUT).await.unwrap();
        session.get(name_of(&lease), RENEW_DEADLINE).await.unwrap();

        cluster.mode.send(ServerMode::Throttles);
        session.put(lease.clone(), RENEW_DEADLINE).await.unwrap_err();
        cluster.mode.send(ServerMode::Serves);
        session.get(name_of(&lease), timeout).await.is_ok()
    };
    let results = tokio::join!(
        succeeds_after_throttling(RENEWALS, RENEW_DEADLINE),
        succeeds_after_throttling("candidates", Duration::from_millis(500)),
    );
    assert_eq!(results, (true, false));
}

#[tokio::test]
async fn only_a_lease_whose_own_version_goes_back_shows_a_restore() {
    let log = CapturedLog::start();
    let cluster = Cluster::start().await;
    let mut store = cluster.store();
    for name in ["older", "lock"] {
        store.put(new_lease(name, "n1"), TIMEOUT).await.unwrap();
    }
    for name in ["older", "lock", "lock"] {
        store.get(object(name), TIMEOUT).await.unwrap();
    }
    assert_eq!(log.count("etcd_restored"), 0);

    cluster.etcd.restore_empty();
    cluster.etcd.put(json!(new_lease("lock", "n2")));
    store.get(object("lock"), TIMEOUT).await.unwrap();
    assert_eq!(log.count("etcd_restored"), 1);
}

fn owner(kind: &str, uid: &str) -> OwnerReference {
    OwnerReference { kind: kind.to_owned(), name: "web".to_owned(), uid: uid.to_owned(), ..OwnerReference::default() }
}

#[tokio::test]
async fn a_recreated_owner_replaces_only_its_predecessor() {
    let cluster = Cluster::start().await;
    let owners = publish::constant([(object("lock"), owner("Service", "new"))].into());
    let mut store = OwnedStore::new(cluster.store(), owners);
    let mut lease = new_lease("lock", "n1");
    lease.metadata.owner_references = Some(vec![owner("Service", "old"), owner("Node", "node")]);
    for _ in 0..2 {
        lease = store.put(lease, TIMEOUT).await.unwrap();
        assert_eq!(lease.metadata.owner_references, Some(vec![owner("Node", "node"), owner("Service", "new")]));
    }
    assert_eq!(store.put(new_lease("other", "n1"), TIMEOUT).await.unwrap().metadata.owner_references, None);
}

#[tokio::test]
async fn a_forbidden_owner_fails_no_renewal_and_is_tried_once() {
    let cluster = Cluster::start().await;
    cluster.mode.send(ServerMode::ForbidsOwners);
    let mut lease = cluster.store().put(new_lease("lock", "n1"), TIMEOUT).await.unwrap();
    let owners = publish::constant([(object("lock"), owner("Service", "uid"))].into());
    let mut store = OwnedStore::new(cluster.store(), owners);
    for total_writes in [2, 3] {
        lease = store.put(lease, TIMEOUT).await.unwrap();
        let requests = cluster.etcd.requests();
        assert_eq!(requests.iter().filter(|request| request.starts_with("PUT")).count(), total_writes);
    }
}

#[tokio::test]
async fn a_store_with_owners_still_watches_and_knows_its_api_servers() {
    let cluster = Cluster::start().await;
    let open = || OwnedStore::new(cluster.store(), publish::constant(Default::default()));
    check_watch(|| Box::new(open())).await;
    assert_eq!(open().api_servers().list().len(), 1);
}
