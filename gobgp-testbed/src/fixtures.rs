//! `testbed fixtures`: captures and decodes messages from real routers for bgp-fixtures/.
//!
//! vipcast peers with each router, and the router's messages are recorded. They are decoded twice, independently of
//! vipcast: by Wireshark for the reader, and by [`summary`] for the replay tests.

mod file;
mod recording;
mod sessions;
mod summary;
mod wireshark;

use std::path::Path;

use anyhow::{Result, ensure};

use crate::parts::router::RouterKind;
use crate::paths;
use crate::site::{Site, check_tools};

/// The routers that have fixtures.
const KINDS: [RouterKind; 5] = RouterKind::WITH_EXABGP;

/// Regenerates `<directory>/<router>/<name>.txt` for all routers, or the named ones.
///
/// # Errors
/// If a program is missing, a router does not send the expected message, or a file cannot be written.
pub fn refresh(directory: &Path, routers: &[&str]) -> Result<()> {
    check_tools()?;
    // Subdirectories are deleted below, so reject a mistyped path.
    ensure!(directory.join("README.md").exists(), "{} is not bgp-fixtures/", directory.display());
    let router_names = KINDS.map(|kind| kind.to_string());
    for &name in routers {
        let is_known = router_names.iter().any(|known_name| known_name == name);
        ensure!(is_known, "unknown router {name:?}; expected one of {}", router_names.join(", "));
    }

    let mut site = Site::build()?;
    for kind in KINDS {
        if !routers.is_empty() && !routers.contains(&kind.to_string().as_str()) {
            continue;
        }
        refresh_router(&mut site, kind, &directory.join(kind.to_string()))?;
    }
    Ok(())
}

/// Records all fixtures of one router, and replaces the content of its directory with them.
fn refresh_router(site: &mut Site, kind: RouterKind, directory: &Path) -> Result<()> {
    println!("{kind} ...");
    let version = router_version(kind)?;
    let fixtures = sessions::record_all(site, kind)?;
    let messages: Vec<&[u8]> = fixtures.iter().map(|fixture| fixture.bytes.as_slice()).collect();
    let dissections = wireshark::read(site, &messages)?;

    // The old fixtures are deleted only after all programs have succeeded.
    if directory.exists() {
        std::fs::remove_dir_all(directory)?;
    }
    std::fs::create_dir_all(directory)?;
    for (fixture, dissection) in fixtures.iter().zip(&dissections) {
        std::fs::write(directory.join(format!("{}.txt", fixture.name)), fixture.render(&version, dissection))?;
    }
    println!("  {} fixtures of {version}", fixtures.len());
    Ok(())
}

/// The router's name and version, with which each of its fixtures starts.
fn router_version(kind: RouterKind) -> Result<String> {
    match kind {
        RouterKind::Gobgpd => Ok(paths::gobgpd_version()?.replace("gobgpd", "GoBGP")),
        RouterKind::Frr => name_with_version("FRR", "frr"),
        RouterKind::Bird => name_with_version("BIRD", "bird2"),
        RouterKind::Openbgpd => name_with_version("OpenBGPD", "openbgpd"),
        RouterKind::Exabgp => name_with_version("ExaBGP", "exabgp"),
    }
}

fn name_with_version(name: &str, package: &str) -> Result<String> {
    let version = paths::debian_version(package)?;
    Ok(format!("{name} {version}"))
}
