//! `manifest`, `kubeadm` and `sample`: generates Kubernetes YAML from the options of `manager`.
//!
//! Only flags, variables and the configuration file are read. The host is not inspected, because the pod runs
//! elsewhere.
//!
//! For a Pod or a DaemonSet, [`options`] collects the inputs, [`requirements`] validates them and derives what the pod
//! needs, [`container`] builds the pod spec, and [`objects`] wraps it. [`rbac`] generates the service account.
//! [`services`] combines both with an address pool.

mod command;
mod config_file;
mod container;
pub(super) mod crds;
mod environment;
mod files;
mod ignored;
mod image;
mod mounts;
mod objects;
mod options;
mod probes;
mod rbac;
mod requirements;
mod sample;
mod secrets;
mod services;
pub(super) mod viewer;
mod volumes;
mod yaml;

pub(super) use command::{IMAGE, IN_CLUSTER, commands, pod_command, request, request_for};
use config_file::ReadFile;
pub(super) use image::Image;
use options::Options;
use rbac::Scope;
use requirements::Requirements;
pub(super) use secrets::SecretFile;
use secrets::Secrets;
pub(in crate::commands) use secrets::{PLACEHOLDER, SECRET_DIRECTORY, password_file_name};
pub(super) use yaml::document as yaml_document;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;

use vipcast_base::message::Message;
use vipcast_settings::options::{
    ADDRESS, CONTROL_PLANE, LOCAL_PEER, MPBGP_IPV4, MPBGP_IPV6, ROUTER_ID, SOURCE_IP, Spec,
};
use vipcast_settings::{ConfigErrors, Diagnostic, File, Origin, go_bool};

/// The variable for `--passwordInManifest`. The image with the tag `VERSION-kube-vip` sets it.
pub(super) const PASSWORD_VARIABLE: &str = "password_in_manifest";

/// How a note starts if the pod cannot start. The YAML is printed nevertheless, but the command fails.
const CANNOT_START: &str = "error: ";

/// What to print.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ManifestKind {
    /// `manifest pod`, `kubeadm init`, `kubeadm join`: a static pod.
    Pod,
    /// `manifest daemonset`.
    DaemonSet,
    /// `manifest services`: a DaemonSet for Services alone, with its permissions and its pool.
    Services {
        /// The values of `--addressRange`.
        ranges: Vec<String>,
        /// The API version of the FlowSchema, if one is wanted.
        flow_schema: Option<String>,
    },
    /// `manifest rbac`.
    Rbac {
        /// A Role in the namespace instead of a ClusterRole.
        role: bool,
        /// A RoleBinding instead of a ClusterRoleBinding.
        rolebinding: bool,
        /// The API version of the FlowSchema, if one is wanted.
        flow_schema: Option<String>,
    },
    /// `sample config`: the configuration file from the kube-vip 0.1 documentation.
    SampleConfig,
    /// `sample manifest`: the pod that reads that file.
    SampleManifest,
}

/// The manifest-specific options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ManifestRequest {
    /// What to print.
    pub(crate) what: ManifestKind,
    /// `--inCluster`: a service account instead of a kubeconfig.
    pub(crate) in_cluster: bool,
    /// `--taint`: run only on control-plane nodes, and tolerate their taints.
    pub(crate) taint: bool,
    /// `--passwordInManifest`: print secrets too. `None` if it is not given.
    pub(crate) password_in_manifest: Option<bool>,
    /// `--image`.
    pub(crate) image: Option<String>,
    /// Whether `kubeadm join --config` was given. It is accepted for compatibility, and causes only a note.
    pub(crate) config: bool,
}

impl ManifestRequest {
    /// Applies the value of [`PASSWORD_VARIABLE`]. Unlike other variables, it cannot override `false` on the command
    /// line, because an image may have set it.
    ///
    /// # Errors
    /// If the value is not a boolean.
    pub(super) fn with_password_variable(mut self, text: &str) -> Result<Self, ConfigErrors> {
        if text.is_empty() {
            return Ok(self);
        }
        let Some(is_on) = go_bool(text) else {
            let subject = format!("{PASSWORD_VARIABLE} (--passwordInManifest)");
            let text = format!("{text:?} is not a boolean; expected true or false");
            return Err(ConfigErrors(vec![Diagnostic { subject, text: text.into() }]));
        };
        if self.password_in_manifest != Some(false) {
            self.password_in_manifest = Some(is_on);
        }
        Ok(self)
    }
}

