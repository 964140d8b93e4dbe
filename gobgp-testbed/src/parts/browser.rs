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
/// Precedes the result in the DOM that Chromium prints.
const RESULT_MARKER: &str = "evaluated to ";

/// Loads a page in a window of this many pixels, and returns the result of `script`. That is the body of a JavaScript
/// function, in which `page` is the document.
///
/// # Errors
/// If Chromium is missing or fails, or the script throws.
pub fn evaluate(host: &Host, page: &str, window: u32, script: &str) -> Result<String> {
    let file = host.file("page.html");
    // Chromium can only print the DOM, so a wrapper page loads the page in a frame and appends the result as text.
    let report = format!("document.body.append('{RESULT_MARKER}' + (page => {{ {script} }})(this.contentDocument))");
    let [page, report] = [page, &report].map(|text| text.replace('&', "&amp;").replace('"', "&quot;"));
    let frame = format!(r#"<iframe width={window} onload="{report}" srcdoc="{page}"></iframe>"#);
    fs::write(&file, format!("<!doctype html><meta charset=utf-8>{frame}"))?;

    let dom = run_chromium(host, &["--dump-dom", &format!("file://{}", file.display())])?;
    let parts = dom.rsplit_once(&format!("</iframe>{RESULT_MARKER}"));
    let (_, result) = parts.with_context(|| format!("the script returned no result: {dom}"))?;
    Ok(result.split('<').next().unwrap_or_default().to_owned())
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
