//! The Pod and DaemonSet objects, named as in kube-vip.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec};
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};

use super::image::Image;
use super::options::Options;

/// The name of kube-vip's DaemonSet, so that applying the manifest replaces it.
const DAEMON_SET: &str = "kube-vip-ds";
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
    let selector_labels = BTreeMap::from([(SELECTOR_LABEL.to_owned(), DAEMON_SET.to_owned())]);
    let mut labels = selector_labels.clone();
    labels.insert("app.kubernetes.io/version".to_owned(), version_label(&options.image));
    let metadata = ObjectMeta {
        name: Some(DAEMON_SET.to_owned()),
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
