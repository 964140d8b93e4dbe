//! The shutdown with real elections, against an API server in memory. The test acts as the announcer.

use std::net::Ipv4Addr;
use std::sync::Arc;

use futures::FutureExt as _;
use tokio::task::JoinHandle;

use super::*;
use vipcast_announcer::ElasticIpStatuses;
use vipcast_announcer::bgp::speaker;
use vipcast_base::observed::BindFailure;
use vipcast_base::vip::{Claim, Condition, Grant, Leftovers, NodeHealth, Nodes, Tenure, Vip};
use vipcast_host::namespace::expect;
use vipcast_integrations::kube::Endpoints;
use vipcast_integrations::kube::mock::{Etcd, ServerMode};
use vipcast_ownership::claims;
use vipcast_ownership::election::groups::{Elections, Subscriptions};
use vipcast_ownership::election::store::SharedStore;
use vipcast_ownership::election::store::kubernetes::KubernetesStore;
use vipcast_ownership::health::monitor::Conditions;
use vipcast_ownership::placement::shutdown::{ShutdownHandle, ShutdownProgress, ShutdownStage};
use vipcast_ownership_core::health::Health;
use vipcast_protocols::bgp::{Speaker, SpeakerConfig};
use vipcast_runtime::captured_log::CapturedLog;

fn vip(last: u8) -> Vip {
    Vip::new([192, 0, 2, last].into())
}

#[tokio::test]
async fn shutdown_waits_for_each_address_that_the_announcer_can_remove() {
    let [own, refused, foreign, unlisted] = [1, 2, 3, 4].map(vip);
    let claims = [(own, Nodes::Healthy), (refused, Nodes::Healthy), (foreign, Nodes::All)];
    let facts = publish::Sender::new(Facts {
        control_plane: claims.map(|(vip, nodes)| Claim::new(vip, nodes)).to_vec().into(),
        grants: [(Nodes::All, Grant::Withdraw(Leftovers::Foreign))].into(),
        is_incomplete: true,
        ..Facts::default()
    });
    let (state, mut announcer) = publish::channel(AnnouncerState::default());
    let mut shutdown = std::pin::pin!(unbind(&facts, &mut announcer));
    let mut is_done_after = |change: &dyn Fn(&mut AnnouncerState)| {
        state.update(change);
        shutdown.as_mut().now_or_never().is_some()
    };

    // Nothing is bound, but a bind may be running.
    assert!(!is_done_after(&|_| ()));
    assert!(facts.get().is_leaving);
    assert!(!is_done_after(&|state| state.bound.extend([own, refused, foreign, unlisted])));
    assert!(!is_done_after(&|state| state.failures = [(refused, BindFailure::local("unbind"))].into()));
    let timeout = BindFailure::timeout("unbind");
    assert!(!is_done_after(&|state| _ = state.failures.insert(own, timeout.clone())));
    assert!(is_done_after(&|state| _ = state.bound.remove(&own)));
}

/// What the test sees and controls of a daemon.
struct Node {
    facts: publish::Receiver<Facts>,
    announcer: publish::Sender<AnnouncerState>,
    elections: publish::Receiver<Elections>,
    claim: Claim,
}

/// A daemon that has not begun its shutdown.
struct Running {
    daemon: Daemon,
    tasks: Tasks,
}

/// Starts a healthy node without BGP peers. No timer of its election expires during a test.
fn start(name: &str, store: Option<SharedStore>) -> (Node, Running) {
    start_with(name, store, &[])
}

