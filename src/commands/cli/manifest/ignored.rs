//! Notes about options that the daemon would use, but that do not reach a manifest as the operator may expect.
//!
//! Honouring them would move the objects of existing installations.

use super::ManifestKind;
use super::options::Options;
use crate::commands::cli::args::Flags;
use vipcast_settings::options::{KUBECONFIG, NAMESPACE, Spec};
use vipcast_settings::{Origin, shortened};

/// The notes for a Pod or a DaemonSet.
pub(super) fn in_workload(options: &Options<'_>) -> Vec<String> {
    let mut notes = Vec::from_iter(namespace(options));
    if options.request.in_cluster && options.is_set_by_flag_or_variable(&KUBECONFIG) {
        let text = "is omitted, because the pods use their service account; to mount the file, add --inCluster=false";
        notes.push(note(options, &KUBECONFIG, text));
    }
    notes
}

/// `-n` looks like kubectl's flag, but names only the namespace of the Lease.
pub(super) fn namespace(options: &Options<'_>) -> Option<String> {
    let requested = options.raw.get(&NAMESPACE).text;
    let actual = options.namespace();
    if !options.is_set_by_flag_or_variable(&NAMESPACE) || requested == actual {
        return None;
    }

    let objects = format!("the objects stay in {actual}, not {}", shortened(requested));
    let is_workload = matches!(options.request.what, ManifestKind::Pod | ManifestKind::DaemonSet);
    let text = if is_workload && !options.request.in_cluster {
        format!("{objects}; it moves only the Leases. To move the pods too, use the Helm chart with --namespace")
    } else {
        format!("{objects}; to install elsewhere, use the Helm chart with --namespace")
    };
    Some(note(options, &NAMESPACE, &text))
}

/// The pod of `sample manifest` takes all its settings from a file.
pub(super) fn in_sample(flags: &Flags) -> Vec<String> {
    let remedy = "pass it to `sample config`, or use `manifest pod`";
    flags.iter().map(|(spec, _)| format!("note: {}: is ignored; {remedy}", Origin::Flag.name(spec))).collect()
}

fn note(options: &Options<'_>, spec: &'static Spec, text: &str) -> String {
    format!("note: {}: {text}", options.raw.name(spec))
}
