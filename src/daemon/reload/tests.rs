//! Reloads with a real speaker. The test supplies the options and the provider data, and acts as the announcer.

use futures::FutureExt as _;

use super::*;
use crate::daemon::testing::Dir;
use vipcast_announcer::bgp::speaker;
use vipcast_base::message::Message;
use vipcast_host::namespace::{expect, ip, isolate};
use vipcast_protocols::bgp::Speaker;
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_settings::testing::{checked, facts};

type Flags = Vec<(&'static str, String)>;

/// Without BGP, the speaker opens no connection.
const ARP: [(&str, &str); 5] =
    [("bgp", "false"), ("bgppeers", ""), ("arp", "true"), ("leaderElection", "true"), ("interface", "eth0")];
const BGP: [(&str, &str); 2] = [("interface", "lo"), ("address", "192.0.2.40")];

/// The reloader's sources, and the targets that it does not own.
struct Inputs {
    flags: publish::Sender<Flags>,
    reported: publish::Sender<Reported>,
    announcer: publish::Sender<AnnouncerState>,
}

impl Inputs {
    fn set(&self, flag: &'static str, value: &str) {
        self.flags.update(|flags| {
            flags.retain(|(other, _)| *other != flag);
            flags.push((flag, value.to_owned()));
        });
    }
}

fn start(flags: &[(&'static str, &str)]) -> (Reloader, Inputs) {
    let flags = publish::Sender::new(Flags::from_iter(flags.iter().map(|(flag, value)| (*flag, (*value).to_owned()))));
    let source = flags.subscribe();
    let loader = ConfigLoader::new(move |_| {
        let flags = source.get();
        checked(&Vec::from_iter(flags.iter().map(|(flag, value)| (*flag, value.as_str()))), &[], &facts())
    });
    let config = loader.load(&Default::default()).unwrap().config;

    let router_id = Ipv4Addr::new(192, 0, 2, 11);
    let (speaker, handle) = Speaker::new(speaker::settings(&config, router_id)).unwrap();
    tokio::spawn(speaker.run(publish::constant(Default::default()), publish::constant(Default::default())));

    let inputs = Inputs { flags, reported: publish::Sender::default(), announcer: publish::Sender::default() };
    let vips = publish::Sender::new(config.vip_addresses());
    let targets = ReloadTargets::new(&config, handle, publish::Sender::default(), vips, inputs.announcer.subscribe());
    let reload_signal = SignalStream::to_reload().unwrap();
    let sources = ReloadInputs { loader, reported: inputs.reported.subscribe(), reload_signal };
    (Reloader::new(sources, config, router_id, targets), inputs)
}

impl Reloader {
    fn errors(&self) -> Vec<String> {
        self.targets.status.get().rejected.iter().flat_map(|rejection| rejection.errors.clone()).collect()
    }

    fn last_event(&self) -> String {
        self.targets.status.get().last_event.text.clone()
    }

    /// The VIPs that the announcer, the API clients and the other readers of the configuration have received.
    fn published_vips(&self) -> [String; 3] {
        let claimed = self.targets.facts.get().claims().map(|claim| claim.vip.address()).collect();
        [claimed, self.targets.vips.get().to_vec(), self.targets.current.get().vip_addresses()].map(joined)
    }
}

fn joined(mut addresses: Vec<IpAddr>) -> String {
    addresses.sort();
    Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(",")
}

fn avoided_sources(speaker: &SpeakerHandle) -> String {
    joined(speaker.config().get().peers[0].avoid_source.clone())
}

#[tokio::test]
async fn an_invalid_configuration_changes_nothing_and_is_retried_quietly_until_it_is_valid() {
    let log = CapturedLog::start();
    let (mut reloader, inputs) = start(&ARP);
    assert_eq!(reloader.reload(Trigger::Start).await, None);

    inputs.set("port", "http");
    for cause in [Trigger::File, Trigger::Retry, Trigger::Sighup] {
        assert!(reloader.reload(cause).await.is_some(), "{cause}");
    }
    assert_eq!(reloader.last_event(), format!("reload failed: {}", reloader.errors()[0]));
    assert_eq!(["reload_failed", "reload_still_invalid"].map(|event| log.count(event)), [1, 1]);
    assert_eq!(reloader.published_vips(), ["10.88.0.40"; 3]);

    inputs.set("port", "6443");
    assert_eq!(reloader.reload(Trigger::Retry).await, None);
    assert_eq!(reloader.last_event(), "the configuration is valid again and matches the running one");
}

#[tokio::test]
async fn an_option_that_needs_a_restart_keeps_its_value_and_is_reported_once() {
    let log = CapturedLog::start();
    let (mut reloader, inputs) = start(&ARP);
    inputs.set("interface", "eth1");
    for cause in [Trigger::File, Trigger::Sighup] {
        assert_eq!(reloader.reload(cause).await, None);
    }
    assert_eq!(reloader.targets.current.get().interface.as_deref(), Some("eth0"));
    assert_eq!(reloader.targets.status.get().needs_restart, ["--interface (vip_interface)"]);
    assert_eq!(["reload_needs_restart", "reload_warning"].map(|event| log.count(event)), [1, 1]);

    inputs.set("interface", "eth0");
    reloader.reload(Trigger::File).await;
    assert_eq!(reloader.targets.status.get().needs_restart, [""; 0]);
}

#[tokio::test]
async fn a_provider_that_does_not_run_cannot_be_added() {
    let (mut reloader, inputs) = start(&ARP);
    inputs.set("address", "vip.invalid");
    reloader.reload(Trigger::File).await;
    assert_eq!(reloader.errors(), [PROVIDERS_CHANGED]);
    assert_eq!(reloader.running.vip_addresses(), [IpAddr::from([10, 88, 0, 40])]);
}

#[tokio::test]
async fn the_errors_of_a_provider_show_for_as_long_as_they_last() {
    let (reloader, inputs) = start(&ARP);
    let mut status = reloader.targets.status.subscribe();
    let mut claims = reloader.targets.facts.subscribe();
    tokio::spawn(reloader.run().map(Result::unwrap));
    expect("the first reload", claims.changed()).await.unwrap();

    let errors = [("DNS".to_owned(), vec![Message::plain("no answer")])].into();
    inputs.reported.send(Reported { errors, ..Reported::default() });
    let failed = expect("the error", status.wait_for(|status| status.rejected.is_some())).await.unwrap();
    assert_eq!(failed.rejected.as_ref().unwrap().provider_errors, [Message::plain("no answer")]);

    inputs.reported.send(Reported::default());
    expect("the recovery", status.wait_for(|status| status.rejected.is_none())).await.unwrap();
}

#[tokio::test]
async fn an_edited_file_triggers_one_reload_and_none_after_sighup() {
    let dir = Dir::new("reload-file");
    let path = dir.0.join("config.yaml");
    let (mut reloader, _inputs) = start(&ARP);
    reloader.file = Some(WatchedFile::new(path.clone()));

    std::fs::write(&path, "first").unwrap();
    for expected in [None, Some(Trigger::File), None] {
        assert_eq!(reloader.poll_trigger(None).await, expected);
    }
    std::fs::write(&path, "second").unwrap();
    reloader.reload(Trigger::Sighup).await;
    for _ in 0..2 {
        assert_eq!(reloader.poll_trigger(None).await, None);
    }
    assert_eq!(reloader.poll_trigger(Some(now())).await, Some(Trigger::Retry));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_removed_vip_is_no_source_address_until_it_is_unbound() {
    isolate();
    let (mut reloader, inputs) = start(&BGP);
    let speaker = reloader.targets.speaker.clone();
    inputs.announcer.update(|state| _ = state.bound.insert(reloader.running.vips[0]));
    inputs.set("address", "192.0.2.41");
    assert_eq!(reloader.reload(Trigger::File).await, None);
    assert_eq!(reloader.published_vips(), ["192.0.2.41"; 3]);
    assert!(reloader.last_event().contains("added the VIP 192.0.2.41; removed the VIP 192.0.2.40"));

    reloader.release_removed_vips().await;
    assert_eq!(avoided_sources(&speaker), "192.0.2.40,192.0.2.41");
    inputs.announcer.send(AnnouncerState::default());
    reloader.release_removed_vips().await;
    assert_eq!(avoided_sources(&speaker), "192.0.2.41");
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_address_of_the_node_is_rejected_as_a_new_vip() {
    isolate();
    ip("address add 192.0.2.11/24 dev lo");
    let (mut reloader, inputs) = start(&BGP);
    reloader.reload(Trigger::Start).await;
    inputs.set("address", "192.0.2.40,192.0.2.11");
    assert!(reloader.reload(Trigger::File).await.is_some());
    assert_eq!(reloader.published_vips(), ["192.0.2.40"; 3]);
    assert_eq!(avoided_sources(&reloader.targets.speaker), "192.0.2.40");
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_endpoint_of_the_cluster_outlasts_its_removal() {
    isolate();
    let dir = Dir::new("reload-endpoint");
    let kubeconfig = dir.0.join("admin.conf");
    std::fs::write(&kubeconfig, "clusters: [{cluster: {server: 'https://192.0.2.40:6443'}}]").unwrap();
    let (mut reloader, inputs) = start(&[BGP[0], BGP[1], ("k8sConfigPath", kubeconfig.to_str().unwrap())]);
    inputs.set("address", "192.0.2.4");
    reloader.reload(Trigger::File).await;
    assert_eq!(reloader.published_vips(), ["192.0.2.4,192.0.2.40"; 3]);
    assert_eq!(joined(reloader.targets.status.get().kept_endpoints.keys().copied().collect()), "192.0.2.40");
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_speaker_gets_new_peers_and_keeps_its_router_id() {
    isolate();
    let (mut reloader, inputs) = start(&BGP);
    inputs.set("bgppeers", "10.0.0.2:65001");
    reloader.reload(Trigger::File).await;
    assert_eq!(
        reloader.last_event(),
        "configuration reloaded: added the peer 10.0.0.2:179; removed the peer 10.0.0.1:179"
    );
    assert_eq!(reloader.targets.speaker.config().get().router_id, Ipv4Addr::new(192, 0, 2, 11));
}

#[test]
fn a_retry_never_reads_a_half_written_file() {
    let path = std::env::temp_dir().join(format!("vipcast-retry-{}", std::process::id()));
    std::fs::write(&path, "invalid").unwrap();
    let mut file = WatchedFile::new(path.clone());
    let now = Instant::from_boot(Duration::from_secs(100));
    let retry_at = Some(now);
    assert!(is_retry_due(now, Some(&file), retry_at));

    // A poll sees the first half of an edit. The overdue retry must not bring the second read forward.
    std::fs::write(&path, "half").unwrap();
    assert!(!file.poll_change());
    std::fs::remove_file(&path).unwrap();
    assert!(!is_retry_due(now, Some(&file), retry_at));
    assert_eq!(next_poll(now, Some(&file), retry_at), Some(now + POLL_INTERVAL));

    // Without a file there is no regular poll to wait for.
    assert_eq!(next_poll(now, None, retry_at), retry_at);
}
