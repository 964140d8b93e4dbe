//! Finds and parses the installed manifest. It stays untyped, so that fields which this program does not know survive.

use std::fs;
use std::path::{self, Path, PathBuf};

use serde_json::Value;

use super::error::Error;
use crate::commands::cli::manifest::Image;
use vipcast_runtime::files;
use vipcast_settings::options::CONTROL_SOCKET;

const DEFAULT_MANIFEST: &str = "/etc/kubernetes/manifests/kube-vip.yaml";
/// The size limit of a manifest, and of any other file that a change replaces.
pub(super) const MAX_FILE_SIZE: u64 = 1 << 20;
/// The name of the generated pod and of its container.
const KUBE_VIP: &str = "kube-vip";

/// The text at a JSON pointer. Empty if there is none.
pub(super) fn text_at<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The list at a JSON pointer. Empty if there is none.
pub(super) fn items_at<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    value.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// Sets or removes a field of the object at a JSON pointer, if there is one.
pub(super) fn set_at(value: &mut Value, pointer: &str, key: &str, field: Option<Value>) {
    let Some(object) = value.pointer_mut(pointer).and_then(Value::as_object_mut) else { return };
    match field {
        Some(field) => object.insert(key.to_owned(), field),
        None => object.remove(key),
    };
}

/// Parses YAML as the kubelet does, and skips empty documents. The error is a line number.
pub(super) fn parse_yaml(text: &str) -> Result<Value, u64> {
    let options = serde_saphyr::options! { legacy_octal_numbers: true };
    let line_of = |error: serde_saphyr::Error| error.location().map_or(1, |at| at.line());
    let documents: Vec<Value> = serde_saphyr::from_multiple_with_options(text, options.clone()).map_err(line_of)?;
    // A rewrite would lose a further object, so that stays an error.
    if documents.len() > 1 {
        return serde_saphyr::from_str_with_options(text, options).map_err(line_of);
    }
    Ok(documents.into_iter().next().unwrap_or_default())
}

/// A pod of vipcast or kube-vip.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Pod {
    /// The manifest, with `null` in place of the container.
    pub(super) frame: Value,
    pub(super) container: Value,
}

/// A volume of the pod, and where the container mounts it.
#[derive(Clone, Copy)]
pub(super) struct Mount<'a> {
    pub(super) mount: &'a Value,
    pub(super) volume: &'a Value,
}

impl<'a> Mount<'a> {
    pub(super) fn path(self) -> &'a Path {
        Path::new(text_at(self.mount, "/mountPath"))
    }

    /// Empty unless the volume is a hostPath.
    pub(super) fn source(self) -> &'a Path {
        Path::new(text_at(self.volume, "/hostPath/path"))
    }
}

impl Pod {
    /// `None` if the document is another object.
    pub(super) fn new(mut frame: Value) -> Option<Self> {
        if text_at(&frame, "/kind") != "Pod" {
            return None;
        }
        let containers = frame.pointer_mut("/spec/containers")?.as_array_mut()?;
        let by_name = containers.iter().position(|container| text_at(container, "/name") == KUBE_VIP);
        let by_image = containers.iter().position(|container| {
            let image = Image::new(Some(text_at(container, "/image")));
            image.name().contains(KUBE_VIP) || image.name().contains("vipcast")
        });
        let container = containers.get_mut(by_name.or(by_image)?)?.take();
        Some(Self { frame, container })
    }

    /// The pod in the content of a file, if it has one.
    pub(super) fn from_bytes(content: &[u8]) -> Option<Self> {
        Self::new(parse_yaml(&files::decode(content).ok()?).ok()?)
    }

    pub(super) fn to_document(&self) -> Value {
        let mut document = self.frame.clone();
        let containers = document.pointer_mut("/spec/containers").and_then(Value::as_array_mut);
        if let Some(place) = containers.into_iter().flatten().find(|container| container.is_null()) {
            *place = self.container.clone();
        }
        document
    }

    fn name(&self) -> &str {
        text_at(&self.frame, "/metadata/name")
    }

    pub(super) fn image(&self) -> &str {
        text_at(&self.container, "/image")
    }

