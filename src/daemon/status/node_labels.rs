//! `--enableNodeLabeling`: labels the local Node with the VIPs that it holds, in kube-vip's format.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;

use vipcast_base::call::CallError;
use vipcast_base::keyed::{Change, Map, Set};
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::LogThrottle;
use vipcast_base::vip::{ObjectName, Vip};
use vipcast_controller::{DesiredServices, ServiceVerdict};
use vipcast_integrations::kube::context::Kubernetes;
use vipcast_integrations::kube::{Route, Vips};
use vipcast_runtime::clock::{Timer, now};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::{Error, Tasks};
use vipcast_settings::Config;

/// Timeout of one API request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between reads of the labels.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);

/// The label for control-plane VIPs.
const HAS_IP: &str = "kube-vip.io/has-ip";
/// The label prefix for Services.
const SERVICE_PREFIX: &str = "service-provided.kube-vip.io/";
/// The longest value of a label, and the longest name after its prefix.
const MAX_LENGTH: usize = 63;

/// What the labels are derived from.
pub(crate) struct Subscriptions {
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    /// The VIPs of the control plane.
    pub(crate) vips: Vips,
    pub(crate) services: publish::Receiver<DesiredServices>,
}

/// The kinds of label that this process manages. Another vipcast process on this node may manage the other kind.
#[derive(Clone, Copy)]
struct ManagedLabels {
    control_plane: bool,
    services: bool,
}

impl ManagedLabels {
    fn contains(self, name: &str) -> bool {
        (self.control_plane && name == HAS_IP) || (self.services && name.starts_with(SERVICE_PREFIX))
    }
}

/// Starts labelling if it is enabled. The receiver reports whether all labels have been removed.
pub(crate) fn watch(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    subscriptions: Subscriptions,
) -> Option<publish::Receiver<bool>> {
    if !config.labels_node {
        return None;
    }
    let route = kubernetes?.api.background_route("labels");
    let (all_removed, all_removed_rx) = publish::channel(true);

    let managed = ManagedLabels { control_plane: !config.vips.is_empty(), services: config.services.is_some() };
    let node = config.node_name.clone();
    tasks.spawn("node labeller", reconcile(route, node, managed, subscriptions, all_removed));
    Some(all_removed_rx)
}

/// Reconciles the labels until the process exits. `all_removed` is true while there are none.
async fn reconcile(
    mut route: Route,
    node: String,
    managed: ManagedLabels,
    Subscriptions { mut announcer, mut vips, mut services }: Subscriptions,
    all_removed: publish::Sender<bool>,
) -> Result<(), Error> {
    let mut timer = Timer::new()?;
    let mut log_throttle = LogThrottle::default();
    let mut desired = DesiredLabels::default();
    // The labels that the Node has. `None` until they have been read, and after a failure.
    let mut cached_labels = None;
    let mut next_read = now();
    loop {
        desired.update(&announcer.get_and_update().bound, vips.get_and_update(), &services.get_and_update().verdicts);
        let desired_labels = desired.labels().clone();

        let current = match cached_labels.take() {
            Some(labels) => Ok(labels),
            None => {
                next_read = now() + RESYNC_INTERVAL;
                read_labels(&mut route, &node, managed).await
            }
        };
        let outcome = match current {
            Ok(current) => patch_labels(&mut route, &node, &current, &desired_labels).await,
            Err(error) => Err(error),
        };

        all_removed.set(outcome.is_ok() && desired_labels.is_empty());
        match outcome {
            Ok(()) => cached_labels = Some(desired_labels),
            Err(error) => {
                next_read = route.back_off();
                let should_log = log_throttle.should_log(now(), &error.to_string());
                if should_log {
                    tracing::warn!(
                        node,
                        reason = %error,
                        event = "node_label_failed",
                        "failed to update the Node labels; retrying"
                    );
                }
            }
        }

        tokio::select! {
            Ok(()) = announcer.changed() => {}
            Ok(()) = vips.changed() => {}
            Ok(()) = services.changed() => {}
            // The labels may have been removed, or the Node recreated.
            () = timer.until(Some(next_read)) => cached_labels = None,
        }
    }
}

/// Patches the labels from `current` to `desired_labels`.
async fn patch_labels(
    route: &mut Route,
    node: &str,
    current: &Labels,
    desired_labels: &Labels,
) -> Result<(), CallError> {
    // In a merge patch, null removes a label.
    let changes: BTreeMap<&String, Option<&String>> =
        desired_labels.changes_since(current).map(|change| (change.key, change.new)).collect();
    if changes.is_empty() {
        return Ok(());
    }

    let patch = json!({"metadata": {"labels": changes}});
    let response = route.call(REQUEST_TIMEOUT, |client| {
        let node = node.to_owned();
        let patch = patch.clone();
        async move {
            let nodes = Api::<Node>::all(client);
            nodes.patch_metadata(&node, &PatchParams::default(), &Patch::Merge(patch)).await
        }
    });
    response.await?;
    Ok(())
}

