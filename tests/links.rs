//! Checks the links of the manual, and the pages that messages, alerts, scripts and comments name.
//!
//! Links to other sites are not followed, so that the test needs no network.

#![expect(clippy::unwrap_used, reason = "a test may panic, and says where")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The repository's own files. A checkout can also hold build output and the user's notes.
const ROOTS: &str = "README.md Cargo.toml Containerfile .github benches bgp-fixtures docs gobgp-testbed src tests";

fn files_under(path: &Path) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path.to_owned()];
    }
    let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let sources = entries.filter(|entry| !entry.ends_with("target") && !entry.ends_with("__pycache__"));
    sources.flat_map(|entry| files_under(&entry)).collect()
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned()
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// The text outside code blocks.
fn prose(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

/// The anchors that GitHub gives the headings. A repeated heading gets a number, on which no link should rely.
fn anchors(page: &str) -> BTreeSet<String> {
    let prose = prose(page).to_lowercase();
    let headings = prose.lines().filter(|line| line.starts_with('#'));
    let titles = headings.map(|heading| heading.trim_start_matches('#').trim().replace(' ', "-"));
    titles.map(|title| title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")).collect()
}

/// The targets of a page's links and images within the repository.
fn links(page: &str) -> Vec<String> {
    let prose = prose(page);
    let mut targets = Vec::new();
    for (opening, closing) in [("](", ')'), ("src=\"", '"'), ("href=\"", '"')] {
        let found = prose.split(opening).skip(1).filter_map(|rest| rest.split(closing).next());
        targets.extend(found.filter(|target| !target.contains("://")).map(str::to_owned));
    }
    targets
}

/// The paths into `docs/` that any text names, relative to the repository.
fn mentions(text: &str) -> Vec<&str> {
    let words = text.split(|c: char| !c.is_alphanumeric() && !"/.-_#".contains(c));
    let paths = words.map(|word| word.trim_start_matches(['.', '/']).trim_end_matches('.'));
    paths.filter(|path| path.starts_with("docs/")).collect()
}

/// Whether a link in the file `page` leads to a file, and to a heading in it if it has an anchor.
fn resolves(page: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { page.to_owned() } else { page.with_file_name(path) };
    if anchor.is_empty() {
        return target.exists();
    }
    target.is_file() && anchors(&read(&target)).contains(anchor)
}

#[test]
fn every_link_and_anchor_resolves() {
    let mut broken = Vec::new();
    for file in ROOTS.split(' ').flat_map(|root| files_under(Path::new(root))) {
        let text = read(&file);
        let dead_mentions = mentions(&text).into_iter().filter(|path| !resolves(Path::new("README.md"), path));
        broken.extend(dead_mentions.map(|path| format!("{}: {path}", file.display())));
        if is_markdown(&file) {
            let dead_links = links(&text).into_iter().filter(|link| !resolves(&file, link));
            broken.extend(dead_links.map(|link| format!("{}: {link}", file.display())));
        }
    }
    assert!(broken.is_empty(), "these links lead nowhere:\n{}", broken.join("\n"));
}

#[test]
fn the_index_lists_every_page_for_users() {
    let index = Path::new("docs/README.md");
    let listed: Vec<PathBuf> = links(&read(index)).iter().map(|link| index.with_file_name(link)).collect();
    let mut pages = files_under(Path::new("docs"));
    pages.retain(|page| is_markdown(page) && page != index && !page.starts_with("docs/design"));
    pages.retain(|page| !listed.contains(page));
    assert!(pages.is_empty(), "the index lacks {pages:?}");
}

#[test]
fn the_scan_finds_links_and_rejects_dead_ones() {
    let page = "## A node's `<IP>`\n[![a](a.svg)](#b) <img src=\"c\"> [d](https://d.example)\n```\n# [e](e)\n```\n";
    assert_eq!(links(page), ["a.svg", "#b", "c"]);
    assert_eq!(anchors(page), BTreeSet::from(["a-nodes-ip".to_owned()]));
    assert_eq!(mentions("see docs/README.md#install. Or \"../docs/chart\""), ["docs/README.md#install", "docs/chart"]);

    let index = Path::new("docs/README.md");
    assert!(resolves(index, "#install"));
    for link in ["#absent", "absent.md", "architecture.md#install", "chart#install"] {
        assert!(!resolves(index, link), "{link}");
    }
}
