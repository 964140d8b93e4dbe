//! Everyday mistakes become findings that name their cause.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::expect::MAIN_SLICE;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{NODE_AS, Net, VIP, node_address, node_numbers};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{Service, ready_on};
use crate::parts::vipcast;
use crate::site::PREFIX;
use crate::support::control::Control;
use crate::support::preflight::{Verdict, inspect};
use crate::support::services;
use crate::wait::{self, TIMEOUT};
use crate::{heartbeats, paths};

/// A VIP that the API servers' certificates lack.
const OTHER_VIP: &str = "10.88.0.41";
/// The number of a host on the LAN that is no node.
const OTHER_HOST: u8 = 77;
/// Creates the device ib0 with the link type ARPHRD_INFINIBAND, by TUNSETIFF, TUNSETLINK and TUNSETPERSIST.
const CREATE_INFINIBAND: &str = "import fcntl, struct; tun = open('/dev/net/tun', 'r+b', 0); \
    fcntl.ioctl(tun, 0x400454ca, struct.pack('16sH22x', b'ib0', 1)); fcntl.ioctl(tun, 0x400454cd, 32); \
    fcntl.ioctl(tun, 0x400454cb, 1)";

pub(crate) fn settings_differ(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let (n1, n2) = (cluster.site.node(1)?.clone(), cluster.site.node(2)?.clone());
    let spec = cluster.spec(1, &[&bird])?.flag("controlSocket", vipcast::socket("vipcast", &n1).display());
    cluster.site.vipcast(1, &spec)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    wait::until("`check` to pass beside the running instance", TIMEOUT, || {
        let checks = inspect(&n1, &spec)?.checks;
        ensure!(checks.values().all(|check| check.verdict == Verdict::Good), "the results are {checks:#?}");
        Ok(())
    })?;

    let mistaken = cluster.spec(2, &[&bird])?.flag("address", OTHER_VIP);
    cluster.site.vipcast(2, &mistaken)?;
    let cause = format!("differs between the nodes: {VIP} (on n1), {OTHER_VIP} (on n2)");
    for node in [&n1, &n2] {
        wait_finding(node, "settings_differ", &cause)?;
    }

    let refusal = wait::until("n2 to be a healthy candidate", TIMEOUT, || {
        let status = status(&n1)?;
        ensure!(status.get("drain_losses").is_some(), "the status is {status:#}");
        Ok(format!("not drained, because an address would be lost: n2 lacks {VIP}"))
    })?;
    let error = Control::of(&n1).run_ok(&["drain"]).err().context("the drain was not refused")?;
    ensure!(error.to_string().contains(&refusal), "{error}");
    ensure!(status(&n1)?.pointer("/drain/drained") == Some(&json!(false)), "the drain has started");

    // A follower has nothing to lose.
    Control::of(&n2).drain()?;
    Control::of(&n2).undrain()?;
    Control::of(&n1).run_ok(&["drain", "--force"])?;
    cluster.wait_holder("n2", TIMEOUT).map(drop)
}

pub(crate) fn on_the_host(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let n1 = cluster.site.node(1)?.clone();
    let spec = cluster.spec(1, &[&bird])?;
    n1.exec("python3", &["-c", CREATE_INFINIBAND])?;
    for (spec, code, cause) in [
        (spec.clone().flag("port", 8443), "wrong_api_port", "this node's API server has port 6443"),
        (spec.flag("address", OTHER_VIP), "certificate_lacks_vip", "lacks 10.88.0.41"),
        (cluster.lan_spec(1, "ib0")?, "interface_not_ethernet", "is an InfiniBand interface"),
    ] {
        let checks = inspect(&n1, &spec)?.checks;
        ensure!(checks.values().any(|check| check.text.contains(cause)), "`check` lacks {cause:?}: {checks:#?}");
        let vipcast = cluster.site.vipcast(1, &spec)?;
        wait_finding(&n1, code, cause)?;
        vipcast.terminate(TIMEOUT)?;
    }
    n1.ip("link delete ib0")?;

    let rule = format!("type filter hook input priority 0; udp dport {} drop;", heartbeats::PORT);
    n1.nft(&format!("table inet mistake {{ chain input {{ {rule} }}; }}"))?;
    for number in node_numbers() {
        let spec = cluster.spec(number, &[&bird])?;
        cluster.site.vipcast(number, &spec)?;
        cluster.wait_holder("n1", TIMEOUT)?;
        if number == 1 {
            wait_listed(&n1, "/advice", "no_other_candidate", "no node can take over")?;
        }
    }
    let result = wait_finding(&n1, "heartbeats_blocked", &format!("n2 ({}:{})", node_address(2), heartbeats::PORT));
    n1.nft("delete table inet mistake")?;
    result?;
    wait::until("no node to have a finding", TIMEOUT, || {
        for number in node_numbers() {
            let status = status(cluster.site.node(number)?)?;
            ensure!(status.get("findings").is_none(), "the status is {status:#}");
        }
        Ok(())
    })
}

