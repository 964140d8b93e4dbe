//! Scenarios 90: metrics, alerts and the dashboard, checked with Prometheus.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::control::Control;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::node_address;
use crate::parts::api::{Api, LEASE_EVENTS, NODES};
use crate::parts::browser;
use crate::parts::prometheus::{Prometheus, RULES};
use crate::parts::router::{Conf, Kind, Router};
use crate::parts::service::EVENTS;
use crate::process::Process;
use crate::site::PREFIX;
use crate::{paths, wait};

/// Scenarios for metrics, alerts, Events and status pages.
pub(super) const MONITORING: &[Scenario] = &[
    Scenario {
        name: "90-alerts",
        description: "no alert in docs/alerts.yaml fires on a healthy cluster, and each fires on its fault",
        run: Run::Cluster(alerts),
    },
    Scenario {
        name: "90-pages",
        description: "/, /metrics, /status and /readyz on a leader and a drained node, with links and mobile layout; \
             every query in docs/dashboard.json returns data",
        run: Run::Cluster(pages),
    },
    Scenario {
        name: "90-describe",
        description: "Events, the node label and metrics reflect a handover and a lost session",
        run: Run::Cluster(describe),
    },
];

/// A minimal valid configuration file, and an invalid one.
const VALID_CONFIG: &str = "apiVersion: vipcast.io/v1alpha1\nkind: Config\nlog: {level: info}\n";
const INVALID_CONFIG: &str = "apiVersion: vipcast.io/v1alpha1\nkind: Config\nlog: {level: loud}\n";

/// Metrics of n2 after one router restart and a handover from n1.
const EXPECTED_METRICS: &[&str] = &[
    r#"kube_vip_is_leader{lease_name="plndr-cp-lock",node="n2"} 1"#,
    r#"kube_vip_leader_election_transitions_total{lease_name="plndr-cp-lock"} 1"#,
    r#"vipcast_bgp_routes{peer="10.77.0.1:179"} 1"#,
    r#"vipcast_bgp_sessions_total{peer="10.77.0.1:179"} 2"#,
    r#"vipcast_lease_handovers_total{lease="kube-system/plndr-cp-lock"} 1"#,
    r#"vipcast_virtual_ip_served{address="10.88.0.40"} 1"#,
];

/// Checks what `kubectl describe` and `kubectl get nodes --selector` would show.
fn describe(cluster: &mut Cluster) -> Result<()> {
    // Each node has its own router, so that a restart of n2's gives the VIP no cause to move.
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    for name in ["n1", "n2"] {
        // Simulate a stale label left by a former leader.
        let labels = json!({"kube-vip.io/has-ip": "10.88.0.99", "role": "x"});
        let metadata = json!({"name": name, "labels": labels});
        api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}))?;
    }

    let first = cluster.site.vipcast(1, &cluster.spec(1, &[&bird])?.switch("enableNodeLabeling"))?;
    cluster.wait_holder("n1", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    cluster.site.vipcast(2, &cluster.spec(2, &[&gobgpd])?.switch("enableNodeLabeling"))?;

    wait_labels(&api, "n1", json!({"kube-vip.io/has-ip": "10.88.0.40", "role": "x"}))?;
    wait_labels(&api, "n2", json!({"role": "x"}))?;

    let became_leader = "Normal LeaderElection: n1: became the leader, term *";
    wait_events(&api, LEASE_EVENTS, "Lease", "plndr-cp-lock", &[became_leader])?;
    restart_followers_router(&api, &gobgpd, &first)?;

    first.terminate(TIMEOUT)?;
    wait_labels(&api, "n1", json!({"role": "x"}))?;
    wait_labels(&api, "n2", json!({"kube-vip.io/has-ip": "10.88.0.40", "role": "x"}))?;

    let took_over = "Normal LeaderElection: n2: became the leader, term *: handover from n1";
    wait_events(&api, LEASE_EVENTS, "Lease", "plndr-cp-lock", &[became_leader, took_over])?;
    wait_events(&api, EVENTS, "Node", "n2", AFTER_ROUTER_RESTART)?;
    expect_metrics(cluster.site.node(2)?, EXPECTED_METRICS)
}

