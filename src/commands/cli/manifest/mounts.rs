//! A pod's volumes, each paired with its mount in the container.

use std::path::Path;

use k8s_openapi::api::core::v1::{
    ConfigMapProjection, ConfigMapVolumeSource, HostPathVolumeSource, ProjectedVolumeSource, SecretProjection,
    SecretVolumeSource, Volume, VolumeMount, VolumeProjection,
};

/// The file mode of mounted Secrets.
const OWNER_READ_ONLY: i32 = 0o400;

/// The `type` of a hostPath volume. For a missing `File` or `Directory`, the kubelet waits before it starts the pod.
#[derive(Clone, Copy)]
pub(super) enum HostPathType {
    File,
    FileOrCreate,
    Directory,
    DirectoryOrCreate,
}

impl HostPathType {
    const fn name(self) -> &'static str {
        match self {
            Self::File => "File",
            Self::FileOrCreate => "FileOrCreate",
            Self::Directory => "Directory",
            Self::DirectoryOrCreate => "DirectoryOrCreate",
        }
    }
}

/// A volume and where the container mounts it.
pub(super) struct MountedVolume {
    pub(crate) volume: Volume,
    pub(crate) mount: VolumeMount,
}

/// The volumes in the order in which they were added. Mount paths and names are unique.
#[derive(Default)]
pub(super) struct Mounts(Vec<MountedVolume>);

impl Mounts {
    /// The lists for the pod and for its container.
    pub(super) fn into_parts(self) -> (Vec<Volume>, Vec<VolumeMount>) {
        self.0.into_iter().map(|entry| (entry.volume, entry.mount)).unzip()
    }

    /// The first volume that is mounted at or above `path`.
    pub(super) fn enclosing(&self, path: &Path) -> Option<&MountedVolume> {
        self.0.iter().find(|entry| path.starts_with(&entry.mount.mount_path))
    }

    /// Mounts `volume` at `path`, unless that path is taken or is that of an option set to the empty text. A duplicate
    /// volume name gets a numeric suffix.
    fn add(&mut self, mut volume: Volume, path: &str) {
        if path.is_empty() || self.0.iter().any(|entry| entry.mount.mount_path == path) {
            return;
        }
        if self.0.iter().any(|entry| entry.volume.name == volume.name) {
            volume.name = format!("{}-{}", volume.name, self.0.len());
        }

        // vipcast writes only to the directory of its control socket.
        let host_path_type = volume.host_path.as_ref().and_then(|source| source.type_.as_deref());
        let is_read_only = host_path_type != Some(HostPathType::DirectoryOrCreate.name());
        let mount = VolumeMount {
            mount_path: path.to_owned(),
            name: volume.name.clone(),
            read_only: is_read_only.then_some(true),
            ..VolumeMount::default()
        };
        self.0.push(MountedVolume { volume, mount });
    }

    /// Mounts the node's `source_path` at `path`.
    pub(super) fn add_host_path(&mut self, name: &str, source_path: &str, kind: HostPathType, path: &str) {
        let host_path =
            Some(HostPathVolumeSource { path: source_path.to_owned(), type_: Some(kind.name().to_owned()) });
        self.add(Volume { name: name.to_owned(), host_path, ..Volume::default() }, path);
    }

    /// Removes and returns the Secret that is mounted at `path`.
    fn take_secret(&mut self, path: &str) -> Option<SecretVolumeSource> {
        let index = self.0.iter().position(|entry| entry.mount.mount_path == path && entry.volume.secret.is_some())?;
        self.0.remove(index).volume.secret
    }

    /// Mounts the ConfigMap. If a Secret is mounted at the same path, one projected volume holds both.
    pub(super) fn add_config_map(&mut self, name: &str, path: &str) {
        let mut volume = Volume { name: "configuration".to_owned(), ..Volume::default() };
        if let Some(SecretVolumeSource { secret_name, default_mode, .. }) = self.take_secret(path) {
            let config_map = Some(ConfigMapProjection { name: name.to_owned(), ..ConfigMapProjection::default() });
            // Optional, because the ConfigMap may hold these files instead.
            let secret = secret_name.map(|name| SecretProjection { name, optional: Some(true), items: None });
            let sources = vec![
                VolumeProjection { config_map, ..VolumeProjection::default() },
                VolumeProjection { secret, ..VolumeProjection::default() },
            ];
            volume.projected = Some(ProjectedVolumeSource { default_mode, sources: Some(sources) });
        } else {
            volume.config_map =
                Some(ConfigMapVolumeSource { name: name.to_owned(), ..ConfigMapVolumeSource::default() });
        }
        self.add(volume, path);
    }

    /// Mounts a Secret with owner-only read permission.
    pub(super) fn add_secret(&mut self, volume: &str, name: &str, path: &str) {
        let source = SecretVolumeSource {
            secret_name: Some(name.to_owned()),
            default_mode: Some(OWNER_READ_ONLY),
            ..SecretVolumeSource::default()
        };
        self.add(Volume { name: volume.to_owned(), secret: Some(source), ..Volume::default() }, path);
    }
}
