//! A ConfigMap that has only a range confines the Services, and an upgrade to that takes no address away.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, VIP_ADDRESS, host_prefix, register_node, wait_warning};
use crate::json::Lookup as _;
use crate::lab::{Net, VIP, management_address};
use crate::parts::api::Api;
use crate::parts::apiserver;
use crate::parts::release;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, KUBE_SYSTEM_SERVICES, POOL, POOL_NAME, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::site::step;
use crate::support::preflight::{Verdict, inspect};
use crate::support::services::mistakes::create;
use crate::support::services::observe::wait_nodes;
use crate::support::services::pool::allow;
use crate::support::services::{annotate, spec, start_kube_proxy, stop_forwarding};
use crate::wait::{self, TIMEOUT};

const OPTIONS: &str = "vipcast.io/options";
const RANGE: &str = "10.90.1.1-10.90.1.9";
const FIRST_IP: &str = "10.90.1.1";
const TAGGED_IP: &str = "10.90.1.8";
/// The address of a Service from before the upgrade.
const LEGACY_IP: &str = "10.90.3.1";
/// Stands for a distant resolver. No packet is sent there.
const RESOLVER_IP: &str = "192.0.2.53";
const LAN_HOST: u8 = 70;
const OTHER_CLUSTERS_IP: &str = "10.90.2.5";
const HOLDER_PORT: u16 = 443;
const FOREIGN: &str = "a Service of another namespace";

/// The cluster, in which only n1 runs vipcast.
struct Rig<'a> {
    cluster: &'a Cluster,
    api: &'a Api,
    bird: &'a Router,
}

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    // The API servers stand in for pods, and their certificates name the VIP.
    let data = json!({"range-global": format!("{RANGE},{VIP}")});
    api.create(POOL, &json!({"metadata": {"name": POOL_NAME}, "data": data}))?;
    let spec =
        json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{"port": HOLDER_PORT}]});
    let annotations = json!({ADDRESSES: VIP, "kube-vip.io/allow-reconcile-without-endpoints": "true"});
    api.create(
        KUBE_SYSTEM_SERVICES,
        &json!({"metadata": {"name": "payroll", "annotations": annotations}, "spec": spec}),
    )?;

    let result = upgrade_and_confine(cluster, &api);
    stop_forwarding(cluster)?;
    result
}

fn upgrade_and_confine(cluster: &mut Cluster, api: &Api) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    register_node(api, "n1", management_address(1).into())?;
    let proxy = start_kube_proxy(cluster, 1)?;
    let spec = spec(cluster, 1, &[&bird])?.switch("bgpAttachIPToInterface").flag("servicesPool", POOL_NAME);
    let released = cluster.site.vipcast(1, &spec.clone().program(release::program()?))?;
    let web = create(api, "web", &[])?;
    let legacy = create(api, "legacy", &[(ADDRESSES, LEGACY_IP)])?;
    let tagged = create(api, "tagged", &[(ADDRESSES, TAGGED_IP), (OPTIONS, "community=65000:80")])?;
    for (service, address) in [(&web, FIRST_IP), (&legacy, LEGACY_IP), (&tagged, TAGGED_IP)] {
        service.wait_status(&[address], TIMEOUT)?;
        wait_nodes(&bird, address, &[1])?;
    }
    let forecast = step("check before the upgrade", || expect_forecast(cluster, &spec));

    released.terminate(TIMEOUT)?;
    wait_nodes(&bird, LEGACY_IP, &[])?;
    let vipcast = cluster.site.vipcast(1, &spec)?;
    let rig = Rig { cluster, api, bird: &bird };
    // Each step is independent, so a failure does not hide the next.
    let results = [
        forecast,
        step("a running Service", || rig.keep_running_service(&legacy)),
        step("addresses outside the range", || rig.request_foreign_addresses()),
        step("another namespace's port", || rig.request_used_port()),
        step("another namespace's address", || rig.request_free_port()),
        step("another cluster's export", || rig.apply_export(&[(&web, FIRST_IP), (&legacy, LEGACY_IP)])),
        step("route options", || rig.request_route_options(&tagged)),
        step("a new VLAN", || rig.request_vlan(&tagged)),
        vipcast.never_logged(&event("route_advertised").field("prefix", host_prefix(OTHER_CLUSTERS_IP))),
    ];
    proxy.kill();
    let failures: Vec<String> = results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// `check` names the running Services that rely on what the pool no longer allows, and no others.