/// Waits until a Node has exactly these labels.
fn wait_labels(api: &Api, name: &str, expected: Value) -> Result<()> {
    wait::until(&format!("the labels of {name}"), TIMEOUT, || {
        let (_, node) = api.request("GET", &format!("{NODES}/{name}"), None)?;
        let labels = node.pointer("/metadata/labels").cloned().unwrap_or_default();
        ensure!(labels == expected, "{labels}");
        Ok(())
    })
}

// The Events on the Node n2.
const HEALTHY: &str = "Normal Fit: this node is healthy";
const SESSION_UP: &str = "Normal SessionUp: the session with 10.77.0.1:179 came up";
const SESSION_DOWN: &str =
    "Warning SessionDown: the session with 10.77.0.1:179 went down: the peer closed the connection";
const DEGRADED: &str =
    "Warning Unfit: this node is degraded and yields to any healthy node: no BGP session is established";
const AFTER_ROUTER_RESTART: &[&str] = &[HEALTHY, HEALTHY, SESSION_UP, SESSION_UP, SESSION_DOWN, DEGRADED];

/// Restarts the router of n2. Each step waits until n2 has recorded the last one and the leader has seen it.
fn restart_followers_router(api: &Api, router: &Router, leader: &Process) -> Result<()> {
    let wait_reported = |events: &[&str], candidates: &[&str]| {
        wait_events(api, EVENTS, "Node", "n2", events)?;
        wait::until(&format!("the leader's candidates to be {candidates:?}"), TIMEOUT, || {
            let known = leader.candidates();
            ensure!(known == candidates, "they are {known:?}");
            Ok(())
        })
    };
    wait_reported(&[HEALTHY, SESSION_UP], &["n2"])?;
    router.wait_established(node_address(2), TIMEOUT)?;

    router.kill();
    wait_reported(&[HEALTHY, SESSION_UP, SESSION_DOWN, DEGRADED], &[])?;

    router.restart()?;
    wait_reported(AFTER_ROUTER_RESTART, &["n2"])
}

/// Waits until an object has exactly these Events, sorted as text.
fn wait_events(api: &Api, path: &str, kind: &str, name: &str, expected: &[&str]) -> Result<()> {
    wait::until(&format!("the Events on the {kind} {name}"), TIMEOUT, || {
        let events = api.events(path, kind, name)?;
        let masked: Vec<String> = events.iter().map(|event| mask_term(event)).collect();
        ensure!(masked == expected, "{masked:#?}");
        Ok(())
    })
}

/// Waits until the node's metrics contain all of `lines`.
pub(super) fn expect_metrics(node: &Host, lines: &[&str]) -> Result<()> {
    wait::until("the metrics", TIMEOUT, || {
        let output = node.exec("curl", &["--silent", "--show-error", "http://127.0.0.1:2112/metrics"])?;
        let missing: Vec<&&str> = lines.iter().filter(|line| !output.lines().any(|actual| actual == **line)).collect();
        ensure!(missing.is_empty(), "{missing:#?} are not in\n{output}");
        Ok(())
    })
}

/// Waits for an Event on the Node that starts with `prefix`.
pub(super) fn expect_event(cluster: &Cluster, node: &str, prefix: &str) -> Result<()> {
    wait::until(&format!("an Event on {node}"), TIMEOUT, || {
        let events = cluster.api(1)?.events(EVENTS, "Node", node)?;
        ensure!(events.iter().any(|event| event.starts_with(prefix)), "{events:#?}");
        Ok(())
    })
}

/// Replaces the term number, which differs between runs, with `*`.
fn mask_term(text: &str) -> String {
    let Some((before, after)) = text.split_once("term ") else { return text.to_owned() };
    format!("{before}term *{}", after.trim_start_matches(|c: char| c.is_ascii_digit()))
}

/// The shared set-up of the Prometheus scenarios.
struct Fixture {
    monitor: Host,
    prometheus: Prometheus,
    bird: Rc<Router>,
    vipcasts: Vec<Rc<Process>>,
}

