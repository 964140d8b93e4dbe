//! `--enableNodeLabeling`: labels the local Node with the VIPs that it holds, in kube-vip's format.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use tokio::sync::watch;

use crate::base::clock::{Timer, now};
use crate::base::publish;
use crate::base::tasks::{Error, Tasks};
use crate::base::time::LogThrottle;
use crate::base::vip::{ObjectName, Vip};
use crate::controller::{DesiredServices, ServiceVerdict};
use crate::integrations::kube::context::Kubernetes;
use crate::integrations::kube::{CallError, Route};
use crate::ownership::node_state::NodeState;
use crate::settings::Config;

/// The label for control-plane VIPs.
const HAS_IP: &str = "kube-vip.io/has-ip";
/// The label prefix for Services.
const SERVICE: &str = "service-provided.kube-vip.io/";
/// The longest value of a label, and the longest name after its prefix.
const MAX_LENGTH: usize = 63;
/// Timeout of one API request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between reads of the labels.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after a failed request.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

type Labels = BTreeMap<String, String>;

/// Starts labelling if it is enabled. The receiver reports whether all labels have been removed.
pub(crate) fn watch(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    node_state: &NodeState,
    services: watch::Receiver<Arc<DesiredServices>>,
) -> Option<watch::Receiver<bool>> {
    if !config.labels_node {
        return None;
    }
    let route = kubernetes?.api.route("labels");
    let (clean, clean_rx) = watch::channel(true);
    let has_vips = !config.vips.is_empty();
    let has_services = config.services.is_some();
    // Another vipcast process on this node may manage the other labels.
    let is_ours = move |name: &str| (has_vips && name == HAS_IP) || (has_services && name.starts_with(SERVICE));
    let node = config.node_name.clone();
    tasks.spawn("node labeller", reconcile(route, node, is_ours, node_state.clone(), services, clean));
    Some(clean_rx)
}

/// Reconciles the labels until the process exits. `clean` is true while there are none.
async fn reconcile(
    mut route: Route,
    node: String,
    is_ours: impl Fn(&str) -> bool,
    NodeState { mut served, mut vips, .. }: NodeState,
    mut services: watch::Receiver<Arc<DesiredServices>>,
    clean: watch::Sender<bool>,
) -> Result<(), Error> {
    let mut timer = Timer::new()?;
    let mut logged = LogThrottle::default();
    let mut written = None;
    let mut too_long = BTreeSet::new();
    loop {
        let asked = services.borrow_and_update().clone();
        warn_of_long_names(&asked.verdicts, &mut too_long);
        let bound = served.borrow_and_update().bound.clone();
        let control_plane = vips.borrow_and_update().clone();
        let wanted = wanted(&bound, &control_plane, &asked.verdicts);

        let current = match written.take() {
            Some(written) => Ok(written),
            // An earlier process may have left some.
            None => read(&mut route, &node, &is_ours).await,
        };
        let outcome = match current {
            Ok(current) => write(&mut route, &node, &current, &wanted).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &outcome
            && logged.should_log(now(), &error.to_string())
        {
            tracing::warn!(node, reason = %error, event = "node_label_failed", "failed to update the Node labels; retrying");
        }
        publish::set(&clean, outcome.is_ok() && wanted.is_empty());
        let next_attempt = now() + if outcome.is_ok() { RESYNC_INTERVAL } else { RETRY_INTERVAL };
        written = outcome.ok().map(|()| wanted);
        tokio::select! {
            Ok(()) = served.changed() => {}
            Ok(()) = vips.changed() => {}
            Ok(()) = services.changed() => {}
            // The labels may have been removed, or the Node recreated.
            () = timer.until(Some(next_attempt)) => written = None,
        }
    }
}

/// The labels for the bound addresses, omitting invalid ones.
fn wanted(bound: &BTreeSet<Vip>, vips: &[IpAddr], services: &[ServiceVerdict]) -> Labels {
    let is_bound = |address: &&IpAddr| bound.contains(&Vip::new(**address));
    let service_labels = services
        .iter()
        .filter_map(|verdict| Some((label(&verdict.name)?, value(verdict.served.iter().filter(is_bound)))));
    let all = service_labels.chain([(HAS_IP.to_owned(), value(vips.iter().filter(is_bound)))]);
    all.filter(|(_, value)| !value.is_empty()).collect()
}

/// Warns once for each Service whose label name is too long.
fn warn_of_long_names(services: &[ServiceVerdict], logged: &mut BTreeSet<ObjectName>) {
    let names = services.iter().map(|verdict| &verdict.name).filter(|name| label(name).is_none());
    for name in names.filter(|name| logged.insert((*name).clone())) {
        tracing::warn!(service = %name, event = "node_label_too_long", "cannot label the Node for this Service: NAME.NAMESPACE exceeds {MAX_LENGTH} characters");
    }
}

/// The name of a Service's label; `None`: it would be too long.
fn label(service: &ObjectName) -> Option<String> {
    let (namespace, name) = service.parts();
    let name = format!("{name}.{namespace}");
    (name.len() <= MAX_LENGTH).then(|| format!("{SERVICE}{name}"))
}

/// Joins as many addresses as fit in a label value. Colons are not allowed, so IPv6 uses 32 hex digits.
fn value<'a>(addresses: impl Iterator<Item = &'a IpAddr>) -> String {
    let mut value = String::new();
    for address in addresses {
        let text = match address {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
        };
        if value.is_empty() {
            value = text;
        } else if value.len() + 1 + text.len() <= MAX_LENGTH {
            value = format!("{value}_{text}");
        }
    }
    value
}

