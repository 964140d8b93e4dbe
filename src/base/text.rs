//! Escapes and bounds foreign text. Routers, API servers, tenants and other nodes supply names and error messages; none
//! of them may move a terminal's cursor, start a line, change the writing direction or fill the output.

use std::borrow::Cow;
use std::fmt::Write as _;

/// The most bytes of one cell in a terminal's table. The longest name of a Node fits.
pub const MAX_CELL: usize = 256;
/// The most bytes of one message in a terminal, on the page or in a metric's label.
pub const MAX_MESSAGE: usize = 2048;

/// Shortens the text to at most `limit` bytes by omitting its middle. A message ends with its remedy, and a list with a
/// count.
pub fn elide(text: &str, limit: usize) -> Cow<'_, str> {
    const GAP: &str = "...";
    if text.len() <= limit {
        return text.into();
    }
    let half = limit.saturating_sub(GAP.len()) / 2;
    let (head, _) = text.split_at(text.floor_char_boundary(half));
    let (_, tail) = text.split_at(text.ceil_char_boundary(text.len() - half));
    [head, GAP, tail].concat().into()
}

fn needs_escape(c: char) -> bool {
    let is_line_separator = matches!(c, '\u{2028}' | '\u{2029}');
    let is_bidi_control =
        matches!(c, '\u{61c}' | '\u{200e}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || is_line_separator || is_bidi_control
}

/// The text on one line, with control and bidirectional formatting characters as Rust escapes.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escape(c) { escaped.extend(c.escape_default()) } else { escaped.push(c) }
    }
    escaped
}

/// An equivalent JSON document in which the characters that JSON allows unescaped, such as C1 controls, are escaped
/// too.
pub fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        // In valid JSON, a character below the space is white space between tokens.
        if c > ' ' && needs_escape(c) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOREIGN: &str = "nö\x1b[2J\n\u{9b}\u{202e}";

    #[test]
    fn control_characters_become_text() {
        assert_eq!(escape(FOREIGN), r"nö\u{1b}[2J\n\u{9b}\u{202e}");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let json = escape_json(&serde_json::to_string_pretty(&[FOREIGN]).unwrap());
        assert_eq!(json, "[\n  \"nö\\u001b[2J\\n\\u009b\\u202e\"\n]");
        assert_eq!(serde_json::from_str::<[String; 1]>(&json).unwrap(), [FOREIGN]);
    }

    #[test]
    fn only_a_text_above_the_limit_loses_its_middle() {
        assert_eq!(
            ["123456789", "1234567890", "äöüäöü"].map(|text| elide(text, 9)),
            ["123456789", "123...890", "ä...ü"]
        );
    }
}