    /// Variants such as `kube-vip-iptables` count too, unless the pod is set up for vipcast.
    pub(super) fn is_kube_vip(&self) -> bool {
        let image = Image::new(Some(self.image()));
        let shares_socket = self.host_path(Path::new(CONTROL_SOCKET.default)).is_some();
        !image.is_vipcast() || (image.name().contains(KUBE_VIP) && !shares_socket)
    }

    pub(super) fn mounts(&self) -> Vec<Mount<'_>> {
        let volumes = items_at(&self.frame, "/spec/volumes");
        let mounts = items_at(&self.container, "/volumeMounts").iter().filter_map(|mount| {
            let volume = volumes.iter().find(|volume| text_at(volume, "/name") == text_at(mount, "/name"))?;
            Some(Mount { mount, volume })
        });
        mounts.collect()
    }

    /// The node's file that the container sees at `path`.
    pub(super) fn host_path(&self, path: &Path) -> Option<PathBuf> {
        let enclosing = self.mounts().into_iter().filter(|mount| path.starts_with(mount.path()));
        let innermost = enclosing.max_by_key(|mount| mount.path().components().count())?;
        innermost.volume.get("hostPath")?;
        let mut host_path = innermost.source().to_owned();
        host_path.extend(Path::new(text_at(innermost.mount, "/subPath")).components());
        host_path.extend(path.strip_prefix(innermost.path()).ok()?.components());
        Some(host_path)
    }
}

/// The manifest that `install` changes, and its pod if there is one. `chosen` is the value of `--manifest`.
pub(super) fn find(chosen: Option<&Path>) -> Result<(PathBuf, Option<Pod>), Error> {
    let Some(chosen) = chosen else { return find_only(Path::new(DEFAULT_MANIFEST)) };
    let path = path::absolute(chosen).map_err(Error::io("find", chosen))?;
    let pod = read_target(&path)?;

    // The kubelet would run only one of two pods with the same name.
    let name = pod.as_ref().map_or(KUBE_VIP, Pod::name);
    let mut others = pods_beside(&path)?.into_iter();
    match others.find(|(other_path, other)| *other_path != path && other.name() == name) {
        Some((twin, _)) => Err(Error::SeveralManifests(vec![path, twin])),
        None => Ok((path, pod)),
    }
}

/// The only pod in the folder of `default`, whatever its file is called.
pub(super) fn find_only(default: &Path) -> Result<(PathBuf, Option<Pod>), Error> {
    let mut pods = pods_beside(default)?;
    if pods.len() > 1 {
        return Err(Error::SeveralManifests(pods.into_iter().map(|(path, _)| path).collect()));
    }
    match pods.pop() {
        Some((path, pod)) => Ok((path, Some(pod))),
        None => Ok((default.to_owned(), read_target(default)?)),
    }
}

/// `None` if the file is missing or empty, as a failed redirection leaves it.
fn read_target(path: &Path) -> Result<Option<Pod>, Error> {
    if !path.exists() {
        return Ok(None);
    }
    let text = files::read_to_string(path, MAX_FILE_SIZE).map_err(Error::io("read", path))?;
    let document = parse_yaml(&text).map_err(|line| Error::InvalidYaml { path: path.to_owned(), line })?;
    if document.is_null() {
        return Ok(None);
    }
    Pod::new(document).map(Some).ok_or_else(|| Error::ForeignFile(path.to_owned()))
}

/// The pods of vipcast and kube-vip in the folder of `manifest`. The kubelet skips only names that start with a dot.
fn pods_beside(manifest: &Path) -> Result<Vec<(PathBuf, Pod)>, Error> {
    let Some(directory) = manifest.parent().filter(|directory| directory.exists()) else { return Ok(Vec::new()) };
    let mut pods = Vec::new();
    for entry in fs::read_dir(directory).map_err(Error::io("list", directory))? {
        let entry = entry.map_err(Error::io("list", directory))?;
        let path = entry.path();
        if entry.file_name().as_encoded_bytes().starts_with(b".") || !path.is_file() {
            continue;
        }
        // The kubelet cannot run a file that is no text either.
        let Ok(text) = files::read_to_string(&path, MAX_FILE_SIZE) else { continue };
        if !text.contains(KUBE_VIP) && !text.contains("vipcast") {
            continue;
        }
        let document = parse_yaml(&text).map_err(|line| Error::InvalidYaml { path: path.clone(), line })?;
        pods.extend(Pod::new(document).map(|pod| (path, pod)));
    }
    pods.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(pods)
}
