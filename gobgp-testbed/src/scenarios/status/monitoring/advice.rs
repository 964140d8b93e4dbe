//! `drain`, `status` and `check` report only what they know, and their remedies work.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::MAIN_SLICE;
use crate::lab::{management_address, node_address};
use crate::parts::apiserver;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{POOL, POOL_NAME, Service, ready_on};
use crate::parts::vipcast::{self, NO_ELECTION_SWITCH};
use crate::site::PREFIX;
use crate::support::control::Control;
use crate::support::preflight::inspect;
use crate::support::services::{self, SERVICES_LEASE, create_nodes};
use crate::wait::{self, TIMEOUT};

/// The number of Services whose pod is on another node.
const REMOTE_SERVICES: u8 = 8;
/// The node that plays a worker. Its kubeconfig names the API server of n1.
const WORKER: u8 = 2;
const CHECK_OFF: &str = "control_plane_health_check_address=off";

/// Only n1 runs vipcast, as at the start of a migration.
pub(crate) fn first_node(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let api = cluster.api(1)?;
    create_nodes(&api)?;
    let create = |name: &str, host: u8, policy: &str, nodes: &[&str]| {
        let address = format!("10.90.0.{host}");
        let annotations = [("kube-vip.io/loadbalancerIPs", address.as_str())];
        let service = Service::create(&api, name, &annotations, &json!({"externalTrafficPolicy": policy}))?;
        service.set_endpoints(MAIN_SLICE, &Vec::from_iter(nodes.iter().copied().map(ready_on)))
    };
    create("shared", 1, "Cluster", &["n1"])?;
    create("spread", 2, "Local", &["n1", "n2"])?;
    create("single", 3, "Local", &["n1"])?;
    let n1 = cluster.site.node(1)?.clone();
    let spec = services::spec(cluster, 1, &[&bird])?;
    cluster.site.vipcast(1, &spec)?;
    for host in 1..=3 {
        bird.wait_best(&format!("10.90.0.{host}/32"), node_address(1), TIMEOUT)?;
    }

    // The drain judges by the member Leases, and the routes can precede the first write of n1's.
    let member_lease = format!("{SERVICES_LEASE}-member.n1");
    wait::until("the member Lease of n1", TIMEOUT, || api.lease_at(&member_lease)?.context("no Lease"))?;

    let control = Control::of(&n1);
    let output = control.run(&["drain"])?.out;
    println!("{output}");
    let warnings: Vec<&str> = output.lines().filter(|line| line.starts_with("warning")).collect();
    let is_named = matches!(warnings[..], [line] if line.starts_with("warning: Service default/single is DOWN"));
    ensure!(is_named && output.matches("\nnote: ").count() == 2, "the drain has printed {output}");
    control.undrain()?;

    let names = Vec::from_iter((1..=REMOTE_SERVICES).map(|number| format!("remote-{number}")));
    for (name, host) in names.iter().zip(10..) {
        create(name, host, "Local", &["n2"])?;
    }
    wait::until("`status` to name all Services", TIMEOUT, || {
        let text = control.run(&["status"])?.out;
        ensure!(names.iter().all(|name| text.contains(name)), "the status is\n{text}");
        println!("{text}");
        Ok(())
    })
}

/// The daemon and `check` both find that the pool is full.
pub(crate) fn full_pool(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    api.create(POOL, &json!({"metadata": {"name": POOL_NAME}, "data": {"cidr-global": "10.90.1.1/32"}}))?;
    let n1 = cluster.site.node(1)?.clone();
    let socket = vipcast::socket("vipcast", &n1);
    let spec = services::spec(cluster, 1, &[&bird])?.flag("servicesPool", POOL_NAME);
    let spec = spec.flag("controlSocket", socket.display());
    cluster.site.vipcast(1, &spec)?;
    let first = Service::create(&api, "first", &[], &json!({}))?;
    first.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    first.wait_status(&["10.90.1.1"], TIMEOUT)?;
    Service::create(&api, "second", &[], &json!({}))?.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;

    wait::until("`check` to name the full pool once", TIMEOUT, || {
        let checks = inspect(&n1, &spec)?.checks;
        let text = |name: &str| checks.get(name).map_or("", |check| check.text.as_str());
        let (cause, daemon) = (text("Service default/second"), text("control socket"));
        let is_once = !cause.is_empty() && daemon.contains("Service default/second") && !daemon.contains(cause);
        ensure!(is_once, "the results are {checks:#?}");
        println!("{cause}\n{daemon}");
        Ok(())
    })
}

/// The control-plane mode gives an application a VIP on a worker, with an election and without one.
pub(crate) fn application_vip(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let worker = cluster.site.node(WORKER)?.clone();
    let kubeconfig = worker.file("worker.conf");
    let user = cluster.pki.client("worker", Some("system:masters"))?;
    cluster.pki.kubeconfig(&kubeconfig, &format!("https://{}:{}", management_address(1), apiserver::PORT), &user)?;
    cluster.server(WORKER)?.kill();

    let elected = cluster.spec(WORKER, &[&bird])?.flag("k8sConfigPath", kubeconfig.display());
    let anycast = elected.clone().without("leaderElection").switch(NO_ELECTION_SWITCH);
    for spec in [anycast, elected] {
        let process = cluster.site.vipcast(WORKER, &spec)?;
        wait::until("the finding to offer the setting", TIMEOUT * 3, || {
            let text = Control::of(&worker).run(&["status"])?.out;
            ensure!(text.contains("[node_unhealthy]") && text.contains(CHECK_OFF), "the status is\n{text}");
            println!("{text}");
            Ok(())
        })?;
        process.terminate(TIMEOUT)?;
        bird.wait_gone(PREFIX, None, TIMEOUT)?;

        let process = cluster.site.vipcast(WORKER, &spec.env("control_plane_health_check_address", "off"))?;
        bird.wait_best(PREFIX, node_address(WORKER), TIMEOUT)?;
        wait::until("the node to have no error", TIMEOUT, || {
            let text = Control::of(&worker).run(&["status", "--ready"])?.out;
            ensure!(text.contains("announces 1 of 1 VIPs") && !text.contains("ERROR"), "the status is\n{text}");
            println!("{text}");
            Ok(())
        })?;
        process.terminate(TIMEOUT)?;
    }
    Ok(())
}
