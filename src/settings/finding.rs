//! Configuration errors and warnings.

use std::fmt;

use crate::base::message::Message;
use crate::base::text::escape;

/// One sentence about one option. Never holds a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name under which the option was set, with the alternative name in parentheses.
    pub subject: String,
    /// The problem and its remedy.
    pub text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", escape(&self.subject), escape(&self.text))
    }
}

/// A [`Finding`] whose remedy is still apart from its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    pub(crate) subject: String,
    pub(crate) text: Message,
}

impl Diagnostic {
    /// The warning that replaces a tolerated error. It ends with `outcome`.
    pub(super) fn tolerated(subject: String, mut text: Message, outcome: &str) -> Self {
        let last_part = text.remedy.as_mut().unwrap_or(&mut text.cause);
        *last_part = format!("{last_part} ({outcome})");
        Self { subject, text }
    }

    /// The same as one text.
    #[must_use]
    pub fn to_finding(&self) -> Finding {
        Finding { subject: self.subject.clone(), text: self.text.to_string() }
    }

    pub(crate) fn plain(Finding { subject, text }: Finding) -> Self {
        Self { subject, text: Message::plain(text) }
    }
}

/// Divides one of vipcast's own texts, which a released interface returns in one piece. It must not quote any input.
pub(super) fn split_fixed_text(text: &str) -> Message {
    match text.split_once("; ") {
        Some((cause, remedy)) => Message::new(cause, remedy),
        None => Message::plain(text),
    }
}

/// All errors in a configuration, in validation order. Never empty.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("read the configuration: {}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
pub struct ConfigErrors(pub Vec<Finding>);
