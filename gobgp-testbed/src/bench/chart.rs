//! Draws the README's failover chart from the tables in `docs/reference/benchmarks.md`, so that both show the same
//! figures.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::parts::readme::repository_file;

const PAGE: &str = "docs/reference/benchmarks.md";
const CHART: &str = "docs/failover.svg";

/// The failure, as the page names it.
const FAILURE: &str = "Power loss";
/// The page's name for vipcast with `--bgpStandby`. That measurement also has BFD, which the chart must say.
const STANDBY: &str = "vipcast with standby routes";
/// The bars, by the program's name in the page.
const SUBJECTS: [(Mode, &str); 7] = [
    (Mode::Arp, "vipcast"),
    (Mode::Arp, "keepalived"),
    (Mode::Arp, "kube-vip"),
    (Mode::Arp, "MetalLB"),
    (Mode::Bgp, "vipcast"),
    (Mode::Bgp, STANDBY),
    (Mode::Bgp, "kube-vip"),
];

/// This and all other lengths are in pixels.
const WIDTH: f64 = 760.0;
const MARGIN: f64 = 16.0;
const PROGRAM_X: f64 = 56.0;
const BAR_X: f64 = 310.0;
/// The length of the longest bar. The rest of the width is for its figure.
const LONGEST_BAR: f64 = 385.0;
const BAR_HEIGHT: f64 = 13.0;
const FIGURE_GAP: f64 = 6.0;
/// How far a bar's top lies above the baseline of its text.
const BAR_RISE: f64 = 11.0;
const HEADING_Y: f64 = 26.0;
const ROW_HEIGHT: f64 = 19.0;
const MODE_GAP: f64 = 8.0;
const VIPCAST_COLOR: &str = "#1f6fb2";
const PEER_COLOR: &str = "#9aa4af";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Arp,
    Bgp,
}

impl Mode {
    const fn name(self) -> &'static str {
        match self {
            Self::Arp => "ARP",
            Self::Bgp => "BGP",
        }
    }
}

/// One program's bar.
struct Row {
    mode: Mode,
    program: &'static str,
    /// The median outage in milliseconds.
    outage: f64,
}

/// Writes `docs/failover.svg`.
///
/// # Errors
/// If the page lacks a figure, or the chart cannot be written.
pub fn run() -> Result<()> {
    let svg = render(&repository_file(PAGE)?)?;
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(CHART);
    fs::write(&file, svg).with_context(|| format!("failed to write {}", file.display()))?;
    println!("wrote {CHART}");
    Ok(())
}

fn render(page: &str) -> Result<String> {
    let mut rows = Vec::new();
    for (mode, program) in SUBJECTS {
        let outage = median_outage(page, mode, program, FAILURE);
        let outage =
            outage.with_context(|| format!("{PAGE} has no {} figure for {program}: {FAILURE}", mode.name()))?;
        rows.push(Row { mode, program, outage });
    }
    Ok(draw(&rows))
}

// ---- reading the page ----------------------------------------------------------------------------------------------

fn median_outage(page: &str, mode: Mode, program: &str, failure: &str) -> Option<f64> {
    let cell = match mode {
        Mode::Arp => find_cell(page, "## ARP failover", ["Outage", failure], program),
        Mode::Bgp => find_cell(page, "## BGP failover", [failure, program], "BIRD"),
    };
    parse_median(cell?)
}

/// Finds a cell in the first table after `heading`. The row's first two cells are `key`. An empty first cell repeats
/// the one above it.
fn find_cell<'a>(page: &'a str, heading: &str, key: [&str; 2], column: &str) -> Option<&'a str> {
    let is_row = |line: &&str| line.starts_with('|');
    let section = page.lines().skip_while(|line| *line != heading);
    let mut table = section.skip_while(|line| !is_row(line)).take_while(is_row).map(split_row);
    let column_index = table.next()?.iter().position(|title| *title == column)?;

    let mut group = "";
    for cells in table {
        let [first, second, ..] = cells[..] else { return None };
        if !first.is_empty() {
            group = first;
        }
        if [group, second] == key {
            return cells.get(column_index).copied();
        }
    }
    None
}

fn split_row(line: &str) -> Vec<&str> {
    line.trim_matches('|').split('|').map(str::trim).collect()
}

/// The median of a cell such as `482 (508)` or `5.7 s (7.6 s)`, in milliseconds.
fn parse_median(cell: &str) -> Option<f64> {
    let (median, _worst) = cell.split_once(" (")?;
    match median.strip_suffix(" s") {
        Some(seconds) => Some(seconds.parse::<f64>().ok()? * 1000.0),
        None => median.parse().ok(),
    }
}

