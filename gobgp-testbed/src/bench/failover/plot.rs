//! Plots the samples as an SVG with a logarithmic axis, one row per case, program and router, and one dot per run.

use std::fmt::Write as _;
use std::time::Duration;

use super::case::Case;
use super::samples::{Sample, distinct, summary};
use crate::clock::as_millis;

/// The start of the axis. Shorter outages are drawn there too.
const SHORTEST_MS: f64 = 1.0;
/// Decades on the axis. Runs that never recovered are drawn at its end, 100 s.
const DECADES: u32 = 5;
const AXIS_LABELS: [&str; DECADES as usize + 1] = ["1 ms", "10 ms", "100 ms", "1 s", "10 s", "100 s"];
/// The width of the row labels. This and all other lengths are in pixels.
const LABEL_WIDTH: f64 = 330.0;
/// The length of the axis.
const AXIS_LENGTH: f64 = 560.0;
/// The vertical position of the first row.
const FIRST_ROW_Y: f64 = 34.0;
const ROW_HEIGHT: f64 = 17.0;
/// The vertical space between two cases.
const CASE_GAP: f64 = 12.0;
/// The space between a row's label and the axis.
const LABEL_GAP: f64 = 10.0;
/// How far the baseline of a row's label lies below the row's center.
const LABEL_BASELINE_OFFSET: f64 = 4.0;
/// The baseline of the axis labels.
const AXIS_LABEL_Y: f64 = 14.0;
/// The distance from the end of the rows to the baseline of the caption.
const CAPTION_GAP: f64 = 26.0;
/// Room for the last axis label, which is centered on the end of the axis.
const RIGHT_MARGIN: f64 = 30.0;
const BOTTOM_MARGIN: f64 = 14.0;
const DOT_RADIUS: f64 = 3.5;
const MEDIAN_BAR_WIDTH: f64 = 2.0;
const MEDIAN_BAR_HEIGHT: f64 = 14.0;
/// One color per program.
const COLORS: [&str; 5] = ["#1f6fb2", "#d1701d", "#3a8f4d", "#8450a8", "#666666"];

/// One row of the chart.
struct Row<'a> {
    case: Case,
    program: &'a str,
    router: &'a str,
    /// The vertical position of the row's center.
    y: f64,
}

/// Renders the chart.
pub(super) fn svg(samples: &[Sample]) -> String {
    let (rows, height) = lay_out_rows(samples);
    let caption_y = height + CAPTION_GAP;
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{:.0}\" height=\"{:.0}\" font-family=\"sans-serif\" \
         font-size=\"11\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n",
        LABEL_WIDTH + AXIS_LENGTH + RIGHT_MARGIN,
        caption_y + BOTTOM_MARGIN,
    );

    draw_axis(&mut text, height);
    let programs = distinct(samples.iter().map(|sample| sample.program.as_str()));
    for row in &rows {
        let index = programs.iter().position(|program| *program == row.program).unwrap_or_default();
        let color = COLORS.get(index % COLORS.len()).copied().unwrap_or("black");
        draw_row(&mut text, row, color, samples);
    }

    let _ = writeln!(
        text,
        "<text x=\"{LABEL_WIDTH}\" y=\"{caption_y}\">Longest client outage. Dots are runs, bars are medians, and empty \
         dots did not recover.</text>\n</svg>"
    );
    text
}

/// Lays out the rows, and returns them with their total height.
fn lay_out_rows(samples: &[Sample]) -> (Vec<Row<'_>>, f64) {
    let mut rows = Vec::new();
    let mut y = FIRST_ROW_Y;
    for case in Case::ALL {
        let case_samples = samples.iter().filter(|sample| sample.case == case);
        let series = distinct(case_samples.map(|sample| (sample.program.as_str(), sample.router.as_str())));
        if series.is_empty() {
            continue;
        }
        for (program, router) in series {
            rows.push(Row { case, program, router, y });
            y += ROW_HEIGHT;
        }
        y += CASE_GAP;
    }
    (rows, y)
}

/// Draws a labelled grid line for each decade.
fn draw_axis(text: &mut String, height: f64) {
    for (decade, label) in (0_u32..).zip(AXIS_LABELS) {
        let x = LABEL_WIDTH + AXIS_LENGTH * f64::from(decade) / f64::from(DECADES);
        let _ = writeln!(
            text,
            "<line x1=\"{x:.1}\" y1=\"{:.1}\" x2=\"{x:.1}\" y2=\"{height:.1}\" stroke=\"#dddddd\"/>\
             <text x=\"{x:.1}\" y=\"{AXIS_LABEL_Y}\" text-anchor=\"middle\">{label}</text>",
            FIRST_ROW_Y - ROW_HEIGHT,
        );
    }
}

