//! Serializes objects as YAML that all common parsers read identically.

use serde::Serialize;

use vipcast_base::text::escape;

/// Serializes one document with a trailing newline. Ambiguous strings ("off", "6443", "1e3") are quoted, and long ones
/// are not folded.
pub(in crate::commands::cli) fn document(object: &impl Serialize) -> String {
    let options = serde_saphyr::ser_options! { compact_list_indent: true, prefer_block_scalars: false };
    let mut text = String::new();
    // Serializing plain data into a string cannot fail.
    let _ = serde_saphyr::to_fmt_writer_with_options(&mut text, object, options);
    if !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

/// Turns each line into a comment. Characters that end a line or are invalid in YAML are escaped.
pub(super) fn comment(text: &str) -> String {
    // Apart from control characters, YAML forbids only these two.
    let text = text.replace('\u{fffe}', r"\u{fffe}").replace('\u{ffff}', r"\u{ffff}");
    text.split('\n').map(|line| format!("# {}\n", escape(line))).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{comment, document};

    #[test]
    fn no_character_ends_a_comment() {
        assert_eq!(comment("a: b\n  c\n"), "# a: b\n#   c\n# \n");
        let text = "a\rb\u{85}c\u{2028}d\u{1b}e\u{ffff}";
        assert_eq!(comment(text), "# a\\rb\\u{85}c\\u{2028}d\\u{1b}e\\u{ffff}\n");
    }

    #[test]
    fn ambiguous_scalars_are_quoted() {
        let values = [
            "true",
            "Yes",
            "off",
            "n",
            "6443",
            "1_000",
            "0x1f",
            "0o7",
            "017",
            "1e3",
            ".5",
            "12:30:45",
            "~",
            "null",
            "",
            "=",
            "<<",
            "2026-11-21",
            ".inf",
            "*;bfd",
            "&a",
            "a: b",
            "a #b",
            "@x",
            "`x",
            "%x",
            "- x",
            "[::1]:65001",
            "{a}",
            "!x",
            "|",
            "'x'",
            "\"x\"",
            "x ",
            " x",
            "x\ny",
            "x\ty",
            "?",
        ];
        for value in values {
            let text = document(&BTreeMap::from([("value", value)]));
            assert_ne!(text, format!("value: {value}\n"));
            assert_eq!(text.lines().count(), 1, "{text}");
        }
    }

    #[test]
    fn an_option_list_is_not_quoted() {
        let value = "10.0.0.1;med=1,10.0.0.2;med=2";
        assert_eq!(document(&BTreeMap::from([("value", value)])), format!("value: {value}\n"));
    }

    #[test]
    fn long_text_stays_on_its_line() {
        let long = "10.77.0.1:65001::false,".repeat(40) + "a b c d e f g h";
        assert_eq!(document(&BTreeMap::from([("value", &long)])), format!("value: {long}\n"));
    }
}
