//! Compares where vipcast would announce each Service with where it is announced now. Performs no I/O.
//!
//! MetalLB's status objects show the present state. Older releases write none, so it is then inferred from the
//! advertisements and the speakers' Pods.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::commands::preflight::{Check, Verdict};
use vipcast_base::annotations::INTERFACE;
use vipcast_base::inventory::Inventory;
use vipcast_base::vip::ObjectName;
use vipcast_controller::metallb::Object;
use vipcast_controller::metallb::forecast::{self, Forecast, Outcome, Protocol, Rejection, Snapshot};
use vipcast_controller::pools::node_addresses::PORTS_ANNOTATION;
use vipcast_settings::{Config, ServicesConfig, go_bool, shortened};

const MAX_NAMED_NODES: usize = 5;
const EXCLUDED: &str = "the label node.kubernetes.io/exclude-from-external-load-balancers applies";
const IGNORE_LABEL: &str = "set --servicesHonorExcludeLabel=false, which replaces MetalLB's --ignore-exclude-lb";

/// What the cluster shows of the load balancer that runs now.
#[derive(Default)]
pub(super) struct Present {
    /// The nodes that report announcing each Service. A protocol without any status object has no entry.
    reported: BTreeMap<Protocol, BTreeMap<ObjectName, BTreeSet<String>>>,
    /// MetalLB's speakers, by node.
    speakers: BTreeMap<String, Speaker>,
}

/// The flags of a speaker.
struct Speaker {
    class: Option<String>,
    ignores_exclude_label: bool,
}

impl Speaker {
    fn of(pod: &Object) -> Option<Self> {
        let containers = pod.spec.get("containers")?.as_array()?;
        let container = containers
            .iter()
            .find(|container| text(container, "name").is_some_and(|name| name.ends_with("speaker")))?;
        let lists = ["command", "args"].into_iter().filter_map(|key| container.get(key)?.as_array());
        let mut args = lists.flatten().filter_map(Value::as_str);

        let mut speaker = Self { class: None, ignores_exclude_label: false };
        while let Some(arg) = args.next() {
            // Go accepts one or two dashes.
            let flag = arg.trim_start_matches('-');
            match flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value))) {
                ("ignore-exclude-lb", value) => speaker.ignores_exclude_label = value.and_then(go_bool).unwrap_or(true),
                ("lb-class", value) => {
                    speaker.class = value.or_else(|| args.next()).filter(|name| !name.is_empty()).map(str::to_owned);
                }
                _ => {}
            }
        }
        Some(speaker)
    }
}

fn text<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object.get(key)?.as_str()
}

impl Present {
    pub(super) fn add_statuses(&mut self, protocol: Protocol, objects: &[Object]) {
        for Object { status, .. } in objects {
            let fields = ["serviceNamespace", "serviceName", "node"].map(|key| text(status, key));
            let [Some(namespace), Some(name), Some(node)] = fields else { continue };
            if protocol == Protocol::L2 || status.pointer("/peers/0").is_some() {
                let services = self.reported.entry(protocol).or_default();
                services.entry(ObjectName::new(namespace, name)).or_default().insert(node.to_owned());
            }
        }
    }

    pub(super) fn add_pods(&mut self, pods: &[Object]) {
        for pod in pods {
            if let (Some(node), Some(speaker)) = (text(&pod.spec, "nodeName"), Speaker::of(pod)) {
                self.speakers.insert(node.to_owned(), speaker);
            }
        }
    }

    pub(super) fn has_speakers(&self) -> bool {
        !self.speakers.is_empty()
    }

    pub(super) fn has_speaker(&self, node: &str) -> bool {
        self.speakers.contains_key(node)
    }

    /// Whether a node reports announcing any Service.
    pub(super) fn announces_from(&self, node: &str) -> bool {
        self.reported.values().flat_map(BTreeMap::values).any(|nodes| nodes.contains(node))
    }

    fn reported_nodes(&self, protocol: Protocol, forecast: &Forecast) -> Option<&BTreeSet<String>> {
        self.reported.get(&protocol)?.get(&forecast.service)
    }

    /// Whether the address belongs to this MetalLB, and not to another load balancer.
    fn serves(&self, forecast: &Forecast) -> bool {
        let is_reported = self.reported.values().any(|services| services.contains_key(&forecast.service));
        let has_class = self.speakers.values().any(|speaker| speaker.class == forecast.class);
        is_reported || has_class || (forecast.is_in_pool && forecast.is_allocated)
    }

