//! The files that options name, which the pod must mount at the same paths.

use std::path::{Component, Path, PathBuf};

use super::options::Options;
use vipcast_settings::options::{
    BGP_PEER_OPTIONS, CONFIG_FILE, ETCD_CA, ETCD_CERT, ETCD_KEY, HEALTH_CA, HOOK_CA, HOOK_HEADERS, MEMBER_KEY,
    METAL_CA, METAL_KEY_FILE, PEER_PASS_FILE, PROVIDER_CONFIG, Spec,
};
use vipcast_settings::{ConfigErrors, Diagnostic, password_files};

/// The options that name a certificate or a key.
static TLS_OPTIONS: [&Spec; 7] = [&HEALTH_CA, &METAL_CA, &ETCD_CA, &ETCD_CERT, &ETCD_KEY, &MEMBER_KEY, &HOOK_CA];
/// The other options whose file is always mounted.
static FILE_OPTIONS: [&Spec; 5] = [&CONFIG_FILE, &PEER_PASS_FILE, &METAL_KEY_FILE, &PROVIDER_CONFIG, &HOOK_HEADERS];

/// The number of path components, including the root, from which a directory counts as dedicated. A shallower one, such
/// as `/etc/kubernetes`, also holds the files of other programs.
const MIN_DIRECTORY_DEPTH: usize = 4;
/// Shallow directories that belong to vipcast, kube-vip or the cloud controller manager.
const DEDICATED_DIRECTORIES: [&str; 3] = ["/etc/vipcast", "/etc/kube-vip", "/etc/cloud-sa"];

/// A certificate or key file.
pub(super) struct TlsFile<'a> {
    /// The flag that names it.
    pub(crate) flag: &'static str,
    pub(crate) path: &'a str,
}

pub(super) fn tls_files<'a>(options: &'a Options<'_>) -> Vec<TlsFile<'a>> {
    let mut files = Vec::new();
    for spec in TLS_OPTIONS {
        for path in options.values(spec) {
            files.push(TlsFile { flag: spec.flag, path });
        }
    }
    files
}

/// The password and token files that the operator has named. `--provider-config` has a volume of its own.
pub(super) fn operator_secret_files(options: &Options<'_>) -> Vec<String> {
    let paths = options.configurations().iter().flat_map(password_files);
    let mut files: Vec<String> = paths.filter_map(|path| path.to_str().map(str::to_owned)).collect();

    // A hostPath cannot be mounted inside the read-only ConfigMap volume, so files there come from the Secret.
    if let Some(directory) = options.first_value(&CONFIG_FILE).and_then(dedicated_directory) {
        for TlsFile { path, .. } in tls_files(options) {
            if dedicated_directory(path) == Some(directory) {
                files.push(path.to_owned());
            }
        }
    }
    files.extend(options.values(&HOOK_HEADERS).into_iter().map(str::to_owned));

    let provider_config = options.first_value(&PROVIDER_CONFIG);
    files.retain(|path| Some(path.as_str()) != provider_config);
    files
}

/// The file's directory, if it is specific enough to mount, unlike `/etc` or `/`.
pub(super) fn dedicated_directory(path: &str) -> Option<&str> {
    let directory = Path::new(path).parent()?.to_str()?;
    let is_deep = Path::new(directory).components().count() >= MIN_DIRECTORY_DEPTH;
    if is_deep || DEDICATED_DIRECTORIES.contains(&directory) { Some(directory) } else { None }
}

/// Rejects the paths of files that a pod cannot mount.
pub(super) fn check_paths(options: &Options<'_>) -> Result<(), ConfigErrors> {
    let mut errors = Vec::new();
    for raw in options.configurations() {
        let mut files: Vec<(String, PathBuf)> = Vec::new();
        for spec in FILE_OPTIONS.into_iter().chain(TLS_OPTIONS) {
            files.push((raw.name(spec), raw.get(spec).text.into()));
        }
        // The remaining password files are those of single peers.
        for path in password_files(raw) {
            if files.iter().all(|(_, named)| *named != path) {
                let is_in_option = raw.get(&BGP_PEER_OPTIONS).text.contains(&*path.to_string_lossy());
                files.push((raw.name(if is_in_option { &BGP_PEER_OPTIONS } else { &CONFIG_FILE }), path));
            }
        }

        for (subject, path) in files {
            let Some(text) = unmountable_reason(&path) else { continue };
            let error = Diagnostic { subject, text: text.into() };
            if !errors.contains(&error) {
                errors.push(error);
            }
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(ConfigErrors(errors)) }
}

/// Why a pod cannot mount the path. The generator may run elsewhere, so its working directory cannot complete one.
pub(super) fn unmountable_reason(path: &Path) -> Option<String> {
    if path.is_relative() && !path.as_os_str().is_empty() && !starts_with_placeholder(&path.to_string_lossy()) {
        return Some(format!("{path:?} is relative, so the pod cannot mount it; give the absolute path on the node"));
    }
    // The API server and the kubelet reject such a hostPath.
    if path.components().any(|component| component == Component::ParentDir) {
        return Some(format!("{path:?} contains \"..\", so the pod cannot mount it; write the path without that"));
    }
    None
}

/// Whether a template may complete the path, as it does with `${DIR}`, `{{ dir }}`, `<dir>`, `__dir__` or `KUBE_DIR`.
fn starts_with_placeholder(path: &str) -> bool {
    let first = path.split('/').next().unwrap_or(path);
    let has_delimiter = first.starts_with(|c: char| c.is_ascii_punctuation() && !matches!(c, '.' | '~' | '_'));
    let is_constant = first.starts_with(|c: char| c.is_ascii_uppercase())
        && first.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || matches!(c, '_' | '-'));
    has_delimiter || first.starts_with("__") || is_constant
}
