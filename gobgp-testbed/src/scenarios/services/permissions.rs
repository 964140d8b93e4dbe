//! Services under accounts that lack some RBAC permissions.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, policy_local, print_timing};
use crate::json::Lookup as _;
use crate::lab::management_address;
use crate::parts::api::{Api, NODES};
use crate::parts::apiserver;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, SLICES, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::support::services::observe::wait_nodes;
use crate::support::services::{ENDPOINTS, OTHER_IP, WEB_IP, spec};
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
/// The account of vipcast, which starts without any permission.
const USER: &str = "restricted";

const CORE_GROUP: &str = "";
/// Makes [`grant`] create a ClusterRole.
const ALL_NAMESPACES: Option<&str> = None;
/// The RBAC rule that vipcast suggests when it cannot read EndpointSlices.
const SLICE_RULE: &str = "{apiGroups: ['discovery.k8s.io'], resources: [endpointslices], verbs: [list, watch]}";

/// Runs vipcast under two roles that lack permissions.
///
/// The Service at [`WEB_IP`] has policy Cluster and no endpoints. The one at [`OTHER_IP`] has policy Local and a pod on
/// n1, listed only in Endpoints. So the routes show which source of endpoints vipcast reads.
pub(super) fn degraded(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let api = cluster.api(1)?;
    let idle_service = Service::at(&api, "idle", WEB_IP)?;
    let local_service = Service::create(&api, "local", &[(ADDRESSES, OTHER_IP)], &policy_local())?;
    let subsets = json!([{"addresses": [{"ip": "10.244.0.1", "nodeName": "n1"}], "ports": [{"port": 8080}]}]);
    api.create(ENDPOINTS, &json!({"metadata": {"name": "local"}, "subsets": subsets}))?;
    api.create(NODES, &json!({"metadata": {"name": "n1"}}))?;

    let kubeconfig = cluster.site.node(1)?.file("restricted.conf");
    let server = format!("https://{}:{}", management_address(1), apiserver::PORT);
    cluster.pki.kubeconfig(&kubeconfig, &server, &cluster.pki.client(USER, None)?)?;
    let spec = spec(cluster, 1, &[&bird])?.flag("k8sConfigPath", kubeconfig.display());

    run_with_namespaced_role(cluster, &spec, &bird, &idle_service)?;
    run_with_legacy_cluster_role(cluster, &spec, &bird, &idle_service)?;

    // Remove the slices of `fill_first_page_of_slices`.
    api.delete(&format!("{SLICES}?labelSelector=filler"))?;
    [idle_service, local_service].iter().try_for_each(Service::delete)
}

/// A Role without endpoints, Nodes, Events or `update` on Services.
fn run_with_namespaced_role(
    cluster: &mut Cluster,
    spec: &VipcastSpec,
    bird: &Router,
    idle_service: &Service,
) -> Result<()> {
    let api = cluster.api(1)?;
    grant(&api, Some("default"), CORE_GROUP, &["services"], &["get", "list", "watch"])?;
    grant(&api, Some("default"), CORE_GROUP, &["services/status"], &["update"])?;
    grant(&api, ALL_NAMESPACES, "coordination.k8s.io", &["leases"], &["get", "list", "watch", "create", "update"])?;

    // With an election the leader also tries to annotate the Service.
    let spec = spec.clone().env("svc_namespace", "default").switch("servicesElection");
    let started = clock::now();
    let vipcast = cluster.site.vipcast(1, &spec)?;

    // Each missing read permission is logged with the rule that grants it.
    vipcast.wait_log(
        &event("list_denied").level("WARN").mentions("{apiGroups: [''], resources: [nodes], verbs: [list, watch]}"),
        TIMEOUT,
    )?;
    vipcast.wait_log(
        &event("endpoints_denied").level("WARN").mentions(SLICE_RULE).mentions("namespace default"),
        TIMEOUT,
    )?;
    print_timing("namespaced Role: start to reconciling Services", clock::since(started));

    // A denial that is retried until the grace period ends is logged as a failed call.
    vipcast.never_logged(&event("api_call_failed").field_has("reason", "[nodes]"))?;

    // Without endpoints, only policy Cluster is served. Each missing write permission is logged with its rule.
    wait_nodes(bird, WEB_IP, &[1])?;
    wait_nodes(bird, OTHER_IP, &[])?;
    idle_service.wait_status(&[WEB_IP], TIMEOUT)?;
    vipcast.wait_log(&event("service_status_failed").mentions("resources: [services], verbs: [update]"), TIMEOUT)?;
    vipcast.wait_log(&event("events_denied").mentions("resources: [events], verbs: [create]"), TIMEOUT)?;

    // `vipcast check` fails, which its JSON calls `wrong`, and suggests the same rule.
    let check = permissions_check(cluster, &spec, &[("svc_namespace", "default")])?;
    ensure!(check.text_at("/verdict") == "wrong" && check.to_string().contains(SLICE_RULE), "the check is {check:#}");
    vipcast.terminate(TIMEOUT)
}

