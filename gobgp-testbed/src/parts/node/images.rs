//! Builds container images from local programs, because the nodes cannot reach a registry.
//!
//! Each builder fills a root file system below the directory that it is given, and returns the image archive.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::Node;
use crate::host::capture;
use crate::parts::kubelet::libraries;
use crate::parts::readme::repository_file;
use crate::paths;

/// The name of [`busybox_image`].
pub const BUSYBOX: &str = "testbed.invalid/busybox:1";

/// The name of [`kube_vip_release_image`].
pub const KUBE_VIP_RELEASE: &str = "ghcr.io/kube-vip/kube-vip:v1.2.1";

/// The name of [`vipcast_image`].
const VIPCAST: &str = "docker.io/library/vipcast:0.1.0";
/// The name of [`kube_vip_image`].
const KUBE_VIP_TAG: &str = "docker.io/library/vipcast:0.1.0-kube-vip";

/// Whether a container gets a terminal, as with `docker run -it`. A terminal merges stderr into stdout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Terminal {
    /// `docker run -it`.
    Attached,
    /// `docker run`.
    None,
}

/// What an image runs.
struct ImageConfig {
    entrypoint: Vec<String>,
    /// `NAME=VALUE`, apart from `PATH`.
    env: Vec<String>,
}

impl ImageConfig {
    fn program(path: &str) -> Self {
        Self { entrypoint: vec![path.to_owned()], env: Vec::new() }
    }

    /// The configuration of one of the Containerfile's targets.
    fn of_target(target: &str) -> Result<Self> {
        let text = repository_file("Containerfile")?;
        let (_, rest) = text.split_once(&format!("FROM scratch AS {target}\n")).context("no such target")?;
        let mut config = Self { entrypoint: Vec::new(), env: Vec::new() };
        for line in rest.lines().take_while(|line| !line.is_empty()) {
            match line.split_once(' ') {
                Some(("ENTRYPOINT", list)) => config.entrypoint = serde_json::from_str(list)?,
                Some(("ENV", assignment)) => config.env.push(assignment.to_owned()),
                Some(("COPY" | "#", _)) => {}
                _ => bail!("the testbed cannot build {line:?} of the Containerfile"),
            }
        }
        Ok(config)
    }

    fn to_json(&self) -> Value {
        let env = [&["PATH=/usr/local/bin".to_owned()], self.env.as_slice()].concat();
        json!({"Entrypoint": self.entrypoint, "Env": env})
    }
}

/// A node's shell command for `docker run --network host --rm IMAGE ARGUMENTS`, where the image is [`kube_vip_image`].
/// The arguments must not contain single quotes.
///
/// # Errors
/// If the Containerfile cannot be read.
pub fn run_kube_vip_image(terminal: Terminal, arguments: &str) -> Result<String> {
    // Unlike Docker, `ctr` replaces the entry point with the arguments. It does apply the image's environment.
    let entrypoint = ImageConfig::of_target("kube-vip")?.entrypoint.join(" ");
    // All nodes share the host's cgroups, so the container gets none of its own.
    let run = "ctr -n k8s.io run --rm --net-host --cgroup=";
    Ok(match terminal {
        Terminal::None => format!("{run} {KUBE_VIP_TAG} generator {entrypoint} {arguments}"),
        // `script` stands in for the operator's terminal. It would echo the end of its input, so that stays open.
        Terminal::Attached => format!(
            "mkfifo /run/keyboard && \
             script -qec '{run} --tty {KUBE_VIP_TAG} generator {entrypoint} {arguments}' /dev/null 0<>/run/keyboard"
        ),
    })
}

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
    pack_image(&root, &ImageConfig::program("/busybox"), &[BUSYBOX])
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
    pack_image(&root, &ImageConfig::program("/usr/local/bin/pause"), &names)
}

/// An image of the vipcast under test, with the name used in the documentation.
///
/// # Errors
/// If a file cannot be written.
pub fn vipcast_image(dir: &Path) -> Result<PathBuf> {
    containerfile_image(dir, "vipcast", VIPCAST)
}

/// Its variant `VERSION-kube-vip`, for [`run_kube_vip_image`]. The manifests that it prints name [`vipcast_image`].
///
/// # Errors
/// If a file cannot be written.
pub fn kube_vip_image(dir: &Path) -> Result<PathBuf> {
    containerfile_image(dir, "kube-vip", KUBE_VIP_TAG)
}

/// An image of kube-vip itself.
///
/// # Errors
/// If kube-vip has not been built, or a file cannot be written.
pub fn kube_vip_release_image(dir: &Path) -> Result<PathBuf> {
    let program = paths::cached("kube-vip")?;
    let root = dir.join("kube-vip-release");
    copy_libraries(&root, &program)?;
    copy_into(&root, &program, "/kube-vip")?;
    pack_image(&root, &ImageConfig::program("/kube-vip"), &[KUBE_VIP_RELEASE])
}

/// A target of the Containerfile, with the vipcast under test.
fn containerfile_image(dir: &Path, target: &str, name: &str) -> Result<PathBuf> {
    let program = paths::vipcast()?;
    let root = dir.join(target);
    copy_libraries(&root, &program)?;
    copy_into(&root, &program, "/vipcast")?;
    capture(Command::new("strip").arg(root.join("vipcast")))?;
    // kube-vip's manifests run the program by this name.
    fs::hard_link(root.join("vipcast"), root.join("kube-vip"))?;
    pack_image(&root, &ImageConfig::of_target(target)?, &[name])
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
fn pack_image(root: &Path, config: &ImageConfig, names: &[&str]) -> Result<PathBuf> {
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
        "config": config.to_json(),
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
