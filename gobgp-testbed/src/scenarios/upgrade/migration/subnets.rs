//! The addresses that kube-vip leaves with the prefix length of `vip_subnet`, and the node's own that resemble them.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, dual_stack, wait_warning};
use crate::host::Host;
use crate::lab::{Net, VIP, node_address};
use crate::parts::kubevip::{self, Environment, variable};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::paths::{self, cached};
use crate::process::Process;
use crate::support::services::observe::{expect_bound_on, wait_bound_on, wait_nodes};
use crate::support::services::{IPV6_SLICE, WEB_HOST, lan_address, lan_spec, ready_service, write_foreign_status};
use crate::wait::{self, TIMEOUT};

const MASKS: &str = "24,64";
/// Addresses of the node. The prefix of the first has expired, and the second is on the way out.
const EXPIRED: &str = "fd66::13/64 dev data0 nodad preferred_lft 0 valid_lft 3600";
const RETIRED: &str = "fd67::13/64 dev data0 nodad preferred_lft 0";
/// A routed IPv6 VIP, and the VIP of kube-vip's armv7 image.
const OTHER_LEFTOVERS: [&str; 2] =
    ["fd88::40/64 dev data0 nodad preferred_lft 0", "10.88.0.40/24 dev data0 preferred_lft 0 valid_lft 2147483647"];

/// The line of `ip address` about this address, on any interface.
fn describe(node: &Host, address: IpAddr) -> Result<String> {
    node.ip(&format!("-o address show to {address}"))
}

fn wait_form(node: &Host, address: IpAddr, fragments: &[&str]) -> Result<()> {
    wait::until(&format!("{address} on {} to have {fragments:?}", node.name()), TIMEOUT, || {
        let text = describe(node, address)?;
        let is_matching = text.lines().count() == 1 && fragments.iter().all(|fragment| text.contains(fragment));
        ensure!(is_matching, "it is {text:?}");
        Ok(())
    })
}

/// Runs kube-vip until it has bound `address` as a /24 and `wait` has returned, and stops it.
fn leave_behind(node: &Host, environment: Environment, address: IpAddr, wait: impl Fn() -> Result<()>) -> Result<()> {
    let form = ["/24", "deprecated", "valid_lft forever"];
    let kube_vip = kubevip::start(node, &cached("kube-vip")?, environment)?;
    wait_form(node, address, &form)?;
    wait()?;
    kube_vip.term()?;
    kube_vip.wait_exit(TIMEOUT)?;
    wait_form(node, address, &form)
}

/// Only the image changes on two anycast nodes, one with the VIP on `lo` and one with it on the LAN's interface.
pub(crate) fn anycast(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let environment_of = |number: u8, interface: &str, address: String| -> Result<Environment> {
        let mut environment = kubevip::bgp_environment(cluster, number, &bird)?;
        let socket = cluster.site.node(number)?.file("vipcast.sock");
        environment.extend([
            variable("vip_leaderelection", "false"),
            variable("vip_subnet", MASKS),
            variable("vip_interface", interface),
            variable("address", address),
            variable("control_socket", socket.display()),
        ]);
        Ok(environment)
    };

    let mut vipcasts = Vec::new();
    for (number, interface) in [(1, "lo"), (2, Net::Data.device())] {
        let node = cluster.site.node(number)?;
        let environment = environment_of(number, interface, VIP.to_string())?;
        leave_behind(node, environment.clone(), VIP.into(), || Ok(()))?;
        vipcasts.push((node, kubevip::start(node, &paths::vipcast()?, environment)?));
        wait_form(node, VIP.into(), &["/32", "metric"])?;
    }
    wait_nodes(&bird, &VIP.to_string(), &[1, 2])?;
    for (node, vipcast) in vipcasts {
        vipcast.terminate(TIMEOUT)?;
        ensure!(describe(node, VIP.into())?.is_empty(), "{} keeps the VIP", node.name());
    }

    let n3 = cluster.site.node(3)?;
    let own = format!("{}/24 dev data0", node_address(3));
    n3.ip(&format!("address change {own} preferred_lft 0"))?;
    let refusals = n3.ip(&format!("address add {EXPIRED}")).and_then(|_| {
        [own.as_str(), EXPIRED].into_iter().try_for_each(|own| {
            let address = address_of(own)?;
            let environment = environment_of(3, Net::Data.device(), address.to_string())?;
            expect_refusal(n3, &kubevip::start(n3, &paths::vipcast()?, environment)?, address)
        })
    });
    n3.ip(&format!("address replace {own} preferred_lft forever"))?;
    refusals?;

    for leftover in OTHER_LEFTOVERS {
        n3.ip(&format!("address add {leftover}"))?;
        let address = address_of(leftover)?;
        let environment = environment_of(3, Net::Data.device(), address.to_string())?;
        let vipcast = kubevip::start(n3, &paths::vipcast()?, environment)?;
        wait_form(n3, address, &["metric"])?;
        vipcast.terminate(TIMEOUT)?;
        ensure!(describe(n3, address)?.is_empty(), "n3 keeps {address}");
    }
    Ok(())
}