/// kube-vip's ClusterRole before 1.0, which has no EndpointSlices; they are then granted while vipcast runs.
fn run_with_legacy_cluster_role(
    cluster: &mut Cluster,
    spec: &VipcastSpec,
    bird: &Router,
    idle_service: &Service,
) -> Result<()> {
    let api = cluster.api(1)?;
    grant(
        &api,
        ALL_NAMESPACES,
        CORE_GROUP,
        &["nodes", "services", "services/status", "endpoints"],
        &["get", "list", "watch", "update"],
    )?;
    let spec = spec.clone().switch("drainOnCordon");
    let watches_before = api.open_watches("nodes")?;
    let vipcast = cluster.site.vipcast(1, &spec)?;

    // vipcast falls back to Endpoints, both for the Services and to discover the API servers.
    wait_nodes(bird, OTHER_IP, &[1])?;
    wait_nodes(bird, WEB_IP, &[])?;
    vipcast.wait_log(&event("endpoints_fallback").level("INFO").mentions(SLICE_RULE), TIMEOUT)?;
    vipcast.wait_log(&event("api_endpoints").mentions(management_address(2)), TIMEOUT)?;

    // The fallback to Endpoints is no reason for a warning.
    let check = permissions_check(cluster, &spec, &[])?;
    let has_no_remedy = check.get("remedy") == Some(&Value::Null);
    ensure!(check.text_at("/verdict") == "good" && has_no_remedy, "the check is {check:#}");

    // Once EndpointSlices are readable, the routes follow them instead of the Endpoints.
    fill_first_page_of_slices(&api)?;
    idle_service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    grant(&api, ALL_NAMESPACES, "discovery.k8s.io", &["endpointslices"], &["list", "watch"])?;
    wait_nodes(bird, WEB_IP, &[1])?;
    wait_nodes(bird, OTHER_IP, &[])?;

    // A cordon drains the node, through the Node watch that the Services already use.
    api.merge(&format!("{NODES}/n1"), &json!({"spec": {"unschedulable": true}}))?;
    wait_nodes(bird, WEB_IP, &[])?;
    let watches = api.open_watches("nodes")?.saturating_sub(watches_before);
    ensure!(watches == 1, "Services and --drainOnCordon use {watches} Node watches");

    // None of this was logged as a denial.
    for warning in
        [event("api_call_failed").field_has("reason", "(403 "), event("list_denied"), event("endpoints_denied")]
    {
        vipcast.never_logged(&warning)?;
    }

    vipcast.terminate(TIMEOUT)
}

/// Creates enough EndpointSlices to fill the first page of a list, so that the Service's slice is on the second.
fn fill_first_page_of_slices(api: &Api) -> Result<()> {
    /// The number of objects that vipcast requests at a time.
    const PAGE_SIZE: u32 = 500;

    for number in 0..PAGE_SIZE {
        let metadata = json!({"name": format!("filler-{number}"), "labels": {"filler": "true"}});
        api.create(SLICES, &json!({"metadata": metadata, "addressType": "IPv4", "endpoints": []}))?;
    }
    Ok(())
}

/// Binds a role with one rule to [`USER`], and waits until the authorizer applies it.
fn grant(api: &Api, namespace: Option<&str>, group: &str, resources: &[&str], verbs: &[&str]) -> Result<()> {
    let resource = resources.first().context("no resource")?;
    let name = format!("{USER}-{}", resource.replace('/', "-"));
    // The paths of roles and of their bindings start with the same stem.
    let (kind, path_stem) = match namespace {
        Some(namespace) => ("Role", format!("{RBAC}/namespaces/{namespace}/role")),
        None => ("ClusterRole", format!("{RBAC}/clusterrole")),
    };

    let rules = json!([{"apiGroups": [group], "resources": resources, "verbs": verbs}]);
    api.create(&format!("{path_stem}s"), &json!({"metadata": {"name": name}, "rules": rules}))?;
    let binding = json!({
        "metadata": {"name": name},
        "roleRef": {"kind": kind, "name": name},
        "subjects": [{"kind": "User", "name": USER}],
    });
    api.create(&format!("{path_stem}bindings"), &binding)?;

    let attributes = json!({"namespace": namespace, "group": group, "resource": resource, "verb": verbs.first()});
    let review = json!({"spec": {"user": USER, "resourceAttributes": attributes}});
    wait::until(&format!("{kind} {name} to take effect"), TIMEOUT, || {
        let (_, reply) = api.request("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", Some(&review))?;
        ensure!(reply.pointer("/status/allowed") == Some(&json!(true)), "the access review is {reply}");
        Ok(())
    })
}

/// Runs `vipcast check` on n1 with this environment, and returns its check of the permissions.
fn permissions_check(cluster: &Cluster, spec: &VipcastSpec, env: &[(&str, &str)]) -> Result<Value> {
    let arguments = spec.clone().check().switch("json").args();
    let mut command = cluster.site.node(1)?.command(paths::vipcast()?);
    let output = command.args(arguments).envs(env.iter().copied()).output()?;

    let report: Value = serde_json::from_slice(&output.stdout)?;
    let check = report.items_at("/checks").iter().find(|check| check.text_at("/check") == "permissions");
    check.cloned().with_context(|| format!("no check of the permissions in {report:#}"))
}