impl Fixture {
    /// Starts a router, three nodes with n1 as the leader, and a Prometheus that scrapes them.
    fn new(cluster: &mut Cluster) -> Result<Self> {
        let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
        let monitor = cluster.site.host("monitor", 71)?;
        let nodes: Vec<IpAddr> = (1..=3).map(node_address).collect();
        let prometheus = Prometheus::start(&monitor, &nodes)?;
        let mut vipcasts = Vec::new();
        for number in 1..=3 {
            let file = cluster.site.node(number)?.file("vipcast.yaml");
            std::fs::write(&file, VALID_CONFIG)?;
            let spec = cluster.spec(number, &[&bird])?.flag("config-file", file.display());
            vipcasts.push(cluster.site.vipcast(number, &spec)?);
            cluster.wait_holder("n1", TIMEOUT)?;
        }
        bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;

        // The leader sees two possible successors, and each follower sees one.
        wait::until("Prometheus to see all nodes healthy", TIMEOUT * 2, || {
            let matches = prometheus.query("sum(vipcast_lease_fit_others) == 4")?.len();
            ensure!(matches == 1, "some nodes are not reported healthy");
            Ok(())
        })?;
        Ok(Self { monitor, prometheus, bird, vipcasts })
    }

    /// Fetches a page from a node and appends the HTTP status code.
    fn page(&self, number: u8, path: &str) -> Result<String> {
        let url = format!("http://{}:2112{path}", node_address(number));
        self.monitor.exec("curl", &["--silent", "--show-error", "--write-out", " %{http_code}", &url])
    }
}

/// The width of a typical phone, in CSS pixels.
const PHONE_WIDTH: u32 = 390;

fn alerts(cluster: &mut Cluster) -> Result<()> {
    let Fixture { prometheus, bird, vipcasts, .. } = Fixture::new(cluster)?;
    let expect_no_alerts = || {
        let firing = prometheus.firing()?;
        ensure!(firing.is_empty(), "alerts are firing: {firing:?}");
        Ok(())
    };
    wait::until("the start-up alerts to resolve", TIMEOUT, expect_no_alerts)?;
    wait::holds("no alert on a healthy cluster", Duration::from_secs(3), expect_no_alerts)?;

    let mut seen = BTreeSet::new();
    let mut wait_firing = |alert: &str| {
        seen.insert(alert.to_owned());
        prometheus.wait_firing(alert, TIMEOUT * 3)
    };

    bird.kill();
    wait_firing("VipcastSessionDown")?;
    wait_firing("VipcastVirtualIPIncomplete")?;
    wait_firing("VipcastVirtualIPDown")?;

    for _ in 0..4 {
        bird.restart()?;
        bird.wait_established(node_address(1), TIMEOUT)?;
        bird.kill();
    }

    bird.restart()?;
    wait_firing("VipcastSessionFlaps")?;

    std::fs::write(cluster.site.node(2)?.file("vipcast.yaml"), INVALID_CONFIG)?;
    wait_firing("VipcastConfigurationRefused")?;

    cluster.servers.last_mut().context("no API server")?.kill();
    wait_firing("VipcastNodeUnfit")?;

    Control::of(cluster.site.node(2)?).run(&["drain"])?;
    wait_firing("VipcastNoSuccessor")?;

    for server in &mut cluster.servers {
        server.kill();
    }

    wait_firing("VipcastNoHolder")?;

    vipcasts.last().context("no vipcast")?.kill();
    wait_firing("VipcastGone")?;

    // The scenarios that cause these faults call `wait_alert`: 72-fast-steady, the holdover, hook and egress scenarios.
    let elsewhere = ["VipcastFailoverDegraded", "VipcastHoldover", "VipcastHookFailing", "VipcastEgressBlocked"];
    seen.extend(elsewhere.map(str::to_owned));
    // So does the scenario for pools.
    seen.extend(["VipcastPoolNearlyFull", "VipcastPoolExhausted"].map(str::to_owned));
    let all = RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).map(str::to_owned);
    ensure!(seen == all.collect(), "some alert rules are untested; tested: {seen:?}");
    without_election(cluster, &prometheus, &bird)
}

