//! The Pod and DaemonSet objects, named as in kube-vip.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec};
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};

use super::options::Options;

/// The name of kube-vip's DaemonSet, so that applying the manifest replaces it.
const DAEMON_SET: &str = "kube-vip-ds";
/// The DaemonSet's selector label, which is immutable.
const SELECTED: &str = "app.kubernetes.io/name";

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
    let name = BTreeMap::from([(SELECTED.to_owned(), DAEMON_SET.to_owned())]);
    let mut labels = name.clone();
    labels.insert("app.kubernetes.io/version".to_owned(), version(&options.image));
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
    let selector = LabelSelector { match_labels: Some(name), ..LabelSelector::default() };
    DaemonSet { metadata, spec: Some(DaemonSetSpec { selector, template, ..DaemonSetSpec::default() }), status: None }
}

/// The image tag if it is a valid label value, otherwise the program's version.
fn version(image: &str) -> String {
    let name = image.rsplit('/').next().unwrap_or_default().split('@').next().unwrap_or_default();
    let tag = name.split_once(':').map(|(_, tag)| tag).filter(|tag| tag.len() <= 63 && !tag.is_empty());
    let fits = |tag: &&str| tag.ends_with(|c: char| c.is_ascii_alphanumeric()) && !tag.starts_with('_');
    tag.filter(fits).unwrap_or(env!("CARGO_PKG_VERSION")).to_owned()
}
