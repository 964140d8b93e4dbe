//! The release of vipcast that users run, from which the upgrade scenarios start.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::host::capture;
use crate::outcome::skip;
use crate::paths;

pub(crate) const COMMIT: &str = "1f4b0e4";

/// The release's binary.
///
/// # Errors
/// If it has not been built. That skips the scenario only if the checkout lacks the commit, as a shallow clone does.
pub fn program() -> Result<PathBuf> {
    let program = paths::release(COMMIT);
    if program.is_err() && !is_in_history() {
        return skip(&format!("the release {COMMIT} was not built, because this checkout lacks its commit"));
    }
    program
}

fn is_in_history() -> bool {
    let mut git = Command::new("git");
    git.args(["-C", env!("CARGO_MANIFEST_DIR"), "cat-file", "-e", &format!("{COMMIT}^{{commit}}")]);
    capture(&mut git).is_ok()
}