fn start_with(name: &str, store: Option<SharedStore>, further_flags: &[(&str, &str)]) -> (Node, Running) {
    let timers = [("leaseDuration", "600"), ("leaseRenewDuration", "300"), ("leaseRetry", "60")];
    let flags = [&[("leaderElection", "true"), ("nodeName", name)][..], &timers, further_flags].concat();
    let config = Config { http: None, ..vipcast_settings::testing::config(&flags, &[]) };
    let claim = claims::of_control_plane(&config).remove(0);
    let facts = publish::Sender::new(Facts { control_plane: vec![claim.clone()].into(), ..Facts::default() });
    let announcer = publish::Sender::new(AnnouncerState::default());
    let mut tasks = Tasks::default();

    let settings = SpeakerConfig { peers: Vec::new(), ..speaker::settings(&config, Ipv4Addr::LOCALHOST) };
    let (speaker, handle) = Speaker::new(settings).unwrap();
    let running = speaker.run(publish::constant(Default::default()), publish::constant(Default::default()));
    tasks.spawn(SPEAKER_TASK, running.map(Result::unwrap));

    let healthy = publish::constant(Condition { health: NodeHealth::Healthy, ..Condition::default() });
    let health = publish::constant(Health::OFF);
    let conditions =
        Conditions { for_control_plane: healthy.clone(), for_services: healthy.clone(), shown: healthy, health };
    let inputs = Subscriptions {
        config: publish::constant(config.clone()),
        announcer: announcer.subscribe(),
        is_synced: publish::constant(true),
        sessions: handle.status(),
        drained: publish::constant(false),
        liveness: Liveness::default(),
        survey: None,
    };
    let services_lease = config.services.iter().flat_map(|services| &services.lease);
    let leases = publish::constant(services_lease.map(|lease| (lease.lease(), None)).collect());
    let elections = ElectionsHandle::start(&mut tasks, &config, &facts, store, leases, &conditions, inputs);

    let daemon = Daemon {
        facts,
        announcer: announcer.subscribe(),
        speaker: handle,
        reloader: tasks.spawn("reloader", std::future::pending::<()>()),
        elections,
        liveness: Liveness::default(),
        placement: None,
        graceful_restart: GracefulRestart::Off,
        return_path: None,
        cleanup: Cleanup { elastic_ips: None, labels_removed: None, hooks: None },
        restart: RestartRequest::default(),
    };
    let node =
        Node { facts: daemon.facts.subscribe(), announcer, elections: daemon.elections.elections.clone(), claim };
    (node, Running { daemon, tasks })
}

impl Running {
    fn shut_down(self) -> JoinHandle<()> {
        let Self { daemon, mut tasks } = self;
        tokio::spawn(async move { daemon.shut_down(&mut tasks).await })
    }
}

impl Node {
    fn grant(&self) -> Grant {
        self.facts.get().grant(&self.claim.nodes)
    }

    async fn wait_for_term(&mut self) {
        let leading = self.facts.wait_for(|facts| facts.grant(&self.claim.nodes).term().is_some());
        expect("the lease", leading).await.unwrap();
    }

    fn advertise(&self) {
        self.announcer.update(|state| {
            state.bound.insert(self.claim.vip);
            state.backend.advertised.put(self.claim.vip, self.grant().term());
        });
    }

    fn is_leaving(&self) -> bool {
        self.facts.get().is_leaving
    }

    async fn wait_for_leaving(&mut self) {
        expect("the order to unbind", self.facts.wait_for(|facts| facts.is_leaving)).await.unwrap();
    }

    fn unbind(&self) {
        self.announcer.send(AnnouncerState::default());
    }
}

async fn store(etcd: &Etcd) -> Option<SharedStore> {
    let endpoint = etcd.serve(publish::constant(ServerMode::Serves)).await;
    Some(Arc::new(KubernetesStore::new(Endpoints::fixed(vec![endpoint]))))
}

fn holder(etcd: &Etcd) -> String {
    etcd.object().unwrap()["spec"]["holderIdentity"].as_str().unwrap_or_default().to_owned()
}

/// Lets the other tasks run until they wait for a timer or for the test.
async fn settle() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn the_leader_serves_until_its_successor_advertises_and_no_longer() {
    let log = CapturedLog::start();
    let etcd = Etcd::empty();
    let (mut leader, running) = start("n1", store(&etcd).await);
    leader.wait_for_term().await;
    leader.advertise();
    let (mut successor, _running) = start("n2", store(&etcd).await);
    let has_candidate = |elections: &Elections| elections.all.values().any(|state| !state.candidates.is_empty());
    expect("a candidate", leader.elections.wait_for(has_candidate)).await.unwrap();

    let began = now();
    let shutdown = running.shut_down();
    successor.wait_for_term().await;
    settle().await;
    assert!(matches!(leader.grant(), Grant::Advertise { tenure: Tenure::Ending, .. }), "{:?}", leader.grant());

    successor.advertise();
    let withdrawal = leader.facts.wait_for(|facts| facts.grant(&leader.claim.nodes).term().is_none());
    expect("the withdrawal", withdrawal).await.unwrap();
    leader.unbind();
    leader.wait_for_leaving().await;
    leader.unbind();
    expect("the end", shutdown).await.unwrap();
    assert!(now() < began + HANDOVER_TIMEOUT);
    assert_eq!((log.count("shutdown_handover_timeout"), holder(&etcd).as_str()), (0, "n2"));
}

#[tokio::test]
async fn a_leader_without_a_successor_releases_the_lease_once_it_has_unbound() {
    let etcd = Etcd::empty();
    let (mut node, running) = start("n1", store(&etcd).await);
    node.wait_for_term().await;
    node.advertise();

    let began = now();
    let shutdown = running.shut_down();
    node.wait_for_leaving().await;
    assert!(now() < began + HANDOVER_TIMEOUT);
    node.announcer.send(AnnouncerState::clone(&node.announcer.get()));
    settle().await;
    assert_eq!((shutdown.is_finished(), holder(&etcd).as_str()), (false, "n1"));

    node.unbind();
    expect("the release", etcd.until("plndr-cp-lock", |lease| lease["spec"]["holderIdentity"] != "n1")).await;
    expect("the end", shutdown).await.unwrap();
}

