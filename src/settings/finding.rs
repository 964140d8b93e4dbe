//! Configuration errors and warnings.

use std::fmt;

use vipcast_base::message::Message;
use vipcast_base::text::escape;

/// One sentence about one option. Never holds a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// The name under which the option was set, with the alternative name in parentheses.
    pub subject: String,
    pub text: Message,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", escape(&self.subject), escape(&self.text.to_string()))
    }
}

impl Diagnostic {
    /// The warning that replaces a tolerated error. It ends with `outcome`.
    pub(super) fn tolerated(subject: String, mut text: Message, outcome: &str) -> Self {
        let last_part = text.remedy.as_mut().unwrap_or(&mut text.cause);
        *last_part = format!("{last_part} ({outcome})");
        Self { subject, text }
    }
}

/// Divides the text of one of vipcast's own error types into its cause and its remedy. It must not quote any input.
pub(super) fn split_fixed_text(text: &str) -> Message {
    match text.split_once("; ") {
        Some((cause, remedy)) => Message::new(cause, remedy),
        None => Message::plain(text),
    }
}

/// All errors in a configuration, in validation order. Never empty.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("read the configuration: {}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
pub struct ConfigErrors(pub Vec<Diagnostic>);
