use std::fs;

use super::*;
use crate::commands::preflight::Verdict;
use crate::daemon::status::document::Vip;
use vipcast_settings::options::OPTIONS;
use vipcast_settings::testing::facts;
use vipcast_settings::{Command, RawConfig, check};

const VIP: &str = "192.0.2.40";
const TYPO: &str = "192.0.2.4";
const VIP6: &str = "2001:db8::40";
const SERVICES: (&str, &str) = ("services", "true");
const METALLB: (&str, &str) = ("metallbNamespace", "metallb-system");
const CONTROL_PLANE: (&str, &str) = ("controlplane", "true");

/// ARP mode with an election, and these flags.
fn config(flags: &[(&str, &str)]) -> Config {
    let spec = |flag: &str| *OPTIONS.iter().find(|spec| spec.flag == flag).unwrap();
    let flags = [("arp", "true"), ("leaderElection", "true")].iter().chain(flags);
    let raw = RawConfig::new(flags.map(|(flag, text)| (spec(flag), (*text).to_owned())), []);
    check(&raw, Command::Manager, &facts()).unwrap().config
}

/// A node with a running daemon and kubeconfigs.
struct Node {
    directory: PathBuf,
    kubeconfigs: Vec<PathBuf>,
    running: NodeStatus,
}

impl Node {
    /// The daemon is a follower, so it has bound none of its `vips`. There is one kubeconfig for each of `servers`.
    fn new(name: &str, vips: &[&str], servers: &[&str]) -> Self {
        let directory = std::env::temp_dir().join(format!("vipcast-endpoint-{name}-{}", std::process::id()));
        fs::create_dir(&directory).unwrap();
        let mut kubeconfigs = vec![directory.join("missing.conf")];
        for (number, server) in servers.iter().enumerate() {
            let path = directory.join(format!("{number}.conf"));
            fs::write(&path, format!("clusters: [{{cluster: {{server: 'https://{server}:6443'}}}}]")).unwrap();
            kubeconfigs.push(path);
        }
        let vips = vips.iter().map(|address| Vip { address: (*address).to_owned(), ..Vip::default() }).collect();
        Self { directory, kubeconfigs, running: NodeStatus { vips, ..NodeStatus::default() } }
    }

    async fn check(&self, flags: &[(&str, &str)]) -> Vec<Check> {
        check_endpoint(&config(flags), &self.running, self.kubeconfigs.clone()).await
    }

