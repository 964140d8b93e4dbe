//! The build script. It gives optimized builds the commit and its date, which `vipcast version` prints.
//!
//! The variables `VIPCAST_COMMIT` and `VIPCAST_COMMIT_DATE` take precedence over Git. Debug builds do not query Git,
//! because they would be compiled again after each commit.

use std::path::Path;
use std::process::Command;

const COMMIT: &str = "VIPCAST_COMMIT";
const DATE: &str = "VIPCAST_COMMIT_DATE";

fn main() {
    println!("cargo::rerun-if-env-changed={COMMIT}");
    println!("cargo::rerun-if-env-changed={DATE}");
    if variable("PROFILE").as_deref() != Some("release") {
        return;
    }

    let Some(commit) = variable(COMMIT).or_else(checked_out_commit) else {
        println!("cargo::warning=`vipcast version` will lack the commit; build in a Git clone, or set {COMMIT}");
        return;
    };
    println!("cargo::rustc-env={COMMIT}={commit}");
    if let Some(date) = variable(DATE).or_else(|| date_of(&commit)) {
        println!("cargo::rustc-env={DATE}={date}");
    }
}

#[expect(clippy::disallowed_methods, reason = "the environment is the input of a build script")]
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Also makes Cargo run this script again when another commit is checked out.
fn checked_out_commit() -> Option<String> {
    for name in ["HEAD", "refs/heads", "reftable"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo takes a missing file for one that has changed.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--verify", "HEAD"])
}

/// Unlike the time of the build, that of the commit keeps the binary reproducible.
fn date_of(commit: &str) -> Option<String> {
    git(&["log", "-1", "--no-show-signature", "--format=%cd", "--date=format-local:%Y-%m-%dT%H:%M:%SZ", commit, "--"])
}

/// Git's output, or `None` without Git or a repository.
fn git(arguments: &[&str]) -> Option<String> {
    // Without the option, sources that are unpacked inside another repository would get its commit.
    let output = Command::new("git").arg("--git-dir=.git").args(arguments).env("TZ", "UTC0").output().ok()?;
    if !output.status.success() {
        return None;
    }
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