fn expect_forecast(cluster: &Cluster, spec: &VipcastSpec) -> Result<()> {
    let checks = inspect(cluster.site.node(1)?, spec)?.checks;
    let warning =
        |name: &str| checks.get(&format!("Service default/{name}")).filter(|one| one.verdict == Verdict::Warning);
    for (name, cause) in [("legacy", "is outside pool range-global"), ("tagged", "does not allow 65000:80")] {
        ensure!(warning(name).is_some_and(|one| one.text.contains(cause)), "{name}: {:?}", warning(name));
    }
    ensure!(warning("web").is_none(), "web: {:?}", warning("web"));
    Ok(())
}

impl Rig<'_> {
    /// An address outside the range stays through the upgrade, a refused edit and a time without pods.
    fn keep_running_service(&self, legacy: &Service) -> Result<()> {
        wait_nodes(self.bird, LEGACY_IP, &[1])?;
        legacy.set_endpoints(MAIN_SLICE, &[])?;
        wait_nodes(self.bird, LEGACY_IP, &[])?;
        legacy.set_address(Some("0.0.0.0"))?;
        wait_warning(|| legacy.events(), "the pool does not allow DHCP")?;
        legacy.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
        wait_nodes(self.bird, LEGACY_IP, &[1])?;
        legacy.set_address(Some(LEGACY_IP))?;
        legacy.wait_status(&[LEGACY_IP], TIMEOUT)
    }

    /// The command of one refusal allows only that Service's address.
    fn request_foreign_addresses(&self) -> Result<()> {
        let lan_ip = Net::Data.v4(LAN_HOST).to_string();
        let resolver = create(self.api, "resolver", &[(ADDRESSES, RESOLVER_IP)])?;
        let printer = Service::create(self.api, "printer", &[], &json!({"loadBalancerIP": lan_ip}))?;
        printer.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
        for (service, address) in [(&resolver, RESOLVER_IP), (&printer, &lan_ip)] {
            wait_warning(|| service.events(), &format!("Refused: {address} is outside pool range-global"))?;
            self.expect_unserved(service, address)?;
        }

        allow(self.cluster, &resolver, "is outside pool")?;
        wait_nodes(self.bird, RESOLVER_IP, &[1])?;
        self.expect_unserved(&printer, &lan_ip)?;
        [resolver, printer].iter().try_for_each(Service::delete)
    }

    fn expect_unserved(&self, service: &Service, address: &str) -> Result<()> {
        let paths = self.bird.paths(&host_prefix(address))?;
        ensure!(paths.is_empty(), "the router has {paths:?}");
        expect_no_ingress(service)
    }

    fn request_used_port(&self) -> Result<()> {
        let rival = Service::create(self.api, "rival", &[(ADDRESSES, &VIP.to_string())], &port(HOLDER_PORT))?;
        let result = wait_warning(|| rival.events(), &format!("Refused: {VIP} is already used by {FOREIGN} on port"));
        let events = rival.events()?;
        rival.delete()?;
        ensure!(events.iter().all(|event| !event.contains("payroll")), "the Events are {events:#?}");
        result
    }

    /// A client reaches the guest only after the Event's command, or with `allow-share`.
    fn request_free_port(&self) -> Result<()> {
        wait_nodes(self.bird, &VIP.to_string(), &[1])?;
        let (guest, guest_address) = self.create_guest("guest", 8443)?;
        let refusal = wait_warning(|| guest.events(), &format!("Refused: {VIP} is used by {FOREIGN}"));
        ensure!(self.cluster.https_at(guest_address).is_err(), "the guest answers at {guest_address}");
        refusal?;
        expect_no_ingress(&guest)?;

        allow(self.cluster, &guest, "is used by")?;
        wait::until("the guest to answer", TIMEOUT, || self.cluster.https_at(guest_address))?;
        guest.delete()?;

        self.api.merge(&format!("{POOL}/{POOL_NAME}"), &json!({"data": {"allow-share-global": "true"}}))?;
        let (sharer, sharer_address) = self.create_guest("sharer", 9443)?;
        wait::until("the second guest to answer", TIMEOUT, || self.cluster.https_at(sharer_address))?;
        sharer.delete()
    }

    /// A Service on a free port of the VIP, whose backend is the API server of n2.
    fn create_guest(&self, name: &str, number: u16) -> Result<(Service, SocketAddr)> {
        let guest = Service::create(self.api, name, &[(ADDRESSES, &VIP.to_string())], &port(number))?;
        guest.set_backends(MAIN_SLICE, apiserver::PORT, |_| management_address(2).to_string(), &[ready_on("n2")])?;
        Ok((guest, SocketAddr::new(VIP_ADDRESS, number)))
    }

    fn apply_export(&self, services: &[(&Service, &str)]) -> Result<()> {
        let annotations = json!({ADDRESSES: OTHER_CLUSTERS_IP, "vipcast.io/allocated-ips": OTHER_CLUSTERS_IP});
        let export = json!({"metadata": {"annotations": annotations}, "spec": {"loadBalancerIP": OTHER_CLUSTERS_IP}});
        for (service, own) in services {
            service.patch(&export)?;
            let refusal = wait_warning(|| service.events(), &format!("Refused: {OTHER_CLUSTERS_IP} is outside pool"));
            let paths = self.bird.paths(&host_prefix(OTHER_CLUSTERS_IP))?;
            ensure!(paths.is_empty(), "the router has {paths:?}");
            refusal?;
            service.wait_status(&[own], TIMEOUT)?;
            wait_nodes(self.bird, own, &[1])?;
        }
        Ok(())
    }

    fn request_route_options(&self, tagged: &Service) -> Result<()> {
        const NO_EXPORT: &str = "65535:65281";
        let options = format!("community=65000:80 rt:65000:7 no-export;peers={}", RouterKind::Bird.address());
        annotate(tagged, &json!({OPTIONS: options}))?;
        self.wait_communities(&[NO_EXPORT])?;
        allow(self.cluster, tagged, "does not allow 65000:80 rt:65000:7")?;
        self.wait_communities(&["65000:80", NO_EXPORT, "rt:65000:7"])
    }

    fn wait_communities(&self, expected: &[&str]) -> Result<()> {
        wait::until(&format!("the communities {expected:?}"), TIMEOUT, || {
            let path = self.bird.best(&host_prefix(TAGGED_IP))?.context("no route")?;
            ensure!(path.communities.iter().eq(expected), "the route has {:?}", path.communities);
            Ok(())
        })
    }

    /// The Service stays on its interface. `80-services-vlan` creates VLANs, on a kernel that has them.
    fn request_vlan(&self, tagged: &Service) -> Result<()> {
        let vlan = format!("{}.100", Net::Data.device());
        annotate(tagged, &json!({"kube-vip.io/serviceVLAN": vlan}))?;
        wait_warning(|| tagged.events(), &format!("the pool does not allow the new VLAN {vlan:?}"))?;
        let links = self.cluster.site.node(1)?.ip("link show")?;
        ensure!(!links.contains(&vlan), "n1 has {links}");
        wait_nodes(self.bird, TAGGED_IP, &[1])
    }
}

fn port(number: u16) -> Value {
    json!({"ports": [{"name": "http", "protocol": "TCP", "port": number}]})
}

/// kube-proxy captures the traffic to every address in a status.
fn expect_no_ingress(service: &Service) -> Result<()> {
    let object = service.object()?;
    let ingress = object.items_at("/status/loadBalancer/ingress");
    ensure!(ingress.is_empty(), "the status of {} has {ingress:?}", service.name);
    Ok(())
}
