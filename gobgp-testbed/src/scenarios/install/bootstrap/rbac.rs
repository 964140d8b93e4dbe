//! Bootstrap with credentials whose permissions are granted later.
//!
//! Since kubeadm 1.29, admin.conf has no permissions until kubeadm has created a role binding with super-admin.conf.
//! Until then vipcast cannot write its Lease. If access is denied for 5 s, vipcast assumes a bootstrap and binds the
//! VIP without the lease, so that kubeadm can create the binding through it.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{
    API_START, BINDING, FIRST_NODE, FIRST_NODE_NAME, Kubeadm, LOCAL_ENDPOINT, control_plane_endpoint,
    expect_not_announced, keep_first_server_only,
};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::{Pattern, event};
use crate::expect::print_timing;
use crate::lab::{Net, VIP, node_address};
use crate::parts::api::Api;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// The API path of ClusterRoleBindings.
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";

/// Well below the 5 s of denials after which vipcast assumes a bootstrap.
const BEFORE_BOOTSTRAP: Duration = Duration::from_secs(2);
/// Well above those 5 s.
const PAST_BOOTSTRAP: Duration = Duration::from_secs(8);
/// Long enough for several denied attempts to acquire the lease.
const DENIAL_OBSERVATION: Duration = Duration::from_secs(5);
/// Longer than a lease duration, so that a lease which is not renewed would expire.
const LEASE_OBSERVATION: Duration = Duration::from_secs(6);
/// Long enough for several renewals with the new credentials.
const RENEWAL_OBSERVATION: Duration = Duration::from_secs(4);

/// The warning about a request that the API server denied.
fn request_denied() -> Pattern {
    event("api_call_failed").level("WARN").field_has("reason", "403")
}

/// The first control-plane node in the middle of `kubeadm init`, and its router.
struct Fixture {
    bird: Rc<Router>,
    kubeadm: Kubeadm,
    vipcast: Rc<Process>,
}

/// The kubeconfig files on the node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kubeconfigs {
    AdminOnly,
    WithSuperAdmin,
}

/// Starts vipcast next to a single, ready API server. Its admin.conf has no permissions yet.
fn fixture(cluster: &mut Cluster, kubeconfigs: Kubeconfigs) -> Result<Fixture> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let kubeadm = Kubeadm::on(cluster, FIRST_NODE)?;
    delete_binding(cluster)?;
    keep_first_server_only(cluster)?;
    kubeadm.write(cluster, "admin.conf", &kubeadm.admin)?;
    if kubeconfigs == Kubeconfigs::WithSuperAdmin {
        kubeadm.write(cluster, "super-admin.conf", &kubeadm.super_admin)?;
    }
    let vipcast = cluster.site.vipcast(FIRST_NODE, &kubeadm.spec(cluster, FIRST_NODE, &bird)?)?;
    bird.wait_established(node_address(FIRST_NODE), TIMEOUT)?;
    Ok(Fixture { bird, kubeadm, vipcast })
}

/// The binding is created without the VIP, before vipcast resorts to binding it.
pub(crate) fn granted_late(cluster: &mut Cluster) -> Result<()> {
    let Fixture { bird, vipcast, .. } = fixture(cluster, Kubeconfigs::AdminOnly)?;
    vipcast.wait_log(&request_denied(), TIMEOUT)?;
    wait::holds("nothing to be bound or announced", BEFORE_BOOTSTRAP, || {
        expect_not_announced(cluster, &bird, FIRST_NODE)
    })?;

    create_binding(&cluster.api(FIRST_NODE)?)?;
    let granted_at = clock::now();
    bird.wait_best(PREFIX, node_address(FIRST_NODE), TIMEOUT)?;
    print_timing("the binding to the route", clock::since(granted_at));
    vipcast.never_logged(&event("bootstrap_bind"))?;
    delete_binding(cluster)
}

