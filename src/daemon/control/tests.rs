//! What a waiting, an idle and a running node answer.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Controllable;
use super::endpoints::serve_endpoints;
use super::idle::{IdleNode, Idleness};
use super::running::RunningNode;
use super::starting::WaitingNode;
use crate::daemon::http::NodeAddresses;
use crate::daemon::reload::{Rejection, ReloadStatus};
use crate::daemon::status::history;
use crate::daemon::status::snapshot::Sources;
use crate::daemon::status::snapshot::tests::idle_sources;
use crate::daemon::testing::Dir;
use vipcast_announcer::bgp::speaker;
use vipcast_base::findings::{Code, Finding, Kind, Severity};
use vipcast_base::vip::{Condition, NodeHealth};
use vipcast_host::namespace::{expect, ip, isolate, until};
use vipcast_host::net::LinkWatch;
use vipcast_ownership::drain::DrainControl;
use vipcast_protocols::bgp::{Speaker, SpeakerConfig};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_settings::Config;
use vipcast_settings::testing::config;

fn config_in(dir: &Dir, flags: &[(&str, &str)]) -> Config {
    Config { control_socket: Some(dir.0.join("s.sock")), ..config(flags, &[]) }
}

/// A node whose components do not run.
fn running(config: Config, sources: Sources) -> RunningNode {
    let settings = SpeakerConfig { peers: Vec::new(), ..speaker::settings(&config, Ipv4Addr::LOCALHOST) };
    let (_, speaker) = Speaker::new(settings).unwrap();
    let drain_control = DrainControl::new(config.control_socket.as_deref());
    RunningNode {
        started: now(),
        sources: Sources { drains: drain_control.drains().subscribe(), ..sources },
        log: history::channel().1,
        speaker,
        drain_control,
        netlink_failures: Default::default(),
        current: publish::constant(config.clone()),
        config,
    }
}

#[test]
fn a_waiting_node_is_not_ready_and_rejects_a_drain() {
    let node = WaitingNode::new(&config(&[], &[]), publish::constant(Default::default()));
    assert!(node.unready_reason().is_some());
    assert!(node.drain(false).is_err() && node.undrain().is_err());
    assert!(node.has_private_names());
}

#[test]
fn an_idle_node_is_ready_unless_it_waits() {
    let dir = Dir::new("idle-ready");
    let node = IdleNode::new(&config_in(&dir, &[]));
    assert!(node.unready_reason().is_some());
    for (idleness, is_ready) in [
        (Idleness::Workers, true),
        (Idleness::Superseded, true),
        (Idleness::Drained, true),
        (Idleness::AwaitingControlPlane, false),
        (Idleness::Undecided, false),
    ] {
        node.set_idleness(idleness);
        assert_eq!(node.unready_reason().is_none(), is_ready, "{idleness:?}");
    }
}

#[test]
fn an_idle_node_drains_at_once_and_knows_whether_a_start_would_forget_that() {
    let dir = Dir::new("idle-drain");
    let node = IdleNode::new(&config_in(&dir, &[]));
    let state = || (node.status().drain.done, node.has_temporary_drain());
    node.drain(false).unwrap();
    assert_eq!(state(), (true, true));
    node.drain(true).unwrap();
    assert_eq!(state(), (true, false));
    assert!(IdleNode::new(&config_in(&dir, &[])).status().drain.persistent);
    node.undrain().unwrap();
    assert_eq!(state(), (false, false));
}

#[tokio::test]
async fn only_a_persistent_drain_reaches_the_next_process() {
    let dir = Dir::new("running-drain");
    let start = || running(config_in(&dir, &[]), idle_sources());
    let node = start();
    let are_drained = || [node.status().drain.drained, start().status().drain.drained];
    node.drain(false).unwrap();
    assert_eq!(are_drained(), [true, false]);
    node.drain(true).unwrap();
    assert_eq!(are_drained(), [true, true]);
    node.undrain().unwrap();
    assert_eq!(are_drained(), [false, false]);
}

