//! The options and annotations that select and configure Services.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::{LO, MAIN_SLICE, host_prefix};
use crate::lab::{NODE_AS, Net};
use crate::parts::api::Api;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, KUBE_SYSTEM_SERVICES, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::support::services::{ENDPOINTS, spec};
use crate::wait::{self, TIMEOUT};

// The Services, by the last number of their address.
/// Has no class, and sets `LOCAL_PREF`.
const PLAIN: u8 = 1;
/// Has the default class, and names an interface and a lease.
const DEFAULT_CLASS: u8 = 2;
/// Has the class [`OTHER_CLASS_NAME`].
const OTHER_CLASS: u8 = 3;
/// Is annotated as ignored.
const IGNORED: u8 = 4;
/// Has Endpoints but no EndpointSlice.
const ENDPOINTS_ONLY: u8 = 5;
/// Is in kube-system, and needs no endpoints.
const OTHER_NAMESPACE: u8 = 6;

const DEFAULT_CLASS_NAME: &str = "kube-vip.io/kube-vip-class";
const OTHER_CLASS_NAME: &str = "example.com/other";

/// The Services that vipcast advertises without any of the options.
const SERVED_BY_DEFAULT: &[u8] = &[PLAIN, DEFAULT_CLASS, OTHER_NAMESPACE];
/// The `LOCAL_PREF` that [`PLAIN`] requests.
const LOCAL_PREF: u32 = 150;

fn service_ip(number: u8) -> String {
    format!("10.90.0.{number}")
}

