//! Decides what a pod mounts, and from where.
//!
//! A static pod can mount only paths of its node. A DaemonSet takes passwords from a Secret and the configuration file
//! from a ConfigMap. Such a volume replaces a whole directory, so a file that has no directory of its own (see
//! [`dedicated_directory`]) is mounted from the node in both cases.

use std::path::Path;

use super::config_file::ReadFile;
use super::files::{TlsFile, check_paths, dedicated_directory, operator_secret_files, tls_files, unmountable_reason};
use super::mounts::{HostPathType, Mounts};
use super::options::Options;
use super::probes::status_command;
use super::requirements::Requirements;
use super::secrets::{OBJECT_NAME, SECRET_DIRECTORY, Secrets};
use super::{ManifestKind, option_error};
use crate::commands::cli::file::ReadError;
use crate::commands::cli::processes::SOCKET_OFF;
use vipcast_integrations::kube::RANCHER_KUBECONFIGS;
use vipcast_settings::ConfigErrors;
use vipcast_settings::hooks::Program;
use vipcast_settings::options::{
    CONFIG_FILE, CONTROL_SOCKET, GAIN_COMMAND, HEALTH_COMMAND, KUBECONFIG, LOSS_COMMAND, PROVIDER_CONFIG, Spec,
};

/// Where kube-vip and vipcast look for a kubeconfig.
pub(super) const ADMIN_CONF: &str = "/etc/kubernetes/admin.conf";
/// The Secret of the vendor's cloud controller manager.
const CLOUD_SECRET: &str = "metal-cloud-config";
/// Programs in this directory come from the image. Others are mounted from the node.
const IMAGE_HOOKS: &str = "/hooks";
/// Where the kubelet itself mounts the service account's files.
const KUBELET_SECRETS: &str = "/var/run/secrets/";

/// All volumes that the configuration needs. Adds to the `notes` for the operator.
///
/// # Errors
/// If a path cannot be mounted.
pub(super) fn build(
    options: &Options<'_>,
    requirements: &Requirements,
    secrets: &Secrets,
    notes: &mut Vec<String>,
) -> Result<Mounts, ConfigErrors> {
    check_paths(options)?;
    let mut mounts = Mounts::default();
    // With `--inCluster`, the service account replaces the kubeconfig.
    if !options.request.in_cluster && requirements.needs_kubeconfig {
        mount_kubeconfig(options, &mut mounts)?;
    }
    mount_control_socket(options, &mut mounts)?;
    mount_credentials(options, secrets, &mut mounts);
    mount_provider_config(options, &mut mounts, notes);
    mount_config_file(options, &mut mounts, notes);
    // This comes last, because it checks whether one of the other volumes covers a program.
    mount_programs(options, &mut mounts, notes)?;
    Ok(mounts)
}

/// Rejects a path that is mounted only in some configurations, if a pod cannot mount it.
fn require_mountable(spec: &'static Spec, path: &Path) -> Result<(), ConfigErrors> {
    match unmountable_reason(path) {
        Some(reason) => Err(option_error(spec, reason)),
        None => Ok(()),
    }
}

/// A kubeconfig that a flag names is mounted at the default path, as in kube-vip.
fn mount_kubeconfig(options: &Options<'_>, mounts: &mut Mounts) -> Result<(), ConfigErrors> {
    for path in options.values_or_default(&KUBECONFIG) {
        let path = if path.is_empty() { ADMIN_CONF } else { path };
        require_mountable(&KUBECONFIG, Path::new(path))?;
        let mount_path = if options.is_set_by_flag_or_variable(&KUBECONFIG) { ADMIN_CONF } else { path };
        // With the type File, the kubelet waits for it. FileOrCreate would leave an empty file that breaks kubeadm.
        mounts.add_host_path("kubeconfig", path, HostPathType::File, mount_path);
    }
    Ok(())
}

/// The note for a host with k3s or RKE2. `vipcast check` finds their kubeconfig, but a pod sees only what it mounts.
pub(super) fn kubeconfig_note(options: &Options<'_>, read: ReadFile<'_>) -> Option<String> {
    if options.request.in_cluster || !options.values(&KUBECONFIG).is_empty() {
        return None;
    }
    // A file that only root may read counts too.
    let exists = |path: &str| !matches!(read(Path::new(path)), Err(ReadError::NotFound | ReadError::IsDirectory));
    let found = RANCHER_KUBECONFIGS.into_iter().find(|path| exists(path))?;
    if exists(ADMIN_CONF) || !Requirements::derive(options).ok()?.needs_kubeconfig {
        return None;
    }
    Some(format!(
        "note: the pod mounts {ADMIN_CONF}, which this host lacks, so it cannot start here; add --k8sConfigPath {found}"
    ))
}