    /// Whether a speaker would announce from a node that the advertisements select.
    fn would_use(&self, node: &str, outcome: &Outcome) -> bool {
        self.speakers.get(node).is_some_and(|speaker| speaker.ignores_exclude_label || *outcome != Outcome::Excluded)
    }
}

/// A check for each difference, and a summary if no Service would lose anything.
pub(super) fn compare(config: &Config, settings: &ServicesConfig, snapshot: Snapshot, present: &Present) -> Vec<Check> {
    let inventory = forecast::inventory(&snapshot.nodes);
    let forecasts = forecast::predict(config, settings, snapshot);
    let comparison = Comparison { present, inventory: &inventory };

    let mut checks = comparison.check_speakers(config, &forecasts);
    for forecast in &forecasts {
        match &forecast.rejection {
            Some(rejection) => checks.extend(comparison.check_rejection(forecast, rejection)),
            None => checks.extend(comparison.check_address(forecast)),
        }
    }
    if checks.iter().all(|check| check.verdict != Verdict::Error) {
        let kept = forecasts.iter().filter(|forecast| forecast.rejection.is_none()).count();
        let announced = forecasts.iter().filter(|forecast| announcing_nodes(forecast).next().is_some()).count();
        let finding = format!("with vipcast on every node, {kept} addresses are kept and {announced} announced");
        checks.push(Check::pass("Services", finding));
    }
    checks
}

struct Comparison<'a> {
    present: &'a Present,
    inventory: &'a Inventory,
}