/// Reads the labels that this process manages.
async fn read_labels(route: &mut Route, node: &str, managed: ManagedLabels) -> Result<Labels, CallError> {
    let response = route.call(REQUEST_TIMEOUT, |client| {
        let node = node.to_owned();
        async move { Api::<Node>::all(client).get_metadata(&node).await }
    });
    let labels = response.await?.metadata.labels.unwrap_or_default();
    Ok(labels.into_iter().filter(|(name, _)| managed.contains(name)).collect())
}

type Labels = Map<String, String>;
type Verdicts = Map<ObjectName, Arc<ServiceVerdict>>;

/// The labels that the Node should have, and the inputs that they were derived from.
#[derive(Debug, Default)]
struct DesiredLabels {
    labels: Labels,
    /// The bound addresses at the last update.
    bound: Set<Vip>,
    /// The controller's decision about each Service at the last update, including the addresses that this node may
    /// serve.
    verdicts: Verdicts,
    /// The VIPs of the control plane, in the configured order.
    vips: Arc<Vec<IpAddr>>,
    /// The same addresses as `vips`, for lookups.
    vip_set: BTreeSet<IpAddr>,
    /// The Services that this node may serve at each address.
    services_by_address: Map<IpAddr, BTreeSet<ObjectName>>,
}

impl DesiredLabels {
    const fn labels(&self) -> &Labels {
        &self.labels
    }

    /// Applies the current inputs, and returns the number of labels that it evaluated.
    fn update(&mut self, bound: &Set<Vip>, vips: Arc<Vec<IpAddr>>, verdicts: &Verdicts) -> usize {
        let mut is_control_plane_dirty = !Arc::ptr_eq(&vips, &self.vips);
        if is_control_plane_dirty {
            self.vip_set = vips.iter().copied().collect();
            self.vips = vips;
        }

        let mut affected_services = self.update_services(verdicts);
        for vip in bound.changed_keys(&self.bound) {
            let address = vip.address();
            if self.vip_set.contains(&address) {
                is_control_plane_dirty = true;
            }
            if let Some(services) = self.services_by_address.get(&address) {
                affected_services.extend(services.iter().cloned());
            }
        }
        self.bound = bound.clone();

        if is_control_plane_dirty {
            let value = self.bound_value(&self.vips);
            self.labels.put(HAS_IP.to_owned(), value);
        }
        for service in &affected_services {
            let Some(name) = label_name(service) else { continue };
            let value = verdicts.get(service).and_then(|verdict| self.bound_value(&verdict.served));
            self.labels.put(name, value);
        }
        affected_services.len() + usize::from(is_control_plane_dirty)
    }

    /// Indexes the Services that have changed, and returns their names.
    fn update_services(&mut self, verdicts: &Verdicts) -> BTreeSet<ObjectName> {
        let earlier = std::mem::replace(&mut self.verdicts, verdicts.clone());
        let mut changed = BTreeSet::new();
        for Change { key: service, old, new } in verdicts.changes_since(&earlier) {
            // Warn only when the Service first appears.
            if old.is_none() && label_name(service).is_none() {
                tracing::warn!(
                    %service,
                    event = "node_label_too_long",
                    "cannot label the Node for this Service: NAME.NAMESPACE exceeds {MAX_LENGTH} characters"
                );
            }
            for address in old.iter().flat_map(|verdict| &verdict.served) {
                self.unindex_service(*address, service);
            }
            for address in new.iter().flat_map(|verdict| &verdict.served) {
                self.services_by_address.entry(*address).or_default().insert(service.clone());
            }
            changed.insert(service.clone());
        }
        changed
    }

    fn unindex_service(&mut self, address: IpAddr, service: &ObjectName) {
        let Some(services) = self.services_by_address.get_mut(&address) else { return };
        services.remove(service);
        if services.is_empty() {
            self.services_by_address.remove(&address);
        }
    }

    /// The label value for those of `addresses` that are bound. `None` if none is.
    fn bound_value(&self, addresses: &[IpAddr]) -> Option<String> {
        let bound = addresses.iter().filter(|address| self.bound.contains(&Vip::new(**address)));
        let value = label_value(bound);
        if value.is_empty() { None } else { Some(value) }
    }
}

