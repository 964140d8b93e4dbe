//! The command-line interface.
//!
//! Preserves the released `vipcast::cli`. It re-exports `commands::cli` under the released names, and converts its
//! `Action` to [`Request`].

use std::ffi::OsString;

pub use crate::commands::cli::args::CheckFlags as CheckForm;
use crate::commands::cli::args::{self, Action};
pub use crate::commands::cli::control::{ControlRequest as Ask, Operation as What};
pub use crate::commands::cli::main;
pub use crate::commands::cli::manifest::ManifestRequest as Wanted;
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
        Action::Control(request, None) => Ok(Request::Ask(request)),
        Action::Control(_, Some(_)) => {
            Err("error: `drain --wait` is available only in the vipcast program\n".to_owned())
        }
        Action::Manifest(request, flags) => Ok(Request::Manifest(request, flags)),
        Action::Cluster(_) => Err("error: `status --cluster` is available only in the vipcast program\n".to_owned()),
    }
}