/// kube-vip has left the VIP as the primary address of a subnet, on the next leader and on a follower.
pub(crate) fn primary(cluster: &mut Cluster) -> Result<()> {
    // The nodes' first subnet has their routes, so the addresses are in a second one.
    let vip: IpAddr = "10.66.0.40".parse()?;
    let own_address = |number: u8| IpAddr::from([10, 66, 0, number]);
    let mut vipcasts = Vec::new();
    for number in [1, 2] {
        let node = cluster.site.node(number)?;
        node.sysctl(&["net.ipv4.conf.all.promote_secondaries=0", "net.ipv4.conf.data0.promote_secondaries=0"])?;
        node.ip(&format!("address add {vip}/24 dev data0 preferred_lft 0"))?;
        node.ip(&format!("address add {}/24 dev data0", own_address(number)))?;
        let spec = lan_spec(cluster, number)?.without("services").switch("controlplane");
        let vipcast = cluster.site.vipcast(number, &spec.flag("address", vip).env("vip_subnet", MASKS))?;
        vipcasts.push(vipcast);
        wait_form(cluster.site.node(1)?, vip, &["metric"])?;
    }
    wait_bound_on(cluster, vip, &[1])?;

    // The kernel removes the VIP of a killed leader.
    vipcasts.first().context("no leader runs")?.kill();
    wait_bound_on(cluster, vip, &[2])?;
    for number in [1, 2] {
        expect_bound_on(cluster, own_address(number), &[number])?;
        let setting = cluster.site.node(number)?.exec("cat", &["/proc/sys/net/ipv4/conf/data0/promote_secondaries"])?;
        ensure!(setting.trim() == "0", "promote_secondaries of n{number} is {setting}");
    }
    Ok(())
}

fn address_of(arguments: &str) -> Result<IpAddr> {
    Ok(arguments.split('/').next().unwrap_or_default().parse()?)
}

fn expect_refusal(node: &Host, vipcast: &Process, address: IpAddr) -> Result<()> {
    let status = vipcast.wait_exit(TIMEOUT)?;
    let output = vipcast.output();
    ensure!(!status.success() && output.contains("it is the node's own address"), "{address}: {status}: {output}");
    node.expect_bound(Net::Data.device(), address)
}

/// kube-vip leaves a Service's addresses on n2 and n3. The first vipcast adopts them, and the second removes them.
pub(crate) fn service(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    let addresses = [lan_address(WEB_HOST), Net::Data.v6(WEB_HOST).into()];
    let [ipv4, ipv6] = addresses;
    let web = Service::create(&api, "web", &[(ADDRESSES, &format!("{ipv4},{ipv6}"))], &dual_stack())?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    web.set_endpoints6(IPV6_SLICE, &[ready_on("n3")])?;
    for number in [2, 3] {
        let mut environment = kubevip::arp_environment(cluster, number)?;
        environment.retain(|(name, _)| *name != "address");
        environment.extend([
            variable("cp_enable", "false"),
            variable("svc_enable", "true"),
            variable("vip_subnet", MASKS),
            variable("vip_preserve_on_leadership_loss", "true"),
        ]);
        let node = cluster.site.node(number)?;
        // kube-vip writes the status only after it has bound the address.
        leave_behind(node, environment, ipv4, || web.wait_status(&[&ipv4.to_string(), &ipv6.to_string()], TIMEOUT))?;
        // kube-vip leaves an IPv6 address only if it is killed.
        node.ip(&format!("address replace {ipv6}/64 dev data0 nodad preferred_lft 0"))?;
    }
    web.wait_status(&[&ipv4.to_string(), &ipv6.to_string()], TIMEOUT)?;
    let own_addresses = request_own_addresses(cluster)?;

    for number in [2, 3] {
        let spec = lan_spec(cluster, number)?.env("vip_subnet", MASKS);
        cluster.site.vipcast(number, &spec)?;
        // Unlike kube-vip's, the address has a metric.
        addresses.iter().try_for_each(|address| wait_form(cluster.site.node(2)?, *address, &["metric"]))?;
    }
    addresses.iter().try_for_each(|address| wait_bound_on(cluster, *address, &[2]))?;
    web.delete()?;
    addresses.iter().try_for_each(|address| wait_bound_on(cluster, *address, &[]))?;

    for (service, address) in own_addresses {
        wait_warning(|| service.events(), &format!("{address} belongs to a node"))?;
        service.delete()?;
        wait::holds("the node's own address to stay", Duration::from_secs(1), || {
            let text = describe(cluster.site.node(2)?, address)?;
            ensure!(!text.is_empty() && !text.contains("metric"), "{address} is {text:?}");
            Ok(())
        })?;
    }
    expect_bound_on(cluster, node_address(2), &[2])
}

/// Gives n2 deprecated addresses of its own, and has a Service request each.
fn request_own_addresses(cluster: &Cluster) -> Result<Vec<(Service, IpAddr)>> {
    let api = cluster.api(1)?;
    // The last looks like kube-vip's, but no Service has had it.
    let spare = format!("{}/24 dev data0 preferred_lft 0", lan_address(WEB_HOST + 1));
    let mut services = Vec::new();
    for (name, own) in [("expired", EXPIRED), ("retired", RETIRED), ("spare", &spare)] {
        cluster.site.node(2)?.ip(&format!("address add {own}"))?;
        let address = address_of(own)?;
        let service = ready_service(&api, name, address, &[])?;
        if address.is_ipv6() {
            service.patch(&json!({"spec": dual_stack()}))?;
            service.set_endpoints6(IPV6_SLICE, &[ready_on("n3")])?;
            write_foreign_status(&api, &service, &json!({"ip": address}))?;
        }
        services.push((service, address));
    }
    Ok(services)
}