/// The horizontal position of an outage. `None` is a run that never recovered.
fn x_position(outage: Option<Duration>) -> f64 {
    let share = outage.map_or(1.0, |time| {
        let decades = as_millis(time).max(SHORTEST_MS).log10();
        (decades / f64::from(DECADES)).min(1.0)
    });
    LABEL_WIDTH + AXIS_LENGTH * share
}

/// Draws a row's label, a dot for each run and a bar at the median.
fn draw_row(text: &mut String, row: &Row<'_>, color: &str, samples: &[Sample]) {
    let Row { case, program, router, y } = row;
    let is_in_row = |sample: &Sample| sample.case == *case && sample.program == *program && sample.router == *router;
    let _ = writeln!(
        text,
        "<text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{case}: {}, {router}</text>",
        LABEL_WIDTH - LABEL_GAP,
        y + LABEL_BASELINE_OFFSET,
        escape_xml(program),
    );
    for sample in samples.iter().filter(|sample| is_in_row(sample)) {
        let fill = if sample.outage.is_some() { color } else { "none" };
        let _ = writeln!(
            text,
            "<circle cx=\"{:.1}\" cy=\"{y:.1}\" r=\"{DOT_RADIUS}\" fill=\"{fill}\" fill-opacity=\"0.5\" \
             stroke=\"{color}\" stroke-opacity=\"0.6\"/>",
            x_position(sample.outage),
        );
    }
    if let Some(summary) = summary(samples, is_in_row) {
        let _ = writeln!(
            text,
            "<rect x=\"{:.1}\" y=\"{:.1}\" width=\"{MEDIAN_BAR_WIDTH}\" height=\"{MEDIAN_BAR_HEIGHT}\" \
             fill=\"{color}\"/>",
            x_position(summary.median) - MEDIAN_BAR_WIDTH / 2.0,
            y - MEDIAN_BAR_HEIGHT / 2.0,
        );
    }
}

fn escape_xml(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::failover::samples::tests::sample;

    #[test]
    fn sample_position_follows_duration() {
        let at = |outage: Option<u64>| (x_position(outage.map(Duration::from_millis)) - LABEL_WIDTH).round();
        assert_eq!(
            [Some(0), Some(1), Some(100), Some(10_000), Some(1_000_000), None].map(at),
            [0.0, 0.0, 224.0, 448.0, 560.0, 560.0]
        );
    }

    #[test]
    fn plot_has_dot_per_run_and_bar_per_row() {
        let mut other = sample(Case::Killed, 1, None);
        other.program = "<other> & co".to_owned();
        let samples = [sample(Case::Stopped, 1, Some(2)), sample(Case::Killed, 1, Some(100)), other];
        let text = svg(&samples);
        let expected_rows = "\
<text x=\"320.0\" y=\"38.0\" text-anchor=\"end\">stopped: vipcast, bird</text>
<circle cx=\"363.7\" cy=\"34.0\" r=\"3.5\" fill=\"#1f6fb2\" fill-opacity=\"0.5\" stroke=\"#1f6fb2\" stroke-opacity=\"0.6\"/>
<rect x=\"362.7\" y=\"27.0\" width=\"2\" height=\"14\" fill=\"#1f6fb2\"/>
<text x=\"320.0\" y=\"67.0\" text-anchor=\"end\">killed: vipcast, bird</text>
<circle cx=\"554.0\" cy=\"63.0\" r=\"3.5\" fill=\"#1f6fb2\" fill-opacity=\"0.5\" stroke=\"#1f6fb2\" stroke-opacity=\"0.6\"/>
<rect x=\"553.0\" y=\"56.0\" width=\"2\" height=\"14\" fill=\"#1f6fb2\"/>
<text x=\"320.0\" y=\"84.0\" text-anchor=\"end\">killed: &lt;other&gt; &amp; co, bird</text>
<circle cx=\"890.0\" cy=\"80.0\" r=\"3.5\" fill=\"none\" fill-opacity=\"0.5\" stroke=\"#d1701d\" stroke-opacity=\"0.6\"/>
<rect x=\"889.0\" y=\"73.0\" width=\"2\" height=\"14\" fill=\"#d1701d\"/>
";
        assert!(text.contains(expected_rows), "{text}");
        assert!(text.starts_with("<svg ") && text.ends_with("</text>\n</svg>\n"), "{text}");
    }
}
