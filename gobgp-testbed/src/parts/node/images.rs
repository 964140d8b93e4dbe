//! Builds container images from local programs, because the nodes cannot reach a registry.
//!
//! Each builder fills a root file system below the directory that it is given, and returns the image archive.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;

use super::Node;
use crate::host::capture;
use crate::parts::kubelet::libraries;
use crate::paths;

/// The name of [`busybox_image`].
pub const BUSYBOX: &str = "testbed.invalid/busybox:1";

/// One of this module's builders, such as [`busybox_image`].
type ImageBuilder = fn(&Path) -> Result<PathBuf>;

/// Builds the images in a temporary directory below `dir` and imports them on every node.
///
/// # Errors
/// If an image cannot be built or imported.
pub fn import(dir: &Path, images: &[ImageBuilder], nodes: &[&Node]) -> Result<()> {
    let dir = dir.join("images");
    fs::create_dir_all(&dir)?;
    for build in images {
        let image = build(&dir)?;
        for node in nodes {
            node.run(&format!("ctr -n k8s.io images import --no-unpack {}", image.display()))?;
        }
    }
    Ok(fs::remove_dir_all(dir)?)
}

/// [`kubernetes_images`] plus Debian's iptables, which kube-proxy needs.
///
/// # Errors
/// If iptables is not installed or a file cannot be written.
pub fn kubernetes_images_with_iptables(dir: &Path) -> Result<PathBuf> {
    let program = paths::debian("/usr/sbin/xtables-nft-multi", "iptables")?;
    let root = dir.join("kubernetes");
    let package_files = capture(Command::new("dpkg").args(["--listfiles", "iptables"]))?;
    let extensions: Vec<&str> = package_files.lines().filter(|file| file.contains("/xtables/")).collect();
    // The `statistic` extension, which balances over several endpoints, also needs libm.
    let statistic = extensions.iter().find(|file| file.contains("statistic")).context("iptables has no extensions")?;

    for extension in &extensions {
        copy_into(&root, Path::new(extension), extension)?;
    }
    copy_libraries(&root, &program)?;
    copy_libraries(&root, Path::new(statistic))?;
    // The program runs the command that its file name selects.
    for name in ["iptables", "iptables-save", "iptables-restore", "ip6tables", "ip6tables-save", "ip6tables-restore"] {
        copy_into(&root, &program, &format!("/usr/local/bin/{name}"))?;
    }
    // This adds Kubernetes to the same root.
    kubernetes_images(dir)
}

/// An image for workload pods. Its first argument selects the BusyBox applet.
///
/// # Errors
/// If BusyBox is not installed or a file cannot be written.
pub fn busybox_image(dir: &Path) -> Result<PathBuf> {
    let root = dir.join("busybox");
    copy_into(&root, &paths::debian("/bin/busybox", "busybox-static")?, "/busybox")?;
    pack_image(&root, "/busybox", &[BUSYBOX])
}

/// One image with all Kubernetes components, tagged with every name that kubeadm requests.
///
/// # Errors
/// If a file cannot be written.
pub fn kubernetes_images(dir: &Path) -> Result<PathBuf> {
    let kubeadm = paths::kubernetes("kubeadm")?;
    // Without a version, kubeadm would look up the latest release on the internet.
    let version = capture(Command::new(&kubeadm).args(["version", "-o", "short"]))?;
    let image_list =
        capture(Command::new(kubeadm).args(["config", "images", "list", "--kubernetes-version", version.trim()]))?;
    let names: Vec<&str> = image_list.lines().chain(["registry.k8s.io/pause:latest"]).collect();

    let root = dir.join("kubernetes");
    // conda-forge's programs need the dynamic loader, which `ldd` lists only for a program that also has libraries.
    copy_libraries(&root, Path::new("/bin/true"))?;
    for name in ["etcd", "pause"] {
        copy_into(&root, &paths::cached(name)?, &format!("/usr/local/bin/{name}"))?;
    }
    for name in ["kube-apiserver", "kube-controller-manager", "kube-proxy", "kube-scheduler"] {
        // Built from source, the components are links to one large binary, which the image needs only once.
        let program = paths::kubernetes(name)?.canonicalize()?;
        let target = format!("/usr/local/lib/{}", program.file_name().unwrap_or_default().display());
        copy_into(&root, &program, &target)?;
        symlink(&target, root.join("usr/local/bin").join(name))?;
    }
    pack_image(&root, "/usr/local/bin/pause", &names)
}

/// An image of the vipcast under test, with the name used in the documentation.
///
/// # Errors
/// If a file cannot be written.
pub fn vipcast_image(dir: &Path) -> Result<PathBuf> {
    let program = paths::vipcast()?;
    let root = dir.join("vipcast");
    copy_libraries(&root, &program)?;
    copy_into(&root, &program, "/vipcast")?;
    capture(Command::new("strip").arg(root.join("vipcast")))?;
    // kube-vip's manifests run the program by this name.
    fs::hard_link(root.join("vipcast"), root.join("kube-vip"))?;
    pack_image(&root, "/kube-vip", &["docker.io/library/vipcast:0.1.0"])
}

/// Copies the shared libraries that `program` needs to the same paths below `root`.
fn copy_libraries(root: &Path, program: &Path) -> Result<()> {
    for library in libraries(program) {
        copy_into(root, Path::new(&library), &library)?;
    }
    Ok(())
}

/// Copies a file of the host to the absolute path `target` below `root`.
fn copy_into(root: &Path, file: &Path, target: &str) -> Result<()> {
    let target = root.join(target.trim_start_matches('/'));
    fs::create_dir_all(target.parent().context("the file has no parent directory")?)?;
    fs::copy(file, target).with_context(|| format!("failed to copy {}", file.display()))?;
    Ok(())
}

/// Converts a root directory into an image archive in `podman save` format, named after the directory.
fn pack_image(root: &Path, entrypoint: &str, names: &[&str]) -> Result<PathBuf> {
    let image = root.with_extension("image");
    let archive = root.with_extension("tar");
    fs::create_dir_all(&image)?;

    let layer = image.join("layer.tar");
    tar(root, &layer)?;
    let digest = capture(Command::new("sha256sum").arg(&layer))?;
    let digest = digest.split_whitespace().next().unwrap_or_default();

    let architecture = capture(Command::new("dpkg").arg("--print-architecture"))?;
    let config = json!({
        "architecture": architecture.trim(), "os": "linux",
        "config": {"Entrypoint": [entrypoint], "Env": ["PATH=/usr/local/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
    });
    fs::write(image.join("config.json"), config.to_string())?;
    let manifest = json!([{"Config": "config.json", "Layers": ["layer.tar"], "RepoTags": names}]);
    fs::write(image.join("manifest.json"), manifest.to_string())?;

    tar(&image, &archive)?;
    fs::remove_dir_all(image)?;
    fs::remove_dir_all(root)?;
    Ok(archive)
}

fn tar(directory: &Path, archive: &Path) -> Result<()> {
    let mut command = Command::new("tar");
    command.arg("-C").arg(directory).arg("-cf").arg(archive).arg(".");
    capture(&mut command).map(drop)
}
