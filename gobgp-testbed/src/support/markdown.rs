//! Extracts code blocks and commands from the documentation.

use anyhow::{Context, Result};

use crate::parts::readme::repository_file;

/// Returns the second-level section whose title starts with `title`.
fn find_section<'a>(text: &'a str, title: &str) -> Option<&'a str> {
    text.split("\n## ").find(|section| section.starts_with(title))
}

/// Returns the first code block of a section of `text`, in any language.
pub(crate) fn first_block<'a>(text: &'a str, title: &str) -> Option<&'a str> {
    let block = find_section(text, title)?.split("```").nth(1)?;
    let (_language, code) = block.split_once('\n')?;
    Some(code)
}

/// The anchor of a section whose title has only words and apostrophes.
fn anchor_of(section: &str) -> String {
    let title = section.lines().next().unwrap_or_default();
    title.to_lowercase().replace(' ', "-").replace('\'', "")
}

/// Reads a page. `PATH#ANCHOR` reads only that second-level section, as if it were a page of its own.
fn read(page: &str) -> Result<String> {
    let Some((path, anchor)) = page.split_once('#') else { return repository_file(page) };
    let text = repository_file(path)?;
    let section = text.split("\n## ").find(|section| anchor_of(section) == anchor);
    let section = section.with_context(|| format!("{page} does not exist"))?;
    Ok(section.replace("\n### ", "\n## "))
}

/// Returns the code blocks in `language` from one section of the file `page`.
pub(crate) fn blocks(page: &str, section: &str, language: &str) -> Result<Vec<String>> {
    let text = read(page)?;
    let opening = format!("```{language}\n");
    let section = find_section(&text, section).context("no such section")?;
    let blocks = section.split(&opening).skip(1).filter_map(|rest| rest.split("```").next());
    Ok(blocks.map(str::to_owned).collect())
}

/// Returns the command of a section's sentence "To undo this, run `COMMAND`" or "To roll back, run `COMMAND`".
pub(crate) fn way_back(page: &str, section: &str) -> Result<String> {
    let text = read(page)?;
    let body = find_section(&text, section).context("no such section")?;
    let sentence =
        body.lines().find(|line| line.starts_with("To undo this, run") || line.starts_with("To roll back, run"));
    let command = sentence.and_then(|sentence| sentence.split('`').nth(1));
    command.map(str::to_owned).with_context(|| format!("{section:?} of {page} gives no way back"))
}

/// Splits the command at the start of `text` into arguments, stopping at a pipe or redirection.
pub(crate) fn leading_arguments(text: &str) -> Vec<String> {
    let command = text.split(['|', '>']).next().unwrap_or_default().replace("\\\n", " ");
    command.split_whitespace().map(|word| word.trim_matches('\'').to_owned()).collect()
}
