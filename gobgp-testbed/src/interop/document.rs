//! Renders the interoperability matrix, and its summary in the last section of `docs/configure/routers.md`.

use std::fmt::Write;
use std::path::Path;

use anyhow::{Context, Result};

use super::cell::{Cell, HOLD_TIMES, MISMATCHES, Md5};
use crate::parts::router::{Generation, RouterKind};
use crate::paths;

/// The result of one session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CellResult {
    /// The session was established, and both routes were advertised, updated and withdrawn.
    Established,
    /// No session was established, as expected.
    Refused,
    /// An unexpected result, with its reason.
    Failed(String),
}

impl CellResult {
    pub(super) fn of(cell: Cell, failure: Option<String>) -> Self {
        match failure {
            Some(reason) => Self::Failed(reason),
            None if cell.md5.can_establish() => Self::Established,
            None => Self::Refused,
        }
    }

    pub(super) fn is_failure(&self) -> bool {
        matches!(self, Self::Failed(_))
    }

    fn label(&self) -> &'static str {
        match self {
            Self::Established => "yes",
            Self::Refused => "none",
            Self::Failed(_) => "**FAILED**",
        }
    }
}

/// The results of one router.
pub(super) struct Report {
    pub version: String,
    pub failure_count: usize,
}

/// Renders the table of one router, followed by the reasons for any failures.
pub(super) fn table(results: &[(Cell, CellResult)]) -> String {
    let mut text = "| session |".to_owned();
    let _ = writeln!(
        text,
        "{}{}{}",
        hold_time_headings(""),
        hold_time_headings("MD5, "),
        MISMATCHES.map(|md5| format!(" {} |", key_name(md5))).concat()
    );
    // Each hold time has a column with and without a key.
    let column_count = HOLD_TIMES.len() * 2 + MISMATCHES.len();
    let _ = writeln!(text, "|---|{}", "---|".repeat(column_count));

    // The results are in the order of `cells`: row by row, and within a row as in the headings.
    for row in results.chunk_by(|(a, _), (b, _)| is_same_row(*a, *b)) {
        let Some((cell, _)) = row.first() else { continue };
        let columns: String = row.iter().map(|(_, result)| format!(" {} |", result.label())).collect();
        let _ = writeln!(text, "| {} |{columns}", row_name(*cell));
    }

    for (cell, result) in results {
        if let CellResult::Failed(reason) = result {
            let row = row_name(*cell);
            let key = key_name(cell.md5);
            let _ = writeln!(text, "\nFailed: {row}, hold {}, {key}: {reason}", cell.hold);
        }
    }
    text
}

/// One column heading per hold time, each with this prefix.
fn hold_time_headings(prefix: &str) -> String {
    HOLD_TIMES.map(|hold| format!(" {prefix}hold {hold} |")).concat()
}

fn is_same_row(a: Cell, b: Cell) -> bool {
    a.is_ipv6 == b.is_ipv6 && a.is_ibgp == b.is_ibgp && a.multihop == b.multihop
}

fn row_name(cell: Cell) -> String {
    let family = if cell.is_ipv6 { "IPv6" } else { "IPv4" };
    let kind = if cell.is_ibgp { "iBGP" } else { "eBGP" };
    let hops = if cell.multihop { "two hops" } else { "one hop" };
    format!("{family} {kind}, {hops}")
}

fn key_name(md5: Md5) -> &'static str {
    match md5 {
        Md5::None => "no key",
        Md5::Matching => "right key",
        Md5::Wrong => "wrong key",
        Md5::VipcastOnly => "key on vipcast only",
        Md5::RouterOnly => "key on router only",
    }
}

/// The router's name and version, from its package or its own output.
pub(super) fn version(kind: RouterKind, generation: Generation) -> Result<String> {
    let (name, package) = match kind {
        RouterKind::Gobgpd => return Ok(format!("GoBGP {}", upstream_version(&paths::gobgpd_version()?))),
        RouterKind::Bird if generation == Generation::Current => ("BIRD", "bird3"),
        RouterKind::Bird => ("BIRD", "bird2"),
        RouterKind::Frr => ("FRR", "frr"),
        RouterKind::Openbgpd => ("OpenBGPD", "openbgpd"),
        RouterKind::Exabgp => ("ExaBGP", "exabgp"),
    };
    let version = match generation {
        Generation::Installed => paths::debian_version(package)?,
        Generation::Current => paths::current_router_version(package)?,
    };
    Ok(format!("{name} {}", upstream_version(&version)))
}

/// The last word of `text`, without Debian's revision.
fn upstream_version(text: &str) -> &str {
    let version = text.rsplit_once(' ').map_or(text, |(_, last)| last);
    version.rsplit_once('-').map_or(version, |(upstream, _)| upstream)
}

const PAGE: &str = "docs/configure/routers.md";
/// The generated text runs from this heading to the end of the page.
const HEADING: &str = "\n## Interoperability\n\n";

const INTRODUCTION: &str = "\
Each router is tested with IPv4 and IPv6, eBGP and iBGP, one and two hops, hold times of 0, 3, 9 and 90 s,
and with and without TCP-MD5.

";

fn section(reports: &[Report]) -> String {
    let (passed, failed): (Vec<_>, Vec<_>) = reports.iter().partition(|report| report.failure_count == 0);
    let passed: Vec<&str> = passed.iter().map(|report| report.version.as_str()).collect();
    let mut text = format!("{INTRODUCTION}These pass every test: {}.\n", passed.join(", "));
    for Report { version, failure_count } in failed {
        let _ = writeln!(text, "**{version} fails {failure_count} of them.**");
    }
    text
}

/// Replaces the generated section of the page.
pub(super) fn write(reports: &[Report]) -> Result<()> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE);
    let old = std::fs::read_to_string(&file).with_context(|| format!("failed to read {}", file.display()))?;
    let (guide, _) = old.split_once(HEADING).with_context(|| format!("{PAGE} lacks the heading {HEADING:?}"))?;
    let new = format!("{guide}{HEADING}{}", section(reports));
    std::fs::write(&file, new).with_context(|| format!("failed to write {}", file.display()))?;
    println!("wrote {PAGE}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_those_of_the_makers() {
        let versions = ["gobgpd version 4.8.0", "2.0.12-7", "8.4.4-1.1~deb12u2"].map(upstream_version);
        assert_eq!(versions, ["4.8.0", "2.0.12", "8.4.4"]);
    }

    #[test]
    fn the_page_shows_which_routers_have_failed() {
        let reports = [("BIRD", 0), ("FRR", 2)]
            .map(|(version, failure_count)| Report { version: version.to_owned(), failure_count });
        assert_eq!(
            section(&reports),
            format!("{INTRODUCTION}These pass every test: BIRD.\n**FRR fails 2 of them.**\n")
        );
    }
}