/// Patches the labels from `current` to `wanted`.
async fn write(route: &mut Route, node: &str, current: &Labels, wanted: &Labels) -> Result<(), CallError> {
    let removed = current.keys().filter(|name| !wanted.contains_key(*name)).map(|name| (name, None));
    let new = wanted.iter().filter(|(name, value)| current.get(*name) != Some(value));
    let changes: BTreeMap<&String, Option<&String>> =
        removed.chain(new.map(|(name, value)| (name, Some(value)))).collect();
    if changes.is_empty() {
        return Ok(());
    }
    let patch = json!({"metadata": {"labels": changes}});
    let patched =
        route.call(REQUEST_TIMEOUT, |client| {
            let node = node.to_owned();
            let patch = patch.clone();
            async move {
                Api::<Node>::all(client).patch_metadata(&node, &PatchParams::default(), &Patch::Merge(patch)).await
            }
        });
    patched.await.map(drop)
}

/// Reads the labels that this process manages.
async fn read(route: &mut Route, node: &str, is_ours: impl Fn(&str) -> bool) -> Result<Labels, CallError> {
    let found = route.call(REQUEST_TIMEOUT, |client| {
        let node = node.to_owned();
        async move { Api::<Node>::all(client).get_metadata(&node).await }
    });
    let labels = found.await?.metadata.labels.unwrap_or_default();
    Ok(labels.into_iter().filter(|(name, _)| is_ours(name)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::vip::{Interface, Nodes};

    fn service(name: &str, why_not: Option<&str>) -> ServiceVerdict {
        ServiceVerdict {
            name: ObjectName::new("default", name),
            wanted: Arc::default(),
            addresses: vec![[10, 0, 0, 9].into()],
            interface: Interface::None,
            nodes: Nodes::All,
            served: if why_not.is_none() { vec![[10, 0, 0, 9].into()] } else { Vec::new() },
            why_not: why_not.map(str::to_owned),
            is_general: false,
            awaits_cleanup: false,
            refusals: Vec::new(),
            is_status_wrong: false,
            is_here: true,
            needs_address: false,
        }
    }

    #[test]
    fn a_service_has_a_label_where_it_is_served_and_its_name_is_short_enough() {
        // With ".default" it has 64 characters.
        let long = "x".repeat(56);
        let services =
            [service("web", None), service("elsewhere", Some("it has no ready endpoint")), service(&long, None)];
        let labels = |bound: BTreeSet<Vip>| wanted(&bound, &[], &services);
        let expected = [("service-provided.kube-vip.io/web.default".to_owned(), "10.0.0.9".to_owned())];
        assert_eq!(labels([Vip::new([10, 0, 0, 9].into())].into()), Labels::from(expected));
        assert_eq!(labels(BTreeSet::new()), Labels::new());
    }

    #[test]
    fn a_label_has_as_many_addresses_as_are_legal() {
        let labels = |vips: &[&str], bound: &[&str]| -> Vec<(String, String)> {
            let parsed = |texts: &[&str]| -> Vec<IpAddr> { texts.iter().map(|text| text.parse().unwrap()).collect() };
            wanted(&parsed(bound).into_iter().map(Vip::new).collect(), &parsed(vips), &[]).into_iter().collect()
        };
        let one = |value: &str| vec![("kube-vip.io/has-ip".to_owned(), value.to_owned())];
        assert_eq!(labels(&["10.0.0.1"], &[]), []);
        assert_eq!(labels(&["10.0.0.1", "10.0.0.2"], &["10.0.0.2"]), one("10.0.0.2"));
        let v4 = "10.0.0.1";
        let v6 = "fd00::1";
        let more = "fd00::2";
        let all = "10.0.0.1_fd000000000000000000000000000001";
        assert_eq!(labels(&[v4, v6], &[v4, v6]), one(all));
        // The third does not fit.
        assert_eq!(labels(&[v4, v6, more], &[v4, v6, more]), one(all));
    }
}