/// Creates the six Services, and returns those in the namespace `default`.
fn create_services(api: &Api) -> Result<Vec<Service>> {
    let local_pref = format!("local-pref={LOCAL_PREF}");
    let lan_annotations = [("kube-vip.io/serviceInterface", Net::Data.device()), ("kube-vip.io/leaseName", "shared")];
    let services_with_slices = [
        create_service(api, "plain", PLAIN, &[("vipcast.io/options", &local_pref)], None)?,
        create_service(api, "ours", DEFAULT_CLASS, &lan_annotations, Some(DEFAULT_CLASS_NAME))?,
        create_service(api, "other", OTHER_CLASS, &[], Some(OTHER_CLASS_NAME))?,
        create_service(api, "ignored", IGNORED, &[("kube-vip.io/ignore", "true")], None)?,
    ];
    for service in &services_with_slices {
        service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    }

    let service_without_slice = create_service(api, "by-endpoints", ENDPOINTS_ONLY, &[], None)?;
    let subsets =
        json!([{"addresses": [{"ip": "10.244.0.1", "nodeName": "n1"}], "ports": [{"name": "http", "port": 8080}]}]);
    let meta = json!({"name": "by-endpoints"});
    api.create(ENDPOINTS, &json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": meta, "subsets": subsets}))?;

    let other_annotations =
        json!({ADDRESSES: service_ip(OTHER_NAMESPACE), "kube-vip.io/allow-reconcile-without-endpoints": "true"});
    let spec = json!({"type": "LoadBalancer", "ports": [{"port": 80}]});
    let meta = json!({"name": "elsewhere", "annotations": other_annotations});
    api.create(KUBE_SYSTEM_SERVICES, &json!({"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": spec}))?;
    Ok(services_with_slices.into_iter().chain([service_without_slice]).collect())
}

fn create_service(
    api: &Api,
    name: &str,
    number: u8,
    annotations: &[(&str, &str)],
    class: Option<&str>,
) -> Result<Service> {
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

    /// Starts vipcast, and waits until the router has exactly the expected routes. If [`PLAIN`] is among them, checks
    /// its `LOCAL_PREF`.
    fn start(&self, cluster: &mut Cluster, bird: &Router) -> Result<Rc<Process>> {
        let Self { option, spec, served } = self;
        let vipcast = cluster.site.vipcast(1, spec)?;
        wait::until(&format!("the routes with {option}"), TIMEOUT, || {
            let advertised = advertised_services(bird)?;
            ensure!(advertised == *served, "the advertised Services are {advertised:?}, not {served:?}");
            Ok(())
        })?;

        if let Some(path) = bird.best(&host_prefix(service_ip(PLAIN)))? {
            ensure!(path.local_pref == Some(LOCAL_PREF), "with {option} the first Service has {path:?}");
        }
        Ok(vipcast)
    }
}

/// The numbers of the Services to which the router has a route.
fn advertised_services(bird: &Router) -> Result<Vec<u8>> {
    let mut advertised = Vec::new();
    for number in PLAIN..=OTHER_NAMESPACE {
        if !bird.paths(&host_prefix(service_ip(number)))?.is_empty() {
            advertised.push(number);
        }
    }
    Ok(advertised)
}

/// Starts vipcast with one option after the other, and compares which Services it advertises.
pub(super) fn selection(cluster: &mut Cluster) -> Result<()> {
    // Use iBGP, so that LOCAL_PREF is sent.
    let bird =
        cluster.site.router(RouterKind::Bird, RouterConfig { asn: NODE_AS, ..RouterConfig::new(RouterKind::Bird) })?;
    let api = cluster.api(1)?;
    let node = cluster.site.node(1)?.clone();
    let services = create_services(&api)?;
    let plain_service = services.first().context("no Service")?;
    let base_spec = spec(cluster, 1, &[])?.plain_peer(RouterKind::Bird.address(), NODE_AS);

    // This runs first, while no process has written a status.
    let no_updates =
        Case::new("--disableServiceUpdates", base_spec.clone().switch("disableServiceUpdates"), SERVED_BY_DEFAULT);
    let vipcast = no_updates.start(cluster, &bird)?;
    wait::holds("the status to be left alone", Duration::from_secs(1), || {
        let status = plain_service.object()?.pointer("/status/loadBalancer/ingress").cloned();
        ensure!(status.is_none(), "the status is {status:?}");
        Ok(())
    })?;
    vipcast.terminate(TIMEOUT)?;

    // A Service without a class is served unless `--lbClassOnly` is set or the legacy handling is off.
    let cases = [
        Case::new("--lbClassOnly", base_spec.clone().switch("lbClassOnly"), &[DEFAULT_CLASS]),
        Case::new(
            "--lbClassName",
            base_spec.clone().flag("lbClassName", OTHER_CLASS_NAME),
            &[PLAIN, OTHER_CLASS, OTHER_NAMESPACE],
        ),
        Case::new(
            "lb_class_legacy_handling",
            base_spec.clone().env("lb_class_legacy_handling", "false"),
            &[DEFAULT_CLASS],
        ),
        Case::new("svc_namespace", base_spec.clone().env("svc_namespace", "kube-system"), &[OTHER_NAMESPACE]),
        Case::new("--enableEndpoints", base_spec.clone().switch("enableEndpoints"), &[ENDPOINTS_ONLY, OTHER_NAMESPACE]),
    ];
    for case in &cases {
        let vipcast = case.start(cluster, &bird)?;
        vipcast.terminate(TIMEOUT)?;
    }

    // Each address is bound on the interface that its Service names, or else on the default one.
    let binding_spec = base_spec.switch("servicesElection").switch("bgpAttachIPToInterface");
    let vipcast = Case::new("--servicesElection", binding_spec, SERVED_BY_DEFAULT).start(cluster, &bird)?;
    node.expect_bound(Net::Data.device(), service_ip(DEFAULT_CLASS).parse()?)?;
    node.expect_bound(LO, service_ip(PLAIN).parse()?)?;
    vipcast.terminate(TIMEOUT)?;

    services.iter().try_for_each(Service::delete)?;
    api.delete(&format!("{ENDPOINTS}/by-endpoints"))?;
    api.delete(&format!("{KUBE_SYSTEM_SERVICES}/elsewhere"))
}
