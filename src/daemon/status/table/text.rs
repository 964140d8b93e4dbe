//! Lays out terminal output: aligned columns, labelled fields and wrapped lines. Pure.

use std::iter;

use textwrap::core::Word;
use textwrap::wrap_algorithms::wrap_first_fit;

use crate::daemon::status::causes::Cause;
use vipcast_base::findings::{Finding, Severity};
use vipcast_base::text::{MAX_CELL, MAX_MESSAGE, elide, escape};

/// The column at which lines wrap.
pub(super) const WIDTH: usize = 100;
/// The number of findings shown. The JSON document has all of them.
pub(super) const MAX_FINDINGS: usize = 20;
/// The width of the label column of [`Text::field`].
const LABEL_WIDTH: usize = 8;
/// The spacing between the columns of a table.
const COLUMN_GAP: &str = "  ";
/// The units of durations, which stay on the same line as their number.
const UNITS: [&str; 5] = ["ms", "s", "min", "h", "d"];

/// Builds terminal output from tables and wrapped lines. Cells and values are escaped and bounded.
#[derive(Default)]
pub(crate) struct Text(pub(crate) String);

impl Text {
    pub(crate) fn blank(&mut self) {
        self.0.push('\n');
    }

    /// Adds a table whose columns are as wide as their widest cell. A cell wider than [`WIDTH`] shifts only its own row.
    pub(crate) fn rows(&mut self, head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) {
        let head: Vec<String> = head.iter().map(|&word| word.to_owned()).collect();
        let rows =
            rows.into_iter().map(|row| row.iter().map(|cell| elide(&escape(cell), MAX_CELL).into_owned()).collect());
        let table: Vec<Vec<String>> = iter::once(head).chain(rows).collect();

        let columns = table.iter().map(Vec::len).max().unwrap_or_default();
        let mut widths = vec![0_usize; columns];
        for row in &table {
            for (width, cell) in widths.iter_mut().zip(row) {
                let cell_width = cell.chars().count();
                if cell_width <= WIDTH {
                    *width = cell_width.max(*width);
                }
            }
        }

        for row in &table {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
            let line = cells.collect::<Vec<_>>().join(COLUMN_GAP);
            self.push_line(&line);
        }
    }

    /// Adds a value with a label of at most [`LABEL_WIDTH`] characters.
    pub(crate) fn field(&mut self, name: &str, value: &str) {
        self.wrap_hanging(&format!("{name:LABEL_WIDTH$}"), value);
    }

    /// Adds wrapped text, indenting continuation lines by two more spaces.
    pub(crate) fn line(&mut self, indent: &str, sentence: &str) {
        self.wrap(indent, &format!("{indent}  "), sentence);
    }

    /// Adds findings, each with a `note` and its code after its cause, and its effects and its remedy below.
    pub(crate) fn findings(&mut self, causes: &[Cause<'_>], note: impl Fn(&Cause<'_>) -> String) {
        let hidden = causes.len().saturating_sub(MAX_FINDINGS);
        for entry in causes.iter().take(MAX_FINDINGS) {
            let Finding { object, code, cause, remedy, .. } = entry.finding;
            let statement = format!("{object}: {cause}{} [{}]", note(entry), code.as_str());
            self.field(&entry.severity.name().to_uppercase(), &statement);
            if let Some(effects) = entry.effects() {
                self.field("", &effects);
            }
            self.field("", &format!("→ {remedy}"));
        }
        if hidden > 0 {
            self.field("", &format!("{hidden} more findings; use --json for all"));
        }
    }

    /// Adds the last line: `summary`, and how many of the causes are errors and warnings.
    pub(crate) fn verdict(&mut self, summary: &str, causes: &[Cause<'_>]) {
        let counts = [Severity::Error, Severity::Warning].into_iter().filter_map(|severity| {
            match causes.iter().filter(|cause| cause.severity == severity).count() {
                0 => None,
                1 => Some(format!("1 {}", severity.name())),
                count => Some(format!("{count} {}s", severity.name())),
            }
        });
        let counts = counts.collect::<Vec<_>>().join(", ");
        let counts = if counts.is_empty() { "no findings" } else { &counts };
        self.line("", &format!("{summary}; {counts}"));
    }

    /// Adds indented lines below a table.
    pub(crate) fn remarks(&mut self, remarks: impl IntoIterator<Item = String>) {
        for remark in remarks {
            self.line("  ", &remark);
        }
    }

    /// Adds wrapped text after `head`, with a hanging indent.
    pub(crate) fn wrap_hanging(&mut self, head: &str, sentence: &str) {
        self.wrap(head, &" ".repeat(head.chars().count()), sentence);
    }

    /// Wraps at [`WIDTH`]. The first line starts with `first`, and the others with `continuation`.
    fn wrap(&mut self, first: &str, continuation: &str, sentence: &str) {
        let texts = split_words(&elide(&escape(sentence), MAX_MESSAGE));
        // `Word::from` would count an arrow as two columns.
        let words: Vec<Word<'_>> =
            texts.iter().map(|word| Word { word, whitespace: " ", penalty: "", width: word.chars().count() }).collect();
        let widths = [first, continuation].map(|indent| WIDTH.saturating_sub(indent.chars().count()) as f64);

        let indents = iter::once(first).chain(iter::repeat(continuation));
        for (indent, line) in indents.zip(wrap_first_fit(&words, &widths)) {
            let line: Vec<&str> = line.iter().map(|word| word.word).collect();
            self.push_line(&format!("{indent}{}", line.join(" ")));
        }
    }

    fn push_line(&mut self, line: &str) {
        self.0.push_str(line.trim_end());
        self.0.push('\n');
    }
}

/// Splits text into words, keeping each number with its unit.
fn split_words(sentence: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for word in sentence.split(' ') {
        let without_punctuation = word.trim_end_matches(|c: char| !c.is_alphanumeric());
        let is_unit = UNITS.contains(&without_punctuation);
        match words.last_mut() {
            Some(number) if is_unit => *number += &format!(" {word}"),
            Some(_) | None => words.push(word.to_owned()),
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_filled_to_the_width_and_no_word_is_split() {
        let wrapped = |sentence: &str| {
            let mut text = Text::default();
            text.line("  ", sentence);
            text.0
        };
        let word = "x".repeat(WIDTH - "  > 10 s".len() - 1);
        assert_eq!(wrapped(&format!("→ {word} 10 s")), format!("  → {word} 10 s\n"));
        assert_eq!(wrapped(&format!("→ {word} 10 ms")), format!("  → {word}\n    10 ms\n"));
        assert_eq!(wrapped(&format!("{word}-{word} a")), format!("  {word}-{word}\n    a\n"));
        assert_eq!(wrapped(""), "\n");
    }
}