#[tokio::test]
async fn graceful_restart_keeps_the_vips_unless_the_node_is_drained_and_no_step_waits_for_its_timeout() {
    use GracefulRestart::{Off, Routes, RoutesAndVips};
    for (restart, is_draining, unbinds) in
        [(Off, false, true), (Routes, false, true), (RoutesAndVips, false, false), (RoutesAndVips, true, true)]
    {
        let (node, mut running) = start("n1", None);
        running.daemon.graceful_restart = restart;
        running.daemon.speaker.set_draining(is_draining);
        // The labels stay with the VIPs.
        let labels_removed = publish::Sender::new(unbinds);
        running.daemon.cleanup.labels_removed = Some(labels_removed.subscribe());
        let shutdown = running.shut_down();
        settle().await;
        assert_eq!(node.is_leaving(), unbinds, "{restart:?} {is_draining}");

        node.unbind();
        settle().await;
        assert!(shutdown.is_finished(), "{restart:?} {is_draining}");
    }
}

#[tokio::test]
async fn reloads_end_first_and_a_membership_ends_last_unless_its_addresses_stay_bound() {
    let cases = [
        (ShutdownProgress::Stopped { stays_bound: false }, ShutdownStage::Release),
        (ShutdownProgress::Lingering, ShutdownStage::Stop),
    ];
    for (progress, last_stage) in cases {
        let (mut node, mut running) = start("n1", None);
        let (handle, stage, reply) = ShutdownHandle::new(HANDOVER_TIMEOUT);
        running.daemon.placement = Some(handle);
        let reloader = running.daemon.reloader.clone();
        let shutdown = running.shut_down();
        settle().await;
        assert_eq!((reloader.is_finished(), *stage.get(), node.is_leaving()), (true, ShutdownStage::HandOver, false));

        // With the channel closed, no later stage waits for a timer.
        reply.send(progress);
        drop(reply);
        node.wait_for_leaving().await;
        settle().await;
        assert_eq!(*stage.get(), ShutdownStage::Stop);

        node.unbind();
        expect("the end", shutdown).await.unwrap();
        assert_eq!(*stage.get(), last_stage);
    }
}

/// A release would let another node bind them too.
#[tokio::test]
async fn the_services_lease_is_not_released_while_its_addresses_stay_bound() {
    const SERVICES_LEASE: &str = "plndr-svcs-lock";
    let etcd = Etcd::empty();
    let (mut node, mut running) =
        start_with("n1", store(&etcd).await, &[("services", "true"), ("servicesElection", "true")]);
    let leads_both = |facts: &Facts| facts.all_grants().filter(|(_, grant)| grant.term().is_some()).count() == 2;
    expect("both leases", node.facts.wait_for(leads_both)).await.unwrap();
    let (handle, _, reply) = ShutdownHandle::new(Duration::ZERO);
    reply.send(ShutdownProgress::Lingering);
    running.daemon.placement = Some(handle);

    let shutdown = running.shut_down();
    node.wait_for_leaving().await;
    node.unbind();
    expect("the end", shutdown).await.unwrap();
    assert_eq!(etcd.until(SERVICES_LEASE, |_| true).await["spec"]["holderIdentity"], "n1");
}

#[tokio::test]
async fn the_cleanup_waits_for_every_elastic_ip_and_for_the_labels() {
    let log = CapturedLog::start();
    // Where each of two addresses is, whether the labels are removed, and whether the cleanup has ended.
    let cases = [
        ([Some(false), Some(false)], true, true),
        ([Some(false), Some(true)], true, false),
        ([Some(false), None], true, false),
        ([Some(false), Some(false)], false, false),
    ];
    for (assignments, are_labels_removed, has_ended) in cases {
        let mut statuses = ElasticIpStatuses::new();
        for (last, here) in (1..).zip(assignments) {
            statuses.entry(vip(last)).or_default().here = here;
        }
        let elastic_ips = publish::Sender::new(statuses);
        let labels = publish::Sender::new(are_labels_removed);
        let cleanup = Cleanup {
            elastic_ips: Some(elastic_ips.subscribe()),
            labels_removed: Some(labels.subscribe()),
            hooks: None,
        };
        assert_eq!(cleanup.wait().now_or_never().is_some(), has_ended, "{assignments:?} {are_labels_removed}");
    }
    assert_eq!(log.count("shutdown_elastic_ip_timeout") + log.count("shutdown_labels_timeout"), 0);
}