/// Mounts passwords, tokens, certificates and keys.
fn mount_credentials(options: &Options<'_>, secrets: &Secrets, mounts: &mut Mounts) {
    if !secrets.files.is_empty() {
        mount_secret_directory(options, mounts, OBJECT_NAME, SECRET_DIRECTORY);
    }
    let secret_files = operator_secret_files(options);
    for (index, file) in secret_files.iter().enumerate() {
        match dedicated_directory(file) {
            Some(directory) => mount_secret_directory(options, mounts, &format!("passwords-{index}"), directory),
            None => mounts.add_host_path(&format!("password-{index}"), file, HostPathType::File, file),
        }
    }

    for TlsFile { flag, path } in tls_files(options) {
        let is_mounted = path.starts_with(KUBELET_SECRETS) || secret_files.iter().any(|file| file == path);
        if !is_mounted {
            mounts.add_host_path(&format!("file-{}", flag.to_lowercase()), path, HostPathType::File, path);
        }
    }
}

/// Shares the socket's directory with the node, so that `vipcast status` and `drain` work there too.
fn mount_control_socket(options: &Options<'_>, mounts: &mut Mounts) -> Result<(), ConfigErrors> {
    // kube-vip has no control socket.
    if !options.is_vipcast() {
        return Ok(());
    }
    for socket in options.values_or_default(&CONTROL_SOCKET) {
        if socket == SOCKET_OFF {
            continue;
        }
        require_mountable(&CONTROL_SOCKET, Path::new(socket))?;
        match Path::new(socket).parent().and_then(|parent| parent.to_str()) {
            // The mount would replace the container's root directory.
            None | Some("/") => {
                let text = "is in the root directory; expected a path in a directory of its own";
                return Err(option_error(&CONTROL_SOCKET, text));
            }
            Some(directory) => mounts.add_host_path("control", directory, HostPathType::DirectoryOrCreate, directory),
        }
    }
    Ok(())
}

/// Mounts the programs of the hooks and the health check from the node.
fn mount_programs(options: &Options<'_>, mounts: &mut Mounts, notes: &mut Vec<String>) -> Result<(), ConfigErrors> {
    for spec in [&GAIN_COMMAND, &LOSS_COMMAND, &HEALTH_COMMAND] {
        let programs = options.values(spec).into_iter().filter_map(|text| Program::parse(text).ok());
        for Program { path, .. } in programs.filter(|program| !program.path.starts_with(IMAGE_HOOKS)) {
            if let Some(enclosing) = mounts.enclosing(&path) {
                // A hostPath volume already exposes the program.
                if enclosing.volume.host_path.is_some() {
                    continue;
                }
                let mount_path = &enclosing.mount.mount_path;
                let text = format!("{path:?} is hidden by the volume at {mount_path}; move the program elsewhere");
                return Err(option_error(spec, text));
            }

            require_mountable(spec, &path)?;
            // With the type File, a node that lacks the program could not start vipcast at all.
            mounts.add_host_path("hook", &path.to_string_lossy(), HostPathType::FileOrCreate, &path.to_string_lossy());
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
        mounts.add_host_path(volume, directory, HostPathType::Directory, directory);
    } else {
        mounts.add_secret(volume, OBJECT_NAME, directory);
    }
}

/// A DaemonSet shares this file with the cloud controller manager through its Secret. Otherwise it comes from the node.
fn mount_provider_config(options: &Options<'_>, mounts: &mut Mounts, notes: &mut Vec<String>) {
    let Some(path) = options.first_value(&PROVIDER_CONFIG) else { return };
    let is_static = options.request.what == ManifestKind::Pod;
    match dedicated_directory(path) {
        Some(directory) if !is_static => {
            mounts.add_secret("cloud-sa-volume", CLOUD_SECRET, directory);
            let namespace = options.namespace();
            notes.push(format!(
                "note: --provider-config is mounted from the Secret that the cloud controller manager also uses: \
                 kubectl -n {namespace} create secret generic {CLOUD_SECRET} --from-file={path}"
            ));
        }
        Some(_) | None => mounts.add_host_path("cloud-config", path, HostPathType::File, path),
    }
}

/// Mounts the whole directory if possible, so that the daemon sees a replaced file and can reload it.
fn mount_config_file(options: &Options<'_>, mounts: &mut Mounts, notes: &mut Vec<String>) {
    let Some(path) = options.first_value(&CONFIG_FILE) else { return };
    let is_static = options.request.what == ManifestKind::Pod;
    notes.push(
        "note: capabilities, mounts and probes depend on --config-file; regenerate the manifest after enabling a \
         feature or changing a path there. Files that an override refers to must exist on every node"
            .to_owned(),
    );
    // The note applies only to a pod that would otherwise have a liveness probe.
    if status_command(options).is_some() {
        notes.push(
            "note: there is no liveness probe, because --config-file may enable a provider that delays startup, or \
             disable the control socket"
                .to_owned(),
        );
    }

    match dedicated_directory(path) {
        Some(directory) if is_static => {
            mounts.add_host_path("configuration", directory, HostPathType::Directory, directory)
        }
        Some(directory) => {
            let name = options.names().configuration;
            mounts.add_config_map(name, directory);
            let namespace = options.namespace();
            notes.push(format!(
                "note: the configuration file is mounted from a ConfigMap: kubectl -n {namespace} create configmap \
                 {name} --from-file={path}"
            ));
        }
        // A single-file mount keeps the old content if the file is replaced.
        None => mounts.add_host_path("configuration", path, HostPathType::File, path),
    }
}
