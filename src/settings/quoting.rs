//! Keeps fragments of passwords out of messages.
//!
//! A password that contains a separator of the list that it is in falls apart, and its remainder is parsed as further
//! fields or items. A parser therefore stops quoting its input once it has passed anything that may be a password.

const NOT_SHOWN: &str = "(not shown)";

/// Whether messages may repeat the text that is being parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quoting {
    Allowed,
    /// The text may be part of a password.
    Hidden,
}

impl Quoting {
    /// The text as it is, or a placeholder.
    pub(super) const fn plain(self, text: &str) -> &str {
        match self {
            Self::Allowed => text,
            Self::Hidden => NOT_SHOWN,
        }
    }

    /// The text in quotation marks, or a placeholder.
    pub(super) fn quote(self, text: &str) -> String {
        match self {
            Self::Allowed => format!("{text:?}"),
            Self::Hidden => NOT_SHOWN.to_owned(),
        }
    }

    /// Quotes a positional field only if it looks like a number or a boolean. A missing or extra colon can shift the
    /// password into it.
    pub(super) fn quote_field(self, text: &str) -> String {
        // `AS65001` and the asdot form `1.10` are common ways to miswrite an AS number.
        let number = text.strip_prefix("AS").unwrap_or(text);
        let has_only_digits = number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let is_number = !number.is_empty() && has_only_digits;
        let is_boolean = matches!(text.to_ascii_lowercase().as_str(), "yes" | "no" | "on" | "off" | "true" | "false");
        if is_number || is_boolean { self.quote(text) } else { NOT_SHOWN.to_owned() }
    }
}

/// Quotes a value up to its first colon, because it may be a peer in `host:AS:password` form.
pub fn before_colon(text: &str) -> String {
    match text.split_once(':') {
        Some((head, _)) => format!("{head:?} and more (not shown)"),
        None => format!("{text:?}"),
    }
}
