//! The command-line interface.
//!
//! Preserves the released `vipcast::cli`. It re-exports `commands::cli` under the released names, and converts its
//! `Action` to [`Request`].

use std::ffi::OsString;

pub use crate::commands::cli::args::CheckFlags as CheckForm;
use crate::commands::cli::args::{self, Action};
use crate::commands::cli::control::DrainFlags;
pub use crate::commands::cli::control::{ControlRequest as Ask, Operation as What};
pub use crate::commands::cli::main;
use crate::commands::cli::manifest::{ManifestKind, ManifestRequest};
use crate::settings::Command;
use crate::settings::options::Spec;

/// What the command line asks for.
#[derive(Clone)]
pub enum Request {
    /// Print this text.
    Print(String),
    /// Print the version.
    Version,
    /// Print the JSON schema of configuration files.
    Schema,
    /// Run the daemon with these flags, in their order.
    Run(Command, Vec<(&'static Spec, String)>),
    /// Validate these flags and run the preflight checks.
    Check(Vec<(&'static Spec, String)>, CheckForm),
    /// Send a request to the running daemon.
    Ask(Ask),
    /// Generate a manifest from these flags.
    Manifest(Wanted, Vec<(&'static Spec, String)>),
}

/// The manifest-specific options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// What to print.
    pub what: ManifestKind,
    /// `--inCluster`: a service account instead of a kubeconfig.
    pub in_cluster: bool,
    /// `--taint`: run only on control-plane nodes, and tolerate their taints.
    pub taint: bool,
    /// `--passwordInManifest`: print secrets too.
    pub password_in_manifest: bool,
    /// `--image`.
    pub image: Option<String>,
    /// Whether `kubeadm join --config` was given.
    pub config: bool,
}

impl Wanted {
    fn from_internal(request: ManifestRequest) -> Self {
        let ManifestRequest { what, in_cluster, taint, password_in_manifest, image, config } = request;
        Self { what, in_cluster, taint, password_in_manifest: password_in_manifest == Some(true), image, config }
    }
}

/// Parses a command line that starts with the program name. A second program path is skipped, because old kube-vip
/// manifests pass `/kube-vip` twice.
///
/// # Errors
/// The usage error to print. It omits option values.
pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Request, String> {
    match args::parse(arguments).map_err(|error| error.to_string())? {
        Action::Print(text) => Ok(Request::Print(text)),
        Action::Version => Ok(Request::Version),
        Action::Schema => Ok(Request::Schema),
        Action::Run(daemon) => Ok(Request::Run(daemon.command, daemon.flags)),
        Action::Check(daemon, check) => Ok(Request::Check(daemon.flags, check)),
        Action::Control(request, flags) if flags == DrainFlags::default() => Ok(Request::Ask(request)),
        Action::Probe(request) => Ok(Request::Ask(request)),
        Action::Control(..) => {
            Err("error: `drain --wait` and `drain --force` are available only in the vipcast program\n".to_owned())
        }
        Action::Manifest(request, flags) => Ok(Request::Manifest(Wanted::from_internal(request), flags)),
        Action::Cluster(_) => Err("error: `status --cluster` is available only in the vipcast program\n".to_owned()),
    }
}