/// Without leader election, the alert must fire although no lease metric shows the outage.
fn without_election(cluster: &mut Cluster, prometheus: &Prometheus, bird: &Router) -> Result<()> {
    let spec = cluster.spec(3, &[bird])?.without("leaderElection").switch("leaderElection=false");
    cluster.site.vipcast(3, &spec.flag("address", "10.88.0.41"))?;
    let alert = r#"ALERTS{alertname="VipcastVirtualIPDown",alertstate="firing",address="10.88.0.41"}"#;
    wait::until("the alert for an address without election", TIMEOUT, || {
        ensure!(!prometheus.query(alert)?.is_empty(), "the alert is not firing");
        Ok(())
    })
}

/// Checks in a browser that the pages fit a phone's width and that n2's page links to n1's.
fn check_layout(fixture: &Fixture) -> Result<()> {
    for number in [1, 2] {
        let width = browser::width(&fixture.monitor, &fixture.page(number, "/")?, PHONE_WIDTH)?;
        ensure!(width == PHONE_WIDTH, "n{number}'s page is {width} pixels wide on a phone of {PHONE_WIDTH}");
    }

    let page = fixture.page(2, "/")?;
    let link = page.split("<a href=\"").find_map(|rest| Some(rest.split_once("\">n1</a>")?.0));
    let link = link.context("n2's page has no link to n1's")?;
    let next = fixture.monitor.exec("curl", &["--silent", "--show-error", link])?;
    ensure!(next.contains("<h1>n1</h1>"), "{link} leads to {next}");

    if let Some(file) = paths::screenshot() {
        browser::screenshot(&fixture.monitor, link, &file)?;
    }
    Ok(())
}

/// Every query of the dashboard returns data.
fn check_dashboard(fixture: &Fixture) -> Result<()> {
    let dashboard: Value = serde_json::from_str(include_str!("../../../docs/dashboard.json"))?;
    let panels = dashboard.pointer("/panels").and_then(Value::as_array).context("no panels")?;
    let targets = panels.iter().filter_map(|panel| panel.get("targets")?.as_array()).flatten();
    for expression in targets.filter_map(|target| target.get("expr")?.as_str()) {
        let expression = expression.replace("$cluster", ".*");
        wait::until(&expression, TIMEOUT, || {
            ensure!(!fixture.prometheus.query(&expression)?.is_empty(), "the query returns no data");
            Ok(())
        })?;
    }
    Ok(())
}

fn pages(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::new(cluster)?;
    check_dashboard(&fixture)?;

    let expect_page = |number, path, expected: &str| -> Result<()> {
        let page = fixture.page(number, path)?;
        ensure!(page.contains(expected), "{page}");
        Ok(())
    };
    expect_page(1, "/", "<h1>n1</h1><p>serving 1 VIP</p>")?;
    expect_page(2, "/", "<h1>n2</h1><p>follower; n1 holds the lease</p>")?;
    check_layout(&fixture)?;

    Control::of(cluster.site.node(3)?).drain()?;
    expect_page(3, "/", "<h1>n3</h1><p>drained</p>")?;
    expect_page(3, "/readyz", "OK\n 200")?;
    expect_page(1, "/status", "\"holder\": \"n1\"")?;
    expect_page(1, "/readyz", "OK\n 200")?;
    expect_page(1, "/healthz", "OK\n 200")?;
    expect_page(1, "/drain", "\n 404")?;

    // SIGUSR1 prints the status.
    let holder = fixture.vipcasts.first().context("no vipcast")?;
    holder.signal(Signal::USR1)?;
    holder.log().wait_line(
        holder.start_offset(),
        &["lease   kube-system/plndr-cp-lock: held by this node, n1"],
        TIMEOUT,
    )?;

    cluster.servers.get_mut(1).context("no API server")?.kill();
    wait::until("the second node to be unready", TIMEOUT * 2, || {
        expect_page(2, "/readyz", "n2 is not ready (state: unhealthy)")?;
        expect_page(2, "/readyz", "\n 503")
    })
}
