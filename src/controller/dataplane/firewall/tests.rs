use std::pin::Pin;

use futures::future::poll_immediate;

use super::*;
use crate::dataplane::tests::ip;
use crate::reconcile::tests::{host, object, services};
use vipcast_base::findings::Findings;
use vipcast_host::namespace::{isolate, run};
use vipcast_settings::Election;
use vipcast_settings::testing::config;

const GUARD: &str = "table inet vipcast-ports-00000000";

#[test]
fn the_guard_outlasts_every_address_that_the_process_can_leave_bound() {
    let arp = [("bgp", "false"), ("arp", "true"), ("leaderElection", "true"), ("leaseDuration", "30")];
    // The flags, which addresses the node may have, and the seconds for which the guard outlasts the process.
    let cases: [(&[_], _, _); 4] = [
        (&arp, Binding::Always, Some(70)),
        (&[("bgpAttachIPToInterface", "true")], Binding::Always, None),
        (&[], Binding::OnlyLeftovers, Some(40)),
        (&[("metallbNamespace", "lb"), ("leaseDuration", "30")], Binding::Never, Some(70)),
    ];
    for (flags, binding, seconds) in cases {
        let config = config(&[flags, &[("services", "true"), ("interface", "eth0")]].concat(), &[]);
        let services = config.services.as_ref().unwrap();
        assert_eq!(Binding::of(&config, services), binding, "{flags:?}");
        let expected = Guard::new(0, seconds.map(Duration::from_secs));
        assert_eq!(format!("{:?}", guard(&config, services, 0)), format!("{expected:?}"), "{flags:?}");
    }
}

/// Runs a test in a new network namespace. Its runtime has one blocking thread, which runs the updates in order.
fn isolated(test: impl Future<Output = ()>) {
    isolate();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).max_blocking_threads(1).enable_all().build().unwrap().block_on(test);
}

/// The task for one Service with port 80 at 10.0.0.1, which is in its status. It runs only in [`Self::step`].
struct Node {
    task: Pin<Box<dyn Future<Output = ()>>>,
    desired: publish::Sender<DesiredServices>,
    announcer: publish::Sender<AnnouncerState>,
    links: publish::Sender<Links>,
}

impl Node {
    fn new(mode: PortFilter, binding: Binding) -> Self {
        let mut web = object("web", 1, 1, 80, "Cluster");
        web.status = serde_json::from_str(r#"{"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}"#).unwrap();
        let desired =
            publish::Sender::new(services(Election::None, &[web], &[("web", &["n1"])]).reconcile(&host()).desired);
        let (announcer, links) = (publish::Sender::default(), publish::Sender::default());
        let task = FilterTask {
            mode,
            binding,
            guard: Guard::new(0, None),
            desired: desired.subscribe(),
            announcer: announcer.subscribe(),
            links: links.subscribe(),
            findings: Publisher::new(&publish::Sender::new(Findings::new())),
        };
        Self { task: Box::pin(task.run()), desired, announcer, links }
    }

    /// Returns the number of tables that filter the Service's address.
    async fn step(&mut self) -> usize {
        assert_eq!(poll_immediate(&mut self.task).await, None);
        filtering_tables().await
    }

    fn bind(&self) {
        self.announcer.update(|state| _ = state.bound.insert(Vip::new(ip(1))));
    }

    fn use_ipvs(&self) {
        self.links.send([(2, Link::new("kube-ipvs0", true, &[]))].into());
    }
}

/// Counts after the updates that have been started.
async fn filtering_tables() -> usize {
    let ruleset = spawn_blocking(|| run("nft", "list ruleset")).await.unwrap();
    ruleset.matches("10.0.0.1 . tcp . 80").count()
}

#[test]
#[ignore = "needs root"]
fn the_filter_starts_once_the_node_can_have_a_services_address() {
    type Change = fn(&Node);
    // The number of tables before and after the change.
    let cases: [(_, _, Change, _); 6] = [
        (PortFilter::Default, Binding::Always, |_| (), [2, 2]),
        (PortFilter::Default, Binding::OnlyLeftovers, Node::bind, [0, 2]),
        (PortFilter::Default, Binding::OnlyLeftovers, Node::use_ipvs, [0, 2]),
        (PortFilter::Required, Binding::Never, Node::use_ipvs, [0, 2]),
        (PortFilter::Required, Binding::Never, Node::bind, [0, 0]),
        (PortFilter::Off, Binding::Always, Node::bind, [0, 0]),
    ];
    for (mode, binding, change, expected) in cases {
        isolated(async {
            // An earlier process has left its guard.
            run("nft", &format!("add {GUARD}"));
            let mut node = Node::new(mode, binding);
            let before = node.step().await;
            assert_eq!(run("nft", "list tables").contains(GUARD), before > 0, "{mode:?} {binding:?}");
            change(&node);
            assert_eq!([before, node.step().await], expected, "{mode:?} {binding:?}");
        });
    }
}

#[test]
#[ignore = "needs root"]
fn the_guard_covers_an_address_that_stays_until_the_next_process_knows_the_services() {
    type Change = fn(&Node);
    let retain: Change = |node| _ = node.announcer.update(|state| _ = state.retained.insert(Vip::new(ip(1))));
    let cases: [(Change, bool); 4] = [(|_| (), false), (Node::bind, true), (retain, true), (Node::use_ipvs, true)];
    for (case, (change, stays)) in cases.into_iter().enumerate() {
        isolated(async {
            let has_guard = || run("nft", "list tables").contains(GUARD);
            let mut node = Node::new(PortFilter::Default, Binding::Always);
            change(&node);
            node.step().await;
            drop(node);
            assert_eq!(has_guard(), stays, "case {case}");

            let mut next = Node::new(PortFilter::Default, Binding::Always);
            next.desired.send(DesiredServices { is_incomplete: true, ..DesiredServices::default() });
            next.step().await;
            assert_eq!(has_guard(), stays, "case {case}");
            next.desired.send(DesiredServices::default());
            next.step().await;
            assert!(!has_guard(), "case {case}");
        });
    }
}

#[test]
#[ignore = "needs root"]
fn an_exit_during_an_update_leaves_the_guard_only_for_a_bound_address() {
    for is_bound in [false, true] {
        isolated(async {
            let mut node = Node::new(PortFilter::Default, Binding::Always);
            if is_bound {
                node.bind();
            }
            assert_eq!(poll_immediate(&mut node.task).await, None);
            drop(node);

            let tables = spawn_blocking(|| run("nft", "list tables")).await.unwrap();
            assert_eq!(tables.contains(GUARD), is_bound, "{tables}");
        });
    }
}