#[tokio::test]
async fn the_probe_of_a_running_node_agrees_with_its_status() {
    let dir = Dir::new("running-probe");
    for (health, is_ready) in [(NodeHealth::Healthy, true), (NodeHealth::Unhealthy, false)] {
        let condition = publish::constant(Condition { health, reason: "503".to_owned(), ..Condition::default() });
        let sources = Sources { for_services: condition.clone(), condition, has_services: false, ..idle_sources() };
        let node = running(config_in(&dir, &[]), sources);
        assert_eq!(node.unready_reason().is_none(), is_ready);
        assert_eq!(node.unready_reason(), node.status().unready_reason());
    }
}

#[tokio::test]
async fn the_status_separates_advice_and_names_the_pool() {
    let dir = Dir::new("running-status");
    let error = Finding::error(Code::new("broken"), Kind::Service.named("a/web"), "cause", "remedy");
    let advice = Finding { severity: Severity::Advice, code: Code::new("hint"), ..error.clone() };
    let findings = publish::constant([error.clone(), advice.clone()].into_iter().collect());
    let config = config_in(&dir, &[("services", "true"), ("servicesPool", "edge/rack2")]);
    let node = running(config, Sources { findings, ..idle_sources() });

    let status = node.status();
    assert_eq!((status.findings, status.advice), (vec![error], vec![advice]));
    assert_eq!((status.pool.as_deref(), status.ignores_services), (Some("edge/rack2"), false));
    assert!(node.has_private_names());
}

#[tokio::test]
async fn the_settings_show_what_a_reload_has_not_applied() {
    let dir = Dir::new("running-settings");
    let reload = ReloadStatus {
        needs_restart: vec!["--interface".to_owned()],
        rejected: Some(Rejection { since: now(), errors: Vec::new(), provider_errors: Vec::new() }),
        ..ReloadStatus::initial(now())
    };
    let mut node = running(config_in(&dir, &[]), Sources { reload: publish::constant(reload), ..idle_sources() });
    node.current = publish::constant(config(&[("address", "192.0.2.77")], &[]));

    let settings = node.settings();
    assert!(settings.render().contains("192.0.2.77"), "{}", settings.render());
    assert_eq!((settings.needs_restart, settings.reload_failed), (vec!["--interface".to_owned()], true));
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_status_port_hides_the_names_of_services_from_other_addresses_than_loopback() {
    isolate();
    ip("link add lan type veth peer name other");
    ip("address add 192.0.2.11/24 dev lan");
    let dir = Dir::new("running-http");
    let http = Some((Ipv4Addr::UNSPECIFIED, 2112).into());
    let config = Config { http, ..config_in(&dir, &[("services", "true")]) };
    let finding = Finding::error(Code::new("broken"), Kind::Service.named("tenant/web"), "cause", "remedy");
    let sources = Sources { findings: publish::constant([finding].into_iter().collect()), ..idle_sources() };
    let (_watch, links) = LinkWatch::new().await.unwrap();
    let addresses = NodeAddresses::new(&config, links, publish::constant(Vec::new()));
    tokio::spawn(serve_endpoints(&config, addresses, Arc::new(running(config.clone(), sources))));
    until("the control socket", || dir.0.join("s.sock").exists()).await;
    until("the status port", || std::net::TcpStream::connect("127.0.0.1:2112").is_ok()).await;

    for (host, has_names) in [([127, 0, 0, 1], true), ([192, 0, 2, 11], false)] {
        let mut stream = TcpStream::connect(SocketAddr::from((host, 2112))).await.unwrap();
        stream.write_all(b"GET /status HTTP/1.1\r\nHost: node\r\n\r\n").await.unwrap();
        let mut response = String::new();
        expect("the page", stream.read_to_string(&mut response)).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("cache-control: no-store"), "{response}");
        assert_eq!(response.contains("tenant"), has_names, "{response}");
    }
}
