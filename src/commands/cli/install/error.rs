//! Why `install` stops. No message quotes a manifest, which may hold passwords.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use vipcast_base::findings::summarize;
use vipcast_settings::ConfigErrors;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("install changes files in /etc/kubernetes; run it as root, with sudo")]
    NotRoot,
    #[error("another `vipcast install` is running on this node; repeat this command when it has ended")]
    Busy,
    #[error("failed to {action} {}: {source}", .path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    Options(#[from] ConfigErrors),
    #[error("{} is not valid YAML in line {line}; correct it, or move it out of that folder", .path.display())]
    InvalidYaml { path: PathBuf, line: u64 },
    #[error("{} is no pod of vipcast or kube-vip; move it away, or name another file with --manifest", .0.display())]
    ForeignFile(PathBuf),
    #[error(
        "{} each have a pod of vipcast or kube-vip, and the kubelet reads them all; move copies out of that folder, \
         or select one of two different pods with --manifest",
        summarize(.0.iter().map(|path| path.display().to_string()))
    )]
    SeveralManifests(Vec<PathBuf>),
    #[error(
        "the installed pod has a command or args that install cannot keep; make them `manager` with valid options, or \
         move the manifest out of its folder"
    )]
    ForeignCommand,
    #[error(
        "the installed pod's args refer to the variable {0}, which install cannot keep; set that option in env instead, \
         below that variable"
    )]
    VariableInArgs(String),
    #[error("this node runs kube-vip; to migrate it, add --image with vipcast's image (docs/install/from-kube-vip.md)")]
    RunsKubeVip,
    #[error(
        "--image: {0:?} is kube-vip; name vipcast's image, or return to kube-vip with --rollback or \
         a manifest from /etc/kubernetes/vipcast-backups"
    )]
    KubeVipImage(String),
    #[error(
        "kube-vip runs with svc_election, so Services would have two owners until all nodes have migrated; run this \
         command with --force on all nodes at once"
    )]
    ServicesElection,
    #[error("--inCluster: a static pod may not use a service account; remove it")]
    InCluster,
    #[error("x stands for a stored secret, but {} does not exist; give {description} in its place", .path.display())]
    NotStored { path: PathBuf, description: String },
    #[error("--rollback restores the previous options and image; give it none")]
    RollbackWithOptions,
    #[error(
        "there is no earlier manifest to roll back to; to remove the pod, see docs/operate/upgrading.md#uninstalling"
    )]
    NoBackup,
    #[error(
        "--controlSocket is off, so install cannot tell whether the pod is ready; set a path, or add --timeout 0 to \
         skip the wait"
    )]
    NoSocket,
    #[error("the pod would not start, because it mounts {}, which does not exist{remedy}", .path.display())]
    MissingMount { path: PathBuf, remedy: &'static str },
    #[error(
        "this node lacks the image {0}; load it (docs/install/image.md), run `crictl pull {0}`, or add --force to let \
         the kubelet pull it"
    )]
    MissingImage(String),
    #[error("nothing was changed, because a preflight check has failed; correct the error above, or add --force")]
    Preflight,
    #[error("nothing was changed, because the node is running and stdin is no terminal; add --yes to confirm")]
    NoTerminal,
    #[error("nothing was changed")]
    Declined,
    #[error("the pod is not ready after {} s: {cause}", .timeout.as_secs())]
    NotReady { timeout: Duration, cause: String },
    #[error("the files are up to date, but the pod is not ready: {0}")]
    UnchangedButNotReady(String),
    #[error("the change has failed, and the previous manifest and passwords are restored")]
    Restored,
    #[error("the previous manifest and passwords are restored, but their pod is not ready either: {0}")]
    RestoredButNotReady(String),
    #[error("the installation has failed, and is undone; to keep such a pod for inspection, add --timeout 0")]
    Removed,
    #[error("the rollback is not undone, because the pod was not ready before it either")]
    RollbackStays,
    #[error("the previous files are NOT restored: {0}; correct that, and run `vipcast install --rollback`")]
    NotRestored(Box<Self>),
}

impl Error {
    /// A converter for `map_err`.
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, path: path.to_owned(), source }
    }
}