/// The generated output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Manifest {
    /// For the standard output.
    pub(super) yaml: String,
    /// For the standard error, one sentence or set of commands each.
    pub(super) notes: Vec<String>,
}

impl Manifest {
    /// Whether nothing is known that keeps the pod from starting.
    pub(super) fn can_start(&self) -> bool {
        !self.notes.iter().any(|note| note.starts_with(CANNOT_START))
    }

    /// The notes as YAML comments, because `docker run -it` merges the standard error into the manifest.
    pub(super) fn comments(&self) -> String {
        self.notes.iter().map(|note| yaml::comment(&format!("vipcast: {note}"))).collect()
    }
}

/// Generates the requested YAML.
///
/// # Errors
/// If the options are invalid. No YAML is printed then.
pub(super) fn generate(
    request: &ManifestRequest,
    flags: Vec<(&'static Spec, String)>,
    mut variables: Vec<(String, String)>,
    read: ReadFile<'_>,
) -> Result<Manifest, ConfigErrors> {
    match request.what {
        ManifestKind::SampleConfig => sample::config(&Options::new(request, flags, variables)),
        ManifestKind::SampleManifest => {
            Ok(Manifest { yaml: yaml::document(&sample::manifest(request)), notes: ignored::in_sample(&flags) })
        }
        ManifestKind::Rbac { role, rolebinding, ref flow_schema } => {
            // `--role` includes RoleBindings, so it takes precedence.
            let scope = if role {
                Scope::Roles
            } else if rolebinding {
                Scope::RoleBindings
            } else {
                Scope::Cluster
            };
            let options = Options::new(request, flags, variables).with_file(read);
            let mut manifest = rbac::manifest(&options, scope, flow_schema.as_deref());
            manifest.notes.extend(ignored::namespace(&options));
            Ok(manifest)
        }
        ManifestKind::Pod | ManifestKind::DaemonSet | ManifestKind::Services { .. } => {
            let note = remove_inherited_router_id(request, &mut variables);
            let options = Options::for_workload(request, flags, variables, read)?;
            let mut manifest = if let ManifestKind::Services { ranges, flow_schema } = &request.what {
                services::manifest(&options, ranges, flow_schema.as_deref())?
            } else {
                generate_workload(&options)?
            };
            manifest.notes.extend(note);
            manifest.notes.extend(syntax_error(&options, read));
            manifest.notes.extend(volumes::kubeconfig_note(&options, read));
            Ok(manifest)
        }
    }
}

/// The object of `manifest pod`, and the secrets that it reads from [`SECRET_DIRECTORY`], by file name.
///
/// # Errors
/// If the options are invalid. The caller must validate a configuration file.
pub(super) fn static_pod(
    request: &ManifestRequest,
    flags: Vec<(&'static Spec, String)>,
    read: ReadFile<'_>,
) -> Result<(Pod, BTreeMap<String, SecretFile>), ConfigErrors> {
    let options = Options::for_workload(request, flags, Vec::new(), read)?;
    let spec = container::pod(&options, &Requirements::derive(&options)?, &mut Vec::new())?;
    Ok((objects::pod(&options, spec), Secrets::extract(&options)?.files))
}

/// The error for a configuration file that exists here, but cannot be parsed.
fn syntax_error(options: &Options<'_>, read: ReadFile<'_>) -> Option<String> {
    if !options.has_unread_file() {
        return None;
    }
    let path = options.raw.file_path()?;
    let text = read(path).ok()?;
    File::parse(&path.to_string_lossy(), &text).err()?;
    Some(format!("{CANNOT_START}--config-file: the pod cannot start with {path:?}; correct the errors above"))
}

/// Drops the router ID from the environment, and returns a note if there was one. Under `kubectl exec`, it is that of
/// the pod's node. vipcast derives one on each node, whereas kube-vip needs the option.
fn remove_inherited_router_id(request: &ManifestRequest, variables: &mut Vec<(String, String)>) -> Option<String> {
    if !Image::new(request.image.as_deref()).is_vipcast() {
        return None;
    }
    let index =
        variables.iter().position(|(name, id)| ROUTER_ID.variables.contains(&name.as_str()) && !id.is_empty())?;
    let (name, id) = variables.remove(index);
    Some(format!(
        "note: {name}={id:?} is omitted, because each node needs its own router ID; --bgpRouterID sets a fixed one"
    ))
}

/// Warns about the values of one node in a manifest that may run on others. A flag for a static pod is deliberate.
fn single_node_warnings(options: &Options<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for spec in [&ROUTER_ID, &SOURCE_IP, &MPBGP_IPV4, &MPBGP_IPV6, &LOCAL_PEER] {
        let value = options.raw.get(spec);
        let is_static = options.request.what == ManifestKind::Pod;
        if value.text.is_empty() || (is_static && value.origin == Origin::Flag) {
            continue;
        }
        let remedy = if is_static {
            "generate a manifest for each node"
        } else {
            "remove it, or set it per node in the overrides of --config-file"
        };
        warnings.push(format!("warning: {}: {:?} suits only one node; {remedy}", options.raw.name(spec), value.text));
    }
    warnings
}

/// Generates the Pod or the DaemonSet.
fn generate_workload(options: &Options<'_>) -> Result<Manifest, ConfigErrors> {
    let requirements = Requirements::derive(options)?;
    let mut notes = Vec::from_iter(options.file_warning.clone());
    notes.extend_from_slice(&requirements.warnings);

    let spec = container::pod(options, &requirements, &mut notes)?;
    if options.is_vipcast()
        && let Some(mode) = options.unsupported_mode()
    {
        // A file on the node cannot override a flag or a variable.
        if options.is_set_by_flag_or_variable(mode) {
            return Err(option_error(
                mode,
                "not supported, so the pod would not start; remove it, or use kube-vip's --image",
            ));
        }
        let option = Origin::Flag.name(mode);
        notes.push(format!("{CANNOT_START}{option}: not supported; vipcast will refuse to start with it"));
    }
    notes.extend(usage_notes(options));
    notes.extend(requirements.notes.iter().flatten().map(|note| format!("note: {note}")));
    notes.extend(ignored::in_workload(options));
    notes.extend(single_node_warnings(options));

    let yaml = if options.request.what == ManifestKind::Pod {
        yaml::document(&objects::pod(options, spec))
    } else {
        let secret = Secrets::extract(options)?.object(options);
        let mut documents = Vec::from_iter(secret.as_ref().map(yaml::document));
        documents.push(yaml::document(&objects::daemon_set(options, spec)));
        documents.join("---\n")
    };
    Ok(Manifest { yaml, notes })
}

/// Notes and warnings about the manifest-specific options.
fn usage_notes(options: &Options<'_>) -> Vec<String> {
    let request = options.request;
    let mut notes = Vec::new();
    let is_daemon_set = request.what == ManifestKind::DaemonSet;
    let is_services_only = options.has_services() && !options.is_on(&CONTROL_PLANE);
    // With MetalLB's objects the pods tolerate the control-plane taint even without `--taint`.
    let tolerates_taints = request.taint || options.has_metallb();
    if is_daemon_set && is_services_only {
        notes.push(
            "note: if a DaemonSet already serves the control-plane VIP (k3s, RKE2, Talos), this one replaces it; \
             `manifest services` runs beside it"
                .to_owned(),
        );
        if options.values(&ADDRESS).is_empty() {
            notes.push("note: set --address to the control-plane VIP so that no Service can claim it".to_owned());
        }
    } else if is_daemon_set && !tolerates_taints {
        notes.push(
            "note: pods do not run on tainted nodes, such as kubeadm's control-plane nodes; with --taint they run \
             only on control-plane nodes"
                .to_owned(),
        );
    }

    if request.what == ManifestKind::Pod && request.in_cluster {
        notes.push(format!(
            "{CANNOT_START}--inCluster: a static pod may not use a service account, so the kubelet rejects this \
             manifest in /etc/kubernetes/manifests; remove --inCluster, or use `manifest daemonset`"
        ));
    }
    if request.config {
        notes.push(
            "note: --config is ignored, because this command does not contact the cluster; set the pod's kubeconfig \
             with --k8sConfigPath"
                .to_owned(),
        );
    }
    notes
}

/// Converts a list to the owned form that the Kubernetes types need.
fn to_strings(items: &[&str]) -> Vec<String> {
    items.iter().map(|item| (*item).to_owned()).collect()
}

/// A single error about an option.
fn option_error(spec: &'static Spec, text: impl Into<Message>) -> ConfigErrors {
    ConfigErrors(vec![Diagnostic { subject: Origin::Flag.name(spec), text: text.into() }])
}

#[cfg(test)]
mod tests;
