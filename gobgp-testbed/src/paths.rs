//! Locates external programs and reads their versions. This is the only module that reads the environment.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::host::capture;

/// The `PATH` of programs that start with an empty environment. It must lead to `ip`, which enters their namespace.
pub const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

#[expect(clippy::disallowed_methods, reason = "the testbed's own environment, read here and nowhere else")]
fn path_from_environment(name: &str) -> Option<PathBuf> {
    env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

fn require_existing(path: PathBuf, hint: &str) -> Result<PathBuf> {
    ensure!(path.exists(), "{} is missing: {hint}", path.display());
    Ok(path)
}

/// A program from a Debian package.
///
/// # Errors
/// If it is not installed. The error names the package.
pub fn debian(path: &str, package: &str) -> Result<PathBuf> {
    require_existing(
        PathBuf::from(path),
        &format!("apt-get install {package}, or use gobgp-testbed/run, which installs it"),
    )
}

/// The installed version of a Debian package.
pub(crate) fn debian_version(package: &str) -> Result<String> {
    capture(Command::new("dpkg-query").args(["-W", "-f", "${Version}", package]))
}

/// The line that `gobgpd --version` prints.
pub(crate) fn gobgpd_version() -> Result<String> {
    let output = capture(Command::new(cached("gobgpd")?).arg("--version"))?;
    Ok(output.trim().to_owned())
}

fn cache_dir() -> Result<PathBuf> {
    if let Some(cache) = path_from_environment("TESTBED_CACHE") {
        return Ok(cache);
    }
    let home = path_from_environment("HOME").context("neither TESTBED_CACHE nor HOME is set")?;
    Ok(home.join(".cache/vipcast-testbed"))
}

/// A program that `gobgp-testbed/run` provides, from the directory in `TESTBED_PROGRAMS`. The default is that of the
/// full suite.
///
/// # Errors
/// If it has not been built.
pub fn cached(name: &str) -> Result<PathBuf> {
    let dir = match path_from_environment("TESTBED_PROGRAMS") {
        Some(dir) => dir,
        None => cache_dir()?.join("bin"),
    };
    require_existing(dir.join(name), "use gobgp-testbed/run, which builds it")
}

/// A daemon of Debian 13's FRR or BIRD 3.
pub(crate) fn current_router(name: &str) -> Result<PathBuf> {
    require_existing(cache_dir()?.join("routers/bin").join(name), "use gobgp-testbed/run, which fetches it")
}

/// The version of the package from which such a daemon comes.
pub(crate) fn current_router_version(package: &str) -> Result<String> {
    let file = cache_dir()?.join("routers/versions").join(package);
    let version = std::fs::read_to_string(&file).with_context(|| format!("failed to read {}", file.display()))?;
    Ok(version.trim().to_owned())
}

/// The earlier release of vipcast with this commit.
pub(crate) fn release(commit: &str) -> Result<PathBuf> {
    require_existing(cache_dir()?.join(format!("bin/vipcast-{commit}")), "use gobgp-testbed/run, which builds it")
}

/// A Kubernetes component, `helm` or `kustomize`, from the directory in `TESTBED_KUBERNETES`. The default is the one
/// that was built from source.
///
/// # Errors
/// If it is missing.
pub fn kubernetes(name: &str) -> Result<PathBuf> {
    let dir = match path_from_environment("TESTBED_KUBERNETES") {
        Some(dir) => dir,
        None => cache_dir()?.join("kubernetes-source/bin"),
    };
    require_existing(dir.join(name), "use gobgp-testbed/run, which installs it")
}

/// The file in which a test run updates the scenarios' durations, from `TESTBED_DURATIONS`.
#[must_use]
pub fn durations() -> Option<PathBuf> {
    path_from_environment("TESTBED_DURATIONS")
}

/// The file for a screenshot of the status page, from `TESTBED_PICTURE`.
#[must_use]
pub fn screenshot() -> Option<PathBuf> {
    path_from_environment("TESTBED_PICTURE")
}

/// The seeds for the differential test with MetalLB, from `TESTBED_SEEDS`.
#[must_use]
pub fn seeds() -> Option<String> {
    path_from_environment("TESTBED_SEEDS").map(|seeds| seeds.display().to_string())
}

/// `etcd` or `kube-apiserver` from `KUBEBUILDER_ASSETS` (the envtest convention), if that is set.
fn envtest_asset(name: &str) -> Option<PathBuf> {
    path_from_environment("KUBEBUILDER_ASSETS").map(|dir| dir.join(name)).filter(|path| path.exists())
}

/// The kube-apiserver.
///
/// # Errors
/// If it is missing.
pub fn kube_apiserver() -> Result<PathBuf> {
    envtest_asset("kube-apiserver").map_or_else(|| kubernetes("kube-apiserver"), Ok)
}

/// The etcd server.
///
/// # Errors
/// If it is missing.
pub fn etcd() -> Result<PathBuf> {
    envtest_asset("etcd").map_or_else(|| debian("/usr/bin/etcd", "etcd-server"), Ok)
}

/// The vipcast under test: `VIPCAST_BIN`, or the binary next to this program.
///
/// # Errors
/// If it is missing.
pub fn vipcast() -> Result<PathBuf> {
    let path = match path_from_environment("VIPCAST_BIN") {
        Some(path) => path,
        None => current_exe()?.parent().unwrap_or(Path::new(".")).join("vipcast"),
    };
    // A missing file has no canonical path, and is reported as it was given.
    let path = path.canonicalize().unwrap_or(path);
    require_existing(path, "cargo build, or set VIPCAST_BIN")
}

/// This program, to run its own subcommands inside a namespace.
///
/// # Errors
/// If its path cannot be determined.
pub fn current_exe() -> Result<PathBuf> {
    env::current_exe().context("failed to find the testbed's executable")
}