    async fn verdicts(&self, flags: &[(&str, &str)]) -> Vec<Verdict> {
        self.check(flags).await.iter().map(|check| check.verdict).collect()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

#[tokio::test]
async fn a_lost_digit_fails_and_names_the_way_on() {
    let node = Node::new("typo", &[VIP], &[VIP]);
    let finding = format!(
        "--address lacks it, but the running vipcast serves it, and it is the server of {}/0.conf",
        node.directory.display()
    );
    let remedy = "add it to --address, or set --controlSocket if these options are for a second process; to give the \
                  address up, first point the kubeconfigs of all nodes at another one (docs/operate/changes.md#the-vip)";
    assert_eq!(node.check(&[("address", TYPO)]).await, [Check::fail("endpoint 192.0.2.40", finding).remedy(remedy)]);
    assert_eq!(node.verdicts(&[("vip", TYPO)]).await, [Verdict::Error]);
    assert_eq!(node.verdicts(&[("address", "192.0.2.40/24")]).await, []);
}

#[tokio::test]
async fn the_old_vip_may_go_only_after_every_kubeconfig_has_left_it() {
    let new = "192.0.2.41";
    assert_eq!(Node::new("add", &[VIP], &[VIP]).verdicts(&[("address", "192.0.2.40,192.0.2.41")]).await, []);
    for (servers, expected) in [([VIP, VIP], &[Verdict::Error][..]), ([new, VIP], &[Verdict::Error]), ([new, new], &[])]
    {
        assert_eq!(Node::new("change", &[VIP, new], &servers).verdicts(&[("address", new)]).await, expected);
    }
}

#[tokio::test]
async fn an_endpoint_that_the_daemon_does_not_serve_is_no_concern() {
    assert_eq!(Node::new("other", &[VIP], &["192.0.2.11"]).verdicts(&[("address", TYPO)]).await, []);
    assert_eq!(Node::new("bootstrap", &[VIP], &[]).verdicts(&[("address", TYPO)]).await, []);
    assert_eq!(run_checks(&config(&[("address", TYPO)]), None).await, []);

    let mut node = Node::new("leftover", &[VIP], &[VIP]);
    node.running.reason_codes.leftover.insert(VIP.to_owned());
    assert_eq!(node.verdicts(&[("address", TYPO)]).await, []);
}

#[tokio::test]
async fn addresses_are_compared_by_value() {
    let node = Node::new("ipv6", &[VIP, VIP6], &["[2001:DB8:0::40]"]);
    assert_eq!(node.verdicts(&[("address", VIP)]).await, [Verdict::Error]);
    assert_eq!(node.verdicts(&[("address", "2001:db8:0:0::40")]).await, []);
}

/// `localhost` is the name that resolves on every host, and without DNS.
#[tokio::test]
async fn names_are_resolved_on_both_sides() {
    let node = Node::new("names", &["127.0.0.1"], &["localhost"]);
    assert_eq!(node.verdicts(&[("address", TYPO)]).await, [Verdict::Error]);
    assert_eq!(node.verdicts(&[("address", "api.localhost")]).await, []);
    assert_eq!(node.verdicts(&[("address", "api.localhost"), ("dnsMode", "ipv6")]).await, [Verdict::Error]);
}

#[tokio::test]
async fn an_address_from_dhcp_cannot_be_predicted() {
    let node = Node::new("dhcp", &[VIP], &[VIP]);
    let flags = [("address", "api.localhost"), ("ddns", "true"), ("interface", "eth0")];
    assert_eq!(node.verdicts(&flags).await, [Verdict::Unknown]);
}

#[tokio::test]
async fn a_mistyped_name_fails() {
    let node = Node::new("unresolved", &[VIP], &[VIP]);
    // The resolver rejects this domain without a query (RFC 6761).
    let checks = node.check(&[("address", "api.invalid.")]).await;
    let [check] = &checks[..] else { panic!("{checks:?}") };
    assert_eq!(check.verdict, Verdict::Error);
    assert!(check.finding.starts_with("api.invalid. in --address does not resolve"), "{check:?}");
    assert_eq!(node.verdicts(&[("address", "api.invalid.,2001:db8::40")]).await, [Verdict::Error]);
    assert_eq!(node.verdicts(&[("address", "api.invalid.,192.0.2.40")]).await, []);
}

#[tokio::test]
async fn options_for_services_alone_are_for_another_process() {
    let node = Node::new("services", &[VIP], &[VIP]);
    assert_eq!(node.verdicts(&[SERVICES]).await, []);
    assert_eq!(node.verdicts(&[METALLB]).await, []);
    assert_eq!(node.verdicts(&[SERVICES, ("controlplane", "false"), ("address", VIP)]).await, []);
    assert_eq!(node.verdicts(&[SERVICES, CONTROL_PLANE, ("address", VIP)]).await, []);
    assert_eq!(node.verdicts(&[SERVICES, CONTROL_PLANE, ("address", TYPO)]).await, [Verdict::Error]);
}

#[tokio::test]
async fn the_address_of_a_service_stays_unless_it_is_a_shared_vip() {
    let mut node = Node::new("shared", &[VIP], &[VIP]);
    node.running.vips[0].services.push("default/api".to_owned());
    assert_eq!(node.verdicts(&[SERVICES, CONTROL_PLANE, ("address", TYPO)]).await, []);
    assert_eq!(node.verdicts(&[CONTROL_PLANE, ("address", TYPO)]).await, [Verdict::Error]);
    let sharing = [SERVICES, CONTROL_PLANE, ("address", TYPO), ("servicesShareControlPlaneVIP", "true")];
    assert_eq!(node.verdicts(&sharing).await, [Verdict::Error]);
}

#[tokio::test]
async fn services_must_not_end_an_implied_control_plane() {
    let mut node = Node::new("implied", &[VIP], &[VIP]);
    for added in [SERVICES, METALLB] {
        for address in [("address", VIP), ("vip", VIP), ("address", TYPO), ("address", "api.localhost")] {
            let checks = node.check(&[added, address]).await;
            let [check] = &checks[..] else { panic!("{added:?} {address:?}: {checks:?}") };
            assert_eq!(check.verdict, Verdict::Error);
            assert!(check.remedy.as_ref().unwrap().starts_with("add --controlplane"), "{check:?}");
        }
    }

    // The running process is the one for Services, and one of them shares the VIP.
    node.running.vips[0].services.push("default/ingress".to_owned());
    assert_eq!(node.verdicts(&[SERVICES, ("address", VIP), ("servicesShareControlPlaneVIP", "true")]).await, []);
}
