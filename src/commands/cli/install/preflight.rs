//! Runs `check` on the pod of a change, and adds what only a kubelet would find out.

use std::io::{IsTerminal as _, stdout};
use std::path::Path;
use std::process::{Command, Stdio};

use super::change::Change;
use super::command::InstallRequest;
use super::error::Error;
use super::options::Options;
use super::pod::{Pod, text_at};
use super::{Installation, print, report};
use crate::commands::cli::args::CheckFlags;
use crate::commands::cli::{facts, file, preflight_results};
use crate::commands::preflight::Layout;
use vipcast_settings::options::KUBECONFIG;
use vipcast_settings::{Checked, RuntimeInputs, check};

/// The exit code of a failed `check`.
const FAILED: u8 = 1;

/// Validates the options as the new pod will, with the secrets that are yet to be written. `None` for kube-vip.
pub(super) fn validate(change: &Change) -> Result<Option<Checked>, Error> {
    if change.after.is_kube_vip() {
        return Ok(None);
    }
    let options = Options::of(&change.after)?;
    let inputs = RuntimeInputs::default();
    let raw = file::merge(&options.raw(), &inputs)?;
    let mut facts = facts::read(&raw, &inputs);
    for (path, content) in &mut facts.password_files {
        if let Some(Some(new_content)) = change.files.get(path) {
            *content = Ok(new_content.clone().into());
        }
    }
    Ok(Some(check(&raw, options.command, &facts)?))
}

/// Prints the results of `check`, and fails if the new pod would not work.
pub(super) fn run(
    request: &InstallRequest,
    installation: &Installation<'_>,
    mut checked: Checked,
) -> Result<(), Error> {
    // The checks compare the options with the running process, whose socket may be another one.
    if let Some(process) = &installation.process {
        checked.config.control_socket = Some(process.socket.clone());
    }
    let results = preflight_results(&checked, CheckFlags { json: false, fix_hints: false, offline: false });
    let layout = if stdout().is_terminal() { Layout::Wrapped } else { Layout::Lines };
    print(&(results.text(layout, "", false) + "\n"));
    if request.is_forced {
        return Ok(());
    }
    if results.exit_code() == FAILED {
        return Err(Error::Preflight);
    }

    let change = &installation.change;
    if installation.is_node_running {
        check_mounts(change)?;
    }
    let image = change.after.image();
    if change.before.as_ref().map(Pod::image) != Some(image) && lacks_image(image) {
        // The kubelet stops the old pod before it pulls the image of the new one.
        if installation.is_node_running && change.before.is_some() {
            return Err(Error::MissingImage(image.to_owned()));
        }
        report(format_args!("warning: this node lacks the image {image}, so the kubelet will try to pull it"));
    }
    Ok(())
}

/// The kubelet would wait for a missing file forever.
pub(super) fn check_mounts(change: &Change) -> Result<(), Error> {
    for mount in change.after.mounts() {
        let path = mount.source();
        let must_exist = matches!(text_at(mount.volume, "/hostPath/type"), "File" | "Directory");
        let is_written = change.files.keys().any(|file| file.starts_with(path));
        if must_exist && !is_written && !path.exists() {
            let is_kubeconfig = mount.path() == Path::new(KUBECONFIG.default);
            let remedy =
                if is_kubeconfig { "; name this node's kubeconfig with --k8sConfigPath" } else { "; create it" };
            return Err(Error::MissingMount { path: path.to_owned(), remedy });
        }
    }
    Ok(())
}

/// Whether containerd has images for Kubernetes, but not this one. Another runtime is not asked.
fn lacks_image(image: &str) -> bool {
    let output = Command::new("ctr").args(["-n", "k8s.io", "images", "ls", "-q"]).stdin(Stdio::null()).output();
    let Ok(output) = output else { return false };
    let names = String::from_utf8_lossy(&output.stdout);
    output.status.success() && !names.trim().is_empty() && !names.lines().any(|name| is_same_image(name, image))
}

/// Whether containerd's `name` is that of the manifest's `image`, which may omit Docker Hub.
pub(super) fn is_same_image(name: &str, image: &str) -> bool {
    if let Some((_, digest)) = image.split_once('@') {
        return name.ends_with(digest);
    }
    let short = |reference: &str| reference.trim_start_matches("docker.io/").trim_start_matches("library/").to_owned();
    short(name) == short(image)
}
