//! Pool allocation stays unique when the allocator moves between nodes.

use super::*;

/// Where the pool's ConfigMap is.
pub(in crate::scenarios) const POOL: &str = "/api/v1/namespaces/kube-system/configmaps";

/// Makes it, with forty addresses.
pub(in crate::scenarios) fn make_pool(api: &Api) -> Result<()> {
    let map = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kubevip"},
        "data": {"range-global": "10.90.1.1-10.90.1.40"},
    });
    api.create(POOL, &map)
}

/// The address in a Service's status.
fn given(service: &Service) -> Result<String> {
    let object = service.object()?;
    let given = object.pointer("/status/loadBalancer/ingress/0/ip").and_then(Value::as_str);
    given.map(str::to_owned).with_context(|| format!("{} has none", service.name))
}

/// Waits until each has an address of its own.
fn wait_given(services: &[Service]) -> Result<()> {
    wait::until("an address of its own for each Service", TIMEOUT * 2, || {
        let all = services.iter().map(given).collect::<Result<std::collections::BTreeSet<_>>>()?;
        ensure!(all.len() == services.len(), "only {} different addresses: {all:?}", all.len());
        Ok(())
    })
}

/// An address of the pool that a Service got before vipcast had the pool.
const GIVEN_BEFORE: &str = "10.90.1.7";

/// That Service, as kube-vip-cloud-provider left it.
fn of_cloud_provider(api: &Api) -> Result<Service> {
    let service =
        Service::create(api, "before", &[(ADDRESSES, GIVEN_BEFORE)], &json!({"loadBalancerIP": GIVEN_BEFORE}))?;
    let finalizers = ["service.kubernetes.io/load-balancer-cleanup"];
    service.patch(&json!({"metadata": {"labels": {"implementation": "kube-vip"}, "finalizers": finalizers}}))?;
    Ok(service)
}

pub(super) fn pool(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    make_pool(&api)?;
    let start = |cluster: &mut Cluster, number| {
        let spec = spec(cluster, number, &[&gobgpd])?.flag("servicesPool", "kubevip");
        let spec = spec.flag("leaseDuration", 5).flag("leaseRenewDuration", 3).flag("leaseRetry", 1);
        cluster.site.vipcast(number, &spec)
    };
    let wait_holder = |node: &str| {
        wait::until(&format!("{node} to hold the Services' lease"), TIMEOUT, || {
            let lease = api.lease_at(&format!("{LEASES}/plndr-svcs-lock"))?.context("there is no Lease")?;
            ensure!(lease.holder() == node, "{:?} holds it", lease.holder());
            Ok(())
        })
    };
    let first = start(cluster, 1)?;
    wait_holder("n1")?;
    let second = start(cluster, 2)?;
    first.wait_log(&event("candidates_changed").field_has("nodes", "n2"), TIMEOUT)?;
    let make = |number: u8| Service::create(&api, &format!("web-{number}"), &[], &json!({}));
    // Whoever comes next knows what was given, and what was about to be.
    let mut services = vec![of_cloud_provider(&api)?];
    services.extend((1..10).map(make).collect::<Result<Vec<_>>>()?);
    first.term()?;
    services.extend((10..20).map(make).collect::<Result<Vec<_>>>()?);
    first.wait_exit(TIMEOUT)?;
    wait_holder("n2")?;
    start(cluster, 1)?;
    wait_given(&services)?;
    services.extend((20..30).map(make).collect::<Result<Vec<_>>>()?);
    second.kill();
    services.extend((30..40).map(make).collect::<Result<Vec<_>>>()?);
    wait_given(&services)?;
    let last = make(40)?;
    last.wait_event("Warning NoAddress: pool range-global has no free IPv4 address; extend it", TIMEOUT)?;
    let gone = services.swap_remove(0);
    let free = given(&gone)?;
    ensure!(free == GIVEN_BEFORE, "it has {free}, no more {GIVEN_BEFORE}");
    gone.delete()?;
    wait::until("the deleted Service to be gone", TIMEOUT, || {
        ensure!(gone.object().is_err(), "it is there still");
        Ok(())
    })?;
    last.wait_status(&[&free], TIMEOUT * 6)?;
    api.delete(&format!("{POOL}/kubevip"))?;
    last.delete()?;
    services.iter().try_for_each(Service::delete)
}