pub(crate) fn in_the_network(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let n1 = cluster.site.node(1)?.clone();
    let config = RouterConfig::new(RouterKind::Bird);
    let text = format!(
        "log stderr all; router id {}; protocol device {{ }} protocol bgp {{ local as {}; neighbor {} as {NODE_AS}; \
         passive yes; error wait time 1, 2; ipv4 {{ import all; export none; import limit 1 action disable; }}; }}",
        config.router_id,
        config.asn,
        node_address(1)
    );
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig { text: Some(text), ..config })?;
    let web = Service::at(&api, "web", "10.90.0.1")?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;

    let spec = cluster.spec(1, &[&bird])?;
    let vipcast = cluster.site.vipcast(1, &spec)?;
    let kubeconfig = cluster.admin_kubeconfig(1)?.display().to_string();
    let overview = || n1.exec(paths::vipcast()?, &["status", "--cluster", "--kubeconfig", &kubeconfig]);
    wait_text(overview, &["nobody serves Services", "no vipcast process serves them"])?;
    wait_text(|| Ok(Control::of(&n1).run(&["status"])?.out), &["the control plane only"])?;
    vipcast.terminate(TIMEOUT)?;

    let spec = spec.switch("services");
    let vipcast = cluster.site.vipcast(1, &spec.clone().flag("localAS", NODE_AS + 9))?;
    wait_finding(&n1, "wrong_local_as", "does not expect this node")?;
    wait_finding(&n1, "node_unhealthy", "")?;
    wait::until("the wrong AS to be the only error", TIMEOUT * 3, || {
        for text in [Control::of(&n1).run(&["status"])?.out, overview()?] {
            let is_folded = text.matches("ERROR").count() == 1 && text.contains("also affects node n1");
            ensure!(is_folded && text.contains("Service default/web"), "the status is\n{text}");
        }
        Ok(())
    })?;
    vipcast.terminate(TIMEOUT)?;

    let vipcast = cluster.site.vipcast(1, &spec)?;
    wait_finding(&n1, "prefix_limit", "exceeds its prefix limit")?;
    vipcast.terminate(TIMEOUT)?;
    web.delete()?;

    taken_addresses(cluster, &n1)
}

/// Another host has one Service's address from the start, and takes another's while it is served.
fn taken_addresses(cluster: &mut Cluster, n1: &Host) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    let device = Net::Data.device();
    let other_host = cluster.site.host("other", OTHER_HOST)?;
    let [taken, served] = [OTHER_HOST, OTHER_HOST + 1].map(|host| Net::Data.v4(host).to_string());
    let refused = Service::at(&api, "taken", &taken)?;
    refused.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    let service = Service::at(&api, "served", &served)?;
    service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    let spec = services::spec(cluster, 1, &[])?.without("bgp").switch("arp").flag("interface", device);
    cluster.site.vipcast(1, &spec)?;

    wait_finding(n1, "bind_failed", "already in use")?;
    wait_finding(n1, "invalid_request", "already in use")?;
    wait_text(|| Ok(Control::of(n1).run(&["status"])?.out), &["also affects Service default/taken"])?;
    service.wait_status(&[&served], TIMEOUT)?;
    other_host.ip(&format!("address add {served}/24 dev {device}"))?;
    wait_finding(n1, "address_problem", "address conflict")?;
    wait_text(|| Ok(service.events()?.join("\n")), &["AddressProblem", "address conflict"])?;
    wait_text(|| Ok(refused.events()?.join("\n")), &["Refused", "already in use"])
}

fn status(node: &Host) -> Result<Value> {
    Ok(serde_json::from_str(&Control::of(node).run(&["status", "--json"])?.out)?)
}

/// Waits for a finding whose cause contains `cause`. Some are held back for 30 s.
fn wait_finding(node: &Host, code: &str, cause: &str) -> Result<()> {
    wait_listed(node, "/findings", code, cause)
}

/// `list` is the JSON pointer to the findings or to the advice.
fn wait_listed(node: &Host, list: &str, code: &str, cause: &str) -> Result<()> {
    wait::until(&format!("the finding {code} on {}", node.name()), TIMEOUT * 6, || {
        let status = status(node)?;
        let findings = status.items_at(list);
        let is_found = findings.iter().any(|it| it.text_at("/code") == code && it.text_at("/cause").contains(cause));
        ensure!(is_found, "the findings are {findings:#?}");
        Ok(())
    })
}

fn wait_text(read: impl Fn() -> Result<String>, fragments: &[&str]) -> Result<()> {
    wait::until(&format!("{fragments:?}"), TIMEOUT, || {
        let text = read()?;
        ensure!(fragments.iter().all(|fragment| text.contains(fragment)), "the output is\n{text}");
        Ok(())
    })
}
