//! Configuration errors and warnings.

use std::fmt;

use vipcast_base::message::Message;
use vipcast_base::text::{MAX_MESSAGE, elide, escape};

/// The most errors, warnings or notes of one configuration that are reported.
const MAX_DIAGNOSTICS: usize = 100;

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

/// Bounds the number and the length of the diagnostics, which quote files and annotations of any size. The list loses
/// its middle, because those about the file's keys precede those about its values.
pub(super) fn bounded(mut diagnostics: Vec<Diagnostic>) -> Vec<Diagnostic> {
    if diagnostics.len() > MAX_DIAGNOSTICS {
        let omitted = MAX_DIAGNOSTICS / 2..diagnostics.len() - MAX_DIAGNOSTICS / 2;
        let text = Message::new(format!("{} more messages are omitted", omitted.len()), "correct the others first");
        diagnostics.splice(omitted, [Diagnostic { subject: "configuration".to_owned(), text }]);
    }
    for Diagnostic { subject, text } in &mut diagnostics {
        for part in [subject, &mut text.cause].into_iter().chain(&mut text.remedy) {
            *part = elide(part, MAX_MESSAGE).into_owned();
        }
    }
    diagnostics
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{checked, facts};

    #[test]
    fn a_long_list_keeps_both_ends_and_counts_the_rest() {
        let numbered = |number: usize| Diagnostic { subject: number.to_string(), text: "is unknown".into() };
        let few: Vec<Diagnostic> = (0..MAX_DIAGNOSTICS).map(numbered).collect();
        assert_eq!(bounded(few.clone()), few);

        let shown = bounded((0..9000).map(numbered).collect());
        assert_eq!([&shown[49], &shown[51], &shown[100]], [49, 8950, 8999].map(numbered).each_ref());
        assert_eq!(shown[50].to_string(), "configuration: 8900 more messages are omitted; correct the others first");
        assert_eq!(shown.len(), 101);
    }

    #[test]
    fn validation_bounds_its_errors_and_warnings() {
        let long = "1".repeat(256 * 1024);
        let ConfigErrors(errors) = checked(&[("localAS", &long)], &[], &facts()).unwrap_err();
        assert!(errors.iter().all(|error| error.text.cause.len() <= MAX_MESSAGE));

        let twice: Vec<String> = (1..=200).map(|host| format!("192.0.2.{host},192.0.2.{host}")).collect();
        let warnings = checked(&[("address", &twice.join(","))], &[], &facts()).unwrap().warnings;
        assert_eq!(warnings.len(), MAX_DIAGNOSTICS + 1);
    }
}