/// kubeadm creates the binding through the VIP, so vipcast must bind the VIP locally before it has the lease.
pub(crate) fn granted_through_vip(cluster: &mut Cluster) -> Result<()> {
    let started = clock::now();
    let Fixture { bird, kubeadm, vipcast } = fixture(cluster, Kubeconfigs::AdminOnly)?;
    vipcast.wait_log(&request_denied(), TIMEOUT)?;
    vipcast.wait_log(&event("bootstrap_bind").level("WARN"), TIMEOUT)?;

    let node = cluster.site.node(FIRST_NODE)?.clone();
    wait::until("the VIP to be bound", TIMEOUT, || node.expect_bound("lo", IpAddr::V4(VIP)))?;
    let document = Control::of(&node).wait(started, "/vips/0/bound", &json!(true))?;
    let expected = json!([{
        "address": VIP.to_string(), "wanted": true, "bound": true, "announced_to": [], "withdrawing_from": [],
        "why_not": "access to the lease is forbidden, so the VIP is bound for local use only (bootstrap)",
    }]);
    ensure!(document.get("vips") == Some(&expected), "the document is {document:#}");

    // The VIP is not advertised for as long as the API denies access to the lease.
    wait::holds("the VIP to be bound but not advertised", DENIAL_OBSERVATION, || {
        node.expect_bound("lo", IpAddr::V4(VIP))?;
        let paths = bird.paths(PREFIX)?;
        ensure!(paths.is_empty(), "BIRD has {paths:?}");
        Ok(())
    })?;

    create_binding_through_vip(cluster, &kubeadm)?;
    let granted_at = clock::now();
    bird.wait_best(PREFIX, node_address(FIRST_NODE), TIMEOUT)?;
    print_timing("the binding, made through the VIP, to the route", clock::since(granted_at));
    cluster.wait_holder(FIRST_NODE_NAME, TIMEOUT)?;
    node.expect_bound("lo", IpAddr::V4(VIP))?;
    vipcast.never_logged(&event("address_unbound"))?;

    // Once access has been granted, a later denial no longer counts as bootstrap.
    delete_binding(cluster)?;
    bird.wait_gone(PREFIX, None, TIMEOUT)?;
    wait::until("the VIP to be unbound", TIMEOUT, || node.expect_unbound("lo", IpAddr::V4(VIP)))?;
    wait::holds("nothing to be bound again", PAST_BOOTSTRAP, || expect_not_announced(cluster, &bird, FIRST_NODE))
}

/// Bootstrap in ARP mode. vipcast starts before the API server, binds the VIP once the server responds, and never
/// unbinds it.
pub(crate) fn arp_mode(cluster: &mut Cluster) -> Result<()> {
    let kubeadm = Kubeadm::on(cluster, FIRST_NODE)?;
    delete_binding(cluster)?;
    keep_first_server_only(cluster)?.kill();
    kubeadm.write(cluster, "admin.conf", &kubeadm.admin)?;

    let node = cluster.site.node(FIRST_NODE)?.clone();
    let device = Net::Data.device();
    let spec = cluster.lan_spec(FIRST_NODE, device)?;
    let vipcast = cluster.site.vipcast(FIRST_NODE, &spec.flag("k8sConfigPath", kubeadm.admin_conf().display()))?;

    // Nothing is bound while the API server is down.
    vipcast.wait_log(&event("api_call_failed").field_has("endpoint", LOCAL_ENDPOINT), TIMEOUT)?;
    node.expect_unbound(device, IpAddr::V4(VIP))?;

    // The API server starts, and denies access to the lease.
    cluster.server(FIRST_NODE)?.restart()?;
    cluster.server(FIRST_NODE)?.wait_ready(API_START)?;
    let ready_at = clock::now();
    wait::until("the VIP to be bound", TIMEOUT, || node.expect_bound(device, IpAddr::V4(VIP)))?;
    print_timing("first API response to VIP bound, without permissions", clock::since(ready_at));

    create_binding_through_vip(cluster, &kubeadm)?;
    cluster.wait_holder(FIRST_NODE_NAME, TIMEOUT)?;
    wait::holds("the VIP to stay", LEASE_OBSERVATION, || node.expect_bound(device, IpAddr::V4(VIP)))?;
    vipcast.never_logged(&event("address_unbound"))?;
    delete_binding(cluster)
}

/// With super-admin.conf next to admin.conf, vipcast uses it until the binding exists, and switches without losing the
/// route.
pub(crate) fn super_admin(cluster: &mut Cluster) -> Result<()> {
    let Fixture { bird, vipcast, .. } = fixture(cluster, Kubeconfigs::WithSuperAdmin)?;
    vipcast.wait_log(&event("super_admin_used").level("WARN"), TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(FIRST_NODE), TIMEOUT)?;

    create_binding(&cluster.api(FIRST_NODE)?)?;
    vipcast.wait_log(&event("super_admin_dropped").level("INFO"), TIMEOUT)?;
    wait::holds("the route to stay", RENEWAL_OBSERVATION, || {
        ensure!(bird.best(PREFIX)?.is_some(), "BIRD has no route");
        Ok(())
    })?;
    delete_binding(cluster)
}

/// Deletes the role binding, which an earlier scenario may have left behind.
fn delete_binding(cluster: &Cluster) -> Result<()> {
    cluster.api(FIRST_NODE)?.delete(&format!("{BINDINGS}/{BINDING}"))
}

/// Creates the role binding as `kubeadm init` does: with super-admin.conf, from the first node through the VIP.
fn create_binding_through_vip(cluster: &Cluster, kubeadm: &Kubeadm) -> Result<()> {
    create_binding(&Api {
        host: cluster.site.node(FIRST_NODE)?.clone(),
        server: control_plane_endpoint(),
        ca: cluster.pki.ca.clone(),
        client: kubeadm.super_admin.clone(),
    })
}

/// Creates kubeadm's role binding.
fn create_binding(api: &Api) -> Result<()> {
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": BINDING},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": BINDING}],
    });
    api.create(BINDINGS, &binding)
}