impl Comparison<'_> {
    /// Warns if the two programs would use different nodes. That also affects Services that have no endpoint now.
    fn check_speakers(&self, config: &Config, forecasts: &[Forecast]) -> Vec<Check> {
        let speakers = &self.present.speakers;
        let mut checks = Vec::new();
        let labelled = self.inventory.iter().filter(|(_, node)| forecast::is_excluded(config, &node.labels));
        let mut dropped: BTreeSet<&String> = labelled.map(|(name, _)| name).collect();
        dropped.retain(|name| self.present.would_use(name, &Outcome::Excluded));
        if !dropped.is_empty() {
            let finding = format!("{} would announce nothing: {EXCLUDED}", node_list(&dropped));
            checks.push(Check::warning("speakers", finding).remedy(IGNORE_LABEL));
        }

        let mut added: BTreeSet<&String> = forecasts.iter().flat_map(announcing_nodes).collect();
        added.retain(|name| !speakers.contains_key(*name));
        if !speakers.is_empty() && !added.is_empty() {
            let finding = format!("vipcast would also announce from {}, where no speaker runs", node_list(&added));
            let remedy = "if clients cannot reach these nodes, leave them out with the advertisements' nodeSelectors";
            checks.push(Check::warning("speakers", finding).remedy(remedy));
        }
        checks
    }

    fn check_rejection(&self, forecast: &Forecast, rejection: &Rejection) -> Option<Check> {
        let (cause, remedy) = match (rejection, &forecast.class) {
            (Rejection::Refused(reasons), _) if forecast.is_on_node && forecast.is_in_pool => {
                let causes: Vec<&str> = reasons.iter().map(|reason| reason.cause.as_str()).collect();
                let remedy = format!(
                    "list the Service's ports in the annotation {PORTS_ANNOTATION} of its IPAddressPool, or give it \
                     another address first"
                );
                (causes.join("; "), remedy)
            }
            (Rejection::Refused(reasons), _) => {
                let lines: Vec<String> = reasons.iter().map(ToString::to_string).collect();
                (lines.join("; "), "give the Service another address first".to_owned())
            }
            _ if !self.present.serves(forecast) => return None,
            (Rejection::OtherNamespace, _) => {
                ("its namespace is not watched".to_owned(), "remove --svc_namespace".to_owned())
            }
            (Rejection::OtherClass, Some(class)) => (
                format!("its loadBalancerClass is {}", shortened(class)),
                format!("set --lbClassName {class}, which replaces MetalLB's --lb-class"),
            ),
            (Rejection::OtherClass, None) => (
                "it has no loadBalancerClass".to_owned(),
                "remove --lbClassOnly; remove --lbClassName too, or add --lbClassNameLegacyHandling=true".to_owned(),
            ),
        };
        Some(
            Check::fail(subject(forecast), format!("{} would not be served: {cause}", forecast.address)).remedy(remedy),
        )
    }

    fn check_address(&self, forecast: &Forecast) -> Vec<Check> {
        let address = forecast.address;
        let mut checks = Vec::new();
        if !forecast.is_in_pool {
            let remedy = "add the address to a pool";
            if announcing_nodes(forecast).next().is_none() {
                let finding = format!("{address} is in no pool, and no node would announce it");
                return vec![Check::fail(subject(forecast), finding).remedy(remedy)];
            }
            let finding =
                format!("{address} is in no pool; MetalLB's controller would replace it, and vipcast does not");
            checks.push(Check::warning(subject(forecast), finding).remedy(remedy));
        }
        if let Some(name) = &forecast.interface
            && !self.present.speakers.is_empty()
        {
            let finding = format!("{INTERFACE} {} would apply; MetalLB ignores it", shortened(name));
            checks.push(Check::warning(subject(forecast), finding).remedy("remove the annotation"));
        }
        if forecast.has_endpoints && !forecast.is_on_node {
            checks.extend(self.check_nodes(forecast, Protocol::L2));
            checks.extend(self.check_nodes(forecast, Protocol::Bgp));
        }
        checks
    }

    /// Reports the nodes that would stop announcing an address by one protocol.
    fn check_nodes(&self, forecast: &Forecast, protocol: Protocol) -> Option<Check> {
        let no_nodes = BTreeMap::new();
        let outcomes = forecast.nodes.get(&protocol).unwrap_or(&no_nodes);
        let has_node = outcomes.values().any(|outcome| *outcome == Outcome::Announces);
        let reported = self.present.reported_nodes(protocol, forecast);

        let mut lost = BTreeSet::new();
        if let Some(nodes) = reported {
            // A status object can outlive its Node.
            lost.extend(nodes.iter().filter_map(|node| self.inventory.get_key_value(node)).map(|(name, _)| name));
        } else if protocol == Protocol::Bgp {
            let used = outcomes.iter().filter(|(node, outcome)| self.present.would_use(node, outcome));
            lost.extend(used.map(|(node, _)| node));
        }
        if !has_node {
            lost.extend(outcomes.keys());
        }
        lost.retain(|node| outcomes.get(*node) != Some(&Outcome::Announces));
        let outcome = outcomes.get(*lost.first()?);

        // A release that writes ServiceBGPStatus objects does not send the other family either.
        let is_silent_now = self.present.reported.contains_key(&protocol)
            && (reported.is_none() || outcome == Some(&Outcome::OtherFamily));
        let only_moves = protocol == Protocol::L2 && has_node;
        let verdict = if is_silent_now || only_moves { Verdict::Warning } else { Verdict::Error };

        let effect = match (protocol, has_node) {
            (Protocol::L2, true) => "would move to another node",
            (Protocol::L2, false) => "would be answered by no node",
            (Protocol::Bgp, true) => "would be advertised by fewer nodes",
            (Protocol::Bgp, false) => "would be advertised by no node",
        };
        let (cause, remedy) = explain(outcome);
        lost.retain(|node| outcomes.get(*node) == outcome);
        let finding = format!("{} {effect}: on {}, {cause}", forecast.address, node_list(&lost));
        Some(Check::new(subject(forecast), verdict, finding).remedy(remedy))
    }
}

/// Why a node would not announce, and the remedy.
fn explain(outcome: Option<&Outcome>) -> (&str, &'static str) {
    match outcome {
        Some(Outcome::Excluded) => (EXCLUDED, IGNORE_LABEL),
        Some(Outcome::OtherFamily) => (
            "no BGP session carries its IP family",
            "add a BGPPeer of that family, or set dualStackAddressFamily, which MetalLB 0.14's CRDs lack",
        ),
        Some(Outcome::Withholds(reason)) => (reason, "correct the Service's kube-vip.io and vipcast.io annotations"),
        Some(Outcome::Announces) | None => (
            "no valid advertisement, BGPPeer or endpoint selects it",
            "correct the objects; a speaker keeps its last valid configuration, so it may not follow them",
        ),
    }
}

fn announcing_nodes(forecast: &Forecast) -> impl Iterator<Item = &String> {
    forecast.nodes.values().flatten().filter(|(_, outcome)| **outcome == Outcome::Announces).map(|(node, _)| node)
}

fn subject(forecast: &Forecast) -> String {
    format!("Service {}", forecast.service)
}

fn node_list(nodes: &BTreeSet<&String>) -> String {
    let named: Vec<&str> = nodes.iter().take(MAX_NAMED_NODES).map(|node| node.as_str()).collect();
    let more = if nodes.len() > named.len() { " and others" } else { "" };
    format!("{}{more}", named.join(", "))
}
