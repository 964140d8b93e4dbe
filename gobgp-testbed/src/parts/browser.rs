//! Renders a page in Chromium.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::host::Host;

/// Nothing that asks for a display or another network, and as root it does without its own sandbox.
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
const ANSWER: &str = "drawn in ";

/// How wide a page without scripts is drawn in a window of so many pixels; where that is more one has to scroll sideways.
///
/// # Errors
/// When Chromium is missing or does not draw it.
pub fn width(host: &Host, page: &str, window: u32) -> Result<u32> {
    let file = host.file("page.html");
    let page = page.replace('&', "&amp;").replace('"', "&quot;");
    let say = format!("document.body.append('{ANSWER}' + this.contentDocument.documentElement.scrollWidth)");
    fs::write(&file, format!("<!doctype html><iframe width={window} onload=\"{say}\" srcdoc=\"{page}\"></iframe>"))?;
    let drawn = run(host, &["--dump-dom", &format!("file://{}", file.display())])?;
    let width = drawn.rsplit(ANSWER).next().and_then(|rest| rest.split('<').next()?.trim().parse().ok());
    width.with_context(|| format!("it was not drawn: {drawn}"))
}

/// Writes how the page at this URL looks into a PNG file.
///
/// # Errors
/// When Chromium is missing or does not draw it.
pub fn picture(host: &Host, url: &str, file: &Path) -> Result<()> {
    run(host, &["--window-size=900,900", &format!("--screenshot={}", file.display()), url]).map(drop)
}

fn run(host: &Host, words: &[&str]) -> Result<String> {
    let profile = format!("--user-data-dir={}", host.file("chromium").display());
    host.exec("chromium", &[FLAGS, &[&profile], words].concat())
}