// ---- drawing -------------------------------------------------------------------------------------------------------

/// The chart has its own background, because an image cannot tell the color of the page around it.
fn draw(rows: &[Row]) -> String {
    let longest = rows.iter().map(|row| row.outage).fold(0.0, f64::max);
    let mut body = String::new();
    let mut y = HEADING_Y;
    draw_heading(&mut body, MARGIN, y, "Outage of an elected address after a power loss (shorter is better)");

    for mode_rows in rows.chunk_by(|a, b| a.mode == b.mode) {
        y += MODE_GAP;
        if let Some(first) = mode_rows.first() {
            draw_heading(&mut body, MARGIN, y + ROW_HEIGHT, first.mode.name());
        }
        for row in mode_rows {
            y += ROW_HEIGHT;
            draw_row(&mut body, row, y, longest);
        }
    }

    let height = y + MARGIN;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" \
         viewBox=\"0 0 {WIDTH} {height}\" font-family=\"sans-serif\" font-size=\"13\" fill=\"#1f2328\">\n\
         <!-- Generated from {PAGE} by `gobgp-testbed/run bench chart`; do not edit. -->\n\
         <rect width=\"100%\" height=\"100%\" rx=\"6\" fill=\"#f6f8fa\"/>\n{body}</svg>\n"
    )
}

fn draw_heading(svg: &mut String, x: f64, y: f64, text: &str) {
    let _ = writeln!(svg, "<text x=\"{x}\" y=\"{y}\" font-weight=\"bold\">{text}</text>");
}

/// Draws a program's name and bar on the baseline `y`. The scale is linear, and ends at `longest`.
fn draw_row(svg: &mut String, row: &Row, y: f64, longest: f64) {
    let color = if row.program.starts_with("vipcast") { VIPCAST_COLOR } else { PEER_COLOR };
    let condition = if row.program == STANDBY { " and BFD" } else { "" };
    let _ = writeln!(svg, "<text x=\"{PROGRAM_X}\" y=\"{y}\">{}{condition}</text>", row.program);

    let length = LONGEST_BAR * row.outage / longest;
    let _ = writeln!(
        svg,
        "<rect x=\"{BAR_X}\" y=\"{}\" width=\"{length:.1}\" height=\"{BAR_HEIGHT}\" fill=\"{color}\"/>\
         <text x=\"{:.1}\" y=\"{y}\">{}</text>",
        y - BAR_RISE,
        BAR_X + length + FIGURE_GAP,
        format_outage(row.outage),
    );
}

fn format_outage(millis: f64) -> String {
    if millis < 1000.0 { format!("{millis:.0} ms") } else { format!("{:.1} s", millis / 1000.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLES: &str = "\
## BGP failover

| Failure | Program | FRR | BIRD |
|---|---|---|---|
| Process killed | vipcast | 1 (2) | 3 (4) |
| | kube-vip | 5 (6) | 7 (8) |
| Power loss | vipcast | 9 (10) | – |

## ARP failover

| Measure | Failure | vipcast | kube-vip |
|---|---|---|---|
| Dual ownership | Power loss | 11 (12) | 13 (14) |
| Outage | Process stopped | 15 (16) | 17 (18) |
| | Power loss | 19 (20) | 2.5 s (3.5 s) |
";

    #[test]
    fn the_committed_chart_shows_the_published_figures() {
        let current = render(&repository_file(PAGE).unwrap()).unwrap();
        assert_eq!(repository_file(CHART).unwrap(), current, "redraw it: cargo run -p gobgp-testbed -- bench chart");
    }

    #[test]
    fn a_figure_is_found_by_its_row_and_column() {
        assert_eq!(median_outage(TABLES, Mode::Bgp, "kube-vip", "Process killed"), Some(7.0));
        assert_eq!(median_outage(TABLES, Mode::Arp, "vipcast", "Power loss"), Some(19.0));
        assert_eq!(median_outage(TABLES, Mode::Arp, "kube-vip", "Power loss"), Some(2500.0));
    }

    #[test]
    fn a_missing_figure_is_an_error() {
        assert_eq!(median_outage(TABLES, Mode::Bgp, "vipcast", "Power loss"), None);
        assert_eq!(median_outage(TABLES, Mode::Bgp, "kube-vip", "Power loss"), None);
        assert_eq!(median_outage(TABLES, Mode::Arp, "MetalLB", "Power loss"), None);
        let error = render(TABLES).unwrap_err();
        assert_eq!(error.to_string(), "docs/reference/benchmarks.md has no ARP figure for keepalived: Power loss");
    }
}
