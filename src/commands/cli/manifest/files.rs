//! The files that options name, which the pod must mount at the same paths.

use std::path::Path;

use super::options::Options;
use crate::settings::options::{
    CONFIG_FILE, ETCD_CA, ETCD_CERT, ETCD_KEY, HEALTH_CA, HOOK_CA, HOOK_HEADERS, MEMBER_KEY, METAL_CA, PROVIDER_CONFIG,
};
use crate::settings::password_files;

/// The number of path components, including the root, from which a directory counts as dedicated. A shallower one, such
/// as `/etc/kubernetes`, also holds the files of other programs.
const MIN_DIRECTORY_DEPTH: usize = 4;
/// Shallow directories that belong to vipcast, kube-vip or the cloud controller manager.
const DEDICATED_DIRECTORIES: [&str; 3] = ["/etc/vipcast", "/etc/kube-vip", "/etc/cloud-sa"];

/// A certificate or key file.
pub(super) struct TlsFile<'a> {
    /// The flag that names it.
    pub flag: &'static str,
    pub path: &'a str,
}

pub(super) fn tls_files<'a>(options: &'a Options<'_>) -> Vec<TlsFile<'a>> {
    let mut files = Vec::new();
    for spec in [&HEALTH_CA, &METAL_CA, &ETCD_CA, &ETCD_CERT, &ETCD_KEY, &MEMBER_KEY, &HOOK_CA] {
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
