//! The options and annotations that select and configure Services.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{host_prefix, spec};
use crate::cluster::Cluster;
use crate::lab::{NODE_AS, Net};
use crate::parts::api::Api;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{LO, MAIN_SLICE};
use crate::wait;

/// The API path of the Endpoints in the namespace `default`.
const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints";
/// The API path of the Services in another namespace.
const KUBE_SYSTEM_SERVICES: &str = "/api/v1/namespaces/kube-system/services";

/// The address of the Service with this number.
fn service_ip(number: u8) -> String {
    format!("10.90.0.{number}")
}

/// Creates six Services, and returns those in the namespace `default`. They are numbered by address:
///
/// 1. has no class, and sets `LOCAL_PREF`;
/// 2. has the default class, and names an interface and a lease;
/// 3. has another class;
/// 4. is annotated as ignored;
/// 5. has Endpoints but no EndpointSlice;
/// 6. is in another namespace, and needs no endpoints.
fn create_services(api: &Api) -> Result<Vec<Service>> {
    let default_class = "kube-vip.io/kube-vip-class";
    let lan_annotations = [("kube-vip.io/serviceInterface", Net::Data.device()), ("kube-vip.io/leaseName", "shared")];
    let with_slices = [
        create_service(api, "plain", 1, &[("vipcast.io/options", "local-pref=150")], Value::Null)?,
        create_service(api, "ours", 2, &lan_annotations, json!(default_class))?,
        create_service(api, "other", 3, &[], json!("example.com/other"))?,
        create_service(api, "ignored", 4, &[("kube-vip.io/ignore", "true")], Value::Null)?,
    ];
    for service in &with_slices {
        service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    }

    let without_slice = create_service(api, "by-endpoints", 5, &[], Value::Null)?;
    let subsets =
        json!([{"addresses": [{"ip": "10.244.0.1", "nodeName": "n1"}], "ports": [{"name": "http", "port": 8080}]}]);
    let meta = json!({"name": "by-endpoints"});
    api.create(ENDPOINTS, &json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": meta, "subsets": subsets}))?;

    let other_annotations = json!({ADDRESSES: service_ip(6), "kube-vip.io/allow-reconcile-without-endpoints": "true"});
    let spec = json!({"type": "LoadBalancer", "ports": [{"port": 80}]});
    let meta = json!({"name": "elsewhere", "annotations": other_annotations});
    api.create(KUBE_SYSTEM_SERVICES, &json!({"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": spec}))?;
    Ok(with_slices.into_iter().chain([without_slice]).collect())
}

fn create_service(api: &Api, name: &str, number: u8, annotations: &[(&str, &str)], class: Value) -> Result<Service> {
    let ip = service_ip(number);
    let annotations = [&[(ADDRESSES, ip.as_str())], annotations].concat();
    Service::create(api, name, &annotations, &json!({"loadBalancerClass": class}))
}

/// An option, the flags that set it, and the numbers of the Services that must then be advertised.
struct Case {
    option: &'static str,
    spec: VipcastSpec,
    served: &'static [u8],
}

impl Case {
    const fn new(option: &'static str, spec: VipcastSpec, served: &'static [u8]) -> Self {
        Self { option, spec, served }
    }

    /// Starts vipcast, and waits until the router has exactly the expected routes.
    fn start(&self, cluster: &mut Cluster, bird: &Router) -> Result<Rc<Process>> {
        let Self { option, spec, served } = self;
        let vipcast = cluster.site.vipcast(1, spec)?;
        wait::until(&format!("the routes with {option}"), TIMEOUT, || {
            let advertised = advertised_services(bird)?;
            ensure!(advertised == *served, "the advertised Services are {advertised:?}, not {served:?}");
            Ok(())
        })?;

        if let Some(path) = bird.best(&host_prefix(&service_ip(1)))? {
            ensure!(path.local_pref == Some(150), "with {option} the first Service has {path:?}");
        }
        Ok(vipcast)
    }
}

fn advertised_services(bird: &Router) -> Result<Vec<u8>> {
    let mut advertised = Vec::new();
    for number in 1..=6 {
        if !bird.paths(&host_prefix(&service_ip(number)))?.is_empty() {
            advertised.push(number);
        }
    }
    Ok(advertised)
}

fn stop(vipcast: &Process) -> Result<()> {
    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    Ok(())
}

/// Starts vipcast with one option after the other, and compares which Services it advertises.
pub(super) fn selection(cluster: &mut Cluster) -> Result<()> {
    // Use iBGP, so that LOCAL_PREF is sent.
    let bird =
        cluster.site.router(RouterKind::Bird, RouterConfig { asn: NODE_AS, ..RouterConfig::new(RouterKind::Bird) })?;
    let api = cluster.api(1)?;
    let node = cluster.site.node(1)?.clone();
    let services = create_services(&api)?;
    let plain = services.first().context("no Service")?;
    let base = spec(cluster, 1, &[])?.plain_peer(RouterKind::Bird.address(), NODE_AS);

    // This runs first, while no process has written a status.
    let no_updates = Case::new("--disableServiceUpdates", base.clone().switch("disableServiceUpdates"), &[1, 2, 6]);
    let vipcast = no_updates.start(cluster, &bird)?;
    wait::holds("the status to be left alone", Duration::from_secs(1), || {
        let status = plain.object()?.pointer("/status/loadBalancer/ingress").cloned();
        ensure!(status.is_none(), "the status is {status:?}");
        Ok(())
    })?;
    stop(&vipcast)?;

    let cases = [
        Case::new("--lbClassOnly", base.clone().switch("lbClassOnly"), &[2]),
        Case::new("--lbClassName", base.clone().flag("lbClassName", "example.com/other"), &[1, 3, 6]),
        Case::new("lb_class_legacy_handling", base.clone().env("lb_class_legacy_handling", "false"), &[2]),
        Case::new("svc_namespace", base.clone().env("svc_namespace", "kube-system"), &[6]),
        Case::new("--enableEndpoints", base.clone().switch("enableEndpoints"), &[5, 6]),
    ];
    for case in &cases {
        let vipcast = case.start(cluster, &bird)?;
        stop(&vipcast)?;
    }

    // Each address is bound on the interface that its Service names, or else on the default one.
    let binding_spec = base.switch("servicesElection").switch("bgpAttachIPToInterface");
    let vipcast = Case::new("--servicesElection", binding_spec, &[1, 2, 6]).start(cluster, &bird)?;
    node.expect_bound(Net::Data.device(), service_ip(2).parse()?)?;
    node.expect_bound(LO, service_ip(1).parse()?)?;
    stop(&vipcast)?;

    services.iter().try_for_each(Service::delete)?;
    api.delete(&format!("{ENDPOINTS}/by-endpoints"))?;
    api.delete(&format!("{KUBE_SYSTEM_SERVICES}/elsewhere"))
}
