//! The earlier releases of vipcast, from which the upgrade scenarios start.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::host::capture;
use crate::outcome::skip;
use crate::paths;

/// A release, named for the stored data that it added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// The last release without heartbeats and placement.
    Format2,
    /// The last release that cannot shard the plan.
    Format3,
    /// The last release that binds the addresses of MetalLB's pools.
    Format4,
    /// The last release whose routes carry the term, and which keeps connections by default.
    Format5,
    /// The last release whose nodes publish neither impairments nor patience.
    Format6,
    /// The first release that publishes them.
    Format7,
    /// The release that users run.
    Latest,
}

impl Release {
    /// Its commit.
    #[must_use]
    pub const fn commit(self) -> &'static str {
        match self {
            Self::Format2 => "baa83df",
            Self::Format3 => "79f0222",
            Self::Format4 => "3aa90bb",
            Self::Format5 => "17bd208",
            Self::Format6 => "9af4179",
            Self::Format7 => "fa448e2",
            Self::Latest => "1f4b0e4",
        }
    }

    /// Its binary.
    ///
    /// # Errors
    /// If it has not been built. That skips the scenario only if the checkout lacks the commit, as a shallow clone does.
    pub fn program(self) -> Result<PathBuf> {
        let commit = self.commit();
        let program = paths::release(commit);
        if program.is_err() && !is_in_history(commit) {
            return skip(&format!("the release {commit} was not built, because this checkout lacks its commit"));
        }
        program
    }
}

fn is_in_history(commit: &str) -> bool {
    let mut git = Command::new("git");
    git.args(["-C", env!("CARGO_MANIFEST_DIR"), "cat-file", "-e", &format!("{commit}^{{commit}}")]);
    capture(&mut git).is_ok()
}