/// The name of a Service's label, or `None` if it would be too long.
fn label_name(service: &ObjectName) -> Option<String> {
    let (namespace, name) = service.parts();
    let name = format!("{name}.{namespace}");
    if name.len() > MAX_LENGTH {
        return None;
    }
    Some(format!("{SERVICE_PREFIX}{name}"))
}

/// Joins as many addresses as fit in a label value. Colons are not allowed, so IPv6 uses 32 hex digits.
fn label_value<'a>(addresses: impl Iterator<Item = &'a IpAddr>) -> String {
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

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::daemon::testing::{ApiRequest, api_server};
    use vipcast_base::vip::{Interface, Nodes};
    use vipcast_host::namespace::expect;
    use vipcast_integrations::kube::Endpoints;

    /// The labels of an instance that sees all inputs at once.
    fn fresh_labels(bound: &Set<Vip>, vips: &[IpAddr], verdicts: &Verdicts) -> Labels {
        let mut desired = DesiredLabels::default();
        desired.update(bound, Arc::new(vips.to_vec()), verdicts);
        desired.labels
    }

    fn address(number: u16) -> IpAddr {
        std::net::Ipv4Addr::from_bits(0x0a00_0000 + u32::from(number)).into()
    }

    fn add_service(verdicts: &mut Verdicts, number: u16, served: Vec<IpAddr>) {
        let verdict = ServiceVerdict { served, ..service(&number.to_string(), None) };
        verdicts.insert(verdict.name.clone(), Arc::new(verdict));
    }

    #[test]
    fn incremental_labels_equal_fresh_ones() {
        /// Few Services and addresses, so that they often overlap.
        const POOL_SIZE: u16 = 8;

        let mut random = StdRng::seed_from_u64(1);
        let mut desired = DesiredLabels::default();
        let mut bound = Set::new();
        let mut vips = Arc::new(Vec::new());
        let mut verdicts = Map::new();
        for step in 0..2000 {
            let number = random.random_range(0..POOL_SIZE);
            let addresses =
                (0..random.random_range(0..3)).map(|_| address(random.random_range(0..POOL_SIZE))).collect();
            // Replace the control-plane VIPs, delete or change a Service, or bind or unbind an address.
            match random.random_range(0..6) {
                0 => vips = Arc::new(addresses),
                1 => drop(verdicts.remove(&ObjectName::new("default", &number.to_string()))),
                2 | 3 => add_service(&mut verdicts, number, addresses),
                _ => {
                    bound.put(Vip::new(address(number)), random.random());
                }
            }
            // A receiver of a channel may miss values, so some updates cover several changes.
            if random.random() {
                desired.update(&bound, vips.clone(), &verdicts);
                assert_eq!(desired.labels, fresh_labels(&bound, &vips, &verdicts), "step {step}");
            }
        }
    }

    #[test]
    fn one_change_among_thousands_evaluates_one_label() {
        let vips = Arc::new(vec![address(9000)]);
        let mut verdicts = Map::new();
        for number in 0..3000 {
            add_service(&mut verdicts, number, vec![address(number)]);
        }
        let mut bound: Set<Vip> = (0..3000).map(|number| Vip::new(address(number))).collect();
        let mut desired = DesiredLabels::default();
        // The first update evaluates every Service and the label of the control plane.
        assert_eq!(desired.update(&bound, vips.clone(), &verdicts), 3001);
        assert_eq!(desired.update(&bound, vips.clone(), &verdicts), 0);
        bound.remove(&Vip::new(address(7)));
        assert_eq!(desired.update(&bound, vips.clone(), &verdicts), 1);
        add_service(&mut verdicts, 3000, vec![address(1)]);
        assert_eq!(desired.update(&bound, vips, &verdicts), 1);
    }

    fn service(name: &str, unserved_reason: Option<&str>) -> ServiceVerdict {
        ServiceVerdict {
            pool_request: None,
            evidence: vipcast_controller::request::evidence::Evidence::default(),
            name: ObjectName::new("default", name),
            request: Arc::default(),
            addresses: vec![[10, 0, 0, 9].into()],
            interface: Interface::None,
            nodes: Nodes::All,
            served: if unserved_reason.is_none() { vec![[10, 0, 0, 9].into()] } else { Vec::new() },
            unserved_reason: unserved_reason
                .map(|text| vipcast_controller::reconcile::UnservedReason::NodeLocal(text.to_owned())),
            awaits_cleanup: false,
            refusals: Vec::new(),
            is_status_wrong: false,
            is_served_here: true,
            has_local_endpoint: false,
            needs_address: false,
        }
    }

    #[test]
    fn a_service_has_a_label_where_it_is_served_and_its_name_is_short_enough() {
        // With ".default" it has 64 characters.
        let long = "x".repeat(56);
        let services =
            [service("web", None), service("elsewhere", Some("it has no ready endpoint")), service(&long, None)];
        let services: Verdicts =
            services.into_iter().map(|verdict| (verdict.name.clone(), Arc::new(verdict))).collect();
        let labels = |bound: Set<Vip>| fresh_labels(&bound, &[], &services);
        let expected = [("service-provided.kube-vip.io/web.default".to_owned(), "10.0.0.9".to_owned())];
        assert_eq!(labels([Vip::new([10, 0, 0, 9].into())].into()), Labels::from(expected));
        assert_eq!(labels(Set::new()), Labels::new());
    }

    #[test]
    fn a_label_has_as_many_addresses_as_are_legal() {
        let labels = |vips: &[&str], bound: &[&str]| -> Vec<(String, String)> {
            let parsed = |texts: &[&str]| -> Vec<IpAddr> { texts.iter().map(|text| text.parse().unwrap()).collect() };
            fresh_labels(&parsed(bound).into_iter().map(Vip::new).collect(), &parsed(vips), &Map::new())
                .into_iter()
                .collect()
        };
        let has_ip = |value: &str| vec![("kube-vip.io/has-ip".to_owned(), value.to_owned())];
        assert_eq!(labels(&["10.0.0.1"], &[]), []);
        assert_eq!(labels(&["10.0.0.1", "10.0.0.2"], &["10.0.0.2"]), has_ip("10.0.0.2"));
        let v4 = "10.0.0.1";
        let v6 = "fd00::1";
        let second_v6 = "fd00::2";
        let both = "10.0.0.1_fd000000000000000000000000000001";
        assert_eq!(labels(&[v4, v6], &[v4, v6]), has_ip(both));
        // The third does not fit.
        assert_eq!(labels(&[v4, v6, second_v6], &[v4, v6, second_v6]), has_ip(both));
    }

    /// Starts a labeller for the control plane. The Node has the labels of an earlier process and of other programs.
    fn start_labeller(
        tasks: &mut Tasks,
        announcer: &publish::Sender<AnnouncerState>,
    ) -> (publish::Receiver<bool>, publish::Receiver<Vec<ApiRequest>>) {
        let labels = json!({HAS_IP: "10.0.0.9", "team": "net", "service-provided.kube-vip.io/web.a": "10.0.0.8"});
        let (endpoint, requests) = api_server(move |_| (200, json!({"metadata": {"labels": labels}})));
        let (notices, _) = tokio::sync::mpsc::channel(1);
        let kubernetes = Kubernetes { api: Endpoints::fixed(vec![endpoint]), notices };
        let subscriptions = || Subscriptions {
            announcer: announcer.subscribe(),
            vips: publish::constant(vec![address(1)]),
            services: publish::constant(DesiredServices::default()),
        };
        let config = vipcast_settings::testing::config(&[], &[]);
        assert!(watch(tasks, &config, Some(&kubernetes), subscriptions()).is_none());
        let config = Config { labels_node: true, ..config };
        (watch(tasks, &config, Some(&kubernetes), subscriptions()).unwrap(), requests)
    }

    #[tokio::test]
    async fn only_the_labels_of_this_process_are_patched_and_removed() {
        let bound = [Vip::new(address(1))].into();
        let announcer = publish::Sender::new(AnnouncerState { bound, ..AnnouncerState::default() });
        let mut tasks = Tasks::default();
        let (mut all_removed, requests) = start_labeller(&mut tasks, &announcer);
        expect("the label", all_removed.wait_for(|is_removed| !is_removed)).await.unwrap();
        announcer.send(AnnouncerState::default());
        expect("the removal", all_removed.wait_for(|is_removed| *is_removed)).await.unwrap();

        let requests = requests.get();
        let patches = requests.iter().filter(|request| request.line.starts_with("PATCH /api/v1/nodes/node-1"));
        let expected = [json!("10.0.0.1"), json!(null)].map(|value| json!({"metadata": {"labels": {HAS_IP: value}}}));
        assert_eq!(Vec::from_iter(patches.map(|request| request.body.clone())), expected);
    }

    #[test]
    fn a_process_for_services_leaves_the_label_of_the_control_plane() {
        let managed = ManagedLabels { control_plane: false, services: true };
        let names = [HAS_IP, "service-provided.kube-vip.io/web.a", "team"];
        assert_eq!(names.map(|name| managed.contains(name)), [false, true, false]);
    }
}
