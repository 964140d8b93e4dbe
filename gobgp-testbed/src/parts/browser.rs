//! Renders a page in Chromium.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::host::Host;

/// Chromium runs headless and offline. As root, it cannot use its sandbox.
const FLAGS: &[&str] = &[
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
    "--virtual-time-budget=3000",
];
/// Precedes the width in the DOM that Chromium prints.
const WIDTH_MARKER: &str = "drawn in ";

/// The rendered width of a script-free page in a window of this many pixels. A larger result means horizontal
/// scrolling.
///
/// # Errors
/// If Chromium is missing or fails.
pub fn width(host: &Host, page: &str, window: u32) -> Result<u32> {
    let file = host.file("page.html");
    // Chromium can only print the DOM, so a wrapper page loads the page in a frame and appends its width as text.
    let page = page.replace('&', "&amp;").replace('"', "&quot;");
    let report_width =
        format!("document.body.append('{WIDTH_MARKER}' + this.contentDocument.documentElement.scrollWidth)");
    fs::write(
        &file,
        format!("<!doctype html><iframe width={window} onload=\"{report_width}\" srcdoc=\"{page}\"></iframe>"),
    )?;

    let dom = run_chromium(host, &["--dump-dom", &format!("file://{}", file.display())])?;
    let after_marker = dom.rsplit(WIDTH_MARKER).next().unwrap_or_default();
    let digits = after_marker.split('<').next().unwrap_or_default();
    let width = digits.trim().parse().ok();
    width.with_context(|| format!("the page was not rendered: {dom}"))
}

/// Saves a PNG screenshot of the page at this URL.
///
/// # Errors
/// If Chromium is missing or fails.
pub fn screenshot(host: &Host, url: &str, file: &Path) -> Result<()> {
    run_chromium(host, &["--window-size=900,900", &format!("--screenshot={}", file.display()), url]).map(drop)
}

fn run_chromium(host: &Host, args: &[&str]) -> Result<String> {
    let profile = format!("--user-data-dir={}", host.file("chromium").display());
    host.exec("chromium", &[FLAGS, &[&profile], args].concat())
}
