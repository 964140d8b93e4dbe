//! Carries the comments of a manifest over to its new text. Pure.

use std::collections::BTreeMap;

use super::pod::parse_yaml;

/// How the generator's notes start, which a terminal merges into a manifest. They describe the previous pod.
const GENERATOR_NOTE: &str = "# vipcast: ";

/// `new` with the comments of `old`. Each goes above its line, or above the last one before it that `new` has once.
///
/// `new` must have no scalar that spans lines.
pub(super) fn carry_over(old: &str, new: &str) -> String {
    let new_lines: Vec<&str> = new.lines().collect();
    let mut comments: BTreeMap<usize, Vec<&str>> = BTreeMap::new();
    let mut waiting = Vec::new();
    let mut anchor = 0;
    let mut offset = 0;
    for line in old.split_inclusive('\n') {
        let (code, comment) = line.split_at(comment_start(old, offset, line).unwrap_or(line.len()));
        offset += line.len();
        if !comment.is_empty() && !comment.starts_with(GENERATOR_NOTE) {
            waiting.push(comment.trim_end());
        }
        if !code.trim().is_empty() {
            anchor = only_match(&new_lines, code).unwrap_or(anchor);
            comments.entry(anchor).or_default().append(&mut waiting);
        }
    }
    comments.entry(anchor).or_default().append(&mut waiting);

    let mut text = String::new();
    for (index, line) in new_lines.iter().enumerate() {
        let indentation = line.strip_suffix(line.trim_start()).unwrap_or_default();
        for comment in comments.get(&index).into_iter().flatten() {
            text.push_str(&format!("{indentation}{comment}\n"));
        }
        text.push_str(&format!("{line}\n"));
    }
    text
}

/// Where the comment starts in `line`, which is at `offset` in `text`. A `#` may also be part of a value, so the
/// parser decides: the document must be the same without the rest of the line.
fn comment_start(text: &str, offset: usize, line: &str) -> Option<usize> {
    let after = text.get(offset + line.len()..)?;
    let mut candidates = line.match_indices('#').map(|(start, _)| start);
    candidates.find(|start| {
        let before = text.get(..offset + start).unwrap_or_default();
        parse_yaml(&format!("{before}\n{after}")) == parse_yaml(text)
    })
}

fn only_match(lines: &[&str], code: &str) -> Option<usize> {
    let content = |line: &str| line.trim().trim_start_matches("- ").replace(['"', '\''], "");
    let wanted = content(code);
    let mut matches = lines.iter().enumerate().filter(|(_, line)| content(line) == wanted);
    let (index, _) = matches.next()?;
    if matches.next().is_none() { Some(index) } else { None }
}
