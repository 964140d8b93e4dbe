//! The Pod and DaemonSet objects, and the names of all objects.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec};
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};

use super::image::Image;
use super::options::Options;

/// The names of a DaemonSet and its objects. A Role's binding has the name of the Role.
pub(super) struct Names {
    pub(crate) daemon_set: &'static str,
    /// The ConfigMap with the configuration file.
    pub(crate) configuration: &'static str,
    /// The service account, and its Roles with `--role`.
    pub(crate) account: &'static str,
    pub(crate) cluster_role: &'static str,
    pub(crate) cluster_binding: &'static str,
    /// The Role in MetalLB's namespace.
    pub(crate) metallb_role: &'static str,
    /// The Role in each namespace with Leases, and the FlowSchema.
    pub(crate) lease_access: &'static str,
}

impl Names {
    /// Applying objects with these names replaces an installation of kube-vip.
    pub(crate) const KUBE_VIP: Self = Self {
        daemon_set: "kube-vip-ds",
        configuration: "vipcast",
        account: "kube-vip",
        cluster_role: "system:kube-vip-role",
        cluster_binding: "system:kube-vip-binding",
        metallb_role: "kube-vip-metallb",
        lease_access: "kube-vip-leases",
    };
    /// Those of `manifest services`, and of the chart with `servicesOnly`.
    pub(crate) const SERVICES: Self = Self {
        daemon_set: "vipcast-services",
        configuration: "vipcast-services",
        account: "vipcast-services",
        cluster_role: "vipcast-services",
        cluster_binding: "vipcast-services",
        metallb_role: "vipcast-services-metallb",
        lease_access: "vipcast-services-leases",
    };
}

/// The DaemonSet's selector label, which is immutable.
const SELECTOR_LABEL: &str = "app.kubernetes.io/name";

/// Builds the Pod.
pub(super) fn pod(options: &Options<'_>, spec: PodSpec) -> Pod {
    let metadata = ObjectMeta {
        name: Some("kube-vip".to_owned()),
        namespace: Some(options.namespace().to_owned()),
        ..ObjectMeta::default()
    };
    Pod { metadata, spec: Some(spec), status: None }
}

/// Builds the DaemonSet.
pub(super) fn daemon_set(options: &Options<'_>, spec: PodSpec) -> DaemonSet {
    let name = options.names().daemon_set;
    let selector_labels = BTreeMap::from([(SELECTOR_LABEL.to_owned(), name.to_owned())]);
    let mut labels = selector_labels.clone();
    labels.insert("app.kubernetes.io/version".to_owned(), version_label(&options.image));
    let metadata = ObjectMeta {
        name: Some(name.to_owned()),
        namespace: Some(options.namespace().to_owned()),
        labels: Some(labels.clone()),
        ..ObjectMeta::default()
    };
    let template = PodTemplateSpec {
        metadata: Some(ObjectMeta { labels: Some(labels), ..ObjectMeta::default() }),
        spec: Some(spec),
    };
    let selector = LabelSelector { match_labels: Some(selector_labels), ..LabelSelector::default() };
    DaemonSet { metadata, spec: Some(DaemonSetSpec { selector, template, ..DaemonSetSpec::default() }), status: None }
}

/// The image tag if it is a valid label value, otherwise the program's version.
fn version_label(image: &Image) -> String {
    match image.tag() {
        Some(tag) if is_label_value(tag) => tag.to_owned(),
        Some(_) | None => env!("CARGO_PKG_VERSION").to_owned(),
    }
}

/// Whether Kubernetes accepts an image tag as a label value, which must be alphanumeric at both ends.
fn is_label_value(tag: &str) -> bool {
    const MAX_LENGTH: usize = 63;
    tag.len() <= MAX_LENGTH && !tag.starts_with('_') && tag.ends_with(|c: char| c.is_ascii_alphanumeric())
}
