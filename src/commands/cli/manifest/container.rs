//! The pod spec: one host-network container with only the capabilities and mounts that the configuration needs.

use std::path::Path;

use k8s_openapi::api::core::v1::{
    Affinity, Capabilities, ConfigMapProjection, ConfigMapVolumeSource, Container, ExecAction, HostAlias,
    HostPathVolumeSource, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodSpec, Probe,
    ProjectedVolumeSource, ResourceRequirements, SecretProjection, SecretVolumeSource, SecurityContext, Toleration,
    Volume, VolumeMount, VolumeProjection,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::options::Options;
use super::secrets::{DIRECTORY, NAME, Secrets, own_directory};
use super::{ManifestKind, environment, option_error};
use crate::settings::ConfigErrors;
use crate::settings::hooks::Program;
use crate::settings::options::{CONTROL_SOCKET, GAIN_COMMAND, KUBECONFIG, LOSS_COMMAND, NODE_NAME};

/// The container's name is kube-vip's: `kubectl apply` merges containers by name.
const CONTAINER: &str = "kube-vip";
/// Where kube-vip and vipcast look for a kubeconfig.
const ADMIN_CONF: &str = "/etc/kubernetes/admin.conf";
/// The Secret of the vendor's cloud controller manager.
const CLOUD_SECRET: &str = "metal-cloud-config";
/// Hook programs in this directory come from the image. Others are mounted from the node.
const IMAGE_HOOKS: &str = "/hooks";
/// The highest built-in priority class.
const PRIORITY_CLASS: &str = "system-node-critical";
/// The file mode of mounted Secrets.
const OWNER_READ_ONLY: i32 = 0o400;
const PROBE_TIMEOUT_SECONDS: i32 = 6;
const READINESS_PERIOD_SECONDS: i32 = 5;
const LIVENESS_PERIOD_SECONDS: i32 = 10;
/// A restart moves the VIPs, so it takes a minute of failures.
const LIVENESS_FAILURES: i32 = 6;

/// The pod spec and notes for the operator.
///
/// # Errors
/// If secrets cannot be extracted, or a path cannot be mounted.
pub(super) fn pod(options: &Options<'_>) -> Result<(PodSpec, Vec<String>), ConfigErrors> {
    let mut secrets = Secrets::take(options)?;
    secrets.add_operator_files(options)?;
    let environment = environment::build(options, &secrets);

    let mut mounts = Mounts::default();
    let mut notes = options.warnings.clone();
    notes.extend(secrets.notes(options));
    mount_all(options, &secrets, &mut mounts, &mut notes)?;

    let probe = status_command(options);
    let container = Container {
        name: CONTAINER.to_owned(),
        image: Some(options.image.clone()),
        image_pull_policy: Some("IfNotPresent".to_owned()),
        args: Some(arguments(options, environment.arguments)),
        env: Some(environment.variables),
        liveness_probe: if options.may_wait() { None } else { probe.as_deref().map(liveness) },
        readiness_probe: probe.as_deref().map(readiness),
        resources: options.is_vipcast().then(resources),
        security_context: Some(security_context(options)),
        volume_mounts: non_empty(mounts.0.iter().map(|entry| entry.mount.clone()).collect()),
        ..Container::default()
    };
    let volumes = mounts.0.into_iter().map(|entry| entry.volume).collect();
    Ok((pod_spec(options, container, volumes), notes))
}

fn arguments(options: &Options<'_>, flags: Vec<String>) -> Vec<String> {
    let mut arguments = vec!["manager".to_owned()];
    arguments.extend(flags);
    if options.is_vipcast() && options.is_given(&KUBECONFIG) && options.raw.file_path().is_some() {
        // The flag's file is mounted here, and must take precedence over a path in the configuration file.
        arguments.push(format!("--{}={ADMIN_CONF}", KUBECONFIG.flag));
    }
    arguments
}

fn pod_spec(options: &Options<'_>, container: Container, volumes: Vec<Volume>) -> PodSpec {
    let mut spec = PodSpec {
        containers: vec![container],
        host_network: Some(true),
        tolerations: tolerations(options),
        volumes: non_empty(volumes),
        ..PodSpec::default()
    };
    if options.request.in_cluster {
        spec.service_account_name = Some("kube-vip".to_owned());
    } else {
        spec.host_aliases = Some(vec![local_api_server()]);
    }

    if options.request.taint {
        spec.affinity = Some(control_plane_affinity());
    }
    if options.is_vipcast() {
        let grace_seconds = i64::try_from(options.requirements.grace).unwrap_or(i64::MAX);
        spec.priority_class_name = Some(PRIORITY_CLASS.to_owned());
        spec.termination_grace_period_seconds = Some(grace_seconds);
    }
    spec
}

/// As in kube-vip, the name in every API server certificate resolves to this node.
fn local_api_server() -> HostAlias {
    HostAlias { hostnames: Some(vec!["kubernetes".to_owned()]), ip: "127.0.0.1".to_owned() }
}

/// The command that probes run; `None` unless all nodes have the same control socket.
fn status_command<'a>(options: &'a Options<'_>) -> Option<Vec<&'a str>> {
    let sockets = options.values_or_default(&CONTROL_SOCKET);
    let socket = *sockets.first()?;
    if !options.is_vipcast() || sockets.len() > 1 || socket == "off" {
        return None;
    }
    let mut command = vec!["/vipcast", "status"];
    // `status` reads the environment but not the configuration file.
    if socket != options.raw.get(&CONTROL_SOCKET).text {
        command.extend(["--controlSocket", socket]);
    }
    Some(command)
}

fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

/// A volume and where the container mounts it.
struct MountedVolume {
    volume: Volume,
    mount: VolumeMount,
}

#[derive(Default)]
struct Mounts(Vec<MountedVolume>);

impl Mounts {
    /// Mounts `volume` at `path`, unless that path is taken. A duplicate volume name gets a numeric suffix.
    fn add(&mut self, mut volume: Volume, path: &str) {
        if self.0.iter().any(|entry| entry.mount.mount_path == path) {
            return;
        }
        if self.0.iter().any(|entry| entry.volume.name == volume.name) {
            volume.name = format!("{}-{}", volume.name, self.0.len());
        }

        // vipcast writes only to the directory of its control socket.
        let host_path_type = volume.host_path.as_ref().and_then(|source| source.type_.as_deref());
        let is_read_only = host_path_type != Some("DirectoryOrCreate");
        let mount = VolumeMount {
            mount_path: path.to_owned(),
            name: volume.name.clone(),
            read_only: is_read_only.then_some(true),
            ..VolumeMount::default()
        };
        self.0.push(MountedVolume { volume, mount });
    }

    /// Mounts the node's `source_path` at `path`. `kind` is the hostPath type, such as `File`.
    fn add_host_path(&mut self, name: &str, source_path: &str, kind: &str, path: &str) {
        let host_path = Some(HostPathVolumeSource { path: source_path.to_owned(), type_: Some(kind.to_owned()) });
        self.add(Volume { name: name.to_owned(), host_path, ..Volume::default() }, path);
    }

    /// Removes and returns the Secret that is mounted at `path`.
    fn take_secret(&mut self, path: &str) -> Option<SecretVolumeSource> {
        let index = self.0.iter().position(|entry| entry.mount.mount_path == path && entry.volume.secret.is_some())?;
        self.0.remove(index).volume.secret
    }

    /// Mounts the ConfigMap. If a Secret is mounted at the same path, one projected volume holds both.
    fn add_config_map(&mut self, path: &str) {
        let mut volume = Volume { name: "configuration".to_owned(), ..Volume::default() };
        if let Some(SecretVolumeSource { secret_name, default_mode, .. }) = self.take_secret(path) {
            let config_map = Some(ConfigMapProjection { name: NAME.to_owned(), ..ConfigMapProjection::default() });
            // Optional, because the ConfigMap may hold these files instead.
            let secret = secret_name.map(|name| SecretProjection { name, optional: Some(true), items: None });
            let sources = vec![
                VolumeProjection { config_map, ..VolumeProjection::default() },
                VolumeProjection { secret, ..VolumeProjection::default() },
            ];
            volume.projected = Some(ProjectedVolumeSource { default_mode, sources: Some(sources) });
        } else {
            volume.config_map =
                Some(ConfigMapVolumeSource { name: NAME.to_owned(), ..ConfigMapVolumeSource::default() });
        }
        self.add(volume, path);
    }

    /// Mounts a Secret with owner-only read permission.
    fn add_secret(&mut self, volume: &str, name: &str, path: &str) {
        let source = SecretVolumeSource {
            secret_name: Some(name.to_owned()),
            default_mode: Some(OWNER_READ_ONLY),
            ..SecretVolumeSource::default()
        };
        self.add(Volume { name: volume.to_owned(), secret: Some(source), ..Volume::default() }, path);
    }
}

/// Adds all volumes that the configuration needs.
fn mount_all(
    options: &Options<'_>,
    secrets: &Secrets,
    mounts: &mut Mounts,
    notes: &mut Vec<String>,
) -> Result<(), ConfigErrors> {
    if !options.request.in_cluster && options.requirements.kubeconfig {
        for path in options.values_or_default(&KUBECONFIG) {
            let mount_path = if options.is_given(&KUBECONFIG) { ADMIN_CONF } else { path };
            // With the type File, the kubelet waits for it. FileOrCreate would leave an empty file that breaks kubeadm.
            mounts.add_host_path("kubeconfig", path, "File", mount_path);
        }
    }
    mount_control_socket(options, mounts)?;

    if !secrets.files.is_empty() {
        mount_secret_directory(options, mounts, NAME, DIRECTORY);
    }
    let secret_files = options.secret_files();
    for (n, file) in secret_files.iter().enumerate() {
        match own_directory(file) {
            Some(directory) => mount_secret_directory(options, mounts, &format!("passwords-{n}"), directory),
            None => mounts.add_host_path(&format!("password-{n}"), file, "File", file),
        }
    }

    for (flag, path) in options.referenced_files() {
        // The kubelet mounts the service account's files itself.
        if !path.starts_with("/var/run/secrets/") && !secret_files.iter().any(|file| file == path) {
            mounts.add_host_path(&format!("file-{}", flag.to_lowercase()), path, "File", path);
        }
    }

    mount_configuration(options, mounts, notes);
    mount_hook_programs(options, mounts, notes)?;
    if options.is_given(&NODE_NAME) {
        notes.push("note: --nodeName is omitted, because each pod uses the name of its node".to_owned());
    }
    Ok(())
}

fn mount_control_socket(options: &Options<'_>, mounts: &mut Mounts) -> Result<(), ConfigErrors> {
    for socket in options.values_or_default(&CONTROL_SOCKET) {
        if !options.is_vipcast() || socket == "off" {
            continue;
        }
        match Path::new(socket).parent().and_then(|parent| parent.to_str()) {
            None | Some("/") => {
                let text = "is in the root directory; expected a path in a directory of its own";
                return Err(option_error(&CONTROL_SOCKET, text));
            }
            Some(directory) => mounts.add_host_path("control", directory, "DirectoryOrCreate", directory),
        }
    }
    Ok(())
}

/// Mounts the programs of the hooks from the node.
fn mount_hook_programs(
    options: &Options<'_>,
    mounts: &mut Mounts,
    notes: &mut Vec<String>,
) -> Result<(), ConfigErrors> {
    for spec in [&GAIN_COMMAND, &LOSS_COMMAND] {
        let programs = options.values(spec).into_iter().filter_map(|text| Program::parse(text).ok());
        for Program { path, .. } in programs.filter(|program| !program.path.starts_with(IMAGE_HOOKS)) {
            if let Some(enclosing) = mounts.0.iter().find(|entry| path.starts_with(&entry.mount.mount_path)) {
                // A hostPath volume already exposes the program.
                if enclosing.volume.host_path.is_some() {
                    continue;
                }
                let mount_path = &enclosing.mount.mount_path;
                let text = format!("{path:?} is hidden by the volume at {mount_path}; move the program elsewhere");
                return Err(option_error(spec, text));
            }

            // With the type File, a node that lacks the program could not start vipcast at all.
            mounts.add_host_path("hook", &path.to_string_lossy(), "FileOrCreate", &path.to_string_lossy());
            notes.push(format!(
                "note: {path:?} is mounted from the node and must be a static binary, because the vipcast image has no \
                 shell or C library; for a script, build an image that has it under {IMAGE_HOOKS}"
            ));
        }
    }
    Ok(())
}

/// Mounts a directory of password files: a hostPath for a static pod, otherwise a Secret.
fn mount_secret_directory(options: &Options<'_>, mounts: &mut Mounts, volume: &str, directory: &str) {
    if options.request.what == ManifestKind::Pod {
        mounts.add_host_path(volume, directory, "Directory", directory);
    } else {
        mounts.add_secret(volume, NAME, directory);
    }
}

/// Mounts the files of `--config-file` and `--provider-config`.
fn mount_configuration(options: &Options<'_>, mounts: &mut Mounts, notes: &mut Vec<String>) {
    let is_static = options.request.what == ManifestKind::Pod;
    if let Some(path) = options.text("provider_config") {
        match own_directory(path) {
            Some(directory) if !is_static => {
                mounts.add_secret("cloud-sa-volume", CLOUD_SECRET, directory);
                let namespace = options.namespace();
                notes.push(format!(
                    "note: --provider-config is mounted from the Secret that the cloud controller manager also uses: \
                     kubectl -n {namespace} create secret generic {CLOUD_SECRET} --from-file={path}"
                ));
            }
            Some(_) | None => mounts.add_host_path("cloud-config", path, "File", path),
        }
    }

    let Some(path) = options.text("config_file") else { return };
    notes.push(
        "note: capabilities, mounts and probes depend on --config-file; regenerate the manifest after enabling a \
         feature or changing a path there. Files that an override refers to must exist on every node"
            .to_owned(),
    );
    if status_command(options).is_some() {
        notes.push(
            "note: there is no liveness probe, because --config-file may enable a provider that delays startup, or \
             disable the control socket"
                .to_owned(),
        );
    }

    match own_directory(path) {
        Some(directory) if is_static => mounts.add_host_path("configuration", directory, "Directory", directory),
        Some(directory) => {
            mounts.add_config_map(directory);
            let namespace = options.namespace();
            notes.push(format!(
                "note: the configuration file is mounted from a ConfigMap: kubectl -n {namespace} create configmap \
                 {NAME} --from-file={path}"
            ));
        }
        // A single-file mount keeps the old content if the file is replaced.
        None => mounts.add_host_path("configuration", path, "File", path),
    }
}

/// The security context, with only the required capabilities.
fn security_context(options: &Options<'_>) -> SecurityContext {
    if options.requirements.privileged {
        return SecurityContext { privileged: Some(true), ..SecurityContext::default() };
    }
    let add = options.requirements.capabilities.iter().map(|&name| name.to_owned()).collect();
    SecurityContext {
        allow_privilege_escalation: options.is_vipcast().then_some(false),
        capabilities: Some(Capabilities { add: Some(add), drop: Some(vec!["ALL".to_owned()]) }),
        read_only_root_filesystem: options.is_vipcast().then_some(true),
        ..SecurityContext::default()
    }
}

fn exec_action(command: &[&str]) -> Option<ExecAction> {
    Some(ExecAction { command: Some(command.iter().map(|arg| (*arg).to_owned()).collect()) })
}

/// Fails if the control socket is unresponsive for a minute. Independent of the API and the routers.
fn liveness(status: &[&str]) -> Probe {
    Probe {
        exec: exec_action(status),
        initial_delay_seconds: Some(LIVENESS_PERIOD_SECONDS),
        period_seconds: Some(LIVENESS_PERIOD_SECONDS),
        timeout_seconds: Some(PROBE_TIMEOUT_SECONDS),
        failure_threshold: Some(LIVENESS_FAILURES),
        ..Probe::default()
    }
}

/// Makes a rolling update wait until this node can hold the VIP before it moves on.
fn readiness(status: &[&str]) -> Probe {
    Probe {
        exec: exec_action(&[status, &["--ready"]].concat()),
        period_seconds: Some(READINESS_PERIOD_SECONDS),
        timeout_seconds: Some(PROBE_TIMEOUT_SECONDS),
        ..Probe::default()
    }
}

/// Requests without limits, because CPU throttling would cause missed deadlines.
fn resources() -> ResourceRequirements {
    let quantity = |name: &str, amount: &str| (name.to_owned(), Quantity(amount.to_owned()));
    let requests = [quantity("cpu", "50m"), quantity("memory", "32Mi")].into_iter().collect();
    ResourceRequirements { requests: Some(requests), ..ResourceRequirements::default() }
}

fn tolerations(options: &Options<'_>) -> Option<Vec<Toleration>> {
    if options.request.taint {
        return Some(["NoSchedule", "NoExecute"].map(tolerate).to_vec());
    }
    // MetalLB's speakers also run on control-plane nodes, so advertisements and peers may select those.
    if options.metallb_namespace().is_some() {
        let key = Some("node-role.kubernetes.io/control-plane".to_owned());
        return Some(vec![Toleration { key, ..tolerate("NoSchedule") }]);
    }
    None
}

fn tolerate(effect: &str) -> Toleration {
    Toleration { effect: Some(effect.to_owned()), operator: Some("Exists".to_owned()), ..Toleration::default() }
}

/// Selects nodes with the legacy or current control-plane label.
fn control_plane_affinity() -> Affinity {
    let nodes = NodeSelector { node_selector_terms: vec![role_selector("master"), role_selector("control-plane")] };
    let node_affinity = Some(NodeAffinity {
        required_during_scheduling_ignored_during_execution: Some(nodes),
        ..NodeAffinity::default()
    });
    Affinity { node_affinity, ..Affinity::default() }
}

fn role_selector(role: &str) -> NodeSelectorTerm {
    let requirement = NodeSelectorRequirement {
        key: format!("node-role.kubernetes.io/{role}"),
        operator: "Exists".to_owned(),
        values: None,
    };
    NodeSelectorTerm { match_expressions: Some(vec![requirement]), ..NodeSelectorTerm::default() }
}
