//! The pod spec: one host-network container with only the capabilities and mounts that the configuration needs.
//!
//! `--image` may also name kube-vip. Resource requests, the priority class, the grace period and the hardening of the
//! container suit vipcast, and are set only for its image.

use k8s_openapi::api::core::v1::{
    Affinity, Capabilities, Container, HostAlias, NodeAffinity, NodeSelector, NodeSelectorRequirement,
    NodeSelectorTerm, PodSpec, ResourceRequirements, SecurityContext, Toleration, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::options::Options;
use super::requirements::Requirements;
use super::secrets::Secrets;
use super::volumes::{self, ADMIN_CONF};
use super::{environment, probes};
use vipcast_base::labels::CONTROL_PLANE_LABELS;
use vipcast_settings::ConfigErrors;
use vipcast_settings::options::{KUBECONFIG, NODE_NAME};

/// The container's name is kube-vip's: `kubectl apply` merges containers by name.
const CONTAINER: &str = "kube-vip";
/// The highest built-in priority class.
const PRIORITY_CLASS: &str = "system-node-critical";
/// After a crash, `kubectl describe` shows the end of the log.
const TERMINATION_MESSAGE: &str = "FallbackToLogsOnError";
const CPU_REQUEST: &str = "50m";
const MEMORY_REQUEST: &str = "32Mi";

/// Builds the pod spec, and adds to the `notes` for the operator.
///
/// # Errors
/// If secrets cannot be extracted, or a path cannot be mounted.
pub(super) fn pod(
    options: &Options<'_>,
    requirements: &Requirements,
    notes: &mut Vec<String>,
) -> Result<PodSpec, ConfigErrors> {
    let mut secrets = Secrets::extract(options)?;
    secrets.add_operator_files(options)?;
    notes.extend(secrets.notes(options));

    let (volumes, mounts) = volumes::build(options, requirements, &secrets, notes)?.into_parts();
    let environment = environment::build(options, &secrets);
    if options.is_set_by_flag_or_variable(&NODE_NAME) {
        notes.push("note: --nodeName is omitted, because each pod uses the name of its node".to_owned());
    }

    let container = Container {
        name: CONTAINER.to_owned(),
        image: Some(options.image.reference().to_owned()),
        image_pull_policy: Some("IfNotPresent".to_owned()),
        args: Some(arguments(options, environment.arguments)),
        env: Some(environment.variables),
        liveness_probe: probes::liveness(options),
        readiness_probe: probes::readiness(options),
        resources: if options.is_vipcast() { Some(resource_requests()) } else { None },
        security_context: Some(security_context(options, requirements)),
        termination_message_policy: options.is_vipcast().then(|| TERMINATION_MESSAGE.to_owned()),
        volume_mounts: non_empty(mounts),
        ..Container::default()
    };
    Ok(pod_spec(options, requirements, container, volumes))
}

/// The container's arguments. `flags` are the options that have no variable.
fn arguments(options: &Options<'_>, flags: Vec<String>) -> Vec<String> {
    let mut arguments = vec!["manager".to_owned()];
    arguments.extend(flags);

    // A kubeconfig that a flag names is mounted at the default path. That path must be passed explicitly if a
    // configuration file could set another one.
    let file_may_override = options.is_vipcast() && options.raw.file_path().is_some();
    if file_may_override && options.is_set_by_flag_or_variable(&KUBECONFIG) {
        arguments.push(format!("--{}={ADMIN_CONF}", KUBECONFIG.flag));
    }
    arguments
}

fn pod_spec(options: &Options<'_>, requirements: &Requirements, container: Container, volumes: Vec<Volume>) -> PodSpec {
    let mut spec = PodSpec {
        containers: vec![container],
        host_network: Some(true),
        tolerations: tolerations(options),
        volumes: non_empty(volumes),
        ..PodSpec::default()
    };
    if options.request.in_cluster {
        spec.service_account_name = Some(options.names().account.to_owned());
    } else {
        spec.host_aliases = Some(vec![local_api_server()]);
    }

    if options.request.taint {
        spec.affinity = Some(control_plane_affinity());
    }
    if options.is_vipcast() {
        let grace_seconds = i64::try_from(requirements.grace_seconds).unwrap_or(i64::MAX);
        spec.priority_class_name = Some(PRIORITY_CLASS.to_owned());
        spec.termination_grace_period_seconds = Some(grace_seconds);
    }
    spec
}

/// As in kube-vip, the name in every API server certificate resolves to this node.
fn local_api_server() -> HostAlias {
    HostAlias { hostnames: Some(vec!["kubernetes".to_owned()]), ip: "127.0.0.1".to_owned() }
}

/// An empty list is omitted from the YAML.
fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    if list.is_empty() { None } else { Some(list) }
}

/// The security context, with only the required capabilities.
fn security_context(options: &Options<'_>, requirements: &Requirements) -> SecurityContext {
    if requirements.is_privileged {
        return SecurityContext { privileged: Some(true), ..SecurityContext::default() };
    }
    let add = requirements.capabilities.iter().map(|&name| name.to_owned()).collect();
    let capabilities = Capabilities { add: Some(add), drop: Some(vec!["ALL".to_owned()]) };
    let mut context = SecurityContext { capabilities: Some(capabilities), ..SecurityContext::default() };
    if options.is_vipcast() {
        context.allow_privilege_escalation = Some(false);
        context.read_only_root_filesystem = Some(true);
    }
    context
}

/// Requests without limits, because CPU throttling would cause missed deadlines.
fn resource_requests() -> ResourceRequirements {
    let cpu = ("cpu".to_owned(), Quantity(CPU_REQUEST.to_owned()));
    let memory = ("memory".to_owned(), Quantity(MEMORY_REQUEST.to_owned()));
    let requests = [cpu, memory].into();
    ResourceRequirements { requests: Some(requests), ..ResourceRequirements::default() }
}

fn tolerations(options: &Options<'_>) -> Option<Vec<Toleration>> {
    // MetalLB's speakers may have tolerated any taint, so advertisements and peers may select any node.
    // Likewise, a Service with policy `Local` may have its endpoints on any node.
    if options.request.taint || options.has_metallb() || options.is_services_bundle() {
        return Some(["NoSchedule", "NoExecute"].map(tolerate).to_vec());
    }
    None
}

/// Tolerates every taint with this effect.
fn tolerate(effect: &str) -> Toleration {
    Toleration { effect: Some(effect.to_owned()), operator: Some("Exists".to_owned()), ..Toleration::default() }
}

/// Selects the nodes that have any of the labels.
fn control_plane_affinity() -> Affinity {
    let node_selector_terms = CONTROL_PLANE_LABELS.map(has_label).to_vec();
    let nodes = NodeSelector { node_selector_terms };
    let node_affinity = Some(NodeAffinity {
        required_during_scheduling_ignored_during_execution: Some(nodes),
        ..NodeAffinity::default()
    });
    Affinity { node_affinity, ..Affinity::default() }
}

fn has_label(label: &str) -> NodeSelectorTerm {
    let requirement = NodeSelectorRequirement { key: label.to_owned(), operator: "Exists".to_owned(), values: None };
    NodeSelectorTerm { match_expressions: Some(vec![requirement]), ..NodeSelectorTerm::default() }
}
